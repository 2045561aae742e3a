//! Tests of weight, zone and replication factor changes, and of progress reporting.

use super::*;
use crate::cluster::membership::REPLICATE_TO_ALL;

/// A cluster of the named nodes with 300 keys.
fn world(copies: u16, names: &[&str]) -> World {
    let mut world = World::new(copies);
    for (n, name) in names.iter().enumerate() {
        world.start(name, n > 0);
        world.run(12_000);
    }
    for n in 0..300 {
        world.write(n % names.len());
    }
    world
}

fn held(world: &World) -> Vec<u16> {
    world.nodes.iter().map(|node| node.planner.held().count()).collect()
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn data_follows_a_share_that_changes_at_runtime() {
    let mut world = world(1, &["a", "b", "c"]);
    world.change("c", |c| c.weight = 2);
    world.assert_converges_in(15_000);
    assert!(world.at("c").planner.held().count() > 400, "half of all: {:?}", held(&world));
    world.change("a", |a| a.weight = 0);
    world.assert_converges_in(15_000);
    assert!(world.at("a").planner.held().is_empty(), "a gateway");
    // As many copies as zones: each zone has one.
    let mut world = self::world(2, &["a", "b", "c"]);
    world.change("c", |c| c.zone = Some("far".into()));
    world.assert_converges_in(15_000);
    assert_eq!(world.at("c").planner.held(), PartitionSet::FULL);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn highest_replication_factor_applies() {
    let mut world = world(2, &["a", "b", "c", "d"]);
    // A higher replication factor takes effect with the first restart.
    for name in ["a", "b", "c", "d"] {
        world.copies = 3;
        world.start(name, true);
        world.assert_converges_in(15_000);
        assert_eq!(held(&world).iter().sum::<u16>(), 3 * 1024);
    }
    // A lower one takes effect only after the last restart.
    world.copies = 2;
    for (name, copies) in [("a", 3), ("b", 3), ("c", 3), ("d", 2)] {
        world.start(name, true);
        world.assert_converges_in(15_000);
        assert_eq!(held(&world).iter().sum::<u16>(), copies * 1024, "after {name}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn full_replication_excludes_gateways() {
    let mut world = world(REPLICATE_TO_ALL, &["a", "b", "c", "d"]);
    world.start_as(Member { weight: 0, replication: REPLICATE_TO_ALL, ..member("gateway") }, true);
    world.assert_converges_in(15_000);
    assert_eq!(held(&world), [1024, 1024, 1024, 1024, 0]);
    world.write(4);
    world.assert_converges_in(1_000);
}

#[test]
fn progress_estimates_remaining_time() {
    let mut world = world(1, &["a", "b"]);
    let moving = |world: &World, name: &str| world.at(name).planner.moving(&world.at(name).view, world.now);
    assert_eq!(moving(&world, "a"), None);
    world.leave("b");
    world.run(TICK_MS);
    let begun = moving(&world, "b").expect("it has to give all it has");
    assert_eq!((begun.left, begun.moved, begun.left_ms), (usize::from(world.at("b").planner.held().count()), 0, None));
    let mut seen = Vec::new();
    for _ in 0..100 {
        world.run(TICK_MS);
        seen.extend(moving(&world, "a").filter(|moving| moving.moved > 0));
    }
    assert!(world.at("b").gone && moving(&world, "a").is_none());
    for moving in seen {
        let expected = moving.elapsed_ms * moving.left as u64 / moving.moved as u64;
        assert_eq!(moving.left_ms, Some(expected), "{moving:?}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn missed_writes_count_until_repaired() {
    let mut world = world(2, &["a", "b"]);
    world.run(15_000);
    let uneven = |world: &World| world.at("a").planner.uneven(&world.at("a").view);
    assert_eq!(uneven(&world), 0);
    let b = world.at("a").view.find(&id("b")).unwrap().0;
    let missed: PartitionSet = Partition::all().take(7).collect();
    world.nodes[0].planner.diverged(b, &missed);
    assert_eq!(uneven(&world), 7);
    world.run(5_000);
    assert_eq!(uneven(&world), 0);
}
