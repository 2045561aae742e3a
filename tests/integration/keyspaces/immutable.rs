//! Keyspaces in which the first write of a key is final.

use std::path::Path;

use tempfile::tempdir;

use crate::running::cli::{cli, stdout_of};
use crate::running::{Node, command, patient_options, send_inline, until};

fn start(directory: &Path) -> Node {
    Node::start(&[
        "0",
        "--threads",
        "1",
        "--node-id",
        "a",
        "--memcached-port",
        "0",
        "--data-dir",
        directory.to_str().unwrap(),
    ])
}

fn create(node: &Node, mode: &str) {
    stdout_of(&cli(&node.main, &format!("keyspace create i --prefix i: --immutable --mode {mode}")));
}

#[track_caller]
fn check(node: &Node, cases: &[(&str, &str)]) {
    for (line, expected) in cases {
        let reply = command(node, line);
        assert!(reply.starts_with(expected), "{line}: {reply}");
    }
}

fn assert_writes_are_final(node: &Node) {
    check(
        node,
        &[
            ("SET i:{a} 1", "+OK"),
            ("SET i:{a} 1 EX 1", "+OK"),
            ("SETNX i:{a} 2", ":0"),
            ("MSETEX 1 i:{a} 1 EX 1", ":1"),
            ("SET {a} 2", "+OK"),
            ("HSET i:h f v", ":1"),
            ("HSET i:h f v", ":0"),
            ("SET i:t 1 EX 900", "+OK"),
            ("SADD i:{a}s m", ":1"),
            ("SUNIONSTORE {a}copy i:{a}s", ":1"),
        ],
    );
    for line in [
        "SET i:{a} 2",
        "DEL i:{a}",
        "GETDEL i:{a}",
        "INCR i:{a}",
        "EXPIRE i:{a} 9",
        "PERSIST i:t",
        "HSET i:h g v",
        "HDEL i:h f",
        "RENAME i:{a} i:{a}new",
        "RENAME i:{a} new",
        "RENAME {a} i:{a}",
        "COPY {a} i:{a} REPLACE",
        "MOVE i:{a} 1",
        "SMOVE i:{a}s i:{a}new m",
        "EVAL \"return redis.call('del', 'i:{a}')\" 0",
    ] {
        check(node, &[(line, "-IMMUTABLE")]);
    }
    assert!(send_inline(&node.main, "MULTI\r\nDEL i:h\r\nEXEC\r\n", 4).contains("-IMMUTABLE"));
    assert_eq!(send_inline(&node.memcached, "set i:{a} 0 5 1\r\n1\r\n", 1), "STORED\r\n");
    for request in ["set i:{a} 0 0 1\r\n2\r\n", "touch i:{a} 5\r\n", "delete i:{a}\r\n"] {
        assert!(send_inline(&node.memcached, request, 1).contains("immutable"), "{request}");
    }
    for method in ["PUT", "DELETE"] {
        assert_eq!(node.http(method, "/v1/kv/i:t").0, 409);
    }
    check(node, &[("EXISTS new i:{a}new", ":0"), ("EXISTS {a}", ":1"), ("FLUSHDB", "+OK"), ("FLUSHALL", "+OK")]);
    assert_eq!(send_inline(&node.memcached, "flush_all\r\n", 1), "OK\r\n");
    assert_intact(node);
}

fn assert_intact(node: &Node) {
    check(node, &[("DBSIZE", ":4"), ("TTL i:{a}", ":-1"), ("HLEN i:h", ":1"), ("SET i:{a} 2", "-IMMUTABLE")]);
    assert_eq!(node.http("GET", "/v1/kv/i:t"), (200, "1".into()));
}

#[test]
fn only_expiry_or_a_drop_removes_a_key() {
    for mode in ["lww", "strong"] {
        let directory = tempdir().unwrap();
        let node = start(directory.path());
        check(&node, &[("SET i:earlier 1", "+OK"), ("FLUSHALL", "+OK")]);
        create(&node, mode);
        assert_writes_are_final(&node);

        drop(node);
        let node = start(directory.path());
        assert_intact(&node);
        check(&node, &[("SET i:brief 1 PX 50", "+OK")]);
        until("the key expires", || (command(&node, "SET i:brief 2") == "+OK").then_some(()));
        for line in ["create i --prefix i:", "create j --immutable --evict", "drop i"] {
            assert_eq!(cli(&node.main, &format!("keyspace {line}")).status.code(), Some(1), "{line}");
        }
        stdout_of(&cli(&node.main, "keyspace drop i --force"));
        check(&node, &[("INCR i:{a}", ":1"), ("DBSIZE", ":1")]);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn one_of_concurrent_writes_wins_at_quorum() {
    let mut nodes = Node::cluster_with(3, &["--memcached-port", "0", "--threads", "1"]);
    create(&nodes[0], "lww");
    assert_writes_are_final(&nodes[1]);
    stdout_of(&cli(&nodes[0].main, "keyspace drop i --force"));
    create(&nodes[0], "lww");

    // Each node writes values of its own length.
    let write = |n: usize| {
        (0..10).map(|key| command(&nodes[n], &format!("SET i:{key} {}", "x".repeat(n + 1)))).collect::<Vec<_>>()
    };
    let replies = std::thread::scope(|scope| {
        [0, 1, 2].map(|n| scope.spawn(move || write(n))).map(|writer| writer.join().unwrap())
    });
    nodes.pop();
    for key in 0..10 {
        let length: usize =
            until("a quorum answers", || command(&nodes[0], &format!("STRLEN i:{key}"))[1..].parse().ok());
        assert!(
            length > 0 && replies.iter().enumerate().all(|(n, replies)| replies[key] != "+OK" || n + 1 == length),
            "{replies:?}"
        );
    }
    nodes.pop();
    check(&nodes[0], &[("SET i:alone 1", "-")]);
}

#[tokio::test]
async fn a_restore_recreates_the_keyspace_and_replaces_no_key() {
    let (directory, node) = (tempdir().unwrap(), Node::start(&["0", "--threads", "1"]));
    let run = |line: &str| cli(&node.main, &format!("{line} {}/backup", directory.path().display()));
    create(&node, "lww");
    check(&node, &[("SET i:a 1", "+OK"), ("RPUSH i:l 1 2", ":2")]);
    assert!(run("backup").status.success());
    stdout_of(&cli(&node.main, "keyspace drop i --force"));
    assert!(run("restore").status.success());
    assert!(run("restore --replace").status.success());
    let client = patient_options().connect([&node.main]).await.unwrap();
    assert!(client.set("i:a", "2").await.unwrap_err().is_immutable());
    assert!(node.http("GET", "/metrics").1.contains("\ntrellis_immutable_writes_refused_total 1\n"));

    stdout_of(&cli(&node.main, "keyspace drop i --force"));
    create(&node, "lww");
    check(&node, &[("SET i:a 22", "+OK")]);
    assert_eq!(run("restore --replace").status.code(), Some(1));
    check(&node, &[("STRLEN i:a", ":2"), ("LLEN i:l", ":2")]);
}

#[test]
fn a_refused_write_in_a_script_across_stores_keeps_its_error() {
    let node = Node::start(&["0", "--threads", "2"]);
    create(&node, "lww");
    let script = r#"EVAL "return redis.call('MSET', 'a', 1, 'b', 1, 'c', 1, 'i:x', 2)" 0"#;
    check(&node, &[("SET i:x 1", "+OK"), (script, "-IMMUTABLE"), ("EXISTS a b c", ":0")]);
}
