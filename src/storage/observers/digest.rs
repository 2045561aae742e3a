//! An incremental digest of a partition's keys and versions, updated in constant time. Equal digests imply equal
//! contents, barring a 64-bit collision. Live, expired and deleted keys hash alike, so the timing of expiry sweeps does
//! not affect the digest.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Keys;
use crate::base::hlc::Version;
use crate::base::prefetch::prefetch;
use crate::base::system_key::is_system;
use crate::protocol::native::{SUM_BYTES, shortened};
use crate::storage::table::{Segment, Table, stable_hash};

/// Leaves per digest. Each covers an equal range of key hashes.
pub(in crate::storage) const LEAVES: usize = 64;
/// Bits of a [`stable_hash`] that choose the leaf.
pub(in crate::storage) const LEAF_BITS: u32 = LEAVES.trailing_zeros();

/// The leaf that covers a key hash.
pub(super) fn leaf_of(stable_hash: u64) -> usize {
    (stable_hash >> (u64::BITS - LEAF_BITS)) as usize
}

/// The digest of a whole partition, as replicas compare it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionDigest {
    /// Sum over all keys, tombstones included.
    pub sum: u64,
    /// The partition's flush version.
    pub floor: Version,
}

/// A partition's digest. Each leaf is the wrapping sum of its entry hashes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::storage) struct Digest {
    leaves: [u64; LEAVES],
}

impl Default for Digest {
    fn default() -> Self {
        Self { leaves: [0; LEAVES] }
    }
}

impl Digest {
    /// Records a version change of one key. `None` means absent.
    #[inline(never)]
    fn change(&mut self, key: &[u8], from: Option<Version>, to: Option<Version>) {
        let stable_hash = stable_hash(key);
        let entry_hash = |version: Option<Version>| version.map_or(0, |version| entry_hash(stable_hash, version));
        let change = entry_hash(to).wrapping_sub(entry_hash(from));
        let leaf = &mut self.leaves[leaf_of(stable_hash)];
        *leaf = leaf.wrapping_add(change);
    }

    /// The leaves in order.
    pub(crate) fn leaves(&self) -> &[u64; LEAVES] {
        &self.leaves
    }

    /// Sums all leaves.
    pub(crate) fn root(&self, floor: Version) -> PartitionDigest {
        PartitionDigest { sum: self.leaves.iter().fold(0, |sum, leaf| sum.wrapping_add(*leaf)), floor }
    }
}

/// The digests of a store's tables.
#[derive(Default)]
pub(in crate::storage) struct Digests {
    /// Of users' keys. These are built on demand, and maintained from then on.
    users: Vec<Option<Box<Digest>>>,
    /// Of system keys, once a table has had one.
    system: Vec<Option<Box<Digest>>>,
}

impl Digests {
    pub(crate) fn new(tables: usize) -> Self {
        Self { users: vec![None; tables], system: vec![None; tables] }
    }

    #[cfg_attr(not(unoptimized), inline(always))]
    pub(crate) fn change(&mut self, table: usize, key: &[u8], from: Option<Version>, to: Option<Version>) {
        if is_system(key) {
            self.system[table].get_or_insert_default().change(key, from, to);
        } else if let Some(digest) = &mut self.users[table] {
            digest.change(key, from, to);
        }
    }

    pub(crate) fn clear(&mut self, table: usize, keys: Keys) {
        match keys {
            Keys::Users => {
                if let Some(digest) = &mut self.users[table] {
                    **digest = Digest::default();
                }
            }
            Keys::System => self.system[table] = None,
        }
    }

    /// Prefetches the leaf that a write of the key changes.
    #[inline]
    pub(crate) fn prefetch(&self, table: usize, key: &[u8]) {
        if let Some(digest) = &self.users[table] {
            prefetch(&raw const digest.leaves[leaf_of(stable_hash(key))]);
        }
    }

    pub(crate) fn is_built(&self, table: usize) -> bool {
        self.users[table].is_some()
    }

    pub(crate) fn drop_users(&mut self) {
        self.users.fill(None);
    }

    /// The digest of the users' keys of `tables[table]`. It is built if needed.
    pub(crate) fn of_users(&mut self, tables: &[Table], table: usize) -> &Digest {
        self.users[table].get_or_insert_with(|| {
            let mut digest = Box::<Digest>::default();
            for (entry, _) in tables[table].segments().iter().flat_map(Segment::iter_own) {
                digest.change(entry.key(), None, Some(entry.version()));
            }
            digest
        })
    }

    /// Like [`Self::of_users`], with the system keys.
    pub(crate) fn of_all(&mut self, tables: &[Table], table: usize) -> Digest {
        let mut digest = self.of_users(tables, table).clone();
        if let Some(system) = &self.system[table] {
            for (leaf, more) in digest.leaves.iter_mut().zip(system.leaves) {
                *leaf = leaf.wrapping_add(more);
            }
        }
        digest
    }
}

fn bytes_of(stable_hash: u64, version: Version) -> [u8; 20] {
    let mut bytes = [0; 20];
    bytes[..8].copy_from_slice(&stable_hash.to_le_bytes());
    bytes[8..16].copy_from_slice(&version.time.to_le_bytes());
    bytes[16..].copy_from_slice(&version.origin.to_le_bytes());
    bytes
}

/// Hashes a key hash and a version into the entry's contribution to the digest.
pub(in crate::storage) fn entry_hash(stable_hash: u64, version: Version) -> u64 {
    xxh3_64(&bytes_of(stable_hash, version))
}

/// A short salted fingerprint of a key hash and version.
pub(in crate::storage) fn fingerprint(stable_hash: u64, version: Version, salt: u32) -> [u8; SUM_BYTES] {
    shortened(xxh3_64_with_seed(&bytes_of(stable_hash, version), u64::from(salt)))
}

/// Reduces a range digest to a short salted hash.
pub(in crate::storage) fn short_digest(sum: u64, salt: u32) -> [u8; SUM_BYTES] {
    shortened(xxh3_64_with_seed(&sum.to_le_bytes(), u64::from(salt)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_cancel_out_in_any_order() {
        let version = |time| Some(Version { time, origin: 1 });
        let mut a = Digest::default();
        let mut b = Digest::default();
        a.change(b"a", None, version(1));
        a.change(b"b", None, version(2));
        a.change(b"a", version(1), version(3));
        b.change(b"b", None, version(2));
        b.change(b"a", None, version(3));
        assert_eq!(a, b);
        b.change(b"a", version(3), None);
        b.change(b"b", version(2), None);
        assert_eq!(b, Digest::default());
    }

    #[test]
    fn leaf_is_selected_by_hash_prefix() {
        assert_eq!([0, 1 << 58, u64::MAX].map(leaf_of), [0, 1, LEAVES - 1]);
    }

    #[test]
    fn hashes_are_stable() {
        // Replicas of different builds compare these.
        assert_eq!(stable_hash(b"key"), 13_540_649_951_185_429_987);
        let version = Version { time: 2, origin: 3 };
        assert_eq!(entry_hash(1, version), 16_537_628_236_543_094_169);
        assert_eq!(fingerprint(1, version, 4), [33, 186, 3, 221, 187, 15]);
        assert_eq!(short_digest(1, 4), [117, 38, 195, 115, 76, 160]);
        assert_ne!(short_digest(1, 4), short_digest(1, 5));
    }
}
