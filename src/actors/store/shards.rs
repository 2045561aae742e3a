//! Fans requests out to all stores of this node and combines their replies.
//!
//! In the names here, `shard` means a data thread's store or its index, not a Raft shard.

use std::time::Duration;

use actix::{Addr, Message};
use bytes::Bytes;

use super::databases::{FlushIn, KeysFrom};
use crate::actors::replication::{AwaitReplicas, HandOver, Replication};
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::task::try_join_all;
use crate::actors::runtime::visit::{Visited, visit};
use crate::actors::store::{self, ScannedPage, StoreActor, within_scan_bytes};
use crate::base::database::{DATABASES, KeyCount};
use crate::base::entry::Entry;
use crate::base::hlc::{UnixMs, Version};
use crate::base::level::Level;
use crate::base::limits::{LEASE_REUSE_MAX, REQUEST_TIMEOUT};
use crate::base::slot::Partition;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::PeerIx;
use crate::protocol::native::{PartitionDigest, roots};
use crate::storage::Store;

/// Keys per store that one step of `FLUSHDB` examines.
const FLUSH_STEP_KEYS: usize = 8_192;
/// Bounds the steps, because each may wait for the disk.
const FLUSH_STEPS_MAX: usize = 256;
/// Each completed step extends the deadline for starting the next by this much.
const FLUSH_STEP_MS: u64 = 20;

/// An actor has stopped because the node is shutting down. The request's outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node is stopping")]
pub struct Gone;

impl From<actix::MailboxError> for Gone {
    fn from(_: actix::MailboxError) -> Self {
        Self
    }
}

/// The result of one attempt to flush.
struct FlushOutcome {
    /// The consistency level was met for every partition.
    is_met: bool,
    /// The newest version that replicas have above the flush, or [`Version::ZERO`].
    newest: Version,
}

/// One store's share of a list of keys.
#[derive(Clone, Default)]
struct ShardKeys {
    keys: Vec<Bytes>,
    /// The index of each key in the list.
    indexes: Vec<usize>,
}

/// Maps the random number `draw` to an index, with probability proportional to its weight. Returns 0 if all weights are
/// 0.
pub(crate) fn weighted(weights: &[u64], draw: u64) -> usize {
    let mut left = draw % weights.iter().sum::<u64>().max(1);
    for (index, weight) in weights.iter().enumerate() {
        if left < *weight {
            return index;
        }
        left -= weight;
    }
    0
}

/// Derives another pseudo-random number from `draw`.
pub(crate) fn remix(draw: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&draw.to_le_bytes())
}

/// Calls `read` on the store's thread, with its data and the time.
pub(crate) fn read_store<T: Send + 'static>(
    store: &Addr<StoreActor>,
    read: impl FnOnce(&Store, UnixMs) -> T + Send + 'static,
) -> Visited<StoreActor, T> {
    visit(store, |actor| read(&actor.core, actor.clock.unix_ms()))
}

/// Addresses of the actors of every data arbiter, by store index.
#[derive(Clone)]
pub struct Local {
    /// The stores.
    pub stores: Vec<Addr<StoreActor>>,
    /// The replication senders.
    pub replications: Vec<Addr<Replication>>,
}

impl Local {
    /// The store that holds a partition.
    pub fn shard_of(&self, partition: Partition) -> usize {
        partition.index() % self.stores.len()
    }

    /// The store that holds a partition.
    pub fn store_of(&self, partition: Partition) -> &Addr<StoreActor> {
        &self.stores[self.shard_of(partition)]
    }

    pub(crate) async fn ask_all<M>(&self, ask: impl Fn() -> M) -> Result<Vec<M::Result>, Gone>
    where
        M: Message + Send + 'static,
        M::Result: Send,
        StoreActor: actix::Handler<M>,
    {
        Ok(try_join_all(self.stores.iter().map(|store| store.send(ask()))).await?)
    }

    pub(super) async fn visit_all<T: Send + 'static>(
        &self,
        run: impl FnOnce(&mut StoreActor) -> T + Clone + Send + 'static,
    ) -> Result<Vec<T>, Gone> {
        Ok(try_join_all(self.stores.iter().map(|store| visit(store, run.clone()))).await?)
    }

    /// The size of a database in these partitions, by store.
    async fn sizes_in(&self, database: u8, partitions: PartitionSet) -> Result<Vec<KeyCount>, Gone> {
        self.visit_all(move |StoreActor { core, .. }| {
            core.partitions().filter(|p| partitions.contains(*p)).map(|p| core.count_in(database, p)).sum()
        })
        .await
    }

    /// Live keys in these partitions.
    pub async fn count(&self, partitions: PartitionSet) -> Result<u64, Gone> {
        Ok(self.ask_all(|| store::Count(partitions)).await?.into_iter().sum())
    }

    /// Live keys of one database in these partitions.
    pub(crate) async fn count_in(&self, database: u8, partitions: PartitionSet) -> Result<u64, Gone> {
        self.drop_stale_copies().await?;
        Ok(self.sizes_in(database, partitions).await?.iter().map(|count| count.keys as u64).sum())
    }

    /// Removes the leaderless copies of converted keys, if any are left.
    pub(crate) async fn drop_stale_copies(&self) -> Result<(), Gone> {
        let step = |store: &mut StoreActor| {
            store.core.set_keyspaces(store.view.load().keyspaces.clone(), store.clock.unix_ms());
            store.core.drop_stale_copies()
        };
        while self.visit_all(step).await?.contains(&true) {
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// The size of each database on this node.
    pub(crate) async fn database_sizes(&self) -> Result<Vec<KeyCount>, Gone> {
        let sizes = (0..DATABASES).map(|database| self.sizes_in(database, PartitionSet::FULL));
        Ok(try_join_all(sizes).await?.into_iter().map(|shards| shards.into_iter().sum()).collect())
    }

    /// Keys and bytes of each of these partitions.
    pub async fn sizes(&self, partitions: PartitionSet) -> Result<Vec<(Partition, u64, u64)>, Gone> {
        Ok(self.ask_all(|| store::Sizes(partitions)).await?.into_iter().flatten().collect())
    }

    /// Returns the entries of `keys`, including tombstones and expired values. Like [`store::Peek`], it may cover only
    /// a prefix of `keys`.
    pub async fn peek(&self, keys: Vec<Bytes>) -> Result<Result<Vec<Option<Entry>>, store::Unread>, Gone> {
        let mut shards = vec![ShardKeys::default(); self.stores.len()];
        let mut entries = vec![None; keys.len()];
        for (index, key) in keys.into_iter().enumerate() {
            let shard = &mut shards[self.shard_of(Partition::of(&key))];
            shard.keys.push(key);
            shard.indexes.push(index);
        }

        let requests = shards.into_iter().zip(&self.stores).filter(|(shard, _)| !shard.keys.is_empty());
        let replies = requests.map(async |(ShardKeys { keys, indexes }, store)| {
            store.send(store::Peek(keys)).await.map(|reply| (reply, indexes))
        });

        // The result ends before the first key that any store has left out.
        let mut prefix_len = entries.len();
        for (reply, indexes) in try_join_all(replies).await? {
            let Ok(shard_entries) = reply else { return Ok(Err(store::Unread)) };
            if let Some(first_omitted) = indexes.get(shard_entries.len()) {
                prefix_len = prefix_len.min(*first_omitted);
            }
            for (entry, index) in shard_entries.into_iter().zip(indexes) {
                entries[index] = entry;
            }
        }
        entries.truncate(prefix_len);
        Ok(Ok(entries))
    }

    /// All keys of these partitions that match. Other requests run between its steps.
    pub async fn keys(&self, partitions: PartitionSet, pattern: &Bytes) -> Result<Vec<Bytes>, Gone> {
        let lists = self.stores.iter().map(async |store| {
            let keys = store::Keys { partitions, pattern: pattern.clone() };
            let mut matching = Vec::new();
            let mut step = KeysFrom { keys, from: (Partition(0), 0), started: None };
            loop {
                let (page, next) = store.send(step).await?;
                matching.extend(page);

                let Some(next) = next else { return Ok::<_, Gone>(matching) };
                step = next;
                tokio::task::yield_now().await;
            }
        });
        Ok(try_join_all(lists).await?.into_iter().flatten().collect())
    }

    /// Returns one page of keys per partition, in order. `from` applies to the first page, which is always returned.
    /// Later pages are omitted if they do not fit a frame.
    pub async fn scan(
        &self,
        partitions: PartitionSet,
        from: u64,
        count: usize,
        pattern: &Bytes,
    ) -> Result<Vec<ScannedPage>, Gone> {
        let mut requests: Vec<Vec<(Partition, u64)>> = vec![Vec::new(); self.stores.len()];
        for (index, partition) in partitions.iter().enumerate() {
            let cursor = if index == 0 { from } else { 0 };
            requests[self.shard_of(partition)].push((partition, cursor));
        }

        let requests = self.stores.iter().zip(requests).filter(|(_, from)| !from.is_empty());
        let pages = requests.map(|(store, from)| store.send(store::Scan { from, count, pattern: pattern.clone() }));
        let mut pages: Vec<ScannedPage> = try_join_all(pages).await?.into_iter().flatten().collect();
        pages.sort_by_key(|page| page.partition);
        Ok(within_scan_bytes(pages))
    }

    /// A key of these partitions, each with about the same chance.
    pub async fn random_key(&self, partitions: PartitionSet, draw: u64) -> Result<Option<Bytes>, Gone> {
        self.random_key_in(0, partitions, draw).await
    }

    pub(crate) async fn random_key_in(
        &self,
        database: u8,
        partitions: PartitionSet,
        draw: u64,
    ) -> Result<Option<Bytes>, Gone> {
        self.drop_stale_copies().await?;
        let counts = self.sizes_in(database, partitions).await?;
        let counts: Vec<u64> = counts.iter().map(|count| count.keys as u64).collect();
        let first = weighted(&counts, draw);

        // Fall back to other stores, because all keys of the chosen one may have expired.
        for store in self.stores[first..].iter().chain(&self.stores[..first]) {
            let pick =
                move |core: &Store, now| core.random_key_in(database, |p| partitions.contains(p), remix(draw), now);
            if let Some(key) = read_store(store, pick).await? {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Deletes all keys in `partitions`. Returns false if the consistency level was not met or `begin_by` had passed.
    pub async fn flush(&self, partitions: PartitionSet, level: Level, begin_by: UnixMs) -> Result<bool, Gone> {
        self.flush_in(None, partitions, level, begin_by).await
    }

    /// Like [`Self::flush`], for one database or all.
    pub(crate) async fn flush_in(
        &self,
        database: Option<u8>,
        partitions: PartitionSet,
        level: Level,
        begin_by: UnixMs,
    ) -> Result<bool, Gone> {
        let flush = |above| store::Flush { partitions, level, begin_by, above };
        let FlushOutcome { is_met, newest } = self.flush_once(database, flush(Version::ZERO)).await?;
        if !is_met || newest == Version::ZERO {
            return Ok(is_met);
        }

        // A coordinator with a faster clock may have acknowledged the newest write before the flush was requested, so
        // flush again above it. Any still newer write came after the request.
        Ok(self.flush_once(database, flush(newest)).await?.is_met)
    }

    /// Flushes this node's stores, and waits for the replicas that the level requires.
    async fn flush_once(&self, database: Option<u8>, flush: store::Flush) -> Result<FlushOutcome, Gone> {
        let mut is_met = true;
        let mut newest = Version::ZERO;
        let mut has_quorum = false;
        for executed in self.flush_in_steps(database, flush).await? {
            let Some(commit) = executed.commit else { continue };
            let Ok(Ok(outcome)) = tokio::time::timeout(REQUEST_TIMEOUT, commit).await else {
                return Ok(FlushOutcome { is_met: false, newest });
            };
            is_met &= outcome.is_met();
            has_quorum = true;
            newest = outcome.newer.iter().map(|(_, version)| *version).fold(newest, Version::max);
        }

        // The caller repeats a flush that found newer versions, and must not be delayed before that.
        let is_last_attempt = newest == Version::ZERO || flush.above > Version::ZERO;
        if has_quorum && is_last_attempt {
            // A coordinator that reuses a lease skips the quorum read, and so may not see the flush. Wait until no
            // lease from before the flush can be reused.
            tokio::time::sleep(LEASE_REUSE_MAX).await;
        }
        Ok(FlushOutcome { is_met, newest })
    }

    /// Flushing one database may scan its partitions, so other requests run between groups of them.
    async fn flush_in_steps(
        &self,
        database: Option<u8>,
        mut flush: store::Flush,
    ) -> Result<Vec<store::Executed>, Gone> {
        let keys = if database.is_some() { self.count(flush.partitions).await? as usize } else { 0 };
        let partitions: Vec<Partition> = flush.partitions.iter().collect();
        let steps = (1 + keys / self.stores.len() / FLUSH_STEP_KEYS).min(FLUSH_STEPS_MAX);
        let partitions_per_step = partitions.len().div_ceil(steps).max(1);

        let mut executed = Vec::new();
        for group in partitions.chunks(partitions_per_step) {
            flush.partitions = group.iter().copied().collect();
            executed.extend(self.ask_all(|| FlushIn(database, flush)).await?);
            tokio::task::yield_now().await;
            flush.begin_by = flush.begin_by.saturating_add(FLUSH_STEP_MS);
        }
        Ok(executed)
    }

    /// Waits for `replicas` peers to have all writes so far. Returns the lowest count reached across `partitions`.
    pub async fn await_replicas(
        &self,
        partitions: PartitionSet,
        replicas: usize,
        timeout: Duration,
    ) -> Result<usize, Gone> {
        let mut requests = Vec::new();
        for (shard, replication) in self.replications.iter().enumerate() {
            let of_shard: PartitionSet = partitions.iter().filter(|p| self.shard_of(*p) == shard).collect();
            if !of_shard.is_empty() {
                requests.push(replication.send(AwaitReplicas { partitions: of_shard, replicas, timeout }));
            }
        }
        Ok(try_join_all(requests).await?.into_iter().min().unwrap_or(0))
    }

    /// Waits up to `timeout` for the other replicas to receive all local writes.
    pub async fn hand_off(&self, clock: Clock, timeout: Duration) {
        let until = clock.monotonic() + timeout;
        // The second pass covers writes that became hints because a link broke during the first.
        for _ in 0..2 {
            let left = until.saturating_duration_since(clock.monotonic());
            let _ = self.await_replicas(PartitionSet::FULL, usize::MAX, left).await;
        }
    }

    /// Waits up to `timeout` for all hints for `peer` to be delivered.
    pub async fn hand_over(&self, peer: PeerIx, timeout: Duration) {
        // A stopped sender has no hints to deliver.
        let _ = try_join_all(self.replications.iter().map(|sender| sender.send(HandOver { peer, timeout }))).await;
    }

    /// Returns the digests of `partitions`, in order. With `recent`, a partition with no entry above its GC watermark
    /// has digest 0.
    pub async fn digests(
        &self,
        partitions: PartitionSet,
        recent: bool,
    ) -> Result<Vec<(Partition, PartitionDigest)>, Gone> {
        let ask = || store::Digests { partitions, recent };
        let mut digests: Vec<_> = self.ask_all(ask).await?.into_iter().flatten().collect();
        digests.sort_by_key(|(partition, _)| *partition);
        Ok(digests)
    }

    /// Like [`Self::digests`], but combines each group of `width` digests into one.
    pub async fn roots(
        &self,
        partitions: PartitionSet,
        recent: bool,
        (width, salt): (usize, u32),
    ) -> Result<Vec<u8>, Gone> {
        let digests = self.digests(partitions, recent).await?;
        let numbered: Vec<_> = digests.into_iter().map(|(partition, digest)| (partition.0, digest)).collect();
        Ok(roots(&numbered, width, salt))
    }
}

#[cfg(test)]
mod tests {
    use super::weighted;

    #[test]
    fn choice_is_proportional_to_weight() {
        let drawn: Vec<usize> = (0..6).map(|draw| weighted(&[1, 0, 3], draw)).collect();
        assert_eq!(drawn, [0, 2, 2, 2, 0, 2]);
        assert_eq!((weighted(&[0, 0], 5), weighted(&[], 5)), (0, 0));
    }
}
