//! The stored records of blobs, and the requests that move chunks between members.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::history::{Hash, Hex};
use crate::base::slot::{Partition, Slot};
use crate::base::system_key::{self, Kind};

/// Identifies an upload.
pub type UploadId = Hex<16>;
/// The uploads that refer to a chunk or a blob.
pub(crate) type References = BTreeSet<UploadId>;

/// The name of a record.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Name {
    /// Holds [`References`]. The blob exists if one of these uploads has finished with its hash.
    Blob(Hash),
    /// Holds [`References`]. The owners of this record store the chunk.
    Chunk(Hash),
    /// Holds an [`Upload`].
    Upload(UploadId),
}

impl Name {
    /// Blobs sort first, which listings rely on.
    pub(crate) fn text(self) -> String {
        match self {
            Self::Blob(hash) => format!("b{hash}"),
            Self::Chunk(hash) => format!("c{hash}"),
            Self::Upload(id) => format!("u{id}"),
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        match text.split_at_checked(1)? {
            ("b", hash) => hash.parse().ok().map(Self::Blob),
            ("c", hash) => hash.parse().ok().map(Self::Chunk),
            ("u", id) => id.parse().ok().map(Self::Upload),
            _ => None,
        }
    }

    pub(crate) fn chunk(self) -> Option<Hash> {
        if let Self::Chunk(hash) = self { Some(hash) } else { None }
    }

    pub(crate) fn key(self) -> Bytes {
        let text = self.text();
        system_key::new(Kind::Blob, Slot::of(text.as_bytes()), text.as_bytes())
    }

    pub(crate) fn partition(self) -> Partition {
        Partition::of(&self.key())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum State {
    Open {
        active_ms: u64,
    },
    Finished(Hash),
    /// A quorum stores this before the record is removed, so an upload that is seen to be absent cannot return.
    Discarded,
}

/// An upload in progress, or the manifest of a blob.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Upload {
    pub(crate) state: State,
    /// Hashes and sizes, in the order of the content.
    pub(crate) chunks: Vec<(Hash, u64)>,
}

impl Upload {
    pub(crate) fn size(&self) -> u64 {
        self.chunks.iter().map(|(_, size)| size).sum()
    }
}

/// The payload of `Ask::Blob`. Variants are encoded by position, so only append.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum ChunkRequest {
    /// Checks for an intact copy.
    Has(Hash),
    Get(Hash),
    Put(Hash, Bytes),
    /// Schedules garbage collection.
    Sweep,
    Status,
}

/// The chunks that a member should have and lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChunkStatus {
    /// The number of those that another member may have, and their partitions.
    pub(crate) missing: u64,
    pub(crate) partitions: BTreeSet<u16>,
    /// The blobs that need a chunk which no member has.
    pub(crate) lost: BTreeSet<Hash>,
}

/// Variants are encoded by position, so only append.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChunkReply {
    Done,
    Data(Bytes),
    Missing,
    NoSpace,
    Failed,
    Status(ChunkStatus),
}
