//! Creating, changing and dropping keyspaces.

use std::sync::atomic::{AtomicBool, Ordering};

use tempfile::{TempDir, tempdir};

use crate::running::cli::{cli, row, stdout_of};
use crate::running::{Node, await_settled, command};

fn start(directory: &TempDir, id: &str, seed: Option<&Node>) -> Node {
    let path = directory.path().join(id);
    let options = ["--threads", "2", "--node-id", id, "--data-dir", path.to_str().unwrap()];
    Node::start(&["0"].into_iter().chain(seed.map(|seed| seed.main.as_str())).chain(options).collect::<Vec<_>>())
}

fn pair(directory: &TempDir) -> [Node; 2] {
    let a = start(directory, "a", None);
    let b = start(directory, "b", Some(&a));
    await_settled([&a, &b]);
    [a, b]
}

#[track_caller]
fn keyspace(node: &Node, line: &str) -> String {
    stdout_of(&cli(&node.main, &format!("keyspace {line}")))
}

#[track_caller]
fn refused(node: &Node, line: &str, reason: &str) {
    let output = cli(&node.main, &format!("keyspace {line}"));
    assert!(output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
}

#[test]
fn definitions_are_validated() {
    let node = Node::start(&["0", "--threads", "1"]);
    for options in ["", "", "--consistency all --evict false"] {
        keyspace(&node, &format!("create a --prefix a: {options}"));
    }
    for (line, reason) in [
        ("create b --mode strong", "--data-dir"),
        ("create b --shards 2", "requires the mode `strong`"),
        ("create b --mode strong --shards 65", "from 1 to 64"),
        ("create b --mode strong --signer 00", "`signers`"),
        ("create b --mode strong --evict", "`evict`"),
        ("create b --db 16", "`db`"),
        ("create b/c", "`name`"),
        ("create b --prefix a:", "same database and prefix"),
        ("create a --prefix b:", "`prefix` cannot change"),
        ("create a --prefix a: --mode strong", "`mode` cannot change"),
        ("drop b", "no such keyspace"),
    ] {
        refused(&node, line, reason);
    }
    assert_eq!(row(&keyspace(&node, "list"), "a").join(" "), "a active 0 a: lww - all false false false");
    assert_eq!(keyspace(&node, "list --json").trim_end(), node.http("GET", "/v1/keyspaces").1);
}

#[test]
fn rules_survive_a_crash_and_never_hide_keys() {
    let directory = tempdir().unwrap();
    let node = start(&directory, "a", None);
    keyspace(&node, "create inner --prefix [a:inner:");
    assert_eq!(command(&node, "MSET [a:inner:1 1 [b:1 1"), "+OK");
    refused(&node, "create b --prefix [b: --mode strong", "keys exist");
    keyspace(&node, "create b --prefix [b: --db 1");
    keyspace(&node, "create outer --prefix [a: --mode strong --shards 2");
    assert_eq!(command(&node, "INCR [a:x:1"), ":1");

    drop(node);
    let node = start(&directory, "a", None);
    refused(&node, "create x --prefix [a:x:", "keys exist");
    refused(&node, "drop inner --force", "would hide");
    refused(&node, "drop outer", "has keys");
    assert_eq!(command(&node, "INCR [a:x:1"), ":2");
    keyspace(&node, "drop outer --force");
    keyspace(&node, "create outer --prefix [a: --mode strong");
    assert_eq!(command(&node, "EXISTS [a:x:1"), ":0");
    keyspace(&node, "drop outer");
    keyspace(&node, "drop inner");
    assert_eq!(command(&node, "INCR [a:inner:1"), ":2");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn concurrent_creations_agree_and_reach_a_joiner() {
    let directory = tempdir().unwrap();
    let [a, b] = pair(&directory);
    for (first, second, successes) in [
        ("same --prefix 1", "same --prefix 1", 2),
        ("name --prefix 2", "name --prefix 3", 1),
        ("x --prefix 4", "y --prefix 4", 1),
    ] {
        let create = |node: &Node, line| cli(&node.main, &format!("keyspace create {line} --mode strong"));
        let outputs = std::thread::scope(|scope| {
            let other = scope.spawn(|| create(&b, second));
            [create(&a, first), other.join().unwrap()]
        });
        assert_eq!(outputs.iter().filter(|output| output.status.success()).count(), successes, "{outputs:?}");
    }
    let list = a.json("/v1/keyspaces");
    assert_eq!(list["keyspaces"].as_array().unwrap().len(), 3);
    stdout_of(&cli(&b.main, "put 1:n 5"));
    let c = start(&directory, "c", Some(&a));
    assert_eq!(command(&c, "INCR 1:n"), ":6");
    assert_eq!(c.json("/v1/keyspaces"), list);

    drop(b);
    refused(&a, "create late --prefix 5", "needs every member, but `b`");
    assert_eq!(a.json("/v1/keyspaces"), list);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_write_during_a_change_is_not_lost() {
    let directory = tempdir().unwrap();
    let ([a, b], is_done) = (pair(&directory), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for line in ["create k --prefix k: --mode strong", "drop k"].repeat(8) {
                cli(&a.main, &format!("keyspace {line}"));
            }
            is_done.store(true, Ordering::Relaxed);
        });
        for n in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            if command(&b, &format!("INCR k:{n}")) == ":1" {
                assert_ne!(command(&b, &format!("EXISTS k:{n}")), ":0");
            }
            command(&b, &format!("DEL k:{n}"));
            // The range stays empty during this request, so that some changes succeed.
            keyspace(&b, "list");
        }
    });
}
