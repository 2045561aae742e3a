//! Jobs, routes and hooks in backups and data directories.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use serde_json::{Value as Json, json};
use trellis::access::users::hash;

use crate::running::cli::cli;
use crate::running::{Node, patient_options, send_inline, until};

const FIXTURES: &str = "tests/data/format-4";
const YEAR_2100_MS: u64 = 4_102_444_800_000;
/// More than one page.
const JOBS: u64 = 1_100;

fn send(node: &Node, request: &str, body: &Json) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let (status, reply) = runtime.block_on(async {
        let client = patient_options().connect([&node.main]).await.expect("the node answers");
        client.admin(Some(&node.main), format!("{request}\n{body}")).await.expect("the node answers")
    });
    assert!(status < 300, "{request}: {reply}");
}

fn put_route(node: &Node) {
    send(node, "PUT v1/routes/r", &json!({ "type": "publish", "channel": "c" }));
}

fn run(node: &Node, command: &str, dir: &Path) -> Json {
    let output = cli(&node.main, &format!("{command} {} --json", dir.display()));
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

fn counts(summary: &Json) -> [u64; 4] {
    ["routes", "jobs", "hooks", "records_skipped"].map(|field| summary[field].as_u64().expect("a count"))
}

fn format_of(file: &Path) -> u8 {
    std::fs::read(file).expect("the file exists")[8]
}

fn start_in(dir: &Path, seeds: &[&str]) -> Node {
    Node::start(&[&["0"], seeds, &["--data-dir", dir.to_str().expect("a UTF-8 path")]].concat())
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_restore_keeps_delivery_ids_and_fires_no_hooks() {
    let (source, dir) = (Node::start(&["0", "--threads", "2"]), tempfile::tempdir().expect("a directory"));
    put_route(&source);
    let job = |n| json!({ "id": format!("j{n}"), "route": "r", "meta": n, "trigger_ms": YEAR_2100_MS + n % 7 });
    send(&source, "POST v1/jobs/c", &(0..JOBS).map(job).collect());
    assert_eq!(send_inline(&source.main, "FLUSHALL\r\nSET k v\r\n", 2), "+OK\r\n+OK\r\n");
    send(&source, "PUT v1/hooks/h", &json!({ "prefix": "k", "route": "r" }));
    assert_eq!(counts(&run(&source, "backup", dir.path())), [1, JOBS, 1, 0]);
    assert_eq!(format_of(&dir.path().join("manifest")), 4);
    assert_eq!(dir.path().join("entries").metadata().expect("a file").permissions().mode() & 0o777, 0o600);

    let targets = Node::cluster(2);
    let target = &targets[1];
    assert_eq!(counts(&run(target, "restore", dir.path())), [1, JOBS, 1, 0]);
    assert!(source.json("/v1/jobs/c/j5")["delivery_id"].is_string());
    for path in ["/v1/jobs/c/j5", "/v1/routes/r", "/v1/hooks/h"] {
        assert_eq!(target.json(path), source.json(path));
    }
    assert_eq!(target.json("/v1/jobs/_hooks")["jobs"], json!([]));
    assert_eq!(send_inline(&target.main, "KEYS *\r\n", 3), "*1\r\n$1\r\nk\r\n");
    assert_eq!(String::from_utf8_lossy(&cli(&target.main, "export -").stdout).lines().count(), 1);

    send(target, "PUT v1/jobs/c/j5", &json!({ "route": "r", "meta": "newer", "delay": "1h" }));
    assert_eq!(counts(&run(target, "restore", dir.path())), [0, 0, 0, JOBS + 2]);
    assert_eq!(target.json("/v1/jobs/c/j5")["meta"], "newer");
    run(target, "restore --replace", dir.path());
    assert_eq!(target.json("/v1/jobs/c/j5"), source.json("/v1/jobs/c/j5"));
}

#[test]
fn a_restored_event_deletes_its_transient_key() {
    let (source, dir) = (Node::start(&["0"]), tempfile::tempdir().expect("a directory"));
    let url = format!("http://{}/missing", source.admin);
    send(&source, "PUT v1/routes/r", &json!({ "type": "http", "url": url, "retry": { "attempts": 1 } }));
    send(&source, "PUT v1/hooks/h", &json!({ "prefix": "k", "route": "r", "transient": true }));
    assert_eq!(send_inline(&source.main, "SET k v\r\n", 1), "+OK\r\n");
    let id = until("a dead event", || {
        source.json("/v1/jobs/_hooks?state=dead")["jobs"][0]["id"].as_str().map(str::to_owned)
    });
    run(&source, "backup", dir.path());

    let target = Node::start(&["0"]);
    assert_eq!(run(&target, "restore", dir.path())["restored"], 1);
    put_route(&target);
    assert_eq!(target.http("POST", &format!("/v1/jobs/_hooks/{id}/retry")).0, 200);
    until("the deletion", || (send_inline(&target.main, "EXISTS k\r\n", 1) == ":0\r\n").then_some(()));
}

#[test]
fn only_an_admin_saves_and_restores_records() {
    let dir = tempfile::tempdir().expect("a directory");
    let [password, users] = ["password", "users"].map(|name| dir.path().join(name).display().to_string());
    std::fs::write(&password, "hunter2").expect("a file");
    std::fs::write(&users, format!("[app]\npassword = \"{}\"\nright = \"write\"\n", hash(b"hunter2", [1; 16])))
        .expect("a file");
    let node = Node::start(&["0", "--password-file", &password, "--users-file", &users]);
    let run_as = |user: &str, command: &str| {
        let output = cli(&node.main, &format!("--user {user} --password-file {password} {command}"));
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let restore = format!("restore {FIXTURES}/backup");
    let (succeeded, messages) = run_as("app", &restore);
    assert!(!succeeded && messages.contains("need an admin"), "{messages}");
    assert!(run_as("default", &restore).0);
    for (user, is_admin) in [("app", false), ("default", true)] {
        let backup = dir.path().join(user);
        let (succeeded, messages) = run_as(user, &format!("backup {}", backup.display()));
        assert_eq!((succeeded, messages.contains("omits jobs, routes and hooks")), (true, !is_admin), "{messages}");
        assert_eq!(messages.contains("omits users and function libraries"), !is_admin, "{messages}");
        let entries = std::fs::read(backup.join("entries")).expect("a file");
        assert_eq!(String::from_utf8_lossy(&entries).contains("fixture-secret"), is_admin);
        assert_eq!(format_of(&backup.join("manifest")), if is_admin { 4 } else { 3 });
    }
}

#[test]
fn the_first_record_raises_the_format_permanently() {
    let dir = tempfile::tempdir().expect("a directory");
    let (node, file) = (start_in(dir.path(), &[]), dir.path().join("node"));
    assert_eq!(send_inline(&node.main, "SET k v\r\n", 1), "+OK\r\n");
    assert_eq!([node.http("GET", "/v1/hooks/h").0, node.http("DELETE", "/v1/jobs/c/j").0], [404; 2]);
    assert_eq!(format_of(&file), 3);
    put_route(&node);
    assert_eq!(format_of(&file), 4);
    drop(node);
    let node = start_in(dir.path(), &[]);
    assert_eq!((format_of(&file), &node.json("/v1/routes/r")["channel"]), (4, &json!("c")));
}

#[test]
fn files_of_format_4_load() {
    let copy = tempfile::tempdir().expect("a directory");
    assert!(
        Command::new("cp")
            .args(["-R", &format!("{FIXTURES}/data-dir/.")])
            .arg(copy.path())
            .status()
            .expect("cp")
            .success()
    );
    let nodes = [start_in(copy.path(), &[]), Node::start(&["0"])];
    run(&nodes[1], "restore", &Path::new(FIXTURES).join("backup"));
    let expected = std::fs::read_to_string(format!("{FIXTURES}/delivery-id")).expect("a file");
    for node in nodes {
        assert_eq!(send_inline(&node.main, "KEYS *\r\n", 3), "*1\r\n$1\r\nk\r\n");
        assert_eq!(node.json("/v1/jobs/c/j")["delivery_id"], expected.trim());
        assert_eq!(node.json("/v1/routes/r")["signed"], true);
        assert_eq!(node.json("/v1/hooks/h")["prefix"], "orders:");
    }
}

/// Waits until each node sees all of them alive. The feature must be enabled throughout.
fn assert_enabled_while_joining(nodes: &[Node]) {
    until("all members", || {
        let sees_all = |node: &&Node| {
            let status = node.json("/v1/status");
            assert_eq!(status["features"]["transactions"], json!({ "enabled": true, "reason": null }));
            let members = status["members"].as_array().expect("a list");
            nodes
                .iter()
                .all(|node| members.iter().any(|member| member["address"] == node.main && member["state"] == "alive"))
        };
        (nodes.iter().filter(sees_all).count() == nodes.len()).then_some(())
    });
}

#[test]
fn features_stay_enabled_through_joins_and_restarts() {
    let dirs = [(); 4].map(|()| tempfile::tempdir().expect("a directory"));
    // The second run lacks one member and adds a node that has never seen it.
    for (first, others) in [(0, [1, 2]), (1, [0, 3])] {
        let mut nodes = vec![start_in(dirs[first].path(), &[])];
        for n in others {
            nodes.push(start_in(dirs[n].path(), &[&nodes[0].main]));
            assert_enabled_while_joining(&nodes);
        }
    }
}
