//! `MULTI` and `WATCH` state: queues commands, enforces limits and finds the scope that a transaction's keys share.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::SessionCommand;
use crate::base::limits::{ATOMIC_BATCH_BYTES_MAX, TRANSACTION_BYTES_MAX, WATCHED_BYTES_MAX, WATCHED_KEYS_MAX};
use crate::base::op::{Op, OpKind};
use crate::base::slot::Partition;
use crate::base::watch::WatchedVersion;
pub use crate::commands::action::TransactionCommand;
use crate::commands::database::selected;
use crate::commands::eval::{is_keyless, run_beside};
use crate::commands::request::Request;
use crate::commands::scripting::may_write;
use crate::commands::{Command, ParseError, Parsed, database_op, eval_listing, generic};
use crate::protocol::keyspace::{Keyspaces, Scope};
use crate::protocol::resp::Args;

#[cfg(test)]
mod tests;

const NESTED: &str = "ERR MULTI calls can not be nested";
const WATCH_INSIDE: &str = "ERR WATCH inside MULTI is not allowed";
const EXEC_WITHOUT: &str = "ERR EXEC without MULTI";
const DISCARD_WITHOUT: &str = "ERR DISCARD without MULTI";
const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";
const TOO_LARGE: &str = "ERR the transaction is too large, send it in parts; this command was not queued";
const ATOMIC_BATCH_TOO_LARGE: &str =
    "EXECABORT Transaction discarded because of: too many bytes under one hash tag, send it in parts";
const HELLO_INSIDE: &str = "EXECABORT Transaction discarded because of: in strong mode, send HELLO before MULTI";
const TOO_MANY_WATCHED: &str = "ERR too many keys are watched, none was added";

/// A command that waits for `EXEC`.
#[derive(Debug)]
pub struct Queued {
    /// The command definition.
    pub command: &'static Command,
    /// The parsed command, or the error that `EXEC` returns for it.
    pub parsed: Result<Parsed, ParseError>,
}

/// The queued commands and watched keys of one connection.
#[derive(Debug, Default)]
pub struct Transaction {
    is_open: bool,
    /// Set after a command is rejected. `EXEC` will abort, so further commands are dropped.
    is_aborted: bool,
    queue: Vec<Queued>,
    ops: usize,
    /// Size of all commands since `MULTI`, queued or not, because they share read buffers.
    bytes: usize,
    watched: BTreeMap<Bytes, WatchedVersion>,
    watched_bytes: usize,
    /// The database of the last queued `SELECT`, which applies to the commands queued after it.
    pub(crate) database: Option<u8>,
    /// For a run-time user, the arguments of the queued commands by position, which `EXEC` checks again.
    pub(crate) arguments: Vec<Args>,
}

/// A transaction ready for execution.
#[derive(Debug)]
pub struct ReadyTransaction {
    /// The commands, in order.
    pub queue: Vec<Queued>,
    /// Total size of the arguments.
    pub bytes: usize,
    /// The watched keys and their recorded versions.
    pub watched: BTreeMap<Bytes, WatchedVersion>,
}

impl Transaction {
    /// Returns true between `MULTI` and `EXEC`.
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Commands queued, while it is open.
    pub fn queued(&self) -> Option<usize> {
        self.is_open.then_some(self.queue.len())
    }

    /// Whether a command that is queued changes keys.
    pub fn writes(&self) -> bool {
        self.queue.iter().any(|queued| may_write(queued.command))
    }

    /// Returns the memory held, in bytes.
    pub fn held_bytes(&self) -> usize {
        let queued = self.queue.len() * size_of::<Queued>() + self.arguments.len() * size_of::<Args>();
        self.bytes + self.watched_bytes + self.ops * size_of::<Op>() + queued
    }

    /// `MULTI`.
    ///
    /// # Errors
    /// The error reply; nothing has changed.
    pub fn open(&mut self) -> Result<(), &'static str> {
        if self.is_open {
            return Err(NESTED);
        }
        self.is_open = true;
        Ok(())
    }

    /// Accounts for a command received inside `MULTI`, even one that runs immediately.
    ///
    /// # Errors
    /// The error reply if the size limit is exceeded. `EXEC` will then abort.
    pub fn count(&mut self, bytes: usize) -> Result<(), &'static str> {
        self.bytes += bytes;
        if self.bytes > TRANSACTION_BYTES_MAX {
            self.mark_aborted();
            return Err(TOO_LARGE);
        }
        Ok(())
    }

    /// Queues a command that was counted. After a refusal it is not kept, because it will not be executed.
    ///
    /// # Errors
    /// The error reply, if the parsed commands take too much memory; nothing will be executed then.
    pub fn queue(&mut self, queued: Queued) -> Result<(), &'static str> {
        let ops = if let Ok(Parsed::Request(request)) = &queued.parsed { request.ops() } else { 1 };
        self.ops += ops;
        if self.ops * size_of::<Op>() + self.queue.len() * size_of::<Queued>() > TRANSACTION_BYTES_MAX {
            self.mark_aborted();
            return Err(TOO_LARGE);
        }
        if let Ok(Parsed::Session(action)) = &queued.parsed {
            self.database = selected(queued.command, action).or(self.database);
        }
        if !self.is_aborted {
            self.queue.push(queued);
        }
        Ok(())
    }

    /// Keeps the arguments of the command that is queued next. They replace those of a command that was not queued.
    pub(crate) fn keep_arguments(&mut self, args: &Args) {
        if self.is_open && !self.is_aborted {
            self.arguments.truncate(self.queue.len());
            self.arguments.push(args.clone());
        }
    }

    /// Marks the transaction as failed, so that `EXEC` aborts.
    pub fn mark_aborted(&mut self) {
        self.is_aborted = true;
        self.queue = Vec::new();
        self.arguments = Vec::new();
        self.ops = 0;
        self.bytes = 0;
    }

    /// Checks that these keys can be watched.
    ///
    /// # Errors
    /// The error reply; nothing has changed.
    pub fn may_watch(&self, keys: &[Bytes]) -> Result<(), &'static str> {
        if self.is_open {
            return Err(WATCH_INSIDE);
        }
        let new_keys = keys.iter().filter(|key| !self.watched.contains_key(*key));
        let (count, bytes) = new_keys.fold((0, 0), |(count, bytes), key| (count + 1, bytes + key.len()));
        let fits = self.watched.len() + count <= WATCHED_KEYS_MAX && self.watched_bytes + bytes <= WATCHED_BYTES_MAX;
        if fits { Ok(()) } else { Err(TOO_MANY_WATCHED) }
    }

    /// Watches a key. A key that is already watched keeps its original version.
    pub fn watch(&mut self, key: &[u8], seen: WatchedVersion) {
        if !self.watched.contains_key(key) {
            self.watched_bytes += key.len();
            // Copy the key to avoid pinning the batch's buffer.
            self.watched.insert(Bytes::copy_from_slice(key), seen);
        }
    }

    pub(crate) fn is_watching(&self) -> bool {
        !self.watched.is_empty()
    }

    /// `UNWATCH`.
    pub fn unwatch(&mut self) {
        self.watched.clear();
        self.watched_bytes = 0;
    }

    /// `DISCARD`.
    ///
    /// # Errors
    /// The error reply; nothing has changed.
    pub fn discard(&mut self) -> Result<(), &'static str> {
        if !self.is_open {
            return Err(DISCARD_WITHOUT);
        }
        self.reset();
        Ok(())
    }

    /// Forgets everything (`RESET`).
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    /// `EXEC`: returns the transaction and resets the state, including watches.
    ///
    /// # Errors
    /// The error reply, if there is no transaction or a command was refused.
    pub fn take(&mut self) -> Result<ReadyTransaction, &'static str> {
        if !self.is_open {
            return Err(EXEC_WITHOUT);
        }
        let Self { is_aborted, queue, bytes, watched, .. } = std::mem::take(self);
        if is_aborted { Err(ABORTED) } else { Ok(ReadyTransaction { queue, bytes, watched }) }
    }
}

fn changes_protocol(queued: &Queued) -> bool {
    matches!(&queued.parsed, Ok(Parsed::Session(SessionCommand::Hello(hello))) if hello.wire.is_some())
}

impl ReadyTransaction {
    /// Checks the size limit for an atomic batch.
    ///
    /// # Errors
    /// The error reply.
    pub fn check_atomic_size(&self) -> Result<(), &'static str> {
        if self.bytes > ATOMIC_BATCH_BYTES_MAX && self.queue.len() > 1 { Err(ATOMIC_BATCH_TOO_LARGE) } else { Ok(()) }
    }

    /// Returns the partition that all keys share. Cluster-wide commands and changes of protocol or consistency level
    /// give `None`.
    pub fn partition(&self) -> Option<Partition> {
        if let Scope::Partition(partition) = self.scope(&Keyspaces::default())? { Some(partition) } else { None }
    }

    /// Assigns listings and scripts without keys to the transaction's Raft group. Fails if the transaction writes to a
    /// group and is not atomic.
    pub(crate) fn confine_to_group(&mut self, keyspaces: &Keyspaces) -> Result<(), String> {
        if self.is_in_main_shard(keyspaces) {
            let mut after_hello = self.queue.iter().skip_while(|queued| !changes_protocol(queued));
            if after_hello.any(|queued| matches!(queued.parsed, Ok(Parsed::Request(_)))) {
                return Err(HELLO_INSIDE.into());
            }

            for queued in &mut self.queue {
                if let Ok(Parsed::Request(request)) = &mut queued.parsed {
                    database_op::send_to_shard(request, keyspaces);
                }
            }
            return Ok(());
        }

        let Some(key) = self.strong_keys(keyspaces).map(|(key, _)| key).next() else { return Ok(()) };
        let writes = self.strong_keys(keyspaces).any(|(_, writes)| writes);
        let home = keyspaces.scope(&key);

        for queued in &mut self.queue {
            let Ok(Parsed::Request(request)) = &mut queued.parsed else { continue };
            if let Request::Cluster(op) = request
                && let Some(script) = eval_listing::as_script(op, keyspaces, home)
            {
                *request = Request::One(script);
            }
            if let Request::One(op) = request {
                run_beside(op, &key);
            }
        }

        let is_atomic =
            self.scope(keyspaces) == Some(home) && self.watched.keys().all(|key| keyspaces.scope(key) == home);
        if writes && !is_atomic { Err(keyspaces.cross_slot([key])) } else { Ok(()) }
    }

    /// Returns true if the shard of strong mode has every key that the transaction may access or watches.
    pub(crate) fn is_in_main_shard(&self, keyspaces: &Keyspaces) -> bool {
        let Some(shard) = keyspaces.main_shard().map(Scope::Group) else { return false };
        let is_inside = |queued: &Queued| match &queued.parsed {
            Ok(Parsed::Request(Request::Cluster(op))) => database_op::is_in_shard(op, keyspaces),
            Ok(Parsed::Request(request)) => keyspaces.request_scope(request) == Some(shard),
            _ => true,
        };
        self.queue.iter().all(is_inside) && self.watched.keys().all(|key| keyspaces.scope(key) == shard)
    }

    /// The commands' keys in strong keyspaces, and whether each command may write.
    fn strong_keys(&self, keyspaces: &Keyspaces) -> impl Iterator<Item = (Bytes, bool)> {
        let queue = if keyspaces.is_empty() { &[] } else { &self.queue[..] };
        let keys = queue.iter().flat_map(|queued| {
            let keys = match &queued.parsed {
                Ok(Parsed::Request(Request::One(op))) if !is_keyless(op) => generic::stored_keys(op).collect(),
                Ok(Parsed::Request(Request::Many(_, ops))) => ops.iter().map(|op| op.key.clone()).collect(),
                Ok(Parsed::Request(Request::Several(command))) => command.keys().into_iter().cloned().collect(),
                Ok(Parsed::Request(Request::Cluster(op))) if op.writes() && database_op::is_in_shard(op, keyspaces) => {
                    vec![database_op::encode(op).key]
                }
                _ => Vec::new(),
            };
            keys.into_iter().map(|key| (key, may_write(queued.command)))
        });
        keys.filter(|(key, _)| keyspaces.group_of(key).is_some())
    }

    /// Like [`Self::partition`], in a cluster with keyspaces.
    pub(crate) fn scope(&self, keyspaces: &Keyspaces) -> Option<Scope> {
        if self.is_in_main_shard(keyspaces) {
            return keyspaces.main_shard().map(Scope::Group);
        }
        let mut all = None;
        for queued in &self.queue {
            match &queued.parsed {
                Ok(Parsed::Request(Request::One(op))) if is_keyless(op) => return None,
                Ok(Parsed::Request(request)) => {
                    let scope = keyspaces.request_scope(request)?;
                    if *all.get_or_insert(scope) != scope {
                        return None;
                    }
                }
                Ok(Parsed::Session(_) | Parsed::Transaction(_) | Parsed::PubSub(_)) | Err(_) => {}
            }
        }
        if self.changes_session() { None } else { all }
    }

    /// Returns true if a command changes the protocol or the consistency level for those that follow it.
    pub(crate) fn changes_session(&self) -> bool {
        self.queue.iter().any(|queued| {
            changes_protocol(queued)
                || matches!(queued.parsed, Ok(Parsed::Session(SessionCommand::Consistency(Some(_)))))
        })
    }

    /// Returns the `WATCH` checks, split into those in `partition` and the rest.
    pub fn conditions(&self, partition: Option<Partition>) -> (Vec<Op>, Vec<Op>) {
        self.conditions_in(partition.map(Scope::Partition), &Keyspaces::default())
    }

    pub(crate) fn conditions_in(&self, scope: Option<Scope>, keyspaces: &Keyspaces) -> (Vec<Op>, Vec<Op>) {
        let conditions =
            self.watched.iter().map(|(key, seen)| Op::new(key.clone(), OpKind::Unchanged { since: *seen }));
        conditions.partition(|op| Some(keyspaces.scope(&op.key)) == scope)
    }
}
