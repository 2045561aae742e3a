//! A sparse bit array in one section. Each pair is a block of 64 bytes, under the big-endian number of its first bit.
//!
//! Setting many bits is logged as [`BITS_TAG`] plus the section, and a byte string with the differences between the
//! ascending bit numbers, as varints.

pub(crate) use super::blocks::BLOCK_BYTES;
use super::blocks::{BLOCK_BITS, Candidates, descend_together};
use super::editor::BITS_TAG;
use super::pair::{put_bytes, put_varint, take_varint};
use super::{Editor, SECTIONS_MAX, Section};

/// Fewer bits are logged as edits of their blocks, which release 0.4.0 can read.
const LISTED_BITS_MIN: usize = 16 * 1024;
/// The lookups that wait for memory together.
const LOOKUPS_AT_ONCE: usize = 16;

/// The key of a bit's block, the bit's byte in it, and its mask.
pub(crate) fn address(bit: u64) -> ([u8; 8], usize, u8) {
    ((bit - bit % BLOCK_BITS).to_be_bytes(), (bit % BLOCK_BITS / 8) as usize, 1 << (bit % 8))
}

pub(crate) fn to_block(stored: Option<&[u8]>) -> [u8; BLOCK_BYTES] {
    stored.and_then(|block| block.try_into().ok()).unwrap_or([0; BLOCK_BYTES])
}

#[inline]
fn is_set_in(block: Option<&[u8]>, bit: u64) -> bool {
    let (_, byte, mask) = address(bit);
    block.and_then(|block| block.get(byte)).is_some_and(|byte| byte & mask != 0)
}

pub(crate) fn is_set(blocks: Section<'_>, bit: u64) -> bool {
    match blocks.tree {
        Some(tree) => is_set_in(Candidates::of(tree, bit).block(bit), bit),
        None => is_set_in(blocks.value_of(&address(bit).0), bit),
    }
}

/// Moves the numbers for which bit `number >> shift` may be clear to the front, and returns how many they are.
pub(crate) fn keep_clear(blocks: Section<'_>, numbers: &mut [u64], shift: u32) -> usize {
    // With more numbers than blocks, it is faster to visit each block once.
    let Some(tree) = blocks.tree.filter(|_| numbers.len() < blocks.len()) else { return numbers.len() };
    let mut kept = 0;
    let mut found = [Candidates::default(); LOOKUPS_AT_ONCE];
    for start in (0..numbers.len()).step_by(LOOKUPS_AT_ONCE) {
        let mut trees = [tree; LOOKUPS_AT_ONCE];
        descend_together(&mut trees, &numbers[start..], shift);
        for ((found, tree), number) in found.iter_mut().zip(trees).zip(&numbers[start..]) {
            *found = Candidates::of(tree, number >> shift);
        }
        for (found, at) in found.iter().zip(start..numbers.len()) {
            let bit = numbers[at] >> shift;
            numbers[kept] = numbers[at];
            kept += usize::from(!is_set_in(found.block(bit), bit));
        }
    }
    kept
}

impl Editor<'_> {
    /// Sets the bits `numbers[n] >> shift`, which must ascend, and calls `on_change` with each number whose bit was clear.
    pub(crate) fn set_bits(&mut self, section: usize, numbers: &[u64], shift: u32, on_change: &mut dyn FnMut(u64)) {
        let mut log = self.log.take();
        let mut list = Vec::new();
        let mut previous = 0;
        let is_listed = log.is_some() && self.allows_format_7 && numbers.len() >= LISTED_BITS_MIN;

        for numbers in numbers.chunk_by(|a, b| (a >> shift) / BLOCK_BITS == (b >> shift) / BLOCK_BITS) {
            let first = numbers[0] >> shift;
            let mut block = [0; BLOCK_BYTES];
            let mut changed = 0..0;
            let mut set = |stored: &mut [u8]| {
                for number in numbers {
                    let (_, byte, mask) = address(number >> shift);
                    if stored[byte] & mask == 0 {
                        stored[byte] |= mask;
                        changed = if changed.is_empty() { byte } else { changed.start }..byte + 1;
                        on_change(*number);
                        if is_listed {
                            put_varint(&mut list, ((number >> shift) - previous) as usize);
                            previous = number >> shift;
                        }
                    }
                }
                block.copy_from_slice(stored);
            };

            let (key, ..) = address(first);
            let Some(index) = self.collection.change_block(section, first, &mut set) else {
                let mut copy = to_block(self.section(section).value_of(&key));
                set(&mut copy);
                self.log = log.take_if(|_| !is_listed);
                self.put(section, &key, &copy);
                log = log.or(self.log.take());
                continue;
            };

            self.changed |= !changed.is_empty();
            if let (Some(log), false) = (&mut log, is_listed || changed.is_empty()) {
                // The patch that `replace` would log.
                let kept = [key.len(), 0, 0, changed.start, BLOCK_BYTES - changed.end];
                put_varint(log, SECTIONS_MAX + section);
                put_varint(log, index);
                for len in kept {
                    put_varint(log, len);
                }
                put_bytes(log, &block[changed]);
            }
        }

        if let (Some(log), false) = (&mut log, list.is_empty()) {
            put_varint(log, BITS_TAG + section);
            put_bytes(log, &list);
            self.uses_format_7 = true;
        }
        self.log = log;
    }

    /// Sets the bits of a logged list.
    pub(super) fn apply_bits(&mut self, section: usize, mut list: &[u8]) -> Option<()> {
        let mut bits = Vec::new();
        let mut bit = 0_u64;
        while !list.is_empty() {
            bit = bit.checked_add(take_varint(&mut list)? as u64)?;
            bits.push(bit);
        }
        self.set_bits(section, &bits, 0, &mut |_| {});
        self.uses_format_7 = true;
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::types::collection::{Collection, CollectionRef, CollectionType};

    #[test]
    fn sparse_and_dense_bits_match_a_set_and_leave_clones_unchanged() {
        for (seed, blocks) in (0..).zip([3, 40, 1_500, 20_000, 1 << 30]) {
            let mut rng = SmallRng::seed_from_u64(seed);
            let mut expected = BTreeSet::new();
            let mut log = Vec::new();
            let mut bits = Collection::new(CollectionType::Bloom);
            let mut clone = None;
            for round in 0..400 {
                let mut numbers = Vec::from_iter((0..20).map(|_| rng.random_range(0..blocks * BLOCK_BITS)));
                numbers.extend(expected.range(numbers[0]..).next());
                assert!(numbers.iter().all(|bit| is_set(bits.view().section(1), *bit) == expected.contains(bit)));
                let new = &BTreeSet::from_iter(numbers.iter().copied()) - &expected;
                let mut changed = BTreeSet::new();
                let count = keep_clear(bits.view().section(1), &mut numbers, 0);
                numbers[..count].sort_unstable();
                bits.edit(Some(&mut log)).set_bits(1, &numbers[..count], 0, &mut |bit| assert!(changed.insert(bit)));
                assert_eq!(changed, new, "seed {seed}");
                expected.extend(new);
                if round == 200 {
                    clone = Some((bits.clone(), bits.view().encode()));
                }
            }
            let mut replica = Collection::new(CollectionType::Bloom);
            let encoded = bits.view().encode();
            replica.apply_encoded(&log).unwrap();
            assert!(replica.view().encode() == encoded, "seed {seed}");
            assert_eq!(bits.view().checksum(), CollectionRef::packed(CollectionType::Bloom, &encoded).checksum());
            assert!(clone.is_some_and(|(clone, before)| clone.view().encode() == before), "seed {seed}");
        }
    }
}
