//! Chooses the member that Sentinel clients are sent to. Every member accepts writes, so there is no election, and a
//! brief disagreement is harmless.
//!
//! The view does not say whether a member is ready or about to stop, so each member sends its [`Status`] to those with
//! a Sentinel or replica port whenever it changes. The master is the member that has been ready longest. One that was
//! replaced while it did not answer is told so when it returns, and counts as ready only from then.
//!
//! In strong mode, the master is the leader of the main shard instead.

use serde::{Deserialize, Serialize};

use super::membership::MemberState;
use super::view::{Liveness, Peer, PeerIx, View};
use crate::base::feature::Feature;
use crate::base::hlc::UnixMs;
use crate::base::id::NodeId;
use crate::base::level::Level;
use crate::base::slot::Partition;
use crate::commands::sentinel::topology::{Instance, Topology};
use crate::commands::session::role::Role;
use crate::protocol::keyspace::Roles;
use crate::protocol::native::{decode_payload, decode_prefix, encode_payload};

/// What a member reports about itself. This is a wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Status {
    incarnation: u64,
    /// Increases with each change within an incarnation.
    revision: u64,
    sentinel_port: Option<u16>,
    ready_since: Option<UnixMs>,
    is_stopping: bool,
    /// It follows the message that has the status, if both members have [`Feature::ReplicaPort`].
    #[serde(skip)]
    replica_port: Option<u16>,
}

impl Status {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (status, rest) = decode_prefix::<Self>(bytes).ok()?;
        Some(Self { replica_port: decode_payload(rest).ok().flatten(), ..status })
    }
}

/// A member's status for another member, which answers with its own. This is a wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Announcement {
    node: NodeId,
    status: Status,
    /// The receiver's `ready_since` when the sender found it to have failed.
    failed_with: Option<UnixMs>,
    /// The message and its answer end in a replica port.
    #[serde(skip)]
    has_replica_port: bool,
}

impl Announcement {
    pub(crate) fn encode(&self) -> Vec<u8> {
        [encode_payload(self), self.suffix(self.status)].concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut announcement, rest) = decode_prefix::<Self>(bytes).ok()?;
        announcement.status.replica_port = decode_payload(rest).ok().flatten();
        Some(Self { has_replica_port: !rest.is_empty(), ..announcement })
    }

    pub(crate) fn encode_answer(&self, status: Status) -> Vec<u8> {
        [encode_payload(&status), self.suffix(status)].concat()
    }

    fn suffix(&self, status: Status) -> Vec<u8> {
        if self.has_replica_port { encode_payload(&status.replica_port) } else { Vec::new() }
    }
}

/// This node's knowledge of another member.
#[derive(Clone, Copy, Debug, Default)]
struct Known {
    status: Status,
    /// The revision of this node's status that the member has.
    acknowledged: u64,
    /// It was down or could not be reached, and has not answered since.
    is_failed: bool,
    failed_with: Option<UnixMs>,
    is_being_asked: bool,
}

/// How well a member can serve clients, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    Ready,
    /// It has its data, but runs a release that does not announce a stop.
    Unreported,
    NotReady,
    Leaving,
    Stopping,
    Failed,
}

/// The statuses of all members, as one node knows them.
#[derive(Debug, Default)]
pub(crate) struct Statuses {
    own: Status,
    /// Indexed by [`PeerIx`].
    others: Vec<Known>,
}

impl Statuses {
    pub(crate) fn new(incarnation: u64, sentinel_port: Option<u16>, replica_port: Option<u16>) -> Self {
        let own = Status { incarnation, revision: 1, sentinel_port, replica_port, ..Status::default() };
        Self { own, others: Vec::new() }
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.own.ready_since.is_some()
    }

    pub(crate) fn set_ready(&mut self, is_ready: bool, now: UnixMs) {
        if is_ready != self.is_ready() {
            self.set_ready_since(is_ready.then_some(now));
        }
    }

    /// The time is moved past those of all other members, so that a slow clock cannot take the master's role.
    fn set_ready_since(&mut self, now: Option<UnixMs>) {
        let latest = self.others.iter().filter_map(|known| known.status.ready_since).max().unwrap_or(0);
        self.own.ready_since = now.map(|now| now.max(latest.saturating_add(1)));
        self.own.revision += 1;
    }

    /// Counts as ready only from now, so that another member becomes the master. Returns false if no other member is
    /// ready.
    pub(crate) fn step_down(&mut self, view: &View, now: UnixMs) -> bool {
        let is_successor =
            |(ix, peer): (PeerIx, &Peer)| ix != view.me && self.fitness(view, ix, peer) == Fitness::Ready;
        let has_successor = public_members(view).any(is_successor);
        if has_successor && self.is_ready() {
            self.set_ready_since(Some(now));
        }
        has_successor
    }

    pub(crate) fn stop(&mut self) {
        self.own.is_stopping = true;
        self.own.revision += 1;
        // The stop must not wait for earlier announcements.
        for known in &mut self.others {
            known.is_being_asked = false;
        }
    }

    /// The entry of a member's current incarnation, if that has reported.
    fn known(&self, ix: PeerIx, peer: &Peer) -> Option<&Known> {
        self.others.get(ix.0 as usize).filter(|known| known.status.incarnation == peer.member.incarnation)
    }

    fn entry(&mut self, ix: PeerIx) -> &mut Known {
        let index = ix.0 as usize;
        self.others.resize(self.others.len().max(index + 1), Known::default());
        &mut self.others[index]
    }

    fn record(&mut self, ix: PeerIx, status: Status) {
        let known = self.entry(ix);
        if status.incarnation > known.status.incarnation {
            *known = Known { status, is_being_asked: known.is_being_asked, ..Known::default() };
        } else if status.incarnation == known.status.incarnation && status.revision > known.status.revision {
            known.status = status;
        }
    }

    pub(crate) fn has_failed(&mut self, ix: PeerIx) -> bool {
        self.entry(ix).is_failed
    }

    /// Passes over a member until it answers again.
    pub(crate) fn mark_failed(&mut self, ix: PeerIx) {
        let known = self.entry(ix);
        if !std::mem::replace(&mut known.is_failed, true) {
            known.failed_with = known.status.ready_since;
        }
    }

    /// Returns true if every live member that can report has done so.
    pub(crate) fn is_complete(&self, view: &View) -> bool {
        reporting(view).all(|(ix, peer)| self.known(ix, peer).is_some())
    }

    /// Notes the members that are down, and returns the announcements to send. [`Self::answered`] must follow each.
    pub(crate) fn poll(&mut self, view: &View) -> Vec<(PeerIx, Announcement)> {
        for (ix, peer) in view.others() {
            if peer.liveness == Liveness::Down && self.known(ix, peer).is_some() {
                self.mark_failed(ix);
            }
        }
        if view.is_in_minority() {
            // This node is probably the one that is cut off, so the others keep their places.
            for known in &mut self.others {
                known.failed_with = None;
            }
        }

        let Some(me) = view.peer(view.me) else { return Vec::new() };
        let mut due = Vec::new();
        for (ix, peer) in reporting(view) {
            let known = self.known(ix, peer).copied().unwrap_or_default();
            let is_wanted = [self.own, known.status].iter().any(|it| it.sentinel_port.or(it.replica_port).is_some());
            let is_due = known.acknowledged < self.own.revision || known.is_failed || !view.is_alive(ix);
            if is_wanted && is_due && !std::mem::replace(&mut self.entry(ix).is_being_asked, true) {
                let node = me.member.id.clone();
                let has_replica_port = view.peer_supports(ix, Feature::ReplicaPort);
                due.push((
                    ix,
                    Announcement { node, status: self.own, failed_with: known.failed_with, has_replica_port },
                ));
            }
        }
        due
    }

    /// Records the answer to an announcement, or that there was none. Suspicion alone is too common on a busy network
    /// to move clients, and waiting until a member is down takes seconds.
    pub(crate) fn answered(&mut self, view: &View, ix: PeerIx, sent: &Announcement, answer: Option<Status>) {
        self.entry(ix).is_being_asked = false;
        let Some(status) = answer else {
            if !view.is_alive(ix) {
                self.mark_failed(ix);
            }
            return;
        };
        self.record(ix, status);
        let known = self.entry(ix);
        if known.status.incarnation == status.incarnation {
            known.acknowledged = known.acknowledged.max(sent.status.revision);
            if known.failed_with.is_none() || known.failed_with == sent.failed_with {
                known.is_failed = false;
                known.failed_with = None;
            }
        }
    }

    /// Returns true if the sender has found this node to have failed since it became ready.
    pub(crate) fn reports_failure(&self, announcement: &Announcement) -> bool {
        self.is_ready() && announcement.failed_with == self.own.ready_since
    }

    /// Handles an announcement and returns the answer, or `None` if the sender is not a member yet.
    pub(crate) fn receive(&mut self, view: &View, announcement: &Announcement, now: UnixMs) -> Option<Status> {
        self.record(view.find(&announcement.node)?.0, announcement.status);
        if self.reports_failure(announcement) {
            self.set_ready_since(Some(now));
        }
        Some(self.own)
    }

    fn status(&self, view: &View, ix: PeerIx, peer: &Peer) -> Status {
        if ix == view.me { self.own } else { self.known(ix, peer).map(|known| known.status).unwrap_or_default() }
    }

    fn fitness(&self, view: &View, ix: PeerIx, peer: &Peer) -> Fitness {
        let is_failed = self.known(ix, peer).map_or(peer.liveness != Liveness::Alive, |known| known.is_failed);
        let has_data = peer.member.held_now().count() >= peer.partitions;
        match self.status(view, ix, peer) {
            _ if is_failed || peer.liveness == Liveness::Down => Fitness::Failed,
            Status { is_stopping: true, .. } => Fitness::Stopping,
            _ if peer.member.state != MemberState::Joined => Fitness::Leaving,
            Status { ready_since: Some(_), .. } => Fitness::Ready,
            _ if has_data && !view.peer_supports(ix, Feature::Sentinel) => Fitness::Unreported,
            _ => Fitness::NotReady,
        }
    }

    /// Returns `None` only if the view has no member that clients can reach.
    pub(crate) fn master<'a>(&self, view: &'a View) -> Option<(PeerIx, &'a Peer)> {
        view.leader_for_clients().or_else(|| {
            public_members(view).min_by_key(|&(ix, peer)| {
                let since = self.status(view, ix, peer).ready_since.unwrap_or(peer.member.incarnation);
                (self.fitness(view, ix, peer), since, &peer.member.id)
            })
        })
    }

    /// The role of the main port. It counts only the copies that every key has, so that `WAIT` can reach that number.
    pub(crate) fn master_role(&self, view: &View) -> Role {
        let is_voter = |peer: &Peer| view.roles().is_none_or(|roles| roles.voters.contains(&peer.member.id));
        let has_copy = |(ix, peer): &(PeerIx, &Peer)| view.is_alive(*ix) && peer.partitions > 0 && is_voter(peer);
        let live_holders = |partition| view.route(partition).holders.iter().filter(|ix| view.is_alive(**ix)).count();
        let copies = match view.roles() {
            Some(_) => view.peers().filter(has_copy).count(),
            None => Partition::all().map(live_holders).min().unwrap_or(0),
        };
        let copies = copies.saturating_sub(1);
        let others = public_members(view).filter(|(ix, _)| *ix != view.me).filter(has_copy).take(copies);
        let replicas =
            others.map(|(ix, peer)| instance(peer, self.status(view, ix, peer).replica_port, true)).collect();
        Role::Master { copies, replicas }
    }

    /// Assigns the roles. `level` is the default consistency level.
    pub(crate) fn topology(&self, view: &View, level: Level) -> Option<Topology> {
        let (master_ix, master_peer) = self.master(view)?;
        // A member that is not ready still forwards requests, unless it cannot reach the data.
        let can_serve = match self.fitness(view, master_ix, master_peer) {
            Fitness::NotReady => view.reaches_all(),
            Fitness::Failed => view.roles().is_none(),
            _ => true,
        };
        let is_in_cluster = !view.is_stopped() && view.missing_seeds.is_empty();
        let master = instance(master_peer, None, can_serve && !lacks_majority(view, level) && is_in_cluster);

        let mut replicas = Vec::new();
        let mut sentinels = Vec::new();
        for (ix, peer) in public_members(view) {
            let fitness = self.fitness(view, ix, peer);
            let is_successor = |(other, it): (PeerIx, &Peer)| {
                other != ix && it.member.address == peer.member.address && view.may_answer(other)
            };
            if fitness == Fitness::Failed && view.peers().any(is_successor) {
                continue;
            }

            if ix != master_ix {
                replicas.push(instance(peer, self.status(view, ix, peer).replica_port, fitness <= Fitness::Unreported));
            }
            if let Some(port) = self.status(view, ix, peer).sentinel_port.filter(|_| ix != view.me) {
                sentinels.push(instance(peer, Some(port), fitness < Fitness::Stopping));
            }
        }

        let epoch = self.status(view, master_ix, master_peer).ready_since.unwrap_or(0);
        let epoch = view.roles().map_or(epoch, |roles| roles.term);
        Some(Topology { my_id: view.peer(view.me)?.member.id.cluster_id(), master, epoch, replicas, sentinels })
    }
}

/// Returns true if requests need a majority that this node does not reach. Its clients should ask another Sentinel.
fn lacks_majority(view: &View, level: Level) -> bool {
    let members: Vec<Option<PeerIx>> = match view.roles() {
        Some(roles) => roles.voters.iter().map(|id| Some(view.find(id)?.0)).collect(),
        None if level == Level::One => return false,
        None => view.current_members().filter(|(_, peer)| peer.partitions > 0).map(|(ix, _)| Some(ix)).collect(),
    };
    2 * members.iter().flatten().filter(|ix| view.may_answer(**ix)).count() <= members.len()
}

/// Returns true if the leader of the main shard, or a majority of its voters, has failed as far as this node knows.
pub(crate) fn cannot_reach_leader(view: &View, roles: &Roles) -> bool {
    let may_answer = view.find(&roles.leader).is_some_and(|(leader, _)| view.may_answer(leader));
    !may_answer || view.is_stopped() || lacks_majority(view, Level::Quorum)
}

fn public_members(view: &View) -> impl Iterator<Item = (PeerIx, &Peer)> {
    view.current_members().filter(|(ix, _)| view.is_public(*ix))
}

/// The other members that may answer an announcement.
fn reporting(view: &View) -> impl Iterator<Item = (PeerIx, &Peer)> {
    view.others().filter(|(ix, _)| view.may_answer(*ix) && view.peer_supports(*ix, Feature::Sentinel))
}

/// A member's advertised address, optionally with another port.
fn instance(peer: &Peer, port: Option<u16>, is_up: bool) -> Instance {
    let (host, main_port) = peer.member.host_and_port();
    Instance { id: peer.member.id.cluster_id(), host: host.to_owned(), port: port.unwrap_or(main_port), is_up }
}

#[cfg(test)]
mod tests {

    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::base::feature::Features;
    use crate::cluster::features::FeatureTable;
    use crate::cluster::fixtures::{id, member, view_of, with_claims};

    use crate::cluster::partition_set::PartitionSet;

    const NAMES: [&str; 3] = ["a", "b", "c"];

    /// The view of one of three members that all have the data.
    fn view(me: &str, liveness_of_a: Liveness) -> View {
        let membership = with_claims(NAMES.map(|name| (member(name), PartitionSet::FULL)));
        let mut features = FeatureTable::default();
        for name in NAMES {
            features = features.merged(&FeatureTable::of(id(name), 10, Features::supported()), &membership);
        }
        let mut view =
            view_of(me, &membership, NAMES.into_iter().zip([liveness_of_a, Liveness::Alive, Liveness::Alive]));
        view.set_features(Arc::new(features));
        view
    }

    struct Cluster {
        statuses: [Statuses; 3],
        views: [View; 3],
    }

    impl Cluster {
        /// The members became ready in the order of their names.
        fn new() -> Self {
            let statuses = [1, 2, 3].map(|now| {
                let mut statuses = Statuses::new(10, Some(26379), Some(5001));
                statuses.set_ready(true, now);
                statuses
            });
            let mut cluster = Self { statuses, views: NAMES.map(|name| view(name, Liveness::Alive)) };
            cluster.converge();
            cluster
        }

        /// Sends one member's announcements. They, or the answers, may be lost.
        fn announce(&mut self, from: usize, arrives: bool, is_answered: bool) {
            let Self { statuses, views } = self;
            for (ix, announcement) in statuses[from].poll(&views[from]) {
                let to = NAMES.iter().position(|name| id(name) == views[from].peer(ix).unwrap().member.id).unwrap();
                let answer = arrives.then(|| statuses[to].receive(&views[to], &announcement, 0)).flatten();
                statuses[from].answered(&views[from], ix, &announcement, answer.filter(|_| is_answered));
            }
        }

        fn converge(&mut self) {
            for turn in 0..6 {
                self.announce(turn % 3, true, true);
            }
        }

        fn masters(&self) -> [String; 3] {
            [0, 1, 2].map(|node| self.statuses[node].topology(&self.views[node], Level::One).unwrap().master.host)
        }
    }

    #[test]
    fn a_suspect_master_is_replaced_only_if_it_does_not_answer_and_then_for_good() {
        let mut cluster = Cluster::new();
        cluster.views[2] = view("c", Liveness::Suspect);
        cluster.converge();
        assert_eq!(cluster.masters(), ["a"; 3]);
        cluster.announce(2, false, false);
        assert_eq!(cluster.masters(), ["a", "a", "b"]);
        cluster.views[2] = view("c", Liveness::Alive);
        cluster.converge();
        assert_eq!(cluster.masters(), ["b"; 3]);
    }

    #[test]
    fn masters_that_step_down_take_turns() {
        let mut cluster = Cluster::new();
        for (node, next) in [(0, "b"), (1, "c"), (2, "a")] {
            assert!(cluster.statuses[node].step_down(&cluster.views[node], 0));
            cluster.converge();
            assert_eq!(cluster.masters(), [next; 3]);
        }
    }

    #[test]
    fn only_members_that_know_replica_ports_are_sent_one() {
        let (_, announcement) = Statuses::new(10, None, Some(5001)).poll(&view("a", Liveness::Alive)).remove(0);
        let received = Announcement::decode(&announcement.encode()).unwrap();
        assert_eq!(Status::decode(&received.encode_answer(received.status)), Some(announcement.status));
        // Release 0.3.0 refuses trailing bytes.
        let older = Announcement::decode(&encode_payload(&announcement)).unwrap();
        assert!(decode_payload::<Status>(&older.encode_answer(announcement.status)).is_ok());
    }

    proptest! {
        #[test]
        fn members_agree_on_a_ready_master_despite_lost_messages_and_any_clocks(
            steps in prop::collection::vec((0..3usize, any::<[bool; 3]>(), 0..100u64), 0..20),
        ) {
            let mut cluster = Cluster::new();
            for (node, [is_ready, arrives, is_answered], now) in steps {
                cluster.statuses[node].set_ready(is_ready, now);
                cluster.announce(node, arrives, is_answered);
            }
            cluster.converge();
            let masters = cluster.masters();
            prop_assert!(masters.iter().all(|master| *master == masters[0]));
            let ready: Vec<_> =
                (0..3).filter(|node| cluster.statuses[*node].is_ready()).map(|node| NAMES[node]).collect();
            prop_assert!(ready.is_empty() || ready.contains(&masters[0].as_str()));
            prop_assert!((0..3).all(|node| cluster.statuses[node].poll(&cluster.views[node]).is_empty()));
        }
    }
}
