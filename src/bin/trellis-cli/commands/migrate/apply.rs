//! Applies the replication stream to the cluster, in pipelined batches.
//!
//! A key becomes **stale** if a command on it may have had another effect than on the source: the cluster refused the
//! command, the key may have expired before the delayed command arrived, or the command also used a stale key. A stale
//! key is read from the source together with the stream's offset, and replaced when the stream reaches that offset.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use trellis::base::database::{DATABASES, stored_key};
use trellis::base::limits::{REQUEST_TIMEOUT, VALUE_BYTES_DEFAULT};
use trellis::client::Value;
use trellis::protocol::rdb::Key;

use super::classify::{Kind, Write, classify};
use super::scope::Scope;
use super::source::{COPY_KEYS_MAX, KeyCopy, KeyId, Source};
use super::spool::Spool;
use super::stale::{Filters, StaleKeys};
use super::stream::Stream;
use crate::commands::import::loader::Origin;
use crate::commands::import::rdb::{self, NO_DATABASE};
use crate::connection::cluster::Cluster;
use crate::connection::errors::{Code, Reason, ServerError};
use crate::connection::resp::{Args, Connection, args, strings, text};
use crate::connection::retry::is_transient;
use crate::failure::Failure;
use crate::output::progress::Progress;

const BATCH_COMMANDS: usize = 1000;
const BATCH_BYTES: usize = 1 << 20;
/// The source also sends these commands for its own expiry and eviction.
const DELETES: [&str; 3] = ["del", "unlink", "hdel"];
/// Beyond this many stale keys, a TTL that is too long by the lag is not corrected.
const STALE_FOR_TTL_MAX: usize = 500_000;

/// What to do with the replies of a batch, in the order of the stream.
enum Step {
    /// A write, preceded by a `PTTL` for each of `probes` keys.
    Write {
        name: String,
        keys: Vec<KeyId>,
        probes: usize,
    },
    Copy(KeyId),
    /// A command that must succeed.
    Control,
    /// The following steps have no reply.
    MarkStale(Vec<KeyId>),
    Lose(KeyId, String),
    /// A copy that is too large for a RESP request. It is the last step.
    LargeCopy(KeyId, Args),
    Stop(String),
}

#[derive(Default)]
struct Batch {
    commands: Vec<Args>,
    steps: Vec<Step>,
    bytes: usize,
    database: Option<u64>,
}

impl Batch {
    fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES || matches!(self.steps.last(), Some(Step::LargeCopy(..) | Step::Stop(_)))
    }

    fn select(&mut self, database: u64) {
        if self.database.replace(database) != Some(database) {
            self.push(args!["SELECT", database.to_string()], Step::Control);
        }
    }

    fn push(&mut self, command: Args, step: Step) {
        self.bytes += command.iter().map(Bytes::len).sum::<usize>();
        self.commands.push(command);
        self.steps.push(step);
    }
}

pub(super) struct Applier<'a> {
    pub(super) source: Source,
    pub(super) spool: &'a Spool,
    pub(super) progress: &'a mut Progress,
    pub(super) stale: StaleKeys,
    /// The number of writes that the cluster has accepted.
    pub(super) writes: u64,
    /// The number of writes that a client of the source must have made.
    pub(super) client_writes: u64,
    /// Commands up to this offset have waited for more than a second.
    pub(super) late_until: u64,
    /// Copies that wait for the stream to reach their offsets.
    pub(super) copies: VecDeque<KeyCopy>,
    stream: Stream<'a>,
    cluster: &'a Cluster,
    target: Connection,
    /// The node disconnects a client that sends a longer argument.
    argument_bytes_max: usize,
    scope: Scope,
    filters: Filters,
    /// The count and first error of refused commands, by name.
    refused: BTreeMap<String, (u64, String)>,
}

/// An error reply of the cluster.
struct Refusal {
    error: ServerError,
    message: String,
}

fn refusal_in(reply: Option<Value>) -> Option<Refusal> {
    let reply = reply?;
    Some(Refusal { error: ServerError::in_reply(&reply)?, message: text(&reply) })
}

impl<'a> Applier<'a> {
    pub(super) async fn connect(
        cluster: &'a Cluster,
        source: Source,
        stream: Stream<'a>,
        scope: Scope,
        filters: Filters,
        progress: &'a mut Progress,
    ) -> Result<Self, Failure> {
        let mut target = cluster.endpoint.connect().await?;
        target.call(args!["TRELLIS", "READFROM", "coordinator"]).await?;
        if let Some(level) = cluster.level {
            target.call(args!["TRELLIS", "CONSISTENCY", level.to_string()]).await?;
        }

        let limit = target.call(args!["CONFIG", "GET", "proto-max-bulk-len"]).await.map(strings).unwrap_or_default();
        let limit = limit.get(1).and_then(|limit| str::from_utf8(limit).ok()?.parse().ok());
        Ok(Self {
            source,
            spool: stream.spool,
            progress,
            stale: StaleKeys::default(),
            writes: 0,
            client_writes: 0,
            late_until: 0,
            copies: VecDeque::new(),
            stream,
            cluster,
            target,
            argument_bytes_max: limit.unwrap_or(VALUE_BYTES_DEFAULT),
            scope,
            filters,
            refused: BTreeMap::new(),
        })
    }

    /// Reads some stale keys from the source, unless earlier copies are waiting. Returns their size.
    pub(super) async fn request_copies(&mut self) -> Result<usize, Failure> {
        if !self.copies.is_empty() {
            return Ok(0);
        }
        let keys: Vec<KeyId> = self.stale.waiting.iter().take(COPY_KEYS_MAX).cloned().collect();
        self.copies = self.source.copy(&keys, true).await?.into();
        Ok(self.copies.iter().map(|copy| copy.size).sum())
    }

    /// Applies some of the received commands, and the copies that are due. Returns false if there were none.
    pub(super) async fn apply_batch(&mut self) -> Result<bool, Failure> {
        let mut batch = Batch::default();
        for _ in 0..BATCH_COMMANDS {
            if let Some(copy) = self.copies.pop_front_if(|copy| copy.offset <= self.stream.offset) {
                self.add_copy(&copy.key, &mut batch);
            } else if let Some(command) = self.stream.next()? {
                self.add_command(command, &mut batch).await?;
            } else {
                break;
            }
            if batch.is_full() {
                break;
            }
        }

        let has_advanced = !batch.steps.is_empty() || self.stream.offset > self.spool.applied.get();
        if batch.steps.is_empty() {
            // A node that has restarted may have lost the data.
            batch.push(args!["PING"], Step::Control);
        }

        let mut replies = self.target.pipeline(batch.commands).await?.into_iter();
        for step in batch.steps {
            self.complete(step, &mut replies).await?;
        }
        self.spool.applied.set(self.stream.offset);
        Ok(has_advanced)
    }

    fn is_too_large(&self, command: &[Bytes]) -> bool {
        command.iter().any(|arg| arg.len() > self.argument_bytes_max)
    }

    fn add_copy(&mut self, key: &Key, batch: &mut Batch) {
        let id = KeyId { database: key.database, name: key.name.clone() };
        if key.expires_at.is_some() {
            self.filters.expiring.insert(&key.name);
        }
        match rdb::command(key) {
            Ok(command) if self.is_too_large(&command) => batch.steps.push(Step::LargeCopy(id, command)),
            Ok(command) => {
                batch.select(key.database);
                batch.push(command, Step::Copy(id));
            }
            Err(reason) => batch.steps.push(Step::Lose(id, reason)),
        }
    }

    async fn add_command(&mut self, command: Args, batch: &mut Batch) -> Result<(), Failure> {
        let name = String::from_utf8_lossy(&command[0]).to_lowercase();
        let database = self.stream.database;
        let stop = |reason: &str| Step::Stop(format!("stopped: the source ran {}, {reason}", name.to_uppercase()));

        let kind = classify(&name, &command[1..]);
        let scope = self.scope;
        match kind {
            Kind::Ignored => {}
            Kind::Select(selected) => self.stream.database = selected,
            Kind::Swap([a, b]) if a == b || !scope.includes(a) && !scope.includes(b) => {}
            Kind::Swap(_) => batch.steps.push(stop("which is not supported")),
            Kind::SlotMove => {
                batch.steps.push(stop("which moves a key between shards; migrate again after resharding"))
            }
            Kind::Function { deletes_all: true, .. } if scope.is_merge => {
                batch.steps.push(stop("which would delete the cluster's other function libraries"));
            }
            Kind::Function { command, .. } if self.is_too_large(&command) => {
                self.progress.lose("FUNCTION", "an argument exceeds --max-value-size");
            }
            Kind::Function { command, .. } => {
                self.client_writes += 1;
                batch.push(command, Step::Write { name, keys: Vec::new(), probes: 0 });
            }
            // One of the two databases may be out of scope.
            Kind::Transfer { key, to, deletes } => {
                let databases = [to].into_iter().chain(deletes.then_some(database));
                batch
                    .steps
                    .push(Step::MarkStale(databases.map(|database| KeyId { database, name: key.clone() }).collect()));
            }
            Kind::FlushDatabase | Kind::Write(_) if !scope.includes(database) => {}
            Kind::FlushAll | Kind::FlushDatabase if scope.is_merge || scope.is_cluster => {
                batch.steps.push(stop("which would delete the cluster's other keys"));
            }
            Kind::FlushAll => batch.push(command, Step::Write { name, keys: Vec::new(), probes: 0 }),
            Kind::FlushDatabase => self.add_write(name, command, &[], Write::default(), batch),
            Kind::Write(write) => {
                self.client_writes += u64::from(!DELETES.contains(&name.as_str()));
                let names = self.source.keys_of(&command).await?;
                self.add_write(name, command, &names, write, batch);
            }
        }
        Ok(())
    }

    fn add_write(&mut self, name: String, command: Args, names: &[Bytes], write: Write, batch: &mut Batch) {
        let database = self.stream.database;
        let keys: Vec<KeyId> = names.iter().map(|name| KeyId { database, name: name.clone() }).collect();
        if database >= DATABASES.into() || self.is_too_large(&command) {
            batch.steps.push(Step::MarkStale(keys));
            return;
        }

        batch.select(database);
        let Filters { expiring, existing } = &mut self.filters;
        let inputs = if write.overwrites { &[] } else { names };
        let probed: Vec<_> = inputs.iter().filter(|name| expiring.may_contain(name)).collect();
        batch.commands.extend(probed.iter().map(|name| args!["PTTL", name]));

        // `RENAME` and `COPY` pass an expiry time on.
        if write.sets_expiry || !probed.is_empty() {
            for name in names {
                expiring.insert(name);
            }
        }

        let is_late = write.is_relative && self.stream.offset <= self.late_until;
        let is_stale = write.is_unverifiable
            || inputs.iter().any(|name| existing.may_contain(name))
            || is_late && self.stale.waiting.len() < STALE_FOR_TTL_MAX;
        let stale = is_stale.then(|| Step::MarkStale(keys.clone()));
        batch.push(command, Step::Write { name, keys, probes: probed.len() });
        if let Some(step) = stale {
            batch.steps.push(step);
        }
    }

    async fn complete(&mut self, step: Step, replies: &mut impl Iterator<Item = Value>) -> Result<(), Failure> {
        match step {
            Step::Control => {
                if let Some(refusal) = refusal_in(replies.next()) {
                    return Err(Failure::Request(refusal.message));
                }
            }
            Step::Write { name, keys, probes } => self.complete_write(name, &keys, probes, replies),
            Step::Copy(id) => match refusal_in(replies.next()) {
                None => self.stale.remove(&id),
                // The key stays stale, so it is copied again.
                Some(refusal) if refusal.error.is_transient() => {}
                Some(refusal) => self.lose(&id, &refusal.message),
            },
            Step::LargeCopy(id, mut command) => {
                command[0] = stored_key(id.database as u8, &command[0]);
                match self.cluster.client.pipeline(vec![command], self.cluster.level).await.remove(0) {
                    Ok(_) => self.stale.remove(&id),
                    Err(error) if is_transient(&error) => {}
                    Err(error) => self.lose(&id, &error.to_string()),
                }
            }
            Step::Stop(reason) => return Err(Failure::Request(reason)),
            Step::MarkStale(keys) => self.mark_stale(&keys),
            Step::Lose(id, reason) => self.lose(&id, &reason),
        }
        Ok(())
    }

    /// Reads the replies to a write's `PTTL` probes, and then its own.
    fn complete_write(
        &mut self,
        name: String,
        keys: &[KeyId],
        probes: usize,
        replies: &mut impl Iterator<Item = Value>,
    ) {
        let mut may_have_expired = false;
        for ttl in replies.by_ref().take(probes) {
            // The key must not expire before the write, which follows within the node's request timeout.
            let outlives_write = matches!(ttl, Value::Int(ms) if ms == -1 || ms > REQUEST_TIMEOUT.as_millis() as i64);
            may_have_expired |= !outlives_write;
        }

        let refusal = refusal_in(replies.next());
        let uses_stale_key = keys.len() > 1 && keys.iter().any(|id| self.stale.contains(id));
        if may_have_expired || refusal.is_some() || uses_stale_key {
            self.mark_stale(keys);
        }

        match refusal {
            None => self.writes += 1,
            // Every shard of a Redis Cluster sends the deletion.
            Some(refusal) if refusal.error.reason == Reason::LibraryNotFound => {}
            Some(refusal) if keys.is_empty() => self.progress.lose(&name.to_uppercase(), &refusal.message),
            Some(Refusal { error, message }) if error.is_unsupported() || error.code == Code::CrossSlot => {
                let (count, _) = self.refused.entry(name).or_insert((0, message));
                *count += 1;
            }
            // Other errors may come from a key that was already different.
            Some(_) => {}
        }
    }

    fn mark_stale(&mut self, keys: &[KeyId]) {
        let scope = self.scope;
        for id in keys.iter().filter(|id| scope.includes(id.database)) {
            if !self.stale.insert(id) {
                self.progress
                    .lose(&Origin::Key(id.database, id.name.clone()).to_string(), "too many keys must be copied again");
            } else if id.database >= DATABASES.into() {
                self.lose(id, NO_DATABASE);
            }
        }
    }

    fn lose(&mut self, id: &KeyId, reason: &str) {
        if self.stale.give_up(id) {
            self.progress.lose(&Origin::Key(id.database, id.name.clone()).to_string(), reason);
        }
    }

    /// Reports the keys that are still stale, and the commands that the application will be unable to use.
    pub(super) fn finish(mut self) {
        for id in self.stale.waiting.clone() {
            self.lose(&id, "may differ from the source, and could not be copied again");
        }
        for (name, (count, error)) in &self.refused {
            let name = name.to_uppercase();
            self.progress.print(&format!("warning: the cluster refused {count} {name} commands: {error}"));
        }
        self.progress.print(&format!("applied {} writes, up to offset {}", self.writes, self.spool.applied.get()));
    }
}
