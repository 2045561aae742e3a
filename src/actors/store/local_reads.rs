//! Executes local reads: reads of keys that this node replicates but need not coordinate.

use std::collections::VecDeque;

use actix::prelude::*;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Execute, StoreActor};
use crate::base::counters::Counter;
use crate::base::op::Op;
use crate::base::reply::Wire;
use crate::base::slot::Partition;
use crate::protocol::resp::encode::ReplyBuf;

/// Executes reads, except those of keys that this replica may have evicted.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct ReadReplica {
    pub(crate) ops: Vec<Op>,
    pub(crate) wire: Wire,
    pub(crate) deadline: Instant,
    pub(crate) to: oneshot::Sender<ReplicaReplies>,
}

/// The answer to [`ReadReplica`].
pub(crate) struct ReplicaReplies {
    /// The replies to the operations that were executed.
    pub(crate) replies: ReplyBuf,
    /// Each declined operation at its index in the request. Empty if all were executed.
    pub(crate) declined: VecDeque<Option<Op>>,
}

handlers!(
    fn handle(
        self: &mut StoreActor,
        ReadReplica { mut ops, wire, deadline, to }: ReadReplica,
        ctx: &mut Context<Self>,
    ) {
        let declined = self.take_evicted(&mut ops);
        self.counters.add(Counter::LocalReads, ops.len() as u64);
        let is_atomic = false;
        let batch = Execute::at_one(ops, is_atomic, wire, deadline);

        // `CLIENT TRACKING` must not mistake a read of another coordinator's key for a failover.
        self.watchers.invalidations.is_local_read = true;
        let executed = self.fetch_and_execute(batch, ctx);
        self.watchers.invalidations.is_local_read = false;

        executed.deliver(move |executed| drop(to.send(ReplicaReplies { replies: executed.replies, declined })));
    }
);

impl StoreActor {
    /// Removes the reads of absent keys that their coordinators may still have.
    fn take_evicted(&mut self, ops: &mut Vec<Op>) -> VecDeque<Option<Op>> {
        let mut declined = VecDeque::new();
        let evicts = self.core.policy.is_cache() || self.core.counters().count(Counter::Evicted) > 0;
        if !evicts {
            return declined;
        }

        let mut index = 0;
        ops.retain(|op| {
            let may_be_evicted = self.core.has_evicted(Partition::of(&op.key)) && self.core.is_unknown(&op.key);
            if may_be_evicted {
                declined.resize(index, None);
                declined.push_back(Some(op.clone()));
            }
            index += 1;
            !may_be_evicted
        });
        declined
    }
}
