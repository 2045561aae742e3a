//! An open-addressing hash table with eight slots per cache line. A lookup typically costs two cache misses, one for
//! the line and one for the entry, and both can be prefetched.
//!
//! Lookups probe line by line until they reach an empty slot. A removed slot becomes empty if its line already has an
//! empty slot. Otherwise it holds a deletion marker until the next rebuild, as in Swiss tables (Kulukundis, "Designing
//! a Fast, Efficient, Cache-friendly Hash Table, Step by Step", CppCon 2017). The line count need not be a power of two
//! (Lemire, "Fast Random Integer Generation in an Interval", 2019), so the table grows by allocator size classes.

use std::hash::{BuildHasher, Hasher};

use foldhash::fast::FixedState;

use super::packed::{Packed, PackedRef, Slot, Stamp};
use crate::base::prefetch::prefetch;
use crate::base::size;
use crate::storage::table::page_usage::PageUsage;

/// Slots in a line.
const LINE_SLOTS: usize = 8;
/// Size of a line, and so the minimum size of a non-empty table.
pub(super) const LINE_BYTES: usize = LINE_SLOTS * size_of::<Slot>();
/// Prefetch distance during iteration, in lines.
const WALK_AHEAD: usize = 2;

/// Hashes keys, with a seed that clients do not know.
#[derive(Clone)]
pub(in crate::storage) struct KeyHash(FixedState);

impl KeyHash {
    pub(crate) fn new(seed: u64) -> Self {
        Self(FixedState::with_seed(seed))
    }

    pub(crate) fn of<'k>(&self, key: &'k [u8]) -> Key<'k> {
        let mut hasher = self.0.build_hasher();
        hasher.write(key);
        Key { bytes: key, hash: hasher.finish() }
    }
}

/// A key and its hash, computed once.
#[derive(Clone, Copy)]
pub(in crate::storage) struct Key<'k> {
    pub(crate) bytes: &'k [u8],
    pub(crate) hash: u64,
}

impl Key<'_> {
    /// Bits of the hash that do not choose the line.
    fn tag(self) -> u8 {
        self.hash as u8
    }
}

#[repr(align(64))]
struct Line([Slot; LINE_SLOTS]);

const _: () = assert!(size_of::<Line>() == LINE_BYTES);

impl Line {
    fn new() -> Self {
        Self([const { Slot::EMPTY }; LINE_SLOTS])
    }

    /// A bitmask of the slots that may hold an entry with this tag.
    fn tagged(&self, tag: u8) -> u8 {
        (0..LINE_SLOTS).fold(0, |bits, n| bits | u8::from(self.0[n].has_tag(tag)) << n)
    }

    fn has_empty(&self) -> bool {
        self.0.iter().any(Slot::is_empty)
    }
}

/// The hash table. Slot indices are valid until the table changes.
#[derive(Default)]
pub(in crate::storage) struct Entries {
    lines: Vec<Line>,
    len: usize,
    erased: usize,
}

impl Entries {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Memory used by the table, excluding its entries.
    pub(crate) fn bytes(&self) -> usize {
        size::allocation(self.lines.capacity() * LINE_BYTES)
    }

    fn home(&self, hash: u64) -> usize {
        ((u128::from(hash) * self.lines.len() as u128) >> u64::BITS) as usize
    }

    fn after(&self, line: usize) -> usize {
        if line + 1 == self.lines.len() { 0 } else { line + 1 }
    }

    /// Returns the slot index of `key`.
    pub(crate) fn find(&self, key: Key<'_>) -> Option<usize> {
        let mut at = self.home(key.hash);
        loop {
            let line = self.lines.get(at)?;
            let mut tagged = line.tagged(key.tag());
            while tagged != 0 {
                let n = tagged.trailing_zeros() as usize;
                if line.0[n].get().is_some_and(|entry| entry.key() == key.bytes) {
                    return Some(at * LINE_SLOTS + n);
                }
                tagged &= tagged - 1;
            }
            if line.has_empty() {
                return None;
            }
            at = self.after(at);
        }
    }

    /// Prefetches the first two lines probed for this hash.
    pub(crate) fn prefetch_line(&self, hash: u64) {
        let home = self.home(hash);
        self.prefetch_slots(home);
        self.prefetch_slots(home + 1);
    }

    /// Prefetches the entries with a matching tag in the first two lines probed for `key`.
    pub(crate) fn prefetch_entry(&self, key: Key<'_>) {
        let lines = self.lines.iter().skip(self.home(key.hash)).take(2);
        let Some((line, mut tagged)) =
            lines.map(|line| (line, line.tagged(key.tag()))).find(|(_, tagged)| *tagged != 0)
        else {
            return;
        };
        while tagged != 0 {
            line.0[tagged.trailing_zeros() as usize].prefetch();
            tagged &= tagged - 1;
        }
    }

    /// The slot at an index, or `None` if out of bounds.
    pub(crate) fn slot(&self, place: usize) -> Option<&Slot> {
        Some(&self.lines.get(place / LINE_SLOTS)?.0[place % LINE_SLOTS])
    }

    pub(super) fn slot_mut(&mut self, place: usize) -> Option<&mut Slot> {
        Some(&mut self.lines.get_mut(place / LINE_SLOTS)?.0[place % LINE_SLOTS])
    }

    /// The entry at a slot index.
    pub(crate) fn get(&self, place: usize) -> Option<PackedRef<'_>> {
        self.slot(place)?.get()
    }

    /// Number of lines.
    pub(crate) fn lines(&self) -> usize {
        self.lines.len()
    }

    /// The occupied slots of a line, with their indices. Empty if the line is out of bounds.
    pub(crate) fn line(&self, line: usize) -> impl Iterator<Item = (usize, &Slot)> {
        let slots = self.lines.get(line).into_iter().flat_map(|line| &line.0).enumerate();
        slots.filter(|(_, slot)| slot.is_full()).map(move |(n, slot)| (line * LINE_SLOTS + n, slot))
    }

    /// Prefetches a line.
    pub(crate) fn prefetch_slots(&self, line: usize) {
        prefetch(self.lines.as_ptr().wrapping_add(line));
    }

    /// Indices of the occupied slots.
    pub(crate) fn indices(&self) -> impl Iterator<Item = usize> {
        (0..self.lines.len()).flat_map(|line| self.line(line)).map(|(place, _)| place)
    }

    /// The occupied slots, in arbitrary but deterministic order.
    pub(crate) fn slots(&self) -> impl Iterator<Item = &Slot> {
        self.lines.iter().enumerate().flat_map(|(n, line)| {
            // Callers usually read the entries, so prefetch them.
            if let Some(next) = self.lines.get(n + WALK_AHEAD) {
                for slot in &next.0 {
                    slot.prefetch();
                }
            }
            line.0.iter().filter(|slot| slot.is_full())
        })
    }

    /// Iterates mutably over the occupied slots.
    pub(super) fn slots_mut(&mut self) -> impl Iterator<Item = &mut Slot> {
        self.lines.iter_mut().flat_map(|line| &mut line.0).filter(|slot| slot.is_full())
    }

    /// The entries.
    pub(crate) fn iter(&self) -> impl Iterator<Item = PackedRef<'_>> {
        self.slots().filter_map(Slot::get)
    }

    /// Creates a table that can take `len` entries without a rebuild.
    pub(crate) fn with_capacity(len: usize) -> Self {
        let mut lines = Vec::with_capacity(lines_for(len));
        lines.resize_with(lines_for(len), Line::new);
        Self { lines, ..Self::default() }
    }

    /// Inserts an entry. The key must be absent.
    pub(crate) fn insert(&mut self, hash: &KeyHash, key: Key<'_>, entry: Packed, stamp: Stamp) {
        self.adopt(hash, key.hash, Slot::holding(entry, key.tag(), stamp));
    }

    /// Inserts a slot moved from another table. The key must be absent.
    pub(crate) fn adopt(&mut self, hash: &KeyHash, key_hash: u64, full: Slot) {
        if self.len + self.erased >= capacity(self.lines.len()) {
            self.rebuild(hash);
        }
        self.insert_slot(key_hash, full);
    }

    /// Stores a slot at the first free position in its probe sequence.
    fn insert_slot(&mut self, hash: u64, full: Slot) {
        let mut at = self.home(hash);
        loop {
            if let Some(free) = self.lines[at].0.iter_mut().find(|slot| !slot.is_full()) {
                self.erased -= usize::from(!free.is_empty());
                self.len += 1;
                *free = full;
                return;
            }
            at = self.after(at);
        }
    }

    /// Rehashes into a table with some spare capacity, dropping deletion markers.
    fn rebuild(&mut self, hash: &KeyHash) {
        let room = Self::with_capacity(self.len + 1);
        let old = std::mem::replace(self, room);
        for full in old.into_slots() {
            let key_hash = full.get().map_or(0, |entry| hash.of(entry.key()).hash);
            self.insert_slot(key_hash, full);
        }
    }

    /// Consumes the table and yields its occupied slots.
    pub(super) fn into_slots(self) -> impl Iterator<Item = Slot> {
        let mut lines = self.lines;
        (0..lines.len()).flat_map(move |n| {
            if let Some(next) = lines.get(n + WALK_AHEAD) {
                for slot in &next.0 {
                    slot.prefetch();
                }
            }
            std::mem::replace(&mut lines[n], Line::new()).0.into_iter().filter(Slot::is_full)
        })
    }

    /// Removes the entry at an index. Other indices stay valid; call `fit` once they are no longer needed.
    pub(crate) fn take(&mut self, place: usize) -> Option<Packed> {
        let line = self.lines.get_mut(place / LINE_SLOTS)?;
        let empty = line.has_empty();
        let slot = &mut line.0[place % LINE_SLOTS];
        let entry = if empty { slot.clear() } else { slot.erase() }?;
        self.len -= 1;
        self.erased += usize::from(!empty);
        Some(entry)
    }

    /// Removes up to `limit` entries that satisfy both the slot predicate and the entry predicate.
    pub(super) fn extract(
        &mut self,
        limit: usize,
        wanted: impl Fn(&Slot) -> bool,
        mut should_remove: impl FnMut(PackedRef<'_>) -> bool,
    ) -> Vec<Packed> {
        let mut taken = Vec::new();
        for at in 0..self.lines.len() {
            if let Some(next) = self.lines.get(at + WALK_AHEAD) {
                for slot in next.0.iter().filter(|slot| wanted(slot)) {
                    slot.prefetch();
                }
            }
            for n in 0..LINE_SLOTS {
                let slot = &self.lines[at].0[n];
                if taken.len() < limit && wanted(slot) && slot.get().is_some_and(&mut should_remove) {
                    taken.extend(self.take(at * LINE_SLOTS + n));
                }
            }
        }
        taken
    }

    /// Shrinks the table if it is less than a quarter full.
    pub(crate) fn fit(&mut self, hash: &KeyHash) {
        if self.len == 0 {
            *self = Self::default();
        } else if self.lines.len() > 1 && self.len < self.lines.len() * LINE_SLOTS / 4 {
            self.rebuild(hash);
        }
    }

    /// Offers the entries of a line for relocation, and with line 0 the table itself. False if there is no such line.
    pub(crate) fn defragment(&mut self, line: usize, pages: &mut PageUsage) -> bool {
        if line >= self.lines.len() {
            return false;
        }
        if line == 0 {
            pages.visit(self.lines.as_ptr().addr(), self.bytes(), || {
                let mut lines = Vec::with_capacity(self.lines.capacity());
                lines.append(&mut self.lines);
                self.lines = lines;
                self.lines.as_ptr().addr()
            });
        }
        if let Some(next) = self.lines.get(line + WALK_AHEAD) {
            for slot in &next.0 {
                slot.prefetch();
            }
        }
        for slot in &mut self.lines[line].0 {
            slot.defragment(pages);
        }
        true
    }

    /// Removes an arbitrary entry. Only for teardown, since it breaks lookups.
    pub(crate) fn pop(&mut self) -> Option<Packed> {
        while let Some(line) = self.lines.last_mut() {
            if let Some(entry) = line.0.iter_mut().find_map(Slot::clear) {
                self.len -= 1;
                return Some(entry);
            }
            self.lines.pop();
        }
        *self = Self::default();
        None
    }
}

/// Maximum number of entries and deletion markers. A load factor of 7/8 keeps probe sequences short.
fn capacity(lines: usize) -> usize {
    lines * (LINE_SLOTS - 1)
}

/// Lines of a table to be built for `len` entries: the smallest size class with room for an eighth more.
fn lines_for(len: usize) -> usize {
    let lines = (len + len / 8).div_ceil(LINE_SLOTS - 1);
    size::allocation(lines * LINE_BYTES) / LINE_BYTES
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::base::hlc::Version;
    use crate::storage::table::packed::{Content, ContentBody, Value};

    fn entry(key: &[u8], time: u64) -> Packed {
        let body = ContentBody::Live {
            value: Value::Copied(key),
            deadline: None,
            marks: crate::base::metadata::ItemMetadata::default(),
        };
        Packed::new(key, &Content { version: Version { time, origin: 1 }, body })
    }

    fn check(table: &Entries, hash: &KeyHash, model: &BTreeMap<Vec<u8>, u64>) {
        assert_eq!(table.len(), model.len());
        for (key, time) in model {
            let found = table.find(hash.of(key)).and_then(|place| table.get(place)).expect("inserted key is present");
            assert_eq!((found.key(), found.version().time), (&key[..], *time));
        }
        let mut listed: Vec<&[u8]> = table.iter().map(PackedRef::key).collect();
        listed.sort_unstable();
        assert!(listed.iter().eq(model.keys()));
        let marked = |line: &Line| line.0.iter().filter(|slot| !slot.is_full() && !slot.is_empty()).count();
        assert_eq!(table.erased, table.lines.iter().map(marked).sum::<usize>());
        assert!(table.lines.is_empty() || table.lines.iter().any(Line::has_empty), "searches end");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(60))]

        #[test]
        fn table_matches_model(
            steps in prop::collection::vec((0u16..600, 0u8..100), 1..1_500),
            removed_of_100 in 5u8..95,
            seed: u64,
            collide: bool,
        ) {
            let hash = KeyHash::new(seed);
            // Keys that all begin their search in the same few lines.
            let of = |key: &'_ [u8]| if collide { hash.of(key).hash >> 60 } else { hash.of(key).hash };
            let mut table = Entries::default();
            let mut model = BTreeMap::new();
            for (time, (number, what)) in (0..).zip(steps) {
                let bytes = number.to_be_bytes().to_vec();
                let key = Key { bytes: &bytes, hash: of(&bytes) };
                let place = table.find(key);
                prop_assert_eq!(place.is_some(), model.contains_key(&bytes));
                if what < removed_of_100 {
                    prop_assert_eq!(
                        place.and_then(|place| table.take(place)).is_some(),
                        model.remove(&bytes).is_some()
                    );
                    // A rebuild would use the real hash, not the colliding one.
                    if !collide {
                        table.fit(&hash);
                    }
                } else if place.is_none()
                    && !(collide && table.len() + table.erased >= capacity(table.lines.len()).max(1))
                {
                    table.insert(&hash, key, entry(&bytes, time), Stamp::default());
                    model.insert(bytes, time);
                }
            }
            if !collide {
                check(&table, &hash, &model);
            }
            let taken = table.extract(usize::MAX, Slot::is_full, |entry| entry.version().time % 2 == 0);
            prop_assert_eq!(taken.len(), model.values().filter(|time| **time % 2 == 0).count());
            let mut popped = taken.len();
            while table.pop().is_some() {
                popped += 1;
            }
            prop_assert_eq!((popped, table.len(), table.bytes()), (model.len(), 0, 0));
        }
    }

    #[test]
    fn a_table_takes_little_more_than_its_entries_need() {
        let hash = KeyHash::new(3);
        let mut table = Entries::default();
        let mut before = 0;
        let mut grown = 0;
        for number in 0..3_584usize {
            let key = number.to_be_bytes();
            table.insert(&hash, hash.of(&key), entry(&key, 0), Stamp::default());
            if table.bytes() != before {
                before = table.bytes();
                grown += 1;
            }
            assert!(number < 100 || table.bytes() < table.len() * 12, "{} {}", table.len(), table.bytes());
        }
        assert!(grown < 40, "{grown}");
        let indices: Vec<usize> = (0..3_584usize).filter_map(|n| table.find(hash.of(&n.to_be_bytes()))).collect();
        assert_eq!(indices.len(), 3_584);
        for place in &indices[30..] {
            table.take(*place);
        }
        table.fit(&hash);
        assert!(table.bytes() <= 30 * 12 + LINE_BYTES, "{}", table.bytes());
    }
}
