//! Turns changes of users' keys into jobs for write hooks.
//!
//! The coordinator creates the jobs of a write together with it. Expiry is not a write: each replica notices it by
//! itself. The coordinator reports it at once, and another replica does so later if no job has arrived.

use std::collections::VecDeque;

use bytes::Bytes;

use super::execute::{Mutated, OUT_OF_MEMORY};
use super::packed::PackedRef;
use super::store::Store;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::item::ItemOpKind;
use crate::base::op::{Op, OpKind};
use crate::base::slot::Partition;
use crate::base::system_key::is_system;
use crate::protocol::jobs::hook::{EventKind, HookTable, KeyEvent};
use crate::protocol::jobs::{decode, encode};

/// How long a replica leaves an expiry to the coordinator. The tombstone of a delivered job lasts longer.
const EXPIRY_TAKEOVER_MS: u64 = 3_000;
/// Waiting expiries examined per tick.
const EXPIRIES_PER_TICK: usize = 1_000;
/// Maximum waiting expiries. Further ones are left to the other replicas.
const EXPIRIES_MAX: usize = 1 << 20;

/// This node's part in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Coordinator,
    Replica,
    /// The local copy may be stale.
    Behind,
    None,
}

struct Expiry {
    key: Bytes,
    version: Version,
    deadline: UnixMs,
}

/// The hooks of a shard, and the expiries that have yet to be reported.
#[derive(Default)]
pub(super) struct Observers {
    table: HookTable,
    /// The hooks' prefixes, sorted, without those that extend another.
    prefixes: Vec<Box<[u8]>>,
    new_expiries: Vec<Expiry>,
    /// Each with the time of its next check, and this node's role at the last.
    waiting: VecDeque<(UnixMs, Role, Expiry)>,
}

impl Observers {
    pub(super) fn adopt_hooks(&mut self, record: &[u8]) {
        if decode::<Version>(record) > Some(self.table.revision)
            && let Some(table) = decode::<HookTable>(record)
        {
            self.prefixes = table.hooks.values().map(|hook| hook.prefix.as_bytes().into()).collect();
            self.prefixes.sort_unstable();
            self.prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
            self.table = table;
        }
    }

    #[inline]
    fn matches(&self, key: &[u8]) -> bool {
        let candidates = &self.prefixes[..self.prefixes.partition_point(|prefix| **prefix <= *key)];
        candidates.last().is_some_and(|prefix| key.starts_with(prefix)) && !is_system(key)
    }

    pub(super) fn expired(&mut self, entry: PackedRef<'_>) {
        if self.matches(entry.key()) {
            let (key, version) = (Bytes::copy_from_slice(entry.key()), entry.version());
            self.new_expiries.push(Expiry { key, version, deadline: entry.deadline().unwrap_or(0) });
        }
    }
}

impl Store {
    /// Returns true if writes to `key` must be reported.
    #[inline]
    pub(crate) fn is_observed(&self, key: &[u8]) -> bool {
        self.observers.matches(key)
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
                | OpKind::System { .. }
        );
        let is_hooked = self.observers.table.hooks.values().any(|hook| op.key.starts_with(hook.prefix.as_bytes()));
        if is_hooked && !deletes && !self.has_system_room(op.key.len() + op.value.len()) {
            return Err(OUT_OF_MEMORY);
        }
        let (table, key) = self.find(&op.key);
        Ok(self.read(table, key, now, false).is_some())
    }

    /// Reports the write that has just changed `key`, and passes the new jobs to `mutated`.
    pub(crate) fn report_write(
        &mut self,
        key: &[u8],
        existed: bool,
        runs_hooks: bool,
        now: UnixMs,
        mutated: &mut impl FnMut(&[u8], EntryRef<'_>),
    ) {
        let entry = self.peek_owned(key);
        // A standalone node keeps no tombstone.
        let version = entry.as_ref().map_or_else(|| self.hlc.stamp(now, Version::ZERO), |entry| entry.version);
        let (kind, value, expires_ms) = match entry.as_ref().map(|entry| entry.as_ref().body) {
            Some(BodyRef::Live { value, deadline, .. }) => (EventKind::Set, Some(value), deadline),
            _ if existed => (EventKind::Del, None, None),
            _ => return,
        };
        let event = KeyEvent { kind, key, version, time_ms: now, value, expires_ms };
        if runs_hooks {
            self.create_jobs(&event, now, mutated);
        }
    }

    fn create_jobs(&mut self, event: &KeyEvent<'_>, now: UnixMs, mutated: &mut impl Mutated) {
        for (key, job) in self.observers.table.jobs_for(event, now) {
            if self.peek(&key).is_none() {
                mutated(&key, self.put_system(&key, &encode(&job), None, now));
            }
        }
    }

    /// Returns true if [`Self::report_expiries`] has work.
    #[inline]
    pub(crate) fn has_expiries(&self, now: UnixMs) -> bool {
        !self.observers.new_expiries.is_empty() || self.observers.waiting.front().is_some_and(|(at, ..)| *at <= now)
    }

    /// Reports the expiries that this node is responsible for, and passes the new jobs to `mutated`.
    pub(crate) fn report_expiries(
        &mut self,
        role: impl Fn(Partition) -> Role,
        now: UnixMs,
        mutated: &mut impl FnMut(&[u8], EntryRef<'_>),
    ) {
        let Observers { new_expiries, waiting, .. } = &mut self.observers;
        let due = waiting.iter().take(EXPIRIES_PER_TICK).take_while(|(at, ..)| *at <= now).count();
        let waited = waiting.drain(..due).map(|(_, role, expiry)| (Some(role), expiry));
        let expiries: Vec<_> = waited.chain(new_expiries.drain(..).map(|expiry| (None, expiry))).collect();
        for (previous_role, expiry) in expiries {
            let Expiry { ref key, version, deadline } = expiry;
            let is_overwritten = self.version(key) > version;
            match (previous_role, role(Partition::of(key))) {
                (_, Role::None) => {}
                // The write may have preceded the expiry and reached this node late.
                (Some(_), _) if is_overwritten => {}
                (_, Role::Coordinator) | (Some(Role::Replica), Role::Replica) => {
                    let event = KeyEvent {
                        kind: EventKind::Expired,
                        key,
                        version,
                        time_ms: deadline,
                        value: None,
                        expires_ms: None,
                    };
                    self.create_jobs(&event, now, mutated);
                    if !is_overwritten {
                        // Replaying the log must not report the expiry again.
                        self.journal.entry(key, EntryRef { version, body: BodyRef::Tombstone });
                    }
                }
                (_, role) if self.observers.waiting.len() < EXPIRIES_MAX => {
                    self.observers.waiting.push_back((now + EXPIRY_TAKEOVER_MS, role, expiry));
                }
                _ => {}
            }
        }
    }
}
