//! Prefetching for a batch of operations. Hashes each key once, then prefetches all table lines and then all entries,
//! so that the cache misses overlap. `benches/store.rs` measures the effect.

use bytes::Bytes;

use crate::base::entry::{Entry, EntryRef};
use crate::base::hlc::Version;
use crate::base::op::Op;
use crate::base::slot::Partition;
use crate::storage::arena::Arena;
use crate::storage::store::Store;
use crate::storage::table::entries::Key;

/// Prefetch batch size: more than a core's outstanding cache misses, but small enough to fit in L1.
pub const PREFETCH_BATCH: usize = 16;

/// A key's precomputed table index and hash. Valid for the lifetime of the store.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyLocation {
    pub(in crate::storage) table: u32,
    pub(in crate::storage) hash: u64,
}

/// A replicated entry whose key has been located.
pub(crate) struct Incoming<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) location: KeyLocation,
    pub(crate) entry: EntryRef<'a>,
    /// The entry's value, if the store may share it instead of copying it.
    pub(crate) owner: Option<&'a Bytes>,
}

impl Store {
    /// Locates a key of `partition`.
    pub(crate) fn location(&self, partition: Partition, key: &[u8]) -> KeyLocation {
        KeyLocation { table: self.index(partition) as u32, hash: self.hash.of(key).hash }
    }

    /// Prefetches the entries that `incoming` would replace.
    pub(crate) fn prefetch_incoming(&self, incoming: &[Incoming<'_>]) {
        let keys = incoming.iter().map(|Incoming { key, location, .. }| {
            (&self.tables[location.table as usize], Key { bytes: key, hash: location.hash })
        });
        keys.clone().for_each(|(table, key)| table.prefetch_line(key));
        keys.clone().for_each(|(table, key)| table.prefetch_for_write(key.bytes));
        keys.for_each(|(table, key)| table.prefetch_entry(key));
    }

    /// Like [`Store::peek_owned`], for a located key.
    #[inline]
    pub(crate) fn peek_located(&self, at: KeyLocation, bytes: &[u8], arena: &mut Arena) -> Option<Entry> {
        self.peek_with(at.table as usize, Key { bytes, hash: at.hash }, |value| arena.copy(value))
    }

    /// Like [`Store::version`], for a located key.
    pub(crate) fn version_located(&self, at: KeyLocation, bytes: &[u8]) -> Version {
        self.tables[at.table as usize].version(Key { bytes, hash: at.hash }).unwrap_or(Version::ZERO)
    }

    /// Prefetches the digest leaves that the writes among `ops` change.
    pub(crate) fn prefetch_for_writes(&self, ops: &[Op], locations: &[KeyLocation]) {
        for (op, at) in ops.iter().zip(locations).filter(|(op, _)| op.act.writes()) {
            self.tables[at.table as usize].prefetch_for_write(&op.key);
        }
    }

    /// Locates and prefetches up to [`PREFETCH_BATCH`] keys. Writes the locations to the caller's buffer to avoid a copy.
    ///
    /// # Panics
    /// If there are more keys, or a key belongs to another shard.
    pub fn prefetch_keys<'a, 'k>(
        &self,
        keys: impl Iterator<Item = &'k Bytes> + Clone,
        buffer: &'a mut [KeyLocation; PREFETCH_BATCH],
    ) -> &'a [KeyLocation] {
        let mut count = 0;
        for bytes in keys.clone() {
            let (table, key) = self.find(bytes);
            buffer[count] = KeyLocation { table: table as u32, hash: key.hash };

            count += 1;
        }
        let locations = &buffer[..count];
        let keys = locations
            .iter()
            .zip(keys)
            .map(|(at, bytes)| (&self.tables[at.table as usize], Key { bytes, hash: at.hash }));
        keys.clone().for_each(|(table, key)| table.prefetch_line(key));
        keys.for_each(|(table, key)| table.prefetch_entry(key));
        locations
    }
}
