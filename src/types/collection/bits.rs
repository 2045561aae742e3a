//! A sparse bit array in one section. Each pair is a block of 64 bytes, under the big-endian number of its first bit.
//!
//! Setting many bits is logged as [`BITS_TAG`] plus the section, and a byte string with the differences between the
//! ascending bit numbers, as varints.

use super::editor::BITS_TAG;
use super::pair::{put_bytes, put_varint, take_varint};
use super::{Editor, SECTIONS_MAX, Section};

pub(crate) const BLOCK_BYTES: usize = 64;
const BLOCK_BITS: u64 = 8 * BLOCK_BYTES as u64;
/// Fewer bits are logged as edits of their blocks, which release 0.4.0 can read.
const LISTED_BITS_MIN: usize = 16 * 1024;

/// The key of a bit's block, the bit's byte in it, and its mask.
pub(crate) fn address(bit: u64) -> ([u8; 8], usize, u8) {
    ((bit - bit % BLOCK_BITS).to_be_bytes(), (bit % BLOCK_BITS / 8) as usize, 1 << (bit % 8))
}

pub(crate) fn to_block(stored: Option<&[u8]>) -> [u8; BLOCK_BYTES] {
    stored.and_then(|block| block.try_into().ok()).unwrap_or([0; BLOCK_BYTES])
}

#[inline]
pub(crate) fn is_set(blocks: Section<'_>, bit: u64) -> bool {
    let (key, byte, mask) = address(bit);
    blocks.value_of(&key).and_then(|block| block.get(byte)).is_some_and(|byte| byte & mask != 0)
}

impl Editor<'_> {
    /// Sets the bits `numbers[n] >> shift`, which must ascend, and calls `on_change` with each number whose bit was clear.
    pub(crate) fn set_bits(&mut self, section: usize, numbers: &[u64], shift: u32, on_change: &mut dyn FnMut(u64)) {
        let (mut log, mut list, mut previous) = (self.log.take(), Vec::new(), 0);
        let is_listed = log.is_some() && self.allows_format_7 && numbers.len() >= LISTED_BITS_MIN;
        for numbers in numbers.chunk_by(|a, b| (a >> shift) / BLOCK_BITS == (b >> shift) / BLOCK_BITS) {
            let (key, ..) = address(numbers[0] >> shift);
            // This search is faster than one for an edit, which has to count the blocks before the key.
            if numbers.len() == 1 && is_set(self.section(section), numbers[0] >> shift) {
                continue;
            }
            let (position, stored) = self.section(section).locate(&key);
            let (mut block, is_new, mut changed) = (to_block(stored), stored.is_none(), 0..0);
            for number in numbers {
                let (_, byte, mask) = address(number >> shift);
                if block[byte] & mask == 0 {
                    block[byte] |= mask;
                    changed = if changed.is_empty() { byte } else { changed.start }..byte + 1;
                    on_change(*number);
                    if is_listed {
                        put_varint(&mut list, ((number >> shift) - previous) as usize);
                        previous = number >> shift;
                    }
                }
            }
            if is_new {
                if !is_listed {
                    self.log = log.take();
                }
                self.insert(section, position, &key, &block);
                log = log.or(self.log.take());
            } else if !changed.is_empty() {
                self.replace(section, position, &key, &block);
                if let (Some(log), false) = (&mut log, is_listed) {
                    // The patch that `replace` would log, without a second search.
                    let kept = [key.len(), 0, 0, changed.start, BLOCK_BYTES - changed.end];
                    [SECTIONS_MAX + section, position.index].into_iter().chain(kept).for_each(|it| put_varint(log, it));
                    put_bytes(log, &block[changed]);
                }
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
        let (mut bits, mut bit) = (Vec::new(), 0_u64);
        while !list.is_empty() {
            bit = bit.checked_add(take_varint(&mut list)? as u64)?;
            bits.push(bit);
        }
        self.set_bits(section, &bits, 0, &mut |_| {});
        self.uses_format_7 = true;
        Some(())
    }
}
