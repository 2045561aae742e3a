//! Follows the members that advertise a host name, this node included, when that name's address changes.

use std::net::SocketAddr;
use std::time::Duration;

use actix::prelude::*;

use super::GossipActor;
use crate::actors::runtime::task::join_all;
use crate::cluster::view::Liveness;

const RESOLVE_EVERY: Duration = Duration::from_secs(2);
/// Maximum unreachable members resolved per round.
const LOOKUPS_MAX: usize = 8;
/// Maximum addresses used per name.
const ADDRESSES_MAX: usize = 4;

/// The results of name lookups.
pub(super) struct Names {
    /// Lookups prefer addresses of the same family as this one.
    pub(super) family: SocketAddr,
    pub(super) seeds: Vec<SocketAddr>,
    /// Where the names of members that are not alive point.
    lost: Vec<SocketAddr>,
    round: usize,
}

impl Names {
    pub(super) fn new(family: SocketAddr) -> Self {
        Self { family, seeds: Vec::new(), lost: Vec::new(), round: 0 }
    }
}

impl GossipActor {
    pub(super) fn share_addresses(&self) {
        let seeds = self.names.seeds.iter().chain(&self.names.lost).copied().collect();
        self.dialer.set_addresses(self.core.address(), seeds);
    }

    pub(super) fn resolve_members_later(&self, ctx: &mut Context<Self>) {
        ctx.run_later(RESOLVE_EVERY, Self::resolve_members);
    }

    fn resolve_members(&mut self, ctx: &mut Context<Self>) {
        let Some(view) = self.view.as_ref().map(|view| view.load_full()) else { return };
        let named = || view.current_members().filter(|(_, peer)| peer.member.address.parse::<SocketAddr>().is_err());
        let lost = Vec::from_iter(named().filter(|(_, peer)| peer.liveness != Liveness::Alive));
        self.names.round += 1;
        let first = self.names.round * LOOKUPS_MAX % lost.len().max(1);
        let lost = lost.iter().cycle().skip(first).take(LOOKUPS_MAX.min(lost.len())).copied();
        let net = self.identity.net;
        let family = self.names.family;
        let lookups = Vec::from_iter(named().filter(|(ix, _)| *ix == view.me).chain(lost).map(|(ix, peer)| {
            let is_own = ix == view.me;
            let name = peer.member.address.clone();
            async move { (is_own, net.resolve_for(family, &name).await.unwrap_or_default()) }
        }));
        ctx.spawn(join_all(lookups).into_actor(self).map(|found, gossip, ctx| {
            gossip.follow(found);
            gossip.run_effects(ctx);
            gossip.resolve_members_later(ctx);
        }));
    }

    /// Each result has the addresses of a name, and says whether it is this node's.
    fn follow(&mut self, found: Vec<(bool, Vec<SocketAddr>)>) {
        let before = (self.core.address(), std::mem::take(&mut self.names.lost));
        for (is_own, addresses) in found {
            if !is_own {
                self.names.lost.extend(addresses.into_iter().take(ADDRESSES_MAX));
            } else if let Some(address) = addresses.first().filter(|_| !addresses.contains(&before.0)) {
                tracing::info!(%address, "the advertised name has a new address");
                self.core.move_to(self.now_ms(), *address);
            }
        }
        if (self.core.address(), &self.names.lost) != (before.0, &before.1) {
            self.share_addresses();
        }
        self.core.announce_at(self.names.lost.clone());
    }
}
