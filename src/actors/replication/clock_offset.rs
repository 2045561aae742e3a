//! Measures a peer's clock again with a handshake on a second connection. The link stays open, because closing it would
//! fail the requests in flight.

use std::time::Duration;

use actix::prelude::*;

use super::{ClockDrifted, Replication, link};
use crate::cluster::view::PeerIx;

/// Minimum time between two measurements of one peer's clock.
pub(super) const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

impl Replication {
    fn measure_clock(&mut self, peer: PeerIx, ctx: &mut Context<Self>) {
        let (now, Some(dial)) = (self.clock.uptime(), self.dial_for(peer)) else { return };
        let channel = self.entry(peer);
        if !channel.is_open() || now < channel.clock_measured_at + MEASURE_INTERVAL {
            return;
        }
        channel.clock_measured_at = now;
        let generation = channel.generation();
        tracing::debug!(peer = self.name(peer), "measuring the clock offset");
        let measure = async move { link::open(&dial).await.map(|opened| (opened.their_ms, dial.clock.uptime())) };
        ctx.spawn(measure.into_actor(self).map(move |measured, actor, _| {
            if let (Ok(clock), Some(channel)) = (measured, actor.channels.get_mut(&peer)) {
                channel.correct_clock(generation, clock);
            }
        }));
    }
}

handlers!(
    fn handle(self: &mut Replication, ClockDrifted(peer): ClockDrifted, ctx: &mut Context<Self>) {
        for peer in Vec::from_iter(self.channels.keys().copied().filter(|to| peer.is_none_or(|peer| peer == *to))) {
            self.measure_clock(peer, ctx);
        }
    }
);
