//! A store's write hooks, and the expiries that have yet to be reported to them.

use std::collections::VecDeque;

use bytes::Bytes;

use super::watch_log::WatchLog;
use crate::base::database::is_reserved;
use crate::base::hlc::{UnixMs, Version};
use crate::base::slot::Partition;
use crate::base::system_key::is_system;
use crate::base::vec_map::VecMap;
use crate::protocol::hook::{EventKind, HookTable, KeyEvent};
use crate::protocol::record::{decode, encode};
use crate::storage::table::PackedRef;

/// How long a replica leaves an expiry to the coordinator. The tombstone of a delivered job lasts longer.
pub(in crate::storage) const EXPIRY_TAKEOVER_MS: u64 = 3_000;
/// Maximum waiting expiries. Further ones are left to the other replicas.
pub(in crate::storage) const EXPIRIES_MAX: usize = 1 << 20;

/// This node's part in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Coordinator,
    Replica,
    /// The local copy may be stale.
    Behind,
    None,
}

#[derive(Clone)]
pub(in crate::storage) struct Expiry {
    pub(crate) key: Bytes,
    pub(crate) version: Version,
    pub(crate) deadline: UnixMs,
    pub(crate) is_in_watch_log: bool,
}

impl Expiry {
    pub(crate) fn event(&self) -> KeyEvent<'_> {
        let Self { ref key, version, deadline, .. } = *self;
        KeyEvent {
            kind: EventKind::Expired,
            key,
            version,
            time_ms: deadline,
            value: None,
            collection: None,
            expires_ms: None,
        }
    }
}

/// A partition with expiries that wait for this node to catch up.
#[derive(Default)]
pub(in crate::storage) struct CatchUp {
    pub(crate) expiries: usize,
    /// The GC watermark adopted meanwhile. The peer that had it knows what became of the versions up to it.
    adopted: Version,
}

/// The hooks of a store, and the expiries that have yet to be reported.
#[derive(Default)]
pub(in crate::storage) struct Hooks {
    pub(crate) watch_log: WatchLog,
    /// In a Raft group: the expired keys that have yet to be logged. Undoing a script does not affect them.
    pub(crate) unlogged_expiries: Option<Vec<(Bytes, Version)>>,
    pub(crate) table: HookTable,
    /// The hooks' prefixes, sorted, without those that extend another.
    pub(crate) prefixes: Vec<Box<[u8]>>,
    pub(crate) new_expiries: Vec<Expiry>,
    /// Each with the time of its next check, and this node's role at the last.
    pub(crate) waiting: VecDeque<(UnixMs, Role, Expiry)>,
    pub(crate) catching_up: VecMap<Partition, CatchUp>,
}

impl Hooks {
    /// Returns true if the partition's tombstones are still needed to tell which expiries other replicas reported.
    pub(crate) fn needs_tombstones(&self, partition: Partition) -> bool {
        self.catching_up.contains_key(&partition)
    }

    pub(crate) fn watermark_adopted(&mut self, partition: Partition, up_to: Version) {
        if let Some(catch_up) = self.catching_up.get_mut(&partition) {
            catch_up.adopted = up_to;
        }
    }

    /// Queues the expiry of a replicated value that arrived too late to be stored. A later write may still follow it.
    pub(crate) fn arrived_expired(&mut self, key: &[u8], version: Version, deadline: UnixMs, now: UnixMs) {
        let is_hooked =
            !is_system(key) && !is_reserved(key) && self.table.matching(key, EventKind::Expired).next().is_some();
        if is_hooked && self.waiting.len() < EXPIRIES_MAX {
            let expiry = Expiry { key: Bytes::copy_from_slice(key), version, deadline, is_in_watch_log: true };
            self.waiting.push_back((now + EXPIRY_TAKEOVER_MS, Role::Replica, expiry));
        }
    }

    /// Ends an expiry's wait in [`Role::Behind`]. Returns true if an adopted watermark covers its version.
    pub(crate) fn end_wait(&mut self, partition: Partition, version: Version) -> bool {
        let catch_up = self.catching_up.entry(partition).or_default();
        catch_up.expiries -= 1;
        let is_covered = version <= catch_up.adopted;
        if catch_up.expiries == 0 {
            self.catching_up.remove(&partition);
        }
        is_covered
    }

    /// Lowers the revision of a hook table that was written under a losing bootstrap, so that the winner's replaces it.
    pub(crate) fn demote_hooks(&mut self, record: &mut Bytes) {
        if let Some(mut table) = decode::<HookTable>(record) {
            table.revision.time = table.revision.unix_ms().max(1);
            *record = encode(&table).into();
            self.table.revision = Version::ZERO;
        }
    }

    pub(crate) fn adopt_hooks(&mut self, record: &[u8]) {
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
    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        let candidates = &self.prefixes[..self.prefixes.partition_point(|prefix| **prefix <= *key)];
        (candidates.last().is_some_and(|prefix| key.starts_with(prefix)) || self.watch_log.matches(key))
            && !is_system(key)
            && !is_reserved(key)
    }

    pub(crate) fn expired(&mut self, entry: PackedRef<'_>) {
        if let Some(keys) = &mut self.unlogged_expiries {
            keys.push((Bytes::copy_from_slice(entry.key()), entry.version()));
        }
        if self.matches(entry.key()) {
            let key = Bytes::copy_from_slice(entry.key());
            let version = entry.version();
            self.new_expiries.push(Expiry {
                key,
                version,
                deadline: entry.deadline().unwrap_or(0),
                is_in_watch_log: false,
            });
        }
    }
}
