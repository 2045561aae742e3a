//! Decides when a replica may read without a round trip of its own: the leader under a lease, and a follower once it
//! has reached a read index. See ADR 0051.
//!
//! A follower grants a lease by promising not to vote. The leader counts from before its request, on its lease clock.
//! The follower counts ticks, which can be delayed but never come early, so its promise outlasts the lease.

use raft::StateRole;

use super::{ELECTION_TICKS, Replica, TICK};
use crate::base::id::NodeId;
use crate::base::vec_map::VecMap;
use crate::protocol::keyspace::ReplicaId;
use crate::protocol::strong::call::ReadIndex;
use crate::protocol::strong::log::Members;
use crate::protocol::strong::message::{Body, LeaseId};

const LEASE_US: u64 = 200_000;
const RENEW_AFTER_US: u64 = LEASE_US / 4;
/// At least 300 ms, because the first tick may come at once. It ends before any election timeout does.
const PROMISE_TICKS: u64 = 7;

const _: () = assert!((PROMISE_TICKS - 1) * TICK.as_micros() as u64 > LEASE_US, "a promise must outlast its lease");
const _: () = assert!(PROMISE_TICKS < ELECTION_TICKS, "a promise must not delay an election");

#[derive(Default)]
pub(super) struct Leases {
    /// This replica's latest request, and the latest one that it has released.
    asked: LeaseId,
    released: LeaseId,
    /// The latest request that each follower has granted.
    grants: VecMap<ReplicaId, LeaseId>,
    /// The latest request that this replica has granted, and the tick at which that promise ends.
    granted: LeaseId,
    promised_until: u64,
}

impl Replica {
    /// Returns true if no other replica can have become the leader by `now_us`. Renews the lease when that is due.
    pub(crate) fn use_lease(&mut self, now_us: u64) -> bool {
        if !self.is_serving() || !self.members().outgoing.is_empty() {
            return false;
        }

        let term = self.term();
        let asked = self.leases.asked;
        if asked.term != term || now_us >= asked.asked_us + RENEW_AFTER_US {
            self.leases.asked = LeaseId { term, asked_us: now_us };
            debug_assert!(self.leases.asked > self.leases.released, "a new lease must follow the released one");
            self.broadcast(&Body::LeaseRequest(self.leases.asked));
        }

        let lease_us = if injected_bug!(ExtraBug::LongLease) { 50 * LEASE_US } else { LEASE_US };
        let is_valid = |id: &LeaseId| id.term == term && *id > self.leases.released && now_us < id.asked_us + lease_us;
        let voters = &self.members().voters;
        let grants = voters.iter().filter(|voter| self.leases.grants.get(voter).is_some_and(is_valid)).count();
        // The leader itself completes the majority.
        grants >= voters.len() / 2
    }

    /// Returns true if this replica serves, and its data has no uncommitted change.
    pub(crate) fn has_only_committed(&self) -> bool {
        // The state machine has yet to apply `updates`. Rewound data lacks entries that this leader has proposed.
        self.is_serving() && self.executed() == self.applied().index && self.updates.is_empty() && !self.is_rewound()
    }

    /// Returns true if this replica and one follower are a majority. They then confirm that follower's reads by being
    /// in the same term after the reads have arrived.
    pub(crate) fn is_majority_with(&self, follower: ReplicaId) -> bool {
        let Members { voters, outgoing, .. } = self.members();
        outgoing.is_empty() && voters.len() <= 3 && voters.contains(&follower) && voters.contains(&self.id())
    }

    /// Starts a handover. The followers may vote at once, because the lease ends first.
    pub(super) fn transfer_leadership(&mut self, successor: ReplicaId) {
        if self.leases.asked.term == self.term() {
            self.leases.released = self.leases.asked;
            self.broadcast(&Body::LeaseRelease(self.leases.released));
        }
        self.node.transfer_leader(successor);
    }

    pub(super) fn grant_lease(&mut self, node: NodeId, from: ReplicaId, id: LeaseId) {
        let raft = &self.node.raft;
        let follows_sender = raft.state == StateRole::Follower && raft.term == id.term && raft.leader_id == from;
        // `must_copy` means that only the leader's snapshot can bring this replica up to date.
        if follows_sender && !self.must_copy() {
            self.leases.granted = self.leases.granted.max(id);
            self.leases.promised_until = self.ticks + PROMISE_TICKS;
            self.send(node, Body::LeaseGrant(id));
        }
    }

    pub(super) fn receive_grant(&mut self, from: ReplicaId, id: LeaseId) {
        if id <= self.leases.asked {
            self.leases.grants.retain(|_, earlier| earlier.term >= id.term);
            let latest = self.leases.grants.entry(from).or_insert_with(|| id);
            *latest = id.max(*latest);
        }
    }

    pub(super) fn end_promise(&mut self, released: LeaseId) {
        if self.leases.granted <= released {
            self.leases.promised_until = 0;
        }
    }

    /// Returns true while the replica must neither vote nor start an election. It may have promised before it was
    /// loaded.
    pub(super) fn has_promised(&self) -> bool {
        self.ticks < self.leases.promised_until.max(PROMISE_TICKS)
    }

    /// The leader to ask for a read index, if this replica is a follower whose data may answer reads.
    pub(crate) fn leader_for_reads(&self) -> Option<&NodeId> {
        let is_voter = self.node.raft.state == StateRole::Follower && self.members().is_voter(self.id());
        if is_voter && !self.must_copy() { self.leader() } else { None }
    }

    /// Returns true if the group's writes wait until this replica has its data back from a slow read.
    pub(crate) fn holds_up_writes(&self) -> bool {
        let is_down = |id| self.members().nodes.get(id).is_some_and(|node| !self.placement.is_alive(node));
        let voters = &self.members().voters;
        let voters_down = voters.iter().filter(|id| is_down(*id)).count();
        let others_up = voters.len().saturating_sub(1 + voters_down);
        let is_needed_for_majority = 2 * others_up <= voters.len();
        self.is_leader() || (self.is_backlogged() && is_needed_for_majority)
    }

    /// Commits up to a read index, if the log has that entry. The leader would say so only with its next message.
    pub(crate) fn commit_to(&mut self, ReadIndex { term, index, .. }: ReadIndex) {
        if term == self.term() && self.leader_for_reads().is_some() {
            self.node.raft.raft_log.maybe_commit(index, term);
        }
    }

    /// Returns true if the data, once it has taken its updates, has this entry and none that is uncommitted.
    pub(crate) fn has_reached(&self, index: u64) -> bool {
        let applied = self.applied().index;
        (applied >= index || injected_bug!(ExtraBug::EarlyRead))
            && self.executed() == applied
            && self.updates.is_empty()
    }
}
