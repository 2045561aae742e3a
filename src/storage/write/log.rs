//! What the rest of the store may do with the journal, and with the formats in use.
//!
//! `journal.rs` explains draining and deferred keys. [`Formats`] are the versions of the data format that the stored
//! entries and log records need.

use super::Data;
use super::journal::{Deferred, Mode, Operations, gc_state};
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::formats::Formats;
use crate::base::hlc::Version;
use crate::base::slot::Partition;
use crate::protocol::journal::Change;

impl Data {
    /// Until [`Self::enable_journal`], writes are not recorded and cause no eviction.
    pub(crate) fn begin_replay(&mut self) {
        self.journal.mode = Mode::Replaying;
    }

    pub(crate) fn enable_journal(&mut self) {
        self.journal.mode = Mode::On;
    }

    #[inline]
    pub(crate) fn is_journal_enabled(&self) -> bool {
        self.journal.mode == Mode::On
    }

    /// The keys whose values must be looked up at the next drain.
    #[inline]
    pub(crate) fn deferred(&self) -> &Deferred {
        &self.journal.deferred
    }

    #[cfg(test)]
    pub(crate) fn defer(&mut self, key: &[u8], version: Version) {
        self.journal.defer(key, version);
    }

    /// Moves the encoded changes to the end of `out`. The caller must add the entries of the returned keys.
    #[must_use]
    pub(crate) fn drain_journal(&mut self, out: &mut Vec<u8>) -> Deferred {
        let bytes = std::mem::take(&mut self.journal.bytes);
        if out.is_empty() {
            *out = bytes;
        } else {
            out.extend_from_slice(&bytes);
        }
        std::mem::take(&mut self.journal.deferred)
    }

    /// Like [`Self::drain_journal`], but keeps the journal's buffer. Returns false, and does nothing, if a key is
    /// deferred or the changes exceed `bytes_max`.
    #[inline]
    pub(crate) fn drain_small_journal(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> bool {
        let is_small = self.journal.deferred.is_empty() && self.journal.bytes.len() <= bytes_max;
        if is_small {
            out.append(&mut self.journal.bytes);
        }
        is_small
    }

    /// Logs the current GC state of a partition.
    pub(crate) fn log_gc_state(&mut self, table: usize, partition: Partition) {
        self.journal.record(gc_state(partition, self.tables[table].gc));
    }

    /// Logs the tombstone of a value that has expired, so that a replay does not restore the value.
    pub(crate) fn log_expiry(&mut self, key: &[u8], version: Version) {
        self.journal.entry(key, EntryRef { version, body: BodyRef::Tombstone }, &mut self.cold_bases);
    }

    /// Marks and logs a key that a replay could not rebuild as evicted.
    pub(crate) fn mark_lost(&mut self, table: usize, key: &[u8], version: Version) {
        self.tables.gc_mut(table).note_evicted(version);
        self.journal.record(Change::Gone { key, version, evicted: true });
    }

    /// Starts collecting [`Operations`] for the snapshot with this number.
    pub(crate) fn begin_snapshot_walk(&mut self, number: u64) {
        self.cold_bases.begin_snapshot(number);
        self.journal.operations = Some(Operations::default());
    }

    /// The operations since the last call, or `None` if no snapshot is walking through the keys.
    pub(crate) fn take_operations(&mut self) -> Option<Operations> {
        self.journal.operations.as_mut().map(std::mem::take)
    }

    pub(crate) fn end_snapshot_walk(&mut self) {
        self.journal.operations = None;
    }

    /// Call this when the log has the value of `key` only as a copy of another key.
    pub(crate) fn note_logged_copy(&mut self, key: &[u8]) {
        self.note_format(Formats::V7);
        if let Some(operations) = &mut self.journal.operations {
            operations.copied_to.push(key.into());
        }
    }

    /// Call this when the log has a partition's swap of databases as one operation.
    pub(crate) fn note_logged_swap(&mut self, partition: Partition) {
        self.note_format(Formats::V7);
        if let Some(operations) = &mut self.journal.operations {
            operations.swapped.push(partition);
        }
    }

    /// Call this when a change uses a format that its encoding does not show.
    pub(crate) fn note_format(&mut self, format: Formats) {
        self.formats.insert(format);
    }

    pub(crate) fn formats(&self) -> Formats {
        self.formats
    }
}
