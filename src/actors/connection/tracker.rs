//! Node-wide connection counts and limits. Clients and peers have separate pools, so neither can exhaust the other's.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use super::NodeServices;
use crate::base::limits::{PEER_CONNECTIONS_MAX, UNDECIDED_CONNECTIONS_MAX};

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
    /// Number of failed `accept` calls.
    pub accepts_failed: AtomicU64,
    /// Set once the node stops: requests are refused from then on.
    pub stopping: AtomicBool,
    /// Only for `Handles::services`. `Handles` is released and cannot gain a field.
    pub(super) services: Arc<NodeServices>,
}

#[derive(Debug)]
struct Pool {
    taken: AtomicUsize,
    max: usize,
}

impl ConnectionTracker {
    /// Creates a tracker that allows up to `clients_max` clients.
    pub fn new(clients_max: usize) -> Self {
        Self::with_services(clients_max, NodeServices::default())
    }

    pub(crate) fn with_services(clients_max: usize, services: NodeServices) -> Self {
        let pools = [UNDECIDED_CONNECTIONS_MAX, clients_max, PEER_CONNECTIONS_MAX]
            .map(|max| Pool { taken: AtomicUsize::new(0), max });
        let next_id = AtomicU64::new(0);
        let accepts_failed = AtomicU64::new(0);
        Self { pools, next_id, accepts_failed, stopping: AtomicBool::new(false), services: Arc::new(services) }
    }

    /// Counts a client connection until the result is dropped. Returns `None` at the limit.
    pub(crate) fn admit_client(self: Arc<Self>) -> Option<impl Sized> {
        ConnectionPermit::acquire(self).filter(|permit| permit.set_role(Role::Client))
    }

    /// Allocates a connection ID.
    pub(super) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed) + 1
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
        let client = arrive(&tracker);
        let late = arrive(&tracker);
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
