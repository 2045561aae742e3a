//! Changes on their way to the log. Large collections travel as copy-on-write clones, which the log writer encodes.

use super::journal::Change;
use crate::base::encoding::Encoding;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::types::collection::Collection;

/// One version of a collection, to be written to disk.
#[derive(Debug)]
pub(crate) struct CollectionEntry {
    pub(crate) key: Box<[u8]>,
    pub(crate) version: Version,
    pub(crate) deadline: Option<UnixMs>,
    pub(crate) collection: Collection,
}

impl CollectionEntry {
    /// The entry, with `value` as its bytes.
    pub(crate) fn with_value<'a>(&self, value: &'a [u8]) -> EntryRef<'a> {
        let marks = Encoding::Collection(self.collection.view().kind).metadata();
        EntryRef { version: self.version, body: BodyRef::Live { value, deadline: self.deadline, marks } }
    }

    /// Appends the whole collection as one change.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        Change::Entry { key: &self.key, entry: self.with_value(&self.collection.view().encode()) }.encode(out);
    }
}

/// Changes that are written in one block, so that a crash keeps all of them or none.
#[derive(Debug, Default)]
pub(crate) struct ChangeBatch {
    pub(crate) bytes: Vec<u8>,
    /// Each collection belongs at an offset of `bytes`. The offsets ascend.
    pub(crate) collections: Vec<(usize, CollectionEntry)>,
}

impl ChangeBatch {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.collections.is_empty()
    }

    /// Appends the encoded changes.
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        let mut start = 0;
        for (offset, collection) in self.collections {
            out.extend_from_slice(&self.bytes[start..offset]);
            collection.encode(out);
            start = offset;
        }
        out.extend_from_slice(&self.bytes[start..]);
    }
}
