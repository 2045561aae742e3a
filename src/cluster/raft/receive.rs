//! Handles the messages of other replicas.
//!
//! Raft assumes that an acknowledged entry is never lost. A power failure or a restored disk can break that assumption,
//! so messages are checked for it before the library sees them.

use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::trust::Verdict;
use super::{Contact, ELECTION_TICKS, Replica, Reset};
use crate::base::id::NodeId;
use crate::protocol::keyspace::ReplicaId;
use crate::protocol::strong::log::HardState;
use crate::protocol::strong::message::{Body, Envelope};

/// A snapshot to download and then pass to [`Replica::accept_snapshot`].
#[derive(Clone, Debug)]
pub(crate) struct SnapshotOffer {
    pub(crate) node: NodeId,
    pub(crate) index: u64,
    message: Box<Message>,
}

impl SnapshotOffer {
    fn new(node: NodeId, message: Message) -> Self {
        let index = message.get_snapshot().get_metadata().index;
        Self { node, index, message: Box::new(message) }
    }

    pub(crate) fn term(&self) -> u64 {
        self.message.term
    }
}

impl Replica {
    pub(crate) fn receive(&mut self, envelope: Envelope) -> Result<Option<SnapshotOffer>, Reset> {
        if !self.check_epoch(&envelope)? {
            return Ok(None);
        }

        let Envelope { node, from, may_lead, body, .. } = envelope;
        self.note_contact(&node, from, may_lead);
        if !matches!(body, Body::Report(_)) {
            self.question_unknown_replica(&node, from);
        }

        let log = &self.node.raft.raft_log;
        match body {
            Body::Identify => self.send(node, Body::Hello),
            Body::Hello => {
                self.is_idle = false;
                self.active_at = self.ticks;
                self.compare_soon();
                // If the sender is a former member, the leader may now tell it to delete its data.
                self.release(node, from);
            }
            Body::Idle { term, commit } => {
                // Stop the timers only if the current leader says so, and this replica has all its commits. A replica
                // that is being removed keeps ticking, to ask when it may delete its data.
                let is_current = (from, term, commit) == (self.node.raft.leader_id, self.term(), log.committed);
                self.is_idle = is_current && self.is_wanted();
            }
            Body::Removed { replica, term, index } => {
                let covers_own_log = (term, index) >= (log.last_term(), log.last_index());
                if replica == self.id() && covers_own_log && !self.is_wanted() {
                    self.check_removal(node, from, term)?;
                }
            }
            Body::Report(report) => self.receive_report(node, from, *report),
            Body::VoteSyncing { term } => self.await_vote(term),
            Body::Compare { term, index } => self.request_digest(from, term, index),
            Body::Digest { index, digest } => self.receive_digest(from, index, digest),
            Body::Compared(result) => self.receive_comparison(from, result),
            Body::LeaseRequest(id) => self.grant_lease(node, from, id),
            Body::LeaseGrant(id) => self.receive_grant(from, id),
            Body::LeaseRelease(id) => self.end_promise(id),
            Body::Raft(message) => {
                if from == self.node.raft.leader_id {
                    self.replicated = message.replicated;
                }
                match message.into_message(from) {
                    Some(message) if message.to == self.id() => return Ok(self.step(node, message)),
                    _ => self.send(node, Body::Hello),
                }
            }
        }
        Ok(None)
    }

    fn note_contact(&mut self, node: &NodeId, id: ReplicaId, may_lead: bool) {
        let eligible_since = match self.contacts.get(node) {
            Some(old) if old.may_lead && self.ticks < old.heard_at + ELECTION_TICKS => old.eligible_since,
            _ => self.ticks,
        };
        self.contacts.insert(node.clone(), Contact { id, may_lead, heard_at: self.ticks, eligible_since });
    }

    /// Passes a message to the library, unless this replica must ignore it or first download its snapshot.
    fn step(&mut self, node: NodeId, mut message: Message) -> Option<SnapshotOffer> {
        use MessageType::*;

        if message.msg_type != MsgHeartbeatResponse && self.is_idle {
            self.is_idle = false;
            self.active_at = self.ticks;
        }

        if matches!(message.msg_type, MsgAppend | MsgHeartbeat | MsgSnapshot) && message.term >= self.term() {
            match self.judge_leader(&node, &message) {
                // A trusted leader supplies the current term, so no terms need to be skipped (see below).
                Verdict::Follow => self.election.forget_restart(),
                Verdict::Ignore => return None,
                Verdict::Copy => {
                    self.follow_without_log(&message);
                    let is_offer = message.msg_type == MsgSnapshot;
                    return is_offer.then(|| SnapshotOffer::new(node, message));
                }
            }
        }

        let log = &self.node.raft.raft_log;
        match message.msg_type {
            // The library itself rejects or ignores a message of an earlier term.
            _ if message.term < self.term() => {}
            // A replica that grants the leader a read lease promises not to vote or campaign until the lease ends.
            MsgTimeoutNow if !self.may_lead() || self.has_promised() => return None,
            MsgRequestPreVote | MsgRequestVote if self.abstains() || self.has_promised() => return None,
            // Votes reach the library only once this replica's own term and vote are on disk. Otherwise it could lead,
            // crash and vote again in the same term.
            MsgRequestVoteResponse if message.term == self.term() => {
                self.receive_vote(message);
                return None;
            }
            // Dropping entries applies backpressure: the leader sends them again.
            MsgAppend if self.is_backlogged() || self.limits.is_disk_exhausted => return None,
            MsgSnapshot if self.needs_snapshot(&message) => return Some(SnapshotOffer::new(node, message)),
            // The leader commits entries that this replica has acknowledged but then lost. The library would panic, so
            // make it an append that it rejects, which tells the leader to send them again.
            MsgHeartbeat if message.commit > log.last_index() => {
                message.msg_type = MsgAppend;
                message.index = message.commit;
                message.log_term = message.term;
            }
            MsgAppendResponse if message.reject => self.probe_if_entries_lost(&message),
            _ => {}
        }

        self.note_response(&message);
        let term = self.term();
        // The library refuses responses from former members.
        let _ = self.node.step(message);
        if term != self.term() {
            // The first campaign after a restart skips a random number of terms. A disk restored from an older copy
            // could otherwise repeat a term with different entries.
            self.skip_terms_if_restarted();
        }
        None
    }

    /// Returns true if the offered snapshot ends with an entry that the log lacks.
    fn needs_snapshot(&self, offer: &Message) -> bool {
        let log = &self.node.raft.raft_log;
        let snapshot = offer.get_snapshot().get_metadata();
        snapshot.index > log.committed && !log.match_term(snapshot.index, snapshot.term)
    }

    /// Forgets a follower's progress if it lacks entries that it has acknowledged, so that they are sent again.
    fn probe_if_entries_lost(&mut self, rejection: &Message) {
        if let Some(progress) = self.node.raft.mut_prs().get_mut(rejection.from)
            && rejection.reject_hint < progress.matched
            && progress.state != ProgressState::Snapshot
        {
            progress.become_probe();
            progress.matched = 0;
            progress.next_idx = rejection.reject_hint + 1;
        }
    }

    /// Remembers the first voters that respond to a write or read of this tick.
    fn note_response(&mut self, message: &Message) {
        let is_of_this_tick = match message.msg_type {
            MessageType::MsgAppendResponse => !message.reject && message.index > self.last_index_at_tick,
            MessageType::MsgHeartbeatResponse => {
                // The context is the number of the read request that the heartbeat confirms.
                let read = message.context[..].try_into().map(u64::from_le_bytes);
                read.is_ok_and(|read| read > self.reads_started_at_tick)
            }
            _ => false,
        };

        let is_missing = self.fastest.len() < self.members().voters.len() / 2 && !self.fastest.contains(&message.from);
        if is_of_this_tick && is_missing && self.members().is_voter(message.from) {
            self.fastest.push(message.from);
        }
    }

    /// Returns true if this replica leads, and has reached a majority without the node in this tick.
    pub(crate) fn is_spare(&self, node: &NodeId) -> bool {
        let members = self.members();
        self.is_serving()
            && members.outgoing.is_empty()
            && self.fastest.len() == members.voters.len() / 2
            && self.fastest.iter().all(|id| members.nodes.get(id).is_some_and(|fast| fast != node))
    }

    /// Fails with [`Reset::Install`] if the downloaded snapshot is still needed. Otherwise acknowledges it.
    pub(crate) fn accept_snapshot(&mut self, offer: SnapshotOffer) -> Result<(), Reset> {
        if !self.must_copy() {
            let _ = self.node.step(*offer.message);
            if self.node.snap().is_none() {
                return Ok(());
            }
            return Err(Reset::Install(HardState { commit: 0, ..self.hard_state() }, None));
        }
        if offer.term() != self.term() {
            return Ok(());
        }

        let state = HardState { commit: 0, ..self.hard_state() };
        // The replica may have voted in this term and lost the record. Storing a vote for the leader keeps it from
        // voting a second time.
        let vote = if state.vote == raft::INVALID_ID { offer.message.from } else { state.vote };
        Err(Reset::Install(HardState { vote, ..state }, self.set_aside_cause()))
    }
}
