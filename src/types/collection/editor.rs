//! Changes a collection and records the edits, which become the delta for replicas and the log.

use std::ops::Range;

use smallvec::SmallVec;

use super::pair::{self, Pair, SHORT_BYTES_MAX, put_bytes, put_varint, take_bytes, take_varint};
use super::{Collection, CollectionRef, Position, SECTIONS_MAX, Section};
use crate::base::formats::Formats;
use crate::base::notify::Classes;

/// The section plus this starts a list of bits.
pub(super) const BITS_TAG: usize = 2 * SECTIONS_MAX;

/// Replaces `remove` pairs at `index` with the `inserted` pairs in `insert`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Edit<'a> {
    pub(crate) section: usize,
    pub(crate) index: usize,
    pub(crate) remove: usize,
    pub(super) insert: &'a [u8],
    pub(crate) inserted: usize,
    /// See [`Position`]. It is not encoded.
    pub(super) offset: Option<usize>,
}

impl<'a> Edit<'a> {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        for number in [self.section, self.index, self.remove] {
            put_varint(out, number);
        }
        put_bytes(out, self.insert);
    }

    /// The inserted pairs.
    pub(crate) fn pairs(mut self) -> impl Iterator<Item = Pair<'a>> {
        std::iter::from_fn(move || Pair::take(&mut self.insert))
    }

    pub(crate) fn take(input: &mut &'a [u8]) -> Option<Self> {
        let section = take_varint(input)?;
        let index = take_varint(input)?;
        let remove = take_varint(input)?;
        let insert = take_bytes(input)?;
        Some(Self { section, index, remove, insert, inserted: pair::count(insert)?, offset: None })
    }
}

/// Encodes the replacement of one pair by what differs: the section plus [`SECTIONS_MAX`] and the index, and then for
/// the key and the value, the bytes kept at the start and at the end, and the new bytes between them.
#[inline(never)]
fn encode_patch(section: Section<'_>, mut edit: Edit<'_>, out: &mut Vec<u8>) {
    let old = section.get(edit.index).unwrap_or_default();
    let new = Pair::take(&mut edit.insert).unwrap_or_default();
    put_varint(out, SECTIONS_MAX + edit.section);
    put_varint(out, edit.index);
    for (old, new) in [(old.key, new.key), (old.value, new.value)] {
        let start = old.iter().zip(new).take_while(|(a, b)| a == b).count();
        let end = old[start..].iter().rev().zip(new[start..].iter().rev()).take_while(|(a, b)| a == b).count();
        put_varint(out, start);
        put_varint(out, end);
        put_bytes(out, &new[start..new.len() - end]);
    }
}

/// Takes one part of a patch, and applies it to `old`.
fn take_patched(old: &[u8], input: &mut &[u8]) -> Option<SmallVec<[u8; 64]>> {
    let (start, rest) = old.split_at_checked(take_varint(input)?)?;
    let end = &rest[rest.len().checked_sub(take_varint(input)?)?..];
    let mut new = SmallVec::from_slice(start);
    new.extend_from_slice(take_bytes(input)?);
    new.extend_from_slice(end);
    Some(new)
}

/// Write access to a collection. Indices past the end of a section are clamped.
pub(crate) struct Editor<'a> {
    pub(super) collection: &'a mut Collection,
    pub(super) log: Option<&'a mut Vec<u8>>,
    pub(crate) changed: bool,
    /// Whether the log may have edits of format 7, and whether such edits were logged or applied.
    pub(crate) allows_format_7: bool,
    pub(crate) uses_format_7: bool,
    pub(crate) events: SmallVec<[(Classes, &'static str); 2]>,
}

impl Collection {
    /// Starts editing. The encoded edits are appended to `log`.
    pub(crate) fn edit<'a>(&'a mut self, log: Option<&'a mut Vec<u8>>) -> Editor<'a> {
        Editor {
            collection: self,
            log,
            changed: false,
            allows_format_7: false,
            uses_format_7: false,
            events: SmallVec::new(),
        }
    }
}

impl Editor<'_> {
    #[inline]
    pub(crate) fn view(&self) -> CollectionRef<'_> {
        self.collection.view()
    }

    #[inline]
    pub(crate) fn section(&self, section: usize) -> Section<'_> {
        self.view().section(section)
    }

    /// Emits a keyspace event. The store adds `new`, and `del` if the collection ends up empty.
    pub(crate) fn notify(&mut self, class: Classes, event: &'static str) {
        self.events.push((class, event));
    }

    /// Gives the key a new version even if no pair changes, where Redis would make `WATCH` fail.
    pub(crate) fn touch(&mut self) {
        self.changed = true;
    }

    pub(crate) fn insert(&mut self, section: usize, at: impl Into<Position>, key: &[u8], value: &[u8]) {
        self.splice(section, at.into(), 0, Some(Pair { key, value }));
    }

    pub(crate) fn push(&mut self, section: usize, key: &[u8], value: &[u8]) {
        self.insert(section, usize::MAX, key, value);
    }

    pub(crate) fn replace(&mut self, section: usize, at: impl Into<Position>, key: &[u8], value: &[u8]) {
        self.splice(section, at.into(), 1, Some(Pair { key, value }));
    }

    pub(crate) fn remove(&mut self, section: usize, range: Range<usize>) {
        self.splice(section, range.start.into(), range.len(), None);
    }

    /// Sets a key in a sorted section. Returns true if it is new.
    pub(crate) fn put(&mut self, section: usize, key: &[u8], value: &[u8]) -> bool {
        let (at, old) = self.section(section).locate(key);
        let is_new = old.is_none();
        if old != Some(value) {
            self.splice(section, at, usize::from(!is_new), Some(Pair { key, value }));
        }
        is_new
    }

    /// Removes a key from a sorted section. Returns true if it was present.
    pub(crate) fn delete(&mut self, section: usize, key: &[u8]) -> bool {
        let (at, Some(_)) = self.section(section).locate(key) else { return false };
        self.splice(section, at, 1, None);
        true
    }

    fn splice(&mut self, section: usize, Position { index, offset }: Position, remove: usize, pair: Option<Pair<'_>>) {
        let len = self.section(section).len();
        let remove = remove.min(len.saturating_sub(index));
        let index = index.min(len);
        let mut short = [0; SHORT_BYTES_MAX];
        let mut long = Vec::new();
        let insert = match pair {
            Some(pair) => pair.encode_short(&mut short).unwrap_or_else(|| {
                long.reserve_exact(pair.key.len() + pair.value.len() + 10);
                pair.encode(&mut long);
                &long
            }),
            None if remove == 0 => return,
            None => &[],
        };
        self.apply(Edit { section, index, remove, insert, inserted: pair.is_some().into(), offset });
    }

    /// Applies an edit that is within its section.
    #[inline]
    pub(crate) fn apply(&mut self, edit: Edit<'_>) {
        if let Some(log) = &mut self.log {
            let view = self.collection.view();
            if Formats::of_type(view.kind).contains(Formats::V6) && (edit.remove, edit.inserted) == (1, 1) {
                encode_patch(view.section(edit.section), edit, log);
            } else {
                edit.encode(log);
            }
        }
        self.collection.apply(edit);
        self.changed = true;
    }

    /// Applies encoded edits. Returns `None`, possibly after applying some, if one is malformed or out of range.
    pub(crate) fn apply_encoded(&mut self, mut edits: &[u8]) -> Option<()> {
        while let [first, rest @ ..] = edits {
            if let Some(section) = usize::from(*first).checked_sub(SECTIONS_MAX).filter(|it| *it < SECTIONS_MAX) {
                edits = rest;
                let index = take_varint(&mut edits)?;
                let old = self.section(section).get(index)?;
                let key = take_patched(old.key, &mut edits)?;
                let value = take_patched(old.value, &mut edits)?;
                self.replace(section, index, &key, &value);
                continue;
            } else if let Some(section) = usize::from(*first).checked_sub(BITS_TAG).filter(|it| *it < SECTIONS_MAX) {
                edits = rest;
                self.apply_bits(section, take_bytes(&mut edits)?)?;
                continue;
            }
            let edit = Edit::take(&mut edits).filter(|edit| edit.section < SECTIONS_MAX)?;
            (edit.index.checked_add(edit.remove)? <= self.section(edit.section).len()).then(|| self.apply(edit))?;
        }
        Some(())
    }
}
