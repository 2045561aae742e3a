//! Asks replicas for their status, and derives readiness and the safety of membership changes from it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tokio::time::timeout;

use super::state::Groups;
use crate::actors::ring::GroupChecks;
use crate::actors::runtime::task::join_all;
use crate::base::error::OwnedError;
use crate::base::id::NodeId;
use crate::cluster::raft::placement::{keeps_voters_without, wanted_nodes};
use crate::cluster::raft::survey::Survey;
use crate::protocol::keyspace::GroupId;
use crate::protocol::strong::call::{GroupRequest, GroupResponse};

const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// The round trips for which that timeout is lengthened on a slow network.
const STATUS_ROUND_TRIPS: u64 = 2;
const TWO_VOTERS: &str = "there are only two voters, and both are needed; add a third, or restart one node at a time \
    and accept that requests wait or fail until it is back";

/// A group that has, or should have, a replica on this node.
pub(crate) struct LocalGroup {
    pub(crate) keyspace: String,
    pub(crate) id: GroupId,
    pub(crate) survey: Survey,
    wanted: Vec<NodeId>,
}

impl LocalGroup {
    pub(crate) fn problem(&self, problem: &str) -> String {
        format!("shard {} of keyspace `{}`: {problem}", self.id.shard, self.keyspace)
    }

    /// Why the group serves no requests.
    pub(crate) fn outage(&self) -> Option<String> {
        if self.survey.leader().is_some() {
            let outage = "the leader cannot commit: too few voters are up to date";
            return if self.survey.can_commit() { None } else { Some(outage.into()) };
        }

        let lost = Vec::from_iter(self.survey.lost_voters().into_iter().map(|node| format!("`{node}`")));
        let best = match self.survey.best() {
            Some((node, _)) if !lost.is_empty() => node,
            _ => return Some("there is no leader".into()),
        };

        Some(format!(
            "there is no leader, and the disks of {} are empty, older or repaired; bring back the latest disks or, \
             if a majority of them is permanently lost, run `trellis-cli keyspace recover {}` to continue \
             with the data of `{best}`",
            lost.join(", "),
            self.keyspace,
        ))
    }

    pub(crate) fn not_safe_to_stop(&self, me: &NodeId) -> Option<String> {
        let Some(leader) = self.survey.leader() else { return Some(self.problem("there is no leader")) };
        let reason = match (leader.voters.len(), self.behind()) {
            (1, _) => "there is only one voter".to_owned(),
            (_, Some(node)) => format!("`{node}` has not caught up"),
            _ if self.survey.keeps_majority_without(me) => return None,
            (2, None) => TWO_VOTERS.to_owned(),
            (_, None) => "the other voters do not form a majority".to_owned(),
        };
        Some(self.problem(&reason))
    }

    /// A node that should have a current replica and does not.
    pub(crate) fn behind(&self) -> Option<&NodeId> {
        self.wanted.iter().find(|node| !self.survey.is_current(node))
    }

    /// A node does not wait for a group without a majority: the other voters may start only once it is ready.
    fn not_ready(&self, me: &NodeId) -> Option<String> {
        let survey = &self.survey;
        if let Some(error) = survey.errors.get(me) {
            return Some(self.problem(&error.to_string()));
        }

        let is_behind = self.wanted.contains(me) && survey.has_majority() && !survey.is_current(me);
        is_behind.then(|| self.problem("the replica is catching up"))
    }
}

impl Groups {
    /// Asks the group's members, or every durable node if none of those that the ring chooses leads.
    pub(crate) async fn survey(&self, group: GroupId) -> Survey {
        let view = self.view.load_full();
        let mut survey = Survey::default();
        let likely: BTreeSet<_> = wanted_nodes(&view, group).into_iter().chain([self.node.clone()]).collect();
        self.extend_survey(&mut survey, group, likely.iter()).await;

        let others: BTreeSet<_> = match survey.leader() {
            Some(leader) => leader.members.iter().map(|member| member.node.clone()).collect(),
            None => {
                let members = view.current_members().map(|(_, peer)| &peer.member);
                members
                    .filter(|member| member.durable && !member.is_tombstone())
                    .map(|member| member.id.clone())
                    .collect()
            }
        };
        self.extend_survey(&mut survey, group, others.difference(&likely)).await;
        survey
    }

    async fn extend_survey(&self, survey: &mut Survey, group: GroupId, nodes: impl Iterator<Item = &NodeId>) {
        let view = self.view.load_full();
        let request = Arc::new(GroupRequest::Status);
        let ask = async |node| {
            view.find(node).filter(|(peer, _)| view.may_answer(*peer))?;
            timeout(self.clock.allow(STATUS_TIMEOUT, STATUS_ROUND_TRIPS), self.ask(node, group, &request)).await.ok()
        };

        let responses = join_all(nodes.map(async |node| (node.clone(), ask(node).await))).await;
        for (node, response) in responses {
            match response {
                Some(GroupResponse::NoReplica) => {}
                Some(GroupResponse::Status(status)) => drop(survey.replicas.insert(node, *status)),
                Some(GroupResponse::Failed(line)) => drop(survey.errors.insert(node, OwnedError::decode(line.into()))),
                _ => drop(survey.errors.insert(node, OwnedError::decode("the node does not answer".into()))),
            }
        }
    }

    pub(crate) async fn local_groups(&self) -> Vec<LocalGroup> {
        let view = self.view.load_full();
        let hosted = self.hosted();
        let surveys = view.keyspaces.groups().filter_map(|id| {
            let keyspace = view.keyspaces.get(id.keyspace)?.name.clone();
            let wanted = wanted_nodes(&view, id);
            let is_local = hosted.contains(&id) || wanted.contains(&self.node);
            is_local.then_some(async move { LocalGroup { keyspace, id, survey: self.survey(id).await, wanted } })
        });
        join_all(surveys).await
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        self.running.has_caught_up.load(Ordering::Relaxed)
    }

    /// Why this node's replicas are not ready. Once all have caught up, the node stays ready, because an election or
    /// a failed group must not take every node out of a load balancer.
    pub(crate) fn not_ready(&self, groups: &[LocalGroup]) -> Option<String> {
        let are_current = groups.iter().all(|group| group.survey.is_current(&self.node));
        let had_caught_up = self.running.has_caught_up.fetch_or(are_current, Ordering::Relaxed);
        if had_caught_up { None } else { groups.iter().find_map(|group| group.not_ready(&self.node)) }
    }
}

impl GroupChecks for Groups {
    fn hosts_replicas(&self) -> bool {
        !self.hosted().is_empty()
    }

    fn can_forget(self: Arc<Self>, node: NodeId) -> LocalBoxFuture<'static, bool> {
        Box::pin(async move {
            let view = self.view.load_full();
            let groups = view.keyspaces.iter().filter(|rule| rule.is_active).flat_map(|rule| rule.groups());
            let is_unaffected =
                async |group| keeps_voters_without(&view, group, &node) && self.survey(group).await.has_majority();
            !join_all(groups.map(&is_unaffected)).await.contains(&false)
        })
    }
}
