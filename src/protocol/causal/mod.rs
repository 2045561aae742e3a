//! Causal keyspaces: their requests and replies, and the sibling sets that they store.

pub(crate) mod set;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::base::hlc::{UnixMs, Version};

/// The most siblings that a write may leave. Merging the sets of several replicas can give more.
pub const SIBLINGS_MAX: usize = 64;
/// The size of all siblings after a write. The sets of several replicas must fit in a frame when they are merged.
pub(crate) const SET_BYTES_MAX: usize = 8 << 20;

/// An operation on a causal key. A context is the text from an earlier [`Reply`] for the same key. Append only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Request {
    /// Reads the siblings. With a context, fails rather than return an older state.
    Get { context: Option<String> },
    /// Replaces the siblings that the context covers. Without a context, adds a sibling.
    Put { context: Option<String>, value: Bytes, ttl_ms: Option<u64>, flags: u32 },
    /// Removes the siblings that the context covers. Without a context, removes all that the coordinator holds.
    Delete { context: Option<String> },
}

impl Request {
    pub(crate) fn context(&self) -> Option<&str> {
        let (Self::Get { context } | Self::Put { context, .. } | Self::Delete { context }) = self;
        context.as_deref()
    }
}

/// One of the concurrent values of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sibling {
    /// Identifies the write.
    pub version: Version,
    /// The value.
    pub value: Bytes,
    /// The expiry time.
    pub expires_ms: Option<UnixMs>,
    /// Memcached client flags.
    pub flags: u32,
}

/// The result of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// After a read, the siblings, newest first. Empty after a write.
    pub siblings: Vec<Sibling>,
    /// The number of siblings that the key has now.
    pub count: usize,
    /// The number of siblings that a write removed.
    pub replaced: usize,
    /// Covers the siblings that were read, or the one that was written, and never one that the client has not seen.
    pub context: String,
}

impl Reply {
    /// Decodes the content of the bulk string.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        super::record::decode(bytes)
    }
}
