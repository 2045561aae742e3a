//! Tests of the repair planner on a model cluster with simulated time and sets of keys as data.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::base::id::NodeId;
use crate::base::test_cases::cases;
use crate::cluster::fixtures::{id, member};
use crate::cluster::membership::{Member, Membership};
use crate::cluster::ring::Ring;
use crate::cluster::view::{LivenessReport, ViewBuilder};

mod bootstrap;
mod release;
mod returned;
mod sessions;
mod share;

/// The planner's tick interval, as in the actor.
const TICK_MS: u64 = 100;
/// Normal replication lag.
const IN_FLIGHT_MS: u64 = 2_000;

struct Node {
    id: NodeId,
    planner: Planner,
    builder: ViewBuilder,
    view: View,
    /// The inputs of the current view.
    drawn_from: (u64, Vec<bool>),
    /// Keys, by when they were written.
    data: BTreeMap<Partition, BTreeSet<(u64, u32)>>,
    /// The node is reachable.
    up: bool,
    /// The node receives no view updates.
    deaf: bool,
    /// The node has left and stopped.
    gone: bool,
}

impl Node {
    fn holds(&self, partition: Partition) -> bool {
        self.planner.held().contains(partition)
    }

    fn filled(&self) -> PartitionSet {
        self.data.iter().filter(|(_, keys)| !keys.is_empty()).map(|(partition, _)| *partition).collect()
    }
}

struct World {
    now: UnixMs,
    copies: u16,
    membership: Membership,
    nodes: Vec<Node>,
    keys: u32,
    /// Writes applied by at least one node.
    written: BTreeSet<(u64, u32)>,
    /// Pairs of names whose comparisons fail.
    cut: Vec<(&'static str, &'static str)>,
    /// Every key is leased, so repair transfers nothing.
    promised: bool,
    /// Every node has heard most of its seeds.
    seeds_met: bool,
}

impl World {
    fn new(copies: u16) -> Self {
        Self {
            now: 1_000_000,
            copies,
            membership: Membership::default(),
            nodes: Vec::new(),
            keys: 0,
            written: BTreeSet::new(),
            cut: Vec::new(),
            promised: false,
            seeds_met: false,
        }
    }

    /// A cluster bootstrapped by `a`.
    fn bootstrapped(copies: u16) -> Self {
        let mut world = Self::new(copies);
        world.start("a", false);
        world.run(1_000);
        world
    }

    /// A bootstrapped cluster, `ms` after `others` have joined it.
    fn joined_by(copies: u16, others: &[&str], ms: u64) -> Self {
        let mut world = Self::bootstrapped(copies);
        for name in others {
            world.start(name, true);
        }
        world.run(ms);
        world
    }

    /// Starts a node and adds it to the shared membership.
    fn start(&mut self, name: &str, has_seeds: bool) {
        self.start_as(Member { replication: self.copies, ..member(name) }, has_seeds);
    }

    /// Starts a node with the given record.
    fn start_as(&mut self, member: Member, has_seeds: bool) {
        let me = member.id.clone();
        self.membership.join(Member { incarnation: self.now, ..member }).unwrap();
        self.nodes.retain(|node| node.id != me);
        let mut builder = ViewBuilder::new(me.clone());
        let view = builder.build(&self.membership, Arc::new(Ring::build(&self.membership)), &BTreeMap::new());
        let planner = Planner::new(self.now, has_seeds);
        let drawn_from = (0, Vec::new());
        let data = BTreeMap::new();
        let up = true;
        let deaf = false;
        let gone = false;
        self.nodes.push(Node { id: me, planner, builder, view, drawn_from, data, up, deaf, gone });
    }

    /// Changes a node's record.
    fn change(&mut self, name: &str, how: impl FnOnce(&mut Member)) {
        let mut me = self.membership.member(&id(name)).unwrap().clone();
        how(&mut me);
        self.membership.join(me).unwrap();
    }

    fn at(&self, name: &str) -> &Node {
        self.nodes.iter().find(|node| node.id == id(name)).unwrap()
    }

    /// Starts a leave, unless the node is the last member.
    fn leave(&mut self, name: &str) {
        if self.membership.joined().any(|member| member.id != id(name)) {
            self.membership.leave(&id(name)).unwrap();
        }
    }

    fn set_up(&mut self, name: &str, up: bool) {
        self.nodes.iter_mut().find(|node| node.id == id(name)).unwrap().up = up;
    }

    /// Refreshes the view of node `n`.
    fn refresh_view(&mut self, n: usize) {
        let from = (self.membership.digest(), self.nodes.iter().map(|node| node.up && !node.gone).collect::<Vec<_>>());
        if self.nodes[n].drawn_from == from || self.nodes[n].deaf {
            return;
        }
        let address = "10.0.0.1:5000".parse().unwrap();
        let liveness_report = |node: &Node| {
            let liveness = if node.up && !node.gone { Liveness::Alive } else { Liveness::Down };
            let incarnation = self.membership.member(&node.id)?.incarnation;
            Some((node.id.clone(), LivenessReport { liveness, incarnation, address }))
        };
        // Isolation is symmetric.
        let liveness_reports =
            if self.nodes[n].up { self.nodes.iter().filter_map(liveness_report).collect() } else { BTreeMap::new() };
        let node = &mut self.nodes[n];
        node.view = node.builder.build(&self.membership, Arc::new(Ring::build(&self.membership)), &liveness_reports);
        node.view.seeds_met = self.seeds_met;
        node.drawn_from = from;
        node.planner.view_changed(&node.view, self.now);
    }

    fn turn(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        if node.gone {
            return;
        }
        let steps = node.planner.steps(&node.view, (&node.filled(), &PartitionSet::EMPTY), self.now);
        for step in steps {
            match step {
                Step::Claim { partitions, founding } if self.nodes[n].up => {
                    let me = self.nodes[n].id.clone();
                    let incarnation = self.membership.member(&me).unwrap().incarnation;
                    self.membership.set_held(&me, incarnation, partitions, founding, &PartitionSet::FULL).unwrap();
                }
                Step::Claim { .. } | Step::Settle(_) | Step::Unsettle | Step::Lapse(_) => {}
                Step::Drop(partitions) => self.drop_data(n, &partitions),
                Step::Depart if self.nodes[n].up => {
                    assert!(self.nodes[n].filled().is_empty(), "{} left with data", self.nodes[n].id);
                    self.membership.left(&self.nodes[n].id).unwrap();
                    self.nodes[n].gone = true;
                }
                Step::Depart => {}
                Step::Compare(peer, partitions) => self.compare(n, peer, &partitions),
            }
        }
    }

    /// Drops partitions, asserting that every owner has their keys.
    fn drop_data(&mut self, n: usize, partitions: &PartitionSet) {
        for partition in partitions.iter() {
            let gone = self.nodes[n].data.remove(&partition).unwrap_or_default();
            for owner in self.nodes[n].view.route(partition).owners.clone() {
                let owner = self.nodes[n].view.peer(owner).unwrap().member.id.clone();
                let has = self.at(owner.as_str()).data.get(&partition).cloned().unwrap_or_default();
                assert!(gone.is_subset(&has), "{} drops what {owner} lacks", self.nodes[n].id);
            }
        }
    }

    fn compare(&mut self, n: usize, peer: PeerIx, partitions: &PartitionSet) {
        let me = self.nodes[n].id.clone();
        let to = self.nodes[n].view.peer(peer).unwrap().member.id.clone();
        let other = self.nodes.iter().position(|node| node.id == to).unwrap();
        let is_cut = self.cut.iter().any(|(a, b)| [(id(a), id(b)), (id(b), id(a))].contains(&(me.clone(), to.clone())));
        if is_cut || !self.nodes[n].up || !self.nodes[other].up || self.nodes[other].gone {
            return self.over(n, peer, SessionEnd { failed: *partitions, ..SessionEnd::default() });
        }
        for partition in partitions.iter() {
            let ours = self.nodes[n].data.get(&partition).cloned().unwrap_or_default();
            let theirs = self.nodes[other].data.get(&partition).cloned().unwrap_or_default();
            let old = |(written, _): &&(u64, u32)| written + IN_FLIGHT_MS < self.now;
            let result = Compared {
                differing: ours.symmetric_difference(&theirs).count(),
                pulled_old: theirs.difference(&ours).filter(old).count(),
                pushed_old: ours.difference(&theirs).filter(old).count(),
                adopted: false,
                incomplete: self.promised && !theirs.is_subset(&ours),
                agreed: self.nodes[n].view.marks(partitions) == self.nodes[other].view.marks(partitions),
            };
            let both: BTreeSet<_> = ours.union(&theirs).copied().collect();
            if !both.is_empty() && !self.promised {
                self.nodes[n].data.insert(partition, both.clone());
                self.nodes[other].data.insert(partition, both);
            }
            self.nodes[n].planner.compared(peer, partition, result);
        }
        self.over(n, peer, SessionEnd::default());
    }

    fn over(&mut self, n: usize, peer: PeerIx, end: SessionEnd) {
        let node = &mut self.nodes[n];
        node.planner.session_over(&node.view, peer, &end, self.now);
    }

    /// Writes a new key to the replicas that `through` considers alive.
    fn write(&mut self, through: usize) {
        self.keys += 1;
        let key = self.keys;
        let partition = Partition((self.keys * 37 % 1024) as u16);
        let view = &self.nodes[through].view;
        let living = view.route(partition).replicas().filter(|peer| view.is_alive(*peer));
        let to: Vec<NodeId> = living.map(|peer| view.peer(peer).unwrap().member.id.clone()).collect();
        for node in self.nodes.iter_mut().filter(|node| to.contains(&node.id) && node.up && !node.gone) {
            node.data.entry(partition).or_default().insert((self.now, key));
            self.written.insert((self.now, key));
        }
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.now += TICK_MS;
            for n in 0..self.nodes.len() {
                self.refresh_view(n);
                self.turn(n);
            }
        }
    }

    fn assert_converges_in(&mut self, ms: u64) {
        self.run(ms);
        self.assert_converged();
    }

    /// Asserts that each node holds exactly its own partitions, with every key ever written.
    fn assert_converged(&self) {
        let kept: BTreeSet<(u64, u32)> =
            self.nodes.iter().flat_map(|node| node.data.values().flatten()).copied().collect();
        assert_eq!(kept, self.written);
        for node in self.nodes.iter().filter(|node| !node.gone) {
            let owned = node.view.owned();
            assert_eq!((node.planner.held(), node.planner.syncing(&node.view)), (owned, 0), "{}", node.id);
            assert!(node.filled().difference(&owned).is_empty(), "{} keeps what others own", node.id);
            for (partition, keys) in &node.data {
                let all = self.written.iter().filter(|(_, key)| key * 37 % 1024 == u32::from(partition.0));
                assert!(all.eq(keys), "{} lacks keys of {partition:?}", node.id);
            }
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn claim_requires_repair_with_every_live_replica() {
    let mut world = World::joined_by(3, &["b"], 10_000);
    for n in 0..200 {
        world.write(n % 2);
    }
    world.cut.push(("b", "c"));
    world.start("c", true);
    world.run(20_000);
    assert!(world.at("c").planner.held().is_empty(), "b may have keys that a lacks");
    assert_eq!(world.at("c").planner.syncing(&world.at("c").view), 1024);
    world.cut.clear();
    world.assert_converges_in(10_000);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn incomplete_repair_blocks_claim() {
    let mut world = World::bootstrapped(2);
    for _ in 0..200 {
        world.write(0);
    }
    world.promised = true;
    world.start("b", true);
    world.run(20_000);
    let b = world.at("b").planner.held();
    assert!(
        !b.is_empty() && world.at("a").data.keys().all(|partition| !b.contains(*partition)),
        "incomplete partitions were claimed"
    );
    world.promised = false;
    world.assert_converges_in(10_000);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn claim_requires_majority_on_same_route() {
    let mut world = World::joined_by(2, &["b"], 10_000);
    world.nodes[0].deaf = true;
    world.start("c", true);
    world.run(20_000);
    assert!(world.at("c").planner.held().is_empty(), "a still uses the old route");
    world.nodes[0].deaf = false;
    world.assert_converges_in(10_000);
}

#[test]
fn claims_are_batched_except_the_last() {
    let mut world = World::bootstrapped(1);
    world.start("b", true);
    world.cut.push(("a", "b"));
    world.run(10_000);
    let begun = world.now + super::sessions::RETRY_MS;
    let b = &mut world.nodes[1];
    let a = b.view.find(&id("a")).unwrap().0;
    let owned = b.view.owned();
    let mut claims = vec![];
    let step = b.planner.steps(&b.view, (&PartitionSet::EMPTY, &PartitionSet::EMPTY), begun).pop();
    assert_eq!(step, Some(Step::Compare(a, owned)));
    let agreed = Compared { agreed: true, ..Compared::default() };
    for (now, partition) in (begun..).step_by(10).zip(owned.iter()) {
        let held = b.planner.held();
        b.planner.compared(a, partition, agreed);
        b.planner.steps(&b.view, (&PartitionSet::EMPTY, &PartitionSet::EMPTY), now);
        if b.planner.held() != held {
            claims.push(now);
        }
    }
    assert_eq!(b.planner.held(), owned);
    assert_eq!(claims.pop(), Some(begun + 10 * (u64::from(owned.count()) - 1)), "the final claim is immediate");
    assert!(claims.len() > 3 && claims.windows(2).all(|two| two[1] - two[0] == CLAIM_EVERY_MS), "{claims:?}");
}

#[test]
fn release_waits_for_every_owner() {
    let mut world = World::bootstrapped(1);
    for _ in 0..300 {
        world.write(0);
    }
    world.start("b", true);
    let mut moved = 0;
    for _ in 0..200 {
        world.run(TICK_MS);
        let [a, b] = ["a", "b"].map(|name| world.at(name));
        for partition in Partition::all() {
            assert!(a.holds(partition) || b.holds(partition), "nobody holds {partition:?}");
            assert!(!a.view.route(partition).holders.is_empty() && !b.view.route(partition).holders.is_empty());
        }
        moved = b.planner.held().count();
    }
    assert_eq!(moved, world.at("b").view.owned().count());
    assert!(moved > 400);
    world.assert_converged();
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn claim_after_data_loss_requires_holder_majority() {
    let mut world = World::joined_by(3, &["b", "c"], 10_000);
    for n in 0..100 {
        world.write(n % 3);
    }
    world.set_up("c", false);
    world.start("b", true);
    world.run(15_000);
    assert!(world.at("b").planner.held().is_empty(), "what b and c alone had acknowledged may be missing in a");
    world.set_up("c", true);
    world.assert_converges_in(10_000);
}

#[test]
fn last_member_claims_everything() {
    let mut world = World::joined_by(1, &["b"], 15_000);
    assert!(world.at("b").planner.held() != PartitionSet::FULL);
    world.membership.forget(&id("a")).unwrap();
    world.nodes.retain(|node| node.id == id("b"));
    world.run(5_000);
    assert_eq!(world.membership.member(&id("b")).unwrap().held_now(), PartitionSet::FULL);
}

#[test]
fn full_round_counts_divergent_keys() {
    let mut world = World::joined_by(2, &["b"], 30_000);
    let (at, differing) = world.at("a").planner.last_round().unwrap();
    assert_eq!(differing, 0);
    world.write(0);
    world.nodes[1].data.clear();
    world.run(ROUND_EVERY_MS + 5_000);
    let rounds = ["a", "b"].map(|name| world.at(name).planner.last_round().unwrap());
    assert!(rounds[0].0 > at && rounds.iter().map(|(_, differing)| differing).sum::<usize>() == 1, "{rounds:?}");
    world.assert_converged();
}

#[derive(Clone, Debug)]
enum Event {
    Join,
    Leave(usize),
    Pause(usize),
    Resume,
    Write(usize),
    /// Runs this many ticks while one node keeps its old view.
    Run(u64, usize),
}

fn any_event() -> impl Strategy<Value = Event> {
    prop_oneof![
        1 => Just(Event::Join),
        1 => (0..4usize).prop_map(Event::Leave),
        1 => (0..4usize).prop_map(Event::Pause),
        2 => Just(Event::Resume),
        6 => (0..4usize).prop_map(Event::Write),
        // Staleness must be shorter than the ownership grace period.
        6 => (1..10u64, 0..4usize).prop_map(|(ticks, blind)| Event::Run(ticks, blind)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(48)))]
    #[test]
    #[cfg_attr(unoptimized, ignore = "slow")]
    fn random_events_converge_without_loss(
        copies in 1..4u16, events in prop::collection::vec(any_event(), 1..40),
    ) {
        let mut world = World::new(copies);
        world.start("n0", false);
        world.run(500);
        for event in events {
            let count = world.nodes.len();
            match event {
                Event::Join if count < 4 => world.start(&format!("n{count}"), true),
                Event::Join => {}
                Event::Leave(n) => world.leave(&format!("n{}", n % count)),
                Event::Pause(n) => {
                    if world.nodes.iter().all(|node| node.up) && count > 1 {
                        world.nodes[n % count].up = false;
                    }
                }
                Event::Resume => {
                    for node in &mut world.nodes {
                        node.up = true;
                    }
                }
                Event::Write(n) => {
                    if world.nodes[n % count].up && !world.nodes[n % count].gone {
                        world.write(n % count);
                    }
                }
                Event::Run(ticks, blind) => {
                    for _ in 0..ticks {
                        world.now += TICK_MS;
                        for n in (0..count).filter(|n| *n != blind % count) {
                            world.refresh_view(n);
                            world.turn(n);
                        }
                    }
                    world.refresh_view(blind % count);
                }
            }
        }
        for node in &mut world.nodes {
            node.up = true;
        }
        world.assert_converges_in(60_000);
    }
}
