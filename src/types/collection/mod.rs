//! The one representation of every type but strings.
//!
//! A collection is a few numbered **sections**, each a sequence of key-value pairs. A command family decides what its
//! sections mean. Storage, replication and the log see only pairs and positional edits.
//!
//! A small collection is one byte string: for each section, its pair count, its length in bytes and its pairs. The same
//! encoding carries a whole collection of any size. A large one has a tree per section. Commands cannot tell them
//! apart.

pub(crate) mod bits;
mod blocks;
pub(crate) mod dict;
mod editor;
mod leaf;
pub(crate) mod pair;
mod search;
mod section;
#[cfg(test)]
mod tests;
mod tree;

pub(crate) use self::editor::{Edit, Editor};
pub(crate) use self::leaf::Leaf;
pub(crate) use self::pair::Pair;
use self::pair::{put_varint, take_bytes, take_varint, varint_len};
pub(crate) use self::search::Search;
pub(crate) use self::section::{Iter, Position, Section};
use self::tree::Tree;
pub(crate) use crate::base::encoding::CollectionType;

/// Largest collection that is kept as one byte string.
pub(crate) const PACKED_BYTES_MAX: usize = 2_048;
pub(crate) const SECTIONS_MAX: usize = 8;
/// While a collection is restored in parts, this section starts with a pair whose key is empty. Streams also keep their
/// producers here, whose keys never are.
pub(crate) const INCOMPLETE: usize = SECTIONS_MAX - 1;

/// An owned collection. Cloning takes constant time.
#[derive(Clone, Debug)]
pub(crate) struct Collection {
    kind: CollectionType,
    content: Content,
}

#[derive(Clone, Debug)]
enum Content {
    Packed(Vec<u8>),
    Trees(Box<Trees>),
}

#[derive(Clone, Debug, Default)]
struct Trees {
    sections: Vec<Tree>,
    /// The section and size of the pair that the last edit appended, which can then be read without a scan.
    appended: Option<(usize, usize)>,
    checksum: u64,
    /// The memory of the sections.
    memory: usize,
}

/// A borrowed collection. An absent key reads as an empty one.
#[derive(Clone, Copy)]
pub(crate) struct CollectionRef<'a> {
    pub(crate) kind: CollectionType,
    packed: &'a [u8],
    trees: Option<&'a Trees>,
}

#[inline]
fn take_section<'a>(input: &mut &'a [u8]) -> Option<Section<'a>> {
    Some(Section { len: take_varint(input)?, packed: take_bytes(input)?, ..Section::default() })
}

fn packed_section(mut packed: &[u8], number: usize) -> Section<'_> {
    std::iter::from_fn(|| take_section(&mut packed)).nth(number).unwrap_or_default()
}

impl<'a> CollectionRef<'a> {
    /// Wraps bytes that are known to be well formed.
    pub(crate) fn packed(kind: CollectionType, packed: &'a [u8]) -> Self {
        Self { kind, packed, trees: None }
    }

    /// Checks the structure of an encoded collection, but not the rules of its type.
    pub(crate) fn decode(kind: CollectionType, bytes: &'a [u8]) -> Option<Self> {
        let mut rest = bytes;
        for _ in 0..SECTIONS_MAX {
            if !rest.is_empty() {
                take_section(&mut rest).filter(|section| pair::count(section.packed) == Some(section.len))?;
            }
        }
        rest.is_empty().then_some(Self::packed(kind, bytes))
    }

    #[inline(always)]
    pub(crate) fn section(self, number: usize) -> Section<'a> {
        let Some(trees) = self.trees else { return packed_section(self.packed, number) };
        let Some(tree) = trees.sections.get(number) else { return Section::default() };
        let last_bytes = trees.appended.filter(|(section, _)| *section == number).map_or(0, |(_, bytes)| bytes);
        Section { len: tree.len, packed: &[], tree: Some(tree), last_bytes }
    }

    /// Returns true if no section has a pair. Such a collection is never stored.
    #[inline]
    pub(crate) fn is_empty(self) -> bool {
        let mut rest = self.packed;
        match self.trees {
            Some(trees) => trees.sections.iter().all(|tree| tree.len == 0),
            None => std::iter::from_fn(|| take_section(&mut rest)).all(Section::is_empty),
        }
    }

    /// Returns true while the collection is restored in parts. Its sections do not match each other until then.
    #[inline]
    pub(crate) fn is_incomplete(self) -> bool {
        self.trees.is_some_and(|trees| trees.sections.get(INCOMPLETE).is_some_and(|tree| tree.len > 0))
            && self.has_incomplete_mark()
    }

    /// Like [`Self::is_incomplete`], but also for a small collection, which has the mark only if it is invalid.
    pub(crate) fn has_incomplete_mark(self) -> bool {
        self.section(INCOMPLETE).get(0).is_some_and(|pair| pair.key.is_empty())
    }

    /// Bytes of heap memory.
    #[inline]
    pub(crate) fn memory(self) -> usize {
        self.trees.map_or(self.packed.len(), |trees| size_of::<Trees>() + trees.memory)
    }

    /// A checksum of the pairs, regardless of their order. It is maintained incrementally for a large collection.
    pub(crate) fn checksum(self) -> u64 {
        let add = |sum: u64, number: usize| sum.wrapping_add(pair::checksum(number, self.section(number).packed));
        self.trees.map_or_else(|| (0..SECTIONS_MAX).fold(0, add), |trees| trees.checksum)
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.encoded_len());
        self.encode_into(&mut out);
        out
    }

    pub(crate) fn encoded_len(self) -> usize {
        let section_len = |tree: &Tree| {
            let bytes = tree.pair_bytes();
            varint_len(tree.len) + varint_len(bytes) + bytes
        };
        self.trees.map_or(self.packed.len(), |trees| trees.sections.iter().map(section_len).sum())
    }

    pub(crate) fn encode_into(self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.packed);
        for tree in self.trees.iter().flat_map(|trees| &trees.sections) {
            put_varint(out, tree.len);
            put_varint(out, tree.pair_bytes());
            tree.append_pairs(out);
        }
    }

    /// Small edits that append the collection's pairs from a position onwards, for copying it in parts.
    pub(crate) fn edits_from(self, mut section: usize, mut index: usize) -> impl Iterator<Item = Edit<'a>> {
        std::iter::from_fn(move || {
            while index >= self.section(section).len {
                section = Some(section + 1).filter(|next| *next < SECTIONS_MAX)?;
                index = 0;
            }
            let insert = self.section(section).packed_from(index);
            let edit = Edit { section, index, remove: 0, insert, inserted: pair::count(insert)?, offset: None };
            index += edit.inserted;
            Some(edit)
        })
    }

    pub(crate) fn to_collection(self) -> Collection {
        let content = match self.trees {
            Some(trees) => Content::Trees(Box::new(trees.clone())),
            None if self.packed.len() <= PACKED_BYTES_MAX => Content::Packed(self.packed.to_vec()),
            None => {
                let count = (0..SECTIONS_MAX).rposition(|number| !self.section(number).is_empty()).map_or(0, |n| n + 1);
                let is_sequence = matches!(self.kind, CollectionType::List | CollectionType::Stream);
                let tree = |section: Section<'_>| Tree::of(section.packed, section.len, is_sequence);
                let sections = Vec::from_iter((0..count).map(|number| tree(self.section(number))));
                let memory = sections.iter().map(|tree| tree.memory).sum();
                Content::Trees(Box::new(Trees { sections, appended: None, checksum: self.checksum(), memory }))
            }
        };
        Collection { kind: self.kind, content }
    }
}

impl Trees {
    fn apply(&mut self, edit: Edit<'_>) {
        let Edit { section, index, insert, inserted, .. } = edit;
        if self.sections.len() <= section {
            self.sections.resize_with(section + 1, Tree::default);
            self.memory = self.sections.iter().map(|tree| tree.memory).sum();
        }
        self.memory -= self.sections[section].memory;
        self.appended = (inserted == 1 && index == self.sections[section].len).then_some((section, insert.len()));
        self.checksum = self.checksum.wrapping_add(pair::checksum(section, insert));
        self.sections[section].splice(edit, |removed| {
            self.checksum = self.checksum.wrapping_sub(pair::checksum(section, removed));
        });
        self.memory += self.sections[section].memory;
    }
}

impl Collection {
    pub(crate) fn new(kind: CollectionType) -> Self {
        Self { kind, content: Content::Packed(Vec::new()) }
    }

    #[inline]
    pub(crate) fn view(&self) -> CollectionRef<'_> {
        match &self.content {
            Content::Packed(bytes) => CollectionRef::packed(self.kind, bytes),
            Content::Trees(trees) => CollectionRef { kind: self.kind, packed: &[], trees: Some(trees) },
        }
    }

    /// The encoded bytes, if the collection is small.
    pub(crate) fn as_packed(&self) -> Option<&[u8]> {
        if let Content::Packed(bytes) = &self.content { Some(bytes) } else { None }
    }

    /// The packed form of a large collection that has shrunk well below [`PACKED_BYTES_MAX`].
    #[inline]
    pub(crate) fn repacked(&self) -> Option<Self> {
        let Content::Trees(trees) = &self.content else { return None };
        let is_small = self.memory() <= 4 * PACKED_BYTES_MAX
            && trees.sections.iter().map(Tree::pair_bytes).sum::<usize>() <= PACKED_BYTES_MAX / 2;
        is_small.then(|| Self { kind: self.kind, content: Content::Packed(self.view().encode()) })
    }

    /// Passes the leaf that holds the pair at a section and index to `visit`. Returns the position of the next leaf, or
    /// `None` at the end.
    pub(crate) fn visit_leaf(
        &mut self,
        (section, index): (usize, usize),
        visit: impl FnOnce(&mut Leaf),
    ) -> Option<(usize, usize)> {
        let Content::Trees(trees) = &mut self.content else { return None };
        let tree = trees.sections.get_mut(section)?;
        Some(if index < tree.len { (section, tree.visit_leaf(index, visit)) } else { (section + 1, 0) })
    }

    /// Bytes of heap memory.
    #[inline]
    pub(crate) fn memory(&self) -> usize {
        self.view().memory()
    }

    /// Returns true if a drop would free more than `bytes`. It does not free what a clone shares.
    pub(crate) fn frees_more_than(&self, bytes: usize) -> bool {
        let Content::Trees(trees) = &self.content else { return self.memory() > bytes };
        self.memory() > bytes
            && trees.sections.iter().try_fold(bytes, |left, tree| tree.subtract_unshared(left)).is_none()
    }

    /// See [`Editor::apply_encoded`].
    pub(crate) fn apply_encoded(&mut self, edits: &[u8]) -> Option<()> {
        self.edit(None).apply_encoded(edits)
    }

    fn apply(&mut self, edit: Edit<'_>) {
        match &mut self.content {
            Content::Trees(trees) => trees.apply(edit),
            Content::Packed(bytes) => {
                apply_packed(bytes, edit);
                if bytes.len() > PACKED_BYTES_MAX {
                    *self = self.view().to_collection();
                }
            }
        }
    }
}

fn apply_packed(bytes: &mut Vec<u8>, edit: Edit<'_>) {
    let mut header = 0;
    let mut pairs = 0..0;
    let mut len = 0;
    for _ in 0..=edit.section {
        header = pairs.end;
        if header == bytes.len() {
            bytes.extend([0, 0]);
        }
        let mut rest = &bytes[header..];
        let section = take_section(&mut rest).unwrap_or_default();
        let end = bytes.len() - rest.len();
        pairs = end - section.packed.len()..end;
        len = section.len;
    }
    let range = pair::byte_range(&bytes[pairs.clone()], len, edit.index, None, edit.remove);
    let mut new_header = Vec::with_capacity(8);
    put_varint(&mut new_header, len - edit.remove + edit.inserted);
    put_varint(&mut new_header, pairs.len() - range.len() + edit.insert.len());
    pair::replace(bytes, pairs.start + range.start..pairs.start + range.end, edit.insert);
    pair::replace(bytes, header..pairs.start, &new_header);
}
