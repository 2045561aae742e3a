//! The node-wide bound on replies that clients have not read yet, shared by all threads and client protocols.
//!
//! Above the soft limit, a connection that holds more than an equal share executes no more requests until its client
//! reads, and is closed if the client reads nothing for `CLIENT_STALL_PRESSED`. Above the hard limit, every connection
//! with a backlog waits, and stalled ones are closed almost at once. A connection without a backlog is always served.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use crate::base::limits::{BATCH_OPS_MAX, CLIENT_STALL_PRESSED, OUTPUT_BYTES_MAX, READ_CHUNK_BYTES};
use crate::base::memory::NodeMemory;

/// The soft limit is half of the memory limit, within these bounds. The hard limit is twice the soft one.
const SOFT_BYTES_MIN: usize = 8 << 20;
const SOFT_BYTES_MAX: usize = OUTPUT_BYTES_MAX;
/// Bytes per connection that are not counted, so that small replies never touch shared state.
const FREE_BYTES: usize = READ_CHUNK_BYTES;
/// How long a client may read nothing while the node is above the hard limit.
const HARD_STALL_MAX: Duration = Duration::from_millis(300);
/// Reply bytes that one batch of a pipeline should produce.
const BATCH_BYTES_TARGET: usize = 1024 * 1024;
/// Commands in a connection's first batch, when the size of its replies is still unknown.
const FIRST_BATCH_OPS: usize = 4;

/// The unread replies of all connections.
#[derive(Debug, Default)]
pub(crate) struct ReplyBudget {
    bytes: AtomicUsize,
    /// Connections that contribute to `bytes`.
    backlogs: AtomicUsize,
    memory: Arc<NodeMemory>,
}

impl ReplyBudget {
    pub(in crate::actors::connection) fn within(memory: Arc<NodeMemory>) -> Self {
        Self { memory, ..Self::default() }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    fn soft_limit(&self) -> usize {
        self.memory.share(2, SOFT_BYTES_MIN, SOFT_BYTES_MAX)
    }

    fn hard_limit(&self) -> usize {
        2 * self.soft_limit()
    }

    /// Returns true if no connection has a backlog.
    pub(in crate::actors::connection) fn is_unused(&self) -> bool {
        self.bytes.load(Relaxed) == 0
    }
}

/// One connection's unread replies. Released when dropped.
pub(crate) struct Backlog {
    budget: Arc<ReplyBudget>,
    bytes: Cell<usize>,
    /// Counted in ticks, not by the clock, so that a client is not blamed for a pause of this thread.
    stalled_for: Cell<Duration>,
}

impl Backlog {
    /// The interval at which [`Self::tick_stalled`] is called.
    pub(crate) const TICK: Duration = Duration::from_millis(100);

    /// Creates an empty backlog that counts towards `budget`.
    pub(crate) fn new(budget: Arc<ReplyBudget>) -> Self {
        Self { budget, bytes: Cell::new(0), stalled_for: Cell::default() }
    }

    /// Records how many bytes of replies the connection holds now.
    pub(crate) fn set(&self, bytes: usize) {
        let bytes = bytes.saturating_sub(FREE_BYTES);
        let before = self.bytes.replace(bytes);
        if bytes != before {
            // Atomic addition wraps, so a wrapped difference subtracts.
            self.budget.bytes.fetch_add(bytes.wrapping_sub(before), Relaxed);
            self.budget.backlogs.fetch_add(usize::from(bytes > 0).wrapping_sub(usize::from(before > 0)), Relaxed);
        }
    }

    /// Returns true if the backlog is large enough to count towards the budget.
    pub(crate) fn is_counted(&self) -> bool {
        self.bytes.get() > 0
    }

    /// Records that the client has read something.
    pub(crate) fn note_progress(&self) {
        self.stalled_for.set(Duration::ZERO);
    }

    /// Returns true if the connection may execute more requests.
    pub(in crate::actors::connection) fn has_room(&self) -> bool {
        if !self.is_counted() {
            return true;
        }
        let total = self.budget.bytes.load(Relaxed);
        // A client that sends a whole pipeline before it reads must not be stopped early, if it harms no other.
        let is_alone = total == self.bytes.get();
        total < self.budget.soft_limit()
            || total < self.budget.hard_limit() && (is_alone || !self.exceeds_equal_share())
    }

    /// Records a tick at which the connection was waiting for its client to read. Returns true if the caller must drop
    /// the replies and close the connection. The bytes are released at once, so no more clients are closed than needed.
    pub(crate) fn tick_stalled(&self) -> bool {
        self.stalled_for.set(self.stalled_for.get() + Self::TICK);
        let total = self.budget.bytes.load(Relaxed);
        // A single client is bounded by the limits per connection, which allow for the largest value.
        let is_contended = total >= self.budget.soft_limit() && total > self.bytes.get();
        let stall_max = if total < self.budget.hard_limit() { CLIENT_STALL_PRESSED } else { HARD_STALL_MAX };
        let must_close = is_contended && self.exceeds_equal_share() && self.stalled_for.get() >= stall_max;
        if must_close {
            self.set(0);
        }
        must_close
    }

    /// Returns true if the node is above the hard limit and this is one of the large backlogs.
    pub(in crate::actors::connection) fn exceeds_hard_limit(&self) -> bool {
        self.is_counted() && self.budget.bytes() >= self.budget.hard_limit() && self.exceeds_equal_share()
    }

    fn exceeds_equal_share(&self) -> bool {
        self.bytes.get() >= self.budget.soft_limit() / self.budget.backlogs.load(Relaxed).max(1)
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// How many commands of a pipeline are executed at once. The budget is checked between batches, and the size of a reply
/// is unknown until it arrives, so batches start small and grow only while their replies are small.
pub(in crate::actors::connection) struct BatchSize(usize);

impl BatchSize {
    /// The size for a new connection.
    pub(in crate::actors::connection) const FIRST: Self = Self(FIRST_BATCH_OPS);

    /// The most commands that the next batch may have.
    pub(in crate::actors::connection) fn get(&self) -> usize {
        self.0
    }

    /// Adapts to a batch of `ops` commands that produced `reply_bytes`.
    pub(in crate::actors::connection) fn adapt(&mut self, ops: usize, reply_bytes: usize) {
        let fitting = ops.saturating_mul(BATCH_BYTES_TARGET) / reply_bytes.max(1);
        self.0 = self.0.max(2 * ops).min(fitting).clamp(1, BATCH_OPS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1024 * 1024;

    fn backlogs<const N: usize>(sizes_mib: [usize; N]) -> [Backlog; N] {
        let budget = Arc::<ReplyBudget>::default();
        sizes_mib.map(|size| {
            let backlog = Backlog::new(budget.clone());
            backlog.set(size * MIB);
            backlog
        })
    }

    fn closed_after(backlog: &Backlog) -> Option<Duration> {
        (1..100).find(|_| backlog.tick_stalled()).map(|ticks| Backlog::TICK * ticks)
    }

    #[test]
    fn the_soft_limit_affects_only_large_backlogs() {
        let all = backlogs([0, 1, 200, 200]);
        assert_eq!(all.each_ref().map(Backlog::has_room), [true, true, false, false]);
        assert_eq!(all.each_ref().map(closed_after), [None, None, Some(CLIENT_STALL_PRESSED), None]);
        let budget = all[0].budget.clone();
        drop(all);
        assert!(budget.is_unused() && budget.backlogs.load(Relaxed) == 0);
    }

    #[test]
    fn the_hard_limit_closes_stalled_clients_but_not_reading_ones() {
        let all = backlogs([0, 1, 300, 300]);
        assert_eq!(all.each_ref().map(Backlog::has_room), [true, false, false, false]);
        for _ in 0..100 {
            all[2].note_progress();
            assert!(!all[2].tick_stalled());
        }
        assert_eq!(closed_after(&all[3]), Some(HARD_STALL_MAX));
        assert_eq!(closed_after(&backlogs([600])[0]), None);
    }

    #[test]
    fn the_limits_follow_the_memory_limit() {
        let all = backlogs([40, 0]);
        all[0].budget.memory.set_limit(64 << 20, crate::base::eviction::Eviction::Lru);
        assert!(all[0].has_room());
        all[1].set(MIB);
        assert_eq!(all.each_ref().map(Backlog::has_room), [false, true]);
    }

    #[test]
    fn batches_grow_only_when_they_are_used_and_their_replies_are_small() {
        let mut size = BatchSize::FIRST;
        for _ in 0..20 {
            size.adapt(1, 5);
        }
        assert_eq!(size.get(), FIRST_BATCH_OPS);
        for _ in 0..20 {
            size.adapt(size.get(), 5_000);
        }
        assert_eq!(size.get(), BATCH_OPS_MAX);
        size.adapt(2, 128 * MIB);
        assert_eq!(size.get(), 1);
    }
}
