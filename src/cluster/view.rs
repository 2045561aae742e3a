//! The cluster view: members, their liveness and a route per partition. It is an immutable function of the membership,
//! the ring and liveness.
//!
//! An *owner* is assigned a partition by the ring. A *holder* has the partition's complete data.

use std::collections::{BTreeMap, BTreeSet, HashMap}; // looked up, never walked
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use super::features::{FeatureTable, Unsupported};
use super::membership::{Member, MemberState, Membership};
use super::partition_set::PartitionSet;
use super::paths::{DISTANT_RTT, PathState, PathTable};
use super::ring::Ring;
use super::rules::{Mark, RuleTable};
use super::standby::Standby;
use crate::base::feature::{Feature, Features};
use crate::base::formats::{Formats, SharedFormats};
use crate::base::id::NodeId;
use crate::base::level::Level;
use crate::base::lock::LockActivity;
use crate::base::round_trip::RoundTrip;
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;
use crate::protocol::keyspace::{Keyspaces, Mode};

#[cfg(test)]
mod tests;
mod transition;

/// A process-local member index, stable until the process exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerIx(pub u32);

/// A member's state according to the failure detector.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Liveness {
    /// The member responds.
    Alive,
    /// The member missed a probe and is not considered alive.
    Suspect,
    /// The member has failed.
    Down,
}

/// The failure detector's knowledge of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LivenessReport {
    /// The reported state.
    pub liveness: Liveness,
    /// The incarnation that the report refers to.
    pub incarnation: u64,
    /// The address of that incarnation.
    pub address: SocketAddr,
}

/// A member in the view.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Its record in the membership.
    pub member: Member,
    /// Its liveness. Always alive for this node.
    pub liveness: Liveness,
    /// Its address, if known.
    pub address: Option<SocketAddr>,
    /// Partitions it owns.
    pub partitions: u16,
}

/// Up to three members without an allocation: the default replication factor.
pub type Peers = SmallVec<[PeerIx; 3]>;

/// One partition's members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// Its owners by the ring, in order of preference.
    pub owners: Peers,
    /// Members that claim the complete partition, owners first. Equals `owners` except during rebalancing.
    pub holders: Peers,
    /// Coordinator candidates in order: live holders, or else suspect holders, or else live owners.
    pub serving: Peers,
    /// Members that held the partition before a restart and have not yet renewed their claim.
    pub returning: Peers,
    /// Number of owners that lost the partition in a restart and have not yet recovered it.
    pub lost: usize,
    /// The route fingerprint: a hash of the IDs and incarnations of the owners and holders. Acknowledgements count only
    /// between members with equal fingerprints, so that majorities always intersect.
    pub mark: u32,
}

/// The acknowledgements that an operation needs. Every set must be satisfied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Required {
    /// Each set of members with its required count.
    pub sets: SmallVec<[(Peers, usize); 2]>,
}

impl Required {
    /// Returns true if every set has enough members that count.
    pub(crate) fn is_met_by(&self, counts: &dyn Fn(&PeerIx) -> bool) -> bool {
        self.sets.iter().all(|(set, needed)| set.iter().filter(|peer| counts(peer)).count() >= *needed)
    }

    /// Requires only `peer`.
    pub fn one_of(peer: PeerIx) -> Self {
        let mut sets = SmallVec::new();
        sets.push((Peers::from_slice(&[peer]), 1));
        Self { sets }
    }
}

impl Route {
    /// The acknowledgements that `level` requires from the owners, if any, and during rebalancing also from the
    /// holders. Reads need the owners too, even empty ones: the holder set changes, so its majorities at different
    /// times may not intersect.
    pub fn required(&self, level: Level) -> Required {
        let mut sets = SmallVec::new();
        if !self.owners.is_empty() || self.holders.is_empty() {
            sets.push((self.owners.clone(), level.required(self.owners.len())));
        }
        if self.holders != self.owners {
            let needed = if self.returns() { self.among_holders(level, 0) } else { self.holders_required(level) };
            if needed > 0 {
                sets.push((self.holders.clone(), needed));
            }
            if level == Level::Quorum {
                sets.extend(self.next_majorities());
            }
            sets.extend(self.after_losses().filter(|_| level != Level::One));
        }
        Required { sets }
    }

    /// Returns true if the owners are exactly the holders plus the returning members. Their majorities intersect all
    /// earlier ones, because returning members answer from disk.
    fn returns(&self) -> bool {
        let mut before = self.holders.iter().chain(&self.returning);
        self.holders.len() + self.returning.len() == self.owners.len() && before.all(|peer| self.owners.contains(peer))
    }

    /// The number of holders that must answer while a member joins; 0 if the partition was never held.
    ///
    /// A majority may be too few after data loss: finding a write acknowledged by a majority of `n` takes `ceil(n / 2)`
    /// survivors. Returning members count as down, so if they are the majority there is no quorum until they renew
    /// their claims.
    pub fn holders_required(&self, level: Level) -> usize {
        self.among_holders(level, self.returning.len())
    }

    fn among_holders(&self, level: Level, returning: usize) -> usize {
        let before = self.holders.len() + returning;
        if before == 0 || level == Level::One {
            return self.holders.len().min(1);
        }
        let remaining = self.owners.len().div_ceil(2).min(self.holders.len());
        let most = Level::Quorum.required(before).max(remaining);
        if level == Level::All { most.max(self.holders.len()) } else { most }
    }

    /// The surviving owners and how many must answer after another owner lost its data. A recent joiner may lack
    /// acknowledged writes, so the count ensures that one respondent has them. `None` if the holder quorum suffices.
    pub fn after_losses(&self) -> Option<(Peers, usize)> {
        let survivors: Peers = self.owners.iter().copied().filter(|owner| self.holders.contains(owner)).collect();
        let needed = (survivors.len() + self.lost + 1).saturating_sub(Level::Quorum.required(self.owners.len()));
        let needed = needed.min(survivors.len());
        (self.lost > 0 && survivors.len() < self.holders.len() && needed > 0).then_some((survivors, needed))
    }

    /// All recipients of a write.
    pub fn replicas(&self) -> impl Iterator<Item = PeerIx> + '_ {
        self.owners.iter().copied().chain(self.holders.iter().copied().filter(|peer| !self.owners.contains(peer)))
    }
}

/// The published routing state of a node.
#[derive(Debug)]
pub struct View {
    /// Rises with every change of the ring.
    pub epoch: u64,
    /// This node.
    pub me: PeerIx,
    /// Whether this node has contacted most of its seeds.
    pub seeds_met: bool,
    /// The seeds that must still answer before this node forms a strong cluster, as text for the operator.
    pub(crate) missing_seeds: Vec<String>,
    /// How many times this incarnation was forgotten. Each time invalidates its claims.
    pub lapses: u32,
    /// The node's uptime when its own member record last changed.
    pub(crate) record_changed: Duration,
    /// Whether this node is catching up. Mutable, and shared by all views of a node.
    pub(crate) standby: Arc<Standby>,
    /// Mutable, and shared by all views of a node.
    pub(crate) lock_activity: Arc<LockActivity>,
    /// How this node reaches each address. Mutable, and shared by all views of a node.
    pub(crate) paths: Arc<PathTable>,
    /// Sizes the leases that this node grants: the highest setting of any member. A member is admitted only once its
    /// setting is known, so no coordinator assumes a longer lease than it has.
    pub(crate) granted_round_trip: RoundTrip,
    /// Sizes the leases that this node assumes: its own setting, unless a member's release grants only the default.
    pub(crate) assumed_round_trip: RoundTrip,
    /// The features that each member supports.
    pub(crate) features: Arc<FeatureTable>,
    pub(crate) rules: Arc<RuleTable>,
    /// The index of `rules`.
    pub(crate) keyspaces: Arc<Keyspaces>,
    /// The features that all members support.
    common_features: Features,
    /// Shared by all views of a node, and never reset.
    formats: Arc<SharedFormats>,
    /// The ID of the bootstrap that this node's data descends from, if another bootstrap has won over it.
    pub(crate) lost_bootstrap: Option<u64>,
    /// Members without data that count as down only because their liveness or features are not known yet.
    newcomers: Peers,
    /// Memory-only members whose address a later process has taken. They cannot return.
    superseded: BTreeSet<PeerIx>,
    peers: VecMap<PeerIx, Peer>,
    /// The distinct routes. In a small cluster many partitions share one.
    routes: Vec<Route>,
    /// Each partition's index into `routes`.
    route_of: Box<[u16]>,
    owned: PartitionSet,
    /// The ring from which the view was built.
    pub ring: Arc<Ring>,
}

impl View {
    /// A member's details, while the membership knows it.
    pub fn peer(&self, peer: PeerIx) -> Option<&Peer> {
        self.peers.get(&peer)
    }

    /// Looks up a member by ID.
    pub fn find(&self, id: &NodeId) -> Option<(PeerIx, &Peer)> {
        self.peers().find(|(_, peer)| peer.member.id == *id)
    }

    /// The ID of the member at a gossip address.
    pub(crate) fn member_at(&self, address: SocketAddr) -> Option<&NodeId> {
        self.current_members().find(|(_, peer)| peer.address == Some(address)).map(|(_, peer)| &peer.member.id)
    }

    /// All members, this node included, in the order they became known.
    pub fn peers(&self) -> impl Iterator<Item = (PeerIx, &Peer)> {
        self.peers.iter().map(|(ix, peer)| (*ix, peer))
    }

    /// All members but this node.
    pub fn others(&self) -> impl Iterator<Item = (PeerIx, &Peer)> {
        self.peers().filter(|(ix, _)| *ix != self.me)
    }

    /// All members that are running or may return, including this node.
    pub(crate) fn current_members(&self) -> impl Iterator<Item = (PeerIx, &Peer)> {
        self.peers().filter(|(ix, _)| !self.superseded.contains(ix))
    }

    /// Checks that every member, alive or not, supports a feature. The error is meant for the user.
    pub(crate) fn require(&self, feature: Feature) -> Result<(), Unsupported> {
        let errors = self.current_members().filter_map(|(_, peer)| self.features.check(&peer.member, feature).err());
        errors.min_by_key(|error| matches!(error, Unsupported::Unknown(_))).map_or(Ok(()), Err)
    }

    pub(crate) fn set_rules(&mut self, rules: Arc<RuleTable>) {
        let is_stopped = |id| rules.has_mark(Mark::Stopped, id) && !rules.has_mark(Mark::Deliberate, id);
        self.standby.set_stopped(!rules.is_empty() && self.bootstrap().is_some_and(is_stopped));
        self.keyspaces = Arc::new(rules.keyspaces());
        self.rules = rules;
    }

    /// Returns true if the cluster has met an older one of the same name, and serves no requests.
    pub(crate) fn is_stopped(&self) -> bool {
        self.standby.is_stopped()
    }

    pub(crate) fn set_features(&mut self, table: Arc<FeatureTable>) {
        let of_members = self.current_members().map(|(_, peer)| table.get(&peer.member).unwrap_or_default());
        self.common_features = of_members.fold(Features::supported(), Features::intersection);
        self.features = table;
        self.granted_round_trip = self.peers().filter_map(|(ix, _)| self.round_trip_of(ix)).max().unwrap_or_default();
        let own = if self.supports(Feature::Paths) { self.round_trip_of(self.me) } else { None };
        self.assumed_round_trip = own.unwrap_or_default();
    }

    /// A member's `--max-round-trip`, if known.
    pub(crate) fn round_trip_of(&self, peer: PeerIx) -> Option<RoundTrip> {
        self.features.get(&self.peer(peer)?.member).map(Features::round_trip)
    }

    /// The round trip to a member, if it is so long that bulk transfers cannot wait for each answer. Until it has been
    /// measured, a raised bound stands in for it.
    pub(crate) fn rtt_if_distant(&self, peer: PeerIx) -> Option<Duration> {
        let bound = self.assumed_round_trip.is_raised().then(|| self.assumed_round_trip.bound());
        self.path_to(peer)?.rtt().or(bound).filter(|rtt| *rtt >= DISTANT_RTT)
    }

    /// Returns true if clients may be sent to the member.
    pub(crate) fn is_public(&self, peer: PeerIx) -> bool {
        self.peer(peer).is_some_and(|peer| !peer.member.is_outbound_only())
    }

    /// How this node reaches another member, unless that runs an older release.
    pub(crate) fn path_to(&self, peer: PeerIx) -> Option<PathState> {
        self.paths.get(self.peer(peer)?.address?)
    }

    /// The formats that the cluster is known to have stored. The ring actor informs the other members, and refuses
    /// nodes that lack them.
    pub(crate) fn formats(&self) -> &SharedFormats {
        &self.formats
    }

    /// The formats that commands may use.
    pub(crate) fn allowed_formats(&self) -> Formats {
        if self.supports(Feature::LargeValues) {
            Formats::ALL
        } else if self.supports(Feature::ExtendedCommands) || self.formats.get().contains(Formats::V6) {
            Formats::V6
        } else {
            Formats::V4
        }
    }

    /// Returns true if every member supports a feature.
    pub(crate) fn supports(&self, feature: Feature) -> bool {
        self.common_features.contains(feature)
    }

    /// Returns true if one member supports a feature. That is enough for a message that concerns only its receiver.
    pub(crate) fn peer_supports(&self, peer: PeerIx, feature: Feature) -> bool {
        self.peer(peer).is_some_and(|peer| self.features.check(&peer.member, feature).is_ok())
    }

    /// Returns true if fewer than half of the members that hold data are alive.
    pub(crate) fn is_in_minority(&self) -> bool {
        let holders = || self.current_members().filter(|(_, peer)| !peer.member.held_now().is_empty());
        2 * holders().filter(|(ix, _)| self.is_alive(*ix)).count() < holders().count()
    }

    /// The cluster's bootstrap ID, or `None` if no member is known to have data.
    pub(crate) fn bootstrap(&self) -> Option<u64> {
        winning_bootstrap(self.current_members().map(|(_, peer)| peer).filter(has_data))
    }

    /// Makes a member the last choice as coordinator.
    pub(crate) fn ask_last(&mut self, id: &NodeId) {
        let last = self.find(id).map(|(ix, _)| ix);
        for route in &mut self.routes {
            route.serving.sort_by_key(|peer| Some(*peer) == last);
        }
    }

    /// Where a partition's requests go.
    pub fn route(&self, partition: Partition) -> &Route {
        &self.routes[usize::from(self.route_of[partition.index()])]
    }

    /// Whether a member is alive.
    pub fn is_alive(&self, peer: PeerIx) -> bool {
        self.peer(peer).is_some_and(|peer| peer.liveness == Liveness::Alive)
    }

    /// Returns true if the member is alive or suspect.
    pub fn may_answer(&self, peer: PeerIx) -> bool {
        self.peer(peer).is_some_and(|peer| peer.liveness != Liveness::Down)
    }

    /// Like [`Self::may_answer`], but also true for a member that has only just joined.
    pub(crate) fn may_answer_soon(&self, peer: PeerIx) -> bool {
        self.may_answer(peer) || self.newcomers.contains(&peer)
    }

    /// Returns true if this node may coordinate the partition.
    pub fn serves(&self, partition: Partition) -> bool {
        self.route(partition).serving.contains(&self.me)
    }

    /// Partitions that this node owns.
    pub fn owned(&self) -> PartitionSet {
        self.owned
    }

    /// The combined route fingerprint of these partitions.
    pub fn marks(&self, partitions: &PartitionSet) -> u32 {
        let mut hash = Xxh3Default::new();
        for partition in partitions.iter() {
            hash.update(&self.route(partition).mark.to_le_bytes());
        }
        hash.digest() as u32
    }

    /// Partitions that a member holds.
    pub fn held_by(&self, peer: PeerIx) -> PartitionSet {
        self.routed(|route| route.holders.contains(&peer))
    }

    /// Partitions whose route matches a predicate.
    fn routed(&self, predicate: impl Fn(&Route) -> bool) -> PartitionSet {
        let matching: Vec<bool> = self.routes.iter().map(predicate).collect();
        Partition::all().filter(|partition| matching[usize::from(self.route_of[partition.index()])]).collect()
    }

    /// Partitions this node's record says it holds, whether or not the claim counts.
    pub fn claimed(&self) -> PartitionSet {
        self.peer(self.me).map_or(PartitionSet::EMPTY, |peer| peer.member.held_now())
    }

    /// Returns true if this node's record still has the claim of a previous incarnation.
    pub fn claims_of_before(&self) -> bool {
        self.peer(self.me).is_some_and(|peer| !peer.member.held_before().is_empty())
    }

    /// Returns true if there are other members, including leaving ones, so writes may need replication.
    pub fn is_replicated(&self) -> bool {
        self.peers.values().filter(|peer| !peer.member.is_tombstone()).count() > 1
    }

    /// This node's membership state.
    pub fn my_state(&self) -> Option<MemberState> {
        self.peer(self.me).map(|peer| peer.member.state)
    }

    /// Returns true if this node bootstrapped the cluster and is its only member. A node waiting for its seeds holds
    /// nothing and does not qualify.
    pub fn is_standalone(&self) -> bool {
        !self.is_replicated() && !self.claimed().is_empty()
    }

    /// Returns true if every partition has a live holder.
    pub fn reaches_all(&self) -> bool {
        self.routes.iter().all(|route| route.holders.iter().any(|peer| self.is_alive(*peer)))
    }

    /// Returns true if the cluster has its data and its mode, as far as this node knows.
    pub(crate) fn has_formed(&self) -> bool {
        self.peers().any(|(_, peer)| !peer.member.held.partitions.is_empty()) && !self.rules.is_forming()
    }

    /// The mode of the cluster, or the one that it will have once it has formed.
    pub(crate) fn expected_mode(&self, configured: Option<Mode>) -> Mode {
        let will_be_strong = self.rules.is_forming() || !self.has_formed() && configured == Some(Mode::Strong);
        if will_be_strong { Mode::Strong } else { self.keyspaces.mode() }
    }

    /// Returns true if no other member has a current or previous claim.
    pub fn is_first(&self) -> bool {
        self.others().all(|(_, peer)| peer.member.held.partitions.is_empty())
    }

    /// The number of partitions with an owner that is not a live holder.
    pub fn under_replicated(&self) -> usize {
        self.lacking_copies().count().into()
    }

    pub(crate) fn lacking_copies(&self) -> PartitionSet {
        let held_by = |route: &Route, owner: &PeerIx| self.is_alive(*owner) && route.holders.contains(owner);
        self.routed(|route| route.owners.iter().any(|owner| !held_by(route, owner)))
    }
}

/// Assigns member indices and builds views. One per node.
#[derive(Debug)]
pub struct ViewBuilder {
    formats: Arc<SharedFormats>,
    me: NodeId,
    numbers: VecMap<NodeId, PeerIx>,
    lock_activity: Arc<LockActivity>,
    standby: Arc<Standby>,
    paths: Arc<PathTable>,
}

impl ViewBuilder {
    /// Creates a builder in which `me` has index 0.
    pub fn new(me: NodeId) -> Self {
        Self {
            numbers: VecMap::from_iter([(me.clone(), PeerIx(0))]),
            me,
            standby: Arc::default(),
            paths: Arc::default(),
            lock_activity: Arc::default(),
            formats: Arc::default(),
        }
    }

    fn peer(&self, member: &Member, reports: &BTreeMap<NodeId, LivenessReport>) -> Peer {
        let (liveness, address) = match reports.get(&member.id) {
            _ if member.id == self.me => (Liveness::Alive, member.address.parse().ok()),
            // Ignore reports about other incarnations.
            Some(seen) if seen.incarnation == member.incarnation => (seen.liveness, Some(seen.address)),
            _ => (Liveness::Down, member.address.parse().ok()),
        };
        Peer { member: member.clone(), liveness, address, partitions: 0 }
    }

    /// Builds a view.
    pub fn build(
        &mut self,
        membership: &Membership,
        ring: Arc<Ring>,
        reports: &BTreeMap<NodeId, LivenessReport>,
    ) -> View {
        let mut peers = VecMap::new();
        // A node that has left stays in its own view until it exits.
        for member in membership.iter().filter(|member| !member.is_tombstone() || member.id == self.me) {
            let next = PeerIx(u32::try_from(self.numbers.len()).expect("fewer than 2^32 members per incarnation"));
            let ix = *self.numbers.entry(member.id.clone()).or_insert(next);
            peers.insert(ix, self.peer(member, reports));
        }

        let ring_numbers: Vec<PeerIx> = ring.members().iter().map(|member| self.numbers[&member.id]).collect();
        for (ix, member) in ring_numbers.iter().zip(ring.members()) {
            if let Some(peer) = peers.get_mut(ix) {
                peer.partitions = member.places;
            }
        }

        let sets = |of: fn(&Member) -> PartitionSet| -> Vec<(PeerIx, PartitionSet)> {
            peers.iter().map(|(ix, peer)| (*ix, of(&peer.member))).filter(|(_, set)| !set.is_empty()).collect()
        };
        let kept = sets(Member::held_before);
        let lost = sets(Member::lost);
        let held = claims(&peers, &membership.superseded());

        // Partitions with the same owners and claims share a route, so only a few dozen routes are built.
        let reported: Vec<&PartitionSet> = held.iter().chain(&kept).chain(&lost).map(|(_, set)| set).collect();
        let mut routes = Vec::new();
        let mut numbers = HashMap::<(&[u16], SmallVec<[u64; 2]>), u16, FixedState>::default();
        let route_of: Box<[u16]> = Partition::all()
            .map(|partition| {
                let bits = |sets: &[&PartitionSet]| {
                    sets.iter().rev().fold(0, |bits, set| bits << 1 | u64::from(set.contains(partition)))
                };
                let alike = (ring.replicas(partition), reported.chunks(64).map(bits).collect());
                *numbers.entry(alike).or_insert_with_key(|(owners, _)| {
                    let owners: Peers = owners.iter().map(|ix| ring_numbers[usize::from(*ix)]).collect();
                    let holders = holders(partition, &owners, &held);
                    let returning =
                        kept.iter().filter(|(_, kept)| kept.contains(partition)).map(|(ix, _)| *ix).collect();
                    let lost = lost.iter().filter(|(ix, lost)| owners.contains(ix) && lost.contains(partition)).count();
                    routes.push(Route { returning, lost, ..route(&owners, &holders, &peers) });
                    u16::try_from(routes.len() - 1).expect("no more than partitions")
                })
            })
            .collect();

        let me = PeerIx(0);
        let superseded = membership.superseded().into_iter().map(|id| self.numbers[id]).collect();
        let mut view = View {
            epoch: membership.epoch(),
            me,
            seeds_met: false,
            missing_seeds: Vec::new(),
            lapses: 0,
            record_changed: Duration::ZERO,
            standby: self.standby.clone(),
            lock_activity: self.lock_activity.clone(),
            paths: self.paths.clone(),
            granted_round_trip: RoundTrip::DEFAULT,
            assumed_round_trip: RoundTrip::DEFAULT,
            features: Arc::default(),
            rules: Arc::default(),
            keyspaces: Arc::default(),
            common_features: Features::default(),
            formats: self.formats.clone(),
            lost_bootstrap: lost_bootstrap(&peers, &superseded, me),
            newcomers: newcomers(&peers, reports),
            superseded,
            peers,
            routes,
            route_of,
            owned: PartitionSet::EMPTY,
            ring: ring.clone(),
        };

        view.owned = view.routed(|route| route.owners.contains(&me));
        view
    }
}

/// The valid claims. When separately bootstrapped clusters meet, the one with more claimants wins, then the older.
fn claims(peers: &VecMap<PeerIx, Peer>, superseded: &BTreeSet<&NodeId>) -> Vec<(PeerIx, PartitionSet)> {
    let counts = |peer: &Peer| !peer.member.held_now().is_empty() && !superseded.contains(&peer.member.id);
    let founding = winning_bootstrap(peers.values().filter(|peer| counts(peer)));
    peers
        .iter()
        .filter(|(_, peer)| counts(peer) && Some(peer.member.held.founding) == founding)
        .map(|(ix, peer)| (*ix, peer.member.held_now()))
        .collect()
}

/// The bootstrap ID that most of these members have, or the oldest in a tie.
fn winning_bootstrap<'a>(members: impl Iterator<Item = &'a Peer>) -> Option<u64> {
    let mut backing: VecMap<u64, usize> = VecMap::new();
    for peer in members {
        *backing.entry(peer.member.held.founding).or_default() += 1;
    }
    backing.into_iter().max_by_key(|(id, members)| (*members, std::cmp::Reverse(*id))).map(|(id, _)| id)
}

/// Members that are restarting from disk count, although they have no claim yet.
fn has_data(peer: &&Peer) -> bool {
    !peer.member.held_now().union(&peer.member.held_before()).is_empty()
}

/// See [`View::newcomers`].
fn newcomers(peers: &VecMap<PeerIx, Peer>, reports: &BTreeMap<NodeId, LivenessReport>) -> Peers {
    let is_new = |member: &Member| member.held.partitions.is_empty() && !reports.contains_key(&member.id);
    peers
        .iter()
        .filter(|(_, peer)| peer.liveness == Liveness::Down && is_new(&peer.member))
        .map(|(ix, _)| *ix)
        .collect()
}

/// See [`View::lost_bootstrap`].
fn lost_bootstrap(peers: &VecMap<PeerIx, Peer>, superseded: &BTreeSet<PeerIx>, me: PeerIx) -> Option<u64> {
    let own = peers.get(&me).filter(has_data)?.member.held.founding;
    let current = peers.iter().filter(|(ix, _)| !superseded.contains(ix)).map(|(_, peer)| peer);
    (winning_bootstrap(current.filter(has_data))? != own && !injected_bug!(EagerBootstrap)).then_some(own)
}

/// The partition's holders, owners first.
fn holders(partition: Partition, owners: &Peers, held: &[(PeerIx, PartitionSet)]) -> Peers {
    let here: Peers = held.iter().filter(|(_, held)| held.contains(partition)).map(|(peer, _)| *peer).collect();
    let holds = |peer: &PeerIx| here.contains(peer) || injected_bug!(JoiningReader);
    let mut holders: Peers = owners.iter().copied().filter(holds).collect();
    holders.extend(here.iter().copied().filter(|peer| !owners.contains(peer)));
    holders
}

fn route(owners: &Peers, holders: &Peers, peers: &VecMap<PeerIx, Peer>) -> Route {
    let among = |candidates: &Peers, liveness: Liveness| -> Peers {
        candidates.iter().copied().filter(|peer| peers.get(peer).is_some_and(|p| p.liveness == liveness)).collect()
    };
    let serving = [(holders, Liveness::Alive), (holders, Liveness::Suspect), (owners, Liveness::Alive)]
        .into_iter()
        .map(|(candidates, liveness)| among(candidates, liveness))
        .find(|candidates| !candidates.is_empty())
        .unwrap_or_default();
    let mark = mark(owners, holders, peers);
    Route { owners: owners.clone(), holders: holders.clone(), serving, mark, ..Route::default() }
}

/// Computes [`Route::mark`] from IDs, because indices are process-local.
fn mark(owners: &Peers, holders: &Peers, peers: &VecMap<PeerIx, Peer>) -> u32 {
    if injected_bug!(EqualRoutes) {
        return 0;
    }
    let mut incarnations: SmallVec<[(bool, &str, u64); 6]> = SmallVec::new();
    for (holds, set) in [(false, owners), (true, holders)] {
        let members = set.iter().filter_map(|peer| peers.get(peer));
        incarnations.extend(members.map(|peer| (holds, peer.member.id.as_str(), peer.member.incarnation)));
    }
    incarnations.sort_unstable();
    let mut bytes: SmallVec<[u8; 240]> = SmallVec::new();
    for (holds, id, incarnation) in incarnations {
        bytes.push(u8::from(holds));
        bytes.extend_from_slice(id.as_bytes());
        // A separator that cannot occur in an ID.
        bytes.push(0);
        bytes.extend_from_slice(&incarnation.to_le_bytes());
    }
    xxh3_64(&bytes) as u32
}

#[doc(hidden)]
pub use super::deprecated::view::*;
