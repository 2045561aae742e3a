//! Chooses the nodes of a Raft group from the ring.
//!
//! The *main shard* is the group that holds the keys of a cluster in strong mode. It keeps its voters where it can,
//! while the groups of other keyspaces follow the owners of a partition.

use crate::base::feature::Feature;
use crate::base::id::NodeId;
use crate::base::slot::{PARTITIONS, Partition};
use crate::base::vec_map::VecMap;
use crate::cluster::membership::Member;
use crate::cluster::view::{Peer, PeerIx, View};
use crate::protocol::keyspace::{Epoch, GroupId, Roles};

/// More voters would slow writes and add little safety.
const VOTERS_MAX: usize = 7;

/// What a replica needs to know about the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Placement {
    /// The epoch in the keyspace rule.
    pub(crate) epoch: Epoch,
    /// The nodes that should vote, with the preferred leader first.
    pub(crate) wanted: Vec<NodeId>,
    /// Whether each member of the cluster is alive.
    pub(crate) alive: VecMap<NodeId, bool>,
    /// The members that run release 0.4.0 or an earlier one, and so send no reports or digests.
    pub(crate) legacy_nodes: Vec<NodeId>,
}

impl Placement {
    pub(crate) fn new(view: &View, group: GroupId) -> Self {
        let alive = view.peers().map(|(ix, peer)| (peer.member.id.clone(), view.is_alive(ix))).collect();
        let epoch = view.keyspaces.get(group.keyspace).and_then(|rule| rule.epochs.get(&group.shard));

        let mut wanted = wanted_nodes(view, group);
        if view.keyspaces.is_main_shard(group) && view.is_public(view.me) {
            // Every voter prefers itself, so a leader stays. Moving it would move every client.
            let is_this_node = |node: &NodeId| view.find(node).is_some_and(|(ix, _)| ix == view.me);
            if let Some(position) = wanted.iter().position(is_this_node) {
                let this_node = wanted.remove(position);
                wanted.insert(0, this_node);
            }
        }

        let members = view.peers().map(|(_, peer)| &peer.member.id);
        let legacy_nodes =
            members.filter(|id| view.features.lacks(id.as_str(), Feature::ReplicaChecks)).cloned().collect();
        Self { epoch: epoch.copied().unwrap_or_default(), wanted, alive, legacy_nodes }
    }

    pub(super) fn is_alive(&self, node: &NodeId) -> bool {
        self.alive.get(node) == Some(&true)
    }
}

/// The owners of the group's partition. Those without a data directory are replaced by owners of the next partitions.
pub(crate) fn wanted_nodes(view: &View, group: GroupId) -> Vec<NodeId> {
    let first = group.spread(PARTITIONS.into()) as u16;
    let count = view.route(Partition(first)).owners.len().min(VOTERS_MAX);
    if view.keyspaces.is_main_shard(group) {
        return main_shard_nodes(view, group, count);
    }

    let owners = (first..PARTITIONS).chain(0..first).flat_map(|partition| &view.route(Partition(partition)).owners);
    let durable_owners = owners.filter_map(|owner| view.peer(*owner)).filter(|peer| peer.member.durable);
    let mut nodes = Vec::new();
    for peer in durable_owners {
        if nodes.len() == count {
            break;
        }
        if !nodes.contains(&peer.member.id) {
            nodes.push(peer.member.id.clone());
        }
    }

    // The rotation spreads the preferred leaders of different groups over the nodes.
    nodes.sort();
    let leader = group.spread(nodes.len());
    nodes.rotate_left(leader);
    nodes
}

/// The members that could vote in a group.
fn possible_voters(view: &View) -> impl Iterator<Item = (PeerIx, &Peer)> {
    view.current_members().filter(|(_, peer)| peer.member.durable && peer.partitions > 0)
}

/// Returns true if the node is not a voter of the group, or a running member can replace it.
pub(crate) fn keeps_voters_without(view: &View, group: GroupId, node: &NodeId) -> bool {
    let wanted = wanted_nodes(view, group);
    !wanted.contains(node)
        || possible_voters(view).any(|(ix, peer)| view.is_alive(ix) && !wanted.contains(&peer.member.id))
}

/// Keeps the current voters, except those that own no partitions or crowd a zone. The leader comes first.
fn main_shard_nodes(view: &View, group: GroupId, count: usize) -> Vec<NodeId> {
    let roles = view.rules.roles(group.keyspace);
    let mut candidates = Vec::from_iter(possible_voters(view));
    let mut chosen: Vec<(PeerIx, &Peer)> = Vec::new();

    while chosen.len() < count {
        // The lowest rank wins, and `false` sorts first: the emptiest zone, the leader, a voter, a live node.
        let rank = |candidate: &usize| {
            let (ix, Peer { member, .. }) = candidates[*candidate];
            let shares_zone = |peer: &Peer| member.zone.is_some() && peer.member.zone == member.zone;
            let chosen_in_zone = chosen.iter().filter(|(_, peer)| shares_zone(peer)).count();
            let role = roles.map(|roles| (roles.leader != member.id, !roles.voters.contains(&member.id)));
            (chosen_in_zone, role, !view.is_alive(ix), &member.id)
        };
        let Some(best) = (0..candidates.len()).min_by_key(rank) else { break };
        chosen.push(candidates.swap_remove(best));
    }

    let (reachable, others): (Vec<_>, Vec<_>) =
        chosen.into_iter().partition(|(ix, _)| view.is_public(*ix) && view.is_alive(*ix));
    reachable.into_iter().chain(others).map(|(_, peer)| peer.member.id.clone()).collect()
}

impl View {
    /// The latest roles in the main shard that this node has heard of.
    pub(crate) fn roles(&self) -> Option<&Roles> {
        self.rules.roles(self.keyspaces.main_shard()?.keyspace)
    }

    /// What a member does for the main shard. `None` unless that has had a leader.
    pub(crate) fn role_of(&self, member: &Member) -> Option<&'static str> {
        let roles = self.roles()?;
        let group = self.keyspaces.main_shard()?;

        Some(if roles.leader == member.id {
            "leader"
        } else if roles.voters.contains(&member.id) {
            "voter"
        } else if member.weight == 0 || !member.durable {
            "gateway"
        } else if wanted_nodes(self, group).contains(&member.id) {
            "learner"
        } else {
            "spare"
        })
    }

    /// The voters that the main shard should have, and a larger number that the members allow, if that tolerates more
    /// failures.
    pub(crate) fn unused_voters(&self) -> Option<(usize, usize)> {
        let voters = wanted_nodes(self, self.keyspaces.main_shard()?).len();
        let available = possible_voters(self).count().min(VOTERS_MAX);
        let failures_tolerated = available.checked_sub(1)? / 2;
        let possible = 2 * failures_tolerated + 1;
        (possible > voters).then_some((voters, possible))
    }

    /// The leader of the main shard, unless clients cannot connect to it. It may have failed since.
    pub(crate) fn leader_for_clients(&self) -> Option<(PeerIx, &Peer)> {
        self.find(&self.roles()?.leader).filter(|(ix, _)| self.is_public(*ix))
    }
}
