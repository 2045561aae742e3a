//! The published picture of the cluster: who is there, who is alive, and for every partition who owns it, who holds it and who is to be
//! asked, in order. Immutable; a pure function of membership, ring and liveness. Never sends anything. Tested in `view/tests.rs`.

use std::collections::{BTreeMap, BTreeSet, HashMap}; // looked up, never walked
use std::net::SocketAddr;
use std::sync::Arc;

use foldhash::fast::FixedState;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use crate::base::feature::Feature;
use crate::base::id::NodeId;
use crate::base::level::Level;
use crate::base::slot::Partition;

use super::features::{FeatureTable, Unsupported};
use super::membership::{Member, MemberState, Membership};
use super::partition_set::PartitionSet;
use super::ring::Ring;
use super::standby::Standby;

#[cfg(test)]
mod tests;
mod transition;

/// A member as this process numbers it; stable for the life of the process, meaningless outside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerIx(pub u32);

/// What the failure detector says of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Liveness {
    /// Answers.
    Alive,
    /// Has not answered yet; counts as not alive.
    Suspect,
    /// Does not answer.
    Down,
}

/// The failure detector's knowledge of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sighting {
    /// Its verdict.
    pub liveness: Liveness,
    /// The life it speaks of.
    pub incarnation: u64,
    /// Where that life is reached.
    pub address: SocketAddr,
}

/// A member as others see it.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Its record in the membership.
    pub member: Member,
    /// Whether it is alive. This node is always alive to itself.
    pub liveness: Liveness,
    /// Where it is reached, once known.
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
    /// Members that say they hold all of it, owners first. Equal to `owners` unless ownership is on the move.
    pub holders: Peers,
    /// Whom to ask, in order: living holders; if there is none, holders under suspicion; if none of these, living owners.
    pub serving: Peers,
    /// Members that held it in a former life and have not said yet whether they still do.
    pub returning: Peers,
    /// How many of the owners held it, have lost it with their memory, and do not hold it again yet.
    pub lost: usize,
    /// A hash of the lives of owners and holders, the same on every member that counts by the same two sets. Members whose marks of a
    /// partition differ do not count each other's acknowledgements: only so do two majorities always have a member in common.
    pub mark: u32,
}

/// Sets of members of which each must give its own required number of acknowledgements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Required {
    /// Members and how many of them.
    pub sets: SmallVec<[(Peers, usize); 2]>,
}

impl Required {
    /// That one member.
    pub fn one_of(peer: PeerIx) -> Self {
        let mut sets = SmallVec::new();
        sets.push((Peers::from_slice(&[peer]), 1));
        Self { sets }
    }
}

impl Route {
    /// What an operation needs: the level's number among the owners and, while ownership moves, among the holders as well. Where no member takes
    /// a share, those who hold are all there is. Reads too need the owners, who need not have anything yet: members that hold come and go while
    /// ownership moves, and two majorities of holders of two moments need not meet.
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

    /// Whether the owners are those who hold it or did. Their majorities meet all that there were, for those who return answer with what they have on disk.
    fn returns(&self) -> bool {
        let mut before = self.holders.iter().chain(&self.returning);
        self.holders.len() + self.returning.len() == self.owners.len() && before.all(|peer| self.owners.contains(peer))
    }

    /// How many of the holders must be heard where somebody joins. At quorum that is not only most of them: those who lost their memory hold nothing any more,
    /// and what was acknowledged by a majority of `n` before is still with one of any `n / 2`, rounded up, of the rest. Those who return count as if they were
    /// away: if they are the majority, there is no quorum until they have said what they still have. None where nobody ever held it.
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

    /// Of the owners that hold it, those that must be heard besides where others have lost it. One that joined them shortly before may lack what these had
    /// acknowledged, and its word would stand for theirs; so many are asked that not all lack it. `None` where the number of holders says as much.
    pub fn after_losses(&self) -> Option<(Peers, usize)> {
        let keepers: Peers = self.owners.iter().copied().filter(|owner| self.holders.contains(owner)).collect();
        let needed = (keepers.len() + self.lost + 1).saturating_sub(Level::Quorum.required(self.owners.len()));
        let needed = needed.min(keepers.len());
        (self.lost > 0 && keepers.len() < self.holders.len() && needed > 0).then_some((keepers, needed))
    }

    /// Everybody a write goes to.
    pub fn replicas(&self) -> impl Iterator<Item = PeerIx> + '_ {
        self.owners.iter().copied().chain(self.holders.iter().copied().filter(|peer| !self.owners.contains(peer)))
    }
}

/// The picture.
#[derive(Debug)]
pub struct View {
    /// Rises with every change of the ring.
    pub epoch: u64,
    /// This node.
    pub me: PeerIx,
    /// Whether this node has heard most of the seeds it was given.
    pub seeds_met: bool,
    /// How often this node was forgotten in its life. What it held before that counts for nothing.
    pub lapses: u32,
    /// Whether this node is catching up. The only mutable part, shared by all views of a node.
    pub(crate) standby: Arc<Standby>,
    /// The features that each member supports.
    pub(crate) features: Arc<FeatureTable>,
    /// The ID of the bootstrap that this node's data descends from, if another bootstrap has won over it.
    pub(crate) lost_bootstrap: Option<u64>,
    /// Memory-only members whose address a later process has taken. They cannot return.
    superseded: BTreeSet<PeerIx>,
    peers: BTreeMap<PeerIx, Peer>,
    /// Those that differ: of few members many partitions have the same.
    routes: Vec<Route>,
    /// Which of them each partition has.
    route_of: Box<[u16]>,
    owned: PartitionSet,
    /// The ring behind it.
    pub ring: Arc<Ring>,
}

impl View {
    /// A member's details, while the membership knows it.
    pub fn peer(&self, peer: PeerIx) -> Option<&Peer> {
        self.peers.get(&peer)
    }

    /// The member of that name.
    pub fn find(&self, id: &NodeId) -> Option<(PeerIx, &Peer)> {
        self.peers().find(|(_, peer)| peer.member.id == *id)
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
        self.current_members().try_for_each(|(_, peer)| self.features.check(&peer.member, feature))
    }

    /// Returns true if every member supports a feature.
    pub(crate) fn supports(&self, feature: Feature) -> bool {
        self.require(feature).is_ok()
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

    /// Makes a member the last choice as coordinator.
    pub(crate) fn ask_last(&mut self, id: &NodeId) {
        let last = self.find(id).map(|(ix, _)| ix);
        self.routes.iter_mut().for_each(|route| route.serving.sort_by_key(|peer| Some(*peer) == last));
    }

    /// Where a partition's requests go.
    pub fn route(&self, partition: Partition) -> &Route {
        &self.routes[usize::from(self.route_of[partition.index()])]
    }

    /// Whether a member is alive.
    pub fn is_alive(&self, peer: PeerIx) -> bool {
        self.peer(peer).is_some_and(|peer| peer.liveness == Liveness::Alive)
    }

    /// Whether a member may answer: one that is suspected has merely been late once.
    pub fn may_answer(&self, peer: PeerIx) -> bool {
        self.peer(peer).is_some_and(|peer| peer.liveness != Liveness::Down)
    }

    /// Whether this node may coordinate the partition: it is among those to ask.
    pub fn serves(&self, partition: Partition) -> bool {
        self.route(partition).serving.contains(&self.me)
    }

    /// Partitions that this node owns.
    pub fn owned(&self) -> PartitionSet {
        self.owned
    }

    /// A hash of the marks of these partitions, for nodes to see whether they count by the same routes.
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

    /// Partitions whose route is like that.
    fn routed(&self, is_like_that: impl Fn(&Route) -> bool) -> PartitionSet {
        let like_that: Vec<bool> = self.routes.iter().map(is_like_that).collect();
        Partition::all().filter(|partition| like_that[usize::from(self.route_of[partition.index()])]).collect()
    }

    /// Partitions this node's record says it holds, whether or not the claim counts.
    pub fn claimed(&self) -> PartitionSet {
        self.peer(self.me).map_or(PartitionSet::EMPTY, |peer| peer.member.held_now())
    }

    /// Whether this node's record still says what it held in its former life.
    pub fn claims_of_before(&self) -> bool {
        self.peer(self.me).is_some_and(|peer| !peer.member.held_before().is_empty())
    }

    /// Whether any other member shares a partition with this node, so that writes must travel. One that leaves does, until it is gone.
    pub fn is_replicated(&self) -> bool {
        self.peers.values().filter(|peer| !peer.member.is_tombstone()).count() > 1
    }

    /// Where this node stands.
    pub fn my_state(&self) -> Option<MemberState> {
        self.peer(self.me).map(|peer| peer.member.state)
    }

    /// Whether this node's word alone is that of the cluster: it founded one and has no company. A node that is still to hear from its seeds
    /// holds nothing, and its majority of one says nothing.
    pub fn is_sovereign(&self) -> bool {
        !self.is_replicated() && !self.claimed().is_empty()
    }

    /// Whether every key can be asked of a living member that holds it. One that starts has yet to meet them, and lacks what they have.
    pub fn reaches_all(&self) -> bool {
        self.routes.iter().all(|route| route.holders.iter().any(|peer| self.is_alive(*peer)))
    }

    /// Whether no other member holds anything, or did.
    pub fn is_first(&self) -> bool {
        self.others().all(|(_, peer)| peer.member.held.partitions.is_empty())
    }

    /// Partitions with fewer living holders among their owners than owners.
    pub fn under_replicated(&self) -> usize {
        let held_by = |route: &Route, owner: &PeerIx| self.is_alive(*owner) && route.holders.contains(owner);
        self.routed(|route| route.owners.iter().any(|owner| !held_by(route, owner))).count().into()
    }
}

/// Numbers members and draws views. One per node.
#[derive(Debug)]
pub struct Cartographer {
    me: NodeId,
    numbers: BTreeMap<NodeId, PeerIx>,
    standby: Arc<Standby>,
}

impl Cartographer {
    /// For the node named `me`, which becomes number 0.
    pub fn new(me: NodeId) -> Self {
        Self { numbers: BTreeMap::from([(me.clone(), PeerIx(0))]), me, standby: Arc::default() }
    }

    /// Draws the picture that these three give.
    pub fn draw(&mut self, membership: &Membership, ring: Arc<Ring>, sightings: &BTreeMap<NodeId, Sighting>) -> View {
        let mut peers = BTreeMap::new();
        // A node that has left sees itself until it ends.
        for member in membership.iter().filter(|member| !member.is_tombstone() || member.id == self.me) {
            let next = PeerIx(u32::try_from(self.numbers.len()).expect("fewer than 2^32 members in one life"));
            let ix = *self.numbers.entry(member.id.clone()).or_insert(next);
            let (liveness, address) = if member.id == self.me {
                (Liveness::Alive, member.address.parse().ok())
            } else {
                match sightings.get(&member.id) {
                    // What is known of another life says nothing about this one.
                    Some(seen) if seen.incarnation == member.incarnation => (seen.liveness, Some(seen.address)),
                    _ => (Liveness::Down, member.address.parse().ok()),
                }
            };
            peers.insert(ix, Peer { member: member.clone(), liveness, address, partitions: 0 });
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
        let (kept, lost) = (sets(Member::held_before), sets(Member::lost));
        let held = claims(&peers, &membership.superseded());
        // Partitions with the same owners that are in the same of all these sets have the same route: a thousand look-ups and some dozen routes.
        let told: Vec<&PartitionSet> = held.iter().chain(&kept).chain(&lost).map(|(_, set)| set).collect();
        let (mut routes, mut numbers) =
            (Vec::new(), HashMap::<(&[u16], SmallVec<[u64; 2]>), u16, FixedState>::default());
        let route_of: Box<[u16]> = Partition::all()
            .map(|partition| {
                let bits = |sets: &[&PartitionSet]| {
                    sets.iter().rev().fold(0, |bits, set| bits << 1 | u64::from(set.contains(partition)))
                };
                let alike = (ring.replicas(partition), told.chunks(64).map(bits).collect());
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
            lapses: 0,
            standby: self.standby.clone(),
            features: Arc::default(),
            lost_bootstrap: lost_bootstrap(&peers, &superseded, me),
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

/// The claims to hold partitions that count. Members that founded a cluster on their own and then met another one each claim to hold
/// everything, and only one of these claims can be true: that with more claimants behind it, then the older.
fn claims(peers: &BTreeMap<PeerIx, Peer>, superseded: &BTreeSet<&NodeId>) -> Vec<(PeerIx, PartitionSet)> {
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
    let mut backing: BTreeMap<u64, usize> = BTreeMap::new();
    for peer in members {
        *backing.entry(peer.member.held.founding).or_default() += 1;
    }
    backing.into_iter().max_by_key(|(id, members)| (*members, std::cmp::Reverse(*id))).map(|(id, _)| id)
}

/// See [`View::lost_bootstrap`]. Members that are restarting from disk count, although they have no claim yet.
fn lost_bootstrap(peers: &BTreeMap<PeerIx, Peer>, superseded: &BTreeSet<PeerIx>, me: PeerIx) -> Option<u64> {
    let has_data = |peer: &&Peer| !peer.member.held_now().union(&peer.member.held_before()).is_empty();
    let own = peers.get(&me).filter(has_data)?.member.held.founding;
    let current = peers.iter().filter(|(ix, _)| !superseded.contains(ix)).map(|(_, peer)| peer);
    (winning_bootstrap(current.filter(has_data))? != own && !injected_bug!(EagerBootstrap)).then_some(own)
}

/// Who holds the partition, owners first.
fn holders(partition: Partition, owners: &Peers, held: &[(PeerIx, PartitionSet)]) -> Peers {
    let here: Peers = held.iter().filter(|(_, held)| held.contains(partition)).map(|(peer, _)| *peer).collect();
    let holds = |peer: &PeerIx| here.contains(peer) || injected_bug!(JoiningReader);
    let mut holders: Peers = owners.iter().copied().filter(holds).collect();
    holders.extend(here.iter().copied().filter(|peer| !owners.contains(peer)));
    holders
}

fn route(owners: &Peers, holders: &Peers, peers: &BTreeMap<PeerIx, Peer>) -> Route {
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

/// See [`Route::mark`]: over names and incarnations, since the numbers are this process's own.
fn mark(owners: &Peers, holders: &Peers, peers: &BTreeMap<PeerIx, Peer>) -> u32 {
    if injected_bug!(EqualRoutes) {
        return 0;
    }
    let mut lives: SmallVec<[(bool, &str, u64); 6]> = SmallVec::new();
    for (holds, set) in [(false, owners), (true, holders)] {
        let members = set.iter().filter_map(|peer| peers.get(peer));
        lives.extend(members.map(|peer| (holds, peer.member.id.as_str(), peer.member.incarnation)));
    }
    lives.sort_unstable();
    let mut bytes: SmallVec<[u8; 240]> = SmallVec::new();
    for (holds, id, incarnation) in lives {
        bytes.push(u8::from(holds));
        bytes.extend_from_slice(id.as_bytes());
        // No name has this byte, so the end of one is not the start of a number.
        bytes.push(0);
        bytes.extend_from_slice(&incarnation.to_le_bytes());
    }
    xxh3_64(&bytes) as u32
}
