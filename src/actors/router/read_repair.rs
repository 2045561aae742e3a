//! Sampled read repair. For a sample of reads at `one`, a background quorum read finds and repairs stale replicas. The
//! client's read is not delayed, and unsampled reads only update a counter.
//!
//! Each router runs one check at a time, at least [`CHECK_EVERY`] apart.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::RouterContext;
use super::key_map::KeyMap;
use super::quorum_read::{self, ReadRequest};
use crate::actors::runtime::task::spawn;
use crate::base::counters::Counter;
use crate::base::hlc::Version;
use crate::base::level::Level;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::base::op::Op;
use crate::base::slot::Partition;

/// Average number of operations per sample.
const OPS_PER_CHECK: u64 = 100;
/// Minimum interval between checks. At about 50 us each, they use at most 0.5% of a CPU.
const CHECK_EVERY: Duration = Duration::from_millis(10);

/// Selects operations for read repair.
pub(super) struct ReadSampler {
    rng: RefCell<SmallRng>,
    /// Operations remaining until the next sample.
    left: Cell<u64>,
    /// The earliest start of the next check, or `None` while one is in flight.
    next_check: Cell<Option<Instant>>,
}

impl ReadSampler {
    pub(super) fn new(seed: u64, now: Instant) -> Self {
        let rng = RefCell::new(SmallRng::seed_from_u64(seed));
        Self { rng, left: Cell::new(OPS_PER_CHECK), next_check: Cell::new(Some(now)) }
    }

    /// Returns the index of the sampled operation, if any, in a batch of `ops` operations.
    pub(super) fn choose(&self, ops: usize) -> Option<usize> {
        let (left, ops) = (self.left.get(), ops as u64);
        if left > ops {
            self.left.set(left - ops);
            return None;
        }
        self.left.set(self.rng.borrow_mut().random_range(1..2 * OPS_PER_CHECK));
        usize::try_from(left - 1).ok()
    }
}

/// Starts background read repair if one of `ops`, which this node executes at `one`, is sampled.
#[inline]
pub(super) fn sample(router: &Rc<RouterContext>, ops: &[Op]) {
    if let Some(op) = router.read_sampler.choose(ops.len()).and_then(|at| ops.get(at)) {
        check(router, op);
    }
}

fn check(router: &Rc<RouterContext>, op: &Op) {
    let (view, partition) = (router.view.load_full(), Partition::of(&op.key));
    let route = view.route(partition);
    let others = || route.holders.iter().filter(|peer| **peer != view.me);
    let now = router.clock.monotonic();
    let is_due = router.read_sampler.next_check.get().is_some_and(|next_check| next_check <= now);
    if !op.act.reads() || op.act.writes() || others().next().is_none() || !is_due {
        return;
    }
    // Read all replicas if they are up, and a quorum otherwise.
    let level = if others().all(|peer| view.is_alive(*peer)) { Level::All } else { Level::Quorum };
    let (shard, queries) =
        (router.local.shard_of(partition), KeyMap::from_iter([(op.key.clone(), ReadRequest::default())]));
    router.read_sampler.next_check.set(None);
    router.count(Counter::ReadsChecked, 1);
    let router = router.clone();
    spawn(async move {
        let pending_read = quorum_read::run(&router, &view, shard, queries, (level, Version::ZERO));
        // Anti-entropy eventually repairs any replica that this check misses.
        let _ = tokio::time::timeout(REQUEST_TIMEOUT, pending_read).await;
        router.read_sampler.next_check.set(Some(router.clock.monotonic() + CHECK_EVERY));
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::runtime::clock::Clock;

    #[test]
    fn one_operation_in_a_hundred_is_chosen_whatever_the_batches() {
        for batch in [1, 7, 1_000] {
            let sampler = ReadSampler::new(3, Clock::os().monotonic());
            let chosen = (0..700_000 / batch).filter_map(|_| sampler.choose(batch));
            let chosen: Vec<usize> = chosen.inspect(|at| assert!(*at < batch)).collect();
            let expected = if batch < 200 { 6_500..7_500 } else { 700..701 };
            assert!(expected.contains(&chosen.len()), "{} of batches of {batch}", chosen.len());
        }
    }
}
