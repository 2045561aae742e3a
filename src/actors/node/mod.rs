//! A node's public interface. `startup` has the steps that start it, and `shutdown` those that stop it.

mod backups;
mod catalog;
mod data;
mod disk;
mod duplicate;
mod groups;
mod identity;
mod listeners;
mod network;
mod placement;
#[cfg(any(test, feature = "sim"))]
mod receiver;
mod replay;
mod scheduler;
mod sentinel;
mod settings;
mod shutdown;
mod startup;
mod time;

use std::io;
use std::net::SocketAddr;

use actix::Arbiter;
use futures_util::future::LocalBoxFuture;
use tokio::task::JoinHandle;

use self::scheduler::{NewTransport, RunningScheduler};
use crate::actors::connection::handles::Handles;
use crate::actors::runtime::auth::BadSecrets;
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::ending::Ending;
use crate::actors::scheduler::delivery::OsTransport;
use crate::cluster::gossip::BadTiming;
use crate::config::{Config, Services};
use crate::net::tls::BadTls;
use crate::net::{Net, SocketFile};

pub use super::connection::local_cli::cli_program;
pub use disk::DiskError;
pub use listeners::{Bound, bind};
#[cfg(any(test, feature = "sim"))]
pub use receiver::{Delivered, start_simulated, start_with_receiver};
pub use shutdown::Hung;

/// Why a node did not start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A listener could not be bound, a seed or stored member runs an unsupported release, or an earlier process has
    /// this node's ID.
    #[error("cannot {} {what}: {error}", if CannotJoin::caused(.error) { "join" } else { "listen on" })]
    Listen {
        /// The listener's protocol and address, or the member's address.
        what: String,
        /// The cause.
        error: io::Error,
    },
    /// The listener for memcached clients could not be bound.
    #[error("cannot listen on memcached {address}: {error}; --memcached-port takes another, 0 takes a free one")]
    ListenMemcached {
        /// The requested address.
        address: SocketAddr,
        /// The cause.
        error: io::Error,
    },
    /// The advertised host has no address.
    #[error("cannot resolve the advertised address `{name}`: {error}")]
    Advertise {
        /// The advertised host and port.
        name: String,
        /// The cause.
        error: io::Error,
    },
    /// The failure detector's timing settings are invalid.
    #[error(transparent)]
    Timing(#[from] BadTiming),
    /// The data directory is unusable.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A password or cluster key is invalid.
    #[error(transparent)]
    Secrets(#[from] BadSecrets),
    /// A certificate is invalid.
    #[error(transparent)]
    Tls(#[from] BadTls),
}

/// The cause in [`StartError::Listen`], because that released enum cannot gain a variant.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct CannotJoin(String);

impl CannotJoin {
    fn caused(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Self>())
    }
}

/// The environment of a node, real or simulated.
#[derive(Clone, Copy, Debug)]
pub struct World {
    /// The network.
    pub net: Net,
    /// The clock.
    pub clock: Clock,
    /// The seed for random choices.
    pub seed: u64,
    /// Outbox capacity: `OUTBOX_BYTES_MAX`, or less to test overflow.
    pub outbox_bytes_max: usize,
    /// Enables periodic anti-entropy rounds. Tests disable them to check that every missed write is tracked.
    pub rounds: bool,
    /// Gives each data arbiter and gossip its own thread. A simulated host has only one thread.
    pub threads: bool,
}

/// A running node.
pub struct Node {
    /// Handles to the node's actors.
    pub handles: Handles,
    /// The listening address for clients and peers.
    pub address: SocketAddr,
    arbiters: Vec<Arbiter>,
    scheduler: RunningScheduler,
    blob_task: JoinHandle<()>,
    /// The tasks that own the listeners.
    acceptors: Vec<JoinHandle<()>>,
    unix: Option<SocketFile>,
}

impl Node {
    /// Returns true if [`Handles::departed`] asks for the node to be stopped and started again, with the same settings.
    pub fn must_restart(&self) -> bool {
        matches!(self.handles.services().ending.get(), Some(Ending::Restart | Ending::Join(_)))
    }

    /// The reason, if [`Handles::departed`] asks for the node to be stopped because an earlier process has its ID.
    pub fn refusal(&self) -> Option<String> {
        let Some(Ending::Yield(address)) = self.handles.services().ending.get() else { return None };
        Some(match &self.handles.live.data_dir {
            Some(path) => format!("data-dir {}: {}", path.display(), duplicate::copy_refusal(address)),
            None => duplicate::in_use(address),
        })
    }

    /// The listening address for Sentinel clients, if there is one.
    pub fn sentinel_address(&self) -> Option<SocketAddr> {
        self.handles.services().sentinel.port.get().map(|port| port.address)
    }

    /// The listening address that reports the role of a replica, if there is one.
    pub fn replica_address(&self) -> Option<SocketAddr> {
        self.handles.services().sentinel.replica_address.get().copied()
    }
}

/// Runs `program` on this thread inside an actix system, which a node requires.
pub fn block_on<F: Future>(program: F) -> F::Output {
    actix_rt::System::new().block_on(program)
}

/// Starts a node on bound sockets. `admin_port`, if any, is advertised to other members.
///
/// # Errors
/// Returns [`StartError`] and leaves nothing running.
pub async fn start(bound: Bound, config: &Config, world: World, admin_port: Option<u16>) -> Result<Node, StartError> {
    start_with(bound, config, world, admin_port, Services::default()).await
}

/// Like [`start`], with the addresses and commands that routes may use. The caller serves HTTP and gRPC.
///
/// # Errors
/// Returns [`StartError`] and leaves nothing running.
pub async fn start_with(
    bound: Bound,
    config: &Config,
    world: World,
    admin_port: Option<u16>,
    services: Services,
) -> Result<Node, StartError> {
    let transport = Box::new(|handles| Box::new(OsTransport::new(handles)) as _);
    start_boxed(bound, config, world, admin_port, services, transport).await
}

/// Hides the future's type. Otherwise each program that starts a node would compile it again, with all actors.
#[inline(never)]
fn start_boxed(
    bound: Bound,
    config: &Config,
    world: World,
    admin_port: Option<u16>,
    services: Services,
    transport: NewTransport,
) -> LocalBoxFuture<'_, Result<Node, StartError>> {
    Box::pin(startup::start(bound, config, world, admin_port, services, transport))
}
