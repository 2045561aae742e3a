//! Clients' blob requests. They travel in `Ask::Admin`, which an older node answers with status 404.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::blob::UploadId;
use super::history::Hash;
use super::native::{PeerRequest, encode_payload};

/// Maximum content in one reply.
pub(crate) const READ_BYTES_MAX: usize = 4 << 20;
/// Maximum blobs in one page of a listing.
pub(crate) const PAGE_BLOBS_MAX: usize = 1000;

/// A stored blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Blob {
    /// The SHA-256 of the content.
    pub hash: Hash,
    /// The size in bytes.
    pub size: u64,
}

impl Blob {
    pub(crate) fn new((hash, size): (Hash, u64)) -> Self {
        Self { hash, size }
    }
}

/// A request. `Answer::Reply` holds its result in postcard. Variants are encoded by position, so only append.
#[derive(Clone, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Request {
    /// Returns the ID of a new upload.
    Begin { size: Option<u64> },
    /// Returns the number of bytes that an upload has received.
    Offset { upload: UploadId },
    /// Adds content at `offset`, and returns the new offset.
    Append { upload: UploadId, offset: u64, data: Bytes },
    /// Stores the blob if its content has this hash, and returns a [`Blob`].
    Finish { upload: UploadId, hash: Hash },
    /// Returns an optional [`Blob`].
    Stat(Hash),
    /// Returns the bytes of a range.
    Read { hash: Hash, offset: u64, length: u64 },
    /// Returns a page of blobs, and the next cursor if there is one.
    List { cursor: Option<Hash> },
    /// Returns whether the blob existed.
    Delete(Hash),
}

impl Request {
    /// Returns the content of `Ask::Admin`.
    pub fn encode(&self) -> Vec<u8> {
        PeerRequest::Blob(&encode_payload(self)).encode()
    }

    pub(crate) fn action(&self) -> Action {
        match self {
            Self::Begin { .. } | Self::Offset { .. } | Self::Append { .. } | Self::Finish { .. } => Action::Upload,
            Self::Stat(_) | Self::Read { .. } => Action::Read,
            Self::List { .. } => Action::List,
            Self::Delete(_) => Action::Delete,
        }
    }
}

/// A class of requests that need the same permission.
#[derive(Clone, Copy)]
pub(crate) enum Action {
    Read,
    Upload,
    List,
    Delete,
}
