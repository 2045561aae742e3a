//! Releases the replies that wait for a stalled disk.
//!
//! A coordinator sends a write to the other replicas before its own disk has it. Once their disks alone satisfy the
//! consistency level, the client can have its reply. Other replies wait until the disk recovers or counts as failed.

use std::time::Duration;

use actix::prelude::*;

use super::{Persistence, StoreActor};
use crate::actors::replication::AwaitDelivery;
use crate::actors::store::deferred::OnStall;
use crate::base::level::Level;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::{PeerIx, View};
use crate::disk::PersistError;

/// How long one check waits for the other replicas. The next tick checks again.
const DELIVERY_MAX: Duration = Duration::from_millis(100);
/// Round trips by which `DELIVERY_MAX` grows between distant sites.
const DELIVERY_ROUND_TRIPS: u64 = 2;

impl Persistence {
    /// Sends the selected replies of all commit batches up to `last`.
    fn release(&self, last: u64, result: Result<(), PersistError>, select: impl Fn(OnStall) -> bool) {
        for (_, replies) in self.waiting.borrow_mut().range_mut(..=last) {
            for (_, send) in replies.extract_if(.., |(action, _)| select(*action)) {
                send(result);
            }
        }
    }
}

/// Sent on every tick while the disk is stalled.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct DiskStalled;

handlers!(
    fn handle(self: &mut StoreActor, _: DiskStalled, ctx: &mut Context<Self>) {
        let Some(persistence) = &self.persistence else { return };
        let last = persistence.submitted;
        let failed = persistence.is_failed();
        persistence.release(last, Err(PersistError), |action| failed || action == OnStall::Decline);

        let view = self.view.load_full();
        let partitions: PartitionSet = self.core.partitions().filter(|partition| view.serves(*partition)).collect();
        if failed || partitions.is_empty() {
            return;
        }

        let peers = view.others().filter(|(_, peer)| peer.member.durable).map(|(peer, _)| peer).collect();
        let timeout = self.clock.allow(DELIVERY_MAX, DELIVERY_ROUND_TRIPS);
        let delivered = self.replication.send(AwaitDelivery { peers, partitions, timeout });
        ctx.spawn(delivered.into_actor(self).map(move |peers, store, _| {
            let (Ok(peers), Some(persistence)) = (peers, &store.persistence) else { return };
            for level in [Level::One, Level::Quorum] {
                if satisfy(&peers, level, &view, &partitions) {
                    persistence.release(last, Ok(()), |action| action == OnStall::UseReplicas(level));
                }
            }
        }));
    }
);

/// Returns true if `peers` alone satisfy `level` for all of `partitions`.
fn satisfy(peers: &[PeerIx], level: Level, view: &View, partitions: &PartitionSet) -> bool {
    let mut sets = partitions.iter().flat_map(|partition| view.route(partition).required(level).sets);
    sets.all(|(set, needed)| set.iter().filter(|peer| peers.contains(peer)).count() >= needed)
}
