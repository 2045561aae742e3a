//! Sends and receives reports of system clocks. The rules are in `cluster::system_clocks`.

use super::GossipActor;
use crate::cluster::view::{PeerIx, View};
use crate::protocol::datagram::ClockReport;

impl GossipActor {
    pub(super) fn follow_system_clocks(&mut self) {
        let Some(view) = self.view.as_ref().map(|view| view.load_full()) else { return };
        let system_ahead_ms = self.clock.system_ahead_ms();
        let now = self.clock.uptime();
        let receivers = self.clock.with_system_clocks(|clocks| clocks.tick(&view, system_ahead_ms, now));
        for peer in receivers {
            self.report_clock(&view, peer);
        }
    }

    /// Returns false if the datagram is not a report.
    pub(super) fn receive_clock_report(&mut self, bytes: &[u8]) -> bool {
        let Some((sender, report)) = ClockReport::decode(self.identity.cluster.fingerprint(), bytes) else {
            return false;
        };
        let Some(view) = self.view.as_ref().map(|view| view.load_full()) else { return true };
        let Some((peer, _)) = view.find(&sender) else { return true };

        let should_reply = self.clock.with_system_clocks(|clocks| clocks.receive(peer, report, self.clock.uptime()));
        if should_reply {
            self.report_clock(&view, peer);
        }
        true
    }

    fn report_clock(&mut self, view: &View, to: PeerIx) {
        let Some(address) = view.peer(to).and_then(|peer| peer.address) else { return };
        let report = ClockReport { setting: self.clock.wall_setting(), system_ahead_ms: self.clock.system_ahead_ms() };
        self.send(address, report.encode(self.identity.cluster.fingerprint(), &self.identity.node));
    }
}
