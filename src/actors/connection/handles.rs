//! Actor addresses and settings shared by connections, the admin endpoint and the node.
//!
//! [`Handles`] is part of this module because it holds the connection actors, which in turn hold it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use actix::Addr;
use tokio::sync::Notify;

use super::{ConnectionTracker, Connections, NodeServices};
use crate::actors::gossip::GossipActor;
use crate::actors::pubsub::{Broker, Waiting};
use crate::actors::repair::SyncActor;
use crate::actors::ring::RingActor;
use crate::actors::router::Router;
use crate::actors::runtime::catalog::SharedCatalog;
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::identity::Identity;
use crate::actors::runtime::settings::RuntimeSettings;
use crate::actors::runtime::view::SharedView;
use crate::actors::store::shards::Local;
use crate::base::level::Level;
use crate::disk::Disk;

/// Settings that connections need.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Maximum value size in bytes.
    pub value_bytes_max: usize,
    /// Maximum number of client connections.
    pub connections_max: usize,
    /// Default consistency level.
    pub consistency: Level,
    /// The Unix socket, if there is one.
    pub unix: Option<PathBuf>,
    /// The port clients use.
    pub port: u16,
    /// Memcached settings, if that port is enabled.
    pub memcached: Option<MemcachedSettings>,
}

/// Settings for memcached connections.
#[derive(Debug, Clone, Copy)]
pub struct MemcachedSettings {
    /// The listening address.
    pub address: SocketAddr,
    /// Maximum item size in bytes, as memcached measures it.
    pub item_bytes_max: usize,
}

/// Handles to all actors and shared state of a node.
#[derive(Clone)]
pub struct Handles {
    /// The node's identity and credentials.
    pub identity: Identity,
    /// Settings fixed at startup.
    pub settings: Arc<Settings>,
    /// Settings that can change at runtime.
    pub live: Arc<RuntimeSettings>,
    /// The node's clock.
    pub clock: Clock,
    /// The current cluster view.
    pub view: SharedView,
    /// Stores and replication senders.
    pub local: Local,
    /// Routers, by data arbiter and then by I/O arbiter.
    pub routers: Vec<Addr<Router>>,
    /// Connections, in the same order; set once, when they have started.
    pub connections: Arc<OnceLock<Vec<Addr<Connections>>>>,
    /// The ring actor.
    pub ring: Addr<RingActor>,
    /// The failure detector.
    pub gossip: Addr<GossipActor>,
    /// The anti-entropy repair actor.
    pub sync: Addr<SyncActor>,
    /// The pub/sub broker.
    pub hub: Addr<Broker>,
    /// Bytes of messages that wait for subscribers.
    pub waiting: Waiting,
    /// Notified when this node has left the cluster and can exit, or must stop for a reason that its `Node` gives.
    pub departed: Arc<Notify>,
    /// Node-wide connection counts and limits.
    pub census: Arc<ConnectionTracker>,
    /// The log writer, if persistence is enabled.
    pub disk: Option<Disk>,
}

impl Handles {
    /// The node's shared services. They are not a field, because this released struct cannot gain one.
    #[inline]
    pub(crate) fn services(&self) -> &Arc<NodeServices> {
        &self.census.services
    }

    /// This node's users and function libraries. It is not a field, because this released struct cannot gain one.
    pub(crate) fn catalog(&self) -> &SharedCatalog {
        &self.live.catalog
    }

    /// The connection actors of all arbiters.
    pub(crate) fn connection_actors(&self) -> &[Addr<Connections>] {
        self.connections.get().map_or(&[], Vec::as_slice)
    }
}
