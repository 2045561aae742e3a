//! Finds hashes that have expired fields. Removing fields is a write, so the caller does it through the router.
//!
//! Each segment keeps a lower bound of its fields' expiry times, and is searched once that time has passed.

use bytes::Bytes;

use crate::base::hlc::{UnixMs, Version};
use crate::base::slot::Partition;
use crate::storage::store::Store;
use crate::storage::table::{FieldExpiry, Segment, Value, collection_of, stub_with};
use crate::types::hash::Fields;

/// A search ends after examining this many entries, or finding this many expired fields.
const EXAMINED_MAX: usize = 8_192;
const FIELDS_MAX: usize = 256;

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

    /// Returns the segment's new bound. It covers the keys that were found, so they are found again if their removal
    /// fails.
    fn search(&mut self, segment: &Segment, now: UnixMs) -> UnixMs {
        let mut earliest = UnixMs::MAX;
        for (entry, expiry) in segment.iter().filter_map(|entry| Some((entry, entry.field_expiry()?))) {
            earliest = earliest.min(expiry.first);
            if expiry.first <= now && !entry.expired(now) {
                self.keys.push(Bytes::copy_from_slice(entry.key()));
                self.fields += collection_of(entry).map_or(1, |hash| Fields::of(hash, now).expired);
                if self.is_full() {
                    return segment.earliest_field;
                }
            }
        }
        self.examined += segment.len();
        earliest
    }
}

impl Store {
    /// A lower bound of the expiry times of all hash fields.
    pub(in crate::storage) fn earliest_field_expiry(&self) -> Option<UnixMs> {
        let segments = self.data.tables.iter().flat_map(|table| table.segments());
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
            while let Some(segment) = self.data.tables[table].segment(index) {
                index += 1;
                if segment.earliest_field <= now && among(partition) {
                    let earliest = found.search(segment, now);
                    self.data.tables.set_earliest_field(table, index - 1, earliest);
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
