//! The Sentinel state that a node's threads share.

use std::net::SocketAddr;
use std::sync::{Mutex, OnceLock};

use arc_swap::ArcSwapOption;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::base::mutex::lock;
use crate::cluster::sentinel::Statuses;
use crate::cluster::view::View;
use crate::commands::sentinel::topology::Topology;
use crate::commands::session::role::Role;
use crate::config::Sentinel;

/// The settings of a bound Sentinel port.
#[derive(Debug)]
pub(crate) struct SentinelPort {
    pub(crate) config: Sentinel,
    pub(crate) address: SocketAddr,
    pub(crate) failure_timeout_ms: u64,
}

/// A node without a Sentinel port has this state too, because it can be named as the master.
#[derive(Debug, Default)]
pub(crate) struct SentinelState {
    pub(crate) port: OnceLock<SentinelPort>,
    pub(crate) replica_address: OnceLock<SocketAddr>,
    /// Notified when a member asks for this node's status.
    pub(crate) asked: Notify,
    pub(in crate::actors::connection) statuses: Mutex<Statuses>,
    /// When `confirm_master` last began. Locked while it runs.
    pub(in crate::actors::connection) confirmed_at: tokio::sync::Mutex<Option<Instant>>,
    /// Always set by the time that the port accepts connections.
    pub(in crate::actors::connection) topology: ArcSwapOption<Topology>,
}

impl SentinelState {
    /// The role of the main port.
    pub(in crate::actors::connection) fn master_role(&self, view: &View) -> Role {
        lock(&self.statuses).master_role(view)
    }
}
