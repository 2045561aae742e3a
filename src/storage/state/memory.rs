//! A store's part in the node's memory budget (`base::memory`): what it knows of the others, and when it must evict.
//!
//! Access times cannot be compared between stores. But keys are spread evenly, so one eviction order for the whole node
//! would leave each store about the same number of keys. The stores with the most keys therefore evict, whatever the
//! size of their values.

use std::sync::Arc;

use super::policy::StorePolicy;
use crate::base::memory::{Account, MemoryUse, NodeMemory, step_bytes};
use crate::storage::table::{Protection, Segment, Usage};

/// A store that is in use keeps its last key for this many ticks above the limit, so that idle stores evict first.
const LAST_KEY_TICKS: u8 = 3;
/// A value is large above the limit divided by this.
const LARGE_SHARE: usize = 8;
/// Every store evicts if the excess is above the limit divided by this, or has lasted this many ticks.
const URGENT_SHARE: usize = 32;
const URGENT_TICKS: u8 = 2;

#[derive(Default)]
pub(in crate::storage) struct Memory {
    limit: usize,
    /// In a Raft group: what the limit leaves for the store during the current call.
    pub(crate) shard_limit: Option<usize>,
    /// In a Raft group or a workspace: what a command may use while it runs.
    pub(crate) given_spare_bytes: Option<usize>,
    /// `None` if the store has the whole limit to itself.
    account: Option<Account>,
    /// The number of stores that share the limit.
    sharers: usize,
    others: MemoryUse,
    /// A key was written since the last tick.
    was_written: bool,
    ticks_above_limit: u8,
    /// The segments of dropped and flushed partitions. They are freed in steps, so that no request waits for it.
    detached: Vec<Segment>,
    detached_usage: Usage,
    pub(crate) protection: Protection,
    /// The number of leading tables that still count by earlier rules than `protection`.
    pub(crate) uncounted_tables: usize,
}

impl Memory {
    pub(crate) fn new(limit: usize) -> Self {
        Self { limit, sharers: 1, ..Self::default() }
    }

    /// The limit that applies to writes, or 0 for none. It exceeds the budget until background eviction catches up.
    #[inline]
    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// What a command may use while it runs.
    pub(crate) fn spare_bytes(&self) -> usize {
        match &self.account {
            Some(account) if self.limit > 0 => account.node.spare_bytes(),
            _ => self.given_spare_bytes.unwrap_or(usize::MAX),
        }
    }

    /// Returns the previous limit.
    pub(crate) fn set_limit(&mut self, limit: usize) -> usize {
        std::mem::replace(&mut self.limit, limit)
    }

    /// The memory of the tables and of the segments that wait to be freed.
    #[inline]
    pub(crate) fn own_bytes(&self, usage: &Usage) -> usize {
        usage.bytes() + self.detached_usage.bytes()
    }

    /// The memory of the node's other accounts at the last report.
    #[inline]
    pub(crate) fn others(&self) -> &MemoryUse {
        &self.others
    }

    pub(crate) fn share(&mut self, node: Arc<NodeMemory>, sharers: usize) {
        debug_assert!(sharers > 0, "the store itself shares the limit");
        self.account = Some(Account::new(node));
        self.sharers = sharers;
    }

    pub(crate) fn report(&mut self, own: MemoryUse) {
        if let Some(account) = &mut self.account {
            self.others = account.report(own);
        }
    }

    #[inline]
    pub(crate) fn needs_report(&self, usage: &Usage, budget: usize) -> bool {
        let Some(account) = &self.account else { return false };
        let unreported_bytes = account.own().bytes.abs_diff(self.own_bytes(usage));
        unreported_bytes > step_bytes(budget)
    }

    pub(crate) fn acknowledge_excess(&self) {
        if let Some(account) = &self.account {
            account.node.acknowledge_excess();
        }
    }

    #[inline]
    pub(crate) fn set_written(&mut self, was_written: bool) {
        self.was_written = was_written;
    }

    pub(crate) fn count_tick(&mut self, is_above_budget: bool) {
        self.ticks_above_limit = if is_above_budget { self.ticks_above_limit.saturating_add(1) } else { 0 };
    }

    /// This store's part of `bytes`, when all that share the limit get the same.
    pub(crate) fn equal_share(&self, bytes: usize) -> usize {
        bytes / self.sharers
    }

    /// Returns true if this store has about the average number of keys or more, or if the others do not make room.
    pub(crate) fn should_evict(&self, usage: &Usage, budget: usize) -> bool {
        // "About" is 15/16 of the average, compared without a division.
        let node_keys = usage.evictable_keys() + self.others.evictable_keys;
        if 16 * usage.evictable_keys() * self.sharers >= 15 * node_keys {
            return true;
        }

        let own_bytes = self.own_bytes(usage);
        let others_cannot_make_room = own_bytes + self.others.unevictable > budget;
        others_cannot_make_room || self.is_urgent(own_bytes)
    }

    fn is_urgent(&self, own_bytes: usize) -> bool {
        own_bytes + self.others.bytes > self.limit + self.limit / URGENT_SHARE || self.ticks_above_limit >= URGENT_TICKS
    }

    pub(crate) fn keeps_last_key(&self) -> bool {
        self.was_written && self.ticks_above_limit < LAST_KEY_TICKS && self.others.evictable_keys > 0
    }

    /// The size above which a value in use is spared, while other stores can evict instead. A store with few keys would
    /// otherwise evict a long queue, although other stores have idle keys.
    pub(crate) fn spared_above(&self, usage: &Usage, budget: usize) -> Option<usize> {
        let can_wait = self.others.evictable_keys > 0 && self.ticks_above_limit <= LAST_KEY_TICKS;
        if !can_wait {
            return None;
        }

        let large_bytes = budget / LARGE_SHARE;
        let node_bytes = self.own_bytes(usage) + self.others.bytes;
        (node_bytes <= budget + large_bytes).then_some(large_bytes)
    }

    /// The memory above which this store offloads values: what the others leave, and at least an equal share.
    pub(crate) fn offload_bytes_min(&self) -> usize {
        let share = self.equal_share(self.limit.saturating_sub(self.others.outside_stores));
        self.limit.saturating_sub(self.others.bytes).max(share)
    }

    pub(crate) fn free_later(&mut self, segment: Segment) {
        self.detached_usage.update(Usage::default(), segment.usage());
        self.detached.push(segment);
    }

    pub(crate) fn has_detached(&self) -> bool {
        !self.detached.is_empty()
    }

    /// Frees up to `count` entries of detached segments and returns the number freed.
    pub(crate) fn free(&mut self, count: usize) -> usize {
        let mut freed = 0;
        while freed < count {
            let Some(segment) = self.detached.last_mut() else { break };
            let before = segment.usage();
            freed += segment.free_entries(count - freed);

            if segment.len() + segment.tombstone_count() == 0 {
                // Dropping an empty segment also frees its hash tables.
                self.detached_usage.update(before, Usage::default());
                self.detached.pop();
            } else {
                self.detached_usage.update(before, segment.usage());
            }
        }

        debug_assert!(self.has_detached() || self.detached_usage.bytes() == 0, "freed segments are still counted");
        freed
    }

    /// Adopts the rules of `policy`. If they are new, all of the store's `tables` must be counted again.
    pub(crate) fn follow(&mut self, policy: &StorePolicy, tables: usize) {
        if let Some(protection) = policy.changed_protection(&self.protection) {
            self.protection = protection;
            self.uncounted_tables = tables;
        }
    }
}
