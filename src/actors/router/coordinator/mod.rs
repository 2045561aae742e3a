//! Executes the operations that this node coordinates. At `one`, this takes a single message to the store.
//!
//! In the names here, `shard` means a data thread's store or its index, not a Raft shard.

mod causal;
mod immutable;
mod lease_reuse;
mod quorum;
mod quorum_read;
mod read_repair;

use std::rc::Rc;

use futures_util::FutureExt;
use futures_util::future::join_all;

pub(super) use self::immutable::raise_level;
use self::quorum::Quorum;
pub(super) use self::quorum::no_response_deadline;
pub(super) use self::quorum_read::refill;
pub(super) use self::read_repair::sample as sample_reads;
use super::context::RouterContext;
use super::ops::{InOrder, Ops, RequestOptions, call_len, errors};
use crate::actors::store::{AnswerWithOps, Execute};
use crate::base::counters::Counter;
use crate::base::error::{Kind, LATE, RequestError, STOPPING};
use crate::base::level::Level;
use crate::base::op::Op;
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;
use crate::cluster::view::View;
use crate::protocol::resp::encode::ReplyBuf;

const NOT_REPEATED: RequestError<'_> = Kind::NoQuorum.maybe_applied("the link broke during a causal write");

/// Executes operations of any of this node's partitions, in order per partition.
pub(super) async fn run(router: &Rc<RouterContext>, view: &View, ops: Ops, options: RequestOptions) -> ReplyBuf {
    let shard_of = |op: &Op| router.local.shard_of(Partition::of(&op.key));
    let first = shard_of(&ops.ops[0]);
    if router.local.stores.len() == 1 || ops.ops[1..].iter().all(|op| shard_of(op) == first) {
        return run_on_shard(router, view, first, ops, options).await;
    }

    let mut by_shard = VecMap::<usize, Vec<usize>>::new();
    for (index, op) in ops.ops.iter().enumerate() {
        by_shard.entry(shard_of(op)).or_default().push(index);
    }

    let calls = by_shard.into_iter().map(async |(shard, indexes)| {
        let replies = run_on_shard(router, view, shard, Ops { atomic: false, ..ops.select(&indexes) }, options).await;
        (replies, indexes)
    });
    InOrder { parts: join_all(calls).await }.finish(ops.ops.len(), options.wire)
}

/// Executes operations whose partitions all belong to one local store.
pub(super) async fn run_on_shard(
    router: &Rc<RouterContext>,
    view: &View,
    shard: usize,
    ops: Ops,
    options: RequestOptions,
) -> ReplyBuf {
    let count = ops.ops.len();
    router.count(Counter::OpsLocal, count as u64);

    if !view.keyspaces.is_empty() && ops.ops.iter().any(|op| view.keyspaces.is_causal(&op.key)) {
        if ops.retry && ops.ops.iter().any(|op| op.act.writes() && view.keyspaces.is_causal(&op.key)) {
            // The first attempt may exist on one replica. A second would not replace it, but become its sibling.
            return errors(options.wire, count, NOT_REPEATED);
        }
        Box::pin(causal::catch_up(router, shard, &ops.ops)).await;
    }

    // Immutable keys need a quorum, even if the client asked for `one`.
    let options = raise_level(view, &ops.ops, options);
    if options.level != Level::One && !view.is_standalone() {
        // Box the large quorum future to keep this one small.
        return Box::pin(run_at_quorum(Quorum { router, shard, ops: &ops, options })).await;
    }

    sample_reads(router, &ops.ops);
    match router.local.stores[shard].send(ops.into_message(options, None)).await {
        // The store did not start the batch. `LATE` makes the sender try again.
        Ok(executed) if executed.late => {
            router.count(Counter::OpsLate, count as u64);
            errors(options.wire, count, LATE)
        }
        Ok(executed) => executed.replies,
        Err(_) => errors(options.wire, count, STOPPING),
    }
}

/// Limits the size of each round, so that the leases do not evict each other and the writes fit in an outbox.
async fn run_at_quorum(quorum: Quorum<'_>) -> ReplyBuf {
    let ops = quorum.ops;
    if ops.atomic || call_len(&ops.ops) == ops.ops.len() {
        return quorum.run().await;
    }

    let mut out = ReplyBuf::new(quorum.options.wire);
    let indexes = Vec::from_iter(0..ops.ops.len());
    let is_whole = false;
    for indexes in ops.calls(&indexes, is_whole) {
        let round = Quorum { ops: &ops.select(indexes), ..quorum };
        out.append_all(round.run().await);
    }
    out
}

/// Records operations that go directly to a local store at `one`.
#[inline]
pub(super) fn note_at_one(router: &Rc<RouterContext>, ops: &[Op]) {
    router.count(Counter::OpsLocal, ops.len() as u64);
    sample_reads(router, ops);
}

/// Executes a batch at `one` on a local store. Returns its operations and their replies, or `None` if the store stops.
pub(super) fn send_at_one(
    router: &Rc<RouterContext>,
    shard: usize,
    batch: Execute,
) -> impl Future<Output = Option<(Vec<Op>, ReplyBuf)>> + use<> {
    note_at_one(router, &batch.ops);
    let (to, answered) = tokio::sync::oneshot::channel();
    router.local.stores[shard].do_send(AnswerWithOps { batch, to });
    answered.map(Result::ok)
}
