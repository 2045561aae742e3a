//! Waits for peers to acknowledge queued writes, for `WAIT`, shutdown and repair.

use std::collections::BTreeSet;
use std::time::Duration;

use actix::prelude::*;

use super::channel::{self};
use super::missed::LacksWrites;
use super::{AwaitReplicas, Diverged, Drain, Replication, WATCH_EVERY};
use crate::actors::runtime::task::join_all;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::PeerIx;

impl Replication {
    /// Returns `peer` once it has every write to `partitions` posted so far, or `None` if its link breaks. The caller
    /// sets the deadline.
    fn delivered(
        &mut self,
        peer: PeerIx,
        partitions: PartitionSet,
        ctx: &mut Context<Self>,
    ) -> impl Future<Output = Option<PeerIx>> + use<> {
        // A peer without a channel has no outstanding writes.
        let channel = self.entry(peer);
        let drained = channel.drained();
        let handed_over = self.handed_over(peer, ctx);
        let me = ctx.address();
        async move {
            drained.await.ok()?;
            if let Some(handed_over) = handed_over {
                handed_over.await.ok()?;
            }
            while me.send(LacksWrites(peer, partitions)).await.ok()?? {
                tokio::time::sleep(WATCH_EVERY).await;
            }
            Some(peer)
        }
    }
}

handlers!(
    fn handle(self: &mut Replication, wait: AwaitReplicas, ctx: &mut Context<Self>) -> ResponseFuture<usize> {
        // Collect the peers whose acknowledgements count for each partition.
        let mut routes: Vec<Vec<PeerIx>> = wait
            .partitions
            .iter()
            .map(|partition| {
                let route = self.view.route(partition);
                route.replicas().filter(|p| *p != self.view.me && self.view.may_answer(*p)).collect()
            })
            .collect();
        routes.sort_unstable();
        routes.dedup();
        let peers: BTreeSet<PeerIx> = routes.iter().flatten().copied().collect();
        let waits = Vec::from_iter(peers.into_iter().map(|peer| self.delivered(peer, wait.partitions, ctx)));
        Box::pin(channel::count_drained(routes, waits, wait.replicas, self.clock.monotonic() + wait.timeout))
    }
);

/// Asks which of `peers` have every write to `partitions` posted so far, waiting up to `timeout` for them.
#[derive(Message)]
#[rtype(result = "Vec<PeerIx>")]
pub(crate) struct AwaitDelivery {
    pub(crate) peers: Vec<PeerIx>,
    pub(crate) partitions: PartitionSet,
    pub(crate) timeout: Duration,
}

handlers!(
    fn handle(self: &mut Replication, wait: AwaitDelivery, ctx: &mut Context<Self>) -> ResponseFuture<Vec<PeerIx>> {
        let delivered = |peer| tokio::time::timeout(wait.timeout, self.delivered(peer, wait.partitions, ctx));
        let all = join_all(wait.peers.into_iter().map(delivered));
        Box::pin(async move { all.await.into_iter().flatten().flatten().collect() })
    }

    fn handle(self: &mut Replication, drain: Drain) -> ResponseFuture<BTreeSet<PeerIx>> {
        let mut waits = Vec::new();
        for peer in drain.peers {
            // A peer without a channel has no outstanding writes.

            let partitions = self.entry(peer).take_diverged();
            if let Some(recipient) = self.diverged.as_ref().filter(|_| !partitions.is_empty()) {
                recipient.do_send(Diverged { peer, partitions });
            }
            // A peer with pending hints lacks writes even if its outbox is empty.
            if self.hints.pending_for(peer) == 0 {
                waits.push((peer, self.entry(peer).drained()));
            }
        }
        let deadline = self.clock.monotonic() + drain.timeout;
        Box::pin(async move {
            let mut drained = BTreeSet::new();
            for (peer, wait) in waits {
                if matches!(tokio::time::timeout_at(deadline, wait).await, Ok(Ok(()))) {
                    drained.insert(peer);
                }
            }
            drained
        })
    }
);
