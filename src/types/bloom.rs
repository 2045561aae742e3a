//! The layout of a scalable Bloom filter: a chain of filters, of which the last takes the new items. See ADR 0047.
//!
//! | Section | Key | Value |
//! | --- | --- | --- |
//! | 0 | The options and the expansion; then each [`Filter`] | empty |
//! | 1 | The number of a block's first bit, as eight big-endian bytes | The block, unless it is all zeros |
//!
//! The filters' bits are numbered consecutively. Sizes, bits and the hash function are those of RedisBloom, so filters
//! move between it and Trellis unchanged. An item sets the bits `(a + i * b) % bits`, where `a` is its MurmurHash64A
//! with the seed [`SEED`], and `b` that with the seed `a`.

use std::f64::consts::LN_2;

use smallvec::SmallVec;

use super::collection::bits::{BLOCK_BYTES, address, is_set, keep_clear, to_block};
use super::collection::pair::prefix;
use super::collection::{CollectionRef, Editor, SECTIONS_MAX};
use super::murmur::murmur_hash_64a;

const HEADER: usize = 0;
const BLOCKS: usize = 1;
/// The memory of a block and its key.
pub(crate) const BLOCK_MEMORY: usize = 96;
const SEED: u64 = 0xc6a4_a793_5bd1_e995;

/// The bits of the options. Trellis always uses exact sizes and the 64-bit hash.
const EXACT_SIZE: u32 = 1;
const HASH_64: u32 = 4;
const NO_SCALING: u32 = 8;
const OPTIONS_END: u32 = 16;

/// Each further filter halves the error rate, so their rates add up to the requested one.
const TIGHTENING: f64 = 0.5;
/// The smallest error rates need about 1,075 hashes, and are reached after as many filters.
const COUNT_MAX: usize = 1_100;
const BYTES_MAX: u64 = 1 << 44;
const FILTER_BYTES: usize = 53;
/// The bits that are sorted and set together. The item's index fills the low bits of each one's number.
const SORTED_BITS_MAX: usize = 2 << 20;
const INDEX_BITS: u32 = u64::BITS - (8 * BYTES_MAX).ilog2();

pub(crate) const BAD_DATA: &str = "ERR received bad data";
pub(crate) const OTHER_HASH: &str = "ERR the filter uses another hash function than 64-bit MurmurHash64A";

/// One filter of a chain.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Filter {
    pub(crate) bytes: u64,
    pub(crate) items: u64,
    pub(crate) error_rate: f64,
    pub(crate) bits_per_item: f64,
    pub(crate) hashes: u32,
    pub(crate) capacity: u64,
    /// If it is not 0, only 2 to this power of the bits are used. Old releases of RedisBloom made such filters.
    pub(crate) bits_log2: u8,
}

impl Filter {
    fn new(capacity: u64, error_rate: f64) -> Self {
        // RedisBloom's rounding of the square of ln 2.
        let bits_per_item = -error_rate.ln() / 0.480_453_013_918_201;
        let bytes = ((capacity as f64 * bits_per_item) as u64).max(1).div_ceil(64) * 8;
        let hashes = (LN_2 * bits_per_item).ceil() as u32;
        Self { bytes, items: 0, error_rate, bits_per_item, hashes, capacity, bits_log2: 0 }
    }

    /// The form in `BF.SCANDUMP`, with little-endian numbers.
    fn encode(&self) -> [u8; FILTER_BYTES] {
        let mut out = [0; FILTER_BYTES];
        let words = [self.bytes, self.bytes * 8, self.items, self.error_rate.to_bits(), self.bits_per_item.to_bits()];
        out[..40].copy_from_slice(words.map(u64::to_le_bytes).as_flattened());
        out[40..44].copy_from_slice(&self.hashes.to_le_bytes());
        out[44..52].copy_from_slice(&self.capacity.to_le_bytes());
        out[52] = self.bits_log2;
        out
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let word = |at: usize| bytes.get(at..)?.first_chunk().map(|word| u64::from_le_bytes(*word));
        Some(Self {
            bytes: word(0).filter(|len| len.checked_mul(8) == word(8))?,
            items: word(16)?,
            error_rate: f64::from_bits(word(24)?),
            bits_per_item: f64::from_bits(word(32)?),
            hashes: word(40)? as u32,
            capacity: word(44)?,
            bits_log2: *bytes.get(52).filter(|_| bytes.len() == FILTER_BYTES)?,
        })
    }

    fn is_valid(&self) -> bool {
        (1..=BYTES_MAX).contains(&self.bytes)
            && self.error_rate > 0.0
            && self.error_rate < 1.0
            && (1..=COUNT_MAX).contains(&(self.hashes as usize))
            && self.items.max(self.capacity) <= 8 * BYTES_MAX
            && self.capacity > 0
            && u32::from(self.bits_log2) <= (self.bytes * 8).ilog2()
    }

    /// The numbers of an item's bits, given that of the filter's first byte.
    fn bits(&self, start: u64, [a, b]: [u64; 2]) -> impl Iterator<Item = u64> + use<> {
        let modulus = if self.bits_log2 > 0 { 1 << self.bits_log2 } else { self.bytes * 8 };
        (0..u64::from(self.hashes)).map(move |i| start * 8 + a.wrapping_add(i.wrapping_mul(b)) % modulus)
    }
}

fn hash(item: &[u8]) -> [u64; 2] {
    let a = murmur_hash_64a(item, SEED);
    [a, murmur_hash_64a(item, a)]
}

/// Returns true if one of the first filters of a chain, which have `end` bytes together, has an item's bits.
fn has_bits(filters: &[Filter], mut end: u64, collection: CollectionRef<'_>, hash: [u64; 2]) -> bool {
    let blocks = collection.section(BLOCKS);
    filters.iter().rev().any(|filter| {
        end -= filter.bytes;
        filter.bits(end, hash).all(|bit| is_set(blocks, bit))
    })
}

/// The header of a Bloom filter.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Chain {
    pub(crate) options: u32,
    pub(crate) expansion: u32,
    pub(crate) filters: SmallVec<[Filter; 4]>,
}

impl Chain {
    pub(crate) fn new(capacity: u64, error_rate: f64, expansion: u32, scales: bool) -> Result<Self, &'static str> {
        let filter = Filter::new(capacity, if scales { error_rate * TIGHTENING } else { error_rate });
        let options = EXACT_SIZE | HASH_64 | if scales { 0 } else { NO_SCALING };
        let chain = Self { options, expansion, filters: [filter].into_iter().collect() };
        chain.check().map(|()| chain).map_err(|_| "ERR could not create filter")
    }

    /// Returns `None` for an absent key.
    pub(crate) fn of(collection: CollectionRef<'_>) -> Option<Self> {
        let mut pairs = collection.section(HEADER).iter();
        let mut chain = Self::from_settings(pairs.next()?.key.try_into().ok()?);
        for pair in pairs {
            chain.filters.push(Filter::decode(pair.key)?);
        }
        Some(chain)
    }

    fn from_settings(bytes: [u8; 8]) -> Self {
        let both = u64::from_le_bytes(bytes);
        Self { options: both as u32, expansion: (both >> 32) as u32, filters: SmallVec::new() }
    }

    fn settings(&self) -> [u8; 8] {
        (u64::from(self.expansion) << 32 | u64::from(self.options)).to_le_bytes()
    }

    /// Writes what differs from the stored header.
    pub(crate) fn store(&self, editor: &mut Editor<'_>) {
        let mut set = |index: usize, bytes: &[u8]| {
            if editor.section(HEADER).get(index).is_none_or(|pair| pair.key != bytes) {
                editor.replace(HEADER, index, bytes, b"");
            }
        };
        set(0, &self.settings());
        for (filter, index) in self.filters.iter().zip(1..) {
            set(index, &filter.encode());
        }
    }

    /// The first chunk of `BF.SCANDUMP`.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = self.items().to_le_bytes().to_vec();
        out.extend_from_slice(&(self.filters.len() as u32).to_le_bytes());
        out.extend_from_slice(&self.settings());
        for filter in &self.filters {
            out.extend_from_slice(&filter.encode());
        }
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        let mut chain = Self::from_settings(*bytes.get(12..).and_then(<[u8]>::first_chunk).ok_or(BAD_DATA)?);
        for filter in bytes[20..].chunks(FILTER_BYTES).take(COUNT_MAX + 1) {
            chain.filters.push(Filter::decode(filter).ok_or(BAD_DATA)?);
        }
        chain.check()?;
        if chain.encode() == bytes { Ok(chain) } else { Err(BAD_DATA) }
    }

    pub(crate) fn check(&self) -> Result<(), &'static str> {
        let is_valid = (1..=COUNT_MAX).contains(&self.filters.len())
            && self.filters.iter().all(Filter::is_valid)
            && self.bytes() <= BYTES_MAX
            && self.options < OPTIONS_END;
        match (is_valid, self.options & HASH_64) {
            (false, _) => Err(BAD_DATA),
            (true, 0) => Err(OTHER_HASH),
            (true, _) => Ok(()),
        }
    }

    pub(crate) fn scales(&self) -> bool {
        self.options & NO_SCALING == 0
    }

    pub(crate) fn items(&self) -> u64 {
        self.filters.iter().map(|filter| filter.items).sum()
    }

    /// The size of all bits.
    pub(crate) fn bytes(&self) -> u64 {
        self.filters.iter().map(|filter| filter.bytes).sum()
    }

    /// The number of bytes from an offset to the end of its filter, unless it is past the last.
    pub(crate) fn bytes_left(&self, offset: u64) -> Option<u64> {
        let mut end = 0;
        self.filters.iter().find_map(|filter| {
            end += filter.bytes;
            end.checked_sub(offset).filter(|left| *left > 0)
        })
    }

    pub(crate) fn contains(&self, collection: CollectionRef<'_>, item: &[u8]) -> bool {
        has_bits(&self.filters, self.bytes(), collection, hash(item))
    }

    pub(crate) fn last(&self) -> Filter {
        self.filters[self.filters.len() - 1]
    }

    /// Appends an empty filter.
    pub(crate) fn grow(&mut self) -> Result<(), &'static str> {
        if !self.scales() {
            return Err("ERR non scaling filter is full");
        }
        let capacity = self.last().capacity.saturating_mul(self.expansion.into());
        self.filters.push(Filter::new(capacity, self.last().error_rate * TIGHTENING));
        if self.check().is_err() {
            self.filters.pop();
            return Err("ERR problem inserting into filter");
        }
        Ok(())
    }

    /// Adds items until an error, and reports for each whether it seemed to be absent. The caller must [`Self::store`]
    /// the header afterwards.
    pub(crate) fn add(
        &mut self,
        editor: &mut Editor<'_>,
        mut items: &[&[u8]],
        report: &mut dyn FnMut(bool),
    ) -> Result<(), &'static str> {
        while let [first, rest @ ..] = items {
            let last = self.last();
            let count_max = (SORTED_BITS_MAX / last.hashes as usize).min(1 << INDEX_BITS).min(items.len());
            match last.capacity.saturating_sub(last.items).min(count_max as u64) as usize {
                0 if self.contains(editor.view(), first) => {
                    report(false);
                    items = rest;
                }
                0 => self.grow()?,
                count => {
                    self.add_to_last(editor, &items[..count], report);
                    items = &items[count..];
                }
            }
        }
        Ok(())
    }

    /// Sets the bits in order, which visits each block once. An item is new if it is the first to set one of them.
    fn add_to_last(&mut self, editor: &mut Editor<'_>, items: &[&[u8]], report: &mut dyn FnMut(bool)) {
        let start = self.bytes() - self.last().bytes;
        let (last, earlier) = self.filters.split_last_mut().expect("a chain has a filter");
        let mut numbers = SmallVec::<[u64; 32]>::new();
        for (hash, index) in items.iter().map(|item| hash(item)).zip(0..) {
            if !has_bits(earlier, start, editor.view(), hash) {
                numbers.extend(last.bits(start, hash).map(|bit| bit << INDEX_BITS | index));
            }
        }
        let count = keep_clear(editor.section(BLOCKS), &mut numbers, INDEX_BITS);
        numbers.truncate(count);
        numbers.sort_unstable();
        let mut are_new = SmallVec::<[bool; 16]>::from_elem(false, items.len());
        editor
            .set_bits(BLOCKS, &numbers, INDEX_BITS, &mut |number| are_new[number as usize % (1 << INDEX_BITS)] = true);
        for is_new in are_new {
            last.items += u64::from(is_new);
            report(is_new);
        }
    }
}

/// Reads the bytes from an offset.
pub(crate) fn read(collection: CollectionRef<'_>, offset: u64, len: usize) -> Vec<u8> {
    let blocks = collection.section(BLOCKS);
    let (first, skipped, _) = address(offset * 8);
    let mut out = vec![0; (skipped + len).next_multiple_of(BLOCK_BYTES)];
    for pair in blocks.range(blocks.search(&first).0..blocks.len()) {
        let start = ((prefix(pair.key) - prefix(&first)) / 8) as usize;
        let Some(block) = out.get_mut(start..start + BLOCK_BYTES) else { break };
        block.copy_from_slice(&to_block(Some(pair.value)));
    }
    out.drain(..skipped);
    out.truncate(len);
    out
}

/// Overwrites the bytes from an offset.
pub(crate) fn write(editor: &mut Editor<'_>, mut offset: u64, mut bytes: &[u8]) {
    while !bytes.is_empty() {
        let (key, start, _) = address(offset * 8);
        let mut block = to_block(editor.section(BLOCKS).value_of(&key));
        let len = bytes.len().min(BLOCK_BYTES - start);
        block[start..start + len].copy_from_slice(&bytes[..len]);
        if block == [0; BLOCK_BYTES] {
            editor.delete(BLOCKS, &key)
        } else {
            editor.put(BLOCKS, &key, &block)
        };
        offset += len as u64;
        bytes = &bytes[len..];
    }
}

/// Checks a filter from an untrusted source.
pub(crate) fn is_valid(collection: CollectionRef<'_>) -> bool {
    let Some(chain) = Chain::of(collection).filter(|chain| chain.check().is_ok()) else { return false };
    let mut next = 0;
    for pair in collection.section(BLOCKS).iter() {
        let bit = prefix(pair.key);
        if pair.key != address(bit).0 || !(next..chain.bytes() * 8).contains(&bit) || pair.value.len() != BLOCK_BYTES {
            return false;
        }
        next = bit + 1;
    }
    (BLOCKS + 1..SECTIONS_MAX).all(|section| collection.section(section).is_empty())
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::types::collection::{Collection, CollectionType};

    fn filled(mut chain: Chain, items: &[String]) -> (Chain, Collection) {
        let mut collection = Collection::new(CollectionType::Bloom);
        for item in items {
            chain.add(&mut collection.edit(None), &[item.as_bytes()], &mut |_| {}).unwrap();
        }
        chain.store(&mut collection.edit(None));
        (chain, collection)
    }

    /// The expected bytes are the replies of `BF.SCANDUMP` in RedisBloom 8.8.0.
    #[test]
    fn bits_and_header_are_those_of_redisbloom() {
        let items = ["", "a", "a longer item, \u{e9}"].map(String::from);
        let (chain, collection) = filled(Chain::new(10, 0.01, 2, true).unwrap(), &items);
        assert_eq!(
            hex::encode(chain.encode()),
            "03000000000000000100000005000000020000001000000000000000800000000000000003000000000000007b14ae47e17a743f\
            e9862fb2350e2640080000000a0000000000000000"
        );
        assert_eq!(hex::encode(read(collection.view(), 0, chain.bytes() as usize)), "0204800b001020201c40028000600110");
    }

    #[test]
    fn a_copy_in_chunks_has_every_item_and_the_requested_error_rate() {
        for seed in 0..4 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let items: Vec<_> = (0..3_000).map(|n| format!("{seed}:{n}")).collect();
            let chain = Chain::new(rng.random_range(50..4_000), 0.02, rng.random_range(2..5), true).unwrap();
            let (chain, original) = filled(chain, &items);
            let mut copy = Collection::new(CollectionType::Bloom);
            let mut offset = 0;
            Chain::decode(&chain.encode()).unwrap().store(&mut copy.edit(None));
            while let Some(left) = chain.bytes_left(offset) {
                let len = rng.random_range(1..200).min(left);
                write(&mut copy.edit(None), offset, &read(original.view(), offset, len as usize));
                offset += len;
            }
            assert!(is_valid(copy.view()) && copy.view().checksum() == original.view().checksum(), "seed {seed}");
            assert!(items.iter().all(|item| chain.contains(copy.view(), item.as_bytes())), "seed {seed}");
            let false_positives = (0..20_000_u32).filter(|n| chain.contains(copy.view(), &n.to_le_bytes())).count();
            assert!(false_positives <= 480, "seed {seed}: {false_positives}");
        }
    }

    #[test]
    fn a_batch_has_the_results_of_single_items_and_its_log_repeats_it() {
        for seed in 0..4 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let items: Vec<_> = (0..6_000).map(|_| rng.random_range(0..5_000).to_string()).collect();
            let mut chain = Chain::new(rng.random_range(2_500..3_000), 0.01, 2, true).unwrap();
            let mut single = Collection::new(CollectionType::Bloom);
            let mut expected = Vec::new();
            let mut batched = single.clone();
            let mut replica = single.clone();
            let mut single_chain = chain.clone();
            for item in &items {
                expected.push(!single_chain.contains(single.view(), item.as_bytes()));
                single_chain.add(&mut single.edit(None), &[item.as_bytes()], &mut |_| {}).unwrap();
            }
            let mut log = Vec::new();
            let mut results = Vec::new();
            let mut editor = batched.edit(Some(&mut log));
            editor.allows_format_7 = seed % 2 == 0;
            let items: Vec<_> = items.iter().map(String::as_bytes).collect();
            chain.add(&mut editor, &items, &mut |is_new| results.push(is_new)).unwrap();
            assert_eq!(editor.uses_format_7, editor.allows_format_7, "seed {seed}");
            drop(editor);
            replica.apply_encoded(&log).unwrap();
            assert!(results == expected && chain == single_chain && chain.filters.len() == 2, "seed {seed}");
            assert!([batched, replica].iter().all(|it| it.view().encode() == single.view().encode()), "seed {seed}");
        }
    }

    #[test]
    fn a_header_with_another_hash_or_absurd_sizes_is_refused() {
        let chain = Chain::new(100, 0.01, 2, true).unwrap();
        assert_eq!(Chain::decode(&Chain { options: EXACT_SIZE, ..chain.clone() }.encode()), Err(OTHER_HASH));
        let header = chain.encode();
        for at in [0, 8, 15, 20, 27, 28, 63, 72] {
            let mut damaged = header.clone();
            damaged[at] ^= 0x80;
            assert_eq!(Chain::decode(&damaged), Err(BAD_DATA), "byte {at}");
        }
        assert!((0..header.len()).all(|len| Chain::decode(&header[..len]).is_err()));
    }
}
