//! In `lww`, an intact node that meets members with empty or older disks keeps its data in `set-aside/`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tempfile::TempDir;
use trellis::disk::{Directory, OsFileSystem};
use trellis::protocol::journal::Change;

use crate::running::cli::{cli, cli_with, stdout_of};
use crate::running::{Client, Node, await_settled, command, until};

const KEYS: usize = 50;

fn start(dir: &TempDir, name: &str, args: &[&str]) -> Node {
    let data_dir = dir.path().join(name);
    let own = ["--node-id", name, "--data-dir", data_dir.to_str().unwrap(), "--threads", "2"];
    Node::start(&[args, &own].concat())
}

/// Kills a node, and returns its main and admin ports.
fn kill(node: Node) -> [String; 2] {
    [&node.main, &node.admin].map(|address| address.rsplit(':').next().unwrap().to_owned())
}

fn restart(dir: &TempDir, name: &str, [main, admin]: [String; 2], args: &[&str]) -> Node {
    start(dir, name, &[&[main.as_str()], args, &["--admin-port", &admin]].concat())
}

fn fill(node: &Node) {
    let mut client = Client::at(&node.main, "all");
    for n in 0..KEYS {
        assert_eq!(client.ask(&format!("SET k{n} v")), "+OK");
    }
}

/// The folder that the node lists under `problems`. It must be the only one.
fn folder(dir: &TempDir, node: &Node, cause: &str) -> PathBuf {
    until("a problem", || node.json("/v1/status")["problems"].to_string().contains(cause).then_some(()));
    let folders = Vec::from_iter(std::fs::read_dir(dir.path().join("a/set-aside")).unwrap());
    assert_eq!(folders.len(), 1);
    folders[0].as_ref().unwrap().path()
}

/// Counts the keys of [`fill`] in a folder, which must have none of the changes that demote or purge them.
fn keys_in(folder: &Path) -> usize {
    let mut keys = BTreeSet::new();
    let directory = Directory::open(Arc::new(OsFileSystem::take(folder).unwrap().unwrap())).unwrap();
    let replayed = directory.replay(|change| match change {
        Change::Entry { key, .. } if key.starts_with(b"k") => assert!(keys.insert(key.to_vec())),
        Change::Gone { .. } => panic!("a key was removed"),
        _ => {}
    });
    replayed.unwrap();
    keys.len()
}

fn has_text(file: &Path, text: &str) -> bool {
    std::fs::read(file).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text))
}

/// Restarts `a` with a seed in a larger cluster that was started separately.
fn join_larger_cluster(dir: &TempDir, a: Node, options: &[&str]) -> [Node; 3] {
    let b = start(dir, "b", &[&["0"], options].concat());
    let c = start(dir, "c", &[&["0", &b.main], options].concat());
    await_settled([&b, &c]);
    assert_eq!(command(&b, "ACL SETUSER bob on"), "+OK");
    let a = restart(dir, "a", kill(a), &[&[b.main.as_str()], options].concat());
    until("the node ready", || cli(&a.main, "health").status.success().then_some(()));
    await_settled([&a, &b, &c]);
    [a, b, c]
}

#[test]
fn a_node_that_loses_the_bootstrap_sets_its_data_aside_and_loses_no_blob() {
    let (dir, cache) = (tempfile::tempdir().unwrap(), ["--max-memory", "256mb"]);
    let a = start(&dir, "a", &[&["0"][..], &cache].concat());
    fill(&a);
    assert_eq!(command(&a, "ACL SETUSER alice on"), "+OK");
    let put = |n| stdout_of(&cli_with(&a.main, &[b"blob", b"put", b"-"], format!("blob {n}").as_bytes()));
    let blobs = Vec::from_iter((0..KEYS).map(put));
    let [a, b, _c] = join_larger_cluster(&dir, a, &cache);
    let folder = folder(&dir, &a, "started separately");
    assert_eq!(keys_in(&folder), KEYS);
    assert!(has_text(&folder.join("raft/catalog"), "alice"));
    assert_eq!(std::fs::read_dir(folder.join("chunks")).unwrap().count(), KEYS);
    for (n, hash) in blobs.iter().enumerate() {
        assert_eq!(stdout_of(&cli(&b.main, &format!("blob get {}", hash.trim()))), format!("blob {n}"));
    }
    until("the replaced catalog", || has_text(&dir.path().join("a/raft/catalog.previous"), "alice").then_some(()));
}

#[test]
fn an_empty_node_that_loses_the_bootstrap_sets_nothing_aside() {
    let dir = tempfile::tempdir().unwrap();
    let [a, _b, _c] = join_larger_cluster(&dir, start(&dir, "a", &["0"]), &[]);
    assert_eq!(command(&a, "SAVE"), "+OK");
    assert!(!dir.path().join("a/set-aside").exists());
}

#[test]
fn a_forgotten_node_sets_its_data_aside_only_if_another_member_has_restarted() {
    let dir = tempfile::tempdir().unwrap();
    let mut b = start(&dir, "b", &["0"]);
    let c = start(&dir, "c", &["0", &b.main]);
    let mut a = start(&dir, "a", &["0", &b.main]);
    await_settled([&a, &b, &c]);
    fill(&a);
    for restarts in [false, true] {
        assert_eq!(command(&a, "SAVE"), "+OK");
        assert!(!dir.path().join("a/set-aside").exists());
        let ports = kill(a);
        if restarts {
            b = restart(&dir, "b", kill(b), &[]);
        }
        until("`a` forgotten", || cli(&c.main, "forget a").status.success().then_some(()));
        await_settled([&b, &c]);
        a = restart(&dir, "a", ports, &[]);
        await_settled([&a, &b, &c]);
    }
    assert_eq!(keys_in(&folder(&dir, &a, "it was forgotten")), KEYS);
}
