//! The replica's side of Redis's replication protocol: downloads a snapshot, then receives the stream of writes.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Write};
use std::time::Duration;

use bytes::Buf;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::spool::Spool;
use crate::connection::errors::{Code, ServerError};
use crate::connection::resp::{Connection, Endpoint, REPLY_MAX, args};
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::output::terminal::report;

const ACK_INTERVAL: Duration = Duration::from_secs(1);
/// A source sends a ping every 10 s by default.
const SILENT_INTERVALS_MAX: u32 = 60;
const RESUME_ATTEMPTS_MAX: u32 = 15;
const RESUME_PAUSE: Duration = Duration::from_secs(1);
const LINE_BYTES_MAX: usize = 4096;
/// Valkey sends hash field expiry only to replicas that report at least this version.
const VALKEY_VERSION: &str = "9.0.0";

pub(super) struct Replica {
    endpoint: Endpoint,
    connection: Connection,
    /// Identifies the source's history.
    replication_id: String,
    /// The position of the snapshot in that history.
    pub(super) offset: u64,
}

fn temporary_file_failure(error: io::Error) -> Failure {
    let dir = std::env::temp_dir();
    Failure::Output(io::Error::other(format!("cannot buffer data in {}: {error}; set TMPDIR", dir.display())))
}

async fn receive(connection: &mut Connection) -> Result<(), Failure> {
    timeout(REPLY_MAX, connection.receive()).await.map_err(|_| connection.lost("the server does not answer"))?
}

/// Reads a line. While the source prepares a snapshot, it sends empty lines to keep the connection open.
async fn read_line(connection: &mut Connection) -> Result<String, Failure> {
    loop {
        match memchr::memchr(b'\n', &connection.buf) {
            Some(0) => connection.buf.advance(1),
            Some(end) => return Ok(String::from_utf8_lossy(connection.buf.split_to(end + 1).trim_ascii()).into()),
            None if connection.buf.len() > LINE_BYTES_MAX => return Err(connection.lost("unexpected reply to PSYNC")),
            None => receive(connection).await?,
        }
    }
}

/// Sends `PSYNC` on a new connection, and returns the reply.
async fn handshake(endpoint: &Endpoint, follow: bool, id: &str, offset: &str) -> Result<(Connection, String), Failure> {
    let mut connection = endpoint.connect().await?;
    let mut options =
        vec![args!["REPLCONF", "capa", "eof", "capa", "psync2"], args!["REPLCONF", "version", VALKEY_VERSION]];
    if !follow {
        options.push(args!["REPLCONF", "rdb-only", "1"]);
    }

    // A server refuses the options that it does not know.
    connection.pipeline(options).await?;

    connection.send([args!["PSYNC", id, offset]]).await?;
    let reply = read_line(&mut connection).await?;
    Ok((connection, reply))
}

/// The snapshot follows `$LENGTH`, or `$EOF:MARK` if it ends with that mark. Nothing follows a mark until the replica
/// sends an acknowledgement.
async fn download(connection: &mut Connection) -> Result<File, Failure> {
    let mut file = tempfile::tempfile().map_err(temporary_file_failure)?;
    let header = read_line(connection).await?;
    let mark = header.strip_prefix("$EOF:").map(str::as_bytes);
    let mut left = header.strip_prefix('$').and_then(|len| len.parse::<u64>().ok());
    if mark.is_none() && left.is_none() {
        return Err(connection.lost(format_args!("the server sent no snapshot: {header}")));
    }

    let progress = Progress::of_bytes("receiving the snapshot", left);
    loop {
        let buf = &mut connection.buf;
        let mark_len = mark.map_or(0, <[u8]>::len);
        let len = match left {
            Some(left) => left.min(buf.len() as u64) as usize,
            // The last bytes stay in the buffer, because they may be the mark.
            None => buf.len().saturating_sub(mark_len),
        };
        file.write_all(&buf.split_to(len)).map_err(temporary_file_failure)?;
        progress.step(len as u64);
        left = left.map(|left| left - len as u64);

        if left == Some(0) || mark == Some(buf) {
            buf.advance(mark_len);
            progress.finish();
            return Ok(file);
        }
        receive(connection).await?;
    }
}

impl Replica {
    /// Downloads a snapshot to a temporary file. A [`Failure::Request`] means that the source allows no replicas.
    pub(super) async fn start(endpoint: Endpoint, follow: bool) -> Result<(Self, File), Failure> {
        let (mut connection, reply) = handshake(&endpoint, follow, "?", "-1").await?;
        let position = reply.strip_prefix("+FULLRESYNC ").and_then(|rest| rest.split_once(' '));
        let Some((id, Ok(offset))) = position.map(|(id, offset)| (id, offset.parse())) else {
            let reason = reply.trim_start_matches('-');
            let message = format!("{} refused to send a snapshot: {reason}", endpoint.server);
            // Any other error means that the source has no complete data at the moment.
            let is_disabled = matches!(ServerError::parse(reason).code, Code::Generic | Code::NoPermission);
            return Err(if is_disabled { Failure::Request(message) } else { Failure::Unreachable(message) });
        };

        let file = download(&mut connection).await?;
        Ok((Self { endpoint, connection, replication_id: id.to_owned(), offset }, file))
    }

    /// Copies the stream to `spool`, and reconnects if necessary. A final failure is left in the spool.
    pub(super) async fn receive_into(mut self, spool: &Spool) -> Infallible {
        let failure = loop {
            match self.receive_stream(spool).await {
                Err(lost @ Failure::Unreachable(_)) => report(format_args!("{lost}; reconnecting")),
                Err(failure) => break failure,
            }
            if let Err(failure) = self.resume(spool.received.get()).await {
                break failure;
            }
        };

        spool.failure.replace(Some(failure));
        spool.changed.notify_one();
        std::future::pending().await
    }

    async fn receive_stream(&mut self, spool: &Spool) -> Result<Infallible, Failure> {
        let mut ticks = interval(ACK_INTERVAL);
        let mut silent_intervals = 0;
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        while silent_intervals < SILENT_INTERVALS_MAX {
            spool.push(&self.connection.buf).map_err(temporary_file_failure)?;
            self.connection.buf.clear();

            tokio::select! {
                received = self.connection.receive() => {
                    received?;
                    silent_intervals = 0;
                }
                _ = ticks.tick() => {
                    silent_intervals += 1;
                    self.connection.send([args!["REPLCONF", "ACK", spool.applied.get().to_string()]]).await?;
                }
            }
        }
        Err(self.connection.lost("the replication stream is silent"))
    }

    /// Continues the stream after `received`, which works while the source's backlog still has that offset.
    async fn resume(&mut self, received: u64) -> Result<(), Failure> {
        let mut attempts = 1;
        let (connection, reply) = loop {
            sleep(RESUME_PAUSE).await;
            match handshake(&self.endpoint, true, &self.replication_id, &(received + 1).to_string()).await {
                Err(Failure::Unreachable(_)) if attempts < RESUME_ATTEMPTS_MAX => attempts += 1,
                result => break result?,
            }
        };

        let Some(new_id) = reply.strip_prefix("+CONTINUE").map(str::trim) else {
            return Err(connection.lost(
                "the source cannot resume the stream; if the source is complete and the cluster holds only this \
                 attempt, empty the cluster and migrate again",
            ));
        };

        if !new_id.is_empty() {
            new_id.clone_into(&mut self.replication_id);
        }
        self.connection = connection;
        Ok(())
    }
}
