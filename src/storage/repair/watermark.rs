//! The per-partition GC watermark: the version up to which every replica has all writes. Tombstones up to it can be
//! dropped, and late writes up to it are rejected. `cluster::watermark` decides when it advances.

use crate::base::counters::Counter;
use crate::base::hlc::{UnixMs, Version};
use crate::base::slot::Partition;
use crate::storage::observers::Cause;
use crate::storage::store::Store;
use crate::storage::table::GcState;

/// Maximum tombstones dropped per tick, in a few hundred microseconds.
const COLLECTED_PER_TICK: usize = 1_000;

impl Store {
    /// Advances the clock past `version`. Returns false and leaves the clock unchanged if `version` is too far ahead.
    pub fn stamps_above(&mut self, version: Version, now: UnixMs) -> bool {
        let near = self.hlc.observe(now, version).is_ok();
        if !near {
            self.counters.inc(Counter::EntriesFarFuture);
        }
        near
    }

    /// Advances the GC watermark. Every replica must have all writes up to `up_to` and issue no older versions.
    /// Tombstones up to it are dropped in the background, and such writes to absent keys are rejected as stale.
    pub fn advance_watermark(&mut self, partition: Partition, up_to: Version, now: UnixMs) {
        if !self.stamps_above(up_to, now) {
            return;
        }
        let settled = self.gc_mut(partition);
        if up_to > settled.up_to {
            *settled = GcState { up_to, write_fence: settled.write_fence.max(up_to), collects: true, ..*settled };
            self.data.log_gc_state(self.index(partition), partition);
        }
    }

    /// Advances the GC watermark of all partitions to the present. Only for a standalone node.
    pub fn advance_all_watermarks(&mut self, now: UnixMs) {
        let up_to = self.hlc.stamp(now, Version::ZERO);
        for partition in self.partitions() {
            self.advance_watermark(partition, up_to, now);
        }
    }

    /// Raises the write fence to `up_to`, so that late writes are rejected while the partition is copied from a replica
    /// with that GC watermark.
    pub fn raise_write_fence(&mut self, partition: Partition, up_to: Version) {
        self.data.hooks.watermark_adopted(partition, up_to);
        let settled = self.gc_mut(partition);
        settled.write_fence = settled.write_fence.max(up_to);
        self.data.log_gc_state(self.index(partition), partition);
    }

    /// Marks the partition stale: the other replicas continued without this node and have all of its entries that are
    /// still live.
    pub fn mark_stale(&mut self, partition: Partition, now: UnixMs) {
        if self.gc_watermark(partition).is_horizon() {
            // The others may have acknowledged writes below this watermark after they removed this node.
            self.reset_watermark(partition);
        }
        self.advance_watermark(partition, Version { time: 1, origin: 0 }, now);
    }

    /// Resets the GC watermark, because the local data shares no history with the other replicas.
    pub fn reset_watermark(&mut self, partition: Partition) {
        let settled = self.gc_mut(partition);
        *settled = GcState { newest: settled.newest, ..GcState::default() };
        self.data.log_gc_state(self.index(partition), partition);
    }

    /// The partition's GC watermark.
    pub fn gc_watermark(&self, partition: Partition) -> Version {
        self.table(partition).gc.up_to
    }

    /// The newest evicted version, or [`Version::ZERO`] if the GC watermark covers it.
    pub fn evicted(&self, partition: Partition) -> Version {
        let settled = self.table(partition).gc;
        if settled.evicted > settled.up_to { settled.evicted } else { Version::ZERO }
    }

    /// Returns true if the partition has writes that no GC watermark agreed by all replicas covers.
    pub fn is_unsettled(&self, partition: Partition) -> bool {
        let settled = self.table(partition).gc;
        settled.newest.max(settled.evicted) > settled.up_to || settled.up_to.is_horizon()
    }

    /// The partitions for which [`Store::is_unsettled`] is true.
    pub fn unsettled(&self) -> impl Iterator<Item = Partition> + '_ {
        self.partitions().filter(|partition| self.is_unsettled(*partition))
    }

    /// Purges `key` if it still has version `ours`. Used when this node missed a delete whose tombstone was collected.
    pub fn purge_stale(&mut self, key: &[u8], ours: Version) {
        let write = self.write_of(Cause::Replica, key);
        if self.data.tables[write.table].version(write.key) == Some(ours) {
            self.data.remove(write);
            self.counters.inc(Counter::EntriesOutlived);
        }
    }

    /// Drops a batch of tombstones up to the GC watermark. Returns true if more may remain.
    pub(in crate::storage) fn collect(&mut self) -> bool {
        let mut remaining = COLLECTED_PER_TICK;
        for (table, partition) in self.partitions().enumerate() {
            let GcState { up_to, collects, .. } = self.data.tables[table].gc;
            let is_early = injected_bug!(EarlyTombstone);
            if !collects && !is_early || self.data.hooks.needs_tombstones(partition) {
                continue;
            }
            let collected = self.data.drop_tombstones(table, &|it| it.version() <= up_to || is_early, remaining);
            self.data.tables.gc_mut(table).collects &= collected == remaining;
            self.counters.add(Counter::TombstonesCollected, collected as u64);
            remaining -= collected;
            if remaining == 0 {
                return true;
            }
        }
        false
    }
}
