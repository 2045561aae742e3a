//! Collects excess tombstones while a replica is down. The rules are in `cluster::sync::quorum_gc`.

use std::collections::BTreeSet;
use std::time::Duration;

use actix::prelude::*;

use super::SyncActor;
use super::client::RepairClient;
use crate::actors::runtime::task::{join_all, try_join_all};
use crate::actors::store::AdvanceWatermark;
use crate::actors::store::shards::read_store;
use crate::base::hlc::Version;
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::watermark::quorum_up_to;
use crate::protocol::native::Ask;

/// How often collections are started and completed.
pub(super) const TICK: Duration = Duration::from_secs(1);

/// The state of collections.
#[derive(Default)]
pub(super) struct QuorumGc {
    /// The watermark of the latest attempt.
    attempted: Version,
    /// Watermarks that take effect once their partition has been repaired.
    pending: VecMap<Partition, Version>,
}

impl SyncActor {
    /// Applies the watermarks of repaired partitions, and asks the stores whether they need the next one.
    pub(super) fn tick_gc(&mut self, ctx: &mut Context<Self>) {
        self.gc.pending.retain(|&partition, &mut up_to| {
            let Some(peers) = self.planner.gc_peers(&self.view, partition) else { return false };
            let is_repaired = peers.iter().all(|peer| self.planner.is_in_sync(&self.view, partition, *peer));
            if is_repaired {
                self.local
                    .store_of(partition)
                    .do_send(AdvanceWatermark { partitions: [partition].into_iter().collect(), up_to });
            }
            !is_repaired
        });
        let up_to = quorum_up_to(self.clock.unix_ms());
        if std::mem::replace(&mut self.gc.attempted, up_to) != up_to {
            let needing_gc = |store| read_store(store, |core, _| Vec::from_iter(core.needing_gc()));
            let shards = join_all(self.local.stores.iter().map(needing_gc));
            ctx.spawn(shards.into_actor(self).map(|shards, sync, ctx| {
                sync.start_gc(shards.into_iter().flatten().flatten().collect(), ctx);
            }));
        }
    }

    /// Checks the clock against the live replicas, because a watermark from a fast clock would cover writes that are
    /// still in flight, and then schedules the repairs.
    fn start_gc(&mut self, partitions: PartitionSet, ctx: &mut Context<Self>) {
        let now = self.clock.unix_ms();
        let due = partitions.iter().filter(|partition| !self.gc.pending.contains_key(partition));
        let due: Vec<_> = due.filter_map(|p| Some((p, self.planner.gc_peers(&self.view, p)?))).collect();
        let peers: BTreeSet<_> = due.iter().flat_map(|(_, peers)| peers).copied().collect();
        let checks = try_join_all(peers.into_iter().map(|peer| {
            let client = RepairClient::new(peer, self.replication.clone(), self.counters.clone());
            async move { client.confirm(&Ask::CheckClock(now)).await }
        }));
        ctx.spawn(checks.into_actor(self).map(move |checked, sync, _| {
            if checked.is_err() {
                return;
            }
            let partitions: PartitionSet = due.iter().map(|(partition, _)| *partition).collect();
            for (peer, _) in sync.view.others() {
                sync.planner.diverged(peer, &partitions);
            }
            sync.gc.pending.extend(partitions.iter().map(|partition| (partition, quorum_up_to(now))));
        }));
    }
}
