//! Changes on their way to the log. Large values share their memory with the store until the log writer encodes them.

use bytes::Bytes;

use super::binary::split_at_field;
use super::journal::Change;
use super::native::encode_payload;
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
        let view = self.collection.view();
        let (head, tail) = around_value(&self.key, self.with_value(&[]), view.encoded_len());
        out.extend_from_slice(&head);
        view.encode_into(out);
        out.extend_from_slice(&tail);
    }
}

/// Returns the encoding of a live entry before and after its value, which has `len` bytes.
fn around_value(key: &[u8], mut entry: EntryRef<'_>, len: usize) -> (Vec<u8>, Vec<u8>) {
    let BodyRef::Live { value, deadline, marks } = &mut entry.body else { unreachable!("a tombstone has no value") };
    let tail = encode_payload(&(deadline, marks));
    *value = &[];
    (split_at_field(&encode_payload(&Change::Entry { key, entry }), tail.len(), len).0, tail)
}

/// A value that is not encoded yet.
#[derive(Debug)]
enum Deferred {
    Collection(CollectionEntry),
    /// Only the value of an entry.
    String(Bytes),
}

/// Changes that are written in one block, so that a crash keeps all of them or none.
#[derive(Debug, Default)]
pub(crate) struct ChangeBatch {
    pub(crate) bytes: Vec<u8>,
    /// Each value belongs at an offset of `bytes`. The offsets ascend.
    deferred: Vec<(usize, Deferred)>,
}

impl From<Vec<u8>> for ChangeBatch {
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes, deferred: Vec::new() }
    }
}

impl ChangeBatch {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.deferred.is_empty()
    }

    pub(crate) fn add_collection(&mut self, collection: CollectionEntry) {
        self.deferred.push((self.bytes.len(), Deferred::Collection(collection)));
    }

    /// Adds an entry without copying its `value`.
    pub(crate) fn add_shared(&mut self, key: &[u8], entry: EntryRef<'_>, value: Bytes) {
        let (head, tail) = around_value(key, entry, value.len());
        self.bytes.extend_from_slice(&head);
        self.deferred.push((self.bytes.len(), Deferred::String(value)));
        self.bytes.extend_from_slice(&tail);
    }

    /// Appends the encoded changes.
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        if out.is_empty() && self.deferred.is_empty() && self.bytes.len() > out.capacity() {
            *out = self.bytes;
            return;
        }
        let mut start = 0;
        for (offset, deferred) in self.deferred {
            out.extend_from_slice(&self.bytes[start..offset]);
            match deferred {
                Deferred::Collection(collection) => collection.encode(out),
                Deferred::String(value) => out.extend_from_slice(&value),
            }
            start = offset;
        }
        out.extend_from_slice(&self.bytes[start..]);
    }
}
