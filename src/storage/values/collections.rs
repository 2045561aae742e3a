//! Stores collections, turns their edits into deltas, and applies the deltas of other nodes and of the log.

use crate::base::counters::Counter;
use crate::base::encoding::Encoding;
use crate::base::entry::{Body, BodyRef, Entry, EntryRef};
use crate::base::formats::Formats;
use crate::base::hlc::{UnixMs, Version};
use crate::base::limits::HUGE_VALUE_BYTES;
use crate::protocol::delta::{Delta, DeltaChange};
use crate::storage::observers::Cause;
use crate::storage::store::{Store, Target};
use crate::storage::table::{At, PackedRef, body_of, collection_of};
use crate::storage::write::{Edited, Mutated, Write, delta_record};
use crate::types::collection::{Collection, CollectionRef};

impl Store {
    /// Returns true if replicas or the log need the content of a change. Otherwise its entry has an empty value.
    pub(in crate::storage) fn records_changes(&self) -> bool {
        self.policy.is_replicated() || self.data.is_journal_enabled()
    }

    /// Like [`Store::peek_owned`], but encodes a large collection, which takes time in proportion to its size.
    pub(crate) fn whole_entry(&self, key: &[u8]) -> Option<Entry> {
        let mut entry = self.peek_owned(key)?;
        if let Some(collection) = self.stored(key).and_then(PackedRef::large_collection)
            && let Body::Live { value, marks, .. } = &mut entry.body
        {
            *value = collection.view().encode().into();
            *marks = Encoding::Collection(collection.view().kind).metadata();
        }
        Some(entry)
    }

    /// Stores a whole collection as this node's own write, regardless of the memory limit.
    pub(in crate::storage) fn write_collection(
        &mut self,
        Target { table, key, now }: Target<'_>,
        collection: &Collection,
        deadline: Option<UnixMs>,
        mutated: Mutated<'_>,
    ) {
        let version = self.hlc.stamp(now, self.data.tables[table].version(key).unwrap_or_default());
        // The journal encodes a huge collection itself, when it is drained.
        let is_huge = collection.memory() >= HUGE_VALUE_BYTES && !self.needs_effects(key.bytes);
        let is_encoded = if is_huge { self.policy.is_replicated() } else { self.records_changes() };
        let encoded = if is_encoded { collection.view().encode() } else { Vec::new() };
        let marks = Encoding::Collection(collection.view().kind).metadata();
        let record = BodyRef::Live { value: &encoded, deadline, marks };
        if is_huge {
            self.insert_versioned(Write::new(Cause::Command, table, key), body_of(collection, deadline), version);
            return mutated(key.bytes, EntryRef { version, body: record });
        }
        let write = Write::command(table, key, mutated).logged_as(Some(&record));
        self.insert_versioned(write, body_of(collection, deadline), version);
    }

    /// Changes the collection at a location. If `edit` empties it, it must return `None`, and a delete must follow.
    #[inline]
    pub(in crate::storage) fn edit_collection<'a>(
        &mut self,
        write: Write<'_>,
        at: At,
        edit: impl FnOnce(&mut Collection) -> Option<Edited<'a>>,
    ) {
        let table = write.table;
        let key = write.key;
        let Some(entry) = self.data.tables[table].at(at) else { return };
        if entry.large_collection().is_some() {
            self.data.edit_collection(write, at, edit);
            self.stay_within_budget(table, key);
        } else if let Some(mut collection) = collection_of(entry).map(CollectionRef::to_collection)
            && let Some(Edited { version, deadline, delta }) = edit(&mut collection)
        {
            let record = delta_record(&delta, deadline);
            self.insert_versioned(write.logged_as(Some(&record)), body_of(&collection, deadline), version);
        }
    }

    /// Applies a delta. Returns `None` if this store lacks its base. A value that has the wrong checksum afterwards is
    /// dropped, so that it is fetched again.
    pub(in crate::storage) fn apply_delta(&mut self, write: Write<'_>, entry: EntryRef<'_>) -> Option<()> {
        let BodyRef::Live { value, deadline, .. } = entry.body else { return None };
        let delta = Delta::decode(value)?;
        let table = write.table;
        let key = write.key;
        let version = entry.version;

        if let DeltaChange::Copy { from } = delta.change {
            return self.apply_copy(write, from, delta.base, entry);
        }
        let write = write.logged_as(Some(&entry.body));
        if delta.base == Version::ZERO {
            return self.apply_patch(write, delta, entry);
        }

        let at = self.data.tables[table].locate(key)?;
        let base = self.data.tables[table].at(at)?;
        if base.version() != delta.base && !injected_bug!(WrongDeltaBase) || base.is_cold() {
            return None;
        } else if self.evicting() {
            self.touch(table, at);
        }

        let mut is_valid = false;
        let mut uses_format_7 = false;
        match delta.change {
            DeltaChange::Restamp => {
                self.data.restamp(write, version, deadline);
                is_valid = true;
            }
            DeltaChange::Patch { .. } => is_valid = self.apply_patch(write, delta, entry).is_some(),
            DeltaChange::Edits { edits, checksum } => self.edit_collection(write, at, |collection| {
                let mut editor = collection.edit(None);
                is_valid = editor.apply_encoded(edits).is_some()
                    && (editor.view().checksum() == checksum || injected_bug!(WrongDeltaBase));
                uses_format_7 = editor.uses_format_7;
                is_valid.then_some(Edited { version, deadline, delta: value.into() })
            }),
            DeltaChange::Copy { .. } | DeltaChange::Swap(_) | DeltaChange::Outline(_) => return None,
        }

        if uses_format_7 {
            self.data.note_format(Formats::V7);
        }
        if !is_valid {
            self.counters.inc(Counter::ChecksumMismatches);
            self.purge_stale(key.bytes, delta.base);
        }
        self.counters.add(Counter::DeltasApplied, is_valid.into());
        is_valid.then_some(())
    }
}
