//! The storage of one partition: a directory of segments, indexed by key hash.
//!
//! A segment splits when it exceeds [`SEGMENT_KEYS_MAX`] (Fagin et al., "Extendible Hashing", 1979). This bounds every
//! scan step and rehash, however many keys share a hash tag. A typical partition has one segment and needs no directory
//! lookup.

use bytes::Bytes;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::prefetch::prefetch_all;
use crate::base::slot::Partition;
use crate::base::system_key::is_system;
use crate::types::collection::Collection;

mod entries;
#[cfg(feature = "fuzzing")]
pub(super) mod fuzzing;
mod packed;
mod page_usage;
mod protection;
pub(super) mod release;
mod segment;
mod system;
mod uses;
pub(super) mod value;

pub(super) use self::entries::{Key, KeyHash};
pub(super) use self::packed::{
    Content, ContentBody, Header, Packed, PackedRef, Slot, Stamp, Value, stub, stub_value_len,
};
pub(super) use self::page_usage::{PageUsage, PairPosition, STEP_WORK};
pub(super) use self::protection::{Protection, may_lack_ttl};
pub(super) use self::segment::{Put, Segment, Usage};
pub(super) use self::system::flushed_by;
pub(super) use self::uses::{Access, AccessClock};
pub(super) use self::value::{FieldExpiry, ValueCopy, body_of, collection_of, decode_large, is_well_formed, stub_with};

/// Prefetch batch size: more than a core's outstanding cache misses, but small enough to fit in L1.
pub const PREFETCH_BATCH: usize = 16;
/// A segment with more keys than this splits, which takes well under a millisecond.
const SEGMENT_KEYS_MAX: usize = 3_584;
/// Maximum directory depth in bits. Beyond it, as with crafted collisions, segments grow instead of splitting.
const DEPTH_MAX: u8 = 16;

/// A key's precomputed table index and hash. Valid for the lifetime of the store.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyLocation {
    pub(super) table: u32,
    pub(super) hash: u64,
}

/// A partition and a key hash in it.
pub(crate) type WalkCursor = (Partition, u64);

/// A segment's index in its table, and a slot's index in the segment.
pub(super) type At = (usize, usize);
/// Selects entries.
pub(super) type Filter<'a> = &'a dyn Fn(PackedRef<'_>) -> bool;

/// One partition's segments, flush version and GC state.
pub(super) struct Table {
    /// Maps the first `depth` bits of a key hash to a segment index.
    directory: Vec<u16>,
    depth: u8,
    /// A single segment is inline, which saves a cache miss per lookup.
    segments: SmallVec<[Segment; 1]>,
    /// Live entries in all segments.
    live: usize,
    hash: KeyHash,
    /// The flush version. Entries at or below it are deleted, and ignored if they arrive late.
    pub(super) flush_version: Version,
    pub(super) gc: GcState,
    /// Present once the partition has had a system key.
    system: Option<Box<system::SystemKeys>>,
}

/// A partition's garbage collection state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct GcState {
    /// The GC watermark. Every replica has all writes up to it, so those tombstones can be dropped.
    pub(super) up_to: Version,
    /// The write fence: writes to absent keys are rejected up to this version. It covers `up_to`, any pending
    /// watermark, and `evicted`.
    pub(super) write_fence: Version,
    /// The newest evicted version.
    pub(super) evicted: Version,
    /// The newest version ever written here.
    pub(super) newest: Version,
    /// Tombstones up to `up_to` wait to be dropped.
    pub(super) collects: bool,
}

impl GcState {
    /// Records that entries up to `version` may have been evicted.
    pub(super) fn note_evicted(&mut self, version: Version) {
        self.evicted = self.evicted.max(version);
        self.write_fence = self.write_fence.max(version);
    }

    /// The write fence for a key. Evictions do not raise that of a key that is never evicted.
    pub(super) fn write_fence_for(&self, is_protected: bool) -> Version {
        if self.write_fence == self.evicted && is_protected { self.up_to } else { self.write_fence }
    }
}

/// An entry in a page.
pub(super) struct PageEntry<'t> {
    pub(super) place: u64,
    pub(super) packed: PackedRef<'t>,
    /// Whether it is a value, not a tombstone.
    pub(super) live: bool,
}

/// Entries in key hash order, and the hash at which the next page starts.
pub(super) struct Page<'t> {
    pub(super) held: Vec<PageEntry<'t>>,
    pub(super) next: Option<u64>,
}

/// A key's stable hash, identical on every node. Segments, scan pages and digest leaves are ranges of this hash.
pub(super) fn stable_hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

/// Converts a key hash to a cursor position, its upper 48 bits.
pub(super) fn position_of(place: u64) -> u64 {
    place >> 16
}

/// A key's cursor position. Scans return keys in this order.
pub fn position(key: &[u8]) -> u64 {
    position_of(stable_hash(key))
}

/// The lowest key hash at a cursor position.
pub(super) fn first_hash_at(position: u64) -> u64 {
    position << 16
}

impl Table {
    pub(super) fn new(hash: &KeyHash) -> Self {
        Self {
            directory: vec![0],
            depth: 0,
            segments: [Segment::new(hash, 0)].into(),
            live: 0,
            hash: hash.clone(),
            flush_version: Version::ZERO,
            gc: GcState::default(),
            system: None,
        }
    }

    fn slot_of(&self, place: u64) -> usize {
        if self.depth == 0 { 0 } else { (place >> (u64::BITS - u32::from(self.depth))) as usize }
    }

    /// Adds the hash to a key.
    pub(super) fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        self.hash.of(bytes)
    }

    fn segment_of(&self, key: Key<'_>) -> usize {
        if self.depth == 0 { 0 } else { usize::from(self.directory[self.slot_of(stable_hash(key.bytes))]) }
    }

    pub(super) fn segment(&self, index: usize) -> Option<&Segment> {
        self.segments.get(index)
    }

    pub(super) fn segment_mut(&mut self, index: usize) -> Option<&mut Segment> {
        self.segments.get_mut(index)
    }

    pub(super) fn segments(&self) -> &[Segment] {
        &self.segments
    }

    pub(super) fn len(&self) -> usize {
        self.live
    }

    pub(super) fn is_empty(&self) -> bool {
        self.live == 0
    }

    /// Prefetches the key's first table line.
    #[inline]
    pub(super) fn prefetch_line(&self, key: Key<'_>) {
        self.segments[self.segment_of(key)].live().prefetch_line(key.hash);
    }

    /// Prefetches this struct. A store has too many tables for the cache.
    #[inline]
    pub(super) fn prefetch(&self) {
        prefetch_all(self);
    }

    /// Prefetches the key's entry if it is in the first line probed.
    pub(super) fn prefetch_entry(&self, key: Key<'_>) {
        self.segments[self.segment_of(key)].live().prefetch_entry(key);
    }

    /// The segment and slot index of the key's value, expired or not.
    pub(super) fn locate(&self, key: Key<'_>) -> Option<At> {
        let segment = self.segment_of(key);
        Some((segment, self.segments[segment].live().find(key)?))
    }

    /// The live entry at a location.
    pub(super) fn at(&self, (segment, place): (usize, usize)) -> Option<PackedRef<'_>> {
        self.segments.get(segment)?.live().get(place)
    }

    /// The live entry under `key`, expired or not.
    pub(super) fn peek(&self, key: Key<'_>) -> Option<PackedRef<'_>> {
        self.segments[self.segment_of(key)].part(key).peek(key)
    }

    /// Like [`Self::entry`], as stored.
    pub(super) fn packed(&self, key: Key<'_>) -> Option<PackedRef<'_>> {
        self.segments[self.segment_of(key)].part(key).find(key)
    }

    /// The value or tombstone of `key`.
    pub(super) fn entry(&self, key: Key<'_>) -> Option<EntryRef<'_>> {
        let segment = self.segments[self.segment_of(key)].part(key);
        match segment.peek(key) {
            Some(live) => Some(live.entry()),
            None => segment.tombstone_entries(key).map(|version| EntryRef { version, body: BodyRef::Tombstone }),
        }
    }

    /// The version of the key's value or tombstone.
    pub(super) fn version(&self, key: Key<'_>) -> Option<Version> {
        let segment = self.segments[self.segment_of(key)].part(key);
        segment.peek(key).map(PackedRef::version).or_else(|| segment.tombstone_entries(key))
    }

    /// Stores a value. `stamp` derives its version from the previous one.
    pub(super) fn put(
        &mut self,
        key: Key<'_>,
        used: Access,
        body: ContentBody<'_>,
        mut stamp: impl FnMut(Version) -> Version,
        usage: &mut Usage,
    ) -> Put {
        let segment = self.segment_of(key);
        let same_size = self.segments[segment].put_same_size(key, used, body, &mut stamp);
        let put = same_size.unwrap_or_else(|| self.change_key(key, usage, |s| s.put(key, used, body, stamp)));
        self.written(put.version);
        put
    }

    /// Sets the version and expiry time of a value, and returns its previous version.
    pub(super) fn restamp(
        &mut self,
        key: Key<'_>,
        version: Version,
        deadline: Option<UnixMs>,
        usage: &mut Usage,
    ) -> Option<Version> {
        self.written(version);
        self.change_key(key, usage, |s| s.restamp(key, version, deadline))
    }

    /// Changes the large collection at a location. `edit` returns its new version, if it gets one.
    #[inline]
    pub(super) fn edit_collection(
        &mut self,
        at: At,
        usage: &mut Usage,
        edit: impl FnOnce(&mut Collection) -> Option<Version>,
    ) {
        let newest = &mut self.gc.newest;
        self.segments[at.0].edit_collection(at.1, usage, |collection| {
            let version = edit(collection)?;
            *newest = version.max(*newest);
            Some(version)
        });
    }

    /// Returns the string of `key`. A large one is taken out of its entry, so the caller must store another.
    pub(super) fn take_string(&mut self, key: Key<'_>, usage: &mut Usage) -> Option<Bytes> {
        let at = self.locate(key)?;
        let shared = self.change(at.0, usage, |s| s.take_shared(at.1));
        shared.or_else(|| Some(Bytes::copy_from_slice(self.at(at)?.value())))
    }

    /// Inserts a tombstone, and returns the version that it replaces.
    pub(super) fn insert_tombstone(&mut self, key: Key<'_>, version: Version, usage: &mut Usage) -> Option<Version> {
        self.written(version);
        self.change_key(key, usage, |s| s.insert_tombstone(key, version))
    }

    /// Inserts the tombstone of a value that has just been removed.
    pub(super) fn leave_tombstone(&mut self, value: PackedRef<'_>, usage: &mut Usage) {
        let key = self.key(value.key());
        self.change_key(key, usage, |s| s.add_tombstone(key, value.version(), value.is_volatile()));
    }

    fn written(&mut self, version: Version) {
        self.gc.newest = self.gc.newest.max(version);
    }

    /// Removes the value or tombstone of `key`.
    pub(super) fn remove_key(&mut self, key: Key<'_>, usage: &mut Usage) -> Option<Packed> {
        self.change_key(key, usage, |s| s.remove_key(key))
    }

    /// Removes the value at a location.
    pub(super) fn remove(&mut self, (segment, place): (usize, usize), usage: &mut Usage) -> Option<Packed> {
        self.change(segment, usage, |s| s.remove(place))
    }

    /// Removes up to `limit` expired values from a segment.
    pub(super) fn sweep(&mut self, segment: usize, now: UnixMs, limit: usize, usage: &mut Usage) -> Vec<Packed> {
        self.change(segment, usage, |s| s.sweep(now, limit))
    }

    /// Removes up to `limit` tombstones that are due, those of users' keys first.
    pub(super) fn drop_tombstones(&mut self, is_due: Filter<'_>, limit: usize, usage: &mut Usage) -> Vec<Packed> {
        let mut dropped = Vec::new();
        for segment in 0..self.segments.len() {
            if dropped.len() < limit {
                dropped.extend(self.change(segment, usage, |s| s.collect(is_due, limit - dropped.len())));
            }
        }
        for segment in 0..self.segments.len() {
            if dropped.len() < limit && self.segments[segment].system.is_some() {
                dropped.extend(self.change_system(segment, usage, |s| s.collect(is_due, limit - dropped.len())));
            }
        }
        dropped
    }

    /// Up to `limit` entries with hashes in `from..=last`, or more if they share a cursor position.
    pub(super) fn page(&self, from: u64, last: u64, limit: usize) -> Page<'_> {
        self.page_of(from, last, limit, Segment::iter_all)
    }

    /// Like [`Self::page`], for the entries that `entries` selects from each segment.
    pub(super) fn page_of<'t, I: Iterator<Item = (PackedRef<'t>, bool)>>(
        &'t self,
        from: u64,
        last: u64,
        limit: usize,
        entries: impl Fn(&'t Segment) -> I,
    ) -> Page<'t> {
        let mut held: Vec<PageEntry<'_>> = Vec::new();
        let mut at = self.slot_of(from);
        let end = self.slot_of(last);

        while at <= end {
            let segment = &self.segments[usize::from(self.directory[at])];
            let start = held.len();
            held.extend(entries(segment).filter_map(|(packed, live)| {
                let place = stable_hash(packed.key());
                (from..=last).contains(&place).then_some(PageEntry { place, packed, live })
            }));
            held[start..].sort_unstable_by_key(|held| held.place);
            at = ((at >> (self.depth - segment.depth)) + 1) << (self.depth - segment.depth);

            if held.len() > limit {
                // Keys with the same position move to the next page together, unless they fill this one.
                let position = position_of(held[limit].place);
                let cut = held.partition_point(|held| position_of(held.place) < position);
                let cut = if cut == 0 { held.partition_point(|held| position_of(held.place) <= position) } else { cut };
                let next =
                    held.get(cut).map(|held| first_hash_at(position_of(held.place))).or_else(|| self.first_of(at, end));
                held.truncate(cut);
                return Page { held, next };
            }
            if held.len() == limit {
                return Page { held, next: self.first_of(at, end) };
            }
        }
        Page { held, next: None }
    }

    /// The segments covering hashes from `from` upwards, in order, each with its inclusive hash range.
    pub(super) fn segments_from(&self, from: u64) -> impl Iterator<Item = (&Segment, u64, u64)> {
        let end = self.directory.len() - 1;
        let mut at = self.slot_of(from);
        std::iter::from_fn(move || {
            let segment = &self.segments[usize::from(*self.directory.get(at)?)];
            let run = 1usize << (self.depth - segment.depth);
            let first = self.first_of(at / run * run, end).unwrap_or(0);
            at = (at / run + 1) * run;
            Some((segment, first, self.first_of(at, end).map_or(u64::MAX, |next| next - 1)))
        })
    }

    /// The lowest hash of a directory entry, or `None` past `end`.
    fn first_of(&self, at: usize, end: usize) -> Option<u64> {
        (at <= end).then(|| (at as u64).checked_shl(u64::BITS - u32::from(self.depth)).unwrap_or(0))
    }

    /// Removes all users' keys and returns their segments for the caller to free.
    pub(super) fn take_segments(&mut self) -> Vec<Segment> {
        self.live = 0;
        if self.system.is_none() {
            self.directory = vec![0];
            self.depth = 0;
            return std::mem::replace(&mut self.segments, [Segment::new(&self.hash, 0)].into()).into_vec();
        }
        let take = |segment: &mut Segment| {
            let mut taken = std::mem::replace(segment, Segment::new(&self.hash, segment.depth));
            segment.system = taken.system.take();
            taken
        };
        self.segments.iter_mut().map(take).collect()
    }

    /// See [`Segment::protect`].
    pub(super) fn protect(&mut self, protection: &Protection, usage: &mut Usage) {
        for segment in 0..self.segments.len() {
            self.change(segment, usage, |s| s.protect(protection));
        }
    }

    fn change<R>(&mut self, segment: usize, usage: &mut Usage, change: impl FnOnce(&mut Segment) -> R) -> R {
        let segment = &mut self.segments[segment];
        let before = segment.usage();
        let result = change(segment);
        let after = segment.usage();
        self.live = self.live - before.live + after.live;
        usage.update(before, after);
        result
    }

    /// Applies `change` to the part that stores `key`.
    fn change_key<R>(&mut self, key: Key<'_>, usage: &mut Usage, change: impl FnOnce(&mut Segment) -> R) -> R {
        let segment = self.segment_of(key);
        let result = if is_system(key.bytes) {
            self.change_system(segment, usage, change)
        } else {
            self.change(segment, usage, change)
        };
        self.split_if_large(segment, key, usage);
        result
    }

    /// Splits the segment of `key` when it is full.
    fn split_if_large(&mut self, index: usize, key: Key<'_>, usage: &mut Usage) {
        let segment = &mut self.segments[index];
        let depth = segment.depth;
        if segment.len_all() <= SEGMENT_KEYS_MAX || depth == DEPTH_MAX {
            return;
        }
        let before = segment.usage();
        usage.system_bytes -= segment.system_bytes();
        let high = segment.split(stable_hash);
        usage.system_bytes += segment.system_bytes() + high.system_bytes();
        usage.update(before, segment.usage());
        usage.update(Usage::default(), high.usage());
        let new = u16::try_from(self.segments.len()).expect("a directory of 16 bits has at most 65536 segments");
        self.segments.push(high);
        if depth == self.depth {
            self.directory = self.directory.iter().flat_map(|id| [*id, *id]).collect();
            self.depth += 1;
        }
        // The segment's entries in the directory are a run; the upper half of it has the next bit set.
        let run = 1usize << (self.depth - depth);
        let first = self.slot_of(stable_hash(key.bytes)) / run * run;
        self.directory[first + run / 2..first + run].fill(new);
    }
}
