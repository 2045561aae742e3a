//! Sets up how a node reaches other members and is reached by them: its address, failure detector and paths.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use actix::Addr;

use super::disk::Recovered;
use super::duplicate::Addresses;
use super::placement::{Placement, subscribe};
use super::{StartError, World, identity};
use crate::actors::connection::handles::Handles;
use crate::actors::connection::{Connections, Serve, Service};
use crate::actors::paths::{Dialer, Paths, Recipients};
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::identity::Identity;
use crate::cluster::gossip::{BadTiming, Gossip, GossipConfig};
use crate::cluster::paths::outbound_only_address;
use crate::cluster::view::View;
use crate::config::{Config, Services};
use crate::net::Net;

/// Returns the node's identity, the name that it advertises, and its gossip address.
pub(super) async fn identify(
    config: &Config,
    world: World,
    services: &Services,
    bound: SocketAddr,
    recovered: Option<&Recovered>,
) -> Result<(Identity, String, SocketAddr), StartError> {
    if services.is_outbound_only {
        let at = Addresses { advertised: "", own: [bound; 2] };
        let identity = identity::of(config, world, &at, services, recovered).await?;
        let address = outbound_only_address(&identity.node, bound.port());
        return Ok((identity, address.to_string(), address));
    }
    let (name, address) = advertised(config, world.net, bound).await?;
    let at = Addresses { advertised: &name, own: [bound, address] };
    Ok((identity::of(config, world, &at, services, recovered).await?, name, address))
}

/// Returns the advertised name and its resolved address for gossip.
async fn advertised(config: &Config, net: Net, bound: SocketAddr) -> Result<(String, SocketAddr), StartError> {
    let Some(advertise) = &config.advertise else { return Ok((bound.to_string(), bound)) };
    let name = format!("{}:{}", advertise.host, advertise.port.unwrap_or(bound.port()));
    match net.resolve_for(bound, &name).await.and_then(|found| Ok(*found.first().ok_or(io::ErrorKind::NotFound)?)) {
        Ok(address) => Ok((name, address)),
        Err(error) => Err(StartError::Advertise { name, error }),
    }
}

pub(super) fn detector(
    config: &Config,
    world: World,
    identity: &Identity,
    address: SocketAddr,
) -> Result<Gossip, BadTiming> {
    let gossip = GossipConfig {
        node: identity.node.clone(),
        address,
        incarnation: identity.incarnation,
        heartbeat_interval_ms: config.heartbeat_interval.as_millis() as u64,
        failure_timeout_ms: config.failure_timeout.as_millis() as u64,
        cluster: config.cluster_name.clone(),
        seeds: Vec::new(),
    };
    Gossip::with_round_trip(0, gossip, identity::derive_seed(world, 3), world.clock.round_trip)
}

pub(super) fn start(
    placement: &Placement,
    identity: &Identity,
    clock: Clock,
    view: Arc<View>,
    address: SocketAddr,
) -> (Addr<Paths>, Dialer) {
    let table = view.paths.clone();
    let own = identity.clone();
    let paths = placement.start(move |_| Paths::new(own, clock, view, address));
    (paths.clone(), Dialer::direct(identity.clone(), clock.round_trip).with_paths(table, paths))
}

/// Connects the paths actor to the actors that use it. It dials no member before this.
pub(super) fn connect_recipients(handles: &Handles, connections: Vec<Addr<Connections>>) {
    let Some(paths) = handles.services().paths.get() else { return };
    let serve =
        move |stream, shard: usize| connections[shard % connections.len()].do_send(Serve(stream, Service::Main));
    let bulk = handles.groups().map(|groups| &groups.bulk_links);
    let links = handles.local.replications.iter().chain(bulk).map(|links| links.clone().recipient()).collect();
    paths.do_send(Recipients { serve: Arc::new(serve), gossip: handles.gossip.clone().recipient(), links });
    subscribe(&handles.ring, paths);
}
