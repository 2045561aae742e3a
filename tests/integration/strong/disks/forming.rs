//! Empty nodes form no second cluster, and one that has formed gives way.

use super::{Machines, STRONG};
use crate::running::cli::{cli, stdout_of};
use crate::running::{Client, Node, until};

/// Nothing listens there.
const SILENT_SEED: &str = "127.0.0.1:1";

fn await_seed_check(machines: &Machines, id: &str, answered: &str) -> String {
    until("the seeds to be checked", || {
        let status = machines.status(id);
        let reason = status["not_ready"].as_str().expect("the node is not ready");
        assert_eq!(status["mode"], "strong");
        (!reason.contains(&format!("{answered},")) && !reason.contains(&format!("{answered};"))).then(|| reason.into())
    })
}

#[test]
fn a_node_waits_for_the_seeds_of_its_seeds_until_the_operator_forms_the_cluster() {
    let mut machines = Machines::new(&STRONG);
    machines.start("a", &[SILENT_SEED]);
    machines.start("b", &["a"]);
    let reason = machines.await_text("a", "not_ready", SILENT_SEED);
    assert!(reason.contains("trellis-cli form"), "{reason}");
    machines.await_text("b", "not_ready", "`a` waits for a seed of its own");
    assert_eq!(machines.status("b")["mode"], "strong");
    assert!(machines.ask("b", "SET lock 1 NX").starts_with("-NOQUORUM"));

    assert_eq!(stdout_of(&cli(&machines.nodes["b"].main, "form")), "formed\n");
    machines.await_reply("a", "SET lock 1 NX", "+OK");
    assert_eq!(cli(&machines.nodes["a"].main, "form").status.code(), Some(1));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn two_empty_nodes_wait_for_the_third_and_a_recovery_returns_its_keys() {
    let (mut machines, all) = (Machines::strong(&["a", "b", "c"], &[]), ["a", "b", "c"]);
    machines.write("a", "order", 20);
    machines.kill(&all);
    for id in ["b", "c"] {
        machines.erase_disk(id);
        machines.start(id, &all);
    }
    assert!(await_seed_check(&machines, "b", &machines.addresses["c"]).contains(&machines.addresses["a"]));
    // Without a seed that is missing, they would form a cluster after ten seconds.
    until("the usual wait to pass", || (machines.status("c")["uptime_ms"].as_u64() > Some(14_000)).then_some(()));
    assert!(!machines.is_ready("b") && !machines.is_ready("c"));

    machines.start("a", &all);
    for id in all {
        let problems = machines.await_text(id, "problems", "to continue with the data of `a`");
        assert!(problems.contains("are empty, older or repaired"), "{problems}");
    }
    until("the recovery", || {
        cli(&machines.nodes["b"].main, "keyspace recover @default --yes").status.success().then_some(())
    });
    machines.await_whole();
    assert_eq!(machines.ask("c", "DBSIZE"), ":20");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn nodes_that_name_each_other_form_one_cluster_and_never_report_lww() {
    let (mut machines, all) = (Machines::new(&STRONG), ["a", "b", "c"]);
    for id in all {
        machines.start(id, &[SILENT_SEED]);
    }
    machines.kill(&all);
    for id in all {
        machines.start(id, &all);
    }
    until("the cluster", || {
        assert_eq!(machines.status("a")["mode"], "strong");
        machines.is_ready("a").then_some(())
    });
    machines.await_whole();
}

/// Three stopped nodes with a held lock. The first has lost its disk, and has formed a cluster of its own.
fn with_second_cluster() -> Machines {
    let mut machines = Machines::strong(&["a", "b", "c"], &["--sentinel-port", "0"]);
    assert_eq!(machines.ask("a", "SET lock first"), "+OK");
    assert_eq!(machines.ask("a", "WAIT 2 0"), ":2");
    machines.kill(&["a", "b", "c"]);
    machines.erase_disk("a");
    machines.start("a", &[]);
    machines.await_reply("a", "DBSIZE", ":0");
    machines
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_younger_cluster_without_writes_joins_the_older() {
    let mut machines = with_second_cluster();
    machines.nodes["a"].expect_restart();
    for id in ["b", "c"] {
        machines.start(id, &[]);
    }
    // The node restarts, and has another admin port afterwards.
    until("the node to join", || (machines.status("b")["safe_to_stop"] == true).then_some(()));
    machines.await_reply("a", "GET lock", "first");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_younger_cluster_with_writes_stops_until_the_operator_chooses() {
    let mut machines = with_second_cluster();
    machines.write("a", "stray", 3);
    for id in ["b", "c"] {
        machines.start(id, &[]);
    }
    machines.await_text("a", "not_ready", "has stopped serving");
    machines.await_text("a", "problems", "has 1 keys, and this one is");
    assert!(machines.await_text("b", "problems", "has 3 keys, and this one is").contains("to keep one of them"));
    assert_eq!(machines.ask("b", "GET lock"), "first");
    let master = || Client::of(&machines.nodes["a"].sentinel).ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
    until("no master", || (!master().contains("127.0.0.1")).then_some(()));

    machines.kill(&["b", "c"]);
    machines.stop("a");
    machines.start("a", &[]);
    assert!(machines.ask("a", "SET lock second NX").starts_with("-NOQUORUM") && !machines.is_ready("a"));
    stdout_of(&cli(&machines.nodes["a"].main, "form"));
    machines.await_reply("a", "DBSIZE", ":3");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_younger_cluster_that_was_restored_keeps_serving() {
    let mut machines = with_second_cluster();
    assert!(cli(&machines.nodes["a"].main, "restore tests/data/0.4.0/backup").status.success());
    for id in ["b", "c"] {
        machines.start(id, &[]);
    }
    for id in ["a", "b"] {
        machines.await_text(id, "problems", "another cluster is named");
    }
    assert_eq!((machines.ask("a", "LLEN jobs"), machines.is_ready("a")), (":2".into(), true));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_gateway_that_has_died_does_not_keep_a_cluster_from_forming() {
    let mut machines = Machines::new(&STRONG);
    machines.start("b", &[SILENT_SEED]);
    machines.kill(&["b"]);
    machines.start("a", &["b"]);
    let gateway = Node::start(&["0", &machines.addresses["a"], SILENT_SEED, "--mode", "strong", "--weight", "0"]);
    machines.await_text("a", "not_ready", "waits for a seed of its own");
    drop(gateway);
    machines.start("b", &["a"]);
    until("the wait for seeds to end", || {
        (!machines.status("a")["not_ready"].to_string().contains("seed")).then_some(())
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn lww_clusters_with_strong_keyspaces_merge_if_the_younger_has_no_write() {
    let mut machines = Machines::new(&[]);
    for id in ["a", "b"] {
        machines.start(id, &[]);
        stdout_of(&cli(&machines.nodes[id].main, "keyspace create q --prefix q: --mode strong"));
    }
    assert_eq!(machines.ask("a", "SET q:1 first"), "+OK");
    machines.stop("b");
    machines.start("b", &["a"]);
    machines.nodes["b"].expect_restart();
    until("two members", || (machines.status("a")["members"].as_array()?.len() == 2).then_some(()));
    machines.await_reply("b", "GET q:1", "first");
}
