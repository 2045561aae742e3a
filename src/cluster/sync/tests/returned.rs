//! Tests of nodes that restart with data on disk.

use super::*;

impl World {
    /// Restarts a node with its data and previous claim.
    fn restart(&mut self, name: &str) {
        let before = self.membership.member(&id(name)).unwrap().clone();
        let data = self.at(name).data.clone();
        self.start_as(Member { replication: self.copies, durable: true, ..member(name) }, true);
        let node = self.nodes.last_mut().unwrap();
        node.data = data;
        let planner = Planner::new(self.now, true);
        node.planner = planner.returning(before.held.partitions, before.held.founding);
    }

    fn three() -> Self {
        let mut world = Self::joined_by(3, &["b", "c"], 10_000);
        for n in 0..100 {
            world.write(n % 3);
        }
        world.assert_converged();
        world
    }

    fn holds(&self, name: &str) -> bool {
        self.at(name).planner.held() == PartitionSet::FULL
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn single_restart_repairs_before_claiming() {
    let mut world = World::three();
    world.set_up("c", false);
    world.run(1_000);
    for _ in 0..100 {
        world.write(0);
    }
    world.restart("c");
    world.cut = vec![("a", "c"), ("b", "c")];
    world.run(5_000);
    assert!(world.at("c").planner.held().is_empty(), "others have what it missed");
    world.cut.clear();
    world.assert_converges_in(10_000);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn joint_restart_reclaims_with_one_node_down() {
    let mut world = World::three();
    for name in ["a", "b", "c"] {
        world.set_up(name, false);
    }
    world.run(1_000);
    world.restart("a");
    world.run(500);
    assert!(world.at("a").planner.held().is_empty(), "it listens first");
    world.restart("b");
    world.run(2_500);
    assert!(world.holds("a") && world.holds("b"));
    let route = world.at("a").view.route(Partition(0));
    assert_eq!(route.holders.len(), 3, "the one that is away counts");
    world.restart("c");
    world.assert_converges_in(10_000);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn restart_repairs_with_live_minority() {
    let mut world = World::three();
    world.set_up("c", false);
    world.run(1_000);
    for _ in 0..100 {
        world.write(0);
    }
    // The end of its log is lost.
    world.restart("b");
    let latest = world.written.iter().next_back().copied().unwrap();
    for keys in world.nodes.last_mut().unwrap().data.values_mut() {
        keys.retain(|key| *key != latest);
    }
    world.cut = vec![("a", "b")];
    world.run(5_000);
    assert!(world.at("b").planner.held().is_empty(), "a has what b lost");
    world.cut.clear();
    world.run(1_000);
    assert!(world.holds("b"));
}

#[test]
fn joiner_waits_for_restarting_holder() {
    let mut world = World::bootstrapped(1);
    for _ in 0..100 {
        world.write(0);
    }
    world.start("b", true);
    world.run(TICK_MS);
    world.restart("a");
    world.run(1_000);
    assert!(world.at("b").planner.held().is_empty(), "a will say what it has kept");
    world.assert_converges_in(20_000);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn joiners_wait_for_restarting_majority() {
    let mut world = World::three();
    world.set_up("c", false);
    world.run(TICK_MS);
    for _ in 0..100 {
        world.write(0);
    }
    world.set_up("a", false);
    world.set_up("b", false);
    world.set_up("c", true);
    world.run(1_000);
    let joiners = ["d", "e", "f"];
    for name in &joiners {
        world.start(name, true);
    }
    world.run(5_000);
    world.restart("a");
    world.restart("b");
    world.cut = ["c", "d", "e", "f"].iter().flat_map(|name| [("a", *name), ("b", *name)]).collect();
    world.run(5_000);
    for name in joiners {
        assert!(world.at(name).planner.held().is_empty(), "{name} has heard of c alone");
    }
    world.cut.clear();
    world.assert_converges_in(30_000);
}

#[test]
fn standalone_node_reclaims_immediately() {
    let mut world = World::bootstrapped(3);
    for _ in 0..10 {
        world.write(0);
    }
    world.restart("a");
    world.run(TICK_MS);
    assert!(world.holds("a"));
}

#[test]
fn a_node_without_seeds_holds_everything_at_once() {
    let mut world = World::new(3);
    world.start("a", false);
    world.run(TICK_MS);
    assert_eq!(world.membership.member(&id("a")).unwrap().held_now(), PartitionSet::FULL);
}

/// Concurrent claimants and one uninformed member could form a majority disjoint from that of the old holders.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn new_owners_claim_in_order() {
    let mut world = World::three();
    world.start("d", true);
    world.start("e", true);
    world.run(1_000);
    let deafen = |world: &mut World, deaf| {
        for node in world.nodes.iter_mut().filter(|node| ["d", "e"].contains(&node.id.as_str())) {
            node.deaf = deaf;
        }
    };
    deafen(&mut world, true);
    world.run(20_000);
    let [d, e] = ["d", "e"].map(|name| world.at(name).planner.held());
    assert!(!d.is_empty() && !e.is_empty() && d.intersection(&e).is_empty());
    deafen(&mut world, false);
    world.assert_converges_in(20_000);
}
