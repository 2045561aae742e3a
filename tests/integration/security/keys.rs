//! Online rotation of the cluster key, following `docs/reference/SECURITY.md`.

use super::{Secrets, count};
use crate::running::{Node, await_settled, send_inline, until};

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
        nodes.push(Node::start(&arguments.iter().map(String::as_str).collect::<Vec<_>>()));
    }
    await_settled(&nodes);
    for (turn, keys) in [format!("{old}\n{new}"), format!("{new}\n{old}"), new.clone()].iter().enumerate() {
        for (file, node) in ["a", "b", "c"].into_iter().zip(&nodes) {
            secrets.write(file, keys);
            node.signal("HUP");
            until("the file is read", || (node.log_so_far().matches("reloaded (SIGHUP)").count() > turn).then_some(()));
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
    await_settled(nodes.iter().chain([&late]));
    secrets.write("e", &old);
    let foreign_node = Node::start(&["0", &nodes[0].main, "--cluster-key-file", &secrets.text("e")]);
    until("a refusal", || (count(&nodes[0], "gossip_refused_foreign") > 0.0).then_some(()));
    assert_eq!(foreign_node.http("GET", "/health/ready").0, 503);
}
