//! Deltas: the value of an entry that describes a write relative to the key's previous version.
//!
//! The entry itself carries the new version and expiry time.

use serde::{Deserialize, Serialize};

use super::binary::split_at_field;
use super::native::encode_payload;
use crate::base::encoding::Encoding;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::Version;
use crate::base::limits::LARGE_VALUE_BYTES;
use crate::base::metadata::ItemMetadata;
use crate::types::collection::SECTIONS_MAX;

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
    /// The value of another stored key, whose version is the base. Format 7.
    Copy {
        #[serde(with = "serde_bytes")]
        from: &'a [u8],
    },
    /// Only in a Raft log: in the entry's partition, the older keys of two databases change places, and get the entry's
    /// version. Format 7.
    Swap([u8; 2]),
    /// Only in a copy for a backup: the parts of a collection follow, with this many pairs in each section. Older
    /// releases ignore it, like any delta of an absent key.
    Outline([usize; SECTIONS_MAX]),
}

impl<'a> Delta<'a> {
    pub(crate) fn encode(self) -> Vec<u8> {
        postcard::to_extend(&self, Vec::with_capacity(128)).expect("writing to a Vec cannot fail")
    }

    /// Like [`Self::encode`] for [`DeltaChange::Edits`], but reuses the buffer of large edits.
    #[inline]
    pub(crate) fn encode_edits(base: Version, mut edits: Vec<u8>, checksum: u64) -> Vec<u8> {
        if edits.len() < LARGE_VALUE_BYTES {
            return Delta { base, change: DeltaChange::Edits { edits: &edits, checksum } }.encode();
        }
        let empty = Delta { base, change: DeltaChange::Edits { edits: &[], checksum } }.encode();
        let (head, tail) = split_at_field(&empty, encode_payload(&checksum).len(), edits.len());
        edits.reserve_exact(head.len() + tail.len());
        edits.splice(..0, head);
        edits.extend_from_slice(tail);
        edits
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }

    /// The delta in an entry, if it has one.
    pub(crate) fn of(entry: EntryRef<'a>) -> Option<Self> {
        match entry.body {
            BodyRef::Live { value, marks, .. } if marks.encoding() == Encoding::Delta => Self::decode(value),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: Version = Version { time: 1, origin: 2 };

    #[test]
    fn the_deltas_of_format_7_are_stable() {
        let encoded = |change| Delta { base: BASE, change }.encode();
        let head = Delta { base: BASE, change: DeltaChange::Restamp }.encode().len() - 1;
        assert_eq!(encoded(DeltaChange::Copy { from: b"k" })[head..], *b"\x03\x01k");
        assert_eq!(encoded(DeltaChange::Swap([0, 9]))[head..], [4, 0, 9]);
        assert_eq!(
            encoded(DeltaChange::Outline([0, 300, 0, 0, 0, 0, 0, 0]))[head..],
            [5, 0, 0xac, 2, 0, 0, 0, 0, 0, 0]
        );
    }

    #[test]
    fn large_edits_have_the_same_encoding_in_their_own_buffer() {
        let edits = vec![7; LARGE_VALUE_BYTES];
        let checksum = u64::MAX;
        let copied = Delta { base: BASE, change: DeltaChange::Edits { edits: &edits, checksum } }.encode();
        assert!(Delta::encode_edits(BASE, edits, checksum) == copied);
    }
}
