//! Both sides of the protocol that advances GC watermarks. The rules are in `cluster::settle` and `cluster::sync`.
//!
//! One round runs per `SETTLE_EVERY_MS`, with one proposal and one commit message per peer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actix::prelude::*;
use futures_util::future::{join_all, try_join_all};

use super::SyncActor;
use super::line::Ended;
use crate::actors::replication::{CallPeer, Drain, Replication};
use crate::actors::store;
use crate::actors::store::shards::Local;
use crate::base::counters::Counter;
use crate::base::hlc::Version;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::base::slot::Partition;
use crate::cluster::partition_set::{PARTITION_SET_BYTES, PartitionSet};
use crate::cluster::settle;
use crate::cluster::view::PeerIx;
use crate::protocol::native::frame::{self, Call};
use crate::protocol::native::{Answer, Ask, Message as Native};

/// Timeout for acknowledgements of writes sent before the proposal.
const DRAIN_MAX: Duration = Duration::from_secs(2);

/// Partitions with their route fingerprints.
type Marked = Vec<(Partition, u32)>;

/// Proposes a GC watermark. Returns the partitions in which all other replicas have this node's writes up to it.
#[derive(Message, Debug, Clone)]
#[rtype(result = "PartitionSet")]
pub struct Settles {
    /// Partitions with the proposer's route fingerprints.
    pub partitions: Marked,
    /// The proposed watermark.
    pub up_to: Version,
}

/// Commits a GC watermark that every replica has accepted.
#[derive(Message, Debug, Clone)]
#[rtype(result = "()")]
pub struct Settle {
    /// Partitions with the proposer's route fingerprints.
    pub partitions: Marked,
    /// The new watermark.
    pub up_to: Version,
}

/// Checks the partitions again after queued divergence reports have been handled.
#[derive(Message)]
#[rtype(result = "PartitionSet")]
struct Still(Marked);

/// A running round.
struct Round {
    me: Addr<SyncActor>,
    replication: Addr<Replication>,
    up_to: Version,
    /// The partitions proposed to this node.
    own: Marked,
    peers: BTreeMap<PeerIx, Marked>,
}

impl SyncActor {
    /// Proposes a watermark to all replicas and commits it where they all accept.
    pub(super) fn propose(&mut self, partitions: PartitionSet, ctx: &mut Context<Self>) {
        let mut round = Round {
            me: ctx.address(),
            replication: self.replication.clone(),
            up_to: settle::up_to(self.clock.unix_ms()),
            own: Vec::new(),
            peers: BTreeMap::new(),
        };
        for partition in partitions.iter() {
            let Some(route) = settle::route(&self.view, partition) else { continue };
            round.own.push((partition, route.mark));
            for peer in settle::others(&self.view, route) {
                round.peers.entry(peer).or_default().push((partition, route.mark));
            }
        }
        let counters = self.counters.clone();
        actix::spawn(async move {
            // The next round retries after a failure.
            if let Ok(settled) = round.run().await {
                counters.borrow_mut().add(Counter::PartitionsSettled, u64::from(settled));
            }
        });
    }

    fn level(&self, partitions: &Marked) -> Marked {
        let level = partitions.iter().filter(|(partition, mark)| self.planner.is_level(&self.view, *partition, *mark));
        level.copied().collect()
    }
}

impl Round {
    /// Returns the number of partitions whose watermark advanced.
    async fn run(self) -> Result<u16, Ended> {
        let own = self.me.send(Settles { partitions: self.own.clone(), up_to: self.up_to }).await?;
        let asked = self.peers.iter().map(async |(peer, marked)| {
            let granted = self.ask(*peer, marked).await.unwrap_or(PartitionSet::EMPTY);
            // A peer can refuse only the partitions proposed to it.
            set(marked).difference(&granted)
        });
        let refused = join_all(asked).await.iter().fold(PartitionSet::EMPTY, |all, refused| all.union(refused));
        let agreed = own.difference(&refused);
        let among = |marked: &Marked| marked.iter().filter(|(p, _)| agreed.contains(*p)).copied().collect::<Marked>();
        self.me.send(Settle { partitions: among(&self.own), up_to: self.up_to }).await?;
        let told = self.peers.iter().map(|(peer, marked)| self.tell(*peer, among(marked)));
        join_all(told).await;
        Ok(agreed.count())
    }

    /// Returns the partitions for which `peer` accepts the watermark.
    async fn ask(&self, peer: PeerIx, marked: &Marked) -> Result<PartitionSet, Ended> {
        let (bits, routes) = (set(marked).to_bytes(), marks(marked));
        let call = Call::ask(&Ask::Settles { partitions: &bits, routes, up_to: self.up_to });
        let answer = self.replication.send(CallPeer { peer, call });
        let payload = tokio::time::timeout(REQUEST_TIMEOUT, answer).await???;
        let Native::Answer { answer: Answer::Partitions(bits), .. } = frame::decode(&payload)? else {
            return Err(Ended);
        };
        <&[u8; PARTITION_SET_BYTES]>::try_from(bits).map(PartitionSet::from_bytes).map_err(|_| Ended)
    }

    /// Sends the commit. A peer that misses it adopts the watermark during repair.
    async fn tell(&self, peer: PeerIx, marked: Marked) {
        if !marked.is_empty() {
            let (bits, routes) = (set(&marked).to_bytes(), marks(&marked));
            let call = Call::ask(&Ask::Settle { partitions: &bits, routes, up_to: self.up_to });
            let told = self.replication.send(CallPeer { peer, call });
            let _ = tokio::time::timeout(REQUEST_TIMEOUT, told).await;
        }
    }
}

fn set(marked: &Marked) -> PartitionSet {
    marked.iter().map(|(partition, _)| *partition).collect()
}

fn marks(marked: &Marked) -> Vec<u32> {
    marked.iter().map(|(_, mark)| *mark).collect()
}

/// Returns the partitions whose other replicas have acknowledged all local writes.
async fn acknowledged(
    local: &Local,
    asked: Vec<(Partition, u32, Vec<PeerIx>)>,
    up_to: Version,
) -> Result<Marked, Ended> {
    // Advance the stores' clocks first, so that every write up to the watermark has reached the senders.
    for store in &local.stores {
        if !store.send(store::StampsAbove(up_to)).await? {
            return Err(Ended);
        }
    }
    let peers: BTreeSet<PeerIx> = asked.iter().flat_map(|(_, _, others)| others).copied().collect();
    let drain = |timeout| {
        try_join_all(local.replications.iter().map(|sender| sender.send(Drain { peers: peers.clone(), timeout })))
    };
    let drained = drain(DRAIN_MAX).await?;
    // The second drain reports records rejected during the first.
    drain(Duration::ZERO).await?;
    let all = |(partition, _, others): &&(Partition, u32, Vec<PeerIx>)| {
        others.iter().all(|peer| drained[local.shard_of(*partition)].contains(peer))
    };
    Ok(asked.iter().filter(all).map(|(partition, mark, _)| (*partition, *mark)).collect())
}

impl Handler<Settles> for SyncActor {
    type Result = ResponseFuture<PartitionSet>;

    fn handle(&mut self, asked: Settles, ctx: &mut Self::Context) -> Self::Result {
        let others = |(partition, mark): (Partition, u32)| {
            let route = settle::route(&self.view, partition)?;
            Some((partition, mark, settle::others(&self.view, route).collect()))
        };
        let level: Vec<_> = self.level(&asked.partitions).into_iter().filter_map(others).collect();
        let (me, local) = (ctx.address(), self.local.clone());
        Box::pin(async move {
            if level.is_empty() {
                return PartitionSet::EMPTY;
            }
            let Ok(acknowledged) = acknowledged(&local, level, asked.up_to).await else { return PartitionSet::EMPTY };
            // The senders reported any lost writes before they replied.
            me.send(Still(acknowledged)).await.unwrap_or(PartitionSet::EMPTY)
        })
    }
}

impl Handler<Still> for SyncActor {
    type Result = MessageResult<Still>;

    fn handle(&mut self, Still(partitions): Still, _: &mut Self::Context) -> Self::Result {
        MessageResult(set(&self.level(&partitions)))
    }
}

impl Handler<Settle> for SyncActor {
    type Result = ();

    fn handle(&mut self, settle: Settle, _: &mut Self::Context) {
        let is_so = |(partition, mark): &&(Partition, u32)| self.view.route(*partition).mark == *mark;
        let partitions: PartitionSet =
            settle.partitions.iter().filter(is_so).map(|(partition, _)| *partition).collect();
        for store in self.local.stores.iter().filter(|_| !partitions.is_empty()) {
            store.do_send(store::Settle { partitions, up_to: settle.up_to });
        }
    }
}
