//! Tests of bootstrapping and of merging separately bootstrapped clusters.

use super::*;

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn bootstrap_requires_reaching_seeds() {
    let mut world = World::new(3);
    world.start("a", true);
    world.run(10 * BOOTSTRAP_AFTER_MS);
    assert!(world.membership.member(&id("a")).unwrap().held_now().is_empty());
    world.seeds_met = true;
    world.start("b", true);
    world.run(BOOTSTRAP_AFTER_MS - TICK_MS);
    assert!(world.membership.member(&id("b")).unwrap().held_now().is_empty());
    world.assert_converges_in(10_000);
}

#[test]
fn older_bootstrap_wins_without_data_loss() {
    let mut world = World::new(3);
    world.start("a", false);
    let older_bootstrap = world.now;
    world.run(5_000);
    for _ in 0..50 {
        world.write(0);
    }
    // `b` bootstrapped separately and has its own data.
    world.start("b", false);
    for key in 1_000..1_050 {
        let partition = Partition((key * 37 % 1024) as u16);
        let key = (world.now, key);
        world.nodes[1].data.entry(partition).or_default().insert(key);
        world.written.insert(key);
    }
    world.refresh_view(1);
    world.assert_converges_in(15_000);
    for name in ["a", "b"] {
        let held = world.membership.member(&id(name)).unwrap().held;
        assert_eq!((held.partitions, held.founding), (PartitionSet::FULL, older_bootstrap), "{name}");
        assert!(world.at(name).planner.foreign().is_empty(), "what {name} holds now descends from one founding");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn mutual_seeds_bootstrap_one_cluster() {
    let mut world = World::new(3);
    world.seeds_met = true;
    for name in &["a", "b", "c"] {
        world.start(name, true);
    }
    world.assert_converges_in(15_000);
    let bootstrap_ids: BTreeSet<u64> = world.membership.iter().map(|member| member.held.founding).collect();
    assert_eq!(bootstrap_ids.len(), 1);
}
