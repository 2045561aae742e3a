//! Feature negotiation: asks members for their feature tables.
//!
//! The request is an admin page, because a node without negotiation answers an unknown page with 404 but closes the
//! connection on an unknown message. One request is in flight at a time; each reply covers all known members.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};

use super::{Identity, RingActor};
use crate::base::feature::Features;
use crate::base::limits::MEMBERSHIP_BYTES_MAX;
use crate::cluster::features::FeatureTable;
use crate::cluster::view::Liveness;
use crate::protocol::native::{Answer, Ask};

/// Pause between two checks for members with unknown features.
const CHECK_EVERY: Duration = Duration::from_millis(100);
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

impl RingActor {
    /// Asks one live member whose features are unknown, then schedules the next round. Members take turns, so that an
    /// unreachable one does not block the others.
    pub(super) fn negotiate_features(&mut self, round: usize, ctx: &mut Context<Self>) {
        let view = self.view.load();
        let unknown = view.others().map(|(_, peer)| peer).filter(|peer| self.features.get(&peer.member).is_none());
        let addresses: Vec<SocketAddr> =
            unknown.filter(|peer| peer.liveness == Liveness::Alive).filter_map(|peer| peer.address).collect();
        let next = move |ring: &mut Self, ctx: &mut Context<Self>| ring.negotiate_features(round.wrapping_add(1), ctx);
        if addresses.is_empty() {
            ctx.run_later(CHECK_EVERY, next);
            return;
        }
        let request = fetch(self.config.identity.clone(), addresses[round % addresses.len()]);
        ctx.spawn(tokio::time::timeout(FETCH_TIMEOUT, request).into_actor(self).map(move |table, ring, ctx| {
            if let Ok(Some(table)) = table {
                ring.features = Arc::new(ring.features.merged(&table, &ring.membership));
                ring.publish(false);
            }
            ctx.run_later(CHECK_EVERY, next);
        }));
    }
}

async fn fetch(identity: Identity, address: SocketAddr) -> Option<FeatureTable> {
    let mut client = identity.dial(address).await.ok()?.with_frame_limit(MEMBERSHIP_BYTES_MAX);
    let (id, incarnation) = (client.welcomed.node.parse().ok()?, client.welcomed.incarnation);
    let table = |answer: Answer<'_>| match answer {
        Answer::Admin { status: 200, body } => serde_json::from_slice(body).ok(),
        Answer::Admin { status: 404, .. } => Some(FeatureTable::of(id, incarnation, Features::default())),
        _ => None,
    };
    client.ask(Ask::Admin(b"features"), table).await.ok()
}
