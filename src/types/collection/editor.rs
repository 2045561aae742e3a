//! Changes a collection and records the edits, which become the delta for replicas and the log.

use std::ops::Range;

use smallvec::SmallVec;

use super::pair::{self, Pair, put_bytes, put_varint, take_bytes, take_varint};
use super::{Collection, CollectionRef, Section};
use crate::base::notify::Classes;

/// Replaces `remove` pairs at `index` with the `inserted` pairs in `insert`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Edit<'a> {
    pub(crate) section: usize,
    pub(crate) index: usize,
    pub(crate) remove: usize,
    pub(super) insert: &'a [u8],
    pub(crate) inserted: usize,
}

impl<'a> Edit<'a> {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        [self.section, self.index, self.remove].into_iter().for_each(|number| put_varint(out, number));
        put_bytes(out, self.insert);
    }

    pub(crate) fn take(input: &mut &'a [u8]) -> Option<Self> {
        let (section, index, remove, insert) =
            (take_varint(input)?, take_varint(input)?, take_varint(input)?, take_bytes(input)?);
        Some(Self { section, index, remove, insert, inserted: pair::count(insert)? })
    }
}

/// Write access to a collection. Indices past the end of a section are clamped.
pub(crate) struct Editor<'a> {
    collection: &'a mut Collection,
    log: Option<&'a mut Vec<u8>>,
    pub(crate) changed: bool,
    pub(crate) events: SmallVec<[(Classes, &'static str); 2]>,
}

impl Collection {
    /// Starts editing. The encoded edits are appended to `log`.
    pub(crate) fn edit<'a>(&'a mut self, log: Option<&'a mut Vec<u8>>) -> Editor<'a> {
        Editor { collection: self, log, changed: false, events: SmallVec::new() }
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

    pub(crate) fn insert(&mut self, section: usize, index: usize, key: &[u8], value: &[u8]) {
        self.splice(section, index..index, Some(Pair { key, value }));
    }

    pub(crate) fn push(&mut self, section: usize, key: &[u8], value: &[u8]) {
        self.insert(section, usize::MAX, key, value);
    }

    pub(crate) fn replace(&mut self, section: usize, index: usize, key: &[u8], value: &[u8]) {
        self.splice(section, index..index + 1, Some(Pair { key, value }));
    }

    pub(crate) fn remove(&mut self, section: usize, range: Range<usize>) {
        self.splice(section, range, None);
    }

    /// Sets a key in a sorted section. Returns true if it is new.
    pub(crate) fn put(&mut self, section: usize, key: &[u8], value: &[u8]) -> bool {
        let (index, old) = self.section(section).search(key);
        let is_new = old.is_none();
        if old != Some(value) {
            self.splice(section, index..index + usize::from(!is_new), Some(Pair { key, value }));
        }
        is_new
    }

    /// Removes a key from a sorted section. Returns true if it was present.
    pub(crate) fn delete(&mut self, section: usize, key: &[u8]) -> bool {
        let (index, Some(_)) = self.section(section).search(key) else { return false };
        self.remove(section, index..index + 1);
        true
    }

    fn splice(&mut self, section: usize, range: Range<usize>, pair: Option<Pair<'_>>) {
        let len = self.section(section).len();
        let range = range.start.min(len)..range.end.min(len);
        let mut insert = Vec::with_capacity(pair.map_or(0, |pair| pair.key.len() + pair.value.len() + 10));
        match pair {
            Some(pair) => pair.encode(&mut insert),
            None if range.is_empty() => return,
            None => {}
        }
        let edit =
            Edit { section, index: range.start, remove: range.len(), insert: &insert, inserted: pair.is_some().into() };
        self.apply(edit);
    }

    /// Applies an edit that is within its section.
    #[inline]
    pub(crate) fn apply(&mut self, edit: Edit<'_>) {
        if let Some(log) = &mut self.log {
            edit.encode(log);
        }
        self.collection.apply(edit);
        self.changed = true;
    }
}
