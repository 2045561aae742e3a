//! Replays deltas and the parts of large collections, and tracks the offloaded values that a replay would need.

use crate::base::encoding::Encoding;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::slot::Partition;
use crate::protocol::delta::{Delta, DeltaChange};
use crate::protocol::journal::Change;
use crate::storage::observers::{Cause, base_of};
use crate::storage::store::Store;
use crate::storage::table::{Key, body_of};
use crate::storage::write::Write;
use crate::types::collection::Collection;

impl Store {
    /// Returns true if the cold store must keep this version of `key`.
    pub(crate) fn needs_cold_value(&self, key: &[u8], version: Version) -> bool {
        self.holds_value(key, version) || self.data.cold_bases.contains(version)
    }

    /// The number of superseded versions that the cold store must keep.
    pub(crate) fn cold_bases(&self) -> usize {
        self.data.cold_bases.count()
    }

    /// Releases the bases that only snapshots before the installed one needed.
    pub(crate) fn release_cold_bases(&mut self, installed: u64) {
        self.data.cold_bases.release_before(installed);
    }

    /// The key and version of the offloaded value that must be loaded before `change` is replayed, if any.
    pub(crate) fn cold_base<'c>(&self, change: &Change<'c>) -> Option<(&'c [u8], Version)> {
        let Change::Entry { key, entry } = *change else { return None };
        let base = base_of(entry)?;
        (self.has_partition(change.partition()?) && self.is_cold(key) == Some(base)).then_some((key, base))
    }

    /// Applies a logged delta, unless the snapshot has a later state of the key, which may be its absence.
    pub(super) fn replay_delta(&mut self, table: usize, key: Key<'_>, entry: EntryRef<'_>) {
        let write = || Write::new(Cause::Replay, table, key);
        let is_whole =
            |delta: Delta<'_>| delta.base == Version::ZERO || matches!(delta.change, DeltaChange::Copy { .. });
        if Delta::of(entry).is_some_and(is_whole) && self.apply_delta(write(), entry).is_some() {
            self.recovery.lost.remove(key.bytes);
            return;
        }
        self.data.cold_bases.keep_base_of(entry);
        let is_behind = self.data.tables[table].peek(key).is_some_and(|stored| stored.version() < entry.version);
        let is_unmatched = is_behind && self.apply_delta(write(), entry).is_none();
        if (is_unmatched && !self.recovery.is_raft_log) || self.recovery.lost.contains_key(key.bytes) {
            self.data.remove(write());
            self.recovery.lost.insert(key.bytes.into(), entry.version);
        }
    }

    /// Adds a part to a collection, and stores the collection if the part has its checksum.
    pub(super) fn replay_part(&mut self, key: &[u8], entry: EntryRef<'_>, checksum: Option<u64>, now: UnixMs) {
        let BodyRef::Live { value, deadline, marks } = entry.body else { return };
        let Encoding::Collection(kind) = marks.encoding() else { return };
        let recovery = &mut self.recovery;
        let mut collection = recovery.incomplete.remove(key).unwrap_or_else(|| Collection::new(kind));
        if collection.apply_encoded(value).is_some() && checksum == Some(collection.view().checksum()) {
            recovery.lost.remove(key);
            let _ = self.hlc.observe(now, entry.version);
            self.insert_versioned(self.write_of(Cause::Replay, key), body_of(&collection, deadline), entry.version);
        } else {
            recovery.incomplete.insert(key.into(), collection);
            recovery.lost.insert(key.into(), entry.version);
        }
    }

    /// Marks the keys that could not be rebuilt as evicted, so that other replicas do not take them for deleted.
    pub(super) fn finish_recovery(&mut self) {
        self.recovery.incomplete.clear();
        for (key, version) in std::mem::take(&mut self.recovery.lost) {
            self.data.mark_lost(self.index(Partition::of(&key)), &key, version);
        }
    }

    /// The number of keys that the replay so far could not rebuild.
    pub(crate) fn lost_keys(&self) -> usize {
        self.recovery.lost.len()
    }

    /// Returns true between the first and the last part of a collection.
    pub(in crate::storage) fn awaits_parts(&self) -> bool {
        !self.recovery.incomplete.is_empty()
    }
}
