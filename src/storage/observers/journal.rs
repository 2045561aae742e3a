//! Records a store's changes for the log.
//!
//! Expiry and tombstone collection are not logged, since they follow from expiry times and the GC watermark.

use std::collections::BTreeMap;

use crate::base::encoding::Encoding;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::Version;
use crate::base::limits::LARGE_VALUE_BYTES;
use crate::base::slot::Partition;
use crate::protocol::delta::Delta;
use crate::protocol::journal::Change;
use crate::storage::table::GcState;

/// Whether changes are recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::storage) enum Mode {
    /// Persistence is disabled.
    #[default]
    Off,
    /// The log is being replayed. Recording is off, and so is eviction, since tombstones use memory until replay ends.
    Replaying,
    /// All changes are recorded.
    On,
}

/// Changes recorded since the last drain.
#[derive(Default)]
pub(in crate::storage) struct Journal {
    pub(crate) mode: Mode,
    /// The encoded changes, without those of `large`.
    pub(crate) bytes: Vec<u8>,
    /// Keys with large values, and their latest versions. These are encoded when the journal is drained, to avoid
    /// copying intermediate versions.
    pub(crate) large: BTreeMap<Box<[u8]>, Version>,
    pub(crate) cold_bases: ColdBases,
    /// Present while a snapshot walks through the keys.
    pub(crate) operations: Option<Operations>,
}

/// The changes since a snapshot's last page that were logged as operations. Their sources may be missing from it.
#[derive(Default)]
pub(in crate::storage) struct Operations {
    pub(crate) copied_to: Vec<Box<[u8]>>,
    pub(crate) swapped: Vec<Partition>,
}

/// The state of the log before changes that may be undone.
pub(in crate::storage) struct Checkpoint {
    len: usize,
    large: BTreeMap<Box<[u8]>, Version>,
}

impl Journal {
    /// Returns true if the next drain looks values up.
    pub(crate) fn has_deferred(&self) -> bool {
        !self.large.is_empty()
    }

    pub(crate) fn checkpoint(&self) -> Checkpoint {
        Checkpoint { len: self.bytes.len(), large: self.large.clone() }
    }

    /// Discards the changes since the checkpoint. The journal must not have been drained in between.
    pub(crate) fn roll_back(&mut self, to: Checkpoint) {
        self.bytes.truncate(to.len);
        self.large = to.large;
    }

    pub(crate) fn record(&mut self, change: Change<'_>) {
        if self.mode == Mode::On {
            change.encode(&mut self.bytes);
        }
    }

    /// Records a key's new entry.
    #[inline]
    pub(crate) fn entry(&mut self, key: &[u8], entry: EntryRef<'_>) {
        if self.mode == Mode::On {
            self.encode(key, entry);
        }
    }

    fn encode(&mut self, key: &[u8], entry: EntryRef<'_>) {
        match entry.body {
            BodyRef::Live { value, marks, .. }
                if value.len() >= LARGE_VALUE_BYTES && marks.encoding() == Encoding::String =>
            {
                self.defer(key, entry.version)
            }
            BodyRef::Live { marks, .. } if marks.encoding() == Encoding::Reference => self.defer(key, entry.version),
            // The delta's base is not in the log yet.
            BodyRef::Live { marks, .. } if marks.encoding() == Encoding::Delta && self.large.contains_key(key) => {
                self.defer(key, entry.version)
            }
            _ => {
                self.large.remove(key);
                self.cold_bases.keep_base_of(entry);
                Change::Entry { key, entry }.encode(&mut self.bytes);
            }
        }
    }

    /// Records that the key's whole value must be looked up at the next drain.
    pub(crate) fn defer(&mut self, key: &[u8], version: Version) {
        match self.large.get_mut(key) {
            Some(last) => *last = version,
            None => drop(self.large.insert(key.into(), version)),
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.mode == Mode::On
    }

    pub(crate) fn is_replaying(&self) -> bool {
        self.mode == Mode::Replaying
    }

    pub(crate) fn gc_state(&mut self, partition: Partition, settled: GcState) {
        self.record(gc_state(partition, settled));
    }
}

pub(in crate::storage) fn gc_state(partition: Partition, settled: GcState) -> Change<'static> {
    let GcState { up_to, write_fence: guard, evicted, .. } = settled;
    Change::Past { partition: partition.0, up_to, guard, evicted }
}

/// The version that an entry applies to, if it is a delta.
pub(in crate::storage) fn base_of(entry: EntryRef<'_>) -> Option<Version> {
    Delta::of(entry).map(|delta| delta.base)
}

/// Versions that the cold store must keep although they are superseded: a snapshot may refer to them, and the log has
/// only deltas for them. Their number is bounded by the size of the log.
#[derive(Debug, Default)]
pub(in crate::storage) struct ColdBases {
    /// The newest offloaded version that a snapshot refers to. Later versions can be rebuilt from the log.
    newest: Version,
    /// The latest snapshot that this shard has started.
    pub(crate) snapshot: u64,
    /// Each version, with the latest snapshot that may refer to it.
    pub(crate) needed: BTreeMap<Version, u64>,
    pub(crate) installed: u64,
}

impl ColdBases {
    pub(crate) fn referenced(&mut self, version: Version) {
        self.newest = self.newest.max(version);
    }

    /// Keeps the base of a logged entry, if it has one that a snapshot may refer to.
    #[inline]
    pub(crate) fn keep_base_of(&mut self, entry: EntryRef<'_>) {
        if self.newest > Version::ZERO
            && let Some(base) = base_of(entry).filter(|base| *base > Version::ZERO && *base <= self.newest)
        {
            self.needed.insert(base, self.snapshot);
        }
    }
}
