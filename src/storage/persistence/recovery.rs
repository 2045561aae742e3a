//! Replays deltas and the parts of large collections, and tracks the offloaded values that a replay would need.

use std::collections::BTreeMap;

use crate::base::encoding::Encoding;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::protocol::delta::Delta;
use crate::protocol::journal::Change;
use crate::storage::store::Store;
use crate::storage::table::entries::Key;
use crate::storage::values::collections::body_of;
use crate::types::collection::Collection;

/// The version that an entry applies to, if it is a delta.
fn base_of(entry: EntryRef<'_>) -> Option<Version> {
    match entry.body {
        BodyRef::Live { value, marks, .. } if marks.encoding() == Encoding::Delta => Some(Delta::decode(value)?.base),
        _ => None,
    }
}

/// Versions that the cold store must keep although they are superseded: a snapshot may refer to them, and the log has
/// only deltas for them. Their number is bounded by the size of the log.
#[derive(Debug, Default)]
pub(in crate::storage) struct ColdBases {
    /// The newest offloaded version that a snapshot refers to. Later versions can be rebuilt from the log.
    newest: Version,
    /// The latest snapshot that this shard has started.
    pub(in crate::storage) snapshot: u64,
    /// Each version, with the latest snapshot that may refer to it.
    needed: BTreeMap<Version, u64>,
    installed: u64,
}

impl ColdBases {
    pub(super) fn referenced(&mut self, version: Version) {
        self.newest = self.newest.max(version);
    }

    /// Keeps the base of a logged entry, if it has one that a snapshot may refer to.
    #[inline]
    pub(in crate::storage) fn keep_base_of(&mut self, entry: EntryRef<'_>) {
        if self.newest > Version::ZERO
            && let Some(base) = base_of(entry).filter(|base| *base > Version::ZERO && *base <= self.newest)
        {
            self.needed.insert(base, self.snapshot);
        }
    }
}

/// State that lasts until the end of a replay.
#[derive(Debug, Default)]
pub(in crate::storage) struct Recovery {
    /// When the log was replayed.
    pub(super) replayed_at: UnixMs,
    /// Collections whose last part has not been read. They are kept out of the tables, where they could be offloaded.
    incomplete: BTreeMap<Box<[u8]>, Collection>,
    /// Keys that could not be rebuilt, with their latest versions. A later change may still replace them.
    pub(in crate::storage) lost: BTreeMap<Box<[u8]>, Version>,
    /// A delta with the wrong base leaves its key as it is. A comparison of the replicas decides which one is right.
    pub(in crate::storage) keeps_unmatched_keys: bool,
}

impl Store {
    /// Returns true if the cold store must keep this version of `key`.
    pub(crate) fn needs_cold_value(&self, key: &[u8], version: Version) -> bool {
        self.holds_value(key, version) || self.changes.cold_bases().needed.contains_key(&version)
    }

    /// The number of superseded versions that the cold store must keep.
    pub(crate) fn cold_bases(&self) -> usize {
        self.changes.cold_bases().needed.len()
    }

    /// Releases the bases that only snapshots before the installed one needed.
    pub(crate) fn release_cold_bases(&mut self, installed: u64) {
        let bases = self.changes.cold_bases_mut();
        if std::mem::replace(&mut bases.installed, installed) != installed {
            bases.needed.retain(|_, snapshot| *snapshot >= installed);
        }
    }

    /// The key and version of the offloaded value that must be loaded before `change` is replayed, if any.
    pub(crate) fn cold_base<'c>(&self, change: &Change<'c>) -> Option<(&'c [u8], Version)> {
        let Change::Entry { key, entry } = *change else { return None };
        let base = base_of(entry)?;
        (self.has_partition(change.partition()?) && self.is_cold(key) == Some(base)).then_some((key, base))
    }

    /// Applies a logged delta, unless the snapshot has a later state of the key, which may be its absence.
    pub(super) fn replay_delta(&mut self, table: usize, key: Key<'_>, entry: EntryRef<'_>) {
        if base_of(entry) == Some(Version::ZERO) && self.apply_delta(table, key, entry).is_some() {
            self.recovery.lost.remove(key.bytes);
            return;
        }
        self.changes.cold_bases_mut().keep_base_of(entry);
        let is_behind = self.tables[table].peek(key).is_some_and(|stored| stored.version() < entry.version);
        let is_unmatched = is_behind && self.apply_delta(table, key, entry).is_none();
        if (is_unmatched && !self.recovery.keeps_unmatched_keys) || self.recovery.lost.contains_key(key.bytes) {
            self.tables[table].remove_key(key, &mut self.usage);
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
            let (table, key) = self.find(key);
            self.insert_versioned(table, key, body_of(&collection, deadline), entry.version);
        } else {
            recovery.incomplete.insert(key.into(), collection);
            recovery.lost.insert(key.into(), entry.version);
        }
    }

    /// Marks the keys that could not be rebuilt as evicted, so that other replicas do not take them for deleted.
    pub(super) fn finish_recovery(&mut self) {
        self.recovery.incomplete.clear();
        for (key, version) in std::mem::take(&mut self.recovery.lost) {
            let (table, _) = self.find(&key);
            let gc = &mut self.tables[table].gc;
            (gc.evicted, gc.write_fence) = (gc.evicted.max(version), gc.write_fence.max(version));
            self.changes.evicted(&key, version);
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
