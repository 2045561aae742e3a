//! Keeps a replica's data and log within the node's memory limit and disk space, and reports the replicas' statistics.

use super::state::{EXPIRE_NOW, Group, Groups, Input};
use crate::actors::store::{StoreStats, adjust_purging};
use crate::base::counters::Counter;
use crate::base::database::KeyCount;
use crate::base::eviction::{Eviction, Policy};
use crate::base::hlc::UnixMs;
use crate::base::memory::MemoryUse;
use crate::base::mutex::lock;
use crate::cluster::raft::Limits;
use crate::disk::Room;
use crate::protocol::keyspace::GroupId;
use crate::protocol::strong::call::ShardStatistics;

/// The logs of all replicas may use the memory limit divided by this.
const LOG_SHARE: usize = 4;
/// The same while a follower catches up.
const CATCH_UP_SHARE: usize = 3;
const DEFRAG_MS_PER_TICK: u64 = 3;
/// A log may always be this long, so that a follower that is a few batches behind needs no snapshot.
const LOG_BYTES_MIN: usize = 256 << 10;

impl Groups {
    /// Only the main shard evicts.
    pub(super) fn policy_of(&self, group: GroupId) -> Policy {
        let evicts = self.settings.memory.limit().is_some() && self.view.load().keyspaces.main_shard() == Some(group);
        if evicts { self.settings.shard_policy() } else { Eviction::Refuse.into() }
    }

    /// The keys and counters of all local replicas. The node's memory budget has their memory.
    pub(crate) async fn store_stats(&self) -> StoreStats {
        let count: KeyCount =
            self.collect(self.hosted(), Input::CountKeys).await.into_iter().map(|counts| counts.all).sum();
        StoreStats {
            counters: lock(&self.running.totals).clone(),
            keys: count.keys,
            with_deadline: count.expiring,
            ..StoreStats::default()
        }
    }
}

impl Group {
    /// Updates the replica's limits, and reports its memory to the node.
    pub(super) fn apply_limits(&mut self) {
        let data_bytes = self.machine.store.memory_bytes();
        self.machine.memory_bytes_max = self.memory.unevictable_max();
        self.machine.set_spare_bytes(self.memory.node.spare_bytes());

        if self.is_main_shard {
            self.machine.set_eviction(self.groups.policy_of(self.id));
            if self.machine.must_evict() && self.replica.is_leader() {
                // The expiry pass also evicts. Run it at once, even if no calls are waiting.
                self.expire_at = EXPIRE_NOW;
            }
        }
        // Every shard counts accesses, whether or not it evicts, because `redis-cli --hotkeys` stops at an error.
        self.machine.store.frequencies.set_enabled(self.groups.settings.shard_policy().eviction == Eviction::Lfu);

        let space = self.groups.space.as_deref();
        self.machine.store.is_disk_full = space.is_some_and(|space| space.room() >= Room::Full);
        let log_bytes_max = self.log_bytes_max(data_bytes);
        let catch_up_share = self.memory.node.limit().unwrap_or(0) / CATCH_UP_SHARE;
        self.replica.set_limits(Limits {
            // Only the simulator sets the second bound, so that its followers often need snapshots.
            log_bytes_max: log_bytes_max.min(self.groups.kept_log_bytes_max),
            // The log may grow to outlast a snapshot transfer, within its share of memory. Beyond the size of the data,
            // another snapshot is cheaper. Catching up never lowers the usual limit.
            catch_up_bytes_max: log_bytes_max.max(data_bytes.min(catch_up_share)),
            // Full: clients cannot add data here and another voter should lead, but a follower still takes entries.
            is_disk_full: self.machine.store.is_disk_full,
            // Exhausted: what is left is kept for the node's own log, so a follower takes no entries.
            is_disk_exhausted: space.is_some_and(|space| space.is_exhausted()),
        });

        self.report_memory(data_bytes, self.machine.unevictable_bytes(), self.replica.log_bytes());
    }

    /// Call this once a tick.
    pub(super) fn defragment(&mut self, now: UnixMs) {
        if self.is_main_shard && !self.replica.is_idle() {
            adjust_purging(self.memory.node.limit());
        }

        while self.defrag.tick(&mut self.machine.store, now).is_some() {
            if self.groups.clock.unix_ms() >= now + DEFRAG_MS_PER_TICK {
                break;
            }
        }
    }

    /// A log takes what the other logs leave of their share, and at most half of the memory that data may still use.
    fn log_bytes_max(&self, data_bytes: usize) -> usize {
        let node = &self.memory.node;
        let Some((limit, data_max)) = node.limit().zip(self.machine.memory_bytes_max) else { return usize::MAX };

        let budget = (limit / LOG_SHARE).min(data_max.saturating_sub(data_bytes) / 2);
        let equal_share = budget / self.groups.running.mailboxes.load().len().max(1);
        let other_logs = node.total().raft_logs - self.memory.own().raft_logs;
        budget.saturating_sub(other_logs).max(equal_share).max(LOG_BYTES_MIN)
    }

    fn report_memory(&mut self, data_bytes: usize, unevictable: usize, raft_logs: usize) {
        if let Some(space) = &self.groups.space {
            let before = self.memory.own();
            space.resize_strong_data((before.bytes - before.raft_logs) as u64, data_bytes as u64);
        }
        self.memory.report(MemoryUse { unevictable, raft_logs, ..MemoryUse::fixed(data_bytes + raft_logs) });
    }

    /// Removes a stopping replica from the node's totals.
    pub(super) fn release_memory(&mut self) {
        self.report_counters();
        self.report_memory(0, 0, 0);
    }

    pub(super) fn statistics(&mut self) -> ShardStatistics {
        self.report_counters();
        let totals = lock(&self.groups.running.totals).clone();
        let counters =
            [Counter::Hits, Counter::Misses, Counter::Expired, Counter::Evicted].map(|counter| totals.count(counter));
        ShardStatistics { databases: self.machine.key_counts().databases, counters }
    }

    pub(super) fn report_counters(&mut self) {
        if !self.machine.is_busy() {
            lock(&self.groups.running.totals).merge(&self.machine.take_counters());
        }
    }
}
