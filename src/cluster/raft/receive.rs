//! Handles the messages of other replicas.
//!
//! Raft assumes that an acknowledged entry is never lost. A power failure or a restored disk can break that assumption,
//! so messages are checked for it before the library sees them.

use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::trust::Verdict;
use super::{Contact, ELECTION_TICKS, Replica, Reset};
use crate::base::id::NodeId;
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
        let recent = self.contacts.get(&node).filter(|old| old.may_lead && self.ticks < old.last + ELECTION_TICKS);
        let since = recent.map_or(self.ticks, |old| old.since);
        self.contacts.insert(node.clone(), Contact { id: from, may_lead, last: self.ticks, since });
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
                self.release(node, from);
            }
            Body::Idle { term, commit } => {
                let is_current = (from, term, commit) == (self.node.raft.leader_id, self.term(), log.committed);
                self.is_idle = is_current && self.is_wanted();
            }
            Body::Removed { replica, term, index } => {
                if replica == self.id() && (term, index) >= (log.last_term(), log.last_index()) && !self.is_wanted() {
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

    fn step(&mut self, node: NodeId, mut message: Message) -> Option<SnapshotOffer> {
        use MessageType::*;
        if message.msg_type != MsgHeartbeatResponse && std::mem::take(&mut self.is_idle) {
            self.active_at = self.ticks;
        }
        let index = message.get_snapshot().get_metadata().index;
        if matches!(message.msg_type, MsgAppend | MsgHeartbeat | MsgSnapshot) && message.term >= self.term() {
            match self.judge_leader(&node, &message) {
                Verdict::Follow => self.election.forget_restart(),
                Verdict::Ignore => return None,
                Verdict::Copy => {
                    self.follow_without_log(&message);
                    let is_offer = message.msg_type == MsgSnapshot;
                    return is_offer.then(|| SnapshotOffer { node, index, message: Box::new(message) });
                }
            }
        }
        let log = &self.node.raft.raft_log;
        match message.msg_type {
            _ if message.term < self.term() => {}
            MsgTimeoutNow if !self.may_lead() || self.has_promised() => return None,
            MsgRequestPreVote | MsgRequestVote if self.abstains() || self.has_promised() => return None,
            MsgRequestVoteResponse if message.term == self.term() => {
                self.receive_vote(message);
                return None;
            }
            MsgAppend if self.is_backlogged() || self.limits.is_disk_exhausted => return None,
            MsgSnapshot
                if index > log.committed && !log.match_term(index, message.get_snapshot().get_metadata().term) =>
            {
                return Some(SnapshotOffer { node, index, message: Box::new(message) });
            }
            // This replica has lost entries. Rejecting an append tells the leader.
            MsgHeartbeat if message.commit > log.last_index() => {
                message.msg_type = MsgAppend;
                message.index = message.commit;
                message.log_term = message.term;
            }
            MsgAppendResponse if message.reject => {
                if let Some(progress) = self.node.raft.mut_prs().get_mut(message.from)
                    && message.reject_hint < progress.matched
                    && progress.state != ProgressState::Snapshot
                {
                    progress.become_probe();
                    progress.matched = 0;
                    progress.next_idx = message.reject_hint + 1;
                }
            }
            _ => {}
        }
        self.note_response(&message);
        let term = self.term();
        // The library refuses responses from former members.
        let _ = self.node.step(message);
        if term != self.term() {
            self.skip_terms_if_restarted();
        }
        None
    }

    /// Remembers the first voters that respond to a write or read of this tick.
    fn note_response(&mut self, message: &Message) {
        let (index, read) = self.at_tick;
        let is_of_this_tick = match message.msg_type {
            MessageType::MsgAppendResponse => !message.reject && message.index > index,
            MessageType::MsgHeartbeatResponse => {
                message.context[..].try_into().is_ok_and(|it| u64::from_le_bytes(it) > read)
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
            let state = HardState { commit: 0, ..self.hard_state() };
            return self.node.snap().map_or(Ok(()), |_| Err(Reset::Install(state, None)));
        } else if offer.term() != self.term() {
            return Ok(());
        }
        let state = HardState { commit: 0, ..self.hard_state() };
        // The replica may have lost its vote in this term.
        let vote = if state.vote == raft::INVALID_ID { offer.message.from } else { state.vote };
        Err(Reset::Install(HardState { vote, ..state }, self.set_aside_cause()))
    }
}
