//! A size-limited part of a partition. Expiry, scans and rehashing process one segment at a time, which bounds their
//! latency.

use bytes::Bytes;

use super::Filter;
use super::entries::{Entries, Key, KeyHash, LINE_BYTES};
use super::packed::{Content, ContentBody, Packed, PackedRef, Slot, Stamp};
use super::page_usage::PageUsage;
use super::protection::Protection;
use super::uses::Access;
use super::value::FieldExpiry;
use crate::base::database::{self, DATABASES, KeyCount};
use crate::base::hlc::{UnixMs, Version};
use crate::base::system_key::is_system;
use crate::types::collection::Collection;

/// Freeing this much of a collection takes about as long as freeing an entry.
const COLLECTION_BYTES_PER_ENTRY: usize = 512;

/// Entry counts and memory usage of a segment or store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::storage) struct Usage {
    /// Live entries, expired ones included until they are swept.
    pub(crate) live: usize,
    /// Live entries with an expiry time.
    pub(crate) with_deadline: usize,
    /// Tombstones.
    pub(crate) tombstones: usize,
    /// Memory of live entries and their tables.
    pub(crate) live_bytes: usize,
    /// Memory of tombstones and their tables.
    pub(crate) tombstone_bytes: usize,
    /// Memory of system keys, their tombstones and their index. The other fields exclude them.
    pub(crate) system_bytes: usize,
    /// Memory of search indexes. Only a store's total has it.
    pub(crate) index_bytes: usize,
    /// The parts of `live`, `live_bytes` and `tombstone_bytes` that may not be evicted.
    pub(crate) protected: usize,
    pub(crate) protected_bytes: usize,
    pub(crate) protected_tombstone_bytes: usize,
}

impl Usage {
    /// Asserts, in a debug build, that no part exceeds its total.
    #[inline]
    pub(crate) fn debug_check(&self) {
        debug_assert!(self.with_deadline <= self.live, "more expiring keys than keys");
        debug_assert!(self.protected <= self.live, "more protected keys than keys");
        debug_assert!(self.protected_bytes <= self.live_bytes, "protected values outweigh all values");
        debug_assert!(self.protected_tombstone_bytes <= self.tombstone_bytes, "protected tombstones outweigh all");
    }

    pub(crate) fn unevictable_bytes(&self) -> usize {
        // Evicting a document also frees its part of the indexes.
        let indexed = match self.index_bytes {
            0 => 0,
            bytes => (bytes as f64 * self.protected_bytes as f64 / self.live_bytes.max(1) as f64) as usize,
        };
        self.system_bytes + indexed + self.protected_bytes + self.protected_tombstone_bytes
    }

    pub(crate) fn evictable_keys(&self) -> usize {
        self.live - self.protected
    }

    /// Adjusts the totals of users' keys for a part that changed from `before` to `now`.
    pub(crate) fn update(&mut self, before: Self, now: Self) {
        let change = |total: &mut usize, before: usize, now: usize| *total = *total + now - before;
        change(&mut self.live, before.live, now.live);
        change(&mut self.with_deadline, before.with_deadline, now.with_deadline);
        change(&mut self.tombstones, before.tombstones, now.tombstones);
        change(&mut self.live_bytes, before.live_bytes, now.live_bytes);
        change(&mut self.tombstone_bytes, before.tombstone_bytes, now.tombstone_bytes);
        change(&mut self.protected, before.protected, now.protected);
        change(&mut self.protected_bytes, before.protected_bytes, now.protected_bytes);
        change(&mut self.protected_tombstone_bytes, before.protected_tombstone_bytes, now.protected_tombstone_bytes);
    }

    pub(crate) fn has_evictable(&self) -> bool {
        self.live > self.protected
    }

    pub(crate) fn evictable_tombstone_bytes(&self) -> usize {
        self.tombstone_bytes - self.protected_tombstone_bytes
    }

    /// Total memory used.
    pub(crate) fn bytes(&self) -> usize {
        self.live_bytes + self.tombstone_bytes + self.system_bytes + self.index_bytes
    }
}

/// The live entries of databases 1 and up. Database 0 has the rest, so that only its hashes with expiring fields need
/// counting.
#[derive(Default)]
struct DatabaseCounts(Option<Box<[KeyCount; DATABASES as usize]>>);

impl DatabaseCounts {
    #[inline]
    fn of(&mut self, entry: PackedRef<'_>) -> Option<&mut KeyCount> {
        let database = usize::from(database::split(entry.key()).0);
        (database != 0).then(|| &mut self.0.get_or_insert_default()[database])
    }

    fn hashes_with_expiring_fields(&mut self, key: &[u8]) -> &mut usize {
        &mut self.0.get_or_insert_default()[usize::from(database::split(key).0)].with_expiring_fields
    }

    #[inline]
    fn add_fields(&mut self, entry: PackedRef<'_>) {
        if entry.field_expiry().is_some() {
            *self.hashes_with_expiring_fields(entry.key()) += 1;
        }
    }

    #[inline]
    fn remove_fields(&mut self, entry: PackedRef<'_>) {
        if self.0.is_some() && entry.field_expiry().is_some() {
            *self.hashes_with_expiring_fields(entry.key()) -= 1;
        }
    }

    fn add(&mut self, entry: PackedRef<'_>) {
        self.add_fields(entry);
        if let Some(count) = self.of(entry) {
            count.keys += 1;
            count.expiring += usize::from(entry.deadline().is_some());
        }
    }

    fn remove(&mut self, entry: PackedRef<'_>) {
        self.remove_fields(entry);
        if let Some(count) = self.of(entry) {
            count.keys -= 1;
            count.expiring -= usize::from(entry.deadline().is_some());
        }
    }
}

/// The result of [`Segment::put`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::storage) struct Put {
    /// The version of the previous value or tombstone.
    pub(crate) old: Option<Version>,
    /// The new version.
    pub(crate) version: Version,
    /// True if the entry is new or its access stamp changed.
    pub(crate) stamp_changed: bool,
}

/// The live entries and tombstones of one key hash range, in separate hash tables.
pub(in crate::storage) struct Segment {
    live: Entries,
    tombstone_entries: Entries,
    hash: KeyHash,
    /// Usage, excluding the two hash tables themselves.
    usage: Usage,
    databases: DatabaseCounts,
    protection: Protection,
    /// Lower bound of the entries' expiry times.
    pub(crate) earliest: UnixMs,
    /// Lower bound of the expiry times of hash fields.
    pub(crate) earliest_field: UnixMs,
    /// Length in bits of the hash prefix shared by all keys.
    pub(crate) depth: u8,
    /// The system keys of the same hash range. Eviction, flushes and key counts do not look here.
    pub(crate) system: Option<Box<Segment>>,
}

impl Segment {
    pub(crate) fn new(hash: &KeyHash, depth: u8) -> Self {
        Self {
            live: Entries::default(),
            tombstone_entries: Entries::default(),
            hash: hash.clone(),
            usage: Usage::default(),
            databases: DatabaseCounts::default(),
            protection: Protection::default(),
            earliest: UnixMs::MAX,
            earliest_field: UnixMs::MAX,
            depth,
            system: None,
        }
    }

    /// Memory needed to store this entry in an empty segment.
    pub(crate) fn bytes_of(key: &[u8], body: ContentBody<'_>) -> usize {
        Content { version: Version::ZERO, body }.memory(key.len()) + LINE_BYTES
    }

    pub(crate) fn len(&self) -> usize {
        self.live.len()
    }

    /// The live entries of one database.
    pub(crate) fn count(&self, database: u8) -> KeyCount {
        let counts = self.databases.0.as_deref();
        if database != 0 {
            return counts.map_or_else(KeyCount::default, |counts| counts[usize::from(database)]);
        }
        let others: KeyCount = counts.into_iter().flatten().copied().sum();
        KeyCount {
            keys: self.len() - others.keys,
            expiring: self.usage.with_deadline - others.expiring,
            with_expiring_fields: counts.map_or(0, |counts| counts[0].with_expiring_fields),
        }
    }

    /// Removes and returns a database's values and tombstones with versions up to `up_to`.
    pub(super) fn flush_database(&mut self, database: u8, up_to: impl Fn(&[u8]) -> Version) -> Vec<Packed> {
        let is_flushed =
            |entry: PackedRef<'_>| database::split(entry.key()).0 == database && entry.version() <= up_to(entry.key());
        let mut removed = self.tombstone_entries.extract(usize::MAX, Slot::is_full, is_flushed);
        for tombstone in &removed {
            self.account_tombstone_removal(tombstone.get());
        }
        self.tombstone_entries.fit(&self.hash);
        if self.count(database).keys > 0 {
            let values = self.live.extract(usize::MAX, Slot::is_full, is_flushed);
            for packed in &values {
                self.account_removal(packed.get());
            }
            self.fit();
            removed.extend(values);
        }
        removed
    }

    pub(crate) fn tombstone_count(&self) -> usize {
        self.tombstone_entries.len()
    }

    /// Entry counts and total memory usage.
    pub(crate) fn usage(&self) -> Usage {
        // Eviction cannot free a hash table that holds a protected key.
        let with_table = |bytes: usize, table: &Entries| if bytes > 0 { bytes + table.bytes() } else { 0 };
        Usage {
            live: self.live.len(),
            tombstones: self.tombstone_entries.len(),
            live_bytes: self.usage.live_bytes + self.live.bytes(),
            tombstone_bytes: self.usage.tombstone_bytes + self.tombstone_entries.bytes(),
            protected_bytes: with_table(self.usage.protected_bytes, &self.live),
            protected_tombstone_bytes: with_table(self.usage.protected_tombstone_bytes, &self.tombstone_entries),
            ..self.usage
        }
    }

    /// Counts the protected keys by these rules from now on.
    pub(crate) fn protect(&mut self, protection: &Protection) {
        if protection.is_empty() && self.protection.is_empty() {
            return;
        }
        let count = |table: &Entries| {
            let covered = table.iter().filter(|entry| protection.covers(*entry));
            covered.fold((0, 0), |(count, bytes), entry| (count + 1, bytes + entry.memory()))
        };
        (self.usage.protected, self.usage.protected_bytes) = count(&self.live);
        self.usage.protected_tombstone_bytes = count(&self.tombstone_entries).1;
        self.protection = protection.clone();
    }

    /// The part that stores `key`: this segment, or its system keys.
    #[inline]
    pub(crate) fn part(&self, key: Key<'_>) -> &Self {
        self.system.as_deref().filter(|_| is_system(key.bytes)).unwrap_or(self)
    }

    /// All values and tombstones, including system keys. The flag is true for a value.
    pub(crate) fn iter_all(&self) -> impl Iterator<Item = (PackedRef<'_>, bool)> {
        std::iter::once(self).chain(self.system.as_deref()).flat_map(Self::iter_own)
    }

    /// Like [`Self::iter_all`], without the system keys.
    pub(crate) fn iter_own(&self) -> impl Iterator<Item = (PackedRef<'_>, bool)> {
        self.iter().map(|entry| (entry, true)).chain(self.iter_tombstones().map(|entry| (entry, false)))
    }

    /// The length of [`Self::iter_all`].
    pub(crate) fn len_all(&self) -> usize {
        self.len() + self.tombstone_count() + self.system.as_ref().map_or(0, |part| part.len() + part.tombstone_count())
    }

    /// Memory used by the system keys.
    pub(crate) fn system_bytes(&self) -> usize {
        self.system.as_ref().map_or(0, |part| part.usage().bytes())
    }

    /// The table of live entries.
    pub(crate) fn live(&self) -> &Entries {
        &self.live
    }

    /// The live entry under `key`.
    pub(crate) fn peek(&self, key: Key<'_>) -> Option<PackedRef<'_>> {
        self.live.get(self.live.find(key)?)
    }

    /// The value or tombstone of `key`.
    pub(crate) fn find(&self, key: Key<'_>) -> Option<PackedRef<'_>> {
        self.peek(key).or_else(|| self.tombstone_entries.get(self.tombstone_entries.find(key)?))
    }

    /// Records an access to a slot. Returns true if its stamp changed.
    pub(crate) fn touch(&mut self, place: usize, used: Access) -> bool {
        self.live.slot_mut(place).is_some_and(|slot| slot.stamp_with(used.repeat_access(slot.stamp())))
    }

    /// Sets an entry's memcached hit flag and returns its previous value.
    pub(crate) fn mark_hit(&mut self, place: usize) -> bool {
        self.live.slot_mut(place).is_some_and(Slot::mark_hit)
    }

    /// The version the tombstone of `key` has, if there is one.
    pub(super) fn tombstone_entries(&self, key: Key<'_>) -> Option<Version> {
        Some(self.tombstone_entries.get(self.tombstone_entries.find(key)?)?.version())
    }

    /// Live entries.
    pub(crate) fn iter(&self) -> impl Iterator<Item = PackedRef<'_>> {
        self.live.iter()
    }

    /// Tombstones.
    pub(crate) fn iter_tombstones(&self) -> impl Iterator<Item = PackedRef<'_>> {
        self.tombstone_entries.iter()
    }

    /// Like [`Self::put`], if the value replaces a similar one, so that no usage changes. Otherwise stores nothing.
    #[inline]
    pub(super) fn put_same_size(
        &mut self,
        key: Key<'_>,
        used: Access,
        body: ContentBody<'_>,
        stamp: impl FnOnce(Version) -> Version,
    ) -> Option<Put> {
        self.note_expiry(body);
        let slot = self.live.slot_mut(self.live.find(key).filter(|_| self.protection.is_empty())?)?;
        if self.earliest_field < UnixMs::MAX && FieldExpiry::of_body(body).or(slot.get()?.field_expiry()).is_some() {
            return None;
        }
        let (old, version) = slot.overwrite_same_size(body, stamp)?;
        let stamp_changed = slot.stamp_with(used.repeat_access(slot.stamp()));
        Some(Put { old: Some(old), version, stamp_changed })
    }

    #[inline]
    fn note_expiry(&mut self, body: ContentBody<'_>) {
        if let Some(expiry) = FieldExpiry::of_body(body) {
            self.earliest_field = self.earliest_field.min(expiry.first);
        }
        if let ContentBody::Live { deadline: Some(deadline), .. } = body {
            self.earliest = self.earliest.min(deadline);
        }
    }

    /// Stores a value. `stamp` derives its version from that of the previous value or tombstone.
    pub(super) fn put(
        &mut self,
        key: Key<'_>,
        used: Access,
        body: ContentBody<'_>,
        stamp: impl FnOnce(Version) -> Version,
    ) -> Put {
        self.note_expiry(body);
        if let Some(slot) = self.live.find(key).and_then(|place| self.live.slot_mut(place)) {
            let old = version_in(slot);
            let version = stamp(old);
            if let Some(entry) = slot.get() {
                self.databases.remove_fields(entry);
            }
            update_slot(&mut self.usage, &mut self.databases, &self.protection, slot, |slot| {
                slot.overwrite(&Content { version, body })
            });
            if self.earliest_field < UnixMs::MAX
                && let Some(entry) = slot.get()
            {
                self.databases.add_fields(entry);
            }
            return Put { old: Some(old), version, stamp_changed: slot.stamp_with(used.repeat_access(slot.stamp())) };
        }

        let is_volatile = self.protection.marks_volatile && self.find(key).is_none_or(PackedRef::is_volatile);
        let old = self.remove_tombstone(key).map(|old| old.get().version());
        let version = stamp(old.unwrap_or(Version::ZERO));
        let mut packed = Packed::new(key.bytes, &Content { version, body });
        if is_volatile {
            packed.mark_volatile();
        }

        self.usage.live_bytes += packed.get().memory();
        self.usage.with_deadline += usize::from(packed.get().deadline().is_some());
        self.databases.add(packed.get());
        if self.protection.covers(packed.get()) {
            self.usage.protected += 1;
            self.usage.protected_bytes += packed.get().memory();
        }

        self.live.insert(&self.hash, key, packed, used.first());
        Put { old, version, stamp_changed: true }
    }

    /// Sets the version and expiry time of a value, and returns its previous version.
    pub(super) fn restamp(&mut self, key: Key<'_>, version: Version, deadline: Option<UnixMs>) -> Option<Version> {
        let slot = self.live.slot_mut(self.live.find(key)?)?;
        let old = version_in(slot);
        update_slot(&mut self.usage, &mut self.databases, &self.protection, slot, |slot| {
            slot.restamp(version, deadline)
        });
        self.earliest = self.earliest.min(deadline.unwrap_or(UnixMs::MAX));
        Some(old)
    }

    /// See [`Slot::edit_collection`]. Adds the change in size to `total`.
    #[inline]
    pub(super) fn edit_collection(
        &mut self,
        place: usize,
        total: &mut Usage,
        edit: impl FnOnce(&mut Collection) -> Option<Version>,
    ) {
        let Some(slot) = self.live.slot_mut(place) else { return };
        let is_protected = slot.get().is_some_and(|entry| self.protection.covers(entry));
        if let Some(entry) = slot.get() {
            self.databases.remove_fields(entry);
        }

        slot.edit_collection(|collection| {
            let before = collection.memory();
            let version = edit(collection);
            for usage in [&mut self.usage, total] {
                usage.live_bytes = usage.live_bytes - before + collection.memory();
                if is_protected {
                    usage.protected_bytes = usage.protected_bytes - before + collection.memory();
                }
            }
            if let Some(expiry) = FieldExpiry::of(collection.view()) {
                self.earliest_field = self.earliest_field.min(expiry.first);
            }
            version
        });

        if self.earliest_field < UnixMs::MAX
            && let Some(entry) = slot.get()
        {
            self.databases.add_fields(entry);
        }
    }

    /// See [`Slot::take_shared`].
    pub(super) fn take_shared(&mut self, place: usize) -> Option<Bytes> {
        let mut taken = None;
        update_slot(&mut self.usage, &mut self.databases, &self.protection, self.live.slot_mut(place)?, |slot| {
            taken = slot.take_shared()
        });
        taken
    }

    /// Inserts a tombstone and returns the version that it replaces.
    pub(super) fn insert_tombstone(&mut self, key: Key<'_>, version: Version) -> Option<Version> {
        let is_volatile = self.protection.marks_volatile && self.find(key).is_some_and(PackedRef::is_volatile);
        let old = self.remove_key(key).map(|old| old.get().version());
        self.add_tombstone(key, version, is_volatile);
        old
    }

    /// Inserts a tombstone for a key that has no entry.
    pub(super) fn add_tombstone(&mut self, key: Key<'_>, version: Version, is_volatile: bool) {
        let mut tombstone = Packed::new(key.bytes, &Content { version, body: ContentBody::Tombstone });
        if is_volatile {
            tombstone.mark_volatile();
        }
        self.usage.tombstone_bytes += tombstone.get().memory();
        if self.protection.covers(tombstone.get()) {
            self.usage.protected_tombstone_bytes += tombstone.get().memory();
        }
        self.tombstone_entries.insert(&self.hash, key, tombstone, Stamp::default());
    }

    /// Removes the value or tombstone of `key`.
    pub(super) fn remove_key(&mut self, key: Key<'_>) -> Option<Packed> {
        let Some(place) = self.live.find(key) else { return self.remove_tombstone(key) };
        self.remove(place)
    }

    fn remove_tombstone(&mut self, key: Key<'_>) -> Option<Packed> {
        let tombstone = self.tombstone_entries.take(self.tombstone_entries.find(key)?)?;
        self.account_tombstone_removal(tombstone.get());
        self.tombstone_entries.fit(&self.hash);
        Some(tombstone)
    }

    /// Removes the live entry at a slot index.
    pub(super) fn remove(&mut self, place: usize) -> Option<Packed> {
        let packed = self.live.take(place)?;
        self.account_removal(packed.get());
        self.fit();
        Some(packed)
    }

    /// Frees up to `count` entries and tombstones of a dropped segment. Returns the number freed. A large collection
    /// counts as many entries, because it has many allocations.
    pub(crate) fn free_entries(&mut self, count: usize) -> usize {
        let mut freed = 0;
        while freed < count {
            if let Some(packed) = self.live.pop() {
                self.account_removal(packed.get());
                freed += packed.get().large_collection().map_or(0, Collection::memory) / COLLECTION_BYTES_PER_ENTRY;
            } else if let Some(tombstone) = self.tombstone_entries.pop() {
                self.account_tombstone_removal(tombstone.get());
            } else {
                break;
            }
            freed += 1;
        }
        freed
    }

    /// Moves the entries whose key hash has the next bit set into a new segment.
    pub(super) fn split(&mut self, place: fn(&[u8]) -> u64) -> Self {
        let bit = 1u64 << (u64::BITS - 1 - u32::from(self.depth));
        let mut low = Self::new(&self.hash, self.depth + 1);
        let mut high = Self::new(&self.hash, self.depth + 1);
        low.earliest_field = self.earliest_field;
        high.earliest_field = self.earliest_field;
        low.earliest = self.earliest;
        high.earliest = self.earliest;
        // About half goes to each side.
        for side in [&mut low, &mut high] {
            side.live = Entries::with_capacity(self.live.len() / 2);
            side.tombstone_entries = Entries::with_capacity(self.tombstone_entries.len() / 2);
        }

        let mut sort = |full: Slot, live: bool| {
            let Some(entry) = full.get() else { return };
            let side = if place(entry.key()) & bit == 0 { &mut low } else { &mut high };
            let key_hash = self.hash.of(entry.key()).hash;
            let memory = entry.memory();
            if live {
                side.usage.live_bytes += memory;
                side.databases.add(entry);
                side.usage.with_deadline += usize::from(full.has_expiry());
                side.live.adopt(&self.hash, key_hash, full);
            } else {
                side.usage.tombstone_bytes += memory;
                side.tombstone_entries.adopt(&self.hash, key_hash, full);
            }
        };
        for full in std::mem::take(&mut self.live).into_slots() {
            sort(full, true);
        }
        for full in std::mem::take(&mut self.tombstone_entries).into_slots() {
            sort(full, false);
        }

        low.system = self.system.take();
        high.system = low.system.as_mut().map(|part| Box::new(part.split(place)));
        low.protect(&self.protection);
        high.protect(&self.protection);
        *self = low;
        high
    }

    /// Removes and returns up to `limit` expired entries. Recomputes `earliest` unless the limit is reached.
    pub(super) fn sweep(&mut self, now: UnixMs, limit: usize) -> Vec<Packed> {
        let mut earliest = UnixMs::MAX;
        let expired = self.live.extract(limit, Slot::has_expiry, |entry| {
            let Some(deadline) = entry.deadline().filter(|deadline| *deadline > now) else { return true };
            earliest = earliest.min(deadline);
            false
        });
        if expired.len() < limit {
            self.earliest = earliest;
        }
        for packed in &expired {
            self.account_removal(packed.get());
        }
        self.fit();
        expired
    }

    /// Removes and returns up to `limit` tombstones that are due.
    pub(super) fn collect(&mut self, is_due: Filter<'_>, limit: usize) -> Vec<Packed> {
        if self.tombstone_entries.is_empty() {
            return Vec::new();
        }
        let collected = self.tombstone_entries.extract(limit, Slot::is_full, is_due);
        for tombstone in &collected {
            self.account_tombstone_removal(tombstone.get());
        }
        self.tombstone_entries.fit(&self.hash);
        collected
    }

    /// Clamps ages to `ticks_max`, so that stamps do not wrap around.
    pub(crate) fn bound_age(&mut self, now: Stamp, ticks_max: u16) {
        let oldest = now.after(Stamp::COUNT - ticks_max);
        for slot in self.live.slots_mut().filter(|slot| slot.stamp().age(now) > ticks_max) {
            slot.stamp_with(oldest);
        }
    }

    /// Offers one line of entries and one of tombstones for relocation. False if neither table has that line.
    pub(crate) fn defragment(&mut self, line: usize, pages: &mut PageUsage) -> bool {
        self.system.as_mut().is_some_and(|part| part.defragment(line, pages))
            | self.live.defragment(line, pages)
            | self.tombstone_entries.defragment(line, pages)
    }

    /// Accounts for an entry just taken out.
    fn account_removal(&mut self, entry: PackedRef<'_>) {
        self.usage.live_bytes -= entry.memory();
        self.databases.remove(entry);
        if self.protection.covers(entry) {
            self.usage.protected -= 1;
            self.usage.protected_bytes -= entry.memory();
        }
        self.usage.with_deadline -= usize::from(entry.deadline().is_some());
    }

    fn account_tombstone_removal(&mut self, tombstone: PackedRef<'_>) {
        self.usage.tombstone_bytes -= tombstone.memory();
        if self.protection.covers(tombstone) {
            self.usage.protected_tombstone_bytes -= tombstone.memory();
        }
    }

    /// Shrinks the table of live entries if it is sparse.
    fn fit(&mut self) {
        self.live.fit(&self.hash);
        if self.live.is_empty() {
            self.earliest = UnixMs::MAX;
        }
    }

    /// Recomputes usage from scratch.
    #[cfg(test)]
    pub(crate) fn recount(&self) -> Usage {
        let protected = |table: &Entries| {
            let bytes: usize = table.iter().filter(|entry| self.protection.covers(*entry)).map(PackedRef::memory).sum();
            if bytes > 0 { bytes + table.bytes() } else { 0 }
        };
        Usage {
            protected: self.iter().filter(|entry| self.protection.covers(*entry)).count(),
            protected_bytes: protected(&self.live),
            protected_tombstone_bytes: protected(&self.tombstone_entries),
            live: self.iter().count(),
            system_bytes: 0,
            index_bytes: 0,
            with_deadline: self.iter().filter(|entry| entry.deadline().is_some()).count(),
            tombstones: self.iter_tombstones().count(),
            live_bytes: self.iter().map(PackedRef::memory).sum::<usize>() + self.live.bytes(),
            tombstone_bytes: self.iter_tombstones().map(PackedRef::memory).sum::<usize>()
                + self.tombstone_entries.bytes(),
        }
    }
}

fn version_in(slot: &Slot) -> Version {
    slot.get().map_or(Version::ZERO, PackedRef::version)
}

/// Changes a live entry and accounts for it.
fn update_slot(
    usage: &mut Usage,
    databases: &mut DatabaseCounts,
    protection: &Protection,
    slot: &mut Slot,
    change: impl FnOnce(&mut Slot),
) {
    let weigh = |slot: &Slot| (slot.get().map_or(0, PackedRef::memory), usize::from(slot.has_expiry()));
    let before = weigh(slot);

    if protection.is_empty() {
        change(slot);
    } else {
        let is_protected = |slot: &Slot| slot.get().is_some_and(|entry| protection.covers(entry));
        let was_protected = is_protected(slot);
        let was_volatile = slot.get().is_some_and(PackedRef::is_volatile);
        change(slot);
        if was_volatile {
            slot.mark_volatile();
        }

        let old = usize::from(was_protected);
        let new = usize::from(is_protected(slot));
        usage.protected = usage.protected - old + new;
        usage.protected_bytes = usage.protected_bytes - old * before.0 + new * weigh(slot).0;
    }

    let after = weigh(slot);
    usage.live_bytes = usage.live_bytes - before.0 + after.0;
    usage.with_deadline = usage.with_deadline - before.1 + after.1;
    if before.1 != after.1
        && let Some(count) = slot.get().and_then(|entry| databases.of(entry))
    {
        count.expiring = count.expiring - before.1 + after.1;
    }
}
