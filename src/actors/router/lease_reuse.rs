//! Skips the quorum read of a batch whose keys were all leased by one recent read. See ADR 0010.
//!
//! The write itself proves that the leases held, because a replica accepts it only under an unbroken lease. Only
//! operations that write unless they fail qualify.

use std::collections::VecDeque;

use tokio::sync::oneshot;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::quorum_read::QuorumReadResult;
use super::{Ops, RequestOptions, RouterContext, STOPPING, coordinate};
use crate::actors::store::{ExecuteLeased, Executed, QuorumContext};
use crate::base::counters::Counter;
use crate::base::error::RequestError;
use crate::base::hlc::Version;
use crate::base::level::Level;
use crate::base::limits::LEASE_REUSE_MAX;
use crate::base::op::{Op, OpKind};
use crate::cluster::view::{Route, View};

/// The reads that a router remembers.
const READS_MAX: usize = 16;
/// Reads of more keys are not remembered: a later batch is unlikely to stay within them.
const KEYS_MAX: usize = 64;

struct LeasedRead {
    ballot: Version,
    until: Instant,
    /// Hashes of the leased keys with their routes.
    keys: Vec<u128>,
}

/// Recent quorum reads that acquired leases, newest first.
#[derive(Default)]
pub(super) struct LeasedReads(VecDeque<LeasedRead>);

impl LeasedReads {
    /// Remembers a successful read for `ops` that started at `begun`.
    pub(super) fn remember(&mut self, ops: &[Op], routes: &[&Route], found: &QuorumReadResult, begun: Instant) {
        if found.newest.entries.len() > KEYS_MAX {
            return;
        }
        let mut keys: Vec<u128> =
            ops.iter().zip(routes).filter(|(op, _)| qualifies(op)).map(|(op, route)| hash(op, route)).collect();
        if keys.is_empty() {
            return;
        }
        keys.sort_unstable();
        keys.dedup();
        self.0.truncate(READS_MAX - 1);
        self.0.push_front(LeasedRead { ballot: found.ballot, until: begun + LEASE_REUSE_MAX, keys });
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// The ballot and end of validity of a read that covers all operations.
    fn find(&self, ops: &[Op], routes: &[&Route], now: Instant) -> Option<(Version, Instant)> {
        let covers = |read: &LeasedRead| {
            ops.iter().zip(routes).all(|(op, route)| qualifies(op) && read.keys.binary_search(&hash(op, route)).is_ok())
        };
        self.0.iter().find(|read| now < read.until && covers(read)).map(|read| (read.ballot, read.until))
    }
}

fn qualifies(op: &Op) -> bool {
    matches!(op.act, OpKind::Incr { .. } | OpKind::IncrFloat | OpKind::Append)
}

fn hash(op: &Op, route: &Route) -> u128 {
    xxh3_128_with_seed(&op.key, u64::from(route.mark))
}

/// Executes a batch under earlier leases. Returns `None` if nothing was executed and a quorum read is needed.
pub(super) async fn try_execute(
    router: &RouterContext,
    view: &View,
    shard: usize,
    (ops, routes): (&Ops, &[&Route]),
    options: RequestOptions,
) -> Result<Option<(Executed, QuorumReadResult)>, RequestError<'static>> {
    let found = router.leased_reads.borrow().find(&ops.ops, routes, router.clock.monotonic());
    let Some((ballot, until)) = found.filter(|_| is_allowed(router, view, (ops, routes), options)) else {
        return Ok(None);
    };
    let marks = routes.iter().map(|route| route.mark).collect();
    let context = QuorumContext { routes: marks, leased: vec![true; routes.len()], ballot, ..QuorumContext::default() };
    let start_by = Some(options.start_by.map_or(until, |start_by| start_by.min(until)));
    let batch = coordinate::execute(ops.clone(), RequestOptions { start_by, ..options }, Some(context));
    let (to, executed) = oneshot::channel();
    router.local.stores[shard].do_send(ExecuteLeased { batch, to });
    let executed = executed.await.map_err(|_| STOPPING)?;
    if executed.late {
        return Ok(None);
    }
    router.count(Counter::LeasesReused, ops.ops.len() as u64);
    Ok(Some((executed, QuorumReadResult { ballot, is_reused: true, ..QuorumReadResult::default() })))
}

fn is_allowed(router: &RouterContext, view: &View, (ops, routes): (&Ops, &[&Route]), options: RequestOptions) -> bool {
    // Without a start deadline, another sender's first attempt may arrive after its retry.
    let is_first =
        !ops.retry && (options.start_by.is_some() || ops.requests.iter().flatten().all(|id| id.router == router.id));
    let is_stable = |route: &&Route| route.holders == route.owners && route.serving.first() == Some(&view.me);
    let is_plain = |op: &Op| view.keyspaces.immutable(&op.key).is_none() && !view.keyspaces.is_causal(&op.key);
    options.level == Level::Quorum
        && is_first
        && !ops.atomic
        && routes.iter().all(is_stable)
        && ops.ops.iter().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn read_covers_only_its_leased_keys_on_their_route_for_a_short_time() {
        let op = |key: &'static str, act| Op { key: key.into(), act, value: Bytes::new() };
        let (route, moved) = (Route::default(), Route { mark: 1, ..Route::default() });
        let (mut reads, now) = (LeasedReads::default(), Instant::now());
        reads.remember(
            &[op("a", OpKind::Append), op("b", OpKind::Get)],
            &[&route; 2],
            &QuorumReadResult::default(),
            now,
        );
        let append = [op("a", OpKind::Append)];
        assert!(reads.find(&append, &[&route], now).is_some());
        assert!(reads.find(&append, &[&moved], now).is_none());
        assert!(reads.find(&append, &[&route], now + LEASE_REUSE_MAX).is_none());
        assert!(reads.find(&[op("a", OpKind::Get)], &[&route], now).is_none());
        assert!(reads.find(&[op("a", OpKind::Append), op("b", OpKind::Append)], &[&route; 2], now).is_none());
    }
}
