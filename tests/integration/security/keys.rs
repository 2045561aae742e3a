//! Online rotation of the cluster key, following `docs/reference/SECURITY.md`.

use std::fs::{File, read_to_string};

use super::{Secrets, count};
use crate::running::{Node, send_inline, until};

#[test]
fn key_rotation_keeps_members_connected() {
    let (old, new) = ("o".repeat(32), "n".repeat(32));
    let secrets = Secrets::new();
    let mut nodes: Vec<Node> = Vec::new();
    for file in ["a", "b", "c"] {
        secrets.write(file, &old);
        let seed = nodes.first().map(|node| node.main.clone());
        let options = ["0", "--cluster-key-file", &secrets.text(file)].map(str::to_owned);
        let arguments: Vec<String> = options.into_iter().chain(seed).collect();
        let log = File::create(secrets.path(&format!("{file}.log"))).expect("a file");
        nodes.push(Node::start_logging_to(log, &arguments.iter().map(String::as_str).collect::<Vec<_>>()));
    }
    let all_alive = |node: &Node, wanted: usize| {
        let status = node.json("/v1/status");
        let alive = status["members"].as_array()?.iter().filter(|member| member["state"] == "alive").count();
        (alive == wanted && status["under_replicated_partitions"] == 0).then_some(())
    };
    until("a cluster", || nodes.iter().all(|node| all_alive(node, 3).is_some()).then_some(()));
    for (turn, keys) in [format!("{old}\n{new}"), format!("{new}\n{old}"), new.clone()].iter().enumerate() {
        for (file, node) in ["a", "b", "c"].into_iter().zip(&nodes) {
            secrets.write(file, keys);
            node.signal("HUP");
            until("the file is read", || {
                let log = read_to_string(secrets.path(&format!("{file}.log"))).expect("text");
                (log.matches("reloaded (SIGHUP)").count() > turn).then_some(())
            });
            let written = send_inline(&node.main, "TRELLIS CONSISTENCY quorum\r\nSET k v\r\n", 2);
            assert_eq!(written, "+OK\r\n+OK\r\n");
        }
    }
    for node in &nodes {
        assert_eq!(count(node, "gossip_refused_foreign") + count(node, "members_refused_unproven"), 0.0);
    }
    // Members that started with the old key accept new connections with the new key.
    secrets.write("d", &new);
    let late = Node::start(&["0", &nodes[2].main, "--cluster-key-file", &secrets.text("d")]);
    until("a fourth member", || all_alive(&late, 4));
    secrets.write("e", &old);
    let foreign_node = Node::start(&["0", &nodes[0].main, "--cluster-key-file", &secrets.text("e")]);
    until("a refusal", || (count(&nodes[0], "gossip_refused_foreign") > 0.0).then_some(()));
    assert_eq!(foreign_node.http("GET", "/health/ready").0, 503);
}
