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
    unreachable: Vec<SocketAddr>,
    round: usize,
}

impl Names {
    pub(super) fn new(family: SocketAddr) -> Self {
        Self { family, seeds: Vec::new(), unreachable: Vec::new(), round: 0 }
    }
}

/// The result of resolving one member's name.
struct Lookup {
    is_this_node: bool,
    /// Empty if the lookup failed.
    addresses: Vec<SocketAddr>,
}

impl GossipActor {
    pub(super) fn share_addresses(&self) {
        let seeds = self.names.seeds.iter().chain(&self.names.unreachable).copied().collect();
        self.dialer.set_addresses(self.core.address(), seeds);
    }

    pub(super) fn resolve_members_later(&self, ctx: &mut Context<Self>) {
        ctx.run_later(RESOLVE_EVERY, Self::resolve_members);
    }

    fn resolve_members(&mut self, ctx: &mut Context<Self>) {
        let Some(view) = self.view.as_ref().map(|view| view.load_full()) else { return };
        let named = || view.current_members().filter(|(_, peer)| peer.member.address.parse::<SocketAddr>().is_err());
        let unreachable = Vec::from_iter(named().filter(|(_, peer)| peer.liveness != Liveness::Alive));

        // Each round takes the next members, so that all get their turn.
        self.names.round += 1;
        let first = self.names.round * LOOKUPS_MAX % unreachable.len().max(1);
        let unreachable = unreachable.iter().cycle().skip(first).take(LOOKUPS_MAX.min(unreachable.len())).copied();

        let net = self.identity.net;
        let family = self.names.family;
        let this_node = named().filter(|(index, _)| *index == view.me);
        let lookups = Vec::from_iter(this_node.chain(unreachable).map(|(index, peer)| {
            let is_this_node = index == view.me;
            let name = peer.member.address.clone();
            async move {
                let addresses = net.resolve_for(family, &name).await.unwrap_or_default();
                Lookup { is_this_node, addresses }
            }
        }));

        ctx.spawn(join_all(lookups).into_actor(self).map(|lookups, gossip, ctx| {
            gossip.follow(lookups);
            gossip.run_effects(ctx);
            gossip.resolve_members_later(ctx);
        }));
    }

    /// Adopts this node's new address, if it has one, and announces the node where the other names point.
    fn follow(&mut self, lookups: Vec<Lookup>) {
        let old_address = self.core.address();
        let old_unreachable = std::mem::take(&mut self.names.unreachable);

        for Lookup { is_this_node, addresses } in lookups {
            if !is_this_node {
                self.names.unreachable.extend(addresses.into_iter().take(ADDRESSES_MAX));
            } else if !addresses.contains(&old_address)
                && let Some(address) = addresses.first()
            {
                tracing::info!(%address, "the advertised name has a new address");
                self.core.move_to(self.now_ms(), *address);
            }
        }

        if self.core.address() != old_address || self.names.unreachable != old_unreachable {
            self.share_addresses();
        }
        self.core.announce_at(self.names.unreachable.clone());
    }
}
