//! `trellis-cli backup` and `restore`, under load and between clusters of different sizes.

use std::future::IntoFuture;
use std::path::Path;
use std::process::Output;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value as Json;
use tokio::runtime::Runtime;

use crate::running::cli::{cli, cli_with};
use crate::running::{Node, patient_options, send_inline, until};
use trellis::client::{Client, Error, Level, Lifetime};

/// Keys written before the backup begins.
const KEYS: usize = 3000;
const HOUR: Duration = Duration::from_secs(3600);
/// Too large to be read in a batch.
const LARGE_BYTES: usize = 9 * 1024 * 1024;

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

async fn connect(address: &str) -> Client {
    let options = patient_options().consistency(Level::Quorum);
    options.connect([address]).await.expect("the node answers")
}

fn pairs() -> impl Iterator<Item = (String, String)> {
    (0..KEYS).map(|n| (format!("key:{n}"), format!("value:{n}")))
}

/// Retries until the request succeeds. A newly formed cluster may briefly reject requests.
async fn retry<T, R: IntoFuture<Output = Result<T, Error>>>(ask: impl Fn() -> R) -> T {
    loop {
        if let Ok(response) = ask().await {
            return response;
        }
    }
}

/// Writes and deletes keys until `is_over` is set. Returns the number of changes.
async fn load(address: &str, is_over: &AtomicBool) -> u64 {
    let (client, mut changes) = (connect(address).await, 0);
    while !is_over.load(Ordering::Relaxed) {
        let keys = (changes..changes + 50).map(|n| format!("busy:{}", n % 700));
        retry(|| client.set_many(keys.clone().map(|key| (key, "x")))).await;
        retry(|| client.delete_many(keys.clone().step_by(3))).await;
        changes += 50;
    }
    changes
}

/// Parses the `--json` output of a successful command.
#[track_caller]
fn summary(output: &Output) -> Json {
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

fn run(node: &Node, command: &str, dir: &Path) -> Output {
    cli(&node.main, &format!("{command} {} --json", dir.display()))
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_cluster_under_load_is_copied_into_a_larger_one() {
    let options = ["--memcached-port", "0", "--consistency", "quorum"];
    let from = Node::cluster_with(3, &options);
    let temp_dir = tempfile::tempdir().expect("a folder");
    let dir = temp_dir.path().join("backup");
    let runtime = runtime();
    let large = vec![b'l'; LARGE_BYTES];
    runtime.block_on(async {
        let client = connect(&from[0].main).await;
        retry(|| client.set_many(pairs())).await;
        retry(|| client.set("timed", "t").ttl(HOUR)).await;
        retry(|| client.set("large", large.clone())).await;
        retry(|| client.set("../../name\n", "n")).await;
        retry(|| client.set("brief", "b").ttl(Duration::from_secs(3))).await;
    });
    let items = "set flagged 7 3600 1\r\nf\r\nset stale 8 0 1\r\ns\r\nmd stale I\r\n";
    until("stored", || (send_inline(&from[1].memcached, items, 3) == "STORED\r\nSTORED\r\nHD\r\n").then_some(()));
    send_inline(&from[1].memcached, "mg place N3600\r\n", 1);
    let is_over = AtomicBool::new(false);
    let busy = &from[2].main;
    let saved = std::thread::scope(|scope| {
        let load = scope.spawn(|| self::runtime().block_on(load(busy, &is_over)));
        let saved = run(&from[1], "backup", &dir);
        is_over.store(true, Ordering::Relaxed);
        assert!(load.join().expect("it goes on") > 0);
        summary(&saved)
    });
    assert!(saved["saved"].as_u64() >= Some(KEYS as u64 + 6), "{saved}");
    // On a slow machine, the key may expire before the backup reads it.
    let expired_min = u64::from(cli(&from[0].main, "get brief").status.success());
    until("expired", || cli(&from[0].main, "get brief").status.code().filter(|code| *code == 1));

    let to = Node::cluster_with(5, &options);
    let restored = summary(&run(&to[4], "restore", &dir));
    assert_eq!((&restored["failed"], &restored["kept"]), (&0.into(), &0.into()));
    assert!((expired_min..=1).contains(&restored["expired"].as_u64().unwrap()), "{restored}");
    assert_eq!(cli(&to[0].main, "get brief").status.code(), Some(1));
    runtime.block_on(async {
        let client = connect(&to[0].main).await;
        let found = retry(|| client.get_many(pairs().map(|(key, _)| key))).await;
        for ((key, value), found) in pairs().zip(found) {
            assert_eq!(found.as_deref(), Some(value.as_bytes()), "{key}");
        }
        assert!(retry(|| client.get("large")).await.is_some_and(|value| value == large));
        assert_eq!(retry(|| client.get("../../name\n")).await.as_deref(), Some(&b"n"[..]));
        assert_eq!(retry(|| client.ttl("key:1")).await, Lifetime::Unlimited);
        for key in ["timed", "flagged"] {
            let Lifetime::Left(left) = retry(|| client.ttl(key)).await else { panic!("{key}") };
            assert!(left <= HOUR && left > HOUR / 2, "{key}: {left:?}");
        }
        retry(|| client.set("key:1", "newer")).await;
        retry(|| client.delete("key:2")).await;
    });
    assert_eq!(send_inline(&to[2].memcached, "get flagged\r\n", 3), "VALUE flagged 7 1\r\nf\r\nEND\r\n");
    // The item is still stale (`X`), has no TTL, and gives the first reader the recache token (`W`).
    assert_eq!(send_inline(&to[2].memcached, "mg stale f t v\r\nmg place v\r\n", 3), "VA 1 f8 t-1 X W\r\ns\r\nEN\r\n");

    // A second restore keeps existing keys unless `--replace` is given.
    let again = summary(&run(&to[1], "restore", &dir));
    assert_eq!(
        (again["restored"].as_u64(), again["kept"].as_u64()),
        (Some(1), restored["restored"].as_u64().map(|n| n - 1))
    );
    assert_eq!(cli(&to[0].main, "get key:1").stdout, b"newer");
    let replaced = summary(&run(&to[3], "restore --replace", &dir));
    assert_eq!((&replaced["restored"], &replaced["kept"]), (&restored["restored"], &0.into()));
    assert_eq!(cli(&to[0].main, "get key:1").stdout, b"value:1");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn backup_includes_keys_that_the_coordinator_missed() {
    let mut nodes = Node::cluster_with(3, &["--consistency", "quorum"]);
    let temp_dir = tempfile::tempdir().expect("a folder");
    // The second node misses all writes, and the first dies before delivering them.
    nodes[1].signal("STOP");
    runtime().block_on(async {
        let client = connect(&nodes[0].main).await;
        // Retry while the paused node is still considered a live coordinator.
        retry(|| client.set_many(pairs())).await;
    });
    drop(nodes.remove(0));
    nodes[0].signal("CONT");
    let saved = summary(&run(&nodes[0], "backup", &temp_dir.path().join("backup")));
    assert_eq!(saved["saved"], KEYS);
}

#[test]
fn damaged_incomplete_or_existing_backups_are_rejected() {
    let node = Node::start(&["0"]);
    let temp_dir = tempfile::tempdir().expect("a folder");
    let dir = temp_dir.path().join("backup");
    let refused = |output: Output, path: &Path| {
        let response = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!((output.status.code(), response.lines().count()), (Some(2), 1), "{response}");
        assert!(response.starts_with(&format!("trellis-cli: {}: ", path.display())), "{response}");
    };
    cli_with(&node.main, &[b"import", b"-"], b"SET a 1\r\nSET b 2\r\n");
    refused(run(&node, "restore", &dir), &dir.join("manifest"));
    assert_eq!(summary(&run(&node, "backup", &dir))["saved"], 2);
    refused(run(&node, "backup", &dir), &dir);
    cli_with(&node.main, &[], b"flushall\n");
    let entries = dir.join("entries");
    let mut bytes = std::fs::read(&entries).expect("it is there");
    *bytes.last_mut().expect("it has a header") ^= 1;
    std::fs::write(&entries, bytes).expect("it is ours");
    refused(run(&node, "restore", &dir), &entries);
    assert_eq!(cli(&node.main, "keys").stdout, b"");
}
