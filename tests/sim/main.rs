//! Whole nodes in a simulated world: one seed of every scenario, and that one seed is one run. Seeds that once failed are kept here.
//! `cargo run --release --features sim --example simulate` runs any number.

#[allow(dead_code, unused_imports, reason = "the command `simulate` uses the rest")]
mod world;

use trellis::base::level::Level;
use world::{Outcome, Scenario, Task};

fn run(scenario: Scenario, seed: u64) -> Outcome {
    world::run(Task { scenario, seed, level: None, trace: false })
}

fn holds(scenario: Scenario, seed: u64) {
    passes(scenario, seed, &run(scenario, seed));
}

fn passes(scenario: Scenario, seed: u64, outcome: &Outcome) {
    assert!(outcome.failures.is_empty(), "{scenario:?} seed {seed}: {:#?}", outcome.failures);
    assert!(outcome.quorum_writes > 0, "{scenario:?} seed {seed}: no load");
}

#[test]
fn one_seed_gives_one_run() {
    for scenario in [Scenario::Calm, Scenario::Crash, Scenario::Combined] {
        assert_eq!(run(scenario, 1).hash, run(scenario, 1).hash, "{scenario:?}");
    }
    assert_ne!(run(Scenario::Calm, 1).hash, run(Scenario::Calm, 2).hash);
}

macro_rules! scenarios {
    ($($name:ident => $scenario:ident,)*) => {
        $(#[test] fn $name() { holds(Scenario::$scenario, 0); })*
    };
}

scenarios! {
    a_cluster_without_trouble_counts_exactly => Calm,
    nodes_find_each_other_in_any_order => Form,
    a_node_dies_and_returns => Crash,
    a_node_dies_and_another_takes_its_place => Replace,
    nodes_leave_in_order => Leave,
    a_minority_is_cut_off_for_long_and_comes_back => Partition,
    links_that_carry_one_way_do_no_harm => Asymmetric,
    lost_and_overtaking_datagrams_do_no_harm => Lossy,
    breaking_links_do_no_harm => BrokenLinks,
    a_slow_node_does_no_harm => Slow,
    troubles_that_come_together_do_no_harm => Mixed,
    all_troubles_at_once_lose_nothing_at_quorum => Combined,
    restarts_without_seeds_lose_nothing => Seedless,
    full_caches_never_return_overwritten_values => Cache,
    a_node_catches_up_after_an_outage => Outage,
}

/// A quorum read was refused at once when two links of living replicas had died without a word.
#[test]
fn replicas_behind_dead_links_are_asked_again() {
    holds(Scenario::BrokenLinks, 487);
}

/// A restart in turn with another number of copies amid other troubles came to no end: a node did not say again that it may stop.
#[test]
fn nodes_restarted_in_turn_change_the_number_of_copies() {
    holds(Scenario::Combined, 7);
}

/// Two replicas that were cut off while copies became more took themselves for a majority of those who hold, and read what had changed since.
#[test]
fn two_that_are_cut_off_while_partitions_move_read_nothing_old() {
    holds(Scenario::Combined, 371);
}

/// A node that left while it was cut off went without having told anybody.
#[test]
fn a_node_that_leaves_is_heard_before_it_goes() {
    holds(Scenario::Combined, 547);
}

/// A node that had been paused forgot a member as if it had seen it down all the while: the only one left to have what was acknowledged meanwhile.
#[test]
fn who_was_paused_forgets_nobody_for_that() {
    let task = Task { scenario: Scenario::Combined, seed: 6976, level: Some(Level::Quorum), trace: false };
    passes(task.scenario, task.seed, &world::run(task));
}

/// A node that had restarted claimed a copy without a key that it could not take yet, since a coordinator was about to change it: that one took it and itself for a
/// majority, and said of a key that it is not there.
#[test]
fn a_copy_without_what_is_promised_to_a_coordinator_is_none() {
    holds(Scenario::Combined, 3782);
}
