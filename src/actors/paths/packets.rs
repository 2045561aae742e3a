//! Sends, relays and receives pings and gossip on control connections.

use std::net::SocketAddr;
use std::time::Duration;

use actix::prelude::*;

use super::{Check, ControlId, Paths, Received, SendDatagram, Tunnelled};
use crate::cluster::paths::Change;
use crate::cluster::reach::slow_warning;
use crate::protocol::paths::{Message, Packet, Probe};

/// The members that one search for a relay tries.
const CANDIDATES: usize = 3;
/// Minimum interval between warnings about a slow path.
const WARN_EVERY: Duration = Duration::from_secs(600);

impl Paths {
    /// The control connection for messages to a member: the one that this node dialled, or else the one last heard.
    pub(super) fn best_control(&self, member: SocketAddr) -> Option<ControlId> {
        let connections = self.members.get(&member)?.connections.iter();
        connections
            .max_by_key(|connection| (connection.control_id.is_outbound, connection.heard_at))
            .map(|it| it.control_id)
    }

    /// Drops the message if the connection is closed or congested.
    pub(super) fn send(&mut self, control_id: ControlId, message: &Message) {
        if let Some(connection) = self.connection(control_id.member, control_id.id) {
            let _ = connection.frames.try_send(message.frame());
        }
    }

    /// Only members may use a relay, and only to reach members.
    pub(super) fn may_relay(&mut self, from: ControlId, to: SocketAddr) -> bool {
        let node = self.connection(from.member, from.id).map(|connection| connection.node.clone());
        node.is_some_and(|node| self.view.find(&node).is_some())
            && self.members.get(&to).is_some_and(|to| to.is_in_view)
    }

    fn ping_for(&self, member: SocketAddr) -> Packet {
        let datagrams = self.view.paths.with(member, |state| state.udp.sent).unwrap_or(0);
        Packet::Ping(Probe { sent_us: self.clock.uptime().as_micros() as u64, datagrams })
    }

    pub(super) fn ping(&mut self, control_id: ControlId) {
        let now = self.clock.uptime();
        if let Some(connection) = self.connection(control_id.member, control_id.id).filter(|it| !it.awaits_answer) {
            connection.pinged_at = now;
            connection.awaits_answer = true;
            self.send(control_id, &Message::Direct(self.ping_for(control_id.member)));
        }
    }

    /// Pings a member through its relay or, if it has none, through the next few members that could be one.
    pub(super) fn probe_relays(&mut self, to: SocketAddr) {
        let Some(member) = self.members.get_mut(&to).filter(|member| member.connections.is_empty()) else { return };
        member.probed_at = Some(self.clock.uptime());
        let turn = member.searches;
        let relays = match self.view.paths.with(to, |state| state.relay()).flatten() {
            Some(relay) => vec![relay],
            None => {
                member.searches += 1;
                let usable = self.members.iter().filter(|(_, relay)| relay.is_in_view && !relay.connections.is_empty());
                let usable = Vec::from_iter(usable.map(|(address, _)| *address));
                // Nodes start at different members, to spread the load.
                let first = (self.identity.incarnation as usize + turn * CANDIDATES) % usable.len().max(1);
                usable.iter().cycle().skip(first).take(CANDIDATES.min(usable.len())).copied().collect()
            }
        };
        let relay_controls = Vec::from_iter(relays.into_iter().filter_map(|relay| self.best_control(relay)));
        for control_id in relay_controls {
            self.send(control_id, &Message::To(to, self.ping_for(to)));
        }
    }

    /// Handles a packet from `sender`. It was relayed if that is not the other end of `control_id`.
    fn receive(&mut self, sender: SocketAddr, control_id: ControlId, packet: Packet, ctx: &mut Context<Self>) {
        let relay = (sender != control_id.member).then_some(control_id.member);
        match packet {
            Packet::Ping(probe) => {
                let pong = Packet::Pong(probe, self.view.paths.with(sender, |state| state.udp.received).unwrap_or(0));
                self.send(control_id, &if relay.is_some() { Message::To(sender, pong) } else { Message::Direct(pong) });
            }
            Packet::Pong(probe, arrived) => {
                if let Some(relay) = relay {
                    self.change(sender, Change::Answered(relay), ctx);
                }

                let rtt = self.clock.uptime().saturating_sub(Duration::from_micros(probe.sent_us));
                let slow = self.view.paths.with(sender, |state| {
                    state.udp.confirm(probe.datagrams, arrived);
                    state.measure(relay, rtt);
                    state.slow_rtt(self.clock.round_trip)
                });
                if let Some(rtt) = slow.flatten() {
                    self.warn_slow(sender, rtt);
                }
            }
            // Like UDP, this drops what the receiver has no room for.
            Packet::Datagram(bytes) => {
                if let Some(recipients) = &self.recipients {
                    let _ = recipients.gossip.try_send(Tunnelled(sender, bytes));
                }
            }
        }
    }

    fn warn_slow(&mut self, address: SocketAddr, rtt: Duration) {
        let now = self.clock.uptime();
        if self.warned_at.is_none_or(|at| now >= at + WARN_EVERY) {
            self.warned_at = Some(now);
            tracing::warn!(peer = self.name(address), "{}", slow_warning(rtt, self.clock.round_trip));
        }
    }
}

handlers!(
    fn handle(self: &mut Paths, Received { from, id, message }: Received, ctx: &mut Context<Self>) {
        let now = self.clock.uptime();
        let Some(connection) = self.connection(from, id) else { return };
        connection.heard_at = now;
        // Only a pong proves that the member receives this node's messages.
        connection.awaits_answer &= !matches!(message, Message::Direct(Packet::Pong(..)));
        let control_id = connection.control_id;
        match message {
            Message::Direct(packet) => self.receive(from, control_id, packet, ctx),
            Message::From(sender, packet) => self.receive(sender, control_id, packet, ctx),
            Message::To(to, packet) => {
                if let Some(onward) = self.best_control(to).filter(|_| self.may_relay(control_id, to)) {
                    self.send(onward, &Message::From(from, packet));
                }
            }
            Message::Connect { token, target, shard } => self.connect(control_id, token, target, shard),
            Message::Address(_) => {}
        }
    }

    fn handle(self: &mut Paths, SendDatagram(to, bytes): SendDatagram) {
        if let Some(control_id) = self.best_control(to) {
            self.send(control_id, &Message::Direct(Packet::Datagram(bytes)));
        } else if let Some(control_id) =
            self.view.paths.with(to, |state| state.relay()).flatten().and_then(|relay| self.best_control(relay))
        {
            self.send(control_id, &Message::To(to, Packet::Datagram(bytes)));
        }
    }

    fn handle(self: &mut Paths, Check(address): Check) {
        for control_id in self.controls(address) {
            self.ping(control_id);
        }
    }
);
