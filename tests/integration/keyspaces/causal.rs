//! Causal keyspaces through each protocol and client, and the versions that `ring KEY` shows.

use serde_json::Value as Json;
use tempfile::tempdir;
use trellis::client::keyspace::{Mode, NewKeyspace};

use crate::running::cli::{cli, stdout_of};
use crate::running::{Node, command, http, patient_options, send_inline, until};

const CREATE: &str = "keyspace create carts --prefix c: --mode causal";

#[track_caller]
fn run(node: &Node, line: &str) -> String {
    stdout_of(&cli(&node.main, line))
}

/// Returns the status, context and body.
fn http(node: &Node, method: &str, key: &str, context: &str, body: &str) -> (u16, String, String) {
    let header = if context.is_empty() { String::new() } else { format!("Trellis-Context: {context}\r\n") };
    let response = http::send(node, &format!("{method} /v1/kv/{key}"), &header, body);
    (response.status(), response.headers.get("trellis-context").cloned().unwrap_or_default(), response.text().into())
}

fn siblings(node: &Node, key: &str) -> Vec<String> {
    run(node, &format!("get {key} --siblings")).lines().skip(1).map(String::from).collect()
}

#[test]
fn siblings_survive_a_restart_and_resolve_on_each_protocol() {
    let directory = tempdir().unwrap();
    let args = ["0", "--threads", "1", "--memcached-port", "0", "--data-dir", directory.path().to_str().unwrap()];
    let node = Node::start(&args);
    run(&node, CREATE);
    let (status, empty, _) = http(&node, "GET", "c:1", "", "");
    assert!(status == 404 && !empty.is_empty());
    let (_, first, _) = http(&node, "PUT", "c:1", &empty, "a");
    assert_eq!(http(&node, "GET", "c:1", &first, "").2, "a");
    http(&node, "PUT", "c:1", "", "b");

    drop(node);
    let node = Node::start(&args);
    let (status, both, body) = http(&node, "GET", "c:1", "", "");
    assert_eq!(status, 300);
    assert_eq!(serde_json::from_str::<Json>(&body).unwrap()["siblings"][1]["value_base64"], "YQ==");
    assert_eq!(send_inline(&node.main, "GET c:1\r\n", 2), "$1\r\nb\r\n");
    assert_eq!(send_inline(&node.memcached, "get c:1\r\n", 3), "VALUE c:1 0 1\r\nb\r\nEND\r\n");
    run(&node, &format!("put c:1 c --context {first}"));
    assert_eq!(siblings(&node, "c:1"), ["c", "b"]);
    assert_eq!(http(&node, "DELETE", "c:1", &both, "").0, 204);
    assert_eq!(siblings(&node, "c:1"), ["c"]);
    for (address, write) in [(&node.main, "SET c:1 x\r\n"), (&node.memcached, "set c:1 0 0 1\r\nx\r\n")] {
        http(&node, "PUT", "c:1", "", "d");
        send_inline(address, write, 1);
        assert_eq!(siblings(&node, "c:1"), ["x"]);
    }

    assert_eq!(http(&node, "PUT", "c:1", "nonsense!", "v").0, 400);
    assert_eq!(http(&node, "PUT", "plain", &both, "v").0, 400);
    let mut statuses = (0..1000).map(|n| (n, http(&node, "PUT", "c:2", "", &n.to_string()).0));
    let (stored, status) = statuses.find(|(_, status)| *status >= 300).unwrap();
    assert_eq!((status, siblings(&node, "c:2").len()), (409, stored));
}

#[tokio::test]
async fn backups_keep_siblings_and_a_drop_leaves_none() {
    let (node, directory) = (Node::start(&["0", "--threads", "1"]), tempdir().unwrap());
    let client = patient_options().connect([&node.main]).await.unwrap();
    let created = client.create_keyspace("carts", &NewKeyspace::new("c:", Mode::Causal)).await.unwrap();
    assert_eq!(client.keyspaces().await.unwrap(), [created]);
    for value in ["a", "b"] {
        client.put_causal("c:1", value, None, None).await.unwrap();
    }
    let archive = |command: &str| run(&node, &format!("{command} {} --json", directory.path().display()));
    archive("backup");
    assert!(String::from_utf8_lossy(&cli(&node.main, "export -").stderr).contains("sibling"));

    assert!(client.drop_keyspace("carts", false).await.is_err());
    assert!(client.drop_keyspace("carts", true).await.unwrap());
    assert_eq!(client.get("c:1").await.unwrap(), None);
    for command in ["restore", "restore", "restore --replace"] {
        archive(command);
        assert_eq!(siblings(&node, "c:1"), ["b", "a"], "{command}");
    }
}

#[test]
fn ring_shows_the_copy_of_each_replica() {
    let mut nodes = Node::cluster_with(2, &["--threads", "1"]);
    let copies = |node: &Node, field: &str| {
        let page = node.json("/v1/ring/k");
        let mut all = [0, 1].map(|index| page["replicas"][index][field].as_str().unwrap().to_owned());
        all.sort();
        all
    };
    until("both replicas answer", || (copies(&nodes[0], "copy") == ["absent"; 2]).then_some(()));
    run(&nodes[0], "put k v --consistency all");
    let [ours, theirs] = copies(&nodes[0], "version");
    assert!(ours == theirs && run(&nodes[0], "ring k").contains(&ours));
    nodes.pop();
    until("the delete is applied", || {
        cli(&nodes[0].main, "delete k --consistency one");
        (copies(&nodes[0], "copy") == ["deleted", "unreachable"]).then_some(())
    });
}

#[test]
fn memory_usage_counts_every_sibling() {
    let node = Node::start(&["0", "--threads", "1"]);
    run(&node, CREATE);
    let usage = || send_inline(&node.main, "MEMORY USAGE c:1\r\n", 1);
    for value in ["a".repeat(10_000), "b".repeat(10_000), "c".into()] {
        http(&node, "PUT", "c:1", "", &value);
    }
    let bytes: usize = usage()[1..].trim().parse().unwrap();
    assert!((20_000..25_000).contains(&bytes), "{bytes}");
    assert_eq!(siblings(&node, "c:1").len(), 3);
    run(&node, "delete c:1");
    assert_eq!(usage(), "$-1\r\n");
}

#[test]
fn commands_that_keep_the_value_drop_no_sibling() {
    let node = Node::start(&["0", "--threads", "1", "--memcached-port", "0"]);
    run(&node, CREATE);
    let send = |line: &str| command(&node, line);
    http(&node, "PUT", "c:1", "", "a");
    assert_eq!(send("EXPIRE c:1 1000"), ":1");
    http(&node, "PUT", "c:1", "", "b");
    for command in ["EXPIRE c:1 1000", "GETEX c:1 EX 1000", "RENAME c:1 c:{c:1}", "RENAME c:1 c:2"] {
        assert!(send(command).contains("SIBLINGS"), "{command}");
    }
    send_inline(&node.memcached, "touch c:1 1000\r\n", 1);
    assert_eq!(siblings(&node, "c:1"), ["b", "a"]);

    send("RPUSH {c:1}list 1");
    assert!(send("EVAL \"return redis.call('sort', KEYS[1], 'get', 'c:*')\" 1 {c:1}list").contains("causal key"));
}
