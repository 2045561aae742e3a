//! Measures a peer's clock again with a handshake on a second connection. The link stays open, because closing it would
//! fail the requests in flight.

use std::time::Duration;

use actix::prelude::*;

use super::link::{self, PeerTime};
use super::{ClockDrifted, Replication};
use crate::cluster::view::PeerIx;

/// Minimum time between two measurements of one peer's clock.
pub(super) const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

impl Replication {
    fn measure_clock(&mut self, peer: PeerIx, ctx: &mut Context<Self>) {
        let now = self.clock.uptime();
        let Some(dial) = self.dial_for(peer) else { return };
        let channel = self.entry(peer);
        if !channel.is_open() || now < channel.clock_measured_at + MEASURE_INTERVAL {
            return;
        }

        channel.clock_measured_at = now;
        let generation = channel.generation();
        tracing::debug!(peer = self.name(peer), "measuring the clock offset");

        let measure = async move {
            let opened = link::open(&dial).await.ok()?;
            Some(PeerTime { unix_ms: opened.their_ms, received_at: dial.clock.uptime() })
        };
        ctx.spawn(measure.into_actor(self).map(move |measured, actor, _| {
            if let Some(peer_time) = measured
                && let Some(channel) = actor.channels.get_mut(&peer)
            {
                channel.correct_clock(generation, peer_time);
            }
        }));
    }
}

handlers!(
    fn handle(self: &mut Replication, ClockDrifted(drifted): ClockDrifted, ctx: &mut Context<Self>) {
        let is_affected = |peer: &PeerIx| drifted.is_none_or(|drifted| drifted == *peer);
        let peers: Vec<PeerIx> = self.channels.keys().copied().filter(is_affected).collect();
        for peer in peers {
            self.measure_clock(peer, ctx);
        }
    }
);
