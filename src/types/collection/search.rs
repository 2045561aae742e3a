//! Finds the leaf of a key in a sorted tree.
//!
//! A branch is searched by interpolation. The keys of large hashes and sets start with a hash, so the estimate is close
//! and each level reads about one cache line. Other keys need a longer scan from there.

use super::pair;
use super::tree::{LEAF_BYTES, Node, Tree, first_key};
use crate::base::prefetch::prefetch_all;

/// A search that descends one level at a time, so that several can wait for memory together.
#[derive(Clone, Copy)]
pub(crate) struct Search<'a> {
    tree: &'a Tree,
    /// The [`pair::prefix`] of the key.
    prefix: u64,
    /// The prefix of the first key after `tree`, if there is one.
    end: Option<u64>,
}

impl<'a> Search<'a> {
    pub(super) fn new(tree: &'a Tree, prefix: u64) -> Self {
        Self { tree, prefix, end: None }
    }

    /// The child that would hold the key if the keys were evenly distributed.
    #[inline]
    fn estimate(&self, children: &[Tree]) -> usize {
        // Leaves room for the multiplication.
        const SHIFT: u32 = 8;
        let last = children.len() - 1;
        let offset = |prefix: u64| prefix.saturating_sub(self.tree.prefix) >> SHIFT;
        let span = offset(self.end.unwrap_or_else(|| children[last].prefix)) + 1;
        ((offset(self.prefix) * children.len() as u64 / span) as usize).min(last)
    }

    /// The last child whose prefix is below the key's, or else the first.
    #[inline]
    fn child(&self, children: &[Tree]) -> usize {
        let mut at = self.estimate(children);
        // The estimate is often off by one. Correct it without a branch, which would be mispredicted.
        at -= usize::from((at > 0) & (children[at].prefix >= self.prefix));
        let next = (at + 1).min(children.len() - 1);
        at = std::hint::select_unpredictable(children[next].prefix < self.prefix, next, at);
        while at > 0 && children[at].prefix >= self.prefix {
            at -= 1;
        }
        while children.get(at + 1).is_some_and(|next| next.prefix < self.prefix) {
            at += 1;
        }
        at
    }

    #[inline]
    fn enter(&mut self, children: &'a [Tree], at: usize) {
        self.tree = &children[at];
        self.end = children.get(at + 1).map(|next| next.prefix).or(self.end);
    }

    /// Descends one level, and prefetches what the next step reads. Returns false at a leaf.
    #[inline]
    pub(crate) fn advance(&mut self) -> bool {
        let Node::Branch(children) = &self.tree.node else { return false };
        self.enter(children, self.child(children));
        match &self.tree.node {
            Node::Leaf(leaf) => prefetch_pairs(leaf.pairs()),
            Node::Branch(children) => {
                let at = self.estimate(children);
                prefetch_all(&children[at.saturating_sub(1)..children.len().min(at + 3)]);
            }
        }
        matches!(self.tree.node, Node::Branch(_))
    }
}

/// Prefetches a leaf, so that the cache misses of its scan overlap.
#[inline]
fn prefetch_pairs(pairs: &[u8]) {
    prefetch_all(&pairs[..pairs.len().min(LEAF_BYTES)]);
}

impl Tree {
    /// The pairs before child `at`, of children that have `total` pairs.
    #[inline]
    pub(super) fn len_before(children: &[Self], at: usize, total: usize) -> usize {
        let len = |children: &[Self]| children.iter().map(|child| child.len).sum::<usize>();
        let (before, rest) = children.split_at(at);
        if before.len() < rest.len() { len(before) } else { total - len(rest) }
    }

    /// The leaf in which `key` belongs and, with `COUNTS`, the index of its first pair.
    #[inline]
    pub(super) fn leaf_for<const COUNTS: bool>(&self, key: &[u8]) -> (&[u8], usize) {
        let mut search = Search::new(self, pair::prefix(key));
        let mut start = 0;
        loop {
            let children = match &search.tree.node {
                Node::Leaf(leaf) => {
                    prefetch_pairs(leaf.pairs());
                    return (leaf.pairs(), start);
                }
                Node::Branch(children) => children,
            };
            let mut at = search.child(children);
            if children.get(at + 1).is_some_and(|next| next.prefix == search.prefix) {
                at += children[at + 1..]
                    .partition_point(|next| next.prefix == search.prefix && first_key(next.leaf_at(0).0) <= key);
            }
            if COUNTS {
                start += Self::len_before(children, at, search.tree.len);
            }
            search.enter(children, at);
        }
    }
}
