//! The catalog of users and function libraries: replication, persistence, catch-up and backups.

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use bytes::Bytes;
use serde_json::Value as Json;

use crate::running::cli::cli;
use crate::running::{Client, Node, await_settled, command, refused, until};

fn start_in(dir: &Path, seeds: &[&str]) -> Node {
    Node::start(&[&["0"], seeds, &["--data-dir", dir.to_str().expect("a UTF-8 path")]].concat())
}

fn await_ready(node: &Node) {
    until("readiness", || (node.http("GET", "/health/ready").0 == 200).then_some(()));
}

/// Waits until each node is ready and sees all of them alive.
fn durable_cluster(dirs: &[tempfile::TempDir]) -> Vec<Node> {
    let mut nodes = vec![start_in(dirs[0].path(), &[])];
    for dir in &dirs[1..] {
        nodes.push(start_in(dir.path(), &[&nodes[0].main]));
    }
    await_settled(&nodes);
    nodes
}

fn directories() -> [tempfile::TempDir; 3] {
    [(); 3].map(|()| tempfile::tempdir().expect("a directory"))
}

/// Loads a library whose one function returns `result`.
fn load(node: &Node, library: &str, function: &str, result: u32) -> String {
    let source = format!("#!lua name={library}\nredis.register_function('{function}', function() return {result} end)");
    let request = vec!["FUNCTION".into(), "LOAD".into(), "REPLACE".into(), Bytes::from(source)];
    Client::of(&node.main).call(&[request])[0].to_string()
}

/// Repeats an idempotent change whose outcome is unknown, as it can be when a busy machine causes a failover.
fn definite(change: &dyn Fn() -> String) -> String {
    until("a definite reply", || Some(change()).filter(|reply| !reply.ends_with("applied: unknown")))
}

/// The users and the result of the function `f`.
fn state(node: &Node) -> String {
    Client::of(&node.main).pipeline(&["ACL USERS", "FCALL f 0"]).join(" ")
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn an_acknowledged_change_is_on_the_disk_of_every_member() {
    let dirs = directories();
    let nodes = durable_cluster(&dirs);
    assert_eq!(command(&nodes[1], "ACL SETUSER eve on >secret"), "+OK");
    assert_eq!(load(&nodes[2], "lib", "f", 1), "lib");
    for node in &nodes {
        assert_eq!(state(node), "[default eve] :1");
    }
    drop(nodes);
    for dir in &dirs {
        let mode = dir.path().join("raft/catalog").metadata().expect("the file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(command(&start_in(dir.path(), &[]), "ACL USERS"), "[default eve]");
    }
    for node in &durable_cluster(&dirs) {
        assert_eq!(state(node), "[default eve] :1");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn returning_and_new_members_are_current_once_they_are_ready() {
    let dirs = directories();
    let mut nodes = durable_cluster(&dirs);
    assert_eq!(command(&nodes[0], "ACL SETUSER eve"), "+OK");
    nodes.pop();
    assert_eq!(command(&nodes[0], "ACL DELUSER eve"), ":1");
    assert_eq!(load(&nodes[1], "lib", "f", 2), "lib");
    for node in [start_in(dirs[2].path(), &[]), Node::start(&["0", &nodes[0].main, "--weight", "0"])] {
        await_ready(&node);
        assert_eq!(state(&node), "[default] :2");
    }
    assert_eq!(state(&nodes[0]), "[default] :2");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_returning_member_admits_a_deleted_user_only_if_it_is_alone() {
    let (dirs, mut password) = (directories(), tempfile::NamedTempFile::new().expect("a file"));
    password.write_all(b"the password of default").expect("it is written");
    let start = |n: usize, seeds: &[&str]| {
        let [dir, file] = [dirs[n].path(), password.path()].map(|path| path.to_str().expect("a UTF-8 path"));
        Node::start(&[&["0"], seeds, &["--data-dir", dir, "--password-file", file]].concat())
    };
    let as_admin =
        |node: &Node, line| Client::of(&node.main).pipeline(&["AUTH 'the password of default'", line]).remove(1);
    let mut nodes = vec![start(0, &[])];
    nodes.extend([1, 2].map(|n| start(n, &[&nodes[0].main])));
    await_settled(&nodes);
    assert_eq!(as_admin(&nodes[0], "ACL SETUSER eve on >secret"), "+OK");
    nodes.pop();
    assert_eq!(as_admin(&nodes[0], "ACL DELUSER eve"), ":1");

    for node in &nodes {
        node.signal("STOP");
    }
    let alone = start(2, &[]);
    assert_eq!(command(&alone, "AUTH eve secret"), "+OK");
    assert!(alone.json("/v1/status")["problems"].to_string().contains("users may be out of date"));
    drop(alone);

    let returned = start(2, &[]);
    let mut eve = Client::of(&returned.main);
    eve.send(&["AUTH eve secret"]);
    assert_eq!(as_admin(&returned, "PING"), "+PONG", "the users of the files need not wait");
    for node in &nodes {
        node.signal("CONT");
    }
    assert!(eve.reply().starts_with("-WRONGPASS"));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_change_is_stored_even_if_a_later_one_is_being_written() {
    let dirs = directories();
    let nodes = durable_cluster(&dirs);
    std::thread::scope(|scope| {
        for (n, node) in nodes.iter().enumerate() {
            let change = move |i| assert_eq!(command(node, &format!("ACL SETUSER user{n}-{i}")), "+OK");
            scope.spawn(move || {
                for n in 0..30 {
                    change(n);
                }
            });
        }
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn concurrent_changes_through_different_nodes_lose_no_update() {
    let nodes = Node::cluster(3);
    let loaded = std::thread::scope(|scope| {
        let change = |(n, node)| {
            scope.spawn(move || {
                for i in 0..8 {
                    assert_eq!(definite(&|| command(node, &format!("ACL SETUSER eve ~k{n}:{i}"))), "+OK");
                }
                definite(&|| load(node, &format!("lib{n}"), "f", 1)).starts_with("lib")
            })
        };
        let threads: Vec<_> = nodes.iter().enumerate().map(change).collect();
        threads.into_iter().map(|thread| usize::from(thread.join().expect("no panic"))).sum::<usize>()
    });
    assert_eq!(loaded, 1, "only one library may define the function");
    for node in &nodes {
        assert_eq!(command(node, "ACL GETUSER eve").matches("~k").count(), 24);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn without_a_majority_only_reloading_a_library_succeeds() {
    let mut nodes = Node::cluster(3);
    assert_eq!(load(&nodes[0], "lib", "f", 1), "lib");
    nodes.truncate(1);
    for change in ["ACL SETUSER eve", "ACL DELUSER eve"] {
        let error = command(&nodes[0], change);
        assert!(error.starts_with("-NOQUORUM") && error.ends_with("applied: no"), "{error}");
    }
    assert_eq!(load(&nodes[0], "lib", "f", 1), "lib");
    assert_eq!(command(&nodes[0], "ACL USERS"), "[default]");
}

#[test]
fn a_separately_started_node_adopts_the_catalog_of_the_cluster() {
    let (nodes, dir) = (Node::cluster(2), tempfile::tempdir().expect("a directory"));
    assert_eq!(command(&nodes[0], "ACL SETUSER eve"), "+OK");
    assert_eq!(command(&start_in(dir.path(), &[]), "ACL SETUSER fay"), "+OK");
    let joined = start_in(dir.path(), &[&nodes[0].main]);
    until("the cluster's users", || (command(&joined, "ACL USERS") == "[default eve]").then_some(()));
    assert_eq!(command(&joined, "ACL SETUSER gus"), "+OK");
    for node in &nodes {
        assert_eq!(command(node, "ACL USERS"), "[default eve gus]");
    }
}

#[test]
fn a_truncated_file_is_refused_and_a_removed_one_is_rebuilt() {
    let dir = tempfile::tempdir().expect("a directory");
    assert_eq!(command(&start_in(dir.path(), &[]), "ACL SETUSER eve"), "+OK");
    let file = dir.path().join("raft/catalog");
    let whole = std::fs::read(&file).expect("the file");
    std::fs::write(&file, &whole[..whole.len() - 1]).expect("the file");
    let output = refused(&["0", "--data-dir", dir.path().to_str().expect("a UTF-8 path")]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains("raft/catalog: the catalog is truncated"), "{error}");

    std::fs::remove_file(&file).expect("the file");
    let _node = start_in(dir.path(), &[]);
    until("the file", || (std::fs::read(&file).ok()? == whole).then_some(()));
}

#[test]
fn a_restore_keeps_existing_entries_unless_it_replaces_them() {
    let (source, target, dir) = (Node::start(&["0"]), Node::cluster(2), tempfile::tempdir().expect("a directory"));
    let run = |node: &Node, command: &str| {
        let output = cli(&node.main, &format!("{command} {} --json", dir.path().display()));
        assert!(output.status.success(), "{output:?}");
        let summary: Json = serde_json::from_slice(&output.stdout).expect("JSON");
        ["users", "libraries", "records_skipped", "expired"].map(|field| summary[field].as_u64().unwrap_or(0))
    };
    assert_eq!(command(&source, "ACL SETUSER eve on >secret"), "+OK");
    assert_eq!(load(&source, "lib", "f", 1), "lib");
    assert_eq!(run(&source, "backup"), [1, 1, 0, 0]);

    assert_eq!(command(&target[0], "ACL SETUSER fay"), "+OK");
    assert_eq!(load(&target[0], "lib", "f", 2), "lib");
    assert_eq!(run(&target[0], "restore --no-users"), [0, 0, 1, 0]);
    assert_eq!(state(&target[1]), "[default fay] :2");
    assert_eq!(run(&target[0], "restore"), [1, 0, 1, 0]);
    let report = cli(&target[0].main, &format!("restore {} --replace", dir.path().display())).stderr;
    assert!(String::from_utf8_lossy(&report).contains("restored users: \"eve\""), "{report:?}");
    assert_eq!(load(&target[0], "lib", "f", 2), "lib");
    assert_eq!(state(&target[1]), "[default eve fay] :2");
    assert_eq!(run(&target[0], "restore --replace"), [1, 1, 0, 0]);
    assert_eq!(state(&target[1]), "[default eve fay] :1");
    assert_eq!(command(&target[1], "ACL GETUSER eve"), command(&source, "ACL GETUSER eve"));
    assert_eq!(command(&target[1], "DBSIZE"), ":0");

    let conflicting = Node::start(&["0"]);
    assert_eq!(load(&conflicting, "other", "f", 3), "other");
    let output = cli(&conflicting.main, &format!("restore {} --replace", dir.path().display()));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("Function f already exists"), "{error}");
    assert_eq!(state(&conflicting), "[default] :3");
}
