//! Actor addresses and settings shared by connections, the admin endpoint and the node.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use actix::Addr;
use tokio::sync::Notify;

use crate::base::counters::Counter;
use crate::base::level::Level;
use crate::base::slot::Partition;
use crate::disk::Disk;
use crate::protocol::resp::control::{ClientKind, KillFilter};
use crate::protocol::resp::encode::ReplyBuf;

use super::clock::Clock;
use super::connection::{Census, Connections, KillClients, ListClients, Note, Outside};
use super::gossip::GossipActor;
use super::identity::Identity;
use super::live::Live;
use super::local::{Gone, Local};
use super::pubsub::{Hub, Waiting};
use super::report::{self, Report};
use super::ring::RingActor;
use super::router::{Router, SharedView};
use super::sync::SyncActor;
use super::views;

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
    pub live: Arc<Live>,
    /// The node's clock.
    pub clock: Clock,
    /// The current cluster view.
    pub view: SharedView,
    /// Stores and replication senders.
    pub local: Local,
    /// Routers, by data arbiter.
    pub routers: Vec<Addr<Router>>,
    /// Connections, by data arbiter; set once, when they have started.
    pub connections: Arc<OnceLock<Vec<Addr<Connections>>>>,
    /// The ring actor.
    pub ring: Addr<RingActor>,
    /// The failure detector.
    pub gossip: Addr<GossipActor>,
    /// The anti-entropy repair actor.
    pub sync: Addr<SyncActor>,
    /// The pub/sub broker.
    pub hub: Addr<Hub>,
    /// Bytes of messages that wait for subscribers.
    pub waiting: Waiting,
    /// Notified when this node has left the cluster and can exit.
    pub departed: Arc<Notify>,
    /// Node-wide connection counts and limits.
    pub census: Arc<Census>,
    /// The log writer, if persistence is enabled.
    pub disk: Option<Disk>,
}

impl Handles {
    /// Collects statistics from all actors, waiting about a second at most.
    pub async fn report(&self) -> Report {
        Report::gather(self).await
    }

    /// Returns the ID and `CLIENT LIST` line of each client, optionally of one kind. Skips arbiters that time out.
    pub async fn clients(&self, kind: Option<ClientKind>) -> Vec<(u64, String)> {
        let connections = self.connections.get().map_or(&[][..], Vec::as_slice);
        report::ask(connections, || ListClients(kind)).await.into_iter().flatten().collect()
    }

    /// Disconnects the matching clients, except the one with ID `but`. Returns their number.
    pub async fn kill_clients(&self, filter: &KillFilter, but: u64) -> u64 {
        let connections = self.connections.get().map_or(&[][..], Vec::as_slice);
        report::ask(connections, || KillClients(filter.clone(), but)).await.into_iter().sum()
    }

    /// Runs an HTTP key request on the data arbiter for `key` and returns its single reply.
    ///
    /// # Errors
    /// Returns [`Gone`] if the arbiter has stopped. The outcome is then unknown.
    pub async fn ask(&self, key: &[u8], request: Outside) -> Result<ReplyBuf, Gone> {
        let door = self.connections.get().and_then(|doors| doors.get(self.local.shard_of(Partition::of(key))));
        Ok(door.ok_or(Gone)?.send(request).await?)
    }

    /// Increments a counter from outside the actors.
    pub fn note(&self, counter: Counter) {
        if let Some(door) = self.connections.get().and_then(|doors| doors.first()) {
            door.do_send(Note(counter));
        }
    }

    /// Serves an admin page (a path) or action (`POST` and a path). Returns the HTTP status and JSON body.
    pub async fn admin(&self, request: &[u8]) -> (u16, String) {
        views::answer(self, request).await
    }
}
