//! Selects values to offload to disk. Key, version and expiry time stay in memory, with a stub in place of the value.
//!
//! The caller must fetch a cold value before using it ([`Store::is_cold`], [`Store::load_value`]). Only one fetch in
//! [`ADMITTED_ONE_IN`] keeps the value in memory, which favours frequently read values and limits rewrites ("q-LRU":
//! Garetto, Leonardi and Martina, "A Unified Approach to the Performance Analysis of Caching Systems", 2016).

use bytes::Bytes;

use crate::base::counters::Counter;
use crate::base::eviction::Eviction;
use crate::base::hlc::Version;
use crate::base::item::{ItemOpKind, ItemOptions};
use crate::base::op::{Op, OpKind, SetReply};
use crate::storage::observers::Cause;
use crate::storage::state::EntryLocation;
use crate::storage::store::Store;
use crate::storage::table::{Content, ContentBody, PackedRef, Value, stub_with};
use crate::storage::write::Write;
use crate::types::collection::{Collection, CollectionRef, CollectionType, PACKED_BYTES_MAX};

/// Smallest value worth offloading.
const COLD_BYTES_MIN: usize = 64;
/// The cold store has 32-bit lengths, so a larger collection stays in memory.
const COLD_BYTES_MAX: usize = 1 << 31;
/// One in this many fetched values stays in memory.
const ADMITTED_ONE_IN: u64 = 4;
/// Candidates examined per search. Many old entries are already cold or too small.
const CANDIDATES_MAX: usize = 256;
/// Further searches of that length before writes are first refused: long runs of stubs occur by chance.
const SEARCHES_MAX: usize = 32;
/// Limits per offload batch, which takes a few hundred microseconds. The last value may exceed the byte limit.
const OFFLOAD_BATCH_MAX: usize = 200;
const OFFLOAD_BYTES_MAX: usize = 1024 * 1024;
/// Writes are refused if memory exceeds the limit by `1 / OVERSHOOT_DIVISOR` and no value can be offloaded.
const OVERSHOOT_DIVISOR: usize = 16;
/// Longest key that the cold store accepts. Values of longer keys stay in memory.
const COLD_KEY_BYTES_MAX: usize = 32 * 1024;

/// An offloaded value that must be written to disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffloadedValue {
    /// Its key.
    pub key: Bytes,
    /// The version. The cold store is indexed by key and version.
    pub version: Version,
    /// The value.
    pub value: Bytes,
}

/// A value from the cold store, in the form in which a table holds it.
pub(crate) enum LoadedValue {
    Bytes(Bytes),
    Collection(Collection),
}

impl LoadedValue {
    /// `kind` is `None` for a string.
    pub(crate) fn decode(kind: Option<CollectionType>, bytes: Bytes) -> Self {
        match kind.filter(|_| bytes.len() > PACKED_BYTES_MAX) {
            Some(kind) => Self::Collection(CollectionRef::packed(kind, &bytes).to_collection()),
            None => Self::Bytes(bytes),
        }
    }
}

/// The size of a value that is in memory.
fn loaded_bytes(live: PackedRef<'_>) -> usize {
    live.large_collection().map_or(live.value().len(), Collection::memory)
}

fn may_offload(live: PackedRef<'_>) -> bool {
    !live.is_cold()
        && (COLD_BYTES_MIN..=COLD_BYTES_MAX).contains(&loaded_bytes(live))
        && live.key().len() <= COLD_KEY_BYTES_MAX
        && live.last_sibling_expiry().is_none()
}

/// Returns true for one in [`ADMITTED_ONE_IN`] draws.
fn is_admitted(draw: u64, key_hash: u64) -> bool {
    // The multiplier is from SplitMix64. The upper half of a product is mixed better than the lower one.
    let mixed = (draw ^ key_hash).wrapping_mul(0xBF58_476D_1CE4_E5B9) >> 32;
    mixed.is_multiple_of(ADMITTED_ONE_IN)
}

/// Returns true if the operation does not need the key's current value.
pub fn is_blind(op: &Op) -> bool {
    match op.act {
        OpKind::Set { answer, .. } => answer != SetReply::Old,
        OpKind::Exists | OpKind::Touch | OpKind::Type | OpKind::Ttl { .. } | OpKind::Delete | OpKind::Strlen => true,
        OpKind::Item(ItemOpKind::Peek) => ItemOptions::split(&op.value).is_some_and(|(_, options)| options.bare),
        _ => false,
    }
}

impl Store {
    /// Returns true if any value may be offloaded.
    pub fn has_cold(&self) -> bool {
        self.cold.any
    }

    /// The version to fetch before reading `key`, or `None` if the value is in memory or absent.
    pub fn is_cold(&self, key: &[u8]) -> Option<Version> {
        self.stored(key).filter(|live| live.is_cold()).map(PackedRef::version)
    }

    /// Whether `key` has a value of this version, in memory or on disk. A tombstone does not count.
    pub(crate) fn holds_value(&self, key: &[u8], version: Version) -> bool {
        self.stored(key).is_some_and(|live| live.version() == version)
    }

    /// Length of the value of `key`, whether in memory or on disk.
    pub fn value_bytes(&self, key: &[u8]) -> usize {
        self.stored(key).map_or(0, PackedRef::value_bytes)
    }

    /// Length of the shortest prefix of `keys` whose values total at least `bytes`, or else the number of keys.
    pub fn fitting(&self, keys: &[Bytes], bytes: usize) -> usize {
        let mut total = 0;
        for (count, key) in keys.iter().enumerate() {
            if total >= bytes {
                return count;
            }
            total += self.value_bytes(key);
        }
        keys.len()
    }

    /// Offloads one batch of least recently used values, stopping at the memory limit. The caller must store them on
    /// disk. If offloading is disallowed or finds no candidate while well above the limit, later writes are refused.
    pub fn offload(&mut self, can_offload: bool) -> Vec<OffloadedValue> {
        if !self.data.deferred().is_empty() {
            // The journal still needs the values in memory.
            return Vec::new();
        }

        self.sync_memory_if_changed();
        let max = self.memory.offload_bytes_min();
        let was_full = std::mem::take(&mut self.cold.is_full);
        if self.policy.mode() != Eviction::Disk || self.memory.limit() == 0 || self.memory_bytes() <= max {
            return Vec::new();
        }

        self.memory.free(OFFLOAD_BATCH_MAX);
        let extra_searches = if can_offload && !was_full { SEARCHES_MAX } else { 0 };
        let offloaded = self.offload_down_to(max, can_offload, extra_searches);
        self.counters.add(Counter::Cooled, offloaded.len() as u64);
        offloaded
    }

    /// Offloads a batch while memory is above `max`. A search gives up after [`CANDIDATES_MAX`] ineligible entries in a
    /// row, and is repeated up to `extra_searches` times before the store counts as full.
    fn offload_down_to(&mut self, max: usize, can_offload: bool, mut extra_searches: usize) -> Vec<OffloadedValue> {
        let is_far_above = |store: &Self| store.memory_bytes() > max + max / OVERSHOOT_DIVISOR;
        let may_search = can_offload && (!self.cold.search_paused || is_far_above(self));
        let mut candidates_left = if may_search { CANDIDATES_MAX } else { 0 };
        let mut offloaded = Vec::new();
        let mut bytes = 0;

        while self.memory_bytes() > max && offloaded.len() < OFFLOAD_BATCH_MAX && bytes < OFFLOAD_BYTES_MAX {
            if candidates_left == 0 && extra_searches > 0 && is_far_above(self) {
                candidates_left = CANDIDATES_MAX;
                extra_searches -= 1;
            }
            let Some(oldest) = self.oldest().filter(|_| candidates_left > 0) else {
                self.cold.search_paused = true;
                self.cold.is_full = is_far_above(self);
                break;
            };

            candidates_left -= 1;
            if let Some(entry) = self.offload_one(oldest) {
                bytes += entry.value.len();
                candidates_left = CANDIDATES_MAX;
                offloaded.push(entry);
            }
        }
        offloaded
    }

    /// Replaces one value with a stub. An ineligible entry returns `None` and is touched, so that other entries are
    /// sampled first.
    fn offload_one(&mut self, EntryLocation { table, segment, slot }: EntryLocation) -> Option<OffloadedValue> {
        let live = self.data.tables[table].at((segment, slot))?;
        if !may_offload(live) {
            self.touch(table, (segment, slot));
            return None;
        }

        let value = match live.stored_value() {
            Value::Collection(collection) => collection.view().encode().into(),
            Value::Owned(bytes) => bytes.clone(),
            Value::Copied(bytes) | Value::Cold(bytes) => Bytes::copy_from_slice(bytes),
        };
        let offloaded = OffloadedValue { key: Bytes::copy_from_slice(live.key()), version: live.version(), value };

        let stub = stub_with(offloaded.value.len(), live.field_expiry());
        self.replace_value(&offloaded.key, offloaded.version, Value::Cold(&stub));
        Some(offloaded)
    }

    /// Restores a fetched value. Returns false and does nothing if the key has changed.
    pub fn load_value(&mut self, key: &[u8], version: Version, value: &Bytes) -> bool {
        if self.is_cold(key) != Some(version) {
            return false;
        }

        let decoded = LoadedValue::decode(self.stored_type(key), value.clone());
        self.load_decoded(key, version, &decoded)
    }

    /// Like [`Store::load_value`], for a value that another thread has decoded.
    pub(crate) fn load_decoded(&mut self, key: &[u8], version: Version, value: &LoadedValue) -> bool {
        if self.is_cold(key) != Some(version) {
            return false;
        }

        let value = match value {
            LoadedValue::Bytes(bytes) => Value::Owned(bytes),
            LoadedValue::Collection(collection) => Value::Collection(collection),
        };
        self.replace_value(key, version, value)
    }

    /// The type of the key's collection, whether in memory or on disk.
    pub(crate) fn stored_type(&self, key: &[u8]) -> Option<CollectionType> {
        self.stored(key)?.collection_type()
    }

    /// Drops a fetched value from memory again, unless it has changed, or `may_stay` is set and it is randomly
    /// admitted. The copy on disk remains.
    pub fn unload_value(&mut self, key: &[u8], version: Version, may_stay: bool) {
        // Golden-ratio steps ensure that no read pattern excludes a key permanently.
        self.cold.rng = self.cold.rng.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let (table, hashed) = self.find(key);
        let may_stay = may_stay && self.policy.mode() == Eviction::Disk;
        if may_stay && is_admitted(self.cold.rng, hashed.hash) {
            return;
        }

        let Some(live) = self.data.tables[table].peek(hashed) else { return };
        if live.version() != version || live.is_cold() {
            return;
        }
        // Loading a large collection costs far more than the command that needed it, so it is always admitted.
        if may_stay && live.large_collection().is_some() {
            return;
        }

        let stub = stub_with(loaded_bytes(live).min(COLD_BYTES_MAX), live.field_expiry());
        self.replace_value(key, version, Value::Cold(&stub));
    }

    /// Evicts a key whose value is missing from disk. Other replicas may restore it.
    pub fn evict_missing(&mut self, key: &[u8], version: Version) {
        if self.is_cold(key) == Some(version) {
            self.data.remove(self.write_of(Cause::Eviction, key));
        }
    }

    /// Swaps a value and its stub, preserving the entry's metadata.
    pub(in crate::storage) fn replace_value(&mut self, key: &[u8], version: Version, value: Value<'_>) -> bool {
        let (table, key) = self.find(key);
        let Some(live) = self.data.tables[table].peek(key) else { return false };
        let ContentBody::Live { deadline, marks, .. } = live.content().body else { return false };
        let was_hit = live.was_hit();
        debug_assert_eq!(live.version(), version, "a change of representation is not logged, so it keeps the version");

        self.cold.any |= matches!(value, Value::Cold(_));
        let body = ContentBody::Live { value, deadline, marks };
        let write = Write::new(Cause::Representation, table, key);
        let stamp_changed = self.data.insert(write, Content { version, body });

        self.count_use(stamp_changed);
        self.keep_hit(table, key, was_hit);
        true
    }
}
