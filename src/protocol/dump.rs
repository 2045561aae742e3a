//! Trellis's own payload for `RESTORE`: a value and its client flags, without the expiry time. Backups, exports and
//! copies between nodes use it. `DUMP` returns it only for what Redis 7's payload cannot hold: a string with flags, or
//! a stream with idempotent producers.
//!
//! ```text
//! 0  version, 0x54     1
//! 1  client flags      4   little endian
//! 5  value             n
//!    XXH3-64 of all the above, little endian   8
//! ```
//!
//! The payload of a collection has version 0x55, its type in the place of the flags, and its encoding as the value.
//!
//! A collection that is too large for one payload travels in parts, which have version 0x56.
//!
//! Redis's own payloads begin with the type of an object, all below 0x40. The `rdb` module encodes and decodes them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::native::{decode_extended, encode_payload};
use crate::base::hlc::{UnixMs, Version};
use crate::base::limits::VALUE_BYTES_MAX;
use crate::base::wall::WallOffset;
use crate::types::collection::{CollectionRef, CollectionType, SECTIONS_MAX};
use crate::types::{has_times, shift_times};

const VERSION: u8 = 0x54;
const COLLECTION_VERSION: u8 = 0x55;
const PART_VERSION: u8 = 0x56;
/// A part ends once it has this many bytes.
pub(crate) const PART_BYTES: usize = 2 << 20;
/// Longest payload of a collection. It leaves room for the rest of an operation.
pub(crate) const COLLECTION_BYTES_MAX: usize = VALUE_BYTES_MAX - 1024;
/// A backup holds a collection that uses more memory in parts.
#[doc(hidden)]
pub const WHOLE_BYTES_MAX: usize = 8 << 20;
pub(crate) const TOO_LARGE: &str = "ERR a collection of 512 MiB or more cannot be serialized";
const HEAD_BYTES: usize = 5;
const SUM_BYTES: usize = 8;
/// Bytes of a payload besides the value.
pub const DUMP_BYTES: usize = HEAD_BYTES + SUM_BYTES;

/// The payload of a value.
pub fn pack(value: &[u8], flags: u32) -> Bytes {
    pack_as(VERSION, value, flags)
}

pub(crate) fn pack_collection(collection: CollectionRef<'_>) -> Result<Bytes, &'static str> {
    let mut payload = Vec::new();
    append_collection(collection, &mut payload).map(|()| payload.into())
}

pub(crate) fn append_collection(collection: CollectionRef<'_>, out: &mut Vec<u8>) -> Result<(), &'static str> {
    let start = out.len();
    let bytes = collection.encoded_len() + DUMP_BYTES;
    if bytes > COLLECTION_BYTES_MAX {
        return Err(TOO_LARGE);
    }
    out.reserve_exact(bytes);
    out.push(COLLECTION_VERSION);
    out.extend_from_slice(&(collection.kind as u32).to_le_bytes());
    collection.encode_into(out);
    out.extend_from_slice(&xxh3_64(&out[start..]).to_le_bytes());
    Ok(())
}

/// Like [`pack_collection`], with wall times.
pub(crate) fn pack_for_client(collection: CollectionRef<'_>, wall: WallOffset) -> Result<Bytes, &'static str> {
    if wall.is_zero() || !has_times(collection) {
        return pack_collection(collection);
    }
    let mut copy = collection.to_collection();
    shift_times(&mut copy.edit(None), wall.0);
    pack_collection(copy.view())
}

fn pack_as(version: u8, value: &[u8], flags: u32) -> Bytes {
    let mut payload = Vec::with_capacity(DUMP_BYTES + value.len());
    payload.push(version);
    payload.extend_from_slice(&flags.to_le_bytes());
    payload.extend_from_slice(value);
    payload.extend_from_slice(&xxh3_64(&payload).to_le_bytes());
    payload.into()
}

/// Returns the value, without copying, and the flags. Returns `None` for an unknown version or a corrupt payload.
pub fn unpack(payload: &Bytes) -> Option<(Bytes, u32)> {
    unpack_as(VERSION, payload).map(|(value, flags)| (payload.slice_ref(value), flags))
}

/// The type that the payload of a collection, or of a part, declares.
pub(crate) fn collection_type(payload: &[u8]) -> Option<CollectionType> {
    let [COLLECTION_VERSION | PART_VERSION, kind, 0, 0, 0, ..] = *payload else { return None };
    CollectionType::ALL.get(usize::from(kind)).copied()
}

/// Checks the checksum and the structure of a collection, but not the rules of its type.
pub(crate) fn unpack_collection(payload: &[u8]) -> Option<CollectionRef<'_>> {
    CollectionRef::decode(collection_type(payload)?, unpack_as(COLLECTION_VERSION, payload)?.0)
}

/// Consecutive pairs of a collection. `RESTORE` takes the parts in order.
#[derive(Serialize, Deserialize)]
pub(crate) struct Part<'a> {
    pub(crate) is_first: bool,
    /// The checksum of the whole collection, in the last part.
    pub(crate) checksum: Option<u64>,
    /// Encoded edits that append the pairs.
    #[serde(with = "serde_bytes")]
    pub(crate) edits: &'a [u8],
    /// Converts the times in the edits to wall time. It follows the other fields, unless it is 0.
    #[serde(skip)]
    pub(crate) wall: WallOffset,
}

impl<'a> Part<'a> {
    pub(crate) fn pack(&self, kind: CollectionType) -> Bytes {
        let mut encoded = encode_payload(self);
        if !self.wall.is_zero() {
            encoded.extend(encode_payload(&self.wall));
        }
        pack_as(PART_VERSION, &encoded, kind as u32)
    }

    pub(crate) fn unpack(payload: &'a [u8]) -> Option<(CollectionType, Self)> {
        let (part, wall) = decode_extended(unpack_as(PART_VERSION, payload)?.0).ok()?;
        Some((collection_type(payload)?, Self { wall: wall.unwrap_or_default(), ..part }))
    }
}

/// A part of a collection that is read from a shard. The parts of one key follow each other.
#[doc(hidden)]
#[non_exhaustive]
pub struct CollectionPart {
    /// The stored key.
    pub key: Bytes,
    /// Whether this part completes the collection.
    pub is_last: bool,
    pub(crate) version: Version,
    /// In wall time.
    pub(crate) expires_at: Option<UnixMs>,
    pub(crate) payload: Bytes,
    /// The pairs in each section of the whole collection.
    pub(crate) lens: [usize; SECTIONS_MAX],
}

impl CollectionPart {
    /// The type's name, as `TYPE` gives it.
    pub fn type_name(&self) -> Option<&'static str> {
        collection_type(&self.payload).map(CollectionType::name)
    }
}

/// The payloads of a collection's parts.
pub(crate) fn pack_parts(collection: CollectionRef<'_>, wall: WallOffset) -> impl Iterator<Item = Bytes> {
    let mut rest = collection.edits_from(0, 0).peekable();
    let mut is_first = true;
    std::iter::from_fn(move || {
        rest.peek()?;
        let mut edits = Vec::new();
        while let Some(edit) = rest.next_if(|_| edits.len() < PART_BYTES) {
            edit.encode(&mut edits);
        }
        let checksum = rest.peek().is_none().then(|| collection.checksum());
        Some(Part { is_first: std::mem::take(&mut is_first), checksum, edits: &edits, wall }.pack(collection.kind))
    })
}

/// Splits the payload of a collection that is too large to restore at once. Returns `None` for any other.
#[doc(hidden)]
pub fn split(payload: &[u8]) -> Option<Vec<Bytes>> {
    let collection = unpack_collection(Some(payload).filter(|it| it.len() > WHOLE_BYTES_MAX)?)?.to_collection();
    Some(pack_parts(collection.view(), WallOffset::default()).collect())
}

/// Returns `None` unless the payload is a part of a collection, and otherwise whether it is the last.
#[doc(hidden)]
pub fn is_last_part(payload: &[u8]) -> Option<bool> {
    let (_, part) = Some(payload).filter(|payload| payload.first() == Some(&PART_VERSION)).and_then(Part::unpack)?;
    Some(part.checksum.is_some())
}

fn unpack_as(version: u8, payload: &[u8]) -> Option<(&[u8], u32)> {
    let (rest, sum) = payload.split_last_chunk::<SUM_BYTES>()?;
    let (&[found, flags @ ..], value) = rest.split_first_chunk::<HEAD_BYTES>()?;
    (found == version && xxh3_64(rest) == u64::from_le_bytes(*sum)).then_some((value, u32::from_le_bytes(flags)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn format_is_stable() {
        let payload = pack(b"v", 7);
        assert_eq!(payload[..6], [0x54, 7, 0, 0, 0, b'v']);
        assert_eq!(payload[6..], 0x393c_3007_1dca_047c_u64.to_le_bytes());
    }

    proptest! {
        #[test]
        fn payloads_round_trip(value: Vec<u8>, flags: u32) {
            let payload = pack(&value, flags);
            prop_assert_eq!(payload.len(), value.len() + DUMP_BYTES);
            prop_assert_eq!(unpack(&payload), Some((Bytes::from(value), flags)));
        }

        #[test]
        fn corrupt_payloads_are_rejected(value: Vec<u8>, at: prop::sample::Index, bit in 0u8..8) {
            let payload = pack(&value, 0);
            let mut changed = payload.to_vec();
            let at = at.index(changed.len());
            changed[at] ^= 1 << bit;
            prop_assert_eq!(unpack(&changed.into()), None);
            prop_assert_eq!(unpack(&payload.slice(..at)), None);
        }

        #[test]
        fn unpack_never_panics(payload: Vec<u8>) {
            unpack(&payload.into());
        }
    }
}
