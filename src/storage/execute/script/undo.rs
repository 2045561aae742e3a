//! An undo log for a script's writes. Copies of large values and collections share their memory.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::base::hlc::Version;
use crate::storage::execute::Target;
use crate::storage::persistence::journal::Checkpoint;
use crate::storage::store::Store;
use crate::storage::table::packed::Packed;

enum Saved {
    Value(Packed),
    Tombstone(Version),
    Absent,
}

pub(in crate::storage::execute) struct UndoLog {
    /// Each key, its entry, and its last write as `WATCH` knows it.
    entries: BTreeMap<Bytes, (Saved, Version)>,
    journal: Checkpoint,
    /// The number of queued events to keep.
    pub(in crate::storage) events: usize,
    /// The memory of the copies.
    pub(super) bytes: usize,
}

impl UndoLog {
    pub(in crate::storage::execute) fn new(store: &Store) -> Self {
        Self {
            entries: BTreeMap::new(),
            journal: store.journal.checkpoint(),
            events: store.notices.position(),
            bytes: 0,
        }
    }

    /// Saves a key before it is written.
    pub(in crate::storage::execute) fn save(&mut self, store: &mut Store, target: Target<'_>, stored: Bytes) {
        if self.entries.contains_key(&stored) {
            return;
        }
        let (table, key) = store.find(&stored);
        // An expiry is reported once, so it must not be undone.
        store.locate(table, key, target.now, false);
        let table = &store.tables[table];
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

    pub(in crate::storage::execute) fn is_used(&self) -> bool {
        !self.entries.is_empty()
    }

    /// Restores the saved entries with their versions, and discards the log records and events of the writes.
    pub(in crate::storage::execute) fn roll_back(self, store: &mut Store) {
        for (key, (saved, watched)) in self.entries {
            let (table, key) = store.find(&key);
            store.watched.written(key.hash, watched);
            match saved {
                Saved::Value(packed) => {
                    store.insert_versioned(table, key, packed.get().content().body, packed.get().version())
                }
                Saved::Tombstone(version) => store.tables[table].insert_tombstone(key, version, &mut store.usage),
                Saved::Absent => store.tables[table].remove_key(key, &mut store.usage),
            }
        }
        store.journal.roll_back(self.journal);
        store.notices.roll_back(self.events);
    }
}
