//! Sampled read repair. For a sample of reads at `one`, a background quorum read finds and repairs stale replicas. The
//! client's read is not delayed, and unsampled reads only update a counter.
//!
//! Each router runs one check at a time, at least [`CHECK_EVERY`] apart.

use std::rc::Rc;
use std::time::Duration;

use super::quorum_read::{ReadMode, Reader, queries};
use crate::actors::router::context::RouterContext;
use crate::actors::runtime::task::spawn;
use crate::base::counters::Counter;
use crate::base::level::Level;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::base::op::Op;
use crate::base::slot::Partition;

/// Minimum interval between checks. At about 50 us each, they use at most 0.5% of a CPU.
const CHECK_EVERY: Duration = Duration::from_millis(10);

/// Starts background read repair if one of `ops`, which this node executes at `one`, is sampled.
#[inline]
pub(crate) fn sample(router: &Rc<RouterContext>, ops: &[Op]) {
    if let Some(sampled) = router.read_sampler.choose(ops.len())
        && let Some(op) = ops.get(sampled)
    {
        check(router, op);
    }
}

fn check(router: &Rc<RouterContext>, op: &Op) {
    let view = router.view.load_full();
    let partition = Partition::of(&op.key);
    let route = view.route(partition);
    let others = || route.holders.iter().filter(|peer| **peer != view.me);

    let now = router.clock.monotonic();
    let is_due = router.read_sampler.next_check.get().is_some_and(|next_check| next_check <= now);
    let is_read_only = op.act.reads() && !op.act.writes();
    if !is_read_only || others().next().is_none() || !is_due {
        return;
    }

    // Read all replicas if they are up, and a quorum otherwise.
    let level = if others().all(|peer| view.is_alive(*peer)) { Level::All } else { Level::Quorum };
    let shard = router.local.shard_of(partition);
    let queries = queries([op.key.clone()], ReadMode::ReadOnly);

    router.read_sampler.next_check.set(None);
    router.count(Counter::ReadsChecked, 1);
    let router = router.clone();
    spawn(async move {
        let pending_read = Reader::new(&router, &view, shard, level).run(queries);
        // Anti-entropy eventually repairs any replica that this check misses.
        let _ = tokio::time::timeout(REQUEST_TIMEOUT, pending_read).await;
        router.read_sampler.next_check.set(Some(router.clock.monotonic() + CHECK_EVERY));
    });
}
