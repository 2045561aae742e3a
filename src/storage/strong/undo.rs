//! Begins and ends a leader's batches, and undoes those that will not commit.

use super::StateMachine;
use crate::base::hlc::UnixMs;
use crate::base::id::RequestId;
use crate::storage::write::BatchUndo;

/// A batch whose effects are in the data, but not yet committed.
pub(super) struct Uncommitted {
    /// Its log entry.
    index: u64,
    changes: BatchUndo,
    calls: Vec<RequestId>,
}

impl StateMachine {
    pub(crate) fn begin_batch(&mut self) {
        self.store.data.begin_batch(self.store.next_stamp(0), self.copies.below());
    }

    fn take_batch(&mut self, index: u64) -> Uncommitted {
        self.changes = Vec::new();
        self.has_collected = false;
        self.has_entry = false;

        let calls = self.calls.drain(..).map(|call| call.id).collect();
        Uncommitted { index, calls, changes: self.store.data.end_batch() }
    }

    /// Ends the batch. Its effects, if any, are the log entry at `index`.
    pub(crate) fn end_batch(&mut self, index: u64) {
        self.keep_overwritten();

        let has_effects = self.has_entry;
        let batch = self.take_batch(index);
        if has_effects {
            self.uncommitted.push_back(batch);
        }
    }

    /// Undoes the batch and drops its events. Returns `None` if the data must be reloaded instead.
    pub(crate) fn discard_batch(&mut self, now: UnixMs) -> Option<()> {
        // Drain the events and the journal, so that the next batch inherits nothing.
        self.take_events(now);
        self.collect_changes();
        self.store.clear_register();

        let batch = self.take_batch(0);
        self.undo(batch)
    }

    /// Frees the undo records of the entries up to `index`.
    pub(crate) fn confirm(&mut self, index: u64) {
        while self.uncommitted.front().is_some_and(|batch| batch.index <= index) {
            self.uncommitted.pop_front();
        }
    }

    /// Undoes the entries after `index`. Returns `None` if the data must be reloaded instead.
    pub(crate) fn undo_after(&mut self, index: u64) -> Option<()> {
        while let Some(batch) = self.uncommitted.pop_back_if(|batch| batch.index > index) {
            self.undo(batch)?;
        }
        Some(())
    }

    fn undo(&mut self, batch: Uncommitted) -> Option<()> {
        self.copies.clear();
        for id in batch.calls {
            self.sessions.forget(id);
        }
        self.store.data.undo_batch(batch.changes)
    }
}
