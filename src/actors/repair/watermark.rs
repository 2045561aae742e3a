//! Both sides of the protocol that advances GC watermarks. The rules are in `cluster::watermark` and `cluster::sync`.
//!
//! One round runs per `SETTLE_EVERY_MS`, with one proposal and one commit message per peer.

use std::collections::BTreeSet;
use std::time::Duration;

use actix::prelude::*;

use super::SyncActor;
use super::client::RepairAborted;
use crate::actors::replication::{Drain, Replication, call_peer_within};
use crate::actors::runtime::task::{join_all, spawn, try_join_all};
use crate::actors::runtime::visit::visit;
use crate::actors::store;
use crate::actors::store::shards::Local;
use crate::base::counters::Counter;
use crate::base::hlc::Version;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;
use crate::cluster::partition_set::{PARTITION_SET_BYTES, PartitionSet};
use crate::cluster::view::PeerIx;
use crate::cluster::watermark;
use crate::protocol::native::frame::{self, Call};
use crate::protocol::native::{Answer, Ask};

/// Timeout for acknowledgements of writes sent before the proposal.
const DRAIN_MAX: Duration = Duration::from_secs(2);

/// Partitions with their route fingerprints.
type RoutedPartitions = Vec<(Partition, u32)>;

/// Proposes a GC watermark. Returns the partitions in which all other replicas have this node's writes up to it.
#[derive(Message, Debug, Clone)]
#[rtype(result = "PartitionSet")]
pub struct ProposeWatermark {
    /// Partitions with the proposer's route fingerprints.
    pub partitions: RoutedPartitions,
    /// The proposed watermark.
    pub up_to: Version,
}

/// Commits a GC watermark that every replica has accepted.
#[derive(Message, Debug, Clone)]
#[rtype(result = "()")]
pub struct CommitWatermark {
    /// Partitions with the proposer's route fingerprints.
    pub partitions: RoutedPartitions,
    /// The new watermark.
    pub up_to: Version,
}

/// A running round.
struct Round {
    me: Addr<SyncActor>,
    replication: Addr<Replication>,
    up_to: Version,
    /// The partitions proposed to this node.
    own: RoutedPartitions,
    peers: VecMap<PeerIx, RoutedPartitions>,
}

impl SyncActor {
    /// Proposes a watermark to all replicas and commits it where they all accept.
    pub(super) fn propose(&mut self, partitions: PartitionSet, ctx: &mut Context<Self>) {
        let mut round = Round {
            me: ctx.address(),
            replication: self.replication.clone(),
            up_to: watermark::up_to(self.clock.unix_ms()),
            own: Vec::new(),
            peers: VecMap::new(),
        };
        for partition in partitions.iter() {
            let Some(route) = watermark::route(&self.view, partition) else { continue };
            round.own.push((partition, route.mark));
            for peer in watermark::others(&self.view, route) {
                round.peers.entry(peer).or_default().push((partition, route.mark));
            }
        }
        let counters = self.counters.clone();
        spawn(async move {
            // The next round retries after a failure.
            if let Ok(settled) = round.run().await {
                counters.borrow_mut().add(Counter::PartitionsSettled, u64::from(settled));
            }
        });
    }

    fn in_sync(&self, partitions: &RoutedPartitions) -> RoutedPartitions {
        let in_sync = partitions
            .iter()
            .filter(|(partition, fingerprint)| self.planner.is_level(&self.view, *partition, *fingerprint));
        in_sync.copied().collect()
    }
}

impl Round {
    /// Returns the number of partitions whose watermark advanced.
    async fn run(self) -> Result<u16, RepairAborted> {
        let own = self.me.send(ProposeWatermark { partitions: self.own.clone(), up_to: self.up_to }).await?;
        let proposal = self.peers.iter().map(async |(peer, routed)| {
            let granted = self.ask(*peer, routed).await.unwrap_or(PartitionSet::EMPTY);
            // A peer can refuse only the partitions proposed to it.
            set(routed).difference(&granted)
        });
        let refused = join_all(proposal).await.iter().fold(PartitionSet::EMPTY, |all, refused| all.union(refused));
        let agreed = own.difference(&refused);
        let among = |routed: &RoutedPartitions| {
            routed.iter().filter(|(p, _)| agreed.contains(*p)).copied().collect::<RoutedPartitions>()
        };
        self.me.send(CommitWatermark { partitions: among(&self.own), up_to: self.up_to }).await?;
        let sent = self.peers.iter().map(|(peer, routed)| self.commit(*peer, among(routed)));
        join_all(sent).await;
        Ok(agreed.count())
    }

    /// Returns the partitions for which `peer` accepts the watermark.
    async fn ask(&self, peer: PeerIx, routed: &RoutedPartitions) -> Result<PartitionSet, RepairAborted> {
        let bits = set(routed).to_bytes();
        let routes = fingerprints(routed);
        let call = Call::ask(&Ask::Settles { partitions: &bits, routes, up_to: self.up_to });
        let payload = call_peer_within(&self.replication, peer, call, REQUEST_TIMEOUT).await?;
        let Some(Answer::Partitions(bits)) = frame::decode_answer(&payload) else {
            return Err(RepairAborted);
        };
        <&[u8; PARTITION_SET_BYTES]>::try_from(bits).map(PartitionSet::from_bytes).map_err(|_| RepairAborted)
    }

    /// Sends the commit. A peer that misses it adopts the watermark during repair.
    async fn commit(&self, peer: PeerIx, routed: RoutedPartitions) {
        if !routed.is_empty() {
            let bits = set(&routed).to_bytes();
            let routes = fingerprints(&routed);
            let call = Call::ask(&Ask::Settle { partitions: &bits, routes, up_to: self.up_to });
            let _ = call_peer_within(&self.replication, peer, call, REQUEST_TIMEOUT).await;
        }
    }
}

fn set(routed: &RoutedPartitions) -> PartitionSet {
    routed.iter().map(|(partition, _)| *partition).collect()
}

fn fingerprints(routed: &RoutedPartitions) -> Vec<u32> {
    routed.iter().map(|(_, fingerprint)| *fingerprint).collect()
}

/// Returns the partitions whose other replicas have acknowledged all local writes.
async fn acknowledged(
    local: &Local,
    proposal: Vec<(Partition, u32, Vec<PeerIx>)>,
    up_to: Version,
) -> Result<RoutedPartitions, RepairAborted> {
    // Advance the stores' clocks first, so that every write up to the watermark has reached the senders.
    for store in &local.stores {
        if !store.send(store::StampsAbove(up_to)).await? {
            return Err(RepairAborted);
        }
    }
    let peers: BTreeSet<PeerIx> = proposal.iter().flat_map(|(_, _, others)| others).copied().collect();
    let drain = |timeout| {
        try_join_all(local.replications.iter().map(|sender| sender.send(Drain { peers: peers.clone(), timeout })))
    };
    let drained = drain(DRAIN_MAX).await?;
    // The second drain reports records rejected during the first.
    drain(Duration::ZERO).await?;
    let all = |(partition, _, others): &&(Partition, u32, Vec<PeerIx>)| {
        others.iter().all(|peer| drained[local.shard_of(*partition)].contains(peer))
    };
    Ok(proposal.iter().filter(all).map(|(partition, fingerprint, _)| (*partition, *fingerprint)).collect())
}

handlers!(
    fn handle(
        self: &mut SyncActor,
        proposal: ProposeWatermark,
        ctx: &mut Context<Self>,
    ) -> ResponseFuture<PartitionSet> {
        let others = |(partition, fingerprint): (Partition, u32)| {
            let route = watermark::route(&self.view, partition)?;
            Some((partition, fingerprint, watermark::others(&self.view, route).collect()))
        };
        let in_sync: Vec<_> = self.in_sync(&proposal.partitions).into_iter().filter_map(others).collect();
        let me = ctx.address();
        let local = self.local.clone();
        Box::pin(async move {
            if in_sync.is_empty() {
                return PartitionSet::EMPTY;
            }
            let Ok(acknowledged) = acknowledged(&local, in_sync, proposal.up_to).await else {
                return PartitionSet::EMPTY;
            };
            // The senders reported any lost writes before they replied.
            // Check again, after the queued divergence reports have been handled.
            visit(&me, move |sync| set(&sync.in_sync(&acknowledged))).await.unwrap_or(PartitionSet::EMPTY)
        })
    }

    fn handle(self: &mut SyncActor, CommitWatermark { partitions, up_to }: CommitWatermark) {
        let route_matches =
            |(partition, fingerprint): &&(Partition, u32)| self.view.route(*partition).mark == *fingerprint;
        let partitions: PartitionSet =
            partitions.iter().filter(route_matches).map(|(partition, _)| *partition).collect();
        if !partitions.is_empty() {
            for store in &self.local.stores {
                store.do_send(store::AdvanceWatermark { partitions, up_to });
            }
        }
    }
);
