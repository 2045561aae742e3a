//! A counted B+ tree of packed pairs, addressed by index. If the keys are sorted, it can also be searched by key.
//!
//! Nodes are copied on write, so a clone is a snapshot that takes constant time.

use std::ops::Range;
use std::sync::Arc;

use super::editor::Edit;
use super::leaf::Leaf;
use super::pair::{self, Pair};

const CHILDREN_MAX: usize = 32;
/// A leaf splits above this size, because a lookup scans it.
pub(super) const LEAF_BYTES: usize = 512;
/// Long pairs raise that size, so that up to this many share the overhead of a node.
const LONG_LEAF_PAIRS: usize = 16;
const LONG_LEAF_BYTES: usize = 4_096;
/// Limits of a leaf that is filled at an end of the tree. Lists and streams are rarely searched, and need less memory
/// with larger leaves.
const END_LEAF_BYTES: usize = 2_048;
const END_LEAF_PAIRS: usize = 128;
/// Memory of a node's place in its parent, whose allocation is rounded up.
const NODE_BYTES: usize = size_of::<Tree>() + 8;

/// A tree or subtree. Only a root can be empty.
#[derive(Clone, Debug)]
pub(super) struct Tree {
    /// [`pair::prefix`] of the first key.
    pub(super) prefix: u64,
    pub(super) len: usize,
    pub(super) memory: usize,
    pub(super) node: Node,
}

#[derive(Clone, Debug)]
pub(super) enum Node {
    Leaf(Leaf),
    Branch(Arc<[Tree]>),
}

/// A change within one leaf.
struct Splice<'a, F> {
    /// Pairs still to remove.
    remove: usize,
    insert: &'a [u8],
    inserted: usize,
    /// See [`Position`](super::Position).
    offset: Option<usize>,
    is_push: bool,
    on_removed: F,
}

impl Default for Tree {
    fn default() -> Self {
        Self::leaf(&[], 0)
    }
}

pub(super) fn first_key(mut pairs: &[u8]) -> &[u8] {
    Pair::take(&mut pairs).unwrap_or_default().key
}

/// The size above which a leaf with pairs of this average size splits.
fn leaf_bytes_max(bytes: usize, len: usize) -> usize {
    (bytes * LONG_LEAF_PAIRS / len).clamp(LEAF_BYTES, LONG_LEAF_BYTES)
}

/// Cuts pairs into leaves of at most `bytes_max`, unless a single pair is larger.
fn leaves(mut pairs: &[u8], bytes_max: usize) -> Vec<Tree> {
    let mut leaves = Vec::new();
    let mut len = 0;
    let mut bytes = 0;
    for pair in pair::split(pairs) {
        if len == END_LEAF_PAIRS || len > 0 && bytes + pair.len() > bytes_max {
            leaves.push(Tree::leaf(&pairs[..bytes], len));
            pairs = &pairs[bytes..];
            len = 0;
            bytes = 0;
        }
        len += 1;
        bytes += pair.len();
    }
    leaves.push(Tree::leaf(pairs, len));
    leaves
}

/// Groups subtrees into as few branches as possible, of about equal size.
fn branches(children: Vec<Tree>) -> Vec<Tree> {
    let count = children.len().div_ceil(CHILDREN_MAX);
    let size = children.len().div_ceil(count.max(1));
    let mut children = children.into_iter();
    let branch = |children: Arc<[Tree]>| Tree {
        prefix: children[0].prefix,
        len: children.iter().map(|child| child.len).sum(),
        memory: NODE_BYTES + children.iter().map(|child| child.memory).sum::<usize>(),
        node: Node::Branch(children),
    };
    std::iter::from_fn(|| (children.len() > 0).then(|| branch(children.by_ref().take(size).collect()))).collect()
}

/// Moves the children out of a branch. Cloning them would miss the cache for each reference count.
fn take_all(children: &mut [Tree]) -> Vec<Tree> {
    let mut taken = Vec::with_capacity(children.len() + 1);
    let empty = Tree::default();
    taken.extend(children.iter_mut().map(|child| std::mem::replace(child, empty.clone())));
    taken
}

/// The child that holds `index`, or the last child for an index at the end, and the index within it.
#[inline]
fn child_at(children: &[Tree], len: usize, index: usize) -> (usize, usize) {
    let mut at = 0;
    let mut start = 0;
    if index < len / 2 {
        while start + children[at].len <= index {
            start += children[at].len;
            at += 1;
        }
    } else {
        at = children.len() - 1;
        start = len - children[at].len;
        while start > index {
            at -= 1;
            start -= children[at].len;
        }
    }
    (at, index - start)
}

impl Tree {
    fn leaf(pairs: &[u8], len: usize) -> Self {
        let leaf = Leaf::new(&[pairs]);
        Self { prefix: pair::prefix(first_key(pairs)), len, memory: NODE_BYTES + leaf.memory(), node: Node::Leaf(leaf) }
    }

    /// Builds the tree of a packed section. A sequence gets the leaves that appending would give it.
    pub(super) fn of(pairs: &[u8], len: usize, is_sequence: bool) -> Self {
        let bytes_max = leaf_bytes_max(pairs.len(), len.max(1));
        Self::join(leaves(pairs, if is_sequence { bytes_max.max(END_LEAF_BYTES) } else { bytes_max }))
    }

    fn join(mut parts: Vec<Self>) -> Self {
        while parts.len() > 1 {
            parts = branches(parts);
        }
        parts.pop().unwrap_or_default()
    }

    pub(super) fn append_pairs(&self, out: &mut Vec<u8>) {
        match &self.node {
            Node::Leaf(leaf) => out.extend_from_slice(leaf.pairs()),
            Node::Branch(children) => {
                for child in children.iter() {
                    child.append_pairs(out);
                }
            }
        }
    }

    /// The leaf that holds `index`, and the index of its first pair.
    #[inline]
    pub(super) fn leaf_at(&self, index: usize) -> (&[u8], usize) {
        let mut tree = self;
        let mut within = index;
        loop {
            match &tree.node {
                Node::Leaf(leaf) => return (leaf.pairs(), index - within),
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
        match &self.node {
            Node::Leaf(leaf) if !leaf.is_shared() => bytes.checked_sub(self.memory),
            Node::Branch(children) if Arc::strong_count(children) == 1 => {
                children.iter().try_fold(bytes, |bytes, child| child.subtract_unshared(bytes))
            }
            _ => Some(bytes),
        }
    }

    /// The encoded size of all pairs.
    pub(super) fn pair_bytes(&self) -> usize {
        match &self.node {
            Node::Leaf(leaf) => leaf.pairs().len(),
            Node::Branch(children) => children.iter().map(Self::pair_bytes).sum(),
        }
    }

    /// Visits the leaf that holds `index`, and returns the index after it. Skips a subtree that a clone shares.
    pub(super) fn visit_leaf(&mut self, index: usize, visit: impl FnOnce(&mut Leaf)) -> usize {
        match &mut self.node {
            Node::Branch(children) => {
                if let Some(children) = Arc::get_mut(children) {
                    let (at, within) = child_at(children, self.len, index);
                    return index - within + children[at].visit_leaf(within, visit);
                }
            }
            Node::Leaf(leaf) if !leaf.is_shared() => visit(leaf),
            Node::Leaf(_) => {}
        }
        self.len
    }

    /// Applies an edit whose range is in bounds.
    pub(super) fn splice(&mut self, edit: Edit<'_>, on_removed: impl FnMut(&[u8])) {
        let Edit { mut index, remove, insert, inserted, offset, .. } = edit;
        // A copy in parts appends whole leaves. Splitting them again would take more memory than the original.
        let is_leaf = inserted > 1 && index == self.len && insert.len() <= LONG_LEAF_BYTES;
        let is_push = remove == 0 && (is_leaf || inserted == 1 && (index == 0 || index == self.len));
        let mut splice = Splice { remove, insert, inserted, offset, is_push, on_removed };
        while splice.remove + splice.inserted > 0 {
            if let Some(parts) = self.splice_leaf(index, &mut splice) {
                *self = Self::join(parts);
            }
            while let Node::Branch(children) = &self.node
                && let [only] = &children[..]
            {
                *self = only.clone();
            }
            index += std::mem::take(&mut splice.inserted);
            splice.insert = &[];
            splice.offset = None;
        }
    }

    /// Applies the splice to the leaf at `index`. If this subtree splits or becomes empty, returns its replacements.
    #[inline]
    fn splice_leaf(&mut self, index: usize, splice: &mut Splice<'_, impl FnMut(&[u8])>) -> Option<Vec<Self>> {
        let Node::Leaf(leaf) = &mut self.node else { return self.splice_branch(index, splice) };
        if splice.is_push
            && self.len > 0
            && (leaf.pairs().len() + splice.insert.len() > END_LEAF_BYTES
                || self.len >= END_LEAF_PAIRS
                || splice.inserted > 1)
        {
            let new = Self::leaf(splice.insert, splice.inserted);
            return Some(if index == 0 { vec![new, self.clone()] } else { vec![self.clone(), new] });
        }

        let removed = splice.remove.min(self.len - index);
        let range = pair::byte_range(leaf.pairs(), self.len, index, splice.offset, removed);
        (splice.on_removed)(&leaf.pairs()[range.clone()]);
        leaf.replace(range, splice.insert);
        splice.remove -= removed;
        self.len = self.len - removed + splice.inserted;

        let pairs = leaf.pairs();
        if self.len > 1 && pairs.len() > LEAF_BYTES && splice.inserted > 0 && !splice.is_push {
            let bytes_max = leaf_bytes_max(pairs.len(), self.len);
            if pairs.len() > bytes_max {
                return Some(leaves(pairs, bytes_max.min(pairs.len() * 5 / 8)));
            }
        }

        if index == 0 {
            self.prefix = pair::prefix(first_key(pairs));
        }
        self.memory = NODE_BYTES + leaf.memory();
        (self.len == 0).then(Vec::new)
    }

    fn splice_branch(&mut self, index: usize, splice: &mut Splice<'_, impl FnMut(&[u8])>) -> Option<Vec<Self>> {
        let Node::Branch(children) = &mut self.node else { return None };
        let children = Arc::make_mut(children);
        let (at, within) = child_at(children, self.len, index);
        let len = children[at].len;
        let memory = children[at].memory;
        if let Some(parts) = children[at].splice_leaf(within, splice) {
            return self.replace_children(at..at + 1, parts);
        } else if children[at].len < len
            && at > 0
            && let Some(merged) = children[at - 1].merged(&children[at])
        {
            return self.replace_children(at - 1..at + 1, merged);
        }
        self.len = self.len - len + children[at].len;
        self.memory = self.memory - memory + children[at].memory;
        if at == 0 {
            self.prefix = children[0].prefix;
        }
        None
    }

    /// Returns the replacements of this branch if it splits or becomes empty.
    #[inline(never)]
    fn replace_children(&mut self, range: Range<usize>, parts: Vec<Self>) -> Option<Vec<Self>> {
        let Node::Branch(children) = &mut self.node else { return None };
        let mut children = take_all(Arc::make_mut(children));
        children.splice(range, parts);
        match <[Self; 1]>::try_from(branches(children)) {
            Ok([only]) => *self = only,
            Err(replacements) => return Some(replacements),
        }
        None
    }

    /// Combines two siblings if they fill at most half a node.
    #[inline]
    fn merged(&self, next: &Self) -> Option<Vec<Self>> {
        match (&self.node, &next.node) {
            (Node::Leaf(a), Node::Leaf(b)) if a.pairs().len() + b.pairs().len() <= LEAF_BYTES / 2 => {
                Some(vec![Self::leaf(&[a.pairs(), b.pairs()].concat(), self.len + next.len)])
            }
            (Node::Branch(a), Node::Branch(b)) if a.len() + b.len() <= CHILDREN_MAX / 2 => {
                Some(branches([&a[..], b].concat()))
            }
            _ => None,
        }
    }
}
