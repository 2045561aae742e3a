//! Deltas: the value of an entry that describes a write relative to the key's previous version.
//!
//! The entry itself carries the new version and expiry time.

use serde::{Deserialize, Serialize};

use crate::base::hlc::Version;
use crate::base::metadata::ItemMetadata;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Delta<'a> {
    /// The version that the change applies to. A replica with another version must fetch the whole value.
    /// [`Version::ZERO`] marks a patch of the empty string, which replaces any value.
    pub(crate) base: Version,
    #[serde(borrow)]
    pub(crate) change: DeltaChange<'a>,
}

/// Variants are encoded by position, so only append.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum DeltaChange<'a> {
    /// Only the version and expiry time change.
    Restamp,
    /// Encoded edits of a collection, and its checksum afterwards.
    Edits {
        #[serde(with = "serde_bytes")]
        edits: &'a [u8],
        checksum: u64,
    },
    /// Encoded splices of a string (`protocol::patch`), and its length and metadata afterwards.
    Patch {
        #[serde(with = "serde_bytes")]
        splices: &'a [u8],
        len: usize,
        marks: ItemMetadata,
    },
}

impl<'a> Delta<'a> {
    pub(crate) fn encode(self) -> Vec<u8> {
        postcard::to_extend(&self, Vec::with_capacity(128)).expect("writing to a Vec cannot fail")
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}
