//! Moves a group's members and its leadership to the nodes that the ring chooses.
//!
//! A new replica catches up as a learner, and then replaces a voter through joint consensus. A leader never removes
//! itself: it transfers leadership first.

use std::collections::BTreeSet;

use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};

use super::{Contact, ELECTION_TICKS, Replica};
use crate::base::id::NodeId;
use crate::protocol::keyspace::{ReplicaId, Roles};
use crate::protocol::native::encode_payload;
use crate::protocol::strong::log::{MemberChange, Members};
use crate::protocol::strong::message::Body;

/// How long a node must be responsive before leadership returns to it, and the pause between attempts.
const REBALANCE_TICKS: u64 = 60;

/// Applies one entry's changes. Several changes enter a joint configuration, and an empty list leaves it.
pub(super) fn apply(members: &mut Members, changes: &[MemberChange]) {
    let outgoing = if changes.len() > 1 { members.voters.clone() } else { Vec::new() };
    // `outgoing` holds the old voters during a joint configuration, and is empty otherwise.
    let mut removed = std::mem::replace(&mut members.outgoing, outgoing);

    for change in changes {
        match change {
            MemberChange::AddLearner(id, node) => drop(members.nodes.insert(*id, node.clone())),
            MemberChange::Promote(id) => members.voters.push(*id),
            MemberChange::Remove(id) => {
                members.voters.retain(|voter| voter != id);
                removed.push(*id);
            }
        }
    }

    // An outgoing voter stays a member until the joint configuration ends.
    removed.retain(|id| !members.is_voter(*id));
    members.nodes.retain(|id, _| !removed.contains(id));
}

pub(super) fn conf_change(changes: &[MemberChange]) -> ConfChangeV2 {
    let single = |change: &MemberChange| {
        let (change_type, node_id) = match *change {
            MemberChange::AddLearner(id, _) => (ConfChangeType::AddLearnerNode, id),
            MemberChange::Promote(id) => (ConfChangeType::AddNode, id),
            MemberChange::Remove(id) => (ConfChangeType::RemoveNode, id),
        };
        ConfChangeSingle { change_type, node_id, ..ConfChangeSingle::default() }
    };

    let transition = if changes.len() > 1 { ConfChangeTransition::Explicit } else { ConfChangeTransition::Auto };
    ConfChangeV2 { transition, changes: changes.iter().map(single).collect(), ..ConfChangeV2::default() }
}

impl Replica {
    /// Takes the leader's next step towards the placement.
    pub(super) fn follow_placement(&mut self) {
        if !self.is_serving() || self.node.raft.has_pending_conf() {
            return;
        }

        for node in self.placement.wanted.clone() {
            if self.replica_on(&node).is_none() && self.placement.is_alive(&node) {
                // Ask for the node's replica ID, which is needed to add it as a learner.
                self.send(node, Body::Identify);
            }
        }

        if let Some(successor) = self.successor() {
            self.transferred_at = self.ticks;
            self.transfer_leadership(successor);
        } else if let Some(changes) = self.next_changes() {
            // A dropped proposal is repeated on the next tick.
            let _ = self.node.propose_conf_change(encode_payload(&changes), conf_change(&changes));
        }
    }

    /// The node's current replica, as far as it is known.
    fn replica_on(&self, node: &NodeId) -> Option<ReplicaId> {
        let member = || self.members().nodes.iter().find(|(_, other)| *other == node).map(|(id, _)| *id);
        if *node == self.me {
            Some(self.id())
        } else {
            self.contacts.get(node).map(|contact| contact.id).or_else(member)
        }
    }

    /// Returns true if the member is less than an election timeout behind, so that it can be promoted. Under
    /// constant writes, a replica with a longer round trip than the others never has the latest entries.
    fn is_current(&self, id: ReplicaId) -> bool {
        let [older_commit, _] = self.earlier_commits;
        self.has_log_up_to(id, older_commit)
    }

    /// Returns true if the member answers and has the entry.
    fn has_log_up_to(&self, id: ReplicaId, index: u64) -> bool {
        if id == self.id() {
            return true;
        }

        let answers = |contact: &Contact| contact.id == id && self.ticks < contact.heard_at + ELECTION_TICKS;
        self.contacts.values().any(answers)
            && self.node.raft.prs().get(id).is_some_and(|progress| progress.matched >= index.max(1))
    }

    /// The next membership entry to propose. In order of priority, it leaves a joint configuration, adds a learner,
    /// removes an unwanted learner, or changes the voters.
    fn next_changes(&self) -> Option<Vec<MemberChange>> {
        let members = self.members();
        let nodes = &self.placement.wanted;
        if !members.outgoing.is_empty() {
            return Some(Vec::new());
        }

        let wanted: Vec<_> = nodes.iter().filter_map(|node| Some((self.replica_on(node)?, node))).collect();
        if let Some((id, node)) = wanted.iter().find(|(id, _)| !members.nodes.contains_key(id)) {
            return Some(vec![MemberChange::AddLearner(*id, (*node).clone())]);
        }

        let mut voters: BTreeSet<ReplicaId> = wanted.iter().map(|(id, _)| *id).collect();
        if let Some(id) = members.nodes.keys().find(|id| !members.is_voter(**id) && !voters.contains(id)) {
            return Some(vec![MemberChange::Remove(*id)]);
        }

        voters.retain(|id| members.is_voter(*id) || self.is_current(*id));
        if voters.len() < nodes.len().max(1) {
            // The old voters stay until all their replacements are ready.
            voters.extend(&members.voters);
        }
        voters.insert(self.id());

        // Without a majority that has caught up, the new voters could not commit, and writes would stall.
        let current_voters = voters.iter().filter(|id| self.is_current(**id)).count();
        if 2 * current_voters <= voters.len() {
            return None;
        }

        let promoted = voters.iter().copied().filter(|id| !members.is_voter(*id)).map(MemberChange::Promote);
        let removed = members.voters.iter().copied().filter(|id| !voters.contains(id)).map(MemberChange::Remove);
        let changes: Vec<_> = promoted.chain(removed).collect();
        (!changes.is_empty()).then_some(changes)
    }

    /// Starts to transfer leadership, if another wanted voter is ready.
    pub(crate) fn step_down(&mut self) {
        self.wake();
        if let Some(successor) = self.placement.wanted.iter().find_map(|node| Some(self.ready_voter(node)?.id)) {
            self.transfer_leadership(successor);
        }
    }

    /// The node's replica, if it could lead now.
    fn ready_voter(&self, node: &NodeId) -> Option<&Contact> {
        let contact = self.contacts.get(node).filter(|contact| contact.may_lead)?;
        let is_ready =
            self.members().voters.contains(&contact.id) && self.has_log_up_to(contact.id, self.commit_at_tick);
        is_ready.then_some(contact)
    }

    /// The voter that should take over now, if any.
    fn successor(&self) -> Option<ReplicaId> {
        let ready = |node: &NodeId| self.ready_voter(node);
        let mut wanted = self.placement.wanted.iter();
        if !self.may_lead() {
            return Some(wanted.chain(self.members().nodes.values()).find_map(ready)?.id);
        }

        // A wanted leader yields only to the preferred node, which comes first.
        let contact = if self.is_wanted() { ready(wanted.next()?)? } else { wanted.find_map(ready)? };
        let due_at = contact.eligible_since.max(self.transferred_at) + REBALANCE_TICKS;
        (self.ticks >= due_at).then_some(contact.id)
    }

    /// Changes whenever [`Self::roles`] does.
    pub(crate) fn roles_version(&self) -> (u64, u64) {
        (self.term(), self.members_index)
    }

    /// The roles, given that this replica leads.
    pub(crate) fn roles(&self) -> Roles {
        let (term, revision) = self.roles_version();
        let members = self.members();
        let voters = members.voters.iter().filter_map(|id| members.nodes.get(id).cloned()).collect();
        Roles { epoch: self.epoch, term, revision, leader: self.me.clone(), voters }
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.placement.wanted.contains(&self.me)
    }

    pub(super) fn has_voter_on(&self, node: &NodeId) -> bool {
        self.replica_on(node).is_some_and(|id| self.members().voters.contains(&id))
    }

    /// Returns true if every member on a live node knows that `index` is committed.
    pub(super) fn all_committed(&self, index: u64) -> bool {
        let knows_commit = |id: ReplicaId| {
            let progress = self.node.raft.prs().get(id);
            progress.is_some_and(|progress| progress.committed_index.min(progress.matched) >= index)
        };
        let mut members = self.members().nodes.iter();
        members.all(|(id, node)| *id == self.id() || !self.placement.is_alive(node) || knows_commit(*id))
    }

    /// Tells a former member to delete its data, once no voter can still need its vote.
    pub(super) fn release(&mut self, node: NodeId, replica: ReplicaId) {
        let is_needed = self.members().nodes.contains_key(&replica) || self.placement.wanted.contains(&node);
        if !is_needed && self.is_serving() && !self.writes.awaits_sync() && self.all_committed(self.members_index) {
            self.send(node, Body::Removed { replica, term: self.term(), index: self.applied().index });
        }
    }
}
