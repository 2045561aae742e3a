//! Reads keys in pages, in the order of partitions and of positions within them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::groups::Selection;
use super::query::{Cluster, Query, Scan, UNREACHABLE};
use crate::actors::router::transport::Attempts;
use crate::actors::store::{SCAN_BYTES_MAX, ScannedPage};
use crate::base::error::RequestError;
use crate::base::slot::{PARTITIONS, Partition, Slot};
use crate::base::vec_map::VecMap;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::tally::{Progress, Tally};
use crate::cluster::view::PeerIx;
use crate::protocol::key_query::POSITION_BITS;
use crate::protocol::strong::listing::{KeysTask, Page};
use crate::storage::position;

/// Time after which a `SCAN` with few matches returns its results so far.
const SCAN_MAX: Duration = Duration::from_millis(100);
/// Approximate maximum number of keys returned by one `SCAN`.
const SCAN_COUNT_MAX: usize = 100_000;
/// The factor by which each query of one `SCAN` covers more partitions than the previous one.
const WINDOW_GROWTH: u16 = 8;

type Result<T> = std::result::Result<T, RequestError<'static>>;

/// Returns the cursor that resumes a scan at `key`. Scans return keys in cursor order.
pub fn cursor_at(key: &[u8]) -> u64 {
    encode_cursor(Partition::of(key), position(key))
}

/// A cursor has the position within a partition in its low [`POSITION_BITS`] bits, and the partition above them.
fn encode_cursor(Partition(partition): Partition, position: u64) -> u64 {
    (u64::from(partition) << POSITION_BITS) | position
}

/// Scans from `cursor` (0 to start) until it reaches about `count` keys, the byte limit or `SCAN_MAX`. Reads a quorum
/// of replicas if `of_replicas` is set, and only the coordinators otherwise.
pub(crate) async fn scan(
    cluster: Cluster<'_>,
    cursor: u64,
    pattern: Bytes,
    count: u64,
    of_replicas: bool,
) -> Result<(u64, Vec<Bytes>)> {
    // The inverse of `encode_cursor`. A cursor beyond the last partition ends the scan.
    let mut next_partition = u16::try_from(cursor >> POSITION_BITS).unwrap_or(PARTITIONS);
    let mut from = cursor & ((1 << POSITION_BITS) - 1);
    let begun = cluster.router.clock.monotonic();
    let count = usize::try_from(count).unwrap_or(usize::MAX).clamp(1, SCAN_COUNT_MAX);

    let mut keys = Vec::new();
    let mut bytes = 0;
    let mut window = 1u16;
    while next_partition < PARTITIONS {
        let scan = Scan { from: (Partition(next_partition), from), count, pattern: pattern.clone() };
        let end = next_partition.saturating_add(window).min(PARTITIONS);
        let mut pages = pages(cluster, scan, end, of_replicas).await?;
        pages.sort_by_key(|page| page.partition);

        for page in pages {
            // A response was truncated. The next query resumes at the missing partition.
            if page.partition != Partition(next_partition) {
                break;
            }
            bytes += page.keys.iter().map(Bytes::len).sum::<usize>();
            keys.extend(page.keys);
            if let Some(position) = page.next {
                return Ok((encode_cursor(page.partition, position), keys));
            }
            next_partition += 1;
            if keys.len() >= count || bytes >= SCAN_BYTES_MAX {
                break;
            }
        }

        from = 0;
        if keys.len() >= count || bytes >= SCAN_BYTES_MAX || cluster.router.clock.monotonic() > begun + SCAN_MAX {
            break;
        }
        // The partitions are sparse, so query more of them at once.
        window = window.saturating_mul(WINDOW_GROWTH).min(PARTITIONS);
    }

    let cursor = if next_partition < PARTITIONS { encode_cursor(Partition(next_partition), 0) } else { 0 };
    Ok((cursor, keys))
}

/// Returns pages of the partitions before `end`, in any order. Later partitions may be missing.
async fn pages(cluster: Cluster<'_>, scan: Scan, end: u16, of_replicas: bool) -> Result<Vec<ScannedPage>> {
    let Scan { from: (Partition(first), from), count, pattern } = scan.clone();
    let partitions = (first..end).map(Partition).collect();
    let query = Query::Scan(scan);
    let pages = if of_replicas {
        pages_of_replicas(cluster, partitions, &query).await?
    } else {
        let results = cluster.ask(partitions, &query).await?;
        results.into_iter().flat_map(|result| result.pages).collect()
    };

    let selection = Selection::matching(cluster, &pattern);
    let groups = selection.ask::<Vec<Page>>(KeysTask::Scan { partitions: first..end, from, count, pattern }).await?;
    Ok(if groups.is_empty() { pages } else { add_strong_keys(pages, groups) })
}

/// Merges the pages of each Raft group into the leaderless ones. Omits the pages that some group did not reach.
fn add_strong_keys(leaderless: Vec<ScannedPage>, groups: Vec<Vec<Page>>) -> Vec<ScannedPage> {
    let group_count = groups.len();
    let mut strong = BTreeMap::<Partition, Vec<ScannedPage>>::new();
    for (partition, keys, next) in groups.into_iter().flatten() {
        strong.entry(partition).or_default().push(ScannedPage { partition, keys, next });
    }

    let mut complete = Vec::new();
    for page in leaderless {
        let partition = page.partition;
        if let Some(mut pages) = strong.remove(&partition)
            && pages.len() == group_count
        {
            pages.push(page);
            let mut page = merged(partition, pages);
            page.keys.sort_by_cached_key(|key| position(key));
            complete.push(page);
        }
    }
    complete
}

/// Asks all live replicas, because a new coordinator may lack writes that only others received. The result can include
/// a key that one of them has deleted. It stops before the first partition without a quorum.
async fn pages_of_replicas(cluster: Cluster<'_>, partitions: PartitionSet, query: &Query) -> Result<Vec<ScannedPage>> {
    let mut attempts = Attempts::FIRST;
    loop {
        let view = cluster.router.view.load_full();
        let mut shares = VecMap::<PeerIx, PartitionSet>::new();
        for partition in partitions.iter() {
            for peer in view.route(partition).replicas().filter(|peer| view.is_alive(*peer)) {
                shares.entry(peer).or_default().insert(partition);
            }
        }

        let mut responses: VecMap<Partition, Vec<(PeerIx, ScannedPage)>> = VecMap::new();
        for (peer, result) in cluster.ask_members(shares, query).await {
            for page in result.pages {
                responses.entry(page.partition).or_default().push((peer, page));
            }
        }

        let mut pages = Vec::new();
        for partition in partitions.iter() {
            let Some(responses) = responses.remove(&partition) else { break };
            let (peers, replica_pages): (Vec<_>, _) = responses.into_iter().unzip();
            let mut tally = Tally::new(view.route(partition).required(cluster.options.level));
            for peer in peers {
                tally.acknowledge(peer);
            }
            if tally.progress() != Progress::Met {
                break;
            }
            pages.push(merged(partition, replica_pages));
        }

        if !pages.is_empty() {
            return Ok(pages);
        }
        if !attempts.wait(cluster.router, cluster.options.deadline).await {
            return Err(UNREACHABLE);
        }
    }
}

/// Merges pages that start at the same position. The result ends with the page that ends first, because later keys have
/// not been reported by every replica.
fn merged(partition: Partition, pages: Vec<ScannedPage>) -> ScannedPage {
    let next = pages.iter().filter_map(|page| page.next).min();
    let is_before = |key: &Bytes| next.is_none_or(|next| position(key) < next);
    let mut keys: Vec<Bytes> = pages.into_iter().flat_map(|page| page.keys).filter(is_before).collect();
    keys.sort_unstable();
    keys.dedup();
    ScannedPage { partition, keys, next }
}

/// Passes a slot's keys to `visit` until that returns false.
async fn scan_slot(cluster: Cluster<'_>, slot: Slot, visit: &mut dyn FnMut(&Bytes) -> bool) -> Result<()> {
    let partition = slot.partition();
    let mut next = Some(0);
    while let Some(from) = next.take() {
        let scan = Scan { from: (partition, from), count: SCAN_COUNT_MAX, pattern: Bytes::new() };
        let of_replicas = false;
        for page in pages(cluster, scan, partition.0 + 1, of_replicas).await? {
            next = page.next;
            for key in page.keys.iter().filter(|key| Slot::of(key) == slot) {
                if !visit(key) {
                    next = None;
                    break;
                }
            }
        }
    }
    Ok(())
}

pub(super) async fn count_in(cluster: Cluster<'_>, slot: Slot) -> Result<u64> {
    let mut count = 0;
    let mut add = |_: &Bytes| {
        count += 1;
        true
    };
    scan_slot(cluster, slot, &mut add).await?;
    Ok(count)
}

/// Returns up to `count` keys of a slot, subject to the scan size limits.
pub(super) async fn keys_in(cluster: Cluster<'_>, slot: Slot, count: u64) -> Result<Vec<Bytes>> {
    let count = count.min(SCAN_COUNT_MAX as u64) as usize;
    let mut keys = Vec::new();
    let mut bytes = 0;
    let mut add = |key: &Bytes| {
        // Copy the key, so that it does not keep the whole page in memory.
        if keys.len() < count {
            keys.push(Bytes::copy_from_slice(key));
        }
        bytes += key.len();
        keys.len() < count && bytes < SCAN_BYTES_MAX
    };

    scan_slot(cluster, slot, &mut add).await?;
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Builds a page as a store does: in position order, starting at `from`.
    fn page(held: &[Bytes], from: u64, count: usize) -> ScannedPage {
        let mut keys: Vec<Bytes> = held.iter().filter(|key| position(key) >= from).cloned().collect();
        keys.sort_unstable_by_key(|key| position(key));
        let next = keys.get(count).map(|key| position(key));
        keys.truncate(count);
        ScannedPage { partition: Partition(0), keys, next }
    }

    proptest! {
        #[test]
        fn scan_returns_each_key_of_any_replica_once(
            held in prop::collection::vec(prop::collection::btree_set(0u8..60, 0..50), 1..4),
            count in 1usize..9,
        ) {
            let key = |n: &u8| Bytes::from(format!("key:{n}"));
            let replicas: Vec<Vec<Bytes>> = held.iter().map(|held| held.iter().map(key).collect()).collect();
            let mut found = Vec::new();
            let mut from = Some(0);
            while let Some(at) = from {
                let page = merged(Partition(0), replicas.iter().map(|held| page(held, at, count)).collect());
                prop_assert!(page.next.is_none_or(|next| next > at));
                found.extend(page.keys);
                from = page.next;
            }
            found.sort_unstable();
            let mut all = replicas.concat();
            all.sort_unstable();
            all.dedup();
            prop_assert_eq!(found, all);
        }
    }
}
