//! The per-partition GC watermark: the version up to which every replica has all writes. Tombstones up to it can be
//! dropped, and late writes up to it are rejected. `cluster::settle` decides when it advances.

use super::store::Store;
use super::table::{Settled, Table};
use crate::base::counters::Counter;
use crate::base::hlc::{UnixMs, Version};
use crate::base::slot::Partition;

/// Maximum tombstones dropped per tick, in a few hundred microseconds.
const COLLECTED_PER_TURN: usize = 1_000;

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
    pub fn settle(&mut self, partition: Partition, up_to: Version, now: UnixMs) {
        if !self.stamps_above(up_to, now) {
            return;
        }
        let settled = &mut self.table_mut(partition).settled;
        if up_to > settled.up_to {
            *settled = Settled { up_to, guard: settled.guard.max(up_to), collects: true, ..*settled };
            self.journal.past(partition, self.table(partition).settled);
        }
    }

    /// Advances the GC watermark of all partitions to the present. Only for a standalone node.
    pub fn settle_all(&mut self, now: UnixMs) {
        let up_to = self.hlc.stamp(now, Version::ZERO);
        for partition in self.partitions() {
            self.settle(partition, up_to, now);
        }
    }

    /// Raises the write fence to `up_to`, so that late writes are rejected while the partition is copied from a replica
    /// with that GC watermark.
    pub fn guard(&mut self, partition: Partition, up_to: Version) {
        let settled = &mut self.table_mut(partition).settled;
        settled.guard = settled.guard.max(up_to);
        self.journal.past(partition, self.table(partition).settled);
    }

    /// Marks the partition stale: the other replicas continued without this node and have all of its entries that are
    /// still live.
    pub fn lapse(&mut self, partition: Partition, now: UnixMs) {
        if self.settled(partition).is_horizon() {
            // The others may have acknowledged writes below this watermark after they removed this node.
            self.unsettle(partition);
        }
        self.settle(partition, Version { time: 1, origin: 0 }, now);
    }

    /// Resets the GC watermark, because the local data shares no history with the other replicas.
    pub fn unsettle(&mut self, partition: Partition) {
        let settled = &mut self.table_mut(partition).settled;
        *settled = Settled { newest: settled.newest, ..Settled::default() };
        self.journal.past(partition, self.table(partition).settled);
    }

    /// The partition's GC watermark.
    pub fn settled(&self, partition: Partition) -> Version {
        self.table(partition).settled.up_to
    }

    /// The newest evicted version, or [`Version::ZERO`] if the GC watermark covers it.
    pub fn evicted(&self, partition: Partition) -> Version {
        let settled = self.table(partition).settled;
        if settled.evicted > settled.up_to { settled.evicted } else { Version::ZERO }
    }

    /// Returns true if the partition has writes that no GC watermark agreed by all replicas covers.
    pub fn is_unsettled(&self, partition: Partition) -> bool {
        let settled = self.table(partition).settled;
        settled.newest.max(settled.evicted) > settled.up_to || settled.up_to.is_horizon()
    }

    /// The partitions for which [`Store::is_unsettled`] is true.
    pub fn unsettled(&self) -> impl Iterator<Item = Partition> + '_ {
        self.partitions().filter(|partition| self.is_unsettled(*partition))
    }

    /// Purges `key` if it still has version `ours`. Used when this node missed a delete whose tombstone was collected.
    pub fn outlive(&mut self, key: &[u8], ours: Version) {
        let (table, key) = self.find(key);
        if self.tables[table].version(key) == Some(ours) {
            self.tables[table].forget(key, &mut self.tally);
            self.journal.outlived(key.bytes, ours);
            self.counters.inc(Counter::EntriesOutlived);
        }
    }

    /// Drops a batch of tombstones up to the GC watermark. Returns true if more may remain.
    pub(super) fn collect(&mut self) -> bool {
        let mut room = COLLECTED_PER_TURN;
        let due = |table: &&mut Table| table.settled.collects || injected_bug!(EarlyTombstone);
        for table in self.tables.iter_mut().filter(due) {
            let collected = table.collect(room, &mut self.tally);
            self.counters.add(Counter::TombstonesCollected, collected as u64);
            room -= collected;
            if room == 0 {
                return true;
            }
        }
        false
    }
}
