//! Skips the quorum read of a batch whose keys were all leased by one recent read. See ADR 0010.
//!
//! The write itself proves that the leases held, because a replica accepts it only under an unbroken lease. Only
//! operations that write unless they fail qualify.

use tokio::sync::oneshot;

use super::quorum_read::{QuorumReadResult, Reader};
use crate::actors::router::ops::{Ops, RequestOptions};
use crate::actors::store::{ExecuteLeased, Executed, QuorumContext};
use crate::base::counters::Counter;
use crate::base::error::{RequestError, STOPPING};
use crate::base::level::Level;
use crate::base::op::Op;
use crate::cluster::view::Route;

/// Executes a batch under earlier leases. Returns `None` if nothing was executed and a quorum read is needed.
pub(super) async fn try_execute(
    Reader { router, view, shard, .. }: Reader<'_>,
    ops: &Ops,
    routes: &[&Route],
    options: RequestOptions,
) -> Result<Option<(Executed, QuorumReadResult)>, RequestError<'static>> {
    let now = router.clock.monotonic();
    let Some((ballot, time_left)) = router.leased_reads.borrow().find(&ops.ops, routes, router.clock.uptime_at(now))
    else {
        return Ok(None);
    };
    if options.level != Level::Quorum || ops.atomic {
        return Ok(None);
    }

    // Without a start deadline, another sender's first attempt may arrive after its retry.
    let is_first_attempt =
        !ops.retry && (options.start_by.is_some() || ops.requests.iter().flatten().all(|id| id.router == router.id));
    // The partition is not being rebalanced, and this node is its first choice of coordinator.
    let is_stable = |route: &&Route| route.holders == route.owners && route.serving.first() == Some(&view.me);
    let is_plain = |op: &Op| view.keyspaces.immutable(&op.key).is_none() && !view.keyspaces.is_causal(&op.key);
    if !(is_first_attempt && routes.iter().all(is_stable) && ops.ops.iter().all(is_plain)) {
        return Ok(None);
    }

    let marks = routes.iter().map(|route| route.mark).collect();
    let context = QuorumContext { routes: marks, leased: vec![true; routes.len()], ballot, ..QuorumContext::default() };
    let reusable_until = now + time_left;
    let start_by = Some(options.start_by.map_or(reusable_until, |start_by| start_by.min(reusable_until)));
    let batch = ops.clone().into_message(RequestOptions { start_by, ..options }, Some(context));

    let (to, executed) = oneshot::channel();
    router.local.stores[shard].do_send(ExecuteLeased { batch, to });
    let executed = executed.await.map_err(|_| STOPPING)?;
    if executed.late {
        // The store executed nothing: the start deadline had passed, or the earlier read was no longer valid.
        return Ok(None);
    }

    router.count(Counter::LeasesReused, ops.ops.len() as u64);
    Ok(Some((executed, QuorumReadResult { ballot, is_reused: true, ..QuorumReadResult::default() })))
}
