//! Takes snapshots of single values, splits them into chunks, and reassembles and installs them on another replica.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::encoding::Encoding;
use crate::base::entry::{Body, BodyRef, Entry, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::limits::VALUE_BYTES_MAX;
use crate::protocol::chunk::{Chunk, Cursor};
use crate::protocol::native::encode_payload;
use crate::storage::merge::Applied;
use crate::storage::observers::Cause;
use crate::storage::store::Store;
use crate::storage::table::{body_of, collection_of, release};
use crate::types::collection::{Collection, CollectionRef};

/// The size of a chunk of a collection, and of the largest collection that repair and hints send whole.
const COLLECTION_CHUNK_BYTES: usize = 64 * 1024;
/// The same for a string, which needs no decoding.
const STRING_CHUNK_BYTES: usize = 1024 * 1024;

/// One version of a value. It shares memory with the stored value until that changes.
pub(crate) struct Snapshot {
    /// A reference if the value is in `collection`.
    pub(crate) entry: Entry,
    collection: Option<Collection>,
}

impl From<Entry> for Snapshot {
    fn from(entry: Entry) -> Self {
        Self { entry, collection: None }
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        if let Some(collection) = self.collection.take() {
            release::free_collection(collection);
        }
        if let Body::Live { value, .. } = &mut self.entry.body {
            release::free(std::mem::take(value));
        }
    }
}

impl Snapshot {
    /// Encodes the [`Chunk`] at `cursor`, and returns true with the last one.
    pub(crate) fn chunk(&self, cursor: Cursor) -> Option<(Vec<u8>, bool)> {
        let Body::Live { value: ref string, deadline, marks } = self.entry.body else { return None };
        let mut edits = Vec::new();
        let mut next = None;
        let (value, marks, checksum) = if let Some(collection) = self.collection.as_ref().map(Collection::view) {
            for edit in collection.edits_from(usize::from(u8::try_from(cursor.section).ok()?), cursor.index) {
                if edits.len() >= COLLECTION_CHUNK_BYTES {
                    next = Some(Cursor { section: edit.section, index: edit.index, ..cursor });
                    break;
                }
                edit.encode(&mut edits);
            }
            (&edits[..], Encoding::Collection(collection.kind).metadata(), collection.checksum())
        } else {
            let end = cursor.index.saturating_add(STRING_CHUNK_BYTES).min(string.len());
            let part = string.get(cursor.index..end)?;
            next = (end < string.len()).then_some(Cursor { index: end, ..cursor });
            (part, marks, xxh3_64(part))
        };
        let entry = EntryRef { version: self.entry.version, body: BodyRef::Live { value, deadline, marks } };
        Some((encode_payload(&Chunk { entry, string_bytes: string.len(), checksum, next }), next.is_none()))
    }
}

/// Builds a snapshot from its chunks.
#[derive(Default)]
pub(crate) struct Assembler {
    snapshot: Option<Snapshot>,
    string: Vec<u8>,
}

impl Assembler {
    /// The version that is being assembled.
    pub(crate) fn version(&self) -> Option<Version> {
        self.snapshot.as_ref().map(|snapshot| snapshot.entry.version)
    }

    /// Adds the next chunk. Returns `None` if it is malformed, belongs to another version or has a wrong checksum.
    pub(crate) fn add(&mut self, chunk: &Chunk<'_>) -> Option<()> {
        let BodyRef::Live { value, marks, .. } = chunk.entry.body else { return None };
        let snapshot = self.snapshot.get_or_insert_with(|| chunk.entry.to_reference().to_entry().into());
        (snapshot.entry.version == chunk.entry.version && chunk.string_bytes <= VALUE_BYTES_MAX).then_some(())?;
        match marks.encoding() {
            Encoding::Collection(kind) => {
                let collection = snapshot.collection.get_or_insert_with(|| Collection::new(kind));
                collection.apply_encoded(value)?;
                let view = collection.view();
                (chunk.next.is_some() || !view.is_empty() && view.checksum() == chunk.checksum).then_some(())
            }
            Encoding::String => {
                let left = chunk.string_bytes.checked_sub(self.string.len() + value.len())?;
                self.string.reserve_exact(value.len() + left);
                self.string.extend_from_slice(value);
                if left == 0 {
                    snapshot.entry = chunk.entry.to_entry_with(|_| std::mem::take(&mut self.string).into());
                }
                (xxh3_64(value) == chunk.checksum && (left == 0) == chunk.next.is_none()).then_some(())
            }
            Encoding::Delta | Encoding::Reference | Encoding::Siblings => None,
        }
    }

    pub(crate) fn finish(self) -> Option<Snapshot> {
        self.snapshot
    }
}

impl Store {
    /// Takes constant time. The value must not be on disk.
    pub(crate) fn snapshot_value(&self, key: &[u8]) -> Option<Snapshot> {
        let live = self.stored(key)?;
        let collection = collection_of(live).map(CollectionRef::to_collection);
        let entry = if collection.is_some() { live.entry().to_reference().to_entry() } else { self.peek_owned(key)? };
        Some(Snapshot { entry, collection })
    }

    /// Merges a snapshot, bypassing the write fence. Returns true if it replaced the local entry.
    pub(crate) fn install(&mut self, key: &[u8], snapshot: &Snapshot, now: UnixMs) -> bool {
        match (self.merge(key, &snapshot.entry, false, now), &snapshot.collection, &snapshot.entry.body) {
            (None, Some(collection), Body::Live { deadline, .. }) => {
                let write = self.write_of(Cause::Replica, key);
                self.insert_versioned(write, body_of(collection, *deadline), snapshot.entry.version);
                true
            }
            (applied, ..) => applied == Some(Applied::Newer),
        }
    }

    /// The entries of a prefix of `keys`, for repair and hints. Values larger than a chunk become references.
    pub(crate) fn entries_to_send(&self, keys: &[Bytes]) -> Vec<Option<Entry>> {
        let mut entries = Vec::new();
        let mut encoded_bytes = 0;
        for key in keys {
            let live = self.stored(key);
            entries.push(match live.map(|live| (live, live.large_collection())) {
                Some((_, Some(collection))) if collection.memory() <= COLLECTION_CHUNK_BYTES => {
                    encoded_bytes += collection.memory();
                    self.whole_entry(key)
                }
                Some((live, None)) if live.value().len() > STRING_CHUNK_BYTES => {
                    Some(live.entry().to_reference().to_entry())
                }
                _ => self.peek_owned(key),
            });
            if encoded_bytes >= 2 * COLLECTION_CHUNK_BYTES {
                break;
            }
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::encoding::CollectionType;
    use crate::protocol::native::decode_payload;
    use crate::storage::table::is_well_formed;

    fn copy(snapshot: &Snapshot, checksum_error: u64) -> Option<Snapshot> {
        let mut assembler = Assembler::default();
        let mut next = Some(Cursor::default());
        while let Some(cursor) = next {
            let (bytes, _) = snapshot.chunk(cursor).unwrap();
            let mut chunk: Chunk<'_> = decode_payload(&bytes).unwrap();
            chunk.checksum ^= checksum_error;
            assembler.add(&chunk)?;
            next = chunk.next;
        }
        assembler.finish()
    }

    fn entry(value: Vec<u8>, encoding: Encoding) -> Entry {
        let body = Body::Live { value: value.into(), deadline: Some(7), marks: encoding.metadata() };
        Entry { version: Version { time: 1, origin: 2 }, body }
    }

    #[test]
    fn strings_are_copied_and_verified() {
        for len in [0, 1, STRING_CHUNK_BYTES, STRING_CHUNK_BYTES + 1] {
            let snapshot = Snapshot::from(entry((0..len).map(|n| (n % 251) as u8).collect(), Encoding::String));
            assert!(copy(&snapshot, 0).unwrap().entry == snapshot.entry, "{len}");
            assert!(copy(&snapshot, 1).is_none());
        }
    }

    #[test]
    fn collections_are_copied_and_verified() {
        for len in [1usize, 100, 5_000] {
            let mut collection = Collection::new(CollectionType::Hash);
            for n in 0..len {
                collection.edit(None).push(n % 2 * 2, &n.to_be_bytes(), &[0; 50]);
            }
            let encoded = collection.view().encode();
            let snapshot = Snapshot { entry: entry(Vec::new(), Encoding::Reference), collection: Some(collection) };
            assert!(copy(&snapshot, 0).unwrap().collection.as_ref().unwrap().view().encode() == encoded, "{len}");
            assert!(copy(&snapshot, 1).is_none());

            let is_accepted = |bytes: &[u8]| {
                is_well_formed(entry(bytes.to_vec(), Encoding::Collection(CollectionType::Hash)).as_ref())
            };
            assert!(is_accepted(&encoded) && !is_accepted(&encoded[..encoded.len() - 1]) && !is_accepted(&[]));
        }
    }
}
