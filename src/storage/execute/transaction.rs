//! The store's implementation of the transaction interface that commands run against.

use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::{Mutated, OUT_OF_MEMORY, RESERVED_KEY, Target};
use crate::base::database;
use crate::base::encoding::Encoding;
use crate::base::formats::Formats;
use crate::base::hlc::{UnixMs, Version};
use crate::base::limits::KEY_BYTES_MAX;
use crate::base::memory::RESULT_COPIES;
use crate::base::metadata::ItemMetadata;
use crate::base::notify::Classes;
use crate::base::reply::KEY_CHANGED;
use crate::base::slot::Partition;
use crate::base::system_key::is_system;
use crate::base::wall::WallOffset;
use crate::commands::ErrorText;
use crate::commands::restore_part::IS_INCOMPLETE;
use crate::commands::store::{Access, Metadata, NewValue, Stored, Transaction, WRONG_TYPE};
use crate::protocol::delta::Delta;
use crate::protocol::patch::{self, Splice};
use crate::storage::store::{OutOfMemory, Store};
use crate::storage::table::{PackedRef, Slot, Value, collection_of};
use crate::storage::write::{Edited, Write};
use crate::types::collection::{Collection, CollectionRef, CollectionType, Editor};

type Edit<'a> = &'a mut dyn FnMut(&mut Editor<'_>);

/// A transaction that applies each write immediately and reports the new entry to `mutated`.
pub(super) struct KeyTransaction<'a> {
    pub(super) store: &'a mut Store,
    pub(super) target: Target<'a>,
    pub(super) mutated: Mutated<'a>,
    /// Events are queued directly, because a generic command can change several keys.
    pub(super) is_generic: bool,
}

pub(super) const ON_DISK: &str = "BUSY the value is on disk, nothing was done";

impl KeyTransaction<'_> {
    #[inline]
    fn lookup(&mut self, access: Access) -> Option<PackedRef<'_>> {
        let Target { table, key, now } = self.target;
        let position = self.store.locate(table, key, now, access == Access::Read);
        if access != Access::Update {
            self.store.count_lookup(position.is_some());
            if position.is_none() && self.is_generic {
                self.notify(Classes::MISS, "keymiss");
            }
        }
        self.store.data.tables[table].at(position?)
    }

    /// The patch from the current string to `new`, if it should be recorded as a delta.
    fn diff<'v>(&self, new: &'v [u8]) -> Option<Vec<Splice<'v>>> {
        let Target { table, key, now } = self.target;
        let old = self.store.data.tables[table]
            .peek(key)
            .filter(|old| !old.expired(now) && self.store.uses_delta(*old, new.len()))?;
        patch::diff(old.value(), new)
    }

    fn write_patch(&mut self, patch: &[Splice<'_>], metadata: Metadata) -> Result<(), ErrorText> {
        let marks = ItemMetadata::of(metadata.flags);
        let written = self.store.write_patch(self.target, patch, metadata.expires_at, marks, self.mutated);
        written.map(drop).map_err(|OutOfMemory| OUT_OF_MEMORY.into())
    }

    fn notify_if_new(&mut self) {
        if self.is_generic && self.store.data.events.is_enabled() && self.lookup(Access::Update).is_none() {
            self.notify(Classes::NEW, "new");
        }
    }

    fn check_type(&self, kind: CollectionType) -> Result<(), ErrorText> {
        if !self.store.policy.allowed_formats.contains(Formats::of_type(kind)) {
            return Err("ERR this type needs every member to be upgraded, nothing was done".into());
        }
        Ok(())
    }

    fn create(&mut self, kind: CollectionType, edit: Edit<'_>) {
        let Target { table, key, now } = self.target;
        if self.store.data.tables[table].peek(key).is_some_and(|old| old.all_fields_expired(now)) {
            self.delete();
            self.notify(Classes::HASH, "hexpired");
            self.notify(Classes::GENERIC, "del");
        }
        let mut collection = Collection::new(kind);
        let mut editor = collection.edit(None);
        edit(&mut editor);
        let events = editor.events;
        if !collection.view().is_empty() {
            self.notify_if_new();
            self.store.write_collection(self.target, &collection, None, self.mutated);
            for (class, event) in events {
                self.notify(class, event);
            }
        }
    }

    #[inline]
    fn update(&mut self, kind: CollectionType, checks_type: bool, edit: Edit<'_>) -> Result<(), ErrorText> {
        let Target { table, key, now } = self.target;
        let found = self.store.locate(table, key, now, true);
        let Some((at, entry)) = found.and_then(|at| Some((at, self.store.data.tables[table].at(at)?))) else {
            self.check_type(kind)?;
            self.create(kind, edit);
            return Ok(());
        };
        if checks_type {
            typed(entry, kind)?;
        }

        let base = entry.version();
        let deadline = entry.deadline();
        let version = self.store.hlc.stamp(now, base);
        let mut log = self.store.records_changes().then(|| Vec::with_capacity(128));
        let mut is_empty = false;
        let mut events = Vec::new();
        let has_listeners = self.store.data.events.is_enabled();
        let allows_format_7 = kind == CollectionType::Bloom && self.store.may_log_operation(key.bytes);
        let mut uses_format_7 = false;

        self.store.edit_collection(Write::command(table, key, self.mutated), at, |collection| {
            let mut editor = collection.edit(log.as_mut());
            editor.allows_format_7 = allows_format_7;
            edit(&mut editor);
            let is_changed = editor.changed;
            uses_format_7 = editor.uses_format_7;
            if has_listeners {
                events = editor.events.into_vec();
            }

            is_empty = collection.view().is_empty();
            if is_empty || !is_changed {
                return None;
            }
            let delta = log
                .take()
                .map_or_else(Vec::new, |edits| Delta::encode_edits(base, edits, collection.view().checksum()));
            Some(Edited { version, deadline, delta: delta.into() })
        });

        if uses_format_7 {
            self.store.data.note_format(Formats::V7);
        }
        if has_listeners {
            for (class, event) in events {
                self.notify(class, event);
            }
        }
        if is_empty {
            self.delete();
            self.notify(Classes::GENERIC, "del");
        }
        Ok(())
    }
}

#[inline]
fn typed(entry: PackedRef<'_>, kind: CollectionType) -> Result<CollectionRef<'_>, ErrorText> {
    let error = || if entry.collection_type() == Some(kind) { ON_DISK } else { WRONG_TYPE };
    let collection = collection_of(entry).filter(|collection| collection.kind == kind).ok_or_else(error)?;
    if collection.is_incomplete() { Err(IS_INCOMPLETE.into()) } else { Ok(collection) }
}

impl Transaction for KeyTransaction<'_> {
    fn now(&self) -> UnixMs {
        self.target.now
    }

    fn wall(&self) -> WallOffset {
        self.store.wall
    }

    fn value_bytes_max(&self) -> usize {
        self.store.value_bytes_max
    }

    fn frequency(&self) -> Option<u8> {
        self.store.frequencies.logarithmic(self.target.key.hash, self.target.now)
    }

    fn get(&mut self, access: Access) -> Option<Stored<'_>> {
        let live = self.lookup(access)?;
        Some(Stored {
            value: live.value(),
            shared: live.shared(),
            len: live.value_bytes(),
            kind: live.collection_type(),
            version: live.version(),
            metadata: Metadata { expires_at: live.deadline(), flags: live.client_flags() },
        })
    }

    fn memory_bytes(&mut self) -> usize {
        self.store.peek_value(self.target).map_or(0, |live| live.memory() + size_of::<Slot>())
    }

    fn put(&mut self, value: NewValue<'_>, metadata: Metadata) -> Result<(), ErrorText> {
        let value = match value {
            NewValue::Copied(bytes) => Value::Copied(bytes),
            NewValue::Owned(bytes) => Value::Owned(bytes),
        };
        if self.is_generic
            && let Some(patch) = self.diff(value.bytes())
        {
            return self.write_patch(&patch, metadata);
        }
        self.notify_if_new();
        let marks = ItemMetadata::of(metadata.flags);
        let stored = self.store.store(self.target, value, metadata.expires_at, marks, &mut self.mutated);
        stored.map(drop).map_err(|OutOfMemory| OUT_OF_MEMORY.into())
    }

    fn patch(&mut self, patch: &[Splice<'_>]) -> Result<usize, ErrorText> {
        self.notify_if_new();
        let (len, metadata) = self.get(Access::Update).map(|stored| (stored.len, stored.metadata)).unwrap_or_default();
        self.write_patch(patch, metadata)?;
        Ok(patch::len_after(len, patch))
    }

    fn delete(&mut self) {
        self.store.remove(self.target, self.mutated);
    }

    fn set_expiry(&mut self, expires_at: Option<UnixMs>) {
        if expires_at.is_some_and(|at| at <= self.target.now) {
            return self.delete();
        }
        self.store.write_expiry(self.target, expires_at, self.mutated);
    }

    fn notify(&mut self, class: Classes, event: &'static str) {
        if self.is_generic {
            self.store.data.events.record(class, event, self.target.key.bytes);
        } else {
            self.store.data.events.emit(class, event);
        }
    }

    fn rng(&mut self) -> SmallRng {
        SmallRng::from_rng(self.store.execution.rng())
    }

    fn read(&mut self, kind: CollectionType, access: Access) -> Result<CollectionRef<'_>, ErrorText> {
        self.lookup(access).map_or(Ok(CollectionRef::packed(kind, &[])), |entry| typed(entry, kind))
    }

    fn put_collection(&mut self, collection: &Collection, expires_at: Option<UnixMs>) -> Result<(), ErrorText> {
        let Target { table, key, now } = self.target;
        self.check_type(collection.view().kind)?;
        let old_bytes = self.memory_bytes();
        let growth = collection.memory().saturating_sub(old_bytes);
        if collection.view().is_empty() || expires_at.is_some_and(|at| at <= now) {
            // Another replica may have a value that this cache has evicted.
            if old_bytes > 0 || self.store.policy.may_evict(key.bytes) {
                self.delete();
            }
        } else if self.store.may_grow(table, key, growth) && self.store.admits_growth(self.target, growth) {
            self.store.check_copies(RESULT_COPIES, growth)?;
            self.notify_if_new();
            self.store.write_collection(self.target, collection, expires_at, self.mutated);
        } else {
            return Err(OUT_OF_MEMORY.into());
        }
        Ok(())
    }

    fn check_growth(&mut self, bytes: usize) -> Result<(), ErrorText> {
        if self.store.may_expand(self.target.table, self.target.key, bytes)
            && self.store.admits_growth(self.target, bytes)
        {
            Ok(())
        } else {
            Err(OUT_OF_MEMORY.into())
        }
    }

    fn spare_bytes(&self) -> usize {
        self.store.memory.spare_bytes()
    }

    fn has_version(&self, key: &[u8], version: Version) -> bool {
        self.store.copy_version(key, version).is_some()
    }

    fn put_version(&mut self, key: &[u8], version: Version) -> Result<(), ErrorText> {
        let source = self.store.copy_version(key, version).ok_or_else(|| KEY_CHANGED.to_string())?;
        self.notify_if_new();
        self.store.write_copy(self.target, &source, self.mutated);
        Ok(())
    }

    fn incomplete_type(&mut self) -> Option<CollectionType> {
        collection_of(self.lookup(Access::Update)?).filter(|collection| collection.is_incomplete()).map(|it| it.kind)
    }

    fn update_incomplete(&mut self, kind: CollectionType, edit: Edit<'_>) -> Result<(), ErrorText> {
        self.update(kind, false, edit)
    }

    fn update_with(&mut self, kind: CollectionType, edit: Edit<'_>) -> Result<(), ErrorText> {
        self.update(kind, true, edit)
    }

    fn on_with(&mut self, key: &[u8], run: &mut dyn FnMut(&mut dyn Transaction)) -> Result<(), ErrorText> {
        if is_system(key) || database::split(key).1.len() < key.len() {
            return Err(RESERVED_KEY.into());
        }
        if key.len() > KEY_BYTES_MAX {
            return Err(format!("ERR key exceeds the limit of {KEY_BYTES_MAX} bytes").into());
        }

        let key = database::stored_key(database::split(self.target.key.bytes).0, key);
        if let Some(visited) = &mut self.store.scripts.visited {
            visited.push(key.clone());
        }

        let keyspaces = self.store.policy.keyspaces();
        let first = self.target.key.bytes;
        if keyspaces.group_of(&key) != keyspaces.group_of(first) || !self.store.has_partition(Partition::of(&key)) {
            return Err(keyspaces.cross_slot([first, &key]).into());
        }
        if self.store.policy.keyspaces().is_causal(&key)
            && self.store.peek(&key).is_some_and(|entry| entry.encoding() == Some(Encoding::Siblings))
        {
            return Err("ERR a SORT pattern in a script cannot read a causal key".into());
        }

        let (table, key) = self.store.find(&key);
        let target = Target { table, key, ..self.target };
        run(&mut KeyTransaction { store: self.store, target, mutated: self.mutated, is_generic: true });
        Ok(())
    }
}
