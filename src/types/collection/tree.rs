//! A counted B+ tree of packed pairs, addressed by index. If the keys are sorted, it can also be searched by key.
//!
//! Nodes are copied on write, so a clone is a snapshot that takes constant time.

use std::sync::Arc;

use super::pair::{self, Pair};
use crate::base::size;

const CHILDREN_MAX: usize = 32;
/// A leaf splits above this size, because a lookup scans it.
const LEAF_BYTES: usize = 512;
/// Long pairs raise that size, so that up to this many share the overhead of a node.
const LONG_LEAF_PAIRS: usize = 16;
const LONG_LEAF_BYTES: usize = 4_096;
/// Limits of a leaf that is filled at an end of the tree. Lists and streams are rarely searched, and need less memory
/// with larger leaves.
const END_LEAF_BYTES: usize = 2_048;
const END_LEAF_PAIRS: usize = 128;
/// Memory of a node and of its place in its parent.
const NODE_BYTES: usize = 96;

/// A tree or subtree. Only a root can be empty.
#[derive(Clone, Debug)]
pub(super) struct Tree {
    /// [`pair::prefix`] of the first key.
    prefix: u64,
    pub(super) len: usize,
    pub(super) memory: usize,
    node: Arc<Node>,
}

#[derive(Clone, Debug)]
enum Node {
    Leaf(Vec<u8>),
    Branch(Vec<Tree>),
}

/// A change within one leaf.
struct Splice<'a, F> {
    /// Pairs still to remove.
    remove: usize,
    insert: &'a [u8],
    inserted: usize,
    is_push: bool,
    on_removed: F,
}

impl Default for Tree {
    fn default() -> Self {
        Self::leaf(&[], 0)
    }
}

fn first_key(mut pairs: &[u8]) -> &[u8] {
    Pair::take(&mut pairs).unwrap_or_default().key
}

/// Cuts pairs into leaves of at most `bytes_max`, unless a single pair is larger.
fn leaves(mut pairs: &[u8], bytes_max: usize) -> Vec<Tree> {
    let (mut leaves, mut len, mut bytes) = (Vec::new(), 0, 0);
    for pair in pair::split(pairs) {
        if len > 0 && bytes + pair.len() > bytes_max {
            leaves.push(Tree::leaf(&pairs[..bytes], len));
            (pairs, len, bytes) = (&pairs[bytes..], 0, 0);
        }
        (len, bytes) = (len + 1, bytes + pair.len());
    }
    leaves.push(Tree::leaf(pairs, len));
    leaves
}

/// Groups subtrees into as few branches as possible, of about equal size.
fn branches(children: &[Tree]) -> Vec<Tree> {
    let branch = |children: &[Tree]| Tree {
        prefix: children[0].prefix,
        len: children.iter().map(|child| child.len).sum(),
        memory: NODE_BYTES + children.iter().map(|child| child.memory).sum::<usize>(),
        node: Arc::new(Node::Branch(children.to_vec())),
    };
    children.chunks(children.len().div_ceil(children.len().div_ceil(CHILDREN_MAX))).map(branch).collect()
}

/// The child that holds `index`, or the last child for an index at the end, and the index within it.
#[inline]
fn child_at(children: &[Tree], len: usize, index: usize) -> (usize, usize) {
    let (mut at, mut start) = (0, 0);
    if index < len / 2 {
        while start + children[at].len <= index {
            (at, start) = (at + 1, start + children[at].len);
        }
    } else {
        (at, start) = (children.len() - 1, len - children[children.len() - 1].len);
        while start > index {
            (at, start) = (at - 1, start - children[at - 1].len);
        }
    }
    (at, index - start)
}

impl Tree {
    fn leaf(pairs: &[u8], len: usize) -> Self {
        let mut bytes = Vec::with_capacity(size::allocation(pairs.len()));
        bytes.extend_from_slice(pairs);
        Self {
            prefix: pair::prefix(first_key(pairs)),
            len,
            memory: NODE_BYTES + bytes.capacity(),
            node: Arc::new(Node::Leaf(bytes)),
        }
    }

    /// The leaf that holds `index`, and the index of its first pair.
    #[inline]
    pub(super) fn leaf_at(&self, index: usize) -> (&[u8], usize) {
        let (mut tree, mut within) = (self, index);
        loop {
            match &*tree.node {
                Node::Leaf(pairs) => return (pairs, index - within),
                Node::Branch(children) => {
                    let at;
                    (at, within) = child_at(children, tree.len, within);
                    tree = &children[at];
                }
            }
        }
    }

    /// Subtracts the memory that a drop would free from `bytes`. Returns `None` as soon as that exceeds `bytes`.
    pub(super) fn subtract_unshared(&self, bytes: usize) -> Option<usize> {
        match &*self.node {
            _ if Arc::strong_count(&self.node) > 1 => Some(bytes),
            Node::Leaf(_) => bytes.checked_sub(self.memory),
            Node::Branch(children) => children.iter().try_fold(bytes, |bytes, child| child.subtract_unshared(bytes)),
        }
    }

    /// The encoded size of all pairs.
    pub(super) fn pair_bytes(&self) -> usize {
        match &*self.node {
            Node::Leaf(pairs) => pairs.len(),
            Node::Branch(children) => children.iter().map(Self::pair_bytes).sum(),
        }
    }

    /// Visits the leaf that holds `index`, and returns the index after it. Skips a subtree that a clone shares.
    pub(super) fn visit_leaf(&mut self, index: usize, visit: impl FnOnce(&mut Vec<u8>)) -> usize {
        match Arc::get_mut(&mut self.node) {
            Some(Node::Branch(children)) => {
                let (at, within) = child_at(children, self.len, index);
                return index - within + children[at].visit_leaf(within, visit);
            }
            Some(Node::Leaf(pairs)) => visit(pairs),
            None => {}
        }
        self.len
    }

    /// The leaf in which `key` belongs, and the index of its first pair.
    #[inline]
    pub(super) fn leaf_for(&self, key: &[u8]) -> (&[u8], usize) {
        let (mut tree, mut start, prefix) = (self, 0, pair::prefix(key));
        loop {
            match &*tree.node {
                Node::Leaf(pairs) => {
                    // Load the cache lines together. The scan that follows would miss them one after another.
                    std::hint::black_box(
                        pairs.iter().step_by(64).take(LEAF_BYTES / 64).fold(0, |all, byte| all | byte),
                    );
                    return (pairs, start);
                }
                Node::Branch(children) => {
                    // A linear scan beats a binary search here, because it must add up the lengths anyway.
                    let mut at = 0;
                    while children.get(at + 1).is_some_and(|next| next.prefix < prefix) {
                        (at, start) = (at + 1, start + children[at].len);
                    }
                    if children.get(at + 1).is_some_and(|next| next.prefix == prefix) {
                        let ties = children[at + 1..]
                            .partition_point(|next| next.prefix == prefix && first_key(next.leaf_at(0).0) <= key);
                        start += children[at..at + ties].iter().map(|child| child.len).sum::<usize>();
                        at += ties;
                    }
                    tree = &children[at];
                }
            }
        }
    }

    /// Replaces `remove` pairs at `index` with the `inserted` pairs in `insert`. The range must be in bounds.
    pub(super) fn splice(
        &mut self,
        mut index: usize,
        remove: usize,
        insert: &[u8],
        inserted: usize,
        on_removed: impl FnMut(&[u8]),
    ) {
        let is_push = remove == 0 && inserted == 1 && (index == 0 || index == self.len);
        let mut splice = Splice { remove, insert, inserted, is_push, on_removed };
        while splice.remove + splice.inserted > 0 {
            if let Some(mut parts) = self.splice_leaf(index, &mut splice) {
                while parts.len() > 1 {
                    parts = branches(&parts);
                }
                *self = parts.pop().unwrap_or_default();
            }
            while let Node::Branch(children) = &*self.node
                && let [only] = &children[..]
            {
                *self = only.clone();
            }
            index += std::mem::take(&mut splice.inserted);
            splice.insert = &[];
        }
    }

    /// Applies the splice to the leaf at `index`. If this subtree splits or becomes empty, returns its replacements.
    fn splice_leaf(&mut self, index: usize, splice: &mut Splice<'_, impl FnMut(&[u8])>) -> Option<Vec<Self>> {
        if let Node::Leaf(pairs) = &*self.node
            && splice.is_push
            && self.len > 0
            && (pairs.len() + splice.insert.len() > END_LEAF_BYTES || self.len >= END_LEAF_PAIRS)
        {
            let new = Self::leaf(splice.insert, 1);
            return Some(if index == 0 { vec![new, self.clone()] } else { vec![self.clone(), new] });
        }
        match Arc::make_mut(&mut self.node) {
            Node::Leaf(pairs) => {
                let removed = splice.remove.min(self.len - index);
                let range = pair::byte_range(pairs, self.len, index, removed);
                (splice.on_removed)(&pairs[range.clone()]);
                pair::replace(pairs, range, splice.insert);
                (splice.remove, self.len) = (splice.remove - removed, self.len - removed + splice.inserted);
                if self.len > 1 && pairs.len() > LEAF_BYTES && splice.inserted > 0 && !splice.is_push {
                    let bytes_max = (pairs.len() * LONG_LEAF_PAIRS / self.len).clamp(LEAF_BYTES, LONG_LEAF_BYTES);
                    if pairs.len() > bytes_max {
                        return Some(leaves(pairs, bytes_max.min(pairs.len() * 5 / 8)));
                    }
                }
                if pairs.len() < pairs.capacity() / 4 {
                    pairs.shrink_to(size::allocation(pairs.len()));
                }
                if index == 0 {
                    self.prefix = pair::prefix(first_key(pairs));
                }
                self.memory = NODE_BYTES + pairs.capacity();
                (self.len == 0).then(Vec::new)
            }
            Node::Branch(children) => {
                let (at, within) = child_at(children, self.len, index);
                let (len, memory) = (children[at].len, children[at].memory);
                if let Some(parts) = children[at].splice_leaf(within, splice) {
                    children.splice(at..=at, parts);
                } else if let Some(merged) =
                    (children[at].len < len && at > 0).then(|| children[at - 1].merged(&children[at])).flatten()
                {
                    children.splice(at - 1..=at, merged);
                } else {
                    (self.len, self.memory) =
                        (self.len - len + children[at].len, self.memory - memory + children[at].memory);
                    self.prefix = children[0].prefix;
                    return None;
                }
                let Some(first) = children.first() else { return Some(Vec::new()) };
                self.prefix = first.prefix;
                (self.len, self.memory) = children
                    .iter()
                    .fold((0, NODE_BYTES), |(len, memory), child| (len + child.len, memory + child.memory));
                (children.len() > CHILDREN_MAX).then(|| branches(children))
            }
        }
    }

    /// Combines two siblings if they fill at most half a node.
    fn merged(&self, next: &Self) -> Option<Vec<Self>> {
        match (&*self.node, &*next.node) {
            (Node::Leaf(a), Node::Leaf(b)) if a.len() + b.len() <= LEAF_BYTES / 2 => {
                Some(vec![Self::leaf(&[&a[..], b].concat(), self.len + next.len)])
            }
            (Node::Branch(a), Node::Branch(b)) if a.len() + b.len() <= CHILDREN_MAX / 2 => {
                Some(branches(&[&a[..], b].concat()))
            }
            _ => None,
        }
    }
}
