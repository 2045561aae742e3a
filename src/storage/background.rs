//! Partition-wide operations and background work: flushing, dropping, tombstone collection, active expiry and lazy
//! freeing. Each tick does a bounded amount of work.

use super::entries::Key;
use super::eviction::Place;
use super::segment::{Segment, Tally};
use super::store::{Applied, Store};
use crate::base::counters::Counter;
use crate::base::eviction::Eviction;
use crate::base::hlc::{UnixMs, Version};
use crate::base::limits::EXPIRY_KEYS_PER_TURN;
use crate::base::notify::Classes;
use crate::base::slot::Partition;

/// Entries of dropped segments freed per tick, in about 100 microseconds.
const FREE_ENTRIES_PER_TURN: usize = 1_000;
/// Partition digests built per tick.
const DIGESTS_PER_TURN: usize = 2;
/// Pause between ticks while work remains. Limits the CPU share of background work.
const TURN_PAUSE_MS: u64 = 1;
/// Maximum values expired per tick, in about half a millisecond.
const EXPIRED_PER_TURN: usize = 500;
/// Entries evicted per tick after a lowered limit or a large write, in a few hundred microseconds.
const EVICTED_PER_TURN: usize = 200;
/// A sweep visits every key of a segment, so it is delayed by 1 ms per two keys, up to this limit.
const SWEEP_DELAY_MS_MAX: u64 = 500;

/// The result of a background tick.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Turn {
    /// When the next tick is due, or `None` if no work is scheduled. A new expiry time may require an earlier tick.
    pub next: Option<UnixMs>,
    /// Number of expired values removed.
    pub expired: usize,
    /// Longest delay between a value's expiry and its removal, in milliseconds.
    pub late_ms_max: u64,
}

impl Store {
    /// Sets whether other nodes may hold replicas; false initially. Only a replicated store creates tombstones and
    /// maintains digests. Digests are built on first use or in the background.
    pub fn set_replicated(&mut self, replicated: bool) {
        self.replicated = replicated;
        if !replicated {
            self.tables.iter_mut().for_each(super::table::Table::drop_digest);
        }
    }

    /// Deletes all entries of a partition and returns the flush version. Late writes up to that version are ignored.
    pub fn flush(&mut self, partition: Partition, now: UnixMs) -> Version {
        let floor = self.hlc.stamp(now, self.floor(partition));
        self.table_mut(partition).floor = floor;
        self.journal.floor(partition, floor);
        self.give_up(partition);
        floor
    }

    /// The partition's flush version. All entries at or below it are deleted.
    pub fn floor(&self, partition: Partition) -> Version {
        self.tables[self.index(partition)].floor
    }

    /// Applies another replica's flush. If newer entries exist, scans the partition to delete only the older ones and
    /// returns [`Applied::Stale`], because the flushing node may not have seen the newer entries.
    pub fn apply_floor(&mut self, partition: Partition, floor: Version, now: UnixMs) -> Applied {
        if self.hlc.observe(now, floor).is_err() {
            self.counters.inc(Counter::EntriesFarFuture);
            return Applied::FarFuture;
        }
        let index = self.index(partition);
        let present = self.tables[index].floor;
        if floor <= present {
            return if floor == present { Applied::Same } else { Applied::Stale(present) };
        }
        self.journal.floor(partition, floor);
        let table = &mut self.tables[index];
        table.floor = floor;
        if table.settled.newest <= floor {
            // No write is newer than the flush, so no scan is needed.
            self.give_up(partition);
            return Applied::Newer;
        }
        let dead: Vec<Vec<u8>> = table
            .segments()
            .iter()
            .flat_map(|segment| segment.iter().chain(segment.iter_buried()))
            .filter(|packed| packed.version() <= floor)
            .map(|packed| packed.key().to_vec())
            .collect();
        let held: usize = table.segments().iter().map(|s| s.len() + s.buried_len()).sum();
        if dead.len() == held {
            self.give_up(partition);
            return Applied::Newer;
        }
        let newest = table.settled.newest;
        for key in dead {
            table.forget(self.hash.of(&key), &mut self.tally);
        }
        Applied::Stale(newest)
    }

    /// Drops a partition that moved to other nodes, including its flush version.
    pub fn drop_partition(&mut self, partition: Partition) {
        self.table_mut(partition).floor = Version::ZERO;
        self.unsettle(partition);
        self.give_up(partition);
        self.journal.given(partition);
    }

    fn give_up(&mut self, partition: Partition) {
        let index = self.index(partition);
        for segment in self.tables[index].take_segments() {
            let taken = segment.tally();
            self.tally.update(taken, Tally::default());
            if taken.live + taken.buried > 0 {
                self.dying_tally.update(Tally::default(), taken);
                self.dying.push(segment);
            }
        }
    }

    /// Sets the memory limit (0 for none) and eviction policy. Eviction down to a lower limit runs in the background,
    /// so that it does not block a write.
    pub fn set_budget(&mut self, bytes_max: usize, eviction: Eviction) {
        self.config.eviction = self.config.eviction.changed_to(eviction);
        self.uses.set_order(self.config.eviction);
        self.budget = bytes_max;
        self.config.memory_bytes_max = if self.evicting_for(bytes_max) { self.memory_bytes() } else { bytes_max };
    }

    fn evicting_for(&self, budget: usize) -> bool {
        self.config.eviction.evicts() && budget > 0 && self.memory_bytes() > budget
    }

    /// Evicts a batch of entries if above the limit. Returns true if work remains.
    fn shrink(&mut self) -> bool {
        if self.config.memory_bytes_max == self.budget {
            return false;
        }
        for _ in 0..EVICTED_PER_TURN {
            if !self.evicting_for(self.budget) || !self.evict_one(Place::NOWHERE) {
                self.config.memory_bytes_max = self.budget;
                return false;
            }
        }
        self.config.memory_bytes_max = self.budget.max(self.memory_bytes());
        true
    }

    /// Does a bounded amount of background work.
    pub fn turn(&mut self, now: UnixMs) -> Turn {
        self.free_slice(FREE_ENTRIES_PER_TURN);
        self.cold.rests = false;
        self.watched.turn(now);
        let unbuilt = self.build_digests();
        let shrinks = self.shrink();
        let collects = self.collect() || self.bound_tombstones();
        let mut turn = self.sweep(now);
        if unbuilt || shrinks || collects || !self.dying.is_empty() {
            let soon = now + TURN_PAUSE_MS;
            turn.next = Some(turn.next.map_or(soon, |next| next.min(soon)));
        }
        turn
    }

    /// Builds a few missing digests. Returns true if work remains.
    fn build_digests(&mut self) -> bool {
        if !self.replicated {
            return false;
        }
        let mut missing = self.tables.iter_mut().filter(|table| !table.has_digest());
        for table in missing.by_ref().take(DIGESTS_PER_TURN) {
            table.digest();
        }
        missing.next().is_some()
    }

    /// Frees up to `count` entries of dropped segments and returns the number freed.
    pub(super) fn free_slice(&mut self, count: usize) -> usize {
        let mut freed = 0;
        while freed < count {
            let Some(segment) = self.dying.last_mut() else { break };
            let before = segment.tally();
            freed += segment.dismantle(count - freed);
            let is_empty = segment.len() + segment.buried_len() == 0;
            // Dropping an empty segment also frees its hash tables.
            self.dying_tally.update(before, if is_empty { Tally::default() } else { segment.tally() });
            if is_empty {
                self.dying.pop();
            }
        }
        freed
    }

    /// Removes an expired value, leaving a tombstone if needed.
    pub(super) fn expire(&mut self, table: usize, key: Key<'_>) {
        self.counters.inc(Counter::Expired);
        self.notices.note(Classes::EXPIRED, "expired", key.bytes);
        let version = self.tables[table].version(key).unwrap_or(Version::ZERO);
        self.end(table, key, version);
    }

    /// Sweeps due segments round-robin, up to the work limit of one tick.
    fn sweep(&mut self, now: UnixMs) -> Turn {
        let mut turn = Turn::default();
        let mut looked_at = 0;
        let mut next = UnixMs::MAX;
        let tables = self.tables.len();
        for step in 0..tables {
            let index = (self.expiry_cursor + step) % tables;
            if self.tables[index].is_empty() {
                // Avoid a cache miss on the segments: a thousand tables are checked ten times a second.
                continue;
            }
            for segment in 0..self.tables[index].segments().len() {
                if let Some(at) = self.tables[index].segment(segment).and_then(sweep_due) {
                    if at > now {
                        next = next.min(at);
                        continue;
                    }
                    if looked_at >= EXPIRY_KEYS_PER_TURN || turn.expired >= EXPIRED_PER_TURN {
                        self.expiry_cursor = index;
                        turn.next = Some(now + TURN_PAUSE_MS);
                        return turn;
                    }
                    looked_at += self.tables[index].segments()[segment].len();
                    self.sweep_segment(index, segment, now, &mut turn);
                    next = next.min(self.tables[index].segment(segment).and_then(sweep_due).unwrap_or(next));
                }
            }
        }
        turn.next = (next < UnixMs::MAX).then_some(next);
        turn
    }

    fn sweep_segment(&mut self, table: usize, segment: usize, now: UnixMs, turn: &mut Turn) {
        let how = (now, EXPIRED_PER_TURN - turn.expired, self.replicated);
        let mut late_ms_max = turn.late_ms_max;
        let notices = &mut self.notices;
        let expired = self.tables[table].sweep(segment, how, &mut self.tally, |key, late_ms| {
            notices.note(Classes::EXPIRED, "expired", key);
            late_ms_max = late_ms_max.max(late_ms);
        });
        self.counters.add(Counter::Expired, expired as u64);
        turn.expired += expired;
        turn.late_ms_max = late_ms_max;
    }
}

/// When the segment's next expiry sweep is due.
fn sweep_due(segment: &Segment) -> Option<UnixMs> {
    let delay_ms = (segment.len() as u64 / 2).min(SWEEP_DELAY_MS_MAX);
    (segment.tally().with_deadline > 0 && segment.earliest < UnixMs::MAX).then(|| segment.earliest + delay_ms)
}
