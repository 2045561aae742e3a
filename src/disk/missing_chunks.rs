//! The blob chunks that a node has a record of, but no copy.

use std::collections::BTreeMap;

use crate::base::hlc::UnixMs;
use crate::base::slot::Partition;
use crate::protocol::blob::Name;
use crate::protocol::history::Hash;

/// The result of the latest search for a chunk on the other members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Search {
    NotTried,
    /// A member did not answer, or this node has no space.
    Failed,
    /// No member had it. It may have moved during the search, so this needs confirmation.
    NotFound,
    /// No member has it. These blobs need it; there are none if its upload was interrupted.
    Absent(Vec<Hash>),
}

#[derive(Clone, Debug)]
pub(crate) struct MissingChunk {
    pub(crate) partition: Partition,
    /// When its record was written, or 0.
    pub(crate) written_ms: UnixMs,
    pub(crate) search: Search,
    pub(crate) retry_ms: UnixMs,
}

#[derive(Default)]
pub(crate) struct MissingChunks(pub(crate) BTreeMap<Hash, MissingChunk>);

impl MissingChunks {
    /// Adds a chunk. A newer record of an absent one starts another search, because an upload may have stored it.
    pub(super) fn insert(&mut self, hash: Hash, written_ms: UnixMs) {
        let new = MissingChunk {
            partition: Name::Chunk(hash).partition(),
            written_ms,
            search: Search::NotTried,
            retry_ms: 0,
        };
        let known = self.0.entry(hash).or_insert_with(|| new.clone());
        if matches!(known.search, Search::Absent(_)) && written_ms > known.written_ms {
            *known = new;
        }
    }
}
