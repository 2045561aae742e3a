//! Prefetching for a batch of operations. Hashes each key once, then prefetches all table lines and then all entries,
//! so that the cache misses overlap. `benches/store.rs` measures the effect.

use bytes::Bytes;

use super::entries::Key;
use super::store::Store;

/// Prefetch batch size: more than a core's outstanding cache misses, but small enough to fit in L1.
pub const PREFETCH_BATCH: usize = 16;

/// A key's precomputed table index and hash. Valid for the lifetime of the store.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyLocation {
    pub(super) table: u32,
    pub(super) hash: u64,
}

impl Store {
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
            self.tables[table].prefetch_line(key);
            count += 1;
        }
        let locations = &buffer[..count];
        for (aim, bytes) in locations.iter().zip(keys) {
            self.tables[aim.table as usize].prefetch_entry(Key { bytes, hash: aim.hash });
        }
        locations
    }
}

// Aliases for names of release 0.1.0.
#[doc(hidden)]
impl Store {
    #[deprecated(note = "renamed to `prefetch_keys`")]
    pub fn aim<'a, 'k>(
        &self,
        keys: impl Iterator<Item = &'k Bytes> + Clone,
        buffer: &'a mut [KeyLocation; PREFETCH_BATCH],
    ) -> &'a [KeyLocation] {
        Self::prefetch_keys(self, keys, buffer)
    }
}
