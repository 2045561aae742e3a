//! Gateways (members with weight 0) serve every key, including after bootstrap, a crash or a weight change.

use serde_json::Value as Json;

use crate::running::cli::{cli, expect};
use crate::running::{Node, is_settled, send_inline, until};

const KEYS: usize = 300;

fn start(name: &str, weight: &str, seeds: &[&str]) -> Node {
    let options = ["--node-id", name, "--weight", weight, "--replication-factor", "2", "--threads", "1"];
    Node::start(&[&["0"], seeds, &options[..]].concat())
}

/// Sets every key to one value through a node, at a level.
fn set(node: &Node, level: &str, value: &str) {
    let sets: String = (0..KEYS).map(|n| format!("SET key:{n} {value}\r\n")).collect();
    let answers = send_inline(&node.main, &format!("TRELLIS CONSISTENCY {level}\r\n{sets}"), 1 + KEYS);
    assert_eq!(answers, "+OK\r\n".repeat(1 + KEYS));
}

/// Expects every key to have that value, read through a node at quorum.
fn assert_set(node: &Node, value: &str) {
    let gets: String = (0..KEYS).map(|n| format!("GET key:{n}\r\n")).collect();
    let answers = send_inline(&node.main, &format!("TRELLIS CONSISTENCY quorum\r\n{gets}"), 1 + 2 * KEYS);
    assert_eq!(answers, "+OK\r\n".to_owned() + &format!("${}\r\n{value}\r\n", value.len()).repeat(KEYS));
}

/// Waits until rebalancing is done, `owners` hold two copies of each key in total, and `others` are empty.
fn await_placed(owners: &[&Node], others: &[&Node]) {
    until("rebalancing completes", || {
        let page = |node: &&Node| node.json("/v1/status");
        let (owners, others): (Vec<Json>, Vec<Json>) =
            (owners.iter().map(page).collect(), others.iter().map(page).collect());
        let keys: u64 = owners.iter().filter_map(|status| status["keys"].as_u64()).sum();
        let is_whole = |status: &Json| is_settled(status, owners.len() + others.len());
        let is_even = |member: &Json| member["partitions"] == member["holds"] && member["state"] == "alive";
        let members = |status: &Json| status["members"].as_array().is_some_and(|all| all.iter().all(is_even));
        let rests = owners.iter().chain(&others).all(|status| is_whole(status) && members(status));
        let empty = others.iter().all(|status| status["keys"] == 0 && status["tombstones"] == 0);
        (keys == 2 * KEYS as u64 && rests && empty).then_some(())
    });
}

#[test]
fn gateway_serves_all_keys_after_bootstrap_and_restart() {
    // The gateway bootstraps the cluster and stores writes until a member with nonzero weight joins.
    let gateway = start("gateway", "0", &[]);
    set(&gateway, "quorum", "early");
    assert_set(&gateway, "early");
    let why = gateway.json("/v1/status")["not_safe_to_stop"].as_str().map(str::to_owned);
    assert_eq!(why.as_deref(), Some("no member takes a share, so the data has no new owner"));
    let a = start("a", "1", &[&gateway.main]);
    let b = start("b", "1", &[&gateway.main]);
    await_placed(&[&a, &b], &[&gateway]);
    assert_set(&gateway, "early");
    set(&gateway, "all", "late");
    for node in [&a, &b, &gateway] {
        assert_set(node, "late");
    }
    let status = gateway.json("/v1/status");
    assert_eq!((&status["safe_to_stop"], &status["keys"]), (&true.into(), &0.into()), "{status}");
    // The gateway crashes without affecting writes, and restarts with the same ID.
    drop(gateway);
    set(&a, "all", "meanwhile");
    let gateway = start("gateway", "0", &[&b.main]);
    until("the node is ready", || (gateway.http("GET", "/health/ready").0 == 200).then_some(()));
    assert_set(&gateway, "meanwhile");
    await_placed(&[&a, &b], &[&gateway]);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn all_but_the_last_owner_can_become_gateways() {
    let a = start("a", "1", &[]);
    let [b, c] = ["b", "c"].map(|name| start(name, "1", &[&a.main]));
    // A write at `quorum` can end as `applied: unknown` while its replicas keep changing.
    let is_placed = |node: &&Node| {
        let members = node.json("/v1/status")["members"].as_array().cloned().unwrap_or_default();
        members.len() == 3 && members.iter().all(|member| member["partitions"] == member["holds"])
    };
    until("the partitions are placed", || [&a, &b, &c].iter().all(is_placed).then_some(()));
    set(&a, "quorum", "v1");
    await_placed(&[&a, &b, &c], &[]);
    expect(&cli(&a.main, "share b --weight 0"), 0, "changed\n", "");
    await_placed(&[&a, &c], &[&b]);
    assert_set(&b, "v1");
    set(&b, "all", "v2");
    // The replication factor is two, but only one owner remains.
    expect(&cli(&b.main, "share a --weight 0"), 0, "changed\n", "");
    until("one node holds all keys", || {
        (c.json("/v1/status")["keys"] == KEYS && a.json("/v1/status")["keys"] == 0).then_some(())
    });
    assert_set(&a, "v2");
    let sole = "no other member takes a share, so no key would have an owner\n";
    expect(&cli(&a.main, "share c --weight 0"), 1, "", sole);
    let last = "no other member takes a share, so all data would be lost; stop the node if that is intended\n";
    expect(&cli(&a.main, "leave c"), 1, "", last);
    set(&a, "all", "v3");
    for name in ["a", "b"] {
        expect(&cli(&c.main, &format!("share {name} --weight 1")), 0, "changed\n", "");
    }
    await_placed(&[&a, &b, &c], &[]);
    for node in [&a, &b, &c] {
        assert_set(node, "v3");
    }
}
