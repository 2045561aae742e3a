//! Tracks the partitions in which a replica refused or lost writes, until repair has delivered them.

use actix::prelude::*;

use super::Replication;
use super::handoff::is_replica;
use crate::base::slot::Partition;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::PeerIx;

/// The partitions in which one replica lacks writes of this store.
#[derive(Default)]
pub(super) struct Missed {
    unrepaired: PartitionSet,
    /// Missed after the current repair session started, so that session may not deliver them.
    since_repair_started: PartitionSet,
}

impl Missed {
    pub(super) fn insert(&mut self, partition: Partition) {
        self.unrepaired.insert(partition);
        self.since_repair_started.insert(partition);
    }
}

/// Progress of a repair session. A node runs one session at a time with each peer.
#[derive(Message, Clone, Copy)]
#[rtype(result = "()")]
pub(crate) enum Repair {
    Started(PeerIx),
    /// The session completed these partitions.
    Finished(PeerIx, PartitionSet),
}

handlers!(
    fn handle(self: &mut Replication, repair: Repair) {
        let (Repair::Started(peer) | Repair::Finished(peer, _)) = repair;
        let Some(missed) = self.channels.get_mut(&peer).map(|channel| &mut channel.missed) else { return };

        match repair {
            Repair::Started(_) => missed.since_repair_started = PartitionSet::EMPTY,
            Repair::Finished(_, repaired) => {
                missed.unrepaired = missed.unrepaired.difference(&repaired).union(&missed.since_repair_started);
            }
        }
    }
);

/// Whether a peer has the writes that this store has sent it.
pub(super) enum Delivery {
    Complete,
    AwaitsRepair,
    PeerDown,
}

/// Asks whether a peer lacks writes in any of these partitions that it replicates.
#[derive(Message)]
#[rtype(result = "Delivery")]
pub(super) struct CheckDelivery {
    pub(super) peer: PeerIx,
    pub(super) partitions: PartitionSet,
}

handlers!(
    fn handle(
        self: &mut Replication,
        CheckDelivery { peer, partitions }: CheckDelivery,
    ) -> MessageResult<CheckDelivery> {
        let Some(channel) = self.channels.get(&peer) else { return MessageResult(Delivery::PeerDown) };
        if !self.view.may_answer(peer) {
            return MessageResult(Delivery::PeerDown);
        }

        let unrepaired = channel.missed.unrepaired.intersection(&partitions);
        let lacks_writes = unrepaired.iter().any(|partition| is_replica(&self.view, peer, partition));
        MessageResult(if lacks_writes { Delivery::AwaitsRepair } else { Delivery::Complete })
    }
);
