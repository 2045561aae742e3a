//! Keeps a store within its part of the node's budget: the room that is left, and eviction in the background.

use std::sync::Arc;

use crate::base::eviction::{Eviction, Policy};
use crate::base::memory::{MemoryUse, NodeMemory, unevictable_bytes_max};
use crate::storage::state::EntryLocation;
use crate::storage::store::Store;
use crate::storage::table::Key;

/// Entries evicted per step in the background, in a few hundred microseconds.
const EVICTED_PER_STEP: usize = 200;
/// Entries counted per tick, rounded up to whole partitions.
const COUNTED_PER_TICK: usize = 8_000;

impl Store {
    /// Makes the memory limit apply to all accounts of `node` together.
    pub(crate) fn share_memory(&mut self, node: Arc<NodeMemory>) {
        self.memory.share(node, usize::from(self.shards));
    }

    /// Reports this store's memory to the node and learns that of the others, if there is a limit.
    #[inline]
    pub(crate) fn sync_memory(&mut self) {
        if self.policy.budget() > 0 {
            self.report_memory();
        }
    }

    pub(super) fn report_memory(&mut self) {
        self.usage().debug_check();

        let bytes = self.memory_bytes();
        let eviction = self.policy.mode();
        let can_free = eviction.evicts() || eviction == Eviction::Disk && !self.cold.is_full;

        let own = MemoryUse {
            bytes,
            unevictable: if can_free { self.usage().unevictable_bytes() } else { bytes },
            system: self.usage().system_bytes,
            tombstones: self.usage().tombstone_bytes,
            evictable_keys: self.usage().evictable_keys(),
            ..MemoryUse::default()
        };
        self.memory.report(own);
    }

    /// Reports in the middle of a batch, so that stores neither take the same free memory nor free the same excess.
    #[inline]
    pub(in crate::storage) fn sync_memory_if_changed(&mut self) {
        if self.policy.budget() > 0 && self.memory.needs_report(self.usage(), self.policy.budget()) {
            self.report_memory();
        }
    }

    /// The memory that counts towards the limit.
    pub(in crate::storage) fn node_bytes(&self) -> usize {
        self.memory_bytes() + self.memory.others().bytes
    }

    /// The node's memory that eviction cannot free.
    pub(in crate::storage) fn unevictable_bytes(&self) -> usize {
        self.usage().unevictable_bytes() + self.memory.others().unevictable
    }

    /// The bytes by which unevictable data may still grow in a cache.
    pub(in crate::storage) fn unevictable_room(&self) -> usize {
        // As in Redis, a volatile policy evicts its last key before it refuses a write.
        let budget = self.policy.budget();
        let max = if self.policy.is_volatile() { budget } else { unevictable_bytes_max(budget) };
        max.saturating_sub(self.unevictable_bytes())
    }

    /// Returns true if an entry may be replaced by one of `bytes`, if that is protected or the policy is volatile.
    pub(in crate::storage) fn has_protected_room(&self, table: usize, key: Key<'_>, bytes: usize) -> bool {
        let present = self.entry_bytes(table, key);
        let room = self.unevictable_room();
        // The room already includes an entry that may be evicted.
        let bytes_max = if self.is_evictable(table, key) { present.max(room) } else { present + room };
        bytes <= bytes_max
    }

    /// Returns true if `key` has a value that may be evicted.
    pub(in crate::storage) fn is_evictable(&self, table: usize, key: Key<'_>) -> bool {
        self.data.tables[table].peek(key).is_some_and(|entry| self.policy.may_evict_value(key.bytes, entry.deadline()))
    }

    /// Counts the protected keys of a few partitions if the rules have changed. Returns true if work remains.
    pub(in crate::storage) fn count_protected(&mut self) -> bool {
        self.memory.follow(&self.policy, self.data.tables.len());

        let mut counted = 0;
        while self.memory.uncounted_tables > 0 && counted < COUNTED_PER_TICK {
            self.memory.uncounted_tables -= 1;
            let table = self.memory.uncounted_tables;
            self.data.tables.protect(table, &self.memory.protection);
            counted += self.data.tables[table].len();
        }
        self.memory.uncounted_tables > 0
    }

    /// Sets the memory limit (0 for none) and eviction policy. Eviction down to a lower limit runs in the background,
    /// so that it does not block a write.
    pub fn set_budget(&mut self, bytes_max: usize, eviction: Eviction) {
        self.set_policy(bytes_max, eviction.into());
    }

    /// Like [`Self::set_budget`], for any policy.
    pub(crate) fn set_policy(&mut self, bytes_max: usize, policy: Policy) {
        self.policy.set_budget(bytes_max, policy);
        self.data.uses.set_order(self.policy.mode());
        self.frequencies.set_enabled(self.policy.mode() == Eviction::Lfu);
        self.evictor.clear_pool();

        self.count_protected();
        self.report_memory();
        self.memory.set_limit(if self.is_above_budget() { self.node_bytes() } else { bytes_max });
    }

    fn is_above_budget(&self) -> bool {
        self.policy.is_cache() && self.node_bytes() > self.policy.budget()
    }

    /// Frees some memory because another account has taken the node above its limit. Returns true if work remains.
    pub(crate) fn make_room(&mut self) -> bool {
        self.memory.acknowledge_excess();
        self.report_memory();
        self.shrink()
    }

    /// The periodic form of [`Self::make_room`].
    pub(in crate::storage) fn tick_budget(&mut self) -> bool {
        self.report_memory();
        self.memory.count_tick(self.is_above_budget());
        let has_more = self.shrink();
        self.memory.set_written(false);
        has_more
    }

    fn shrink(&mut self) -> bool {
        if self.memory.limit() == self.policy.budget() && self.memory.others().bytes == 0 {
            return false;
        }

        let has_more = self.evict_step();
        self.report_memory();

        let budget = self.policy.budget();
        self.memory.set_limit(if has_more { budget.max(self.node_bytes()) } else { budget });
        has_more
    }

    /// Evicts up to [`EVICTED_PER_STEP`] entries. Returns true if it stopped only because of that bound.
    fn evict_step(&mut self) -> bool {
        let keeps_last_key = self.memory.keeps_last_key();
        for _ in 0..EVICTED_PER_STEP {
            self.sync_memory_if_changed();
            let must_evict = self.is_above_budget() && self.memory.should_evict(self.usage(), self.policy.budget());
            if !must_evict || (keeps_last_key && self.usage().evictable_keys() <= 1) {
                return false;
            }

            let has_evicted = self.evict_one(EntryLocation::NOWHERE);
            if !has_evicted {
                return false;
            }
        }
        true
    }
}
