//! The writes of a Raft leader's batch. Their undo log also gives the replaced entries to backups (`strong/copies.rs`).
//!
//! A *copy* is a backup's read of the shard as of one moment. An *operation* is a change of many keys, such as a swap
//! of databases, that is logged as one record and repeated by the replay.

use super::Data;
use super::journal::Mode;
use super::undo::UndoLog;
use crate::base::entry::EntryRef;
use crate::base::hlc::Version;
use crate::storage::table::{Packed, PackedRef};

/// What undoes a batch that has ended.
pub(in crate::storage) struct BatchUndo(UndoLog);

/// An operation whose individual writes are neither logged nor saved. Pass it to [`Data::end_operation`].
#[must_use]
pub(in crate::storage) struct OpenOperation {
    undo_since: Option<Version>,
}

impl Data {
    /// Starts a batch whose writes have the version `since` or a higher one. See also [`Self::keep_for_copies`].
    pub(crate) fn begin_batch(&mut self, since: Version, copied_below: Version) {
        self.undo = UndoLog::for_batch(since, copied_below);
    }

    pub(crate) fn end_batch(&mut self) -> BatchUndo {
        BatchUndo(std::mem::take(&mut self.undo))
    }

    /// Returns `None`, and does nothing, if some of the batch's changes were not saved.
    pub(crate) fn undo_batch(&mut self, BatchUndo(batch): BatchUndo) -> Option<()> {
        if batch.is_incomplete || !batch.is_recording() {
            return None;
        }
        self.restore(batch.records);
        Some(())
    }

    /// Call this for a change that keeps the batch from being undone.
    pub(crate) fn forbid_undo(&mut self) {
        self.undo.mark_incomplete();
    }

    /// Starts a change that is too large to log key by key, to undo, or to save for backups in progress.
    pub(crate) fn begin_operation(&mut self) -> OpenOperation {
        debug_assert!(self.journal.deferred.is_empty(), "a deferred write would be logged after the operation");

        self.forbid_undo();
        self.interrupt_copies();
        // Nothing is replayed here: this mode only suspends logging and eviction.
        self.journal.mode = Mode::Replaying;
        OpenOperation { undo_since: self.undo.since.take() }
    }

    /// Logs `record` in place of the operation's writes.
    pub(crate) fn end_operation(&mut self, operation: OpenOperation, key: &[u8], record: EntryRef<'_>) {
        self.undo.since = operation.undo_since;
        self.journal.mode = Mode::On;
        self.journal.entry(key, record, &mut self.cold_bases);
    }

    /// Saves the whole of each entry below this version before it changes, because a backup may need it.
    pub(crate) fn keep_for_copies(&mut self, below: Version) {
        self.undo.copied_below = below;
    }

    pub(crate) fn is_being_copied(&self) -> bool {
        self.undo.copied_below > Version::ZERO
    }

    /// Saves entries for [`Self::overwritten`] before they are flushed.
    pub(crate) fn save_flushed(&mut self, entries: Vec<Packed>) {
        self.undo.save_flushed(entries);
    }

    /// Call this if entries that a backup may need are removed without being saved.
    pub(crate) fn interrupt_copies(&mut self) {
        self.undo.interrupts_copies = true;
    }

    /// The whole entries that were saved since [`Self::acknowledge_overwritten`], or `None` if some were not saved.
    pub(crate) fn overwritten(&self) -> Option<impl Iterator<Item = PackedRef<'_>>> {
        (!self.undo.interrupts_copies).then(|| self.undo.unseen_entries())
    }

    pub(crate) fn acknowledge_overwritten(&mut self) {
        self.undo.interrupts_copies = false;
        self.undo.mark_seen();
    }
}
