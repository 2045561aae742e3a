//! Deterministic cluster simulation: one seed of each scenario, a determinism check and regression seeds.
//! `cargo run --profile optimized --features sim --example simulate` runs more seeds.

#[allow(dead_code, unused_imports, reason = "the command `simulate` uses the rest")]
pub(crate) mod world;

use trellis::base::level::Level;
use world::{Outcome, Scenario, Task};

fn run(scenario: Scenario, seed: u64) -> Outcome {
    world::run(Task { scenario, seed, level: None, trace: false })
}

fn check_seed(scenario: Scenario, seed: u64) {
    assert_passed(scenario, seed, &run(scenario, seed));
}

fn assert_passed(scenario: Scenario, seed: u64, outcome: &Outcome) {
    assert!(outcome.failures.is_empty(), "{scenario:?} seed {seed}: {:#?}", outcome.failures);
    assert!(outcome.quorum_writes > 0, "{scenario:?} seed {seed}: no load");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn runs_are_deterministic() {
    for scenario in [
        Scenario::Calm,
        Scenario::Crash,
        Scenario::Combined,
        Scenario::Jobs,
        Scenario::Collections,
        Scenario::Strong,
        Scenario::Transactions,
        Scenario::Networks,
        Scenario::PowerCuts,
        Scenario::OldDisks,
    ] {
        assert_eq!(run(scenario, 1).hash, run(scenario, 1).hash, "{scenario:?}");
    }
    assert_ne!(run(Scenario::Calm, 1).hash, run(Scenario::Calm, 2).hash);
}

/// Defines a test with seed 0 for each scenario. The slow ones run only in an optimised build.
macro_rules! scenarios {
    (fast { $($fast_name:ident => $fast:ident,)* } slow { $($slow_name:ident => $slow:ident,)* }) => {
        $(#[test] fn $fast_name() { check_seed(Scenario::$fast, 0); })*
        $(#[test] #[cfg_attr(unoptimized, ignore = "slow")] fn $slow_name() { check_seed(Scenario::$slow, 0); })*

        #[test]
        fn every_scenario_has_a_test_and_is_listed() {
            for scenario in [$(Scenario::$fast,)* $(Scenario::$slow,)*] {
                // This match does not compile if a scenario has no test.
                match scenario {
                    $(Scenario::$fast)|* | $(Scenario::$slow)|* => {
                        assert!(Scenario::ALL.contains(&scenario), "`Scenario::ALL` lacks {scenario:?}");
                    }
                }
            }
        }
    };
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn strong_mode_is_linearizable() {
    check_seed(Scenario::StrongMode, 1);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn strong_queries_are_linearizable() {
    check_seed(Scenario::Search, 1);
}

scenarios! {
    fast {
        no_faults => Calm,
        transactions_are_serializable => Transactions,
        strong_keyspaces_are_linearizable => Strong,
    }
    slow {
        a_node_returns_with_a_wrong_clock => Clocks,
        a_converted_cluster_is_linearizable => StrongMode,
        leased_and_follower_reads_are_linearizable => StrongReads,
        search_indexes_follow_their_data => Search,
        pauses_and_corrected_clocks => Pauses,
        cluster_forms_in_any_order => Form,
        crash_and_restart => Crash,
        crash_and_replacement => Replace,
        graceful_leave => Leave,
        long_minority_partition => Partition,
        one_way_links => Asymmetric,
        lost_and_reordered_datagrams => Lossy,
        broken_links => BrokenLinks,
        slow_node => Slow,
        crash_during_network_faults => Mixed,
        combined_faults_lose_no_quorum_writes => Combined,
        restarts_without_seeds_lose_nothing => Seedless,
        full_caches_never_return_overwritten_values => Cache,
        volatile_caches_lose_no_key_without_a_ttl => Volatile,
        a_node_catches_up_after_an_outage => Outage,
        jobs_and_hook_events_survive_faults => Jobs,
        collections_lose_no_elements => Collections,
        causal_keys_immutable_keys_and_blobs_survive_faults => Objects,
        procedures_lose_no_kind_of_data => Operations,
        partial_meshes_are_relayed => Networks,
        replicas_agree_after_power_cuts => PowerCuts,
        a_failed_sync_loses_no_later_write => FailedSyncs,
        old_and_empty_disks_destroy_no_data => OldDisks,
        a_copy_of_a_running_node_is_refused => CopiedDisk,
        a_damaged_replica_is_reported_and_repaired => DamagedReplica,
    }
}

/// These seeds cover the other modes of the scenario, at both levels.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn transactions_survive_membership_changes_and_faults() {
    for seed in [1, 2, 3, 4, 5, 7] {
        let failures = run(Scenario::Transactions, seed).failures;
        assert!(failures.is_empty(), "seed {seed}: {failures:#?}");
    }
}

/// A quorum read must retry when the links to two live replicas fail silently.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn quorum_read_retries_after_link_failure() {
    check_seed(Scenario::BrokenLinks, 487);
}

/// Refused claims of a job must not keep its key leased, which would block the repair of its partition.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn refused_claims_do_not_block_repair() {
    check_seed(Scenario::Jobs, 167);
}

/// A process pause during shutdown can outlast the timeout for hung components.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn pause_during_shutdown_is_not_a_hang() {
    check_seed(Scenario::Objects, 54);
    check_seed(Scenario::Objects, 128);
}

/// The event of a transient key can be delivered before its write reaches a quorum.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn transient_key_is_deleted_although_its_write_is_late() {
    check_seed(Scenario::Jobs, 194);
    check_seed(Scenario::Jobs, 205);
}

/// A rolling restart that changes the replication factor must finish despite other faults.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn rolling_restart_changes_replication_factor() {
    check_seed(Scenario::Combined, 7);
}

/// Two replicas that are isolated while the replication factor increases must not form a read quorum.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn isolated_minority_serves_no_stale_reads_during_rebalance() {
    check_seed(Scenario::Combined, 371);
}

/// An isolated node must not finish leaving until another member knows that it is leaving.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn leave_waits_for_a_peer() {
    check_seed(Scenario::Combined, 547);
}

/// A node must not count its own pause as a peer's downtime. That peer may hold the only copy of acknowledged writes.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn paused_node_does_not_forget_peers() {
    let task = Task { scenario: Scenario::Combined, seed: 6976, level: Some(Level::Quorum), trace: false };
    assert_passed(task.scenario, task.seed, &world::run(task));
}

/// A restarted node must not claim a complete partition while a coordinator's lease keeps it from applying a key.
/// Otherwise a quorum read could report that key as missing.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn replica_missing_a_leased_key_is_incomplete() {
    check_seed(Scenario::Combined, 3782);
}

/// A value that expires before its quorum write gets a new version must still cause an `expired` event.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn expiry_during_a_quorum_write_is_reported() {
    check_seed(Scenario::Jobs, 3);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_transient_key_is_deleted_although_a_quorum_has_evicted_it() {
    check_seed(Scenario::Jobs, 53);
}

/// The cache is paused during repair sessions, and evicts hot keys to make room for the writes that it missed.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_resumed_cache_does_not_discard_hot_keys_on_other_replicas() {
    check_seed(Scenario::Outage, 9);
    check_seed(Scenario::Outage, 14);
}

/// The isolated node has marked all others down. If they accepted its reports, they would send their reads to it.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_node_that_was_cut_off_gets_no_reads_on_its_return() {
    check_seed(Scenario::Outage, 77);
}

/// The node's previous incarnation started with a fast clock, and its disk is gone.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_node_with_a_fast_clock_rejoins_after_losing_its_disk() {
    check_seed(Scenario::Strong, 219);
}

/// The pop waits behind a client of a crashed node.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_blocking_pop_of_a_strong_key_times_out_only_on_an_empty_list() {
    check_seed(Scenario::Strong, 261);
}

/// The coordinator is cut off just after it has applied the write.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_failover_does_not_duplicate_a_sibling() {
    check_seed(Scenario::Objects, 45);
}

/// A power failure loses the log records that removed the leaderless copies.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn copies_of_converted_keys_are_dropped_after_a_restart() {
    check_seed(Scenario::Strong, 62);
}
