//! Non-blocking logging to standard error, as text or JSON, filtered by `RUST_LOG`. A dedicated thread writes the log.
//! Lines that overflow its buffer are dropped and counted. Standard output is reserved for the ready line.
//!
//! `tracing-appender` is not used because its guard reports to standard error and hangs if that is blocked.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::mem;
use std::sync::atomic::Ordering;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use crate::actors::runtime::process::LOG_LINES_DROPPED;
use crate::base::mutex::lock;
use crate::config::LogFormat;

/// Maximum buffered log text. The writer thread can hold the same amount again.
const PENDING_BYTES_MAX: usize = 1024 * 1024;

/// A failure to set up logging.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// `RUST_LOG` has an invalid directive.
    #[error("RUST_LOG: {0}")]
    Filter(#[from] tracing_subscriber::filter::ParseError),
    /// `RUST_LOG` is not UTF-8.
    #[error("RUST_LOG: {0}")]
    NotText(std::env::VarError),
    /// The writer thread could not be started.
    #[error("cannot start the log thread: {0}")]
    Thread(io::Error),
    /// Logging is already initialized.
    #[error("logging is set up already")]
    Twice(#[from] Box<dyn std::error::Error + Send + Sync>),
}

/// The filter without `RUST_LOG`: `info` for Trellis and `warn` for dependencies.
const DEFAULT_FILTER: &str = "warn,trellis=info";

/// Initializes logging for the process from `RUST_LOG`.
///
/// # Errors
/// After a [`TelemetryError`], the process has no logging and should exit.
pub fn init(format: LogFormat) -> Result<(), TelemetryError> {
    // Unset or empty RUST_LOG leaves the default; only a malformed one is an error.
    let filter = match std::env::var(EnvFilter::DEFAULT_ENV) {
        Ok(directives) if directives.trim().is_empty() => EnvFilter::new(DEFAULT_FILTER),
        Ok(directives) => EnvFilter::builder().with_default_directive(LevelFilter::INFO.into()).parse(directives)?,
        Err(std::env::VarError::NotPresent) => EnvFilter::new(DEFAULT_FILTER),
        Err(error @ std::env::VarError::NotUnicode(_)) => return Err(TelemetryError::NotText(error)),
    };
    // Reporting a write failure on the same standard error would panic.
    let lines = tracing_subscriber::fmt().log_internal_errors(false);
    let lines = lines.with_env_filter(filter).with_writer(|| Line);
    // Use colours only on a terminal.
    let lines = lines.with_ansi(std::io::stderr().is_terminal());
    match format {
        LogFormat::Text => lines.with_target(false).try_init()?,
        LogFormat::Json => lines.json().flatten_event(true).try_init()?,
    }
    std::thread::Builder::new().name("log".into()).spawn(writer_loop).map(drop).map_err(TelemetryError::Thread)
}

fn writer_loop() {
    loop {
        LOG_LINES_DROPPED.fetch_add(LOG.write_next(&mut io::stderr()), Ordering::Relaxed);
    }
}

/// Writes a raw line to the log, bypassing the filter and formatter.
pub fn write_line(text: impl Display) {
    LOG.push(format!("{text}\n").as_bytes());
}

/// Waits at most `timeout` for buffered lines to be written. The log's reader may have stalled.
pub fn flush(timeout: Duration) {
    LOG.flush(timeout);
}

static LOG: Log = Log { pending: Mutex::new(Pending { text: Vec::new(), writing: false }), changed: Condvar::new() };

/// The buffer between logging threads and the writer thread.
struct Log {
    pending: Mutex<Pending>,
    changed: Condvar,
}

struct Pending {
    /// Whole lines.
    text: Vec<u8>,
    /// True while the writer thread is writing a batch.
    writing: bool,
}

impl Log {
    fn lock(&self) -> MutexGuard<'_, Pending> {
        // A panic under the lock cannot leave the state inconsistent.
        lock(&self.pending)
    }

    /// Buffers lines, or drops them if the buffer is full.
    fn push(&self, lines: &[u8]) {
        let mut pending = self.lock();
        if pending.text.len() + lines.len() > PENDING_BYTES_MAX {
            LOG_LINES_DROPPED.fetch_add(count(lines), Ordering::Relaxed);
            return;
        }
        pending.text.extend_from_slice(lines);
        self.changed.notify_all();
    }

    /// Waits for lines and writes them. Returns how many could not be written.
    fn write_next(&self, to: &mut impl Write) -> u64 {
        let idle = self.changed.wait_while(self.lock(), |pending| pending.text.is_empty());
        let mut pending = idle.unwrap_or_else(PoisonError::into_inner);
        pending.writing = true;
        let text = mem::take(&mut pending.text);
        drop(pending);
        let left = write(to, &text);
        self.lock().writing = false;
        self.changed.notify_all();
        count(left)
    }

    fn flush(&self, timeout: Duration) {
        let busy = |pending: &mut Pending| pending.writing || !pending.text.is_empty();
        drop(self.changed.wait_timeout_while(self.lock(), timeout, busy));
    }
}

fn count(lines: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', lines).count() as u64
}

/// Writes as much as possible and returns the rest.
fn write<'a>(to: &mut impl Write, mut text: &'a [u8]) -> &'a [u8] {
    while !text.is_empty() {
        match to.write(text) {
            Ok(0) => break,
            Ok(written) => text = &text[written..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => break,
        }
    }
    text
}

/// A writer that appends to the log buffer.
struct Line;

impl Write for Line {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        LOG.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

// Aliases for names of release 0.1.0.
#[doc(hidden)]
#[deprecated(note = "renamed")]
pub use self::write_line as say;

#[cfg(test)]
mod tests {
    use super::*;

    fn log() -> Log {
        Log { pending: Mutex::new(Pending { text: Vec::new(), writing: false }), changed: Condvar::new() }
    }

    #[test]
    fn lines_are_written_in_order_and_those_that_cannot_be_are_counted() {
        let log = log();
        log.push(b"a\n");
        log.push(b"b\nc\n");
        let mut written = Vec::new();
        assert_eq!(log.write_next(&mut written), 0);
        assert_eq!(written, b"a\nb\nc\n");
        log.push(b"dd\nee\n");
        let mut room = [0u8; 4];
        assert_eq!(log.write_next(&mut room.as_mut_slice()), 1, "the second line was not written whole");
        assert_eq!(&room, b"dd\ne");
        log.flush(Duration::MAX);
    }

    #[test]
    fn full_buffer_drops_lines_without_blocking() {
        let (log, before) = (log(), LOG_LINES_DROPPED.load(Ordering::Relaxed));
        let line = [[b'x'; 1023].as_slice(), b"\n"].concat();
        for _ in 0..PENDING_BYTES_MAX / line.len() + 3 {
            log.push(&line);
        }
        assert_eq!(log.lock().text.len(), PENDING_BYTES_MAX);
        assert_eq!(LOG_LINES_DROPPED.load(Ordering::Relaxed) - before, 3);
        log.flush(Duration::ZERO);
    }
}
