//! A store's search indexes, and the keys that each of them has yet to read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::{Cause, Index, Keys};
use crate::base::database::is_reserved;
use crate::base::hlc::UnixMs;
use crate::base::slot::Partition;
use crate::search::{self, Definition, Definitions, Linker, Source, Stamp};
use crate::storage::table::{PackedRef, WalkCursor, collection_of};
use crate::types::collection::CollectionType;
use crate::types::hash;

/// The bits in the filter of prefixes.
const FILTER_BITS: usize = 1_024;
const WALK_START: WalkCursor = (Partition(0), 0);

/// One index, and what it lacks.
pub(in crate::storage) struct Maintained {
    pub(crate) index: search::Index,
    /// Where the search for existing keys continues, and the keys that it has found.
    pub(crate) walk: Option<WalkCursor>,
    pub(crate) queue: Vec<Bytes>,
    /// The keys whose values are on disk. They are indexed when they are loaded.
    pub(crate) unread: BTreeSet<Bytes>,
    /// The number of leading fields that all existing keys have been indexed with.
    pub(crate) complete_fields: usize,
    /// The last step has left work, so queries leave that to the background.
    pub(crate) is_behind: bool,
}

impl Maintained {
    pub(crate) fn new(definition: Arc<Definition>, seed: u64) -> Self {
        Self {
            index: search::Index::new(definition, seed),
            walk: Some(WALK_START),
            queue: Vec::new(),
            unread: BTreeSet::new(),
            complete_fields: 0,
            is_behind: false,
        }
    }

    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        !is_reserved(key) && self.index.definition.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    pub(crate) fn is_building(&self) -> bool {
        self.walk.is_some() || !self.queue.is_empty()
    }

    /// Returns true if the index is complete and current for a query on this many leading fields.
    pub(crate) fn can_answer(&self, fields_needed: usize, now: UnixMs) -> bool {
        // After `FT.ALTER`, the unread values are still indexed with the earlier fields.
        let is_extending = (1..self.index.definition.field_count()).contains(&self.complete_fields);
        let is_complete = fields_needed <= self.complete_fields && (self.unread.is_empty() || is_extending);
        is_complete && !self.index.has_cleared() && self.index.outdated_key(now).is_none()
    }

    /// Indexes the value of a key that is not in the index. The fields that have expired by `now` are left out.
    pub(crate) fn add(&mut self, table: usize, entry: PackedRef<'_>, now: UnixMs) {
        if entry.collection_type() != Some(self.index.definition.key_type) || entry.all_fields_expired(now) {
            return;
        }
        let Some(value) = collection_of(entry) else {
            self.unread.insert(Bytes::copy_from_slice(entry.key()));
            return;
        };

        let field_expiry = if value.kind == CollectionType::Hash { hash::next_expiry(value, now) } else { None };
        let stamp =
            Stamp { time: entry.version().time, deadline: entry.deadline().unwrap_or(UnixMs::MAX), field_expiry };
        self.index.insert(table, Source { key: entry.key(), value, now }, stamp);
    }
}

/// An index that is being freed in steps.
struct Dropped {
    index: search::Index,
    /// Its memory when it was dropped, which counts until all of it is freed.
    bytes: usize,
}

#[derive(Default)]
pub(in crate::storage) struct SearchIndexes {
    /// In the order of their definitions' revisions.
    all: Vec<Maintained>,
    /// Each prefix with the position of its index, sorted, and the different lengths of the prefixes.
    routes: Vec<(Bytes, usize)>,
    lengths: BTreeSet<usize>,
    /// Has a bit for the first bytes of each prefix, which `head_mask` selects. Other keys need no further check.
    filter: [u64; FILTER_BITS / 64],
    head_mask: u64,
    dropped: Vec<Dropped>,
    /// That of the [`Definitions`] that the indexes follow.
    pub(crate) revision: u64,
    /// The latest time at which the store has maintained the indexes.
    pub(crate) now: UnixMs,
    pub(crate) bytes: usize,
}

impl SearchIndexes {
    #[inline]
    fn filter_bit(&self, key: &[u8]) -> usize {
        // The first eight bytes as a little-endian number. A shorter key is padded with zeros.
        let head = match key.first_chunk() {
            Some(head) => u64::from_le_bytes(*head),
            None => key.iter().rev().fold(0, |head, byte| head << 8 | u64::from(*byte)),
        };

        // Fibonacci hashing: multiply by 2^64 divided by the golden ratio, and keep the top bits.
        let hash = (head & self.head_mask).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (hash >> (u64::BITS - FILTER_BITS.ilog2())) as usize
    }

    /// Returns false for nearly all keys that no index covers.
    #[inline]
    pub(crate) fn may_cover(&self, key: &[u8]) -> bool {
        if self.all.is_empty() {
            return false;
        }
        let bit = self.filter_bit(key);
        (self.filter[bit / 64] >> (bit % 64)) & 1 == 1
    }

    pub(crate) fn all(&self) -> &[Maintained] {
        &self.all
    }

    pub(crate) fn position(&self, revision: u64) -> Option<usize> {
        self.all.binary_search_by_key(&revision, |maintained| maintained.index.definition.revision).ok()
    }

    /// Changes an index, and accounts for its memory.
    pub(crate) fn change(&mut self, position: usize, change: &mut dyn FnMut(&mut Maintained)) {
        let maintained = &mut self.all[position];
        self.bytes -= maintained.index.bytes();
        change(maintained);
        self.bytes += maintained.index.bytes();

        if !maintained.is_building() && maintained.unread.is_empty() {
            maintained.complete_fields = maintained.index.definition.field_count();
            maintained.queue = Vec::new();
        }
    }

    /// Adds, extends and drops indexes. `seed` is that of their hash tables.
    pub(crate) fn follow(&mut self, definitions: &Definitions, seed: u64) {
        let by_id = self.all.drain(..).map(|maintained| (maintained.index.definition.id(), maintained));
        let mut old: BTreeMap<_, _> = by_id.collect();
        for definition in definitions.iter() {
            let is_kept =
                old.get(&definition.id()).is_some_and(|maintained| definition.extends(&maintained.index.definition));
            let kept = if is_kept { old.remove(&definition.id()) } else { None };
            self.all.push(Self::with_definition(kept, definition, seed));
        }
        for Maintained { index, .. } in old.into_values() {
            self.dropped.push(Dropped { bytes: index.bytes(), index });
        }
        self.all.sort_by_key(|maintained| maintained.index.definition.revision);

        let dropped_bytes = self.dropped.iter().map(|dropped| dropped.bytes);
        self.bytes = self.all.iter().map(|maintained| maintained.index.bytes()).chain(dropped_bytes).sum();
        self.revision = definitions.revision;
        self.rebuild_routes();
        self.rebuild_filter();
    }

    fn with_definition(kept: Option<Maintained>, definition: &Arc<Definition>, seed: u64) -> Maintained {
        let Some(mut kept) = kept else { return Maintained::new(definition.clone(), seed) };
        if kept.index.definition.revision != definition.revision {
            kept.walk = Some(WALK_START);
        }
        kept.index.extend(definition.clone());
        kept
    }

    fn rebuild_routes(&mut self) {
        self.routes.clear();
        for (position, maintained) in self.all.iter().enumerate() {
            let mut prefixes = maintained.index.definition.prefixes.clone();
            prefixes.sort();
            // A key must reach its index only once.
            prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
            self.routes.extend(prefixes.into_iter().map(|prefix| (prefix, position)));
        }

        self.routes.sort();
        self.lengths = self.routes.iter().map(|(prefix, _)| prefix.len()).collect();
    }

    fn rebuild_filter(&mut self) {
        // The mask keeps no more bytes than the shortest prefix has, so a key gets the same bit as its prefixes.
        let head_bytes = self.lengths.first().map_or(0, |shortest| (*shortest).min(8)) as u32;
        self.head_mask = !u64::MAX.unbounded_shl(8 * head_bytes);

        self.filter = Default::default();
        for (prefix, _) in &self.routes {
            let bit = self.filter_bit(prefix);
            self.filter[bit / 64] |= 1 << (bit % 64);
        }
    }

    /// Changes each index that covers the key.
    fn change_covering(&mut self, key: &[u8], change: &mut dyn FnMut(&mut Maintained)) {
        if is_reserved(key) {
            return;
        }

        let mut positions = smallvec::SmallVec::<[usize; 4]>::new();
        for length in &self.lengths {
            let Some(prefix) = key.get(..*length) else { break };
            let first = self.routes.partition_point(|(other, _)| **other < *prefix);
            let matching = self.routes[first..].iter().take_while(|(other, _)| **other == *prefix);
            positions.extend(matching.map(|(_, position)| *position));
        }

        for position in positions {
            self.change(position, change);
        }
    }

    pub(crate) fn maintain_graphs(&mut self, linker: &Linker) {
        for maintained in &mut self.all {
            maintained.index.maintain_graphs(linker);
        }
    }

    /// Frees this many pages of the dropped indexes. Returns false if there were fewer.
    pub(crate) fn free_dropped(&mut self, linker: &Linker, pages: usize) -> bool {
        for _ in 0..pages {
            let Some(dropped) = self.dropped.last_mut() else { return false };
            let has_freed = dropped.index.free_page(linker);
            if !has_freed {
                self.bytes -= dropped.bytes;
                self.dropped.pop();
            }
        }
        true
    }
}

/// A value keeps its place in an index while it is on disk.
impl Index for SearchIndexes {
    fn remove(&mut self, cause: Cause, table: usize, old: PackedRef<'_>) {
        if cause != Cause::Representation && old.collection_type().is_some() {
            self.change_covering(old.key(), &mut |maintained| {
                maintained.index.remove(table, old.key());
                maintained.unread.remove(old.key());
            });
        }
    }

    fn insert(&mut self, cause: Cause, table: usize, new: PackedRef<'_>) {
        if new.collection_type().is_none() {
            return;
        }

        let key = new.key();
        let now = self.now;
        self.change_covering(key, &mut |maintained| {
            if cause != Cause::Representation {
                maintained.add(table, new, now);
            } else if !new.is_cold() {
                // The value was loaded from disk.
                let was_unread = maintained.unread.remove(key);
                if was_unread {
                    maintained.index.remove(table, key);
                    maintained.add(table, new, now);
                }
            }
        });
    }

    fn clear(&mut self, table: usize, _: Keys) {
        for position in 0..self.all.len() {
            self.change(position, &mut |maintained| maintained.index.clear(table));
        }
    }
}
