//! Waits for peers to acknowledge queued writes, for `WAIT`, shutdown and repair.

use std::collections::BTreeSet;
use std::time::Duration;

use actix::prelude::*;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use super::missed::{CheckDelivery, Delivery};
use super::{AwaitReplicas, Diverged, Drain, Replication, WATCH_EVERY};
use crate::actors::runtime::task::join_all;
use crate::base::slot::Partition;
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
        let drained = self.entry(peer).drained();
        // Also wait for the delivery of its hints, the keys whose writes it has missed.
        let handed_over = self.handed_over(peer, ctx);
        let replication = ctx.address();

        async move {
            drained.await.ok()?;
            if let Some(handed_over) = handed_over {
                handed_over.await.ok()?;
            }

            // Writes that the peer refused or lost count only once repair has delivered them.
            loop {
                let delivery = replication.send(CheckDelivery { peer, partitions }).await.ok()?;
                match delivery {
                    Delivery::Complete => return Some(peer),
                    Delivery::PeerDown => return None,
                    Delivery::AwaitsRepair => tokio::time::sleep(WATCH_EVERY).await,
                }
            }
        }
    }

    /// The peers whose acknowledgements count for `partition`.
    fn reachable_replicas(&self, partition: Partition) -> Vec<PeerIx> {
        let replicas = self.view.route(partition).replicas();
        replicas.filter(|peer| *peer != self.view.me && self.view.may_answer(*peer)).collect()
    }
}

/// Waits until `enough` members of every route have drained, or until `deadline`. Each of `waits` yields one drained
/// peer. Returns the lowest count across `routes`.
async fn count_drained(
    routes: Vec<Vec<PeerIx>>,
    waits: Vec<impl Future<Output = Option<PeerIx>>>,
    enough: usize,
    deadline: Instant,
) -> usize {
    let lowest_count = |drained: &[PeerIx]| {
        let counts = routes.iter().map(|route| route.iter().filter(|peer| drained.contains(peer)).count());
        counts.min().unwrap_or(0)
    };

    let mut drained = Vec::new();
    let mut waits: FuturesUnordered<_> = waits.into_iter().collect();
    while lowest_count(&drained) < enough {
        let Ok(Some(outcome)) = tokio::time::timeout_at(deadline, waits.next()).await else { break };
        if let Some(peer) = outcome {
            drained.push(peer);
        }
    }
    lowest_count(&drained)
}

handlers!(
    fn handle(self: &mut Replication, wait: AwaitReplicas, ctx: &mut Context<Self>) -> ResponseFuture<usize> {
        let mut routes: Vec<_> = wait.partitions.iter().map(|partition| self.reachable_replicas(partition)).collect();
        routes.sort_unstable();
        routes.dedup();

        let peers: BTreeSet<PeerIx> = routes.iter().flatten().copied().collect();
        let mut waits = Vec::with_capacity(peers.len());
        for peer in peers {
            waits.push(self.delivered(peer, wait.partitions, ctx));
        }

        let deadline = self.clock.monotonic() + wait.timeout;
        Box::pin(count_drained(routes, waits, wait.replicas, deadline))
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
        let outcomes = join_all(wait.peers.into_iter().map(delivered));
        Box::pin(async move {
            let in_time = outcomes.await.into_iter().filter_map(Result::ok);
            in_time.flatten().collect()
        })
    }

    fn handle(self: &mut Replication, drain: Drain) -> ResponseFuture<BTreeSet<PeerIx>> {
        let mut waits = Vec::new();
        for peer in drain.peers {
            // A peer without a channel has no outstanding writes.
            let partitions = self.entry(peer).take_diverged();
            if !partitions.is_empty()
                && let Some(recipient) = &self.diverged
            {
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
