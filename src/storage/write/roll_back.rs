//! Undoes writes back to a savepoint.

use super::journal::Checkpoint;
use super::undo::{Origin, Position, Record, Saved, is_written_since};
use super::{Data, Write};
use crate::base::hlc::Version;
use crate::protocol::patch;
use crate::storage::observers::Cause;

/// The state before writes that may be undone. Savepoints nest, and each must be released or rolled back.
#[must_use]
pub(in crate::storage) struct Savepoint {
    since: Version,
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
            since,
            outer_since: self.undo.since.replace(since),
            undo: self.undo.position(),
            journal: self.journal.checkpoint(),
            events: self.events.position(),
        }
    }

    /// Keeps the writes since the savepoint. An outer savepoint or batch can still undo them.
    pub(crate) fn release(&mut self, savepoint: Savepoint) {
        debug_assert_eq!(self.undo.since, Some(savepoint.since), "the innermost savepoint must end first");
        self.resume(savepoint.outer_since);
    }

    /// Undoes the writes since the savepoint, with their log records and events. An older value that has expired
    /// stays removed, or its expiry would be reported twice.
    pub(crate) fn roll_back(&mut self, savepoint: Savepoint) {
        debug_assert_eq!(self.undo.since, Some(savepoint.since), "the innermost savepoint must end first");

        let since = self.undo.since.unwrap_or_default();
        let is_older_expiry = |record: &mut Record| {
            record.origin.cause == Cause::Expiry
                && matches!(&record.saved, Saved::Entry(old) if !is_written_since(old.get().version(), since))
        };
        let mut records = self.undo.split_off(savepoint.undo);
        // Their records stay in the log, because undoing the whole batch must restore these values.
        self.undo.records.extend(records.extract_if(.., is_older_expiry));

        self.restore(records);
        self.journal.roll_back(savepoint.journal);
        self.events.roll_back(savepoint.events);
        self.resume(savepoint.outer_since);
    }

    /// The memory that the undo log holds.
    pub(crate) fn undo_bytes(&self) -> usize {
        self.undo.bytes
    }

    fn resume(&mut self, outer_since: Option<Version>) {
        self.undo.since = outer_since;
        if outer_since.is_none() {
            self.undo.reset();
        }
    }

    /// Restores the saved states, newest first.
    pub(super) fn restore(&mut self, records: Vec<Record>) {
        for Record { origin, saved } in records.into_iter().rev() {
            let Origin { table, watched, .. } = origin;
            let key = self.tables[table].key(saved.key());
            let write = Write::new(Cause::Undo, table, key);

            match &saved {
                Saved::Entry(old) if old.get().is_tombstone() => {
                    let keeps_tombstone = true;
                    self.delete(write, old.get().version(), keeps_tombstone);
                }
                Saved::Entry(old) => _ = self.insert(write, old.get().content()),
                Saved::Absent(_) => self.remove(write),
                Saved::Patched(old) => {
                    let inverse = patch::decode(&old.inverse, usize::MAX).expect("this store has encoded it");
                    self.patch(write, &inverse, old.header);
                }
            }

            if let Some(version) = watched {
                self.watched.written(key.hash, version);
            }
        }
    }
}
