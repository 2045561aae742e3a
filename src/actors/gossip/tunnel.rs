//! Carries gossip over control connections where UDP does not reach.

use std::net::SocketAddr;

use super::GossipActor;
use crate::actors::paths::{Dialer, Tunnelled};
use crate::base::counters::Counter;
use crate::cluster::paths::is_outbound_only;

impl GossipActor {
    /// Enables the tunnel. `bound` is the address on which the node listens.
    pub(crate) fn with_dialer(mut self, dialer: Dialer, bound: SocketAddr) -> Self {
        if is_outbound_only(self.core.address()) {
            self.socket = None;
        }
        self.names.family = bound;
        Self { dialer, ..self }
    }

    /// Says whether to send a datagram by UDP, and whether to tunnel it. UDP stays in use while it is blocked, to
    /// detect when it works again.
    pub(super) fn carriers(&self, to: SocketAddr) -> (bool, bool) {
        let has_udp = self.socket.is_some() && !is_outbound_only(to);
        let needs_tunnel = self.dialer.table.with(to, |state| {
            state.udp.sent += u64::from(has_udp);
            !has_udp || state.needs_tunnel()
        });
        (has_udp, needs_tunnel == Some(true))
    }
}

handlers!(
    fn handle(self: &mut GossipActor, Tunnelled(from, bytes): Tunnelled, ctx: &mut Context<Self>) {
        self.counters.inc(Counter::Datagrams);
        self.core.tick(self.now_ms());
        // The seal shows that the member still has a valid key.
        if let Some(bytes) = self.unseal(from, bytes.into()) {
            self.receive(from, &bytes);
        }
        self.run_effects(ctx);
    }
);
