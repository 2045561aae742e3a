//! Nodes that restart or resume after a pause.

use crate::running::{Client, Node, send_inline, until};

const KEYS: usize = 60;

/// Sends `template` once for each key, with `#` replaced by the key's number, and expects the one-line `reply` to each.
#[track_caller]
fn expect_all(node: &Node, template: &str, reply: &str) {
    let commands: String = (0..KEYS).map(|n| template.replace('#', &n.to_string()) + "\r\n").collect();
    assert_eq!(send_inline(&node.main, &commands, KEYS), format!("{reply}\r\n").repeat(KEYS), "{template}");
}

/// Kills the first node and returns its port once the others consider it down.
fn kill_first(nodes: &mut Vec<Node>) -> String {
    let address = nodes.remove(0).main.clone();
    await_down(nodes, &address);
    address.rsplit(':').next().expect("host:port").to_owned()
}

fn await_down(nodes: &[Node], address: &str) {
    for node in nodes {
        until("the member to be down", || {
            let status = node.json("/v1/members");
            status["members"].as_array()?.iter().any(|m| m["address"] == address && m["state"] == "down").then_some(())
        });
    }
}

fn await_caught_up(node: &Node) {
    until("the node to catch up", || {
        let status = node.json("/v1/status");
        (status["safe_to_stop"] == true && status["catching_up"] == false).then_some(())
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_node_restarted_without_seeds_answers_from_the_cluster() {
    let mut nodes = Node::cluster_with(3, &["--consistency", "quorum"]);
    expect_all(&nodes[1], "SET key# 1000", "+OK");
    let mut subscriber = Client::of(&nodes[2].main);
    subscriber.ask("SUBSCRIBE news");

    let port = kill_first(&mut nodes);
    let first = Node::start(&[&port, "--admin-port", "0", "--consistency", "quorum"]);
    assert_eq!(send_inline(&first.main, "PUBLISH news hello\r\n", 1), ":1\r\n");
    expect_all(&first, "SETNX key# second", ":0");
    expect_all(&first, "INCR key#", ":1001");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn writes_under_a_losing_bootstrap_never_override_the_cluster() {
    let mut nodes = Node::cluster_with(3, &["--consistency", "quorum"]);
    expect_all(&nodes[1], "MSET counter# 1000 flushed# 1", "+OK");
    let port = kill_first(&mut nodes);

    for node in &nodes {
        node.signal("STOP");
    }
    let first = Node::start(&[&port, "--admin-port", "0"]);
    assert_eq!(send_inline(&first.main, "FLUSHALL\r\n", 1), "+OK\r\n");
    expect_all(&first, "INCR counter#", ":1");
    expect_all(&first, "SET new# 1", "+OK");
    for node in &nodes {
        node.signal("CONT");
    }

    for node in &nodes {
        await_caught_up(node);
    }
    expect_all(&nodes[0], "INCR counter#", ":1001");
    expect_all(&nodes[0], "EXISTS flushed# new#", ":2");
}

#[test]
fn a_standalone_node_that_joins_a_cluster_keeps_only_keys_that_the_cluster_lacks() {
    let nodes = Node::cluster_with(2, &["--consistency", "all"]);
    expect_all(&nodes[0], "SET shared# old", "+OK");
    let directory = tempfile::tempdir().unwrap();
    let options =
        ["--data-dir", directory.path().to_str().unwrap(), "--eviction", "disk", "--max-memory=1mb", "--threads=1"];
    let mut standalone = Node::start(&[&["0"], &options[..]].concat());
    expect_all(&standalone, "SETRANGE shared# 29999 x", ":30000");
    expect_all(&standalone, "SETRANGE own# 29999 x", ":30000");
    standalone.signal("TERM");
    standalone.wait();

    let joined = Node::start(&[&["0", &nodes[0].main], &options[..]].concat());
    for node in [&joined, &nodes[0], &nodes[1]] {
        await_caught_up(node);
    }
    expect_all(&nodes[0], "STRLEN shared#", ":3");
    expect_all(&nodes[0], "STRLEN own#", ":30000");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_resumed_node_coordinates_only_after_it_has_caught_up() {
    let nodes = Node::cluster_with(3, &["--max-hints", "0"]);
    nodes[2].signal("STOP");
    await_down(&nodes[..2], &nodes[2].main);
    expect_all(&nodes[0], "SETNX lock# first", ":1");
    assert_eq!(send_inline(&nodes[0].main, "WAIT 1 0\r\n", 1), ":1\r\n");
    nodes[2].signal("CONT");
    until("the node to catch up", || {
        let status = nodes[2].json("/v1/status");
        for node in &nodes {
            expect_all(node, "SETNX lock# second", ":0");
            assert_eq!(send_inline(&node.main, "DBSIZE\r\n", 1), format!(":{KEYS}\r\n"));
        }
        (status["keys"] == KEYS && status["catching_up"] == false).then_some(())
    });
    assert_eq!(nodes[2].json("/v1/status")["features"]["transactions"]["enabled"], true);
}
