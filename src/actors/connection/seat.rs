//! Node-wide connection counts and limits. Clients and peers have separate pools, so neither can exhaust the other's.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use super::drain::Drain;
use super::pause::Pausing;
use super::reply_budget::ReplyBudget;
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
pub struct Census {
    seats: [Seats; 3],
    next_id: AtomicU64,
    flushes: AtomicU64,
    /// Number of failed `accept` calls.
    pub accepts_failed: AtomicU64,
    /// Set once the node stops: requests are refused from then on.
    pub stopping: AtomicBool,
    /// The steps of a graceful stop that precede `stopping`.
    pub(crate) drain: Drain,
    /// Replies that clients have not read yet.
    pub(crate) replies: Arc<ReplyBudget>,
    /// The client pause state.
    pub(super) pausing: Pausing,
}

#[derive(Debug)]
struct Seats {
    taken: AtomicUsize,
    max: usize,
}

impl Census {
    /// Creates a tracker that allows up to `clients_max` clients.
    pub fn new(clients_max: usize) -> Self {
        let seats = [UNDECIDED_CONNECTIONS_MAX, clients_max, PEER_CONNECTIONS_MAX]
            .map(|max| Seats { taken: AtomicUsize::new(0), max });
        let (next_id, accepts_failed) = (AtomicU64::new(0), AtomicU64::new(0));
        let flushes = AtomicU64::new(0);
        Self {
            seats,
            next_id,
            flushes,
            accepts_failed,
            stopping: AtomicBool::new(false),
            drain: Drain::default(),
            replies: Arc::default(),
            pausing: Pausing::default(),
        }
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

    fn take(&self, role: Role) -> bool {
        let Seats { taken, max } = &self.seats[role as usize];
        let room = taken.fetch_add(1, Ordering::Relaxed) < *max;
        if !room {
            self.leave(role);
        }
        room
    }

    fn leave(&self, role: Role) {
        self.seats[role as usize].taken.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A permit for one connection. Released when dropped.
#[derive(Debug)]
pub(super) struct Seat {
    census: Arc<Census>,
    role: Cell<Role>,
}

impl Seat {
    /// Acquires a permit from the pool of unidentified connections, or else from the client pool. Returns `None` if
    /// both are full.
    pub(super) fn take(census: Arc<Census>) -> Option<Self> {
        let role = [Role::Undecided, Role::Client].into_iter().find(|role| census.take(*role))?;
        Some(Self { census, role: Cell::new(role) })
    }

    /// Returns the connection's current role.
    pub(super) fn role(&self) -> Role {
        self.role.get()
    }

    /// Moves the permit to the pool for `role`. Returns false and changes nothing if that pool is full.
    pub(super) fn settle(&self, role: Role) -> bool {
        if self.role.get() == role {
            return true;
        }
        let room = self.census.take(role);
        if room {
            self.census.leave(self.role.replace(role));
        }
        room
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.census.leave(self.role.get());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arrive(census: &Arc<Census>) -> Seat {
        Seat::take(census.clone()).unwrap()
    }

    #[test]
    fn clients_and_peers_have_separate_limits() {
        let census = Arc::new(Census::new(1));
        let peers: Vec<Seat> = (0..3).map(|_| arrive(&census)).collect();
        assert!(peers.iter().all(|peer| peer.settle(Role::Peer)));
        let (client, late) = (arrive(&census), arrive(&census));
        assert!(client.settle(Role::Client) && !late.settle(Role::Client));
        assert!(late.settle(Role::Peer), "a peer is accepted when the client pool is full");
        drop(client);
        let next = arrive(&census);
        assert!(next.settle(Role::Client) && next.settle(Role::Client));
        assert_eq!((next.role(), late.role()), (Role::Client, Role::Peer));
    }

    #[test]
    fn excess_unidentified_connections_count_as_clients() {
        let census = Arc::new(Census::new(1));
        let silent: Vec<Seat> = (0..UNDECIDED_CONNECTIONS_MAX).map(|_| arrive(&census)).collect();
        assert!(silent.iter().all(|seat| seat.role() == Role::Undecided));
        assert_eq!(arrive(&census).role(), Role::Client);
        let client = arrive(&census);
        assert!(Seat::take(census.clone()).is_none());
        assert!(client.settle(Role::Peer) && arrive(&census).role() == Role::Client);
    }
}
