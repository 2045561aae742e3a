//! Values that leave memory and stay on disk: their keys, versions and deadlines stay, with a stub in the place of the value. Never touches a file. Tested in
//! `tests/cold.rs`.
//!
//! Whoever needs the value of such a key has it fetched first ([`Store::is_cold`], [`Store::warm`]). Most are let go again after that: one read in
//! [`ADMITTED_ONE_IN`] brings a value back to stay, so that what is read often stays, what is read once does not, and little is written anew ("q-LRU":
//! Garetto, Leonardi and Martina, "A Unified Approach to the Performance Analysis of Caching Systems", 2016).

use bytes::Bytes;

use super::eviction::Place;
use super::packed::{ContentBody, PackedRef, Value};
use super::store::Store;
use crate::base::counters::Counter;
use crate::base::eviction::Eviction;
use crate::base::hlc::Version;
use crate::base::item::{ItemAct, ItemTerms};
use crate::base::op::{Act, Op, SetAnswer};

/// Shorter values stay: their stubs would free too little.
const COLD_BYTES_MIN: usize = 64;
/// See the file's head.
const ADMITTED_ONE_IN: u64 = 4;
/// Old entries that are looked at for one whose value can leave: many are cold already, or short.
const LOOKED_MAX: usize = 256;
/// Further searches of that length before writes are first refused: long runs of stubs occur by chance.
const SEARCHES_MAX: usize = 32;
/// Values that leave at once, and their bytes unless one alone has more: some hundred microseconds. What is still too much leaves next time.
const COOLED_MAX: usize = 200;
const COOLED_BYTES_MAX: usize = 1024 * 1024;
/// Writes are refused when this part of the budget is used above it and nothing was found that could leave.
const ABOVE_PART: usize = 16;
/// Longer keys keep their values in memory: the disk's store takes no longer ones.
const COLD_KEY_BYTES_MAX: usize = 32 * 1024;

/// A value on its way to the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cooled {
    /// Its key.
    pub key: Bytes,
    /// The version it belongs to: there it is found by both.
    pub version: Version,
    /// The value.
    pub value: Bytes,
}

/// What a store knows of its cold values besides their stubs.
#[derive(Debug, Default)]
pub(super) struct Cold {
    /// There may be some.
    pub(super) any: bool,
    /// It is too much, and nothing was found that could leave.
    pub(super) is_full: bool,
    /// Nothing was found lately: the next turn looks again.
    pub(super) rests: bool,
    lot: u64,
}

/// What stands for a value of so many bytes.
pub(super) fn stub(bytes: usize) -> [u8; 4] {
    u32::try_from(bytes).expect("values are bounded").to_le_bytes()
}

/// Bytes of the value that a stub stands for.
pub(super) fn stubbed(stub: &[u8]) -> u32 {
    stub.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes))
}

/// Whether an operation gets on without the value that its key holds.
pub fn is_blind(op: &Op) -> bool {
    match op.act {
        Act::Set { answer, .. } => answer != SetAnswer::Old,
        Act::Exists | Act::Touch | Act::Type | Act::Ttl { .. } | Act::Delete | Act::Strlen => true,
        Act::Item(ItemAct::Peek) => ItemTerms::split(&op.value).is_some_and(|(_, terms)| terms.bare),
        _ => false,
    }
}

impl Store {
    /// Whether any value may be on disk alone: without that there is nothing to fetch.
    pub fn has_cold(&self) -> bool {
        self.cold.any
    }

    /// The version of the value that has to be fetched before anybody reads what `key` holds; `None` if it is here, or there is none.
    pub fn is_cold(&self, key: &[u8]) -> Option<Version> {
        let (table, key) = self.find(key);
        self.tables[table].peek(key).filter(|live| live.is_cold()).map(PackedRef::version)
    }

    /// Whether `key` has a value of this version, in memory or on disk. A tombstone does not count.
    pub(crate) fn holds_value(&self, key: &[u8], version: Version) -> bool {
        let (table, key) = self.find(key);
        self.tables[table].peek(key).is_some_and(|live| live.version() == version)
    }

    /// Bytes of the value of `key`, wherever it is.
    pub fn value_bytes(&self, key: &[u8]) -> usize {
        let (table, key) = self.find(key);
        self.tables[table].peek(key).map_or(0, PackedRef::value_bytes)
    }

    /// How many of these keys, in their order, it takes for values of `bytes` together: one at least.
    pub fn fitting(&self, keys: &[Bytes], bytes: usize) -> usize {
        let mut before = 0;
        let fits = |key: &&Bytes| {
            before < bytes && {
                before += self.value_bytes(key);
                true
            }
        };
        keys.iter().take_while(fits).count()
    }

    /// Takes values out of memory until the budget holds, or enough for once, those used least recently first. They are the caller's to keep. If they may not leave, or
    /// none is found that could, writes are refused.
    pub fn cool(&mut self, may_leave: bool) -> Vec<Cooled> {
        debug_assert!(!self.owes_values(), "values that are to be noted leave after that");
        let (max, mut cooled, mut bytes) = (self.config.memory_bytes_max, Vec::new(), 0);
        let was_full = std::mem::take(&mut self.cold.is_full);
        let mut searches = if may_leave && !was_full { SEARCHES_MAX } else { 0 };
        if self.config.eviction != Eviction::Disk || max == 0 || self.memory_bytes() <= max {
            return cooled;
        }
        self.free_slice(COOLED_MAX);
        let is_far_above = |store: &Self| store.memory_bytes() > max + max / ABOVE_PART;
        let mut looked = if may_leave && (!self.cold.rests || is_far_above(self)) { 0 } else { LOOKED_MAX };
        while self.memory_bytes() > max && cooled.len() < COOLED_MAX && bytes < COOLED_BYTES_MAX {
            if looked == LOOKED_MAX && searches > 0 && is_far_above(self) {
                (looked, searches) = (0, searches - 1);
            }
            let Some(oldest) = self.oldest().filter(|_| looked < LOOKED_MAX) else {
                self.cold.rests = true;
                self.cold.is_full = is_far_above(self);
                break;
            };
            looked += 1;
            if let Some(one) = self.cool_one(oldest) {
                bytes += one.value.len();
                looked = 0;
                cooled.push(one);
            }
        }
        self.counters.add(Counter::Cooled, cooled.len() as u64);
        cooled
    }

    /// Puts a stub in the place of one value. `None` if it can't leave: it counts as used then, so that others are looked at before it comes up again.
    fn cool_one(&mut self, Place { table, segment, slot }: Place) -> Option<Cooled> {
        let live = self.tables[table].at((segment, slot))?;
        if live.is_cold() || live.value().len() < COLD_BYTES_MIN || live.key().len() > COLD_KEY_BYTES_MAX {
            let again = self.uses.again();
            let news = self.tables[table].touch((segment, slot), again);
            self.count_use(news);
            return None;
        }
        let value = live.shared().cloned().unwrap_or_else(|| Bytes::copy_from_slice(live.value()));
        let cooled = Cooled { key: Bytes::copy_from_slice(live.key()), version: live.version(), value };
        self.replace_value(&cooled.key, cooled.version, Value::Cold(&stub(cooled.value.len())));
        Some(cooled)
    }

    /// Puts a value back that was fetched. False if the key has changed meanwhile, which does no harm.
    pub fn warm(&mut self, key: &[u8], version: Version, value: &Bytes) -> bool {
        self.is_cold(key) == Some(version) && self.replace_value(key, version, Value::Owned(value))
    }

    /// Lets a value go again that was fetched, unless it `may_stay` and is drawn to, or has changed. The disk still has it.
    pub fn chill(&mut self, key: &[u8], version: Version, may_stay: bool) {
        // Steps of the golden ratio: no pattern of reads keeps one key out for good.
        self.cold.lot = self.cold.lot.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let (table, found) = self.find(key);
        let stays = may_stay && self.config.eviction == Eviction::Disk;
        if stays && (self.cold.lot ^ found.hash).wrapping_mul(0xBF58_476D_1CE4_E5B9) >> 32 & (ADMITTED_ONE_IN - 1) == 0
        {
            return;
        }
        let same = self.tables[table].peek(found).filter(|live| live.version() == version && !live.is_cold());
        if let Some(bytes) = same.map(|live| live.value().len()) {
            self.replace_value(key, version, Value::Cold(&stub(bytes)));
        }
    }

    /// The disk does not have a value that it should: here the key holds nothing then, as if it had been evicted, and other replicas may bring it back.
    pub fn lose(&mut self, key: &[u8], version: Version) {
        let (table, found) = self.find(key);
        if self.is_cold(key) == Some(version)
            && let Some(at) = self.tables[table].locate(found)
        {
            self.journal.evicted(key, version);
            self.tables[table].evict(at, &mut self.tally, |_| {});
        }
    }

    /// Changes how the value of a version is held, and nothing else.
    fn replace_value(&mut self, key: &[u8], version: Version, value: Value<'_>) -> bool {
        let (table, key) = self.find(key);
        let Some(live) = self.tables[table].peek(key) else { return false };
        let ContentBody::Live { deadline, marks, .. } = live.content().body else { return false };
        let was_hit = live.was_hit();
        self.cold.any |= matches!(value, Value::Cold(_));
        let body = ContentBody::Live { value, deadline, marks };
        let put = self.tables[table].put(key, self.uses.again(), body, |_| version, &mut self.tally);
        self.count_use(put.news);
        if let Some(at) = self.tables[table].locate(key).filter(|_| was_hit) {
            self.tables[table].note_hit(at);
        }
        true
    }
}
