//! Tells an evicted key from one that does not exist. A write that recreated an evicted collection would replace the
//! complete copies on the other replicas.

use crate::base::counters::Counter;
use crate::base::hlc::Version;
use crate::base::slot::Partition;
use crate::storage::state::{EntryLocation, Victims};
use crate::storage::store::Store;

/// Evictions that are remembered. They matter only between a quorum read and its write.
const RECENT_MAX: usize = 4_096;
/// Pinned entries that one eviction skips. The memory limit takes precedence after that.
const SKIPPED_MAX: usize = 64;

impl Store {
    /// Returns true if `key` has no value here, unless this store deleted it.
    pub(crate) fn is_unknown(&self, key: &[u8]) -> bool {
        self.peek(key).is_none_or(|entry| entry.encoding().is_none() && entry.version.origin != self.origin())
    }

    pub(crate) fn has_partition(&self, partition: Partition) -> bool {
        partition.0 % self.shards == self.shard
    }

    /// Returns true if values of the partition may have been evicted.
    pub(crate) fn has_evicted(&self, partition: Partition) -> bool {
        self.counters.count(Counter::Evicted) > 0 || self.table(partition).gc.evicted > Version::ZERO
    }

    /// Returns true if `key` is a collection that was evicted after this store issued `ballot`.
    pub(crate) fn was_evicted_since(&self, key: &[u8], ballot: Version) -> bool {
        self.guard.recent.peek(&self.hash.of(key).hash).is_some_and(|evicted| *evicted > ballot)
    }

    /// Protects `key` from eviction until [`Self::unpin_all`].
    pub(crate) fn pin(&mut self, key: &[u8]) {
        self.guard.pinned.insert(self.hash.of(key).hash);
    }

    pub(crate) fn unpin_all(&mut self) {
        self.guard.pinned.clear();
    }

    /// Picks the entry to evict, avoiding pinned ones.
    pub(in crate::storage) fn pick_victim(&mut self, spared: EntryLocation) -> Option<EntryLocation> {
        let rules = Some(&**self.policy.keyspaces()).filter(|rules| !rules.is_empty());
        let victims = Victims { rules, is_volatile: self.policy.is_volatile(), order: self.policy.eviction().order };

        for skipped in 0..=SKIPPED_MAX {
            let victim = self.evictor.next(&self.data.tables, self.data.uses.youngest(), spared, victims)?;
            let at = (victim.segment, victim.slot);
            let entry = self.data.tables[victim.table].at(at)?;
            let hash = || self.hash.of(entry.key()).hash;

            if skipped < SKIPPED_MAX && !self.guard.pinned.is_empty() && self.guard.pinned.contains(&hash()) {
                // Make the pinned entry younger, so that the next search finds another.
                self.data.tables.touch(victim.table, at, self.data.uses.repeat_access());
                continue;
            }

            if self.policy.is_replicated() && entry.collection_type().is_some() {
                self.guard.recent.put(hash(), self.hlc.next(0));
                if self.guard.recent.len() > RECENT_MAX {
                    self.guard.recent.pop_lru();
                }
            }
            return Some(victim);
        }
        None
    }
}
