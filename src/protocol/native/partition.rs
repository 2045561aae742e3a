//! Messages for partition scans and anti-entropy repair.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Key;
use crate::base::hlc::Version;

/// A page of one partition's keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page<'a> {
    /// Partition number.
    pub partition: u16,
    /// Keys in cursor order.
    #[serde(borrow)]
    pub keys: Vec<Key<'a>>,
    /// The next cursor, if more keys remain.
    pub next: Option<u64>,
}

/// A summary of a partition, compared at the start of a repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionDigest {
    /// The hash of all keys and versions.
    pub digest: u64,
    /// The version of the last flush.
    pub floor: Version,
    /// The GC watermark. An entry up to this version that the replica lacks has been deleted.
    pub settled: Version,
    /// Entries up to this version may have been evicted. Not compared, since replicas evict independently.
    pub evicted: Version,
}

/// Wire size of a range digest or entry fingerprint.
pub const SUM_BYTES: usize = 6;

/// Truncates a hash to its wire size.
pub fn shortened(hash: u64) -> [u8; SUM_BYTES] {
    std::array::from_fn(|n| hash.to_le_bytes()[n])
}

/// Returns one digest per group of `width` partitions. The last group may be smaller.
pub fn roots(digests: &[(u16, PartitionDigest)], width: usize, salt: u32) -> Vec<u8> {
    let root = |group: &[(u16, PartitionDigest)]| {
        let compared = |(at, digest): &(u16, PartitionDigest)| (*at, digest.digest, digest.floor, digest.settled);
        let bytes = super::encode_payload(&group.iter().map(compared).collect::<Vec<_>>());
        shortened(xxh3_64_with_seed(&bytes, u64::from(salt)))
    };
    digests.chunks(width.max(1)).flat_map(root).collect()
}

/// Compares the digests that both lists have. Returns their count and the indices that differ.
pub fn divergent_indices(ours: &[u8], theirs: &[u8]) -> (usize, Vec<u32>) {
    let pairs = ours.as_chunks::<SUM_BYTES>().0.iter().zip(theirs.as_chunks::<SUM_BYTES>().0);
    let compared = pairs.len();
    (compared, (0..).zip(pairs).filter(|(_, (ours, theirs))| ours != theirs).map(|(n, _)| n).collect())
}

/// The parameters of a comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    /// Chosen by the initiator for each comparison, so that a hash collision does not recur.
    pub salt: u32,
    /// Only newer entries are compared. [`Version::ZERO`] includes all.
    pub above: Version,
}

/// The sender's digests of partition groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roots<'a> {
    /// A partition bitmap.
    #[serde(borrow, with = "serde_bytes")]
    pub partitions: &'a [u8],
    /// As in [`Digests`].
    pub recent: bool,
    /// As in [`Scope`].
    pub salt: u32,
    /// Partitions per group.
    pub width: u16,
    /// A hash of the partitions' route fingerprints.
    pub marks: u32,
    /// Group digests, [`SUM_BYTES`] each.
    #[serde(borrow, with = "serde_bytes")]
    pub sums: &'a [u8],
}

/// A request for partition digests. It takes their repair locks until the same node's next such request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digests<'a> {
    /// The requesting node.
    pub node: &'a str,
    /// A partition bitmap. An empty one ends the repair.
    #[serde(borrow, with = "serde_bytes")]
    pub partitions: &'a [u8],
    /// Set if the requester evicts keys. A partition with no entry above its GC watermark then has digest 0.
    pub recent: bool,
}

/// The sender's digests of key hash ranges in a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeDigests<'a> {
    /// Partition number.
    pub partition: u16,
    /// The comparison parameters.
    pub scope: Scope,
    /// Length of a range's hash prefix, in bits.
    pub depth: u8,
    /// Hash prefixes in ascending order.
    pub ranges: Vec<u32>,
    /// Digests of the leading ranges, or of all, [`SUM_BYTES`] each.
    #[serde(borrow, with = "serde_bytes")]
    pub sums: &'a [u8],
}

/// Fingerprints of the sender's entries in key hash ranges of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryFingerprints<'a> {
    /// Partition number.
    pub partition: u16,
    /// The comparison parameters.
    pub scope: Scope,
    /// Length of a range's hash prefix, in bits.
    pub depth: u8,
    /// Hash prefixes in ascending order.
    pub ranges: Vec<u32>,
    /// Inclusive lower bound on the key hash.
    pub from: u64,
    /// Exclusive upper bound on the key hash.
    pub to: Option<u64>,
    /// Entry fingerprints, [`SUM_BYTES`] each.
    #[serde(borrow, with = "serde_bytes")]
    pub prints: &'a [u8],
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roots_tell_which_groups_of_partitions_differ() {
        let zero = Version::ZERO;
        let digest = |digest| PartitionDigest { digest, floor: zero, settled: zero, evicted: zero };
        let ours: Vec<_> = (0..10).map(|n| (n, digest(u64::from(n)))).collect();
        let mut theirs = ours.clone();
        assert_eq!(divergent_indices(&roots(&ours, 4, 1), &roots(&theirs, 4, 1)), (3, vec![]));
        theirs[9].1.digest = 0;
        assert_eq!(divergent_indices(&roots(&ours, 4, 1), &roots(&theirs, 4, 1)), (3, vec![2]));
        theirs[0].1.evicted.time = 1;
        theirs[4].1.settled.time = 1;
        assert_eq!(divergent_indices(&roots(&ours, 4, 1), &roots(&theirs, 4, 1)), (3, vec![1, 2]));
        theirs[0].0 = 11;
        assert_eq!(divergent_indices(&roots(&ours, 100, 1), &roots(&theirs, 100, 1)), (1, vec![0]));
        assert_ne!(roots(&ours, 4, 1), roots(&ours, 4, 2));
    }

    #[test]
    fn only_what_both_sides_have_is_compared() {
        let sums = |numbers: &[u64]| numbers.iter().flat_map(|n| shortened(*n)).collect::<Vec<u8>>();
        assert_eq!(divergent_indices(&sums(&[1, 2, 3]), &sums(&[1, 3])), (2, vec![1]));
        assert_eq!(divergent_indices(&sums(&[1]), &[]), (0, vec![]));
    }
}
