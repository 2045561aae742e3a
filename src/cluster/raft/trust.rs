//! Decides which of two replicas gives way when their histories contradict each other. See ADR 0048.
//!
//! A follower gives up committed entries only for a leader that a majority of the latest voters supports. A leader that
//! learns of later voters, and lacks their support, stops. A replica that gives way keeps its log until it has the
//! leader's snapshot, and then sets its files aside.
//!
//! Histories *contradict* each other if they have different terms at a committed index, as after a disk was restored
//! from an older copy. Replicas find this out from each other's [`ReplicaReport`]. The *later* voters are those that
//! [`Lineage::rank`] puts higher. To *set files aside* is to keep them in `set-aside/` for the operator.

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::{Replica, Reset};
use crate::base::id::NodeId;
use crate::protocol::keyspace::ReplicaId;
use crate::protocol::strong::log::{Checkpoint, Lineage, Members};
use crate::protocol::strong::message::{Body, ReplicaReport};

/// Why a replica must copy a leader before it may lead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// The named node knows of later voters, and of entries that this replica has lost.
    Outdated(NodeId),
    /// The end of its log was damaged, and has been removed.
    Repaired,
    /// Its data differs from that of a majority.
    Differs,
}

/// Why a replica's files may have writes that no other replica has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetAsideCause {
    Contradicted,
    Outdated,
    Differs,
    Superseded,
}

/// What to do with a leader's message.
pub(super) enum Verdict {
    Follow,
    /// Follow the leader, but take only its snapshot.
    Copy,
    Ignore,
}

/// Whether the receiver of a report must answer with its own.
#[derive(Clone, Copy)]
enum Reply {
    Wanted,
    NotWanted,
}

#[derive(Default)]
pub(super) struct Trust {
    pub(super) doubt: Option<Doubt>,
    /// The report of the last leader that sent one.
    leader: Option<(ReplicaId, ReplicaReport)>,
    /// The latest leader that lacks committed entries of this replica, and its term.
    contradicted_by: Option<(ReplicaId, u64)>,
    /// The node of that leader, if this replica does not give way to it, and the tick of its last message.
    refused: Option<(NodeId, u64)>,
    /// The last term in which this replica has sent its report as a new leader.
    reported_term: u64,
}

impl Trust {
    pub(super) fn new(was_repaired: bool) -> Self {
        Self { doubt: was_repaired.then_some(Doubt::Repaired), ..Self::default() }
    }
}

/// Returns true if `counts` holds for a majority of the voters, and of the outgoing voters during a change.
pub(super) fn is_joint_majority(
    voters: &[ReplicaId],
    outgoing: &[ReplicaId],
    counts: &dyn Fn(&ReplicaId) -> bool,
) -> bool {
    let holds = |ids: &[ReplicaId]| 2 * ids.iter().filter(|id| counts(id)).count() > ids.len();
    holds(voters) && (outgoing.is_empty() || holds(outgoing))
}

fn is_majority(members: &Members, supports: &dyn Fn(&ReplicaId) -> bool) -> bool {
    is_joint_majority(&members.voters, &members.outgoing, supports)
}

fn have_same_voters(a: &Members, b: &Members) -> bool {
    a.voters.len() == b.voters.len() && a.voters.iter().all(|id| b.voters.contains(id))
}

impl Replica {
    pub(crate) fn doubt(&self) -> Option<&Doubt> {
        self.trust.doubt.as_ref()
    }

    /// A leader that this replica does not follow, because it would have to give up committed entries.
    pub(crate) fn refused_leader(&self) -> Option<&NodeId> {
        let (node, heard_at) = self.trust.refused.as_ref()?;
        (self.ticks < heard_at + super::ELECTION_TICKS).then_some(node)
    }

    /// Returns true if the replica knows that it has lost entries, so that its vote could elect a leader without them.
    pub(super) fn abstains(&self) -> bool {
        matches!(self.doubt(), Some(Doubt::Outdated(_) | Doubt::Repaired))
    }

    pub(super) fn has_wrong_data(&self) -> bool {
        matches!(self.doubt(), Some(Doubt::Outdated(_) | Doubt::Differs))
    }

    /// Returns true if only the current leader's snapshot can bring this replica up to date.
    pub(super) fn must_copy(&self) -> bool {
        self.doubt().is_some() || self.is_contradicted()
    }

    fn is_contradicted(&self) -> bool {
        self.trust.contradicted_by == Some((self.node.raft.leader_id, self.term()))
    }

    /// Why the replica must keep its files when it installs the current leader's snapshot.
    pub(crate) fn set_aside_cause(&self) -> Option<SetAsideCause> {
        match self.doubt() {
            Some(Doubt::Outdated(_)) => Some(SetAsideCause::Outdated),
            Some(Doubt::Differs) => Some(SetAsideCause::Differs),
            Some(Doubt::Repaired) | None => self.is_contradicted().then_some(SetAsideCause::Contradicted),
        }
    }

    /// The history of the whole log, including its uncommitted entries.
    fn lineage(&self) -> Lineage {
        let mut lineage = self.node.store().lineage.clone();
        let log = &self.node.raft.raft_log;
        for index in self.applied().index + 1..=log.last_index() {
            if let Ok(term) = log.term(index) {
                lineage.add(index, term);
            }
        }
        lineage
    }

    /// The members that have voted for this leader or acknowledged its entries. Empty unless the replica leads.
    fn supporters(&self) -> Vec<ReplicaId> {
        if !self.is_leader() {
            return Vec::new();
        }

        let progress = self.node.raft.prs();
        let votes = self.election.votes_in(self.term());
        let supports = |id: &&ReplicaId| {
            **id == self.id() || votes.contains(id) || progress.get(**id).is_some_and(|progress| progress.matched > 0)
        };
        self.members().nodes.keys().filter(supports).copied().collect()
    }

    fn report(&self, reply: Reply) -> Body {
        let wants_reply = matches!(reply, Reply::Wanted);
        let applied = self.applied().clone();
        let lineage = self.lineage();
        let supporters = self.supporters();
        Body::Report(Box::new(ReplicaReport { term: self.term(), applied, lineage, supporters, wants_reply }))
    }

    /// A new leader's report precedes its first entries, so that the followers need not ask for it.
    pub(super) fn report_if_elected(&mut self) {
        if self.is_leader() && self.trust.reported_term != self.term() {
            self.trust.reported_term = self.term();
            self.broadcast(&self.report(Reply::NotWanted));
            self.compare_soon();
        }
    }

    /// A sole voter needs no votes, so only another replica can tell it that it is outdated.
    pub(super) fn question_unknown_replica(&mut self, node: &NodeId, id: ReplicaId) {
        if self.is_only_voter() && self.doubt().is_none() && !self.members().nodes.contains_key(&id) {
            self.send(node.clone(), self.report(Reply::Wanted));
        }
    }

    pub(super) fn receive_report(&mut self, node: NodeId, from: ReplicaId, report: ReplicaReport) {
        if self.is_outdated_by(&report) {
            self.node.raft.become_follower(self.term(), raft::INVALID_ID);
            self.trust.doubt = Some(Doubt::Outdated(node.clone()));
            self.wake();
        }

        if report.wants_reply {
            self.send(node, self.report(Reply::NotWanted));
        }

        let is_from_leader = !report.supporters.is_empty();
        if is_from_leader && report.term >= self.term() {
            let log = &self.node.raft.raft_log;
            let contradicts = |term| report.lineage.contradicts(log.committed, term);
            if !self.is_empty() && log.term(log.committed).is_ok_and(contradicts) {
                self.trust.contradicted_by = Some((from, report.term));
            }
            self.trust.leader = Some((from, report));
        }
    }

    /// Returns true if this replica should have every committed entry, but lacks some that later voters have.
    fn is_outdated_by(&self, ReplicaReport { term, applied, lineage, .. }: &ReplicaReport) -> bool {
        let should_be_complete = self.is_only_voter() || (self.is_serving() && *term <= self.term());
        if !should_be_complete || self.doubt().is_some() {
            return false;
        }

        let Checkpoint { index, members, .. } = applied;
        let has_later_voters = !have_same_voters(members, self.members())
            && lineage.rank(members) > self.node.store().lineage.rank(self.members());
        let supporters = self.supporters();
        if !has_later_voters || is_majority(members, &|id| supporters.contains(id)) {
            return false;
        }

        *index > self.node.raft.raft_log.last_index() || self.lineage().contradicts(*index, applied.term)
    }

    /// Judges an append, a heartbeat or a snapshot whose term is not behind.
    pub(super) fn judge_leader(&mut self, node: &NodeId, message: &Message) -> Verdict {
        if self.has_contradicting_entry(message) {
            self.trust.contradicted_by = Some((message.from, message.term));
        }
        let verdict = self.judge(node, message.from, message.term);

        let is_legacy_offer =
            message.msg_type == MessageType::MsgSnapshot && self.placement.legacy_nodes.contains(node);
        if is_legacy_offer && matches!(verdict, Verdict::Copy) && !self.has_wrong_data() {
            // Without a report, only the snapshot shows the leader's voters.
            let voters = &message.get_snapshot().get_metadata().get_conf_state().voters;
            if !is_majority(self.members(), &|id| voters.contains(id)) {
                self.trust.refused = Some((node.clone(), self.ticks));
                return Verdict::Ignore;
            }
        }
        verdict
    }

    /// Judges a leader by its report. Asks a leader that it ignores for a new report.
    fn judge(&mut self, node: &NodeId, leader: ReplicaId, term: u64) -> Verdict {
        if self.is_empty() {
            return Verdict::Follow;
        }

        let report = self.trust.leader.as_ref().filter(|(id, report)| (*id, report.term) == (leader, term));
        let is_contradicted = self.trust.contradicted_by == Some((leader, term));
        let is_accepted = match report {
            Some((_, report)) => !is_contradicted || self.may_give_way(leader, report),
            None => self.placement.legacy_nodes.contains(node),
        };
        if is_accepted {
            return if is_contradicted || self.doubt().is_some() { Verdict::Copy } else { Verdict::Follow };
        }

        if is_contradicted {
            self.trust.refused = Some((node.clone(), self.ticks));
        }
        self.send(node.clone(), self.report(Reply::Wanted));
        Verdict::Ignore
    }

    /// Returns true if the leader has the same voters, later ones, or the support of a majority of this replica's.
    fn may_give_way(&self, leader: ReplicaId, report: &ReplicaReport) -> bool {
        let ours = self.members();
        let theirs = &report.applied.members;
        let has_own_vote = (self.term(), self.node.raft.vote) == (report.term, leader);
        have_same_voters(ours, theirs)
            || report.lineage.rank(theirs) > self.node.store().lineage.rank(ours)
            || is_majority(ours, &|id| report.supporters.contains(id) || (*id == self.id() && has_own_vote))
    }

    /// Fails with [`Reset::Removed`] if a leader that says so can be trusted.
    pub(super) fn check_removal(&mut self, node: NodeId, leader: ReplicaId, term: u64) -> Result<(), Reset> {
        let is_contradicted = self.trust.contradicted_by == Some((leader, term));
        match self.judge(&node, leader, term) {
            Verdict::Ignore => Ok(()),
            Verdict::Follow | Verdict::Copy => {
                let contradiction = is_contradicted.then_some(SetAsideCause::Contradicted);
                Err(Reset::Removed(self.set_aside_cause().or(contradiction)))
            }
        }
    }

    /// Finds the contradictions that a report cannot show, because it is missing or does not reach back far enough.
    fn has_contradicting_entry(&self, message: &Message) -> bool {
        let log = &self.node.raft.raft_log;
        let snapshot = message.get_snapshot().get_metadata();
        let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
        let positions = [(message.index, message.log_term), (snapshot.index, snapshot.term)].into_iter().chain(entries);

        // Term 0 stands for an entry that the leader has compacted.
        positions.filter(|(index, term)| *index <= log.committed && *term != 0).any(|(index, term)| {
            if index + 1 < log.first_index() {
                // This replica has compacted the entry, but its term cannot exceed that of a later one.
                log.term(log.first_index() - 1).is_ok_and(|later| later < term)
            } else {
                !log.match_term(index, term)
            }
        })
    }

    /// Answers as a replica without entries would, which makes the leader offer a snapshot. The log stays as it is.
    pub(super) fn follow_without_log(&mut self, message: &Message) {
        debug_assert!(message.term >= self.term(), "a replica must not follow a leader of an earlier term");

        let raft = &mut self.node.raft;
        let &Message { from, to, term, index, .. } = message;
        if (raft.state, raft.term, raft.leader_id) != (StateRole::Follower, term, from) {
            raft.become_follower(term, from);
        }
        raft.election_elapsed = 0;

        if message.msg_type == MessageType::MsgHeartbeat {
            let _ = raft.step(Message { commit: 0, ..message.clone() });
        }
        if message.msg_type != MessageType::MsgSnapshot {
            let msg_type = MessageType::MsgAppendResponse;
            raft.msgs.push(Message { msg_type, from: to, to: from, term, index, reject: true, ..Message::default() });
        }
    }
}
