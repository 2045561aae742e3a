//! Applies the replication stream to the cluster, in pipelined batches.
//!
//! A key becomes **stale** if a command on it may have had another effect than on the source: the cluster refused the
//! command, the key may have expired before the delayed command arrived, or the command also used a stale key. A stale
//! key is read from the source together with the stream's offset, and replaced when the stream reaches that offset.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};

use trellis::base::database::DATABASES;
use trellis::base::limits::{COMMAND_BYTES_MAX, REQUEST_TIMEOUT};
use trellis::client::Value;
use trellis::protocol::resp::read::ReplyReader;

use super::super::cluster::Cluster;
use super::super::import::loader::Origin;
use super::super::import::rdb::{self, NO_DATABASE};
use super::super::progress::Progress;
use super::super::resp::{Args, Connection, args, strings};
use super::source::{KeyCopy, KeyId, Source};
use super::spool::Spool;
use super::stale::{ExpiringKeys, StaleKeys};
use super::{Failure, Scope};

const BATCH_COMMANDS: usize = 1000;
const BATCH_BYTES: usize = 1 << 20;
/// Commands that change no keys. The cluster has no clients yet, so transactions need no isolation.
const IGNORED: [&str; 7] = ["ping", "replconf", "multi", "exec", "publish", "spublish", "script"];
/// Commands whose effect does not depend on the state of their keys. `SET` is one unless it has `KEEPTTL` or `XX`.
const OVERWRITING: [&str; 6] = ["del", "unlink", "mset", "setex", "psetex", "restore"];
/// Errors after which a copy is tried again.
const TRANSIENT: [&str; 3] = ["BUSY ", "NOQUORUM ", "TIMEOUT "];

/// What to do with the replies of a batch, in the order of the stream.
enum Step {
    /// A write, preceded by a `PTTL` for each of `probes` keys.
    Write {
        name: String,
        keys: Vec<KeyId>,
        probes: usize,
    },
    Copy(KeyId),
    Select,
    /// The following steps have no reply.
    MarkStale(Vec<KeyId>),
    Lose(KeyId, String),
}

#[derive(Default)]
struct Batch {
    commands: Vec<Args>,
    steps: Vec<Step>,
    bytes: usize,
    database: Option<u64>,
}

impl Batch {
    fn select(&mut self, database: u64) {
        if self.database.replace(database) != Some(database) {
            self.push(args!["SELECT", database.to_string()], Step::Select);
        }
    }

    fn push(&mut self, command: Args, step: Step) {
        self.bytes += command.iter().map(Bytes::len).sum::<usize>();
        self.commands.push(command);
        self.steps.push(step);
    }
}

/// Parses the commands in the spool.
pub(super) struct Stream<'a> {
    spool: &'a Spool,
    buf: BytesMut,
    reader: ReplyReader,
    /// The offsets of the end of `buf` and of the last command.
    buffered: u64,
    offset: u64,
    database: u64,
}

impl<'a> Stream<'a> {
    pub(super) fn new(spool: &'a Spool, database: u64) -> Self {
        let (offset, reader) = (spool.applied.get(), ReplyReader::new(COMMAND_BYTES_MAX));
        Self { spool, buf: BytesMut::new(), reader, buffered: offset, offset, database }
    }

    fn next(&mut self) -> Result<Option<Args>, Failure> {
        let invalid = |reason: String| Failure::Request(format!("the replication stream is invalid: {reason}"));
        loop {
            if let Some(value) = self.reader.next(&mut self.buf).map_err(|error| invalid(error.to_string()))? {
                self.offset = self.buffered - self.buf.len() as u64;
                let command = Some(strings(value)).filter(|command| !command.is_empty());
                return command.map(Some).ok_or_else(|| invalid("expected a command".into()));
            }
            match self.spool.pop(&mut self.buf)? {
                0 => return Ok(None),
                len => self.buffered += len,
            }
        }
    }
}

pub(super) struct Applier<'a> {
    pub(super) source: Source,
    pub(super) spool: &'a Spool,
    pub(super) progress: &'a mut Progress,
    pub(super) stale: StaleKeys,
    /// The number of writes that the cluster has accepted.
    pub(super) writes: u64,
    stream: Stream<'a>,
    target: Connection,
    scope: Scope,
    expiring: ExpiringKeys,
    /// Copies that wait for the stream to reach their offsets.
    copies: VecDeque<KeyCopy>,
    /// The count and first error of refused commands, by name.
    refused: BTreeMap<String, (u64, String)>,
}

fn error_in(reply: Option<Value>) -> Option<String> {
    if let Some(Value::Error(text)) = reply { Some(String::from_utf8_lossy(&text).into_owned()) } else { None }
}

fn number(arg: Option<&Bytes>) -> Option<u64> {
    str::from_utf8(arg?).ok()?.parse().ok()
}

impl<'a> Applier<'a> {
    pub(super) async fn connect(
        cluster: &Cluster,
        source: Source,
        stream: Stream<'a>,
        scope: Scope,
        expiring: ExpiringKeys,
        progress: &'a mut Progress,
    ) -> Result<Self, Failure> {
        let mut target = cluster.endpoint.connect().await?;
        target.call(args!["TRELLIS", "READFROM", "coordinator"]).await?;
        if let Some(level) = cluster.level {
            target.call(args!["TRELLIS", "CONSISTENCY", level.to_string()]).await?;
        }
        let (spool, stale, copies, refused) = (stream.spool, StaleKeys::default(), VecDeque::new(), BTreeMap::new());
        Ok(Self { source, spool, progress, stale, writes: 0, stream, target, scope, expiring, copies, refused })
    }

    pub(super) fn has_copies(&self) -> bool {
        !self.copies.is_empty()
    }

    /// Reads up to `limit` stale keys from the source, unless earlier copies are waiting. Returns their size.
    pub(super) async fn request_copies(&mut self, limit: usize) -> Result<usize, Failure> {
        if self.has_copies() {
            return Ok(0);
        }
        self.copies = self.source.copy(self.stale.waiting.iter().take(limit).cloned().collect(), true).await?.into();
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
            if batch.bytes >= BATCH_BYTES {
                break;
            }
        }
        let has_advanced = !batch.steps.is_empty() || self.stream.offset > self.spool.applied.get();
        let mut replies = self.target.pipeline(batch.commands).await?.into_iter();
        batch.steps.into_iter().try_for_each(|step| self.complete(step, &mut replies))?;
        self.spool.applied.set(self.stream.offset);
        Ok(has_advanced)
    }

    fn add_copy(&mut self, key: &trellis::protocol::rdb::Key, batch: &mut Batch) {
        let id = (key.database, key.name.clone());
        if key.expires_at.is_some() {
            self.expiring.insert(&key.name);
        }
        match rdb::command(key) {
            Ok(command) => {
                batch.steps.extend(rdb::omission(key).map(|reason| Step::Lose(id.clone(), reason)));
                batch.select(key.database);
                batch.push(command, Step::Copy(id));
            }
            Err(reason) => batch.steps.push(Step::Lose(id, reason)),
        }
    }

    async fn add_command(&mut self, command: Args, batch: &mut Batch) -> Result<(), Failure> {
        let (name, database) = (String::from_utf8_lossy(&command[0]).to_lowercase(), self.stream.database);
        let stop =
            |reason: &str| Err(Failure::Request(format!("stopped: the source ran {}, {reason}", name.to_uppercase())));
        let option_at =
            |option: &str| command.iter().skip(3).position(|arg| arg.eq_ignore_ascii_case(option.as_bytes()));
        match (name.as_str(), &command[1..]) {
            (name, _) if IGNORED.contains(&name) => {}
            ("select", _) => self.stream.database = number(command.get(1)).unwrap_or(0),
            ("swapdb", _) => return stop("which is not supported"),
            ("function", _) => self.progress.lose("a FUNCTION command", "functions are not supported"),
            // One of the two databases may be out of scope.
            ("move", [key, to]) => {
                batch
                    .steps
                    .push(Step::MarkStale(vec![(database, key.clone()), (number(Some(to)).unwrap_or(0), key.clone())]));
            }
            ("copy", [_, to, ..]) if let Some(at) = option_at("db") => {
                batch.steps.push(Step::MarkStale(vec![(number(command.get(at + 4)).unwrap_or(0), to.clone())]));
            }
            (name, _) if name != "flushall" && !self.scope.includes(database) => {}
            ("flushall" | "flushdb", _) if self.scope.is_shared => {
                return stop("which would delete the cluster's other keys");
            }
            ("flushall", _) => batch.push(command, Step::Write { name, keys: Vec::new(), probes: 0 }),
            _ => {
                let is_blind_set =
                    name == "set" && ["keepttl", "xx", "ifeq", "ifdeq"].iter().all(|it| option_at(it).is_none());
                let overwrites = is_blind_set || OVERWRITING.contains(&name.as_str());
                let keys = self.source.keys_of(&command).await?;
                self.add_write(name, command, keys, overwrites, batch);
            }
        }
        Ok(())
    }

    fn add_write(&mut self, name: String, command: Args, names: Vec<Bytes>, overwrites: bool, batch: &mut Batch) {
        let database = self.stream.database;
        let keys: Vec<KeyId> = names.iter().map(|name| (database, name.clone())).collect();
        if database >= DATABASES.into() {
            return batch.steps.push(Step::MarkStale(keys));
        }
        batch.select(database);
        let probed: Vec<_> = names.iter().filter(|name| !overwrites && self.expiring.may_contain(name)).collect();
        batch.commands.extend(probed.iter().map(|name| args!["PTTL", name]));
        let probes = probed.len();
        // `RENAME` and `COPY` pass an expiry time on.
        let may_set_expiry = name.contains("expire") || name.ends_with("ex") || name == "restore";
        if probes > 0 || may_set_expiry || name == "set" && command.len() > 3 {
            names.iter().for_each(|name| self.expiring.insert(name));
        }
        // There is no probe for the expiry of hash fields.
        let changes_field_expiry = name.starts_with('h') && (name.contains("expire") || name == "hpersist");
        let stale = changes_field_expiry.then(|| Step::MarkStale(keys.clone()));
        batch.push(command, Step::Write { name, keys, probes });
        batch.steps.extend(stale);
    }

    fn complete(&mut self, step: Step, replies: &mut impl Iterator<Item = Value>) -> Result<(), Failure> {
        match step {
            Step::Select => error_in(replies.next()).map_or(Ok(()), |error| Err(Failure::Request(error)))?,
            Step::Write { name, keys, probes } => {
                // The key must have lasted until the write, which follows within the node's request timeout.
                let lasts =
                    |ttl: &Value| matches!(*ttl, Value::Int(ms) if ms == -1 || ms > REQUEST_TIMEOUT.as_millis() as i64);
                let may_have_expired = replies.by_ref().take(probes).filter(|ttl| !lasts(ttl)).count() > 0;
                let error = error_in(replies.next());
                if may_have_expired
                    || error.is_some()
                    || keys.len() > 1 && keys.iter().any(|id| self.stale.contains(id))
                {
                    self.mark_stale(&keys);
                }
                match error {
                    None => self.writes += 1,
                    Some(error) if keys.is_empty() => self.progress.lose(&name.to_uppercase(), &error),
                    // An error on a key that was already different says nothing about the command.
                    Some(error) if error.starts_with("ERR unknown") || error.starts_with("CROSSSLOT") => {
                        self.refused.entry(name).or_insert((0, error)).0 += 1;
                    }
                    Some(_) => {}
                }
            }
            Step::Copy(id) => match error_in(replies.next()) {
                None => self.stale.remove(&id),
                Some(error) if TRANSIENT.iter().any(|word| error.starts_with(word)) => {}
                Some(error) => self.lose(&id, &error),
            },
            Step::MarkStale(keys) => self.mark_stale(&keys),
            Step::Lose(id, reason) => self.lose(&id, &reason),
        }
        Ok(())
    }

    fn mark_stale(&mut self, keys: &[KeyId]) {
        let scope = self.scope;
        for id in keys.iter().filter(|id| scope.includes(id.0)) {
            if !self.stale.insert(id) {
                self.progress.lose(&Origin::Key(id.0, id.1.clone()).to_string(), "too many keys must be copied again");
            } else if id.0 >= DATABASES.into() {
                self.lose(id, NO_DATABASE);
            }
        }
    }

    fn lose(&mut self, id: &KeyId, reason: &str) {
        if self.stale.give_up(id) {
            self.progress.lose(&Origin::Key(id.0, id.1.clone()).to_string(), reason);
        }
    }

    /// Reports the keys that are still stale, and the commands that the application will be unable to use.
    pub(super) fn finish(mut self) {
        for id in self.stale.waiting.clone() {
            self.lose(&id, "may differ from the source, which was unreachable or still receiving writes");
        }
        for (name, (count, error)) in &self.refused {
            let name = name.to_uppercase();
            self.progress.print(&format!(
                "warning: the cluster refused {count} {name} commands, so their keys were copied: {error}"
            ));
        }
        self.progress.print(&format!("applied {} writes, up to offset {}", self.writes, self.spool.applied.get()));
    }
}
