//! Background work: tombstone collection, active expiry and lazy freeing. Each tick does a bounded amount.

use super::observers::Cause;
use super::store::Store;
use super::table::Segment;
use crate::base::counters::Counter;
use crate::base::hlc::UnixMs;
use crate::base::limits::EXPIRY_KEYS_PER_TICK;

/// Entries of dropped segments freed per tick, in about 100 microseconds.
const FREE_ENTRIES_PER_TICK: usize = 1_000;
/// Partition digests built per tick.
const DIGESTS_PER_TICK: usize = 2;
/// Pause between ticks while work remains. Limits the CPU share of background work.
const TICK_PAUSE_MS: u64 = 1;
/// Maximum values expired per tick, in about half a millisecond.
const EXPIRED_PER_TICK: usize = 500;
/// A sweep visits every key of a segment, so it is delayed by 1 ms per two keys, up to this limit.
const SWEEP_DELAY_MS_MAX: u64 = 500;

/// The result of a background tick.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TickResult {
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
        self.policy.set_replicated(replicated);
        if !replicated {
            self.data.digests.drop_users();
        }
    }

    /// Does a bounded amount of background work.
    pub fn tick(&mut self, now: UnixMs) -> TickResult {
        self.memory.free(FREE_ENTRIES_PER_TICK);
        self.cold.search_paused = false;
        self.data.watched.tick(now);
        self.collect_sibling_sets(now);
        let unbuilt = self.build_digests();
        let shrinks =
            self.drop_stale_copies() || self.count_protected() || self.tick_budget() || self.drop_jobs_for_room();
        let collects = self.collect() || self.bound_tombstones() || self.sweep_system(EXPIRY_KEYS_PER_TICK, now);
        let mut tick = self.sweep(now);
        if unbuilt || shrinks || collects || self.memory.has_detached() {
            let soon = now + TICK_PAUSE_MS;
            tick.next = Some(tick.next.map_or(soon, |next| next.min(soon)));
        }
        tick
    }

    /// Builds a few missing digests. Returns true if work remains.
    fn build_digests(&mut self) -> bool {
        if !self.policy.is_replicated() {
            return false;
        }
        for _ in 0..DIGESTS_PER_TICK {
            let Some(table) = (0..self.data.tables.len()).find(|table| !self.data.digests.is_built(*table)) else {
                return false;
            };
            self.data.digests.of_users(&self.data.tables, table);
        }
        true
    }

    /// Removes the values that had expired when they were replayed. Until then, a later change may have extended them.
    pub(super) fn expire_replayed(&mut self, now: UnixMs) {
        for table in 0..self.data.tables.len() {
            for segment in 0..self.data.tables[table].segments().len() {
                for expired in self.data.sweep(Cause::Replay, table, segment, now, usize::MAX, true) {
                    self.data.hooks.expired(expired.get());
                }
            }
        }
    }

    /// Sweeps due segments round-robin, up to the work limit of one tick.
    fn sweep(&mut self, now: UnixMs) -> TickResult {
        let mut tick = TickResult::default();
        let mut scanned = 0;
        let mut next = UnixMs::MAX;
        let tables = self.data.tables.len();

        for step in 0..tables {
            let index = (self.background.expiry_cursor + step) % tables;
            if self.data.tables[index].is_empty() {
                // Avoid a cache miss on the segments: a thousand tables are checked ten times a second.
                continue;
            }

            for segment in 0..self.data.tables[index].segments().len() {
                if let Some(at) = self.data.tables[index].segment(segment).and_then(sweep_due) {
                    if at > now {
                        next = next.min(at);
                        continue;
                    }
                    if scanned >= EXPIRY_KEYS_PER_TICK || tick.expired >= EXPIRED_PER_TICK {
                        self.background.expiry_cursor = index;
                        tick.next = Some(now + TICK_PAUSE_MS);
                        return tick;
                    }

                    scanned += self.data.tables[index].segments()[segment].len();
                    self.sweep_segment(index, segment, now, &mut tick);
                    next = next.min(self.data.tables[index].segment(segment).and_then(sweep_due).unwrap_or(next));
                }
            }
        }

        tick.next = (next < UnixMs::MAX).then_some(next);
        tick
    }

    fn sweep_segment(&mut self, table: usize, segment: usize, now: UnixMs, tick: &mut TickResult) {
        let limit = EXPIRED_PER_TICK - tick.expired;
        let keep = self.policy.is_replicated();
        let expired = self.data.sweep(Cause::Expiry, table, segment, now, limit, keep);
        self.counters.add(Counter::Expired, expired.len() as u64);
        tick.expired += expired.len();
        let delays = expired.iter().filter_map(|entry| Some(now - entry.get().deadline()?));
        tick.late_ms_max = delays.fold(tick.late_ms_max, u64::max);
    }
}

/// When the segment's next expiry sweep is due.
fn sweep_due(segment: &Segment) -> Option<UnixMs> {
    let delay_ms = (segment.len() as u64 / 2).min(SWEEP_DELAY_MS_MAX);
    (segment.usage().with_deadline > 0 && segment.earliest < UnixMs::MAX).then(|| segment.earliest + delay_ms)
}
