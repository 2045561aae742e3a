//! Eviction in the shard of strong mode. The leader picks the victims and logs their removal, so followers never evict.
//!
//! Every replica gives its keys an access *stamp*, the coarse time of their last use. A follower does not see the
//! leader's reads, so after an election the keys are ordered mostly by their last writes.

use super::StateMachine;
use crate::base::eviction::Policy;
use crate::base::hlc::Version;
use crate::storage::state::EntryLocation;
use crate::storage::store::Store;
use crate::storage::table::{Access, Stamp};

/// The keys that one batch evicts in the background, in about a millisecond.
const EVICTED_PER_BATCH: usize = 1_000;
/// Loaded keys are spread over this many ticks of the access clock.
const LOADED_AGES: usize = 128;
/// The versions that are sampled to estimate the rank of a loaded key.
const SAMPLED_VERSIONS_MAX: usize = 4_096;

impl StateMachine {
    /// Follows the node's policy, and counts some protected keys if it has changed.
    pub(crate) fn set_eviction(&mut self, policy: Policy) {
        let store = &mut self.store;
        if store.policy.eviction() != policy {
            store.policy.is_evicted_by_leader = policy.eviction.evicts();
            store.set_policy(0, policy);
        }
        store.count_protected();
    }

    /// The memory that eviction cannot free. Flushed keys do not count, because they are being freed.
    pub(crate) fn unevictable_bytes(&self) -> usize {
        let store = &self.store;
        if store.policy.is_evicted_by_leader { store.usage().unevictable_bytes() } else { store.live_bytes() }
    }

    /// Returns true if the data is above its limit, and eviction can reduce it.
    pub(crate) fn must_evict(&self) -> bool {
        self.store.policy.is_evicted_by_leader && !self.fits(0) && self.store.has_victims()
    }

    pub(super) fn evict_excess(&mut self) {
        self.evict_for(0, EVICTED_PER_BATCH);
    }

    /// Evicts what a call has added above the limit, so that no rate of writes can outrun eviction.
    pub(super) fn evict_growth(&mut self, bytes_before: usize) {
        if !self.store.policy.is_evicted_by_leader {
            return;
        }

        while self.store.live_bytes() > bytes_before && !self.fits(0) {
            let has_evicted = self.store.evict_one(EntryLocation::NOWHERE);
            if !has_evicted {
                break;
            }
        }
    }

    /// Evicts up to `keys_max` keys until `bytes` more fit.
    pub(super) fn evict_for(&mut self, bytes: usize, keys_max: usize) {
        if !self.store.policy.is_evicted_by_leader {
            return;
        }

        for _ in 0..keys_max {
            if self.fits(bytes) {
                break;
            }
            let has_evicted = self.store.evict_one(EntryLocation::NOWHERE);
            if !has_evicted {
                break;
            }
        }
    }

    fn fits(&self, bytes: usize) -> bool {
        self.memory_bytes_max.is_none_or(|max| self.store.live_bytes() + bytes <= max)
    }
}

impl Store {
    /// Orders the keys for eviction by their last writes. A snapshot has them in no useful order.
    pub(crate) fn stamp_by_version(&mut self) {
        let entries = self.data.tables.iter().flat_map(|table| table.segments()).flat_map(|segment| segment.iter());
        let stride = 1 + self.len() / SAMPLED_VERSIONS_MAX;
        let mut sample: Vec<Version> = entries.step_by(stride).map(|entry| entry.version()).collect();
        sample.sort_unstable();

        for table in 0..self.data.tables.len() {
            for segment in 0..self.data.tables[table].segments().len() {
                self.stamp_segment(table, segment, &sample);
            }
        }
    }

    /// Gives each key an age in proportion to the share of the sorted `sample` that is newer.
    fn stamp_segment(&mut self, table: usize, segment: usize, sample: &[Version]) {
        let slots = Vec::from_iter(self.data.tables[table].segments()[segment].live().indices());
        for slot in slots {
            let Some(entry) = self.data.tables[table].at((segment, slot)) else { continue };
            let newer = sample.len() - sample.partition_point(|other| *other <= entry.version());
            let age = (newer * LOADED_AGES / sample.len()) as u16;

            // Stamps wrap around, so this is `age` ticks before the first stamp.
            let stamp = Stamp::default().after(Stamp::COUNT - age);
            self.data.tables.touch(table, (segment, slot), Access::at(stamp));
        }
    }
}
