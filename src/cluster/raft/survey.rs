//! Judges the health of a group from the status of its replicas.
//!
//! Each recovery from a lost majority starts a new *epoch*. A *fenced* replica does not vote, because it knows of a
//! later epoch or has lost entries. During a change of members, the old (*outgoing*) voters need a majority too.

use super::trust::is_joint_majority;
use crate::base::error::OwnedError;
use crate::base::id::NodeId;
use crate::base::vec_map::VecMap;
use crate::protocol::keyspace::ReplicaId;
use crate::protocol::strong::call::{MemberStatus, ReplicaStatus};

/// A member that lacks at most this many log entries has caught up.
const CURRENT_LAG_MAX: u64 = 16;

/// The answers of some nodes about one group. A node without a replica is in neither map.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    pub(crate) replicas: VecMap<NodeId, ReplicaStatus>,
    pub(crate) errors: VecMap<NodeId, OwnedError>,
}

impl Survey {
    pub(crate) fn leader(&self) -> Option<&ReplicaStatus> {
        let leaders = self.replicas.iter().filter(|(node, status)| status.leader.as_ref() == Some(node));
        leaders.map(|(_, status)| status).max_by_key(|status| (status.epoch, status.term))
    }

    /// The group as its leader sees it, or else as the best replica does.
    pub(crate) fn status(&self) -> Option<&ReplicaStatus> {
        self.leader().or_else(|| self.best().map(|(_, status)| status))
    }

    /// The replica with the most recent log.
    pub(crate) fn best(&self) -> Option<(&NodeId, &ReplicaStatus)> {
        self.replicas.iter().max_by_key(|(_, status)| {
            (status.last_index > 0, status.epoch, status.last_term, status.last_index, status.applied_index)
        })
    }

    /// Returns true if the replicas that answered can elect a leader.
    pub(crate) fn has_majority(&self) -> bool {
        let can_vote = |id: &ReplicaId| self.replicas.values().any(|status| status.replica == *id && !status.is_fenced);
        self.best().is_some_and(|(_, best)| is_joint_majority(&best.voters, &best.outgoing, &can_vote))
    }

    /// The nodes that answer, but no longer have the voter that the best replica knows on them.
    pub(crate) fn lost_voters(&self) -> Vec<&NodeId> {
        let Some((_, best)) = self.best().filter(|(_, best)| best.last_index > 0) else { return Vec::new() };

        let voters = best.members.iter().filter(|member| member.is_voter);
        let is_lost = |voter: &&MemberStatus| {
            self.replicas.get(&voter.node).is_some_and(|status| status.replica != voter.replica || status.is_fenced)
        };
        voters.filter(is_lost).map(|voter| &voter.node).collect()
    }

    /// How many more voters may fail before too few are left.
    pub(crate) fn failures_tolerated(&self) -> usize {
        let Some(status) = self.status() else { return 0 };
        let spare = |voters: &[ReplicaId]| {
            let can_vote = |status: &&ReplicaStatus| voters.contains(&status.replica) && !status.is_fenced;
            let majority = voters.len() / 2 + 1;
            self.replicas.values().filter(can_vote).count().saturating_sub(majority)
        };

        let outgoing = if status.outgoing.is_empty() { usize::MAX } else { spare(&status.outgoing) };
        spare(&status.voters).min(outgoing)
    }

    pub(crate) fn keeps_majority_without(&self, node: &NodeId) -> bool {
        let is_voter =
            |status: &ReplicaStatus| status.members.iter().any(|member| member.is_voter && member.node == *node);
        self.failures_tolerated() > 0 || !self.status().is_some_and(is_voter)
    }

    /// Returns true if there is a leader, and a majority of voters that answer and have all committed entries.
    pub(crate) fn can_commit(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let can_append = |id: &ReplicaId| {
            let lag = leader.members.iter().find(|member| member.replica == *id).and_then(|member| member.lag);
            lag.is_some_and(|lag| lag <= leader.last_index - leader.commit_index)
                && self.replicas.values().any(|status| status.replica == *id)
        };
        is_joint_majority(&leader.voters, &leader.outgoing, &can_append)
    }

    /// Returns true if the node's replica votes and has nearly all of the leader's log.
    pub(crate) fn is_current(&self, node: &NodeId) -> bool {
        let Some(leader) = self.leader() else { return false };
        let Some(status) = self.replicas.get(node) else { return false };

        let member = leader.members.iter().find(|member| member.replica == status.replica);
        status.term == leader.term
            && !status.is_fenced
            && member.is_some_and(|member| member.is_voter && member.lag.is_some_and(|lag| lag <= CURRENT_LAG_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each replica is given by its ID and the term and index of its last entry. The voters are 1, 2 and 3.
    fn survey(replicas: &[(ReplicaId, u64, u64)], outgoing: &[ReplicaId]) -> Survey {
        let mut survey = Survey::default();
        for &(replica, last_term, last_index) in replicas {
            let voters = vec![1, 2, 3];
            let outgoing = outgoing.to_vec();
            let status = ReplicaStatus { replica, last_term, last_index, voters, outgoing, ..ReplicaStatus::default() };
            survey.replicas.insert(format!("n{replica}").parse().unwrap(), status);
        }
        survey
    }

    #[test]
    fn best_log_has_the_latest_term_and_then_the_most_entries() {
        assert_eq!(survey(&[(1, 2, 90), (2, 3, 11), (3, 3, 10)], &[]).best().unwrap().1.replica, 2);
    }

    #[test]
    fn leader_cannot_commit_while_its_only_live_follower_lacks_committed_entries() {
        let can_commit = |lag_of_second| {
            let mut survey = survey(&[(1, 1, 10), (2, 1, 2)], &[]);
            let (node, leader) = survey.replicas.iter_mut().next().unwrap();
            let member = |(replica, lag)| MemberStatus { replica, node: node.clone(), is_voter: true, lag: Some(lag) };
            leader.members = [(1, 0), (2, lag_of_second), (3, 1)].map(member).into();
            leader.leader = Some(node.clone());
            leader.commit_index = 9;
            survey.can_commit()
        };
        assert!(can_commit(1) && !can_commit(8));
    }

    #[test]
    fn only_voters_that_answer_and_may_vote_tolerate_a_failure() {
        let mut all = survey(&[(1, 1, 5), (2, 1, 5), (3, 1, 5), (9, 1, 5)], &[]);
        assert_eq!(all.failures_tolerated(), 1);
        for status in all.replicas.values_mut() {
            status.is_fenced = status.replica == 2;
        }
        assert_eq!(all.failures_tolerated(), 0);
        assert_eq!(survey(&[(1, 1, 5), (2, 1, 5), (3, 1, 5)], &[1, 2, 4]).failures_tolerated(), 0);
    }

    #[test]
    fn majority_counts_only_voters_and_needs_both_halves_of_a_joint_configuration() {
        assert!(!survey(&[(1, 1, 5), (9, 1, 5)], &[]).has_majority());
        assert!(survey(&[(1, 1, 5), (2, 1, 5)], &[1, 2, 4]).has_majority());
        assert!(!survey(&[(1, 1, 5), (2, 1, 5)], &[1, 4, 5]).has_majority());
    }
}
