//! Sends and receives busy notices. The rules are in `cluster::busy`.
//!
//! A data thread that runs a long command answers no pings. A *busy notice* tells the other members to wait for this
//! node instead of failing over.

use super::GossipActor;
use crate::actors::runtime::view::SharedView;
use crate::base::feature::Feature;
use crate::protocol::datagram::BusyNotice;

impl GossipActor {
    /// Enables busy notices between the members of `view`.
    pub(crate) fn with_view(self, view: SharedView) -> Self {
        Self { view: Some(view), ..self }
    }

    pub(super) fn announce_if_busy(&mut self) {
        // A long gap between these calls reveals that the process was frozen, as by `SIGSTOP`.
        self.clock.freezes().note_running(self.clock.uptime());
        let Some(view) = self.view.as_ref().map(|view| view.load_full()) else { return };

        let notice = self.clock.busy.check(view.supports(Feature::LongRequests), self.clock.uptime());
        let Some(notice) = notice else { return };

        let bytes = notice.encode(self.identity.cluster.fingerprint(), &self.identity.node);
        let receivers = view
            .others()
            .filter(|(peer, _)| view.may_answer(*peer) && view.peer_supports(*peer, Feature::LongRequests));
        for to in receivers.filter_map(|(_, peer)| peer.address) {
            self.send(to, bytes.clone());
        }
    }

    /// Returns false if the datagram is not a busy notice.
    pub(super) fn receive_notice(&self, bytes: &[u8]) -> bool {
        let Some((sender, notice)) = BusyNotice::decode(self.identity.cluster.fingerprint(), bytes) else {
            return false;
        };

        if let Some(view) = &self.view
            && let Some((peer, _)) = view.load().find(&sender)
        {
            self.clock.busy.receive(peer, notice, self.clock.uptime());
        }
        true
    }
}
