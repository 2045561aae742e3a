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

use tracing_subscriber::filter::{LevelFilter, ParseError, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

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
    Filter(#[from] ParseError),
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
    let filter = match std::env::var("RUST_LOG") {
        Ok(directives) => parse_filter(&directives)?,
        Err(std::env::VarError::NotPresent) => parse_filter("")?,
        Err(error @ std::env::VarError::NotUnicode(_)) => return Err(TelemetryError::NotText(error)),
    };
    // Reporting a write failure on the same standard error would panic.
    let lines = tracing_subscriber::fmt::layer().log_internal_errors(false).with_writer(|| Line);
    // Use colours only on a terminal.
    let lines = lines.with_ansi(std::io::stderr().is_terminal());
    let filtered = tracing_subscriber::registry().with(filter);
    let started = match format {
        LogFormat::Text => filtered.with(lines.with_target(false)).try_init(),
        LogFormat::Json => filtered.with(lines.json().flatten_event(true)).try_init(),
    };
    started.map_err(Box::from)?;
    std::thread::Builder::new().name("log".into()).spawn(writer_loop).map(drop).map_err(TelemetryError::Thread)
}

/// Parses `RUST_LOG`, or the default if it has no directives. `EnvFilter` is not used, because it needs a regular
/// expression engine.
fn parse_filter(text: &str) -> Result<Targets, ParseError> {
    let mut directives = Vec::new();
    for directive in text.split(',').map(str::trim).filter(|directive| !directive.is_empty()) {
        let starts_well = directive.starts_with(|c: char| c.is_alphanumeric() || "-:_[".contains(c));
        if !starts_well || directive.contains('[') != directive.contains(']') {
            // `Targets` would take it for a target that matches nothing, and hide the whole log.
            directive.parse::<LevelFilter>()?;
        }
        // A filter on a field's value selects spans, and Trellis has none.
        if !directive.split_once(']').is_some_and(|(fields, _)| fields.contains('=')) {
            // An empty level means all levels, as does a missing one.
            directives.push(directive.strip_suffix('=').unwrap_or(directive));
        }
    }
    if directives.is_empty() { DEFAULT_FILTER.parse() } else { directives.join(",").parse() }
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
    fn filters_select_targets_and_levels() {
        use tracing::Level;
        for (text, target, most_verbose) in [
            ("", "trellis::actors", Some(Level::INFO)),
            (" ,", "rustls", Some(Level::WARN)),
            ("DEBUG", "rustls", Some(Level::DEBUG)),
            ("info,", "trellis", Some(Level::INFO)),
            ("warn, trellis::disk=4", "trellis::disk::writer", Some(Level::DEBUG)),
            ("trellis", "trellis::disk", Some(Level::TRACE)),
            ("trellis=", "trellis::disk", Some(Level::TRACE)),
            ("trellis=debug", "rustls", None),
            ("info,trellis::memory=off", "trellis::memory", None),
            ("warn,[call]=debug,h2[call{id=1}]=trace", "h2", Some(Level::WARN)),
        ] {
            let filter = parse_filter(text).unwrap();
            let levels = [Level::TRACE, Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];
            assert_eq!(levels.into_iter().find(|level| filter.would_enable(target, level)), most_verbose, "{text}");
        }
        for text in ["trellis=loud", "\"debug\"", "*", "trellis["] {
            assert!(parse_filter(text).is_err(), "{text}");
        }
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
        let log = log();
        let before = LOG_LINES_DROPPED.load(Ordering::Relaxed);
        let line = [[b'x'; 1023].as_slice(), b"\n"].concat();
        for _ in 0..PENDING_BYTES_MAX / line.len() + 3 {
            log.push(&line);
        }
        assert_eq!(log.lock().text.len(), PENDING_BYTES_MAX);
        assert_eq!(LOG_LINES_DROPPED.load(Ordering::Relaxed) - before, 3);
        log.flush(Duration::ZERO);
    }
}
