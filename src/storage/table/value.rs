//! Converts between entries and what they hold: collections, and the expiry times of hash fields. The stub of an
//! offloaded hash ends with its [`FieldExpiry`].

use super::packed::{Content, ContentBody, Packed, PackedRef, Value, stub};
use crate::base::encoding::Encoding;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::types::collection::CollectionType::Hash;
use crate::types::collection::{Collection, CollectionRef, PACKED_BYTES_MAX};
use crate::types::hash::{first_expiry, last_expiry};

/// The entry's collection, unless it is a string or on disk.
#[inline]
pub(in crate::storage) fn collection_of(entry: PackedRef<'_>) -> Option<CollectionRef<'_>> {
    match entry.large_collection() {
        Some(collection) => Some(collection.view()),
        None => {
            entry.collection_type().filter(|_| !entry.is_cold()).map(|kind| CollectionRef::packed(kind, entry.value()))
        }
    }
}

pub(in crate::storage) fn body_of(collection: &Collection, deadline: Option<UnixMs>) -> ContentBody<'_> {
    let value = collection.as_packed().map_or(Value::Collection(collection), Value::Copied);
    ContentBody::Live { value, deadline, marks: Encoding::Collection(collection.view().kind).metadata() }
}

/// Decodes the body if it is an encoded collection that is too large to be stored as bytes.
#[inline]
pub(in crate::storage) fn decode_large(body: ContentBody<'_>) -> Option<(Collection, Option<UnixMs>)> {
    let ContentBody::Live { value, deadline, marks } = body else { return None };
    let Encoding::Collection(kind) = marks.encoding() else { return None };
    (value.bytes().len() > PACKED_BYTES_MAX)
        .then(|| (CollectionRef::packed(kind, value.bytes()).to_collection(), deadline))
}

/// Returns false for an encoded collection that is empty or malformed.
pub(in crate::storage) fn is_well_formed(entry: EntryRef<'_>) -> bool {
    let (BodyRef::Live { value, .. }, Some(Encoding::Collection(kind))) = (entry.body, entry.encoding()) else {
        return true;
    };
    CollectionRef::decode(kind, value).is_some_and(|collection| !collection.is_empty())
}

/// A key with its value. A large value shares its memory with the original.
pub(crate) struct ValueCopy(pub(in crate::storage) Packed);

impl ValueCopy {
    /// Returns `None` unless the entry is a valid, whole value.
    pub(crate) fn from_entry(key: &[u8], entry: EntryRef<'_>) -> Option<Self> {
        let BodyRef::Live { value, deadline, marks } = entry.body else { return None };
        if !is_well_formed(entry) {
            return None;
        }
        let body = ContentBody::Live { value: Value::Copied(value), deadline, marks };
        let large = decode_large(body);
        let body = large.as_ref().map_or(body, |(collection, deadline)| body_of(collection, *deadline));
        Some(Self(Packed::new(key, &Content { version: entry.version, body })))
    }

    pub(crate) fn version(&self) -> Version {
        self.0.get().version()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.get().memory()
    }
}

/// When a hash loses its first field and its last. `last` is `UnixMs::MAX` if a field never expires.
#[derive(Clone, Copy)]
pub(in crate::storage) struct FieldExpiry {
    pub(crate) first: UnixMs,
    pub(crate) last: UnixMs,
}

impl FieldExpiry {
    /// Returns `None` unless the collection is a hash with a field that expires.
    #[inline]
    pub(crate) fn of(collection: CollectionRef<'_>) -> Option<Self> {
        let first = Some(collection).filter(|collection| collection.kind == Hash).and_then(first_expiry)?;
        Some(Self { first, last: last_expiry(collection).unwrap_or(UnixMs::MAX) })
    }

    #[inline]
    pub(crate) fn of_body(body: ContentBody<'_>) -> Option<Self> {
        match body {
            ContentBody::Live { value, marks, .. } if marks.encoding() == Encoding::Collection(Hash) => {
                Self::of_hash(value)
            }
            _ => None,
        }
    }

    #[inline(never)]
    fn of_hash(value: Value<'_>) -> Option<Self> {
        match value {
            Value::Collection(hash) => Self::of(hash.view()),
            Value::Copied(_) | Value::Owned(_) => Self::of(CollectionRef::packed(Hash, value.bytes())),
            Value::Cold(stub) => {
                let (_, &[first, last]) = stub.as_rchunks() else { return None };
                Some(Self { first: UnixMs::from_le_bytes(first), last: UnixMs::from_le_bytes(last) })
            }
        }
    }
}

/// The stub of a value of this length.
pub(in crate::storage) fn stub_with(bytes: usize, expiry: Option<FieldExpiry>) -> Vec<u8> {
    let times = expiry.into_iter().flat_map(|expiry| [expiry.first, expiry.last]);
    stub(bytes).into_iter().chain(times.flat_map(UnixMs::to_le_bytes)).collect()
}

impl PackedRef<'_> {
    #[inline]
    pub(crate) fn field_expiry(self) -> Option<FieldExpiry> {
        if self.collection_type() == Some(Hash) { FieldExpiry::of_hash(self.stored_value()) } else { None }
    }

    /// Returns true for a hash whose fields have all expired. It stays stored until its coordinator deletes it.
    #[inline]
    pub(crate) fn all_fields_expired(self, now: UnixMs) -> bool {
        self.is_empty_set(now) || self.field_expiry().is_some_and(|expiry| expiry.last <= now)
    }

    /// Returns true if the key exists for clients.
    pub(crate) fn is_visible(self, now: UnixMs) -> bool {
        !self.expired(now) && !self.all_fields_expired(now)
    }
}
