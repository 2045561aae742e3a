//! Tracks the keys whose copy in the cluster may differ from the source, in bounded memory.

use std::collections::BTreeSet;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::source::KeyId;

const FILTER_BYTES: usize = 8 << 20;
const STALE_BYTES_MAX: usize = 128 << 20;
const KEY_OVERHEAD_BYTES: usize = 96;

/// The keys on which a command may have another effect than on the source.
#[derive(Default)]
pub(super) struct Filters {
    /// Keys that have had an expiry time.
    pub(super) expiring: NameFilter,
    /// Keys that the cluster had before the migration.
    pub(super) existing: NameFilter,
}

/// A Bloom filter of key names. It allocates on first use.
#[derive(Default)]
pub(super) struct NameFilter(Vec<u8>);

impl NameFilter {
    /// The index of a byte and a mask of two of its bits, which may coincide. The hash's low bits choose the byte, and
    /// its two highest groups of three bits choose the bits.
    fn position(name: &[u8]) -> (usize, u8) {
        let hash = xxh3_64(name);
        (hash as usize % FILTER_BYTES, 1 << (hash >> 61) | 1 << (hash >> 58 & 7))
    }

    pub(super) fn insert(&mut self, name: &[u8]) {
        let (index, bits) = Self::position(name);
        self.0.resize(FILTER_BYTES, 0);
        self.0[index] |= bits;
    }

    pub(super) fn may_contain(&self, name: &[u8]) -> bool {
        let (index, bits) = Self::position(name);
        self.0.get(index).is_some_and(|byte| byte & bits == bits)
    }
}

#[derive(Default)]
pub(super) struct StaleKeys {
    /// Keys that must be copied again.
    pub(super) waiting: BTreeSet<KeyId>,
    /// Keys that cannot be copied, and have been reported.
    lost: BTreeSet<KeyId>,
    bytes: usize,
}

impl StaleKeys {
    /// Returns false if there is no room for the key.
    pub(super) fn insert(&mut self, id: &KeyId) -> bool {
        if !self.contains(id) {
            if self.bytes >= STALE_BYTES_MAX {
                return false;
            }
            self.bytes += id.name.len() + KEY_OVERHEAD_BYTES;
            // The name may be a slice of a large buffer.
            self.waiting.insert(KeyId { database: id.database, name: Bytes::copy_from_slice(&id.name) });
        }
        true
    }

    pub(super) fn contains(&self, id: &KeyId) -> bool {
        self.waiting.contains(id) || self.lost.contains(id)
    }

    pub(super) fn remove(&mut self, id: &KeyId) {
        if self.waiting.remove(id) {
            self.bytes -= id.name.len() + KEY_OVERHEAD_BYTES;
        }
    }

    /// Stops copying a waiting key. Returns false if it was not waiting.
    pub(super) fn give_up(&mut self, id: &KeyId) -> bool {
        let Some(id) = self.waiting.take(id) else { return false };
        self.lost.insert(id)
    }
}
