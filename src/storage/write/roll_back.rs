//! Undoes writes: back to a savepoint, or those of a whole Raft batch.

use super::undo::{Origin, Position, Saved, UndoLog, is_written_since};
use super::{Data, Write};
use crate::base::hlc::Version;
use crate::protocol::patch;
use crate::storage::observers::{Cause, Checkpoint};

/// The state before writes that may be undone. Savepoints nest, and each must be released or rolled back.
#[must_use]
pub(in crate::storage) struct Savepoint {
    outer_since: Option<Version>,
    undo: Position,
    journal: Checkpoint,
    /// The number of queued keyspace events to keep.
    pub(crate) events: usize,
}

impl Data {
    /// Later writes must have the version `since` or a higher one.
    pub(crate) fn savepoint(&mut self, since: Version) -> Savepoint {
        Savepoint {
            outer_since: self.undo.since.replace(since),
            undo: self.undo.position(),
            journal: self.journal.checkpoint(),
            events: self.events.position(),
        }
    }

    /// Keeps the writes since the savepoint. An outer savepoint or batch can still undo them.
    pub(crate) fn release(&mut self, savepoint: Savepoint) {
        self.resume(savepoint.outer_since);
    }

    /// Undoes the writes since the savepoint, with their log records and events. An older value that has expired
    /// stays removed, or its expiry would be reported twice.
    pub(crate) fn roll_back(&mut self, savepoint: Savepoint) {
        let since = self.undo.since.unwrap_or_default();
        let mut records = self.undo.split_off(savepoint.undo);
        self.undo.records.extend(records.extract_if(.., |(origin, saved)| {
            origin.cause == Cause::Expiry
                && matches!(saved, Saved::Entry(old) if !is_written_since(old.get().version(), since))
        }));
        self.restore(records);
        self.journal.roll_back(savepoint.journal);
        self.events.roll_back(savepoint.events);
        self.resume(savepoint.outer_since);
    }

    /// Undoes a batch that has ended. Returns `None`, and does nothing, if some of its changes were not saved.
    pub(crate) fn undo_batch(&mut self, batch: UndoLog) -> Option<()> {
        if batch.is_incomplete || !batch.is_recording() {
            return None;
        }
        self.restore(batch.records);
        Some(())
    }

    fn resume(&mut self, outer_since: Option<Version>) {
        self.undo.since = outer_since;
        if outer_since.is_none() {
            self.undo.reset();
        }
    }

    fn restore(&mut self, records: Vec<(Origin, Saved)>) {
        for (Origin { table, watched, .. }, saved) in records.into_iter().rev() {
            let key = self.tables[table].key(match &saved {
                Saved::Entry(old) => old.get().key(),
                Saved::Absent(key) => key,
                Saved::Patched(old) => &old.0,
            });
            let write = Write::new(Cause::Undo, table, key);
            match &saved {
                Saved::Entry(old) if old.get().is_tombstone() => self.delete(write, old.get().version(), true),
                Saved::Entry(old) => _ = self.insert(write, old.get().content()),
                Saved::Absent(_) => self.remove(write),
                Saved::Patched(old) => {
                    let (_, inverse, header) = &**old;
                    let inverse = patch::decode(inverse, usize::MAX).expect("this store has encoded it");
                    self.patch(write, &inverse, *header);
                }
            }
            if let Some(version) = watched {
                self.watched.written(key.hash, version);
            }
        }
    }
}
