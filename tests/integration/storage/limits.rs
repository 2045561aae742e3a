//! The data directory follows the size of the live data. Resident size is measured by `tests/experiments/footprint.py`.

use std::path::Path;

use crate::running::{Connection, Node, parse_metrics, resp, send_inline, until};

const KEYS: usize = 3_000;
const VALUE_BYTES: usize = 10_000;
const LIVE_BYTES: u64 = (KEYS * VALUE_BYTES) as u64;
const MIB: u64 = 1 << 20;

fn start(dir: &Path, memory: &str) -> Node {
    let dir = dir.to_str().expect("a UTF-8 path");
    Node::start(&["0", "--data-dir", dir, "--eviction", "disk", "--max-memory", memory, "--threads", "2"])
}

fn value(key: usize, round: usize) -> String {
    format!("{key:05}{round:05}").repeat(VALUE_BYTES / 10)
}

fn write(node: &Node, keys: impl Iterator<Item = usize>, round: usize) {
    let set = |key| resp::encode(&["SET", &format!("{key:05}"), &value(key, round)]);
    for batch in keys.map(set).collect::<Vec<_>>().chunks(100) {
        Connection::sending(&node.main, batch.concat()).expect(&"+OK\r\n".repeat(batch.len()));
    }
}

fn size(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

fn wait_for_size(path: &Path, bytes_max: u64) {
    until(format!("{} within {bytes_max} bytes", path.display()), || (size(path) <= bytes_max).then_some(()));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn overwritten_values_are_reclaimed_and_live_values_survive() {
    const ROUNDS: usize = 6;
    let dir = tempfile::tempdir().expect("a directory");
    let node = start(dir.path(), "2mb");
    // Each round writes some keys for the last time, so blob files must be rewritten and cannot just be deleted.
    let last_round = |key: usize| (key % 20).min(ROUNDS - 1);
    for round in 0..ROUNDS {
        write(&node, (0..KEYS).filter(|key| round <= last_round(*key)), round);
    }
    wait_for_size(dir.path(), 3 * LIVE_BYTES);
    until("the metric to match the directory", || {
        let reported = parse_metrics(&node.http("GET", "/metrics").1)["trellis_disk_bytes"] as u64;
        (reported.abs_diff(size(dir.path())) < MIB).then_some(())
    });
    drop(node);
    let node = start(dir.path(), "2mb");
    for first in (0..KEYS).step_by(100) {
        let gets: String = (first..first + 100).map(|key| format!("GET {key:05}\r\n")).collect();
        let expected = (first..first + 100).map(|key| value(key, last_round(key)));
        assert!(send_inline(&node.main, &gets, 200).lines().skip(1).step_by(2).eq(expected), "keys from {first}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn deleted_values_are_reclaimed_without_further_writes() {
    let each = |command: fn(usize) -> String| (0..KEYS).map(command).collect::<String>();
    for (commands, restarts) in [
        ("FLUSHALL\r\n".to_owned(), false),
        ("FLUSHALL\r\n".to_owned(), true),
        (each(|key| format!("DEL {key:05}\r\n")), false),
        (each(|key| format!("SET {key:05} tiny\r\n")), false),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let cold = dir.path().join("cold");
        let mut node = start(dir.path(), "2mb");
        write(&node, 0..KEYS, 0);
        until("values on disk", || (size(&cold) > 8 * MIB).then_some(()));
        send_inline(&node.main, &commands, commands.lines().count());
        if restarts {
            drop(node);
            node = start(dir.path(), "2mb");
        }
        wait_for_size(&cold, MIB);
        drop(node);
    }
}

#[test]
fn a_snapshot_of_flushed_data_is_replaced() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = start(dir.path(), "64mb");
    write(&node, 0..KEYS, 0);
    until("a snapshot", || (!dir.path().join("log-0000000001").exists()).then_some(()));
    assert_eq!(send_inline(&node.main, "FLUSHALL\r\n", 1), "+OK\r\n");
    wait_for_size(dir.path(), 2 * MIB);
}
