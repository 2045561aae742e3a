//! Tests of releasing partitions and leaving the cluster.

use super::*;

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn departure_waits_for_handoff() {
    let mut world = World::bootstrapped(2);
    for name in &["b", "c"] {
        world.start(name, true);
    }
    world.run(15_000);
    for n in 0..300 {
        world.write(n % 3);
    }
    world.leave("a");
    assert!(world.membership.joined().all(|member| member.id != id("a")));
    world.cut.push(("a", "b"));
    world.run(20_000);
    assert!(!world.at("a").gone && !world.at("a").planner.held().is_empty(), "b has not got what it owns now");
    world.cut.clear();
    world.run(15_000);
    assert!(world.at("a").gone);
    world.assert_converged();
    // The node rejoins.
    world.start("a", true);
    world.run(15_000);
    assert!(!world.at("a").view.owned().is_empty());
    world.assert_converged();
}

#[test]
fn missed_write_blocks_release() {
    let mut world = World::bootstrapped(1);
    world.start("b", true);
    while world.at("b").planner.held().is_empty() {
        world.run(TICK_MS);
    }
    // `b` has claimed partitions but misses a write from the former owner.
    world.refresh_view(0);
    let claimed = world.at("b").planner.held();
    let missed: PartitionSet = claimed.iter().take(1).collect();
    let b = world.at("a").view.find(&id("b")).unwrap().0;
    let now = world.now;
    let node = &mut world.nodes[0];
    node.planner.diverged(b, &missed);
    for look in 0..50 {
        let now = now + look * TICK_MS;
        for step in node.planner.steps(&node.view, (&PartitionSet::EMPTY, &PartitionSet::EMPTY), now) {
            let Step::Compare(peer, partitions) = step else { continue };
            for partition in partitions.difference(&missed).iter() {
                node.planner.compared(peer, partition, Compared::default());
            }
            let failed = partitions.intersection(&missed);
            node.planner.session_over(&node.view, peer, &SessionEnd { failed, ..SessionEnd::default() }, now);
        }
    }
    let given = PartitionSet::FULL.difference(&node.planner.held());
    assert_eq!(given.union(&missed), claimed);
    assert!(given != claimed && given.count() > 1, "b lacks something of it");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn surplus_replica_is_repaired_before_release() {
    let mut world = World::new(3);
    for (n, name) in ["a", "b", "c"].iter().enumerate() {
        world.start(name, n > 0);
    }
    world.assert_converges_in(21_000);
    let put = |world: &mut World, first: u32, written: u64| {
        for partition in Partition::all() {
            for n in [0, 2] {
                world.nodes[n].data.entry(partition).or_default().insert((written, first + u32::from(partition.0)));
            }
        }
    };
    // `c` repairs old entries that `b` lacks.
    let old = world.now - 10_000;
    put(&mut world, 10_000, old);
    let b = world.at("c").view.find(&id("b")).unwrap().0;
    world.nodes[2].planner.diverged(b, &PartitionSet::FULL);
    world.run(1_000);
    // `a` and `c` acknowledge writes while `b` is isolated.
    world.cut.extend([("a", "b"), ("b", "c")]);
    let now = world.now;
    put(&mut world, 20_000, now);
    for name in &["a", "b", "c"] {
        world.change(name, |member| member.replication = 2);
    }
    world.run(6_000);
    let elsewhere = world.at("a").view.owned().intersection(&world.at("b").view.owned());
    assert!(
        elsewhere.count() > 200 && elsewhere.difference(&world.at("c").planner.held()).is_empty(),
        "it may be needed"
    );
    world.cut.clear();
    world.run(6_000);
    assert_eq!(world.at("c").planner.held(), world.at("c").view.owned());
}
