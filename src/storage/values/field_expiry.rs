//! Finds hashes that have expired fields. Removing fields is a write, so the caller does it through the router.
//!
//! Each segment keeps a lower bound of its fields' expiry times, and is searched once that time has passed. The stub of
//! an offloaded hash ends with its [`FieldExpiry`].

use bytes::Bytes;

use super::collections::collection_of;
use crate::base::encoding::Encoding;
use crate::base::hlc::{UnixMs, Version};
use crate::base::slot::Partition;
use crate::storage::memory::cold::stub;
use crate::storage::store::Store;
use crate::storage::table::packed::{ContentBody, PackedRef, Value};
use crate::storage::table::segment::Segment;
use crate::types::collection::CollectionRef;
use crate::types::collection::CollectionType::Hash;
use crate::types::hash::{Fields, first_expiry, last_expiry};

/// A search ends after examining this many entries, or finding this many expired fields.
const EXAMINED_MAX: usize = 8_192;
const FIELDS_MAX: usize = 256;

/// When a hash loses its first field and its last. `last` is `UnixMs::MAX` if a field never expires.
#[derive(Clone, Copy)]
pub(in crate::storage) struct FieldExpiry {
    pub(in crate::storage) first: UnixMs,
    pub(in crate::storage) last: UnixMs,
}

impl FieldExpiry {
    /// Returns `None` unless the collection is a hash with a field that expires.
    #[inline]
    pub(in crate::storage) fn of(collection: CollectionRef<'_>) -> Option<Self> {
        let first = Some(collection).filter(|collection| collection.kind == Hash).and_then(first_expiry)?;
        Some(Self { first, last: last_expiry(collection).unwrap_or(UnixMs::MAX) })
    }

    #[inline]
    pub(in crate::storage) fn of_body(body: ContentBody<'_>) -> Option<Self> {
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
    pub(in crate::storage) fn field_expiry(self) -> Option<FieldExpiry> {
        if self.collection_type() == Some(Hash) { FieldExpiry::of_hash(self.stored_value()) } else { None }
    }

    /// Returns true for a hash whose fields have all expired. It stays stored until its coordinator deletes it.
    #[inline]
    pub(in crate::storage) fn all_fields_expired(self, now: UnixMs) -> bool {
        self.is_empty_set(now) || self.field_expiry().is_some_and(|expiry| expiry.last <= now)
    }

    /// Returns true if the key exists for clients.
    pub(in crate::storage) fn is_visible(self, now: UnixMs) -> bool {
        !self.expired(now) && !self.all_fields_expired(now)
    }
}

/// The position of a search in a store.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cursor {
    table: usize,
    segment: usize,
}

/// The result of one step of a search.
#[derive(Default)]
pub(crate) struct ExpiredFields {
    pub(crate) keys: Vec<Bytes>,
    /// Where to continue, unless the search has reached the end of the store.
    pub(crate) next: Option<Cursor>,
    examined: usize,
    fields: usize,
}

impl ExpiredFields {
    /// Returns true if the step found as many fields as it may, so that it has probably left some.
    pub(crate) fn is_full(&self) -> bool {
        self.fields >= FIELDS_MAX
    }

    /// The new bound covers the keys that were found, so they are found again if their removal fails.
    fn search(&mut self, segment: &mut Segment, now: UnixMs) {
        let mut earliest = UnixMs::MAX;
        for (entry, expiry) in segment.iter().filter_map(|entry| Some((entry, entry.field_expiry()?))) {
            earliest = earliest.min(expiry.first);
            if expiry.first <= now && !entry.expired(now) {
                self.keys.push(Bytes::copy_from_slice(entry.key()));
                self.fields += collection_of(entry).map_or(1, |hash| Fields::of(hash, now).expired);
                if self.is_full() {
                    return;
                }
            }
        }
        self.examined += segment.len();
        segment.earliest_field = earliest;
    }
}

impl Store {
    /// A lower bound of the expiry times of all hash fields.
    pub(in crate::storage) fn earliest_field_expiry(&self) -> Option<UnixMs> {
        let segments = self.tables.iter().flat_map(|table| table.segments());
        segments.map(|segment| segment.earliest_field).min().filter(|time| *time < UnixMs::MAX)
    }

    /// Continues a search for hashes with expired fields in the partitions that `among` selects.
    pub(crate) fn expired_fields(
        &mut self,
        from: Cursor,
        among: impl Fn(Partition) -> bool,
        now: UnixMs,
    ) -> ExpiredFields {
        let mut found = ExpiredFields::default();
        for (table, partition) in self.partitions().enumerate().skip(from.table) {
            let mut index = if table == from.table { from.segment } else { 0 };
            while let Some(segment) = self.tables[table].segment_mut(index) {
                index += 1;
                if segment.earliest_field <= now && among(partition) {
                    found.search(segment, now);
                    if found.is_full() || found.examined >= EXAMINED_MAX {
                        return ExpiredFields { next: Some(Cursor { table, segment: index }), ..found };
                    }
                }
            }
        }
        found
    }

    /// Restores the times in the stub of an offloaded hash.
    pub(in crate::storage) fn replay_field_expiry(&mut self, key: &[u8], version: Version, expiry: FieldExpiry) {
        if self.is_cold(key) == Some(version) {
            self.replace_value(key, version, Value::Cold(&stub_with(self.value_bytes(key), Some(expiry))));
        }
    }
}
