//! Finds and changes the blocks of a bit array in its tree. Their keys are evenly spaced and their pairs have one size,
//! so a block's place in a leaf is computed instead of searched for, and an edit moves nothing.

use std::sync::Arc;

use super::pair;
use super::tree::{Node, Tree};
use super::{Collection, Content};
use crate::base::prefetch::prefetch;

pub(crate) const BLOCK_BYTES: usize = 64;
pub(super) const BLOCK_BITS: u64 = 8 * BLOCK_BYTES as u64;
/// A pair has the key's length, the key, the block's length and the block.
const KEY: std::ops::Range<usize> = 1..9;
const BLOCK_START: usize = KEY.end + 1;
const PAIR_BYTES: usize = BLOCK_START + BLOCK_BYTES;

/// The child in which a bit belongs.
#[inline]
fn child_for(children: &[Tree], bit: u64) -> usize {
    children.partition_point(|child| child.prefix <= bit).saturating_sub(1)
}

/// Moves each tree towards the leaf of the bit `number >> shift`, a level at a time, so that the cache misses overlap.
#[inline]
pub(super) fn descend_together(trees: &mut [&Tree], numbers: &[u64], shift: u32) {
    while let Some(Tree { node: Node::Branch(_), .. }) = trees.first().filter(|_| !numbers.is_empty()) {
        for (tree, number) in trees.iter_mut().zip(numbers) {
            if let Node::Branch(children) = &tree.node {
                *tree = &children[child_for(children, number >> shift)];
            }
        }
    }
}

/// The pairs of a leaf, up to the last one that may be a bit's block.
#[derive(Clone, Copy, Default)]
pub(super) struct Candidates<'a>(&'a [u8]);

impl<'a> Candidates<'a> {
    #[inline]
    fn in_leaf(pairs: &'a [u8], first_bit: u64, bit: u64) -> Self {
        let count = (bit.saturating_sub(first_bit) / BLOCK_BITS + 1).min((pairs.len() / PAIR_BYTES) as u64);
        Self(&pairs[..count as usize * PAIR_BYTES])
    }

    /// Descends to a bit's leaf, and prefetches its likely block.
    #[inline]
    pub(super) fn of(mut tree: &'a Tree, bit: u64) -> Self {
        loop {
            match &tree.node {
                Node::Branch(children) => tree = &children[child_for(children, bit)],
                Node::Leaf(leaf) => {
                    let found = Self::in_leaf(leaf.pairs(), tree.prefix, bit);
                    let last = found.0.as_ptr_range().end.wrapping_sub(PAIR_BYTES);
                    prefetch(last);
                    prefetch(last.wrapping_add(BLOCK_START + (bit % BLOCK_BITS / 8) as usize));
                    return found;
                }
            }
        }
    }

    /// The index of a bit's block in the leaf. It is the last candidate, unless earlier blocks are absent.
    #[inline]
    fn index(self, bit: u64) -> Option<usize> {
        self.0.as_chunks::<PAIR_BYTES>().0.iter().rposition(|pair| pair::prefix(&pair[KEY]) == bit - bit % BLOCK_BITS)
    }

    #[inline]
    pub(super) fn block(self, bit: u64) -> Option<&'a [u8]> {
        self.index(bit).map(|index| &self.0[index * PAIR_BYTES..][BLOCK_START..PAIR_BYTES])
    }
}

impl Collection {
    /// Lets `change` edit the block of a bit, and returns its index. Returns `None` if the block is absent, or if the
    /// collection is packed.
    #[inline]
    pub(super) fn change_block(&mut self, section: usize, bit: u64, change: impl FnOnce(&mut [u8])) -> Option<usize> {
        let Content::Trees(trees) = &mut self.content else { return None };
        let mut tree = trees.sections.get_mut(section)?;
        let mut start = 0;
        let (pairs, first_bit) = loop {
            match &mut tree.node {
                Node::Branch(children) => {
                    let at = child_for(children, bit);
                    start += Tree::len_before(children, at, tree.len);
                    tree = &mut Arc::make_mut(children)[at];
                }
                Node::Leaf(leaf) => break (leaf.pairs_mut(), tree.prefix),
            }
        };
        let index = Candidates::in_leaf(pairs, first_bit, bit).index(bit)?;
        let pair = &mut pairs[index * PAIR_BYTES..][..PAIR_BYTES];
        trees.checksum = trees.checksum.wrapping_sub(pair::checksum(section, pair));
        change(&mut pair[BLOCK_START..]);
        trees.checksum = trees.checksum.wrapping_add(pair::checksum(section, pair));
        Some(start + index)
    }
}
