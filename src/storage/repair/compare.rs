//! Answers anti-entropy queries: digests of key hash ranges, then entry fingerprints for the ranges that differ. `walk`
//! chooses the ranges.
//!
//! Digests and fingerprints are truncated hashes with a new salt for each comparison, so a collision (probability
//! 2^-48) does not persist.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::ranges::Ranges;
use crate::base::hlc::{UnixMs, Version};
use crate::base::limits::{SLICE_BYTES_TARGET, SYNC_ENTRIES_PER_FRAME};
use crate::base::slot::Partition;
use crate::protocol::native::{SUM_BYTES, Scope};
use crate::storage::observers::digest::{self, LEAF_BITS, LEAVES};
use crate::storage::store::Store;
use crate::storage::table::{PackedRef, Segment, first_hash_at, position_of, stable_hash};

/// Entries scanned per query, rounded up to whole segments. Takes 1 to 2 ms.
const SCANNED_MAX: usize = 8_000;

/// Digests of key hash ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeDigests {
    /// [`SUM_BYTES`] per range, for as many leading ranges as the scan limit allows, and at least one.
    pub sums: Vec<u8>,
    /// Approximate number of entries in those ranges.
    pub entries: usize,
}

/// A page of one replica's entries and their fingerprints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FingerprintPage {
    /// Keys (live, expired or deleted) and their versions, in an order all nodes share.
    pub entries: Vec<(Bytes, Version)>,
    /// Fingerprints, [`SUM_BYTES`] per entry.
    pub prints: Vec<u8>,
    /// The key hash at which the next page starts, or `None` on the last page.
    pub end: Option<u64>,
}

/// Differences between the local entries and a peer's page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unmatched {
    /// Keys and versions that the page does not have.
    pub entries: Vec<(Bytes, Version)>,
    /// Indices of the page's fingerprints that have no local match.
    pub lacking: Vec<u32>,
    /// Exclusive upper bound of the key hashes compared, or `None` if unbounded.
    pub end: Option<u64>,
}

/// A key whose version differs between two replicas. `None` means absent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Differing {
    /// The key.
    pub key: Bytes,
    /// The version on the requesting replica.
    pub ours: Option<Version>,
    /// The version on the peer.
    pub theirs: Option<Version>,
}

/// Entries sorted by key hash.
struct Listed<'t> {
    entries: Vec<(u64, PackedRef<'t>)>,
    end: Option<u64>,
}

impl Store {
    /// Computes range digests. Those taken from precomputed leaves include tombstones and expired values below the GC
    /// watermark until they are collected.
    pub fn range_digests(&mut self, partition: Partition, scope: Scope, ranges: &Ranges, now: UnixMs) -> RangeDigests {
        if scope.above == Version::ZERO && u32::from(ranges.depth()) <= LEAF_BITS {
            return self.leaf_digests(partition, scope, ranges);
        }

        let mut sums = vec![0u64; ranges.count()];
        let mut entries = 0;
        let mut scanned = 0;
        let mut summed = 0;
        for (segment, first, last) in self.table(partition).segments_from(0) {
            if ranges.overlaps(first, last) {
                scanned += segment.len_all();
                for (hash, entry) in self.comparable_entries(partition, segment, scope, now) {
                    if let Some(range) = ranges.find(hash) {
                        sums[range] = sums[range].wrapping_add(digest::entry_hash(hash, entry.version()));
                        entries += 1;
                    }
                }
            }

            summed = ranges.ended_by(last);
            if summed == sums.len() || scanned >= SCANNED_MAX && summed > 0 {
                break;
            }
        }

        let sums = sums[..summed].iter().flat_map(|sum| digest::short_digest(*sum, scope.salt));
        RangeDigests { sums: sums.collect(), entries }
    }

    fn leaf_digests(&mut self, partition: Partition, scope: Scope, ranges: &Ranges) -> RangeDigests {
        let table = self.index(partition);
        let all: usize = self.data.tables[table].segments().iter().map(|segment| segment.len_all()).sum();
        let width = LEAVES >> ranges.depth();
        let all_keys = self.data.digests.of_all(&self.data.tables, table);
        let leaves = all_keys.leaves();
        let sum = |number: &u32| {
            let first = *number as usize * width;
            leaves[first..first + width].iter().fold(0u64, |sum, leaf| sum.wrapping_add(*leaf))
        };
        let sums = ranges.numbers().iter().flat_map(|number| digest::short_digest(sum(number), scope.salt));
        RangeDigests { sums: sums.collect(), entries: (all * ranges.count()) >> ranges.depth() }
    }

    /// Returns a page of fingerprints in `ranges`, starting at key hash `from`.
    pub fn fingerprints(
        &self,
        partition: Partition,
        scope: Scope,
        ranges: &Ranges,
        from: u64,
        now: UnixMs,
    ) -> FingerprintPage {
        let Listed { entries, end } = self.listed(partition, scope, ranges, from, None, now);
        let prints = entries.iter().flat_map(|(hash, entry)| digest::fingerprint(*hash, entry.version(), scope.salt));
        FingerprintPage {
            prints: prints.collect(),
            entries: entries.iter().map(|(_, entry)| (Bytes::copy_from_slice(entry.key()), entry.version())).collect(),
            end,
        }
    }

    /// Compares a peer's fingerprints with the local entries in `ranges` and the half-open hash interval `within`.
    pub fn unmatched(
        &self,
        partition: Partition,
        scope: Scope,
        ranges: &Ranges,
        within: (u64, Option<u64>),
        prints: &[u8],
        now: UnixMs,
    ) -> Unmatched {
        let mut given: Vec<(&[u8; SUM_BYTES], u32)> = prints.as_chunks().0.iter().zip(0..).collect();
        given.sort_unstable();
        let mut lacking = vec![true; given.len()];
        let Listed { entries, end } = self.listed(partition, scope, ranges, within.0, within.1, now);
        let mut unmatched = Vec::new();
        for (hash, entry) in entries {
            let print = digest::fingerprint(hash, entry.version(), scope.salt);
            match given.binary_search_by_key(&&print, |(print, _)| print) {
                Ok(at) => lacking[given[at].1 as usize] = false,
                Err(_) => unmatched.push((Bytes::copy_from_slice(entry.key()), entry.version())),
            }
        }
        let lacking = (0..).zip(lacking).filter(|(_, lacks)| *lacks).map(|(n, _)| n).collect();
        Unmatched { entries: unmatched, lacking, end }
    }

    /// Examines up to `count` entries from the scan position `from`. Returns the keys that a new replica needs, and the
    /// next position.
    pub(crate) fn slice_keys(
        &self,
        partition: Partition,
        from: u64,
        count: usize,
        now: UnixMs,
    ) -> (Vec<Bytes>, Option<u64>) {
        let table = self.table(partition);
        let page = table.page(first_hash_at(from), u64::MAX, count);
        let mut needed = page.held.iter().filter(|held| !is_collectable(held.packed, held.live, table.gc.up_to, now));

        // All keys share one allocation.
        let mut buffer = Vec::new();
        let mut lengths = Vec::with_capacity(page.held.len());
        while buffer.len() < SLICE_BYTES_TARGET
            && let Some(held) = needed.next()
        {
            buffer.extend_from_slice(held.packed.key());
            lengths.push(held.packed.key().len());
        }
        let mut buffer = Bytes::from(buffer);
        let mut keys: Vec<Bytes> = lengths.into_iter().map(|len| buffer.split_to(len)).collect();

        let fitting = self.fitting(&keys, SLICE_BYTES_TARGET);
        let next = keys.get(fitting).map(|key| stable_hash(key)).or(needed.next().map(|held| held.place)).or(page.next);
        keys.truncate(fitting);
        (keys, next.map(position_of))
    }

    /// The entries to compare. Skips dead entries up to the GC watermark, which replicas collect independently.
    fn comparable_entries<'s>(
        &'s self,
        partition: Partition,
        segment: &'s Segment,
        scope: Scope,
        now: UnixMs,
    ) -> impl Iterator<Item = (u64, PackedRef<'s>)> {
        let settled = self.table(partition).gc.up_to;
        let counts = move |&(entry, is_value): &(PackedRef<'s>, bool)| {
            !is_collectable(entry, is_value, settled, now) && entry.version() > scope.above
        };
        segment.iter_all().filter(counts).map(|(entry, _)| (stable_hash(entry.key()), entry))
    }

    fn listed(
        &self,
        partition: Partition,
        scope: Scope,
        ranges: &Ranges,
        from: u64,
        to: Option<u64>,
        now: UnixMs,
    ) -> Listed<'_> {
        let mut entries = Vec::new();
        let mut scanned = 0;
        let mut end = to;
        let within = |hash: u64| hash >= from && to.is_none_or(|to| hash < to) && ranges.find(hash).is_some();

        for (segment, first, last) in self.table(partition).segments_from(from) {
            if to.is_some_and(|to| first >= to) {
                break;
            }
            if ranges.overlaps(first, last) {
                scanned += segment.len_all();
                let start = entries.len();
                let found = self.comparable_entries(partition, segment, scope, now);
                entries.extend(found.filter(|(hash, _)| within(*hash)));
                if entries.len() > SYNC_ENTRIES_PER_FRAME {
                    // Sort only the entries that fit on this page.
                    entries[start..].select_nth_unstable_by_key(SYNC_ENTRIES_PER_FRAME - start, |(hash, _)| *hash);
                }
                let fits = entries.len().min(SYNC_ENTRIES_PER_FRAME);
                entries[start..fits].sort_unstable_by_key(|(hash, _)| *hash);
            }

            if entries.len() > SYNC_ENTRIES_PER_FRAME {
                end = Some(cut(&mut entries));
                break;
            }
            if scanned >= SCANNED_MAX && last < u64::MAX && to.is_none_or(|to| last + 1 < to) {
                end = Some(last + 1);
                break;
            }
        }
        Listed { entries, end }
    }
}

/// Returns true for a deleted or expired entry that the GC watermark covers.
fn is_collectable(entry: PackedRef<'_>, is_value: bool, watermark: Version, now: UnixMs) -> bool {
    entry.version() <= watermark && (!is_value || entry.expired(now) || entry.is_empty_set(now))
}

/// Truncates an overfull page whose retained part is sorted. Returns the first hash of the next page. Keys with equal
/// hashes stay together.
fn cut(entries: &mut Vec<(u64, PackedRef<'_>)>) -> u64 {
    let hash = entries[SYNC_ENTRIES_PER_FRAME].0;
    let before = entries.partition_point(|(at, _)| *at < hash);
    if before > 0 {
        entries.truncate(before);
        return hash;
    }
    // Only crafted collisions reach this point. Saturate, since no hash follows `u64::MAX`.
    entries.retain(|(at, _)| *at <= hash);
    hash.saturating_add(1)
}

/// Combines a local page and the peer's response into a list of divergent keys.
pub fn pair(page: &FingerprintPage, found: Unmatched) -> Vec<Differing> {
    let mut all: BTreeMap<Bytes, (Option<Version>, Option<Version>)> = BTreeMap::new();
    let answered = |key: &[u8]| found.end.is_none_or(|end| stable_hash(key) < end);
    for (key, ours) in found.lacking.iter().filter_map(|n| page.entries.get(*n as usize)) {
        if answered(key) {
            all.insert(key.clone(), (Some(*ours), None));
        }
    }
    for (key, theirs) in found.entries {
        all.entry(key).or_default().1 = Some(theirs);
    }
    let divergent = all.into_iter().filter(|(_, (ours, theirs))| ours != theirs);
    divergent.map(|(key, (ours, theirs))| Differing { key, ours, theirs }).collect()
}
