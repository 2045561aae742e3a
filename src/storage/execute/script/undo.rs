//! An undo log for writes to one partition. Copies of large values and collections share their memory.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::base::hlc::Version;
use crate::storage::execute::Target;
use crate::storage::journal::Checkpoint;
use crate::storage::packed::Packed;
use crate::storage::store::Store;

enum Saved {
    Value(Packed),
    Tombstone(Version),
    Absent,
}

pub(super) struct UndoLog {
    table: usize,
    /// Each key, its entry, and its last write as `WATCH` knows it.
    entries: BTreeMap<Bytes, (Saved, Version)>,
    journal: Checkpoint,
    events: usize,
    /// The memory of the copies.
    pub(super) bytes: usize,
}

impl UndoLog {
    pub(super) fn new(store: &Store, table: usize) -> Self {
        Self {
            table,
            entries: BTreeMap::new(),
            journal: store.journal.checkpoint(),
            events: store.notices.position(),
            bytes: 0,
        }
    }

    /// Saves a key of the target's partition before it is written.
    pub(super) fn save(&mut self, store: &mut Store, target: Target<'_>, stored: Bytes) {
        if self.entries.contains_key(&stored) {
            return;
        }
        let key = store.hash.of(&stored);
        // An expiry is reported once, so it must not be undone.
        store.locate(self.table, key, target.now, false);
        let table = &store.tables[self.table];
        let saved = match table.peek(key) {
            Some(live) => {
                self.bytes += live.value().len();
                Saved::Value(Packed::new(&stored, &live.content()))
            }
            None => table.version(key).map_or(Saved::Absent, Saved::Tombstone),
        };
        self.bytes += stored.len() + size_of::<(Bytes, Saved)>();
        let watched = store.watched.newest(key.hash, Version::ZERO);
        self.entries.insert(stored, (saved, watched));
    }

    /// Restores the saved entries with their versions, and discards the log records and events of the writes.
    pub(super) fn roll_back(self, store: &mut Store) {
        for (key, (saved, watched)) in self.entries {
            let key = store.hash.of(&key);
            store.watched.written(key.hash, watched);
            match saved {
                Saved::Value(packed) => {
                    store.insert_versioned(self.table, key, packed.get().content().body, packed.get().version())
                }
                Saved::Tombstone(version) => store.tables[self.table].insert_tombstone(key, version, &mut store.usage),
                Saved::Absent => store.tables[self.table].remove_key(key, &mut store.usage),
            }
        }
        store.journal.roll_back(self.journal);
        store.notices.roll_back(self.events);
    }
}
