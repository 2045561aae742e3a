//! Standby: a node that may have missed writes leaves coordination to the other replicas until it has caught up.
//!
//! The state is shared between threads instead of sent as a message, because a router that detects a pause must stop
//! coordinating before it handles its next request. `actors::repair::catch_up` ends the standby.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;

use super::view::{PeerIx, Route};

/// The standby state of one node.
#[derive(Debug, Default)]
pub(crate) struct Standby {
    /// Number of the latest call to [`Self::begin`].
    begun: AtomicU64,
    /// Number of the latest standby that has ended.
    ended: AtomicU64,
    /// The disk is stalled, full or failed, so the standby cannot end.
    held: AtomicBool,
    /// The node is held only because it takes no more data from clients. It still stores the other replicas' writes.
    is_current: AtomicBool,
    /// Peers that have reported that they are behind too.
    peers_behind: ArcSwap<BTreeSet<PeerIx>>,
    /// The whole cluster, or this process, has stopped serving. Routers read this for every batch.
    is_stopped: AtomicBool,
    /// This process has yielded its node ID to an earlier one.
    has_yielded: AtomicBool,
}

impl Standby {
    /// Starts a standby, or restarts the current one.
    pub(crate) fn begin(&self) {
        if !injected_bug!(StaleCoordinator) {
            self.begun.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Holds the node in standby, or lets it start catching up. Returns true if that is a change.
    pub(crate) fn set_held(&self, held: bool) -> bool {
        let changed = self.held.swap(held, Ordering::SeqCst) != held;
        if changed {
            self.begin();
        }
        changed
    }

    pub(crate) fn set_current(&self, is_current: bool) {
        self.is_current.store(is_current, Ordering::SeqCst);
    }

    pub(super) fn set_stopped(&self, is_stopped: bool) {
        self.is_stopped.store(is_stopped || self.has_yielded.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    /// Refuses all further requests, even if the program that embeds the node does not stop it.
    pub(crate) fn yield_id(&self) {
        self.has_yielded.store(true, Ordering::Relaxed);
        self.set_stopped(true);
    }

    #[inline]
    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    pub(crate) fn has_peers_behind(&self) -> bool {
        !self.peers_behind.load().is_empty()
    }

    pub(crate) fn is_held(&self) -> bool {
        self.held.load(Ordering::SeqCst)
    }

    /// The number of the latest standby, even if it has ended.
    pub(crate) fn latest(&self) -> u64 {
        self.begun.load(Ordering::SeqCst)
    }

    /// The number of the current standby, if there is one.
    pub(crate) fn current(&self) -> Option<u64> {
        let begun = self.begun.load(Ordering::SeqCst);
        (begun != self.ended.load(Ordering::SeqCst)).then_some(begun)
    }

    /// Ends standby `number`. A later one continues.
    pub(crate) fn end(&self, number: u64) {
        self.ended.store(number, Ordering::SeqCst);
        self.set_peers_behind(BTreeSet::new());
    }

    pub(crate) fn set_peers_behind(&self, peers: BTreeSet<PeerIx>) {
        self.peers_behind.store(Arc::new(peers));
    }

    /// Returns true if `me` must leave this route to another replica. If all of them are behind, the first one serves.
    /// A replica that still has every write also serves then, because the first may yield to it.
    #[inline]
    pub(crate) fn yields(&self, me: PeerIx, route: &Route) -> bool {
        self.current().is_some() && !self.is_last_resort(me, route)
    }

    #[cold]
    fn is_last_resort(&self, me: PeerIx, route: &Route) -> bool {
        let behind = self.peers_behind.load();
        let may_serve = route.serving.first() == Some(&me) || self.is_current.load(Ordering::SeqCst);
        may_serve && route.serving.iter().all(|peer| *peer == me || behind.contains(peer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_during_catch_up_prolongs_the_standby() {
        let standby = Standby::default();
        standby.begin();
        let first = standby.current().unwrap();
        standby.begin();
        standby.end(first);
        standby.end(standby.current().expect("the second standby continues"));
        assert_eq!(standby.current(), None);
    }

    #[test]
    fn only_the_first_replica_serves_when_all_are_behind() {
        let peers = [0, 1, 2].map(PeerIx);
        let route = Route { serving: peers.into(), ..Route::default() };
        let standby = Standby::default();
        let yielding = || peers.map(|me| standby.yields(me, &route));
        assert_eq!(yielding(), [false; 3]);
        standby.begin();
        standby.set_peers_behind([PeerIx(1)].into());
        assert_eq!(yielding(), [true; 3]);
        standby.set_peers_behind(peers.into());
        assert_eq!(yielding(), [false, true, true]);
        standby.set_current(true);
        assert_eq!(yielding(), [false; 3]);
    }
}
