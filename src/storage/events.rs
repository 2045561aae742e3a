//! Turns changes of users' keys into jobs for write hooks and entries of the watch log.
//!
//! The coordinator creates the jobs of a write together with it. Expiry is not a write: each replica notices it by
//! itself. The coordinator reports it at once, and another replica does so later if no job has arrived.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::observers::{EXPIRIES_MAX, EXPIRY_TAKEOVER_MS, Expiry, Hooks, Invalidated, Role, WatchLog};
use super::store::{OUT_OF_MEMORY, Store, Target};
use super::table::PackedRef;
use super::write::Mutated;
use crate::base::counters::Counter;
use crate::base::encoding::Encoding;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::item::ItemOpKind;
use crate::base::op::{Op, OpKind, RenameStep};
use crate::base::reply::{ReplyRef, ReplySink};
use crate::base::slot::Partition;
use crate::commands::{dispatch, generic, replay};
use crate::protocol::hook::{EventKind, HookTable, KeyEvent};
use crate::protocol::record::encode;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::watch::{Change, Page};

/// Waiting expiries examined per tick.
const EXPIRIES_PER_TICK: usize = 1_000;

impl Store {
    #[inline]
    pub(crate) fn invalidated(&mut self) -> &mut Invalidated {
        &mut self.data.invalidated
    }

    pub(crate) fn watch_log(&mut self) -> &mut WatchLog {
        &mut self.data.hooks.watch_log
    }

    /// Starts or prolongs the logging of `prefix`, and reads from a sequence number or else from the end.
    pub(crate) fn read_watch_log(&mut self, prefix: &Bytes, from: Option<u64>, now: UnixMs) -> Page {
        let mut page = self.data.hooks.watch_log.read(self.hlc.origin(), prefix, from, now);
        for (_, Change { time_ms, expires_ms, .. }) in &mut page.changes {
            *time_ms = self.wall.to_wall(*time_ms);
            *expires_ms = expires_ms.map(|at| self.wall.to_wall(at));
        }
        page
    }

    pub(crate) fn hooks(&self) -> &HookTable {
        &self.data.hooks.table
    }

    /// Returns true if writes to `key` must be reported.
    #[inline]
    pub(crate) fn is_observed(&self, key: &[u8]) -> bool {
        self.data.hooks.matches(key)
    }

    /// Returns true if the operation may write an observed key. A generic command can write keys other than its first.
    #[inline]
    pub(crate) fn may_be_observed(&self, op: &Op) -> bool {
        let has_observers = !self.data.hooks.prefixes.is_empty() || self.data.hooks.watch_log.is_active();
        has_observers && op.act.writes() && (matches!(op.act, OpKind::Command { .. }) || self.is_observed(&op.key))
    }

    fn is_hooked(&self, key: &[u8]) -> bool {
        self.data.hooks.table.hooks.values().any(|hook| key.starts_with(hook.prefix.as_bytes()))
    }

    /// Returns true if a write to the key would need a hook event for which there is no memory.
    pub(crate) fn lacks_event_memory(&self, key: &[u8]) -> bool {
        self.is_hooked(key) && !self.has_system_room(key.len() + self.value_bytes(key))
    }

    /// Prepares a write to an observed key and returns whether the key exists. Fails if there is no memory for the
    /// event, except for deletes, which must work when memory is full.
    pub(crate) fn begin_observed(&mut self, op: &Op, now: UnixMs) -> Result<bool, &'static str> {
        let deletes = matches!(
            op.act,
            OpKind::Delete
                | OpKind::GetDel
                | OpKind::DeleteIf { .. }
                | OpKind::Item(ItemOpKind::Remove)
                | OpKind::Renaming(RenameStep::Delete | RenameStep::Depart)
                | OpKind::System { .. }
        ) || dispatch::only_removes(op);
        let is_hooked = generic::stored_keys(op).any(|key| self.is_hooked(&key));
        // The driver of a transaction has checked the memory before its commit.
        if is_hooked && !deletes && !replay::is_replay(op) && !self.has_system_room(op.key.len() + op.value.len()) {
            self.execution.refuse(op);
            self.counters.inc(Counter::OutOfMemory);
            return Err(OUT_OF_MEMORY);
        }
        let (table, key) = self.find(&op.key);
        Ok(self.read(table, key, now, false).is_some())
    }

    /// Like [`Store::execute_at`], but also reports the writes. For a Raft group, whose journal replicates the new jobs.
    pub(super) fn execute_observed(&mut self, to: Target<'_>, op: &Op, sink: &mut ReplyBuf, mutated: Mutated<'_>) {
        if !self.may_be_observed(op) {
            return self.execute_nested_on(to, op, sink, mutated);
        }
        let now = to.now;
        let existed = match self.begin_observed(op, now) {
            Ok(existed) => existed,
            Err(error) => return sink.reply(ReplyRef::Error(error.into())),
        };
        let mut written = BTreeSet::new();
        self.execute_nested_on(to, op, sink, &mut |key, entry| {
            written.insert(key.to_vec());
            mutated(key, entry);
        });
        written.retain(|key| self.is_observed(key));
        self.report_new_expiries(now);
        let runs_hooks = !matches!(op.act, OpKind::System { .. });
        for key in written {
            self.report_write(&key, existed || key != op.key, runs_hooks, now, &mut |_, _| {});
        }
    }

    /// Reports expiries in a Raft group, where keys expire only on the leader.
    pub(in crate::storage) fn report_new_expiries(&mut self, now: UnixMs) {
        self.watch_expiries(|_| true);
        for expiry in std::mem::take(&mut self.data.hooks.new_expiries) {
            self.create_jobs(&expiry.event(), now, &mut |_: &[u8], _: EntryRef<'_>| {});
        }
    }

    /// Reports the write that has just changed `key`, and passes the new jobs to `mutated`.
    pub(crate) fn report_write(
        &mut self,
        key: &[u8],
        existed: bool,
        runs_hooks: bool,
        now: UnixMs,
        mutated: Mutated<'_>,
    ) {
        let is_causal = self.policy.keyspaces().is_causal(key);
        let entry = if is_causal { Some(self.newest_sibling(key, now)) } else { self.peek_owned(key) };
        // A standalone node keeps no tombstone.
        let version = entry.as_ref().map_or_else(|| self.hlc.stamp(now, Version::ZERO), |entry| entry.version);
        let (kind, value, expires_ms) = match entry.as_ref().map(|entry| entry.as_ref().body) {
            Some(BodyRef::Live { value, deadline, marks }) => {
                (EventKind::Set, (marks.encoding() == Encoding::String).then_some(value), deadline)
            }
            _ if existed => (EventKind::Del, None, None),
            _ => return,
        };
        let collection = self.stored(key).and_then(PackedRef::collection_type);
        let event = KeyEvent { kind, key, version, time_ms: now, value, collection, expires_ms };

        if !existed {
            // The expiry of the previous value precedes this write.
            self.watch_expiries(|expired| expired == key);
        }
        self.data.hooks.watch_log.push(&event);
        if runs_hooks {
            self.create_jobs(&event, now, mutated);
        }
    }

    /// Reports that the write with version `old` has a new version, and passes the new jobs to `mutated`.
    pub(crate) fn report_restamp(&mut self, key: &[u8], old: Version, now: UnixMs, mutated: Mutated<'_>) {
        if self.peek(key).is_some_and(|entry| entry.body != BodyRef::Tombstone) {
            // The first event names a version that no longer exists, so a transient key would stay.
            return self.report_write(key, false, true, now, mutated);
        }
        // If the value has expired meanwhile, the waiting expiry would take the new version for an overwrite.
        let mut waiting = self.data.hooks.waiting.iter().rev().map(|(.., expiry)| expiry);
        if let Some(expiry) = waiting.find(|expiry| expiry.version == old && expiry.key == key).cloned() {
            self.create_jobs(&expiry.event(), now, mutated);
        }
    }

    /// Adds the new expiries of the selected keys to the watch log.
    pub(crate) fn watch_expiries(&mut self, selects: impl Fn(&[u8]) -> bool) {
        let Hooks { new_expiries, watch_log, .. } = &mut self.data.hooks;
        let unlogged = new_expiries.iter_mut().filter(|expiry| !expiry.is_in_watch_log && selects(&expiry.key));
        for expiry in unlogged {
            expiry.is_in_watch_log = true;
            watch_log.push(&expiry.event());
        }
    }

    fn create_jobs(&mut self, event: &KeyEvent<'_>, now: UnixMs, mutated: Mutated<'_>) {
        for (key, job) in self.data.hooks.table.jobs_for(event, now, self.wall) {
            if self.peek(&key).is_none() {
                mutated(&key, self.put_system(&key, &encode(&job), None, now));
            }
        }
    }

    /// Returns true if the jobs of an expiry, or their tombstones, have arrived from another replica.
    fn has_jobs_for(&self, expiry: &Expiry) -> bool {
        let jobs = self.data.hooks.table.jobs_for(&expiry.event(), expiry.deadline, self.wall);
        !jobs.is_empty() && jobs.iter().all(|(key, _)| self.peek(key).is_some())
    }

    /// Keeps a replay of the log from reporting the expiry again.
    fn log_reported(&mut self, expiry: &Expiry) {
        if self.version(&expiry.key) <= expiry.version {
            self.data.log_expiry(&expiry.key, expiry.version);
        }
    }

    /// Returns true if [`Self::report_expiries`] has work.
    #[inline]
    pub(crate) fn has_expiries(&self, now: UnixMs) -> bool {
        !self.data.hooks.new_expiries.is_empty() || self.data.hooks.waiting.front().is_some_and(|(at, ..)| *at <= now)
    }

    /// Reports the expiries that this node is responsible for, and passes the new jobs to `mutated`.
    pub(crate) fn report_expiries(&mut self, role: impl Fn(Partition) -> Role, now: UnixMs, mutated: Mutated<'_>) {
        let Hooks { new_expiries, waiting, .. } = &mut self.data.hooks;
        let due = waiting.iter().take(EXPIRIES_PER_TICK).take_while(|(at, ..)| *at <= now).count();
        let waited = waiting.drain(..due).map(|(_, role, expiry)| (Some(role), expiry));
        let expiries: Vec<_> = waited.chain(new_expiries.drain(..).map(|expiry| (None, expiry))).collect();

        for (previous_role, expiry) in expiries {
            let Expiry { ref key, version, .. } = expiry;
            let is_overwritten = self.version(key) > version;
            let partition = Partition::of(key);
            if previous_role == Some(Role::Behind)
                && (self.data.hooks.end_wait(partition, version) || self.has_jobs_for(&expiry))
            {
                self.log_reported(&expiry);
                continue;
            }

            match (previous_role, role(partition)) {
                (_, Role::None) => {}
                // Even a write after the deadline proves nothing: it may hide an earlier one that this node missed.
                (Some(_), _) if is_overwritten => {}
                (_, Role::Coordinator) | (Some(Role::Replica), Role::Replica) => {
                    let event = expiry.event();
                    self.create_jobs(&event, now, mutated);
                    self.log_reported(&expiry);
                }
                (_, role) if self.data.hooks.waiting.len() < EXPIRIES_MAX => {
                    if role == Role::Behind {
                        self.data.hooks.catching_up.entry(partition).or_default().expiries += 1;
                    }
                    self.data.hooks.waiting.push_back((now + EXPIRY_TAKEOVER_MS, role, expiry));
                }
                _ => {}
            }
        }
    }
}
