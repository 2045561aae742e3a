//! Enforces the memory limit on a write: checks that it fits, and afterwards evicts other keys. The *budget* is the
//! configured limit; the *limit* is higher while background eviction catches up. A Raft group's store has neither:
//! `strong/memory.rs` admits its writes.

use crate::base::counters::Counter;
use crate::base::eviction::Eviction;
use crate::base::limits::{HUGE_VALUE_BYTES, LARGE_VALUE_BYTES};
use crate::base::memory::{PLAIN_COPIES, REPLICATED_COPIES, check_copies};
use crate::base::notify::Classes;
use crate::storage::state::{EntryLocation, Victims};
use crate::storage::store::{Store, Target};
use crate::storage::table::{ContentBody, Key, PackedRef, Segment};

/// Entries that a write evicts, in a few hundred microseconds, before deferring to background eviction.
const EVICTED_PER_WRITE: usize = 200;
/// A growing value must leave 1/32 of the limit free, or the next write to another key would evict it.
const HEADROOM_SHARE: usize = 32;
/// A value is in use if its stamp is at most this many ticks old.
const IN_USE_TICKS: u16 = 32;

impl Store {
    /// Returns true if the value fits, possibly after eviction.
    pub(in crate::storage) fn has_room(&self, table: usize, key: Key<'_>, body: ContentBody<'_>) -> bool {
        let limit = self.memory.limit();
        if limit == 0 {
            return true;
        }

        let needed = Segment::bytes_of(key.bytes, body);
        if needed >= HUGE_VALUE_BYTES && !self.can_spare(needed) {
            return false;
        }

        if self.policy.mode().evicts() {
            if self.policy.is_volatile() || self.policy.keyspaces().protects(key.bytes) {
                return self.has_protected_room(table, key, needed);
            }
            let tombstones = self.usage().evictable_tombstone_bytes().min(self.trimmed_bytes_max());
            return needed + self.unevictable_bytes() + tombstones <= limit;
        }
        if self.policy.mode() == Eviction::Disk {
            // Offloading runs after the write, so refuse only if no value can be offloaded.
            return !self.cold.is_full;
        }

        let present = self.entry_bytes(table, key);
        needed <= present || self.node_bytes() + needed - present <= limit
    }

    pub(in crate::storage) fn entry_bytes(&self, table: usize, key: Key<'_>) -> usize {
        self.data.tables[table].peek(key).map_or(0, |live| Segment::bytes_of(key.bytes, live.content().body))
    }

    /// Returns true if the value of `key` may grow by about `bytes`, possibly after eviction.
    pub(in crate::storage) fn may_grow(&self, table: usize, key: Key<'_>, bytes: usize) -> bool {
        let limit = self.memory.limit();
        if limit == 0 {
            return true;
        }

        let mode = self.policy.mode();
        if mode == Eviction::Disk {
            return !self.cold.is_full;
        }
        if mode.evicts() && self.policy.keyspaces().protects(key.bytes) {
            return bytes <= self.unevictable_room();
        }
        if self.policy.is_volatile() {
            // The room includes the memory of an evictable value, but this one must stay.
            let present = if self.is_evictable(table, key) { self.entry_bytes(table, key) } else { 0 };
            return present + bytes <= self.unevictable_room();
        }

        if mode.evicts() {
            let grown = self.data.tables[table].peek(key).map_or(0, PackedRef::memory) + bytes;
            grown + self.unevictable_bytes() <= limit - limit / HEADROOM_SHARE
        } else {
            self.node_bytes() + bytes <= limit
        }
    }

    /// Like [`Self::may_grow`], for growth that the size of a command does not show. Only this is checked while a Raft
    /// leader executes a call that it has admitted.
    pub(in crate::storage) fn may_expand(&self, table: usize, key: Key<'_>, bytes: usize) -> bool {
        let Some(limit) = self.memory.shard_limit else { return self.may_grow(table, key, bytes) };

        let evictable_value = self.data.tables[table].peek(key).filter(|entry| !self.memory.protection.covers(*entry));
        let kept_bytes = if self.policy.is_evicted_by_leader {
            self.usage().unevictable_bytes() + evictable_value.map_or(0, PackedRef::memory)
        } else {
            self.live_bytes()
        };
        bytes == 0 || kept_bytes + bytes <= limit
    }

    /// Like [`Self::may_expand`], but leaves small growth to the checks of every write. Huge growth must also fit the
    /// spare memory with its log record, because evicted keys return their memory only later.
    pub(in crate::storage) fn admits_growth(&self, Target { table, key, .. }: Target<'_>, bytes: usize) -> bool {
        bytes < LARGE_VALUE_BYTES || self.may_expand(table, key, bytes) && self.can_spare(bytes)
    }

    #[cold]
    fn can_spare(&self, bytes: usize) -> bool {
        let copies = if self.policy.is_replicated() { REPLICATED_COPIES } else { PLAIN_COPIES };
        check_copies(copies, bytes, self.memory.spare_bytes()).is_ok()
    }

    /// Fails if the node cannot spare the memory for this many copies of a value while a command runs.
    pub(in crate::storage) fn check_copies(&mut self, copies: usize, bytes: usize) -> Result<(), &'static str> {
        let checked = check_copies(copies, bytes, self.memory.spare_bytes());
        if checked.is_err() {
            self.counters.inc(Counter::OutOfMemory);
        }
        checked
    }

    /// Evicts down to the memory limit, sparing the key just written. Work beyond [`EVICTED_PER_WRITE`] entries is left
    /// to background ticks, so the store may temporarily exceed the limit by one value. Other stores evict instead if
    /// they have more keys.
    #[inline]
    pub(in crate::storage) fn stay_within_budget(&mut self, table: usize, key: Key<'_>) {
        if self.policy.budget() > 0 && self.data.may_evict_after_write() {
            self.evict_excess(table, key);
        }
    }

    #[inline(never)]
    fn evict_excess(&mut self, table: usize, key: Key<'_>) {
        let mut evicted = 0;
        self.memory.set_written(true);

        loop {
            self.sync_memory_if_changed();
            let must_evict = self.evicting() && self.policy.mode().evicts() && self.node_bytes() > self.memory.limit();
            if !must_evict {
                break;
            }

            let may_defer = evicted >= EVICTED_PER_WRITE
                && self.node_bytes() <= self.policy.budget() + self.entry_bytes(table, key);
            if may_defer {
                // Background eviction lowers the limit to the budget again.
                self.memory.set_limit(self.node_bytes());
                break;
            }

            // Flushed entries go before any live key.
            evicted += 1;
            let freed = self.memory.free(1);
            if freed > 0 {
                continue;
            }
            if !self.memory.should_evict(self.usage(), self.policy.budget()) {
                break;
            }

            let written = self.data.tables[table].locate(key);
            let spared =
                written.map_or(EntryLocation::NOWHERE, |(segment, slot)| EntryLocation { table, segment, slot });
            let has_evicted = self.evict_one(spared);
            if !has_evicted {
                break;
            }
        }
    }

    /// Returns approximately the oldest entry.
    pub(in crate::storage) fn oldest(&mut self) -> Option<EntryLocation> {
        self.evictor.next(&self.data.tables, self.data.uses.youngest(), EntryLocation::NOWHERE, Victims::OLDEST)
    }

    pub(in crate::storage) fn has_victims(&self) -> bool {
        self.usage().has_evictable() && (!self.policy.is_volatile() || self.usage().with_deadline > 0)
    }

    /// Returns true if other keys should go first.
    fn is_large_and_in_use(&self, victim: EntryLocation) -> bool {
        let Some(large_bytes) = self.memory.spared_above(self.usage(), self.policy.budget()) else { return false };
        let entry = self.data.tables[victim.table].at((victim.segment, victim.slot));
        let is_large = entry.is_some_and(|entry| entry.memory() > large_bytes);
        is_large && victim.stamp(&self.data.tables).is_some_and(|stamp| self.data.uses.is_within(IN_USE_TICKS, stamp))
    }

    /// Drops excess tombstones, or else evicts one entry, other than `spared`. Returns false if there is none.
    pub(in crate::storage) fn evict_one(&mut self, spared: EntryLocation) -> bool {
        if self.trim_tombstones(self.trimmed_bytes_max()) {
            return true;
        }
        if !self.has_victims() {
            // Unevictable data fills the memory. A search would visit every partition on each write.
            return false;
        }

        let Some(oldest) = self.pick_victim(spared).filter(|victim| !self.is_large_and_in_use(*victim)) else {
            return false;
        };
        if self.evict_to_tombstone(oldest) {
            return true;
        }

        if let Some(victim) = self.data.tables[oldest.table].at((oldest.segment, oldest.slot)) {
            self.data.events.record(Classes::EVICTED, "evicted", victim.key());
        }
        self.data.evict(oldest.table, (oldest.segment, oldest.slot));
        self.counters.inc(Counter::Evicted);
        true
    }
}
