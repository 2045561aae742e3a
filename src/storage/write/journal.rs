//! Records a store's changes for the log.
//!
//! Expiry and tombstone collection are not logged, since they follow from expiry times and the GC watermark.
//!
//! The store *drains* the journal to pass its changes to the log. For a *deferred* key, the journal has only the name,
//! and the value is read during the drain.

use std::collections::BTreeMap;

use crate::base::encoding::Encoding;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::Version;
use crate::base::limits::LARGE_VALUE_BYTES;
use crate::base::slot::Partition;
use crate::protocol::journal::Change;
use crate::storage::observers::ColdBases;
use crate::storage::table::GcState;

/// Keys with large values, and their latest versions. These are encoded when the journal is drained, to avoid copying
/// intermediate versions.
pub(super) type Deferred = BTreeMap<Box<[u8]>, Version>;

/// Whether changes are recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mode {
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
pub(super) struct Journal {
    pub(super) mode: Mode,
    /// The encoded changes, without those of `deferred`.
    pub(super) bytes: Vec<u8>,
    pub(super) deferred: Deferred,
    /// Present while a snapshot walks through the keys.
    pub(super) operations: Option<Operations>,
}

/// The copies of keys and swaps of databases since a snapshot's last page that were logged without their values. A
/// replay needs their sources, which may change before the snapshot reaches them, so the snapshot must have the targets
/// instead.
#[derive(Default)]
pub(in crate::storage) struct Operations {
    pub(crate) copied_to: Vec<Box<[u8]>>,
    pub(crate) swapped: Vec<Partition>,
}

/// The state of the log before changes that may be undone.
pub(super) struct Checkpoint {
    len: usize,
    deferred: Deferred,
}

impl Journal {
    pub(super) fn checkpoint(&self) -> Checkpoint {
        Checkpoint { len: self.bytes.len(), deferred: self.deferred.clone() }
    }

    /// Discards the changes since the checkpoint. The journal must not have been drained in between.
    pub(super) fn roll_back(&mut self, to: Checkpoint) {
        debug_assert!(to.len <= self.bytes.len(), "the journal was drained within a savepoint");
        self.bytes.truncate(to.len);
        self.deferred = to.deferred;
    }

    pub(super) fn record(&mut self, change: Change<'_>) {
        if self.mode == Mode::On {
            change.encode(&mut self.bytes);
        }
    }

    /// Records a key's new entry.
    #[inline]
    pub(super) fn entry(&mut self, key: &[u8], entry: EntryRef<'_>, cold_bases: &mut ColdBases) {
        if self.mode == Mode::On {
            self.encode(key, entry, cold_bases);
        }
    }

    fn encode(&mut self, key: &[u8], entry: EntryRef<'_>, cold_bases: &mut ColdBases) {
        if self.must_defer(key, entry.body) {
            self.defer(key, entry.version);
        } else {
            self.deferred.remove(key);
            cold_bases.keep_base_of(entry);
            Change::Entry { key, entry }.encode(&mut self.bytes);
        }
    }

    #[inline]
    fn must_defer(&self, key: &[u8], body: BodyRef<'_>) -> bool {
        let BodyRef::Live { value, marks, .. } = body else { return false };
        match marks.encoding() {
            Encoding::String => value.len() >= LARGE_VALUE_BYTES,
            Encoding::Reference => true,
            // The base of the delta is not in the log yet if the key is deferred.
            Encoding::Delta => self.deferred.contains_key(key),
            Encoding::Collection(_) | Encoding::Siblings => false,
        }
    }

    /// Records that the key's whole value must be looked up at the next drain.
    pub(super) fn defer(&mut self, key: &[u8], version: Version) {
        match self.deferred.get_mut(key) {
            Some(last) => *last = version,
            None => drop(self.deferred.insert(key.into(), version)),
        }
    }
}

pub(in crate::storage) fn gc_state(partition: Partition, state: GcState) -> Change<'static> {
    let GcState { up_to, write_fence: guard, evicted, .. } = state;
    Change::Past { partition: partition.0, up_to, guard, evicted }
}
