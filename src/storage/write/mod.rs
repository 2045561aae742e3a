//! The write path: the only code that changes a stored value.
//!
//! Every change has a [`Cause`]. [`Data::before`] shows the old entry to the undo log and the indexes, and
//! [`Data::after`] updates the digest, the indexes, the journal, `WATCH` and client-side caches. `remove.rs` does both
//! for entries that are removed. The callers choose versions, and enforce the memory limit (`memory/limit.rs`).
//!
//! The journal, the undo log and the formats in use are private. The rest of the store uses them through `log.rs`,
//! `roll_back.rs` and `batch.rs`.

mod batch;
mod journal;
mod log;
mod remove;
mod roll_back;
mod tables;
mod undo;

use std::borrow::Cow;

pub(super) use self::batch::BatchUndo;
use self::journal::{Journal, Mode};
pub(super) use self::journal::{Operations, gc_state};
pub(super) use self::roll_back::Savepoint;
use self::tables::Tables;
use self::undo::{Origin, Patch, UndoLog};
use super::observers::{
    Cause, ColdBases, Digests, EventQueue, ExpiringSets, Hooks, Index, Invalidated, JobIndexes, SearchIndexes,
    Trackers, Watched,
};
use super::table::{
    AccessClock, At, Content, ContentBody, Header, Key, KeyHash, Put, Table, Usage, Value, body_of, decode_large,
};
use crate::base::database::is_reserved;
use crate::base::encoding::Encoding;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::formats::Formats;
use crate::base::hlc::{UnixMs, Version};
use crate::base::system_key::is_system;
use crate::protocol::patch::{self, Splice};
use crate::types::collection::Collection;

/// A callback that receives the key and its new entry after every change.
pub(super) type Mutated<'a> = &'a mut dyn FnMut(&[u8], EntryRef<'_>);

/// The key that changes, why, and how the change is reported.
pub(super) struct Write<'a> {
    cause: Cause,
    pub(super) table: usize,
    pub(super) key: Key<'a>,
    is_system: bool,
    /// What to log and replicate in place of the new value, such as a delta.
    record: Option<&'a BodyRef<'a>>,
    mutated: Option<Mutated<'a>>,
}

impl<'a> Write<'a> {
    #[inline]
    pub(super) fn new(cause: Cause, table: usize, key: Key<'a>) -> Self {
        Self { cause, table, key, is_system: is_system(key.bytes), record: None, mutated: None }
    }

    /// A command's write, which `mutated` replicates.
    #[inline]
    pub(super) fn command(table: usize, key: Key<'a>, mutated: Mutated<'a>) -> Self {
        Self { mutated: Some(mutated), ..Self::new(Cause::Command, table, key) }
    }

    /// Logs and replicates `record`, if there is one, in place of the new value.
    #[inline]
    pub(super) fn logged_as<'b>(self, record: Option<&'b BodyRef<'b>>) -> Write<'b>
    where
        'a: 'b,
    {
        let Self { cause, table, key, is_system, mutated, .. } = self;
        // The compiler does not shorten the callback's lifetime inside an `Option`.
        let mutated = mutated.map(|mutated| -> Mutated<'b> { mutated });
        Write { cause, table, key, is_system, record, mutated }
    }
}

/// The record of a change that is logged as a delta.
pub(super) fn delta_record(delta: &[u8], deadline: Option<UnixMs>) -> BodyRef<'_> {
    BodyRef::Live { value: delta, deadline, marks: Encoding::Delta.metadata() }
}

/// The result of an edit that has changed a collection.
pub(super) struct Edited<'a> {
    pub(super) version: Version,
    pub(super) deadline: Option<UnixMs>,
    pub(super) delta: Cow<'a, [u8]>,
}

/// The versions of a key's entry in its table around a change. `None` means neither a value nor a tombstone.
#[derive(Clone, Copy)]
struct Versions {
    old: Option<Version>,
    new: Option<Version>,
}

/// A store's tables, and everything that must learn of their changes.
#[derive(Default)]
pub(super) struct Data {
    pub(super) tables: Tables,
    pub(super) uses: AccessClock,
    undo: UndoLog,
    journal: Journal,
    pub(super) cold_bases: ColdBases,
    pub(super) digests: Digests,
    /// The index of system keys.
    pub(super) jobs: JobIndexes,
    /// The indexes of users' keys.
    pub(super) search: SearchIndexes,
    /// Sees the changes of all users' keys.
    #[cfg(test)]
    pub(super) mirror: Option<Box<dyn Index + Send>>,
    pub(super) expiring_sets: ExpiringSets,
    pub(super) watched: Watched,
    pub(super) invalidated: Invalidated,
    pub(super) trackers: Trackers,
    pub(super) events: EventQueue,
    pub(super) hooks: Hooks,
    /// The formats of all entries and log records so far, even without persistence.
    formats: Formats,
}

impl Data {
    pub(super) fn new(tables: usize, hash: &KeyHash, uses: AccessClock) -> Self {
        Self {
            tables: Tables { list: (0..tables).map(|_| Table::new(hash)).collect(), usage: Usage::default() },
            uses,
            digests: Digests::new(tables),
            jobs: JobIndexes::new(tables),
            ..Self::default()
        }
    }

    /// Returns false while writes may still be undone, and while the log is replayed.
    #[inline]
    pub(super) fn may_evict_after_write(&self) -> bool {
        !self.undo.is_recording() && self.journal.mode != Mode::Replaying
    }

    /// Stores a value. `stamp` derives its version from the previous one.
    #[inline]
    pub(super) fn put(
        &mut self,
        write: Write<'_>,
        body: ContentBody<'_>,
        stamp: impl FnMut(Version) -> Version,
    ) -> Put {
        self.before(&write, None);
        let put = self.tables.list[write.table].put(write.key, self.uses.first(), body, stamp, &mut self.tables.usage);
        self.after_put(write, put, body);
        put
    }

    /// Stores a value that already has a version. Returns true if its access stamp changed.
    pub(super) fn insert(&mut self, write: Write<'_>, content: Content<'_>) -> bool {
        self.before(&write, None);
        let put = match decode_large(content.body) {
            Some((collection, deadline)) => self.put_in_table(&write, content.version, &body_of(&collection, deadline)),
            None => self.put_in_table(&write, content.version, &content.body),
        };
        self.after_put(write, put, content.body);
        put.stamp_changed
    }

    /// Patches a string, in place if it is large. Returns true if its access stamp changed.
    pub(super) fn patch(&mut self, write: Write<'_>, patch: &[Splice<'_>], header: Header) -> bool {
        let Header { version, deadline, marks } = header;
        self.before(&write, Some(patch));

        let old = self.tables.list[write.table].take_string(write.key, &mut self.tables.usage);
        let patched = patch::apply(old.unwrap_or_default(), patch);
        let body = ContentBody::Live { value: Value::Owned(&patched), deadline, marks };
        let put = self.put_in_table(&write, version, &body);
        self.after_put(write, put, body);
        put.stamp_changed
    }

    /// Gives a value a new version or expiry time.
    pub(super) fn restamp(&mut self, write: Write<'_>, version: Version, deadline: Option<UnixMs>) {
        // With an empty patch, the undo log saves only the header of a large string.
        self.before(&write, Some(&[]));
        let old = self.tables.list[write.table].restamp(write.key, version, deadline, &mut self.tables.usage);
        self.after(write, Versions { old, new: old.and(Some(version)) }, version, None);
    }

    /// Edits the large collection at a location. If `edit` empties it, it must return `None`, and a delete must follow.
    #[inline]
    pub(super) fn edit_collection<'a>(
        &mut self,
        write: Write<'_>,
        at: At,
        edit: impl FnOnce(&mut Collection) -> Option<Edited<'a>>,
    ) {
        let Some(old) = self.tables[write.table].at(at) else { return };
        let old_version = old.version();
        let old_deadline = old.deadline();
        let undo_position = self.undo.position();
        self.before(&write, None);

        let mut edited = None;
        let mut repacked = None;
        let mut is_empty = false;
        self.tables.list[write.table].edit_collection(at, &mut self.tables.usage, |collection| {
            edited = edit(collection);
            repacked = collection.repacked();
            is_empty = edited.is_none() && collection.view().is_empty();
            edited.as_ref().map(|edited| edited.version)
        });

        let (version, deadline) =
            edited.as_ref().map_or((old_version, old_deadline), |edited| (edited.version, edited.deadline));
        if let Some(packed) = repacked {
            self.put_in_table(&write, version, &body_of(&packed, deadline));
        } else if deadline != old_deadline {
            self.tables.list[write.table].restamp(write.key, version, deadline, &mut self.tables.usage);
        }

        if let Some(Edited { delta, .. }) = edited {
            let versions = Versions { old: Some(old_version), new: Some(version) };
            self.after(write, versions, version, Some(delta_record(&delta, deadline)));
            return;
        }

        // If the edit has changed nothing, drop the undo record that `before` has added. An emptied collection keeps
        // it, because the delete that follows would save only the empty collection.
        if !is_empty {
            self.undo.split_off(undo_position);
        }
        // `before` has taken the key out of the indexes.
        self.index_new(&write);
    }

    /// Deletes a key, with or without a tombstone of this version.
    pub(super) fn delete(&mut self, write: Write<'_>, version: Version, keeps_tombstone: bool) {
        self.before(&write, None);

        let table = &mut self.tables.list[write.table];
        let usage = &mut self.tables.usage;
        let versions = if keeps_tombstone {
            Versions { old: table.insert_tombstone(write.key, version, usage), new: Some(version) }
        } else {
            Versions { old: table.remove_key(write.key, usage).map(|old| old.get().version()), new: None }
        };

        self.after(write, versions, version, Some(BodyRef::Tombstone));
    }

    fn put_in_table(&mut self, write: &Write<'_>, version: Version, body: &ContentBody<'_>) -> Put {
        self.tables.list[write.table].put(write.key, self.uses.first(), *body, |_| version, &mut self.tables.usage)
    }

    /// Call this before an entry changes.
    #[inline]
    fn before(&mut self, write: &Write<'_>, patch: Patch<'_>) {
        if self.undo.is_recording() || self.is_indexed(write.is_system, write.key.bytes) {
            self.show_old(write.cause, write.table, write.key, patch);
        }
    }

    /// Saves the old entry in the undo log, and takes it out of the indexes.
    #[inline(never)]
    fn show_old(&mut self, cause: Cause, table: usize, key: Key<'_>, patch: Patch<'_>) {
        let old = self.tables[table].packed(key);
        let watched = (cause == Cause::Command).then(|| self.watched.newest(key.hash, Version::ZERO));
        self.undo.save(Origin { cause, table, watched }, key.bytes, old, patch);

        if self.is_indexed(is_system(key.bytes), key.bytes) {
            self.update_index(table, is_system(key.bytes), &mut |index, entries| {
                if let Some(old) = entries.peek(key) {
                    index.remove(cause, table, old);
                }
            });
        }
    }

    #[cfg_attr(not(unoptimized), inline(always))]
    fn after_put(&mut self, write: Write<'_>, put: Put, body: ContentBody<'_>) {
        if write.is_system || is_reserved(write.key.bytes) {
            self.formats.insert(Formats::V4);
        }
        if let ContentBody::Live { marks, .. } = body
            && marks.encoding() != Encoding::String
        {
            self.formats.insert(Formats::of(marks.encoding()));
            self.expiring_sets.track(write.key.bytes, body);
        }

        let entry = Content { version: put.version, body }.entry();
        self.after(write, Versions { old: put.old, new: Some(put.version) }, put.version, Some(entry.body));
    }

    /// Call this after an entry has changed, with its old and new version in the table. The change is logged with
    /// `version`, and with the write's record, or else `body`, or else the stored value.
    #[cfg_attr(not(unoptimized), inline(always))]
    fn after(
        &mut self,
        write: Write<'_>,
        Versions { old, new }: Versions,
        version: Version,
        body: Option<BodyRef<'_>>,
    ) {
        let Write { cause, table, key, record, .. } = write;
        debug_assert!(new.is_none() || self.tables[table].version(key) == new, "the table lacks the reported version");
        self.tables.usage.debug_check();

        self.digests.change(table, key.bytes, old, new);
        self.index_new(&write);
        if let Some(BodyRef::Live { marks, .. }) = record {
            self.formats.insert(Formats::of(marks.encoding()));
        }
        if cause == Cause::Command {
            self.watched.written(key.hash, version);
        }
        if !cause.is_logged() {
            return;
        }

        self.note_change(key.bytes);
        let stored_body = || Some(self.tables[table].entry(key)?.body);
        let Some(body) = record.copied().or(body).or_else(stored_body) else { return };
        self.journal.entry(key.bytes, EntryRef { version, body }, &mut self.cold_bases);
        if let Some(mutated) = write.mutated {
            mutated(key.bytes, EntryRef { version, body });
        }
    }

    #[inline]
    fn note_change(&mut self, key: &[u8]) {
        self.invalidated.key(key);
        self.trackers.note_change(key);
    }

    #[inline]
    fn index_new(&mut self, &Write { cause, table, key, is_system, .. }: &Write<'_>) {
        if self.is_indexed(is_system, key.bytes) {
            self.update_index(table, is_system, &mut move |index, entries| {
                if let Some(new) = entries.peek(key) {
                    index.insert(cause, table, new);
                }
            });
        }
    }

    /// Returns true if an index needs the old and new value of a key, which take a lookup each.
    #[inline]
    fn is_indexed(&self, is_system: bool, key: &[u8]) -> bool {
        #[cfg(test)]
        let is_system = is_system || self.mirror.is_some();
        is_system || self.search.may_cover(key)
    }

    /// Call this after a change of the search indexes.
    pub(super) fn count_search_bytes(&mut self) {
        self.tables.usage.index_bytes = self.search.bytes;
    }

    /// Updates the index of system keys, or else those of users' keys, and accounts for their memory.
    #[inline(never)]
    fn update_index(&mut self, table: usize, is_system: bool, update: &mut dyn FnMut(&mut dyn Index, &Table)) {
        if is_system {
            self.tables.usage.system_bytes -= self.jobs.bytes(table);
            update(&mut self.jobs, &self.tables[table]);
            self.tables.usage.system_bytes += self.jobs.bytes(table);
        } else {
            #[cfg(test)]
            if let Some(index) = &mut self.mirror {
                update(&mut **index, &self.tables[table]);
            }
            update(&mut self.search, &self.tables[table]);
            self.count_search_bytes();
        }
    }
}
