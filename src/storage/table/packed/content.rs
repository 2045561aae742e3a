//! The contents and memory layout of an entry.
//!
//! ```text
//! 0   time             8
//! 8   origin           4
//! 12  flags            1
//! 13  key length       1   (3 with WIDE_KEY)
//!     key              n
//!     expiry time      8   only with DEADLINE
//!     client flags     4   only with CLIENT_FLAGS
//!     state            1   only with MARKED
//!     CAS unique       8   only with MARKED, 0 if derived from the version
//!     value length     2   unless TOMBSTONE or SHARED
//!     value            n   or, with SHARED, a `Bytes` at the next multiple of 8, or, with COLD, a stub
//! ```
//!
//! A 16-byte key with a 64-byte value takes 96 bytes, or 112 with an expiry time.
#![deny(unsafe_code)]

use bytes::Bytes;

use crate::base::encoding::Encoding;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::limits::{KEY_BYTES_MAX, LARGE_VALUE_BYTES};
use crate::base::metadata::ItemMetadata;
use crate::base::size;
use crate::types::collection::Collection;

pub(super) const WIDE_KEY: u8 = 1;
pub(super) const DEADLINE: u8 = 2;
pub(super) const CLIENT_FLAGS: u8 = 4;
pub(super) const SHARED: u8 = 8;
pub(super) const TOMBSTONE: u8 = 16;
/// The entry has memcached metadata other than client flags, which is rare.
pub(super) const MARKED: u8 = 32;
/// A memcached client has read the value, or the tombstone is volatile. Local to this replica; does not affect the
/// layout.
pub(super) const HIT: u8 = 64;
/// The value is on disk and the entry holds a stub.
pub(super) const COLD: u8 = 128;
/// Together, these two flags mean that the entry holds a large [`Collection`] in the place of the `Bytes`.
pub(super) const LARGE_COLLECTION: u8 = SHARED | COLD;
/// Size of the fields present with `MARKED`.
pub(super) const MARKED_BYTES: usize = 9;

/// The bit of the expiry time that marks a value as volatile. Redis's expiry times are below it.
pub(super) const VOLATILE: u64 = 1 << 63;

pub(super) const FLAGS_AT: usize = 12;
pub(super) const KEY_LEN_AT: usize = 13;
/// Entry alignment, which frees four address bits for [`Slot`](super::Slot). Allocators provide it at no cost.
pub(super) const ALIGN: usize = 16;
const BYTES_ALIGN: usize = align_of::<Bytes>();

// Inline value lengths must fit in 2 bytes and key lengths in 3.
const _: () = assert!(LARGE_VALUE_BYTES <= 1 << 16 && KEY_BYTES_MAX < 1 << 24);
const _: () = assert!(BYTES_ALIGN <= ALIGN);
const _: () = assert!(size_of::<Collection>() <= size_of::<Bytes>() && align_of::<Collection>() <= BYTES_ALIGN);

/// A value to store.
#[derive(Clone, Copy, Debug)]
pub(in crate::storage) enum Value<'a> {
    /// Always copied.
    Copied(&'a [u8]),
    /// Shared if large, otherwise copied.
    Owned(&'a Bytes),
    /// The stub of an offloaded value. Must be small enough to store inline.
    Cold(&'a [u8]),
    /// A large collection. A small one is stored as its bytes.
    Collection(&'a Collection),
}

impl<'a> Value<'a> {
    /// The bytes.
    pub(crate) fn bytes(self) -> &'a [u8] {
        match self {
            Self::Copied(bytes) | Self::Cold(bytes) => bytes,
            Self::Owned(bytes) => bytes,
            Self::Collection(_) => &[],
        }
    }
}

/// Encodes a value's length as its stub.
pub(in crate::storage) fn stub(bytes: usize) -> [u8; 4] {
    u32::try_from(bytes).expect("values are bounded").to_le_bytes()
}

/// Decodes the value length from a stub.
pub(in crate::storage) fn stub_value_len(stub: &[u8]) -> u32 {
    stub.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes))
}

/// An entry's version and body.
#[derive(Clone, Copy, Debug)]
pub(in crate::storage) struct Content<'a> {
    pub(crate) version: Version,
    pub(crate) body: ContentBody<'a>,
}

/// The body of a [`Content`].
#[derive(Clone, Copy, Debug)]
pub(in crate::storage) enum ContentBody<'a> {
    Tombstone,
    Live { value: Value<'a>, deadline: Option<UnixMs>, marks: ItemMetadata },
}

impl<'a> Content<'a> {
    /// Converts to the representation used in messages.
    pub(crate) fn entry(&self) -> EntryRef<'a> {
        let body = match self.body {
            ContentBody::Tombstone => BodyRef::Tombstone,
            ContentBody::Live { value: Value::Collection(_), deadline, .. } => {
                BodyRef::Live { value: &[], deadline, marks: Encoding::Reference.metadata() }
            }
            ContentBody::Live { value, deadline, marks } => BodyRef::Live { value: value.bytes(), deadline, marks },
        };
        EntryRef { version: self.version, body }
    }

    /// Returns true if the entry has an expiry time.
    pub(super) fn has_deadline(&self) -> bool {
        matches!(self.body, ContentBody::Live { deadline: Some(_), .. })
    }

    /// Bytes of memory an entry of this content takes under a key of `key_len` bytes.
    pub(crate) fn memory(&self, key_len: usize) -> usize {
        let shape = Shape::of(key_len, self);
        let large = if shape.flags & SHARED != 0 { self.shared_len() } else { 0 };
        shape.memory() + size::allocation(large)
    }

    fn shared_len(&self) -> usize {
        match self.body {
            ContentBody::Live { value: Value::Collection(collection), .. } => collection.memory(),
            ContentBody::Live { value, .. } => value.bytes().len(),
            ContentBody::Tombstone => 0,
        }
    }
}

/// Field offsets and sizes within an allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shape {
    pub(super) flags: u8,
    pub(super) key_at: usize,
    pub(super) key_len: usize,
    /// Offset of the value, or of the `Bytes` that holds it.
    pub(super) value_at: usize,
    /// 0 when SHARED or TOMBSTONE.
    pub(super) value_len: usize,
    pub(super) total: usize,
}

impl Shape {
    #[inline]
    pub(super) fn of(key_len: usize, content: &Content<'_>) -> Self {
        assert!(key_len <= KEY_BYTES_MAX + crate::base::database::PREFIX_BYTES, "key length is checked during parsing");
        let mut flags = if key_len > usize::from(u8::MAX) { WIDE_KEY } else { 0 };
        let mut value_len = 0;
        match content.body {
            ContentBody::Tombstone => flags |= TOMBSTONE,
            ContentBody::Live { value, deadline, marks } => {
                flags |= if deadline.is_some() { DEADLINE } else { 0 };
                flags |= if marks.flags != 0 { CLIENT_FLAGS } else { 0 };
                flags |= if marks == ItemMetadata::of(marks.flags) { 0 } else { MARKED };
                value_len = value.bytes().len();
                flags |= if value_len >= LARGE_VALUE_BYTES { SHARED } else { 0 };
                flags |= match value {
                    Value::Cold(_) => COLD,
                    Value::Collection(_) => LARGE_COLLECTION,
                    Value::Copied(_) | Value::Owned(_) => 0,
                };
            }
        }
        Self::lay_out(flags, key_len, value_len)
    }

    #[inline]
    pub(super) fn lay_out(flags: u8, key_len: usize, value_len: usize) -> Self {
        let key_at = KEY_LEN_AT + if flags & WIDE_KEY != 0 { 3 } else { 1 };
        let mut at = key_at + key_len;
        at += if flags & DEADLINE != 0 { 8 } else { 0 };
        at += if flags & CLIENT_FLAGS != 0 { 4 } else { 0 };
        at += if flags & MARKED != 0 { MARKED_BYTES } else { 0 };
        let (value_at, value_len, total) = if flags & SHARED != 0 {
            let at = at.next_multiple_of(BYTES_ALIGN);
            (at, 0, at + size_of::<Bytes>())
        } else if flags & TOMBSTONE != 0 {
            (at, 0, at)
        } else {
            (at + 2, value_len, at + 2 + value_len)
        };
        Self { flags, key_at, key_len, value_at, value_len, total }
    }

    /// Allocation size, rounded up to a size class so that a similar value can be written in place.
    pub(crate) fn memory(&self) -> usize {
        size::allocation(self.total)
    }
}
