//! Node-wide connection counts and limits. Clients and peers have separate pools, so neither can exhaust the other's.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::Semaphore;

use super::flow::drain::Drain;
use super::flow::pause::PauseState;
use super::flow::reply_budget::ReplyBudget;
use super::push::monitor::Monitors;
use super::push::tracking::Tracking;
use super::redis::recent_changes::RecentChanges;
use super::redis::script_cache::ScriptCache;
use super::redis::waiters::BlockedClients;
use super::sentinel::SentinelState;
use crate::access::denial_log::DenialLog;
use crate::access::runtime_users::RuntimeUsers;
use crate::actors::runtime::blob_state::BlobState;
use crate::actors::runtime::ending::Ending;
use crate::actors::runtime::other_cluster::OtherCluster;
use crate::actors::runtime::rates::NodeRates;
use crate::actors::runtime::samples::Samples;
use crate::base::limits::{PEER_CONNECTIONS_MAX, UNDECIDED_CONNECTIONS_MAX, WATCHES_MAX};
use crate::base::memory::NodeMemory;

/// Each export is a process that reads the whole cluster.
const EXPORTS_MAX: usize = 2;

/// The role of the remote end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Not identified yet.
    Undecided,
    /// A client.
    Client,
    /// A node of this cluster.
    Peer,
}

/// Connection state shared by all arbiters. The counts change only when a connection opens, is identified or closes.
#[derive(Debug)]
pub struct ConnectionTracker {
    pools: [Pool; 3],
    next_id: AtomicU64,
    flushes: AtomicU64,
    /// Number of failed `accept` calls.
    pub accepts_failed: AtomicU64,
    /// Set once the node stops: requests are refused from then on.
    pub stopping: AtomicBool,
    /// The steps of a graceful stop that precede `stopping`.
    pub(crate) drain: Drain,
    /// This node's Raft replicas.
    pub(crate) groups: std::sync::OnceLock<Arc<crate::actors::strong::Groups>>,
    pub(crate) blobs: std::sync::OnceLock<Arc<BlobState>>,
    pub(crate) paths: std::sync::OnceLock<actix::Addr<crate::actors::paths::Paths>>,
    pub(crate) sentinel: SentinelState,
    /// Set before `Handles::departed` is notified, unless the node has left its cluster.
    pub(crate) ending: std::sync::OnceLock<Ending>,
    pub(crate) other_clusters: std::sync::Mutex<Vec<OtherCluster>>,
    /// Whether the other members have confirmed that they can use this node.
    pub(crate) is_usable: AtomicBool,
    /// Whether a client has asked for the slots.
    pub(super) was_probed: AtomicBool,
    /// Replies that clients have not read yet.
    pub(crate) replies: Arc<ReplyBudget>,
    pub(crate) rates: NodeRates,
    pub(crate) samples: Samples,
    /// A permit per watch stream.
    pub(crate) watches: Arc<Semaphore>,
    /// A permit per RDB file that is being sent.
    pub(super) exports: Semaphore,
    /// The client pause state.
    pub(super) pause_state: PauseState,
    pub(super) scripts: ScriptCache,
    pub(crate) library_changes: RecentChanges,
    /// Held while a function library loads.
    pub(super) library_loading: Arc<tokio::sync::Mutex<()>>,
    pub(super) blocked: BlockedClients,
    pub(super) users: Arc<RuntimeUsers>,
    pub(super) denials: Mutex<DenialLog>,
    pub(super) tracking: Tracking,
    pub(super) monitors: Monitors,
    tickets: AtomicU64,
}

#[derive(Debug)]
struct Pool {
    taken: AtomicUsize,
    max: usize,
}

impl ConnectionTracker {
    /// Creates a tracker that allows up to `clients_max` clients.
    pub fn new(clients_max: usize) -> Self {
        let pools = [UNDECIDED_CONNECTIONS_MAX, clients_max, PEER_CONNECTIONS_MAX]
            .map(|max| Pool { taken: AtomicUsize::new(0), max });
        let (next_id, accepts_failed) = (AtomicU64::new(0), AtomicU64::new(0));
        let flushes = AtomicU64::new(0);
        Self {
            pools,
            next_id,
            flushes,
            accepts_failed,
            stopping: AtomicBool::new(false),
            drain: Drain::default(),
            groups: Default::default(),
            blobs: Default::default(),
            paths: Default::default(),
            sentinel: SentinelState::default(),
            ending: std::sync::OnceLock::new(),
            other_clusters: std::sync::Mutex::default(),
            is_usable: AtomicBool::new(false),
            was_probed: AtomicBool::new(false),
            replies: Arc::default(),
            rates: NodeRates::default(),
            samples: Samples::default(),
            watches: Arc::new(Semaphore::new(WATCHES_MAX)),
            exports: Semaphore::new(EXPORTS_MAX),
            pause_state: PauseState::default(),
            scripts: ScriptCache::default(),
            library_changes: RecentChanges::default(),
            library_loading: Arc::default(),
            blocked: BlockedClients::default(),
            users: Arc::default(),
            denials: Mutex::default(),
            tracking: Tracking::default(),
            monitors: Monitors::default(),
            tickets: AtomicU64::new(0),
        }
    }

    /// Scales the bound on unread replies with the memory limit.
    pub(crate) fn within(self, memory: Arc<NodeMemory>) -> Self {
        Self { replies: Arc::new(ReplyBudget::within(memory)), ..self }
    }

    /// Counts a client connection until the result is dropped. Returns `None` at the limit.
    pub(crate) fn admit_client(self: Arc<Self>) -> Option<impl Sized> {
        ConnectionPermit::acquire(self).filter(|permit| permit.set_role(Role::Client))
    }

    /// Allocates a sequence number for a blocked command.
    pub(super) fn next_ticket(&self) -> u64 {
        self.tickets.fetch_add(1, Ordering::Relaxed)
    }

    /// Allocates a connection ID.
    pub(super) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Allocates a sequence number for a memcached `flush_all`.
    pub(super) fn next_flush(&self) -> u64 {
        self.flushes.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns true if `number` identifies the most recent `flush_all`.
    pub(super) fn is_last_flush(&self, number: u64) -> bool {
        self.flushes.load(Ordering::Relaxed) == number
    }

    fn acquire(&self, role: Role) -> bool {
        let Pool { taken, max } = &self.pools[role as usize];
        let has_capacity = taken.fetch_add(1, Ordering::Relaxed) < *max;
        if !has_capacity {
            self.release(role);
        }
        has_capacity
    }

    fn release(&self, role: Role) {
        self.pools[role as usize].taken.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A permit for one connection. Released when dropped.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    tracker: Arc<ConnectionTracker>,
    role: Cell<Role>,
}

impl ConnectionPermit {
    /// Acquires a permit from the pool of unidentified connections, or else from the client pool. Returns `None` if
    /// both are full.
    pub(super) fn acquire(tracker: Arc<ConnectionTracker>) -> Option<Self> {
        let role = [Role::Undecided, Role::Client].into_iter().find(|role| tracker.acquire(*role))?;
        Some(Self { tracker, role: Cell::new(role) })
    }

    /// Returns the connection's current role.
    pub(super) fn role(&self) -> Role {
        self.role.get()
    }

    /// Moves the permit to the pool for `role`. Returns false and changes nothing if that pool is full.
    pub(super) fn set_role(&self, role: Role) -> bool {
        if self.role.get() == role {
            return true;
        }
        let has_capacity = self.tracker.acquire(role);
        if has_capacity {
            self.tracker.release(self.role.replace(role));
        }
        has_capacity
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.tracker.release(self.role.get());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arrive(tracker: &Arc<ConnectionTracker>) -> ConnectionPermit {
        ConnectionPermit::acquire(tracker.clone()).unwrap()
    }

    #[test]
    fn clients_and_peers_have_separate_limits() {
        let tracker = Arc::new(ConnectionTracker::new(1));
        let peers: Vec<ConnectionPermit> = (0..3).map(|_| arrive(&tracker)).collect();
        assert!(peers.iter().all(|peer| peer.set_role(Role::Peer)));
        let (client, late) = (arrive(&tracker), arrive(&tracker));
        assert!(client.set_role(Role::Client) && !late.set_role(Role::Client));
        assert!(late.set_role(Role::Peer), "a peer is accepted when the client pool is full");
        drop(client);
        let next = arrive(&tracker);
        assert!(next.set_role(Role::Client) && next.set_role(Role::Client));
        assert_eq!((next.role(), late.role()), (Role::Client, Role::Peer));
    }

    #[test]
    fn excess_unidentified_connections_count_as_clients() {
        let tracker = Arc::new(ConnectionTracker::new(1));
        let silent: Vec<ConnectionPermit> = (0..UNDECIDED_CONNECTIONS_MAX).map(|_| arrive(&tracker)).collect();
        assert!(silent.iter().all(|permit| permit.role() == Role::Undecided));
        assert_eq!(arrive(&tracker).role(), Role::Client);
        let client = arrive(&tracker);
        assert!(ConnectionPermit::acquire(tracker.clone()).is_none());
        assert!(client.set_role(Role::Peer) && arrive(&tracker).role() == Role::Client);
    }
}
