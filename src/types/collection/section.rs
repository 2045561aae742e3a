//! Read access to one section of a collection.

use std::cmp::Ordering;
use std::ops::Range;

use super::pair::{self, Pair};
use super::search::Search;
use super::tree::Tree;

/// An index in a section. One from [`Section::locate`] is valid until that section changes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    pub(crate) index: usize,
    /// The start of the pair in its leaf, which saves an edit a second scan.
    pub(super) offset: Option<usize>,
}

impl From<usize> for Position {
    fn from(index: usize) -> Self {
        Self { index, offset: None }
    }
}

/// A sequence of pairs. Access by index or by key takes logarithmic time.
#[derive(Clone, Copy, Default)]
pub(crate) struct Section<'a> {
    pub(super) len: usize,
    /// The pairs, unless they are in a tree.
    pub(super) packed: &'a [u8],
    pub(super) tree: Option<&'a Tree>,
    /// The size of the last pair, or 0 if it is unknown.
    pub(super) last_bytes: usize,
}

impl<'a> Section<'a> {
    pub(crate) fn len(self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(self) -> bool {
        self.len == 0
    }

    #[inline]
    fn leaf_at(self, index: usize) -> (&'a [u8], usize) {
        self.tree.map_or((self.packed, 0), |tree| tree.leaf_at(index))
    }

    /// The packed pairs from `index` to the end of their leaf.
    #[inline]
    pub(super) fn packed_from(self, index: usize) -> &'a [u8] {
        let (pairs, start) = self.leaf_at(index);
        if self.last_bytes > 0 && index + 1 == self.len {
            &pairs[pairs.len() - self.last_bytes..]
        } else {
            pair::skip(pairs, index - start)
        }
    }

    #[inline]
    pub(crate) fn get(self, index: usize) -> Option<Pair<'a>> {
        if index < self.len { Pair::take(&mut self.packed_from(index)) } else { None }
    }

    pub(crate) fn last(self) -> Option<Pair<'a>> {
        self.get(self.len.checked_sub(1)?)
    }

    /// In a section with sorted, distinct keys: the number of keys below `key`, and its value if it is present. The
    /// number is also right if the keys are unsorted, as long as those below `key` precede all others.
    pub(crate) fn search(self, key: &[u8]) -> (usize, Option<&'a [u8]>) {
        let (position, value) = self.locate(key);
        (position.index, value)
    }

    /// Like [`Self::search`], for an edit at the key.
    pub(crate) fn locate(self, key: &[u8]) -> (Position, Option<&'a [u8]>) {
        self.find::<true>(key)
    }

    /// The value that [`Self::search`] returns.
    pub(crate) fn value_of(self, key: &[u8]) -> Option<&'a [u8]> {
        self.find::<false>(key).1
    }

    /// Without `COUNTS`, the index is that within the leaf.
    #[inline]
    fn find<const COUNTS: bool>(self, key: &[u8]) -> (Position, Option<&'a [u8]>) {
        let (leaf, mut index) = self.tree.map_or((self.packed, 0), |tree| tree.leaf_for::<COUNTS>(key));
        let prefix = pair::prefix(key);
        let (skipped, mut rest) = pair::skip_below(leaf, prefix);
        index += skipped;
        let value = loop {
            let mut after = rest;
            let Some(pair) = Pair::take(&mut after) else { break None };
            match pair::prefix(pair.key).cmp(&prefix).then_with(|| pair.key.cmp(key)) {
                Ordering::Less => {
                    rest = after;
                    index += 1;
                }
                Ordering::Equal => break Some(pair.value),
                Ordering::Greater => break None,
            }
        };
        (Position { index, offset: self.tree.map(|_| leaf.len() - rest.len()) }, value)
    }

    /// Starts a search that only prefetches, for a key that starts with `hash`. Returns `None` for a packed section.
    pub(crate) fn search_hash(self, hash: [u8; 4]) -> Option<Search<'a>> {
        Some(Search::new(self.tree?, u64::from(u32::from_be_bytes(hash)) << 32))
    }

    pub(crate) fn iter(self) -> Iter<'a> {
        self.range(0..self.len)
    }

    /// The pairs in `range`, which is clamped to the section.
    pub(crate) fn range(self, range: Range<usize>) -> Iter<'a> {
        Iter { section: self, range: range.start..range.end.min(self.len), front: &[], back: Vec::new() }
    }
}

#[derive(Clone)]
pub(crate) struct Iter<'a> {
    section: Section<'a>,
    range: Range<usize>,
    /// The rest of the current leaf at each end.
    front: &'a [u8],
    back: Vec<Pair<'a>>,
}

impl<'a> Iterator for Iter<'a> {
    type Item = Pair<'a>;

    #[inline]
    fn next(&mut self) -> Option<Pair<'a>> {
        let index = self.range.next()?;
        if self.front.is_empty() {
            self.front = self.section.packed_from(index);
        }
        Pair::take(&mut self.front)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.range.size_hint()
    }
}

impl DoubleEndedIterator for Iter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let index = self.range.next_back()?;
        if self.back.is_empty() {
            let (pairs, start) = self.section.leaf_at(index);
            let first = start.max(self.range.start);
            let mut pairs = pair::skip(pairs, first - start);
            self.back.extend((first..=index).map(|_| Pair::take(&mut pairs).unwrap_or_default()));
        }
        self.back.pop()
    }
}

impl ExactSizeIterator for Iter<'_> {}
