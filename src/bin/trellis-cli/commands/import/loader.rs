//! Writes imported data. Preserves the order of commands on each key and pipelines the rest, so that network latency
//! does not limit throughput. Buffers `LANES` batches, unless a single value is larger.

use std::fmt;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};

use trellis::base::database::split;
use trellis::base::slot::Slot;
use trellis::client::{Error, Value};
use trellis::commands::lookup;
use trellis::protocol::dump;

use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::output::replies::quoted;

/// Bytes of the file read at once.
pub(super) const CHUNK_BYTES: usize = 256 * 1024;
/// Chunks read ahead.
pub(super) const CHUNKS_AHEAD: usize = 4;
/// Keys are divided by slot into this many lanes, each with at most one batch in flight.
const LANES: usize = 8;
/// Maximum commands per batch.
const BATCH_OPS: usize = 2000;
/// A batch is sent when it reaches this size.
const BATCH_BYTES: usize = 1024 * 1024;
/// Bytes of a key that an error shows.
const SHOWN_BYTES_MAX: usize = 1024;

/// Identifies a command in an error.
pub(crate) enum Origin {
    /// The word `line` or `command`, and its number in the file.
    Numbered(&'static str, u64),
    /// A database and a key.
    Key(u64, Bytes),
}

impl fmt::Display for Origin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Numbered(unit, number) => write!(out, "{unit} {number}"),
            Self::Key(database, key) => {
                write!(out, "db {database} key {}", quoted(&key[..key.len().min(SHOWN_BYTES_MAX)]))
            }
        }
    }
}

/// Returns the lane of a single-key command. Other commands return `None` and must wait for all earlier ones.
pub(super) fn lane(command: &[Bytes]) -> Option<usize> {
    let mut keys =
        lookup(split(command.first()?).1).filter(|known| !known.has_movable_keys())?.key_indices(command.len());
    let key = command.get(keys.next()?)?;
    keys.next().is_none().then(|| usize::from(Slot::of(key).0) % LANES)
}

#[derive(Default)]
struct Lane {
    commands: Vec<Vec<Bytes>>,
    origins: Vec<Origin>,
    bytes: usize,
    is_in_flight: bool,
}

/// The results of commands that were sent together.
struct Batch {
    lane: Option<usize>,
    origins: Vec<Origin>,
    results: Vec<Result<Value, Error>>,
}

/// Sends commands to the cluster, and counts their results.
pub(crate) struct Loader<'a> {
    pub(super) cluster: &'a Cluster,
    lanes: [Lane; LANES],
    in_flight: FuturesUnordered<LocalBoxFuture<'a, Batch>>,
    pub(crate) progress: Progress,
}

impl<'a> Loader<'a> {
    pub(crate) fn new(cluster: &'a Cluster, progress: Progress) -> Self {
        Self { cluster, lanes: Default::default(), in_flight: FuturesUnordered::new(), progress }
    }

    pub(crate) async fn cluster_time(&self) -> Result<u64, Failure> {
        self.cluster.client.time().await.map_err(|error| self.cluster.failure(&error))
    }

    /// Queues a command or reports its parse error. Fails only if the cluster is unreachable.
    pub(super) async fn take(&mut self, origin: Origin, command: Result<Vec<Bytes>, String>) -> Result<(), Failure> {
        let command = match command {
            Ok(command) => command,
            Err(why) => {
                self.fail(&origin, &why);
                return Ok(());
            }
        };

        if let [name, _, _, payload, ..] = &command[..]
            && split(name).1.eq_ignore_ascii_case(b"restore")
            && let Some(parts) = dump::split(payload)
        {
            return self.restore_in_parts(origin, &command, parts).await;
        }

        let Some(index) = lane(&command) else {
            self.flush().await?;
            let results = self.cluster.client.pipeline(vec![command], self.cluster.level).await;
            return self.record_batch(Batch { lane: None, origins: vec![origin], results });
        };

        let lane = &mut self.lanes[index];
        lane.bytes += command.iter().map(Bytes::len).sum::<usize>();
        lane.commands.push(command);
        lane.origins.push(origin);
        if lane.commands.len() >= BATCH_OPS || lane.bytes >= BATCH_BYTES { self.send(index).await } else { Ok(()) }
    }

    /// A node would need several times the size of a large collection to store it at once.
    async fn restore_in_parts(&mut self, origin: Origin, whole: &[Bytes], parts: Vec<Bytes>) -> Result<(), Failure> {
        self.flush().await?;

        let mut results = Vec::new();
        for part in parts {
            let command = [&whole[..3], &[part], &whole[4..]].concat();
            results = self.cluster.client.pipeline(vec![command], self.cluster.level).await;
            if results.iter().any(Result::is_err) {
                break;
            }
        }
        self.record_batch(Batch { lane: None, origins: vec![origin], results })
    }

    /// Sends a lane's batch, once the one before it is done.
    async fn send(&mut self, index: usize) -> Result<(), Failure> {
        while self.lanes[index].is_in_flight {
            self.await_batch().await?;
        }

        let Lane { commands, origins, .. } = std::mem::take(&mut self.lanes[index]);
        if !commands.is_empty() {
            self.lanes[index].is_in_flight = true;
            let client = self.cluster.client.clone();
            let level = self.cluster.level;
            let batch =
                async move { Batch { lane: Some(index), origins, results: client.pipeline(commands, level).await } };
            self.in_flight.push(Box::pin(batch));
        }
        Ok(())
    }

    async fn await_batch(&mut self) -> Result<(), Failure> {
        match self.in_flight.next().await {
            Some(batch) => self.record_batch(batch),
            None => Ok(()),
        }
    }

    pub(crate) async fn flush(&mut self) -> Result<(), Failure> {
        for index in 0..LANES {
            self.send(index).await?;
        }
        while !self.in_flight.is_empty() {
            self.await_batch().await?;
        }
        Ok(())
    }

    fn record_batch(&mut self, Batch { lane, origins, results }: Batch) -> Result<(), Failure> {
        if let Some(index) = lane {
            self.lanes[index].is_in_flight = false;
        }

        let mut lost = None;
        for (origin, result) in origins.into_iter().zip(results) {
            match result {
                Ok(_) => self.progress.done += 1,
                Err(error) => {
                    self.fail(&origin, &error.to_string());
                    let failure = self.cluster.failure(&error);
                    if lost.is_none() && matches!(failure, Failure::Unreachable(_)) {
                        lost = Some(failure);
                    }
                }
            }
        }

        self.progress.show();
        lost.map_or(Ok(()), Err)
    }

    pub(super) fn fail(&mut self, origin: &Origin, why: &str) {
        match origin {
            Origin::Numbered(..) => self.progress.fail(&format!("{origin}: {why}")),
            Origin::Key(..) => self.progress.lose(&origin.to_string(), why),
        }
    }
}
