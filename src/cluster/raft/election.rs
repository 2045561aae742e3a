//! Decides when a replica starts an election, and in which term.

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::{ELECTION_TICKS, Replica};
use crate::protocol::keyspace::ReplicaId;
use crate::protocol::strong::message::Body;

/// The largest multiple of the election timeout.
const BACKOFF_MAX: u64 = 8;
/// A sole voter waits this long after a restart. If its disk is an older copy, the later voters find it meanwhile.
const DISCOVERY_TICKS: u64 = 20;
/// How long a voter's sync may delay the next election.
const VOTE_SYNC_TICKS_MAX: u64 = 400;
const SKIPPED_TERMS_MAX: u64 = 1 << 14;

#[derive(Default)]
pub(super) struct Election {
    /// The terms that the first election after a restart skips, unless a leader has been heard by then. Restored disks
    /// would otherwise repeat a term, and Raft takes entries with equal terms and indexes to be equal.
    skipped_terms: Option<u64>,
    /// The terms that have begun since that of the last entry.
    pub(super) terms_without_entry: u64,
    /// The votes that have arrived before this replica's own is on disk.
    early_votes: Vec<Message>,
    /// The latest term in which this replica was a candidate, and its votes then.
    votes_term: u64,
    votes: Vec<ReplicaId>,
    /// How long this replica's vote has waited for the disk.
    vote_sync_ticks: u64,
}

impl Election {
    pub(super) fn new(restart_draw: Option<u64>) -> Self {
        Self { skipped_terms: restart_draw.map(|draw| draw % SKIPPED_TERMS_MAX), ..Self::default() }
    }

    pub(super) fn forget_restart(&mut self) {
        self.skipped_terms = None;
    }

    pub(super) fn votes_in(&self, term: u64) -> &[ReplicaId] {
        if self.votes_term == term { &self.votes } else { &[] }
    }
}

impl Replica {
    pub(super) fn is_only_voter(&self) -> bool {
        self.members().voters == [self.id()] && self.members().outgoing.is_empty()
    }

    pub(super) fn lead_if_only_voter(&mut self) {
        let may_start = self.election.skipped_terms.is_none() || self.ticks >= DISCOVERY_TICKS;
        let is_follower = self.node.raft.state == StateRole::Follower;
        if self.is_only_voter() && is_follower && may_start && self.doubt().is_none() && !self.is_fenced() {
            let skipped = self.election.skipped_terms.take().unwrap_or(0);
            self.node.raft.become_follower(self.term() + skipped, raft::INVALID_ID);
            // A campaign that waits for a membership change is repeated on the next tick.
            let _ = self.node.campaign();
        }
    }

    /// Call this when the term has changed.
    pub(super) fn skip_terms_if_restarted(&mut self) {
        let raft = &mut self.node.raft;
        if raft.state != StateRole::Candidate {
            return;
        }
        let Some(skipped) = self.election.skipped_terms.take() else { return };

        // The library has already queued the vote requests, with the term before the skip.
        raft.term += skipped;
        let term = raft.term;
        for message in &mut raft.msgs {
            if message.msg_type == MessageType::MsgRequestVote {
                message.term = term;
            }
        }
    }

    pub(super) fn tick_election(&mut self) {
        if self.node.raft.raft_log.last_term() == self.term() {
            self.election.terms_without_entry = 0;
        }

        // No timeout starts an election if the replica's data is in doubt, if `lead_if_only_voter` starts it instead,
        // or while the replica has promised not to vote during the leader's lease.
        let may_time_out = self.doubt().is_none() && !self.is_only_voter() && !self.has_promised();
        // The library requires a timeout below `max_election_tick`, which is `usize::MAX`.
        let timeout = if may_time_out { self.election_timeout_ticks() } else { usize::MAX - 1 };
        self.node.raft.set_randomized_election_timeout(timeout);

        if self.writes.is_empty() {
            self.lead_if_only_voter();
        }
        self.announce_syncing_vote();
    }

    fn election_timeout_ticks(&self) -> usize {
        // Distinct timeouts avoid split votes, and keep the library's own randomness out of the simulator.
        let nodes = &self.members().nodes;
        let mut rank = nodes.range(..self.id()).count();
        if self.is_stopping {
            rank += nodes.len();
        }

        // Repeated elections wait longer, because slow disks can delay every vote beyond the timeout.
        let backoff = self.election.terms_without_entry.saturating_sub(1).clamp(1, BACKOFF_MAX);
        backoff as usize * (ELECTION_TICKS as usize + 2 * (rank + 1))
    }

    /// Keeps the candidate from starting another election while this replica's vote waits for the disk.
    fn announce_syncing_vote(&mut self) {
        let is_vote = |message: &&Message| message.msg_type == MessageType::MsgRequestVoteResponse && !message.reject;
        let Some(&Message { to: candidate, term, .. }) = self.writes.messages().filter(is_vote).last() else {
            self.election.vote_sync_ticks = 0;
            return;
        };

        self.election.vote_sync_ticks += 1;
        if self.election.vote_sync_ticks <= VOTE_SYNC_TICKS_MAX
            && let Some(node) = self.node_of(candidate).cloned()
        {
            self.send(node, Body::VoteSyncing { term });
        }
    }

    pub(super) fn await_vote(&mut self, term: u64) {
        if self.node.raft.state == StateRole::Candidate && term == self.term() {
            self.node.raft.election_elapsed = 0;
        }
    }

    /// Takes a response of the current term. A vote that arrives after the election is won is still recorded, because
    /// the leader lists its supporters in its reports (`trust.rs`).
    pub(super) fn receive_vote(&mut self, response: Message) {
        debug_assert_eq!(response.term, self.term(), "a vote counts only in its term");

        let Election { votes_term, votes, .. } = &mut self.election;
        if *votes_term != response.term {
            *votes_term = response.term;
            votes.clear();
        }
        if !response.reject && !votes.contains(&response.from) {
            votes.push(response.from);
        }

        self.election.early_votes.retain(|earlier| earlier.from != response.from);
        self.election.early_votes.push(response);
        self.count_early_votes();
    }

    /// Passes the received votes to the library, once this replica's own term and vote are on disk.
    pub(super) fn count_early_votes(&mut self) {
        if !self.writes.awaits_sync() {
            for vote in std::mem::take(&mut self.election.early_votes) {
                let _ = self.node.step(vote);
            }
        }
    }
}
