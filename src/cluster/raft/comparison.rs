//! Compares the digests of the replicas' keys and versions at one log position.
//!
//! The leader names the position of its own data. No follower can have passed it, because the request precedes every
//! message that commits more.

use super::log::Position;
use super::{Doubt, Replica, Update};
use crate::base::id::NodeId;
use crate::protocol::keyspace::ReplicaId;
use crate::protocol::strong::message::{Body, Comparison};

/// The interval between comparisons, which is also how long one waits for a slow follower.
const EVERY_SECONDS: u64 = 10;

/// A comparison for which the leader is collecting digests.
struct OpenComparison {
    position: Position,
    digests: Vec<(ReplicaId, u64)>,
}

#[derive(Default)]
pub(super) struct Comparisons {
    /// Since the last comparison began.
    seconds: u64,
    is_due: bool,
    open: Option<OpenComparison>,
    /// Where a follower owes its digest.
    requested: Option<Position>,
    /// The index of this replica's latest digest.
    digested: u64,
    last: Comparison,
}

impl Replica {
    /// The latest comparison, if it has found a difference, and the nodes that differ.
    pub(crate) fn difference(&self) -> Option<(&Comparison, Vec<&NodeId>)> {
        let last = &self.comparisons.last;
        let nodes = Vec::from_iter(last.differing.iter().filter_map(|id| self.members().nodes.get(id)));
        (!nodes.is_empty()).then_some((last, nodes))
    }

    /// Call this when a replica may have been loaded from disk.
    pub(super) fn compare_soon(&mut self) {
        self.comparisons.is_due = true;
    }

    /// Call this once a second, while the data is up to date with the log.
    pub(crate) fn compare_if_due(&mut self, digest: impl FnOnce() -> u64) {
        self.comparisons.seconds += 1;
        let is_late = self.comparisons.seconds >= EVERY_SECONDS;
        if is_late {
            self.finish_comparison();
        }

        let is_open = self.comparisons.open.as_ref().is_some_and(|open| open.position.term == self.term());
        let can_compare = self.is_serving()
            && !(self.is_rewound() || self.is_executing || is_open)
            && self.updates.is_empty()
            && self.members().nodes.len() > 1
            && self.placement.unchecked.is_empty();
        if can_compare && (is_late || self.comparisons.is_due) {
            self.begin_comparison(digest());
        }
    }

    fn begin_comparison(&mut self, own_digest: u64) {
        let term = self.term();
        let index = self.executed();
        let digests = vec![(self.id(), own_digest)];

        self.comparisons.seconds = 0;
        self.comparisons.is_due = false;
        self.comparisons.open = Some(OpenComparison { position: Position { index, term }, digests });
        self.comparisons.digested = index;
        self.broadcast(&Body::Compare { term, index });
    }

    pub(super) fn request_digest(&mut self, leader: ReplicaId, term: u64, index: u64) {
        if (leader, term) == (self.node.raft.leader_id, self.term()) && !self.must_copy() && !self.is_empty() {
            self.comparisons.requested = Some(Position { index, term });
            self.digest_if_requested();
        }
    }

    pub(super) fn digest_if_requested(&mut self) {
        let index = self.applied().index;
        if self.comparisons.requested == Some(Position { index, term: self.term() }) && self.executed() == index {
            self.comparisons.requested = None;
            self.updates.push_back(Update::Digest(index));
        }
    }

    /// Completes an [`Update::Digest`].
    pub(crate) fn report_digest(&mut self, index: u64, digest: u64) {
        self.comparisons.digested = index;
        if let Some(leader) = self.leader().cloned() {
            self.send(leader, Body::Digest { index, digest });
        }
    }

    pub(super) fn receive_digest(&mut self, from: ReplicaId, index: u64, digest: u64) {
        let position = Position { index, term: self.term() };
        let Some(open) = self.comparisons.open.as_mut().filter(|open| open.position == position) else { return };
        open.digests.retain(|(id, _)| *id != from);
        open.digests.push((from, digest));

        let has_answered = |id: &ReplicaId| open.digests.iter().any(|(other, _)| other == id);
        let mut members = self.node.store().applied.members.nodes.iter();
        if members.all(|(id, node)| has_answered(id) || !self.placement.is_alive(node)) {
            self.finish_comparison();
        }
    }

    fn finish_comparison(&mut self) {
        let Some(OpenComparison { position, digests }) = self.comparisons.open.take() else { return };
        if position.term == self.term() && self.is_leader() && digests.len() > 1 {
            let result = compare(position.index, &digests, &self.members().voters);
            self.broadcast(&Body::Compared(result.clone()));
            self.receive_comparison(self.id(), result);
        }
    }

    pub(super) fn receive_comparison(&mut self, from: ReplicaId, result: Comparison) {
        if from != self.node.raft.leader_id {
            return;
        }

        // A replica that has been copied since has no digest at that index.
        if result.has_majority && result.differing.contains(&self.id()) && result.index == self.comparisons.digested {
            self.trust.doubt.get_or_insert(Doubt::Differs);
            self.wake();
        }
        self.comparisons.last = result;
    }
}

/// Finds the replicas that differ from a majority of the voters. Without a majority, any difference names them all.
fn compare(index: u64, digests: &[(ReplicaId, u64)], voters: &[ReplicaId]) -> Comparison {
    let votes = |digest: u64| digests.iter().filter(|(id, other)| *other == digest && voters.contains(id)).count();
    let agreed = digests.iter().map(|(_, digest)| *digest).find(|digest| 2 * votes(*digest) > voters.len());

    let are_equal = digests.array_windows().all(|[(_, left), (_, right)]| left == right);
    let differing = digests.iter().filter(|(_, digest)| !are_equal && Some(*digest) != agreed).map(|(id, _)| *id);
    Comparison { index, differing: differing.collect(), has_majority: agreed.is_some() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_the_voters_decides_which_replica_differs() {
        let result = |digests: &[u64]| {
            let result = compare(9, &Vec::from_iter((1..).zip(digests.iter().copied())), &[1, 2, 3]);
            (result.differing, result.has_majority)
        };
        assert_eq!(result(&[7, 7, 7]), (vec![], true));
        assert_eq!(result(&[8, 7, 7]), (vec![1], true));
        assert_eq!(result(&[7, 8]), (vec![1, 2], false));
        // The fourth is a learner.
        assert_eq!(result(&[7, 8, 9, 7]), (vec![1, 2, 3, 4], false));
    }
}
