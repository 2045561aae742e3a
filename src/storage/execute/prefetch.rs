//! Prefetching for a batch of operations. Hashes each key once, then prefetches all table lines and then all entries,
//! so that the cache misses overlap. `benches/store.rs` measures the effect.

use bytes::Bytes;
use smallvec::SmallVec;

use crate::base::arena::Arena;
use crate::base::entry::Entry;
use crate::base::hlc::Version;
use crate::base::op::Op;
use crate::base::slot::Partition;
use crate::commands::generic;
use crate::storage::merge::Incoming;
use crate::storage::store::Store;
use crate::storage::table::{Key, KeyLocation, PREFETCH_BATCH, PackedRef};
use crate::types::collection::{Collection, CollectionType, Search, dict};
use crate::types::sorted_set;

/// Collections up to this size mostly stay in the CPU cache, so they are not prefetched.
const CACHED_BYTES_MAX: usize = 4 << 20;

impl Store {
    /// Locates a key of `partition`.
    pub(crate) fn location(&self, partition: Partition, key: &[u8]) -> KeyLocation {
        KeyLocation { table: self.index(partition) as u32, hash: self.hash.of(key).hash }
    }

    /// Prefetches the entries that `incoming` would replace.
    pub(crate) fn prefetch_incoming(&self, incoming: &[Incoming<'_>]) {
        let keys = incoming.iter().map(|Incoming { key, location, .. }| {
            (&self.data.tables[location.table as usize], Key { bytes: key, hash: location.hash })
        });
        for (table, _) in keys.clone() {
            table.prefetch();
        }
        for (table, key) in keys.clone() {
            table.prefetch_line(key);
        }
        for entry in incoming {
            self.data.digests.prefetch(entry.location.table as usize, entry.key);
        }
        for (table, key) in keys {
            table.prefetch_entry(key);
        }
    }

    /// Like [`Store::peek_owned`], for a located key.
    #[inline]
    pub(crate) fn peek_located(&self, at: KeyLocation, bytes: &[u8], arena: &mut Arena) -> Option<Entry> {
        self.peek_with(at.table as usize, Key { bytes, hash: at.hash }, |value| arena.copy(value))
    }

    /// Like [`Store::version`], for a located key.
    pub(crate) fn version_located(&self, at: KeyLocation, bytes: &[u8]) -> Version {
        self.data.tables[at.table as usize].version(Key { bytes, hash: at.hash }).unwrap_or(Version::ZERO)
    }

    /// Prefetches what `ops` need besides their entries: the digest leaves of writes, and the members of large
    /// collections.
    pub(crate) fn prefetch_for(&self, ops: &[Op], locations: &[KeyLocation]) {
        let mut searches = SmallVec::<[_; PREFETCH_BATCH]>::new();
        let mut looked_up = None;
        let mut collection = None;
        for (op, at) in ops.iter().zip(locations) {
            let table = &self.data.tables[at.table as usize];
            if self.policy.is_replicated() && op.act.writes() {
                self.data.digests.prefetch(at.table as usize, &op.key);
            }
            if ops.len() > 1 && matches!(generic::name(op), Some([b'h' | b'H' | b's' | b'S' | b'z' | b'Z', ..])) {
                if looked_up.replace(at.hash) != Some(at.hash) {
                    let entry = table.peek(Key { bytes: &op.key, hash: at.hash });
                    collection =
                        entry.and_then(PackedRef::large_collection).filter(|it| it.memory() > CACHED_BYTES_MAX);
                }
                if let Some(search) = collection.and_then(|collection| search_member(collection, op)) {
                    searches.push(search);
                }
            }
        }
        while !searches.is_empty() {
            searches.retain(Search::advance);
        }
    }

    /// Locates and prefetches up to [`PREFETCH_BATCH`] keys. Writes the locations to the caller's buffer to avoid a copy.
    ///
    /// # Panics
    /// If there are more keys, or a key belongs to another store.
    pub fn prefetch_keys<'a, 'k>(
        &self,
        keys: impl Iterator<Item = &'k Bytes> + Clone,
        buffer: &'a mut [KeyLocation; PREFETCH_BATCH],
    ) -> &'a [KeyLocation] {
        self.prefetch_slices(keys.map(|key| &key[..]), buffer)
    }

    /// Like [`Self::prefetch_keys`], for borrowed keys.
    #[inline]
    pub(in crate::storage) fn prefetch_slices<'a, 'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        buffer: &'a mut [KeyLocation; PREFETCH_BATCH],
    ) -> &'a [KeyLocation] {
        // Consecutive operations often share a key.
        let mut distinct = [(0, Key { bytes: &[], hash: 0 }); PREFETCH_BATCH];
        let mut len = 0;
        let mut count = 0;
        for key in keys.map(|bytes| self.hash.of(bytes)) {
            if !distinct[..len].last().is_some_and(|(_, last)| last.hash == key.hash && last.bytes == key.bytes) {
                distinct[len] = (self.index(Partition::of(key.bytes)), key);
                self.data.tables[distinct[len].0].prefetch();
                len += 1;
            }
            buffer[count] = KeyLocation { table: distinct[len - 1].0 as u32, hash: key.hash };
            count += 1;
        }

        for (table, key) in &distinct[..len] {
            self.data.tables[*table].prefetch_line(*key);
        }
        for (table, key) in &distinct[..len] {
            self.data.tables[*table].prefetch_entry(*key);
        }
        &buffer[..count]
    }
}

/// Starts the search for the member that a command probably names. A wrong guess only wastes a prefetch.
#[inline]
fn search_member<'a>(collection: &'a Collection, op: &Op) -> Option<Search<'a>> {
    let mut args = generic::args(op)?;
    let hash = match collection.view().kind {
        CollectionType::Hash | CollectionType::Set => dict::hash_of(args.nth(2)?),
        CollectionType::SortedSet => sorted_set::map_hash(args.nth(2).map(|first| args.next().unwrap_or(first))?),
        CollectionType::List | CollectionType::Stream | CollectionType::Array => return None,
        CollectionType::Json | CollectionType::Bloom => return None,
    };
    collection.view().section(dict::LARGE).search_hash(hash)
}
