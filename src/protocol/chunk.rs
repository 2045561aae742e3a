//! The payloads of `Ask::Chunk` and its answer, which copy a large value between replicas in parts.

use serde::{Deserialize, Serialize};

use crate::base::entry::EntryRef;

/// A position in a snapshot. The default asks for the start of a new snapshot.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Cursor {
    pub(crate) snapshot: u64,
    pub(crate) section: usize,
    /// The index of a pair in the section, or of a byte in a string.
    pub(crate) index: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ChunkRequest<'a> {
    #[serde(with = "serde_bytes")]
    pub(crate) key: &'a [u8],
    pub(crate) cursor: Cursor,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Chunk<'a> {
    /// The value is a part of a string, or edits that append pairs to a collection.
    #[serde(borrow)]
    pub(crate) entry: EntryRef<'a>,
    /// The length of the whole string, or 0 for a collection.
    pub(crate) string_bytes: usize,
    /// The checksum of the whole collection, or the XXH3 hash of this part of a string.
    pub(crate) checksum: u64,
    pub(crate) next: Option<Cursor>,
}
