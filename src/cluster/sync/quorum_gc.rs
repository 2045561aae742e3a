//! Decides when a store that may not evict can advance its GC watermark although a replica is down.
//!
//! The live holders must be a majority, so that only one side of a partition collects. After a fresh repair with each
//! of them, this node has every write that a quorum acknowledged up to the watermark, so a key that it lacks was
//! deleted or never acknowledged.

use super::Planner;
use crate::base::slot::Partition;
use crate::cluster::view::{PeerIx, Peers, View};

impl Planner {
    /// The other live replicas of a partition, if one is absent and these are enough to collect tombstones.
    pub(crate) fn gc_peers(&self, view: &View, partition: Partition) -> Option<Peers> {
        let route = view.route(partition);
        let live_holders = || route.holders.iter().filter(|peer| view.is_alive(**peer));
        let is_allowed = self.can_persist
            && route.holders.contains(&view.me)
            && route.replicas().any(|peer| !view.may_answer(peer))
            && 2 * live_holders().filter(|peer| route.owners.contains(peer)).count() > route.owners.len()
            && 2 * live_holders().count() >= route.holders.len() + route.returning.len()
            && !view.is_in_minority();
        is_allowed.then(|| route.replicas().filter(|peer| *peer != view.me && view.is_alive(*peer)).collect())
    }

    /// Returns true if a repair that began after the last [`Planner::diverged`] found no old difference with `peer`.
    pub(crate) fn is_in_sync(&self, view: &View, partition: Partition, peer: PeerIx) -> bool {
        let mark = Some(view.route(partition).mark);
        self.pairs.get(partition, peer).is_some_and(|pair| pair.in_sync == mark && pair.agreed == mark)
    }
}
