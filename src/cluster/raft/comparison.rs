//! Detects replicas whose data has diverged, by comparing digests (hashes of all keys and versions) at one log index.
//!
//! The leader computes its digest, and sends the index that its data has reached in `Compare`. Each follower answers
//! with `Digest` when it has applied exactly that index. It cannot have passed it, because the request precedes every
//! message that commits more. The leader announces the result in `Compared`, and a replica that differs from a majority
//! replaces its data with a snapshot.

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
    /// The next comparison need not wait for the end of the interval.
    is_due_early: bool,
    open: Option<OpenComparison>,
    /// On a follower, the position at which the leader has asked for its digest.
    requested: Option<Position>,
    /// The index of this replica's latest digest.
    digest_index: u64,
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
        self.comparisons.is_due_early = true;
    }

    /// On the leader, ends a comparison that has timed out, and begins the next one if it is due. `digest` hashes this
    /// replica's data. Call this once a second, while the data is up to date with the log.
    pub(crate) fn compare_if_due(&mut self, digest: impl FnOnce() -> u64) {
        self.comparisons.seconds += 1;
        let has_interval_passed = self.comparisons.seconds >= EVERY_SECONDS;
        if has_interval_passed {
            // Decide without the followers that have not answered.
            self.finish_comparison();
        }

        if self.can_begin_comparison() && (has_interval_passed || self.comparisons.is_due_early) {
            self.begin_comparison(digest());
        }
    }

    fn can_begin_comparison(&self) -> bool {
        // A comparison from an earlier term gets no more answers, and may be replaced.
        let is_comparing = self.comparisons.open.as_ref().is_some_and(|open| open.position.term == self.term());
        // The digest must describe the data at the last proposed entry. So no entry may be undone for a snapshot, no
        // call may be changing the data on another thread, and no update may be waiting to be applied.
        let data_matches_log = !self.is_rewound() && !self.is_executing && self.updates.is_empty();
        let has_followers = self.members().nodes.len() > 1;
        let all_send_digests = self.placement.legacy_nodes.is_empty();

        self.is_serving() && !is_comparing && data_matches_log && has_followers && all_send_digests
    }

    fn begin_comparison(&mut self, own_digest: u64) {
        let term = self.term();
        let index = self.executed();
        let digests = vec![(self.id(), own_digest)];

        self.comparisons.seconds = 0;
        self.comparisons.is_due_early = false;
        self.comparisons.open = Some(OpenComparison { position: Position { index, term }, digests });
        self.comparisons.digest_index = index;
        self.broadcast(&Body::Compare { term, index });
    }

    /// Handles `Compare`. A replica that waits for a snapshot has no data worth comparing.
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
        self.comparisons.digest_index = index;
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

        // This replica may have installed a snapshot since it sent its digest. The result then describes data that it
        // no longer has, and `digest_index` does not match.
        if result.has_majority && result.differing.contains(&self.id()) && result.index == self.comparisons.digest_index
        {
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
