//! Collections and string deltas in the log, in snapshots and in the cold store.

use std::path::Path;
use std::process::Command;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::running::{Client, Node, await_settled, parse_metrics, send_inline, until};

const OFFLOADING: [&str; 4] = ["--eviction", "disk", "--max-memory", "1mb"];
const KEYS_PER_TYPE: u32 = 3;

/// Dropping the node sends it SIGKILL.
fn start(dir: &Path, more: &[&str]) -> Node {
    Node::start(&[&["0"], more, &["--threads", "1", "--data-dir", dir.to_str().expect("a UTF-8 path")]].concat())
}

/// Sends inline commands, and returns the lines of the replies without array and string headers.
pub(crate) fn call(node: &Node, commands: &str) -> String {
    let mut client = Client::of(&node.main);
    client.raw.write(format!("{commands}\nPING\n"));
    let lines = std::iter::repeat_with(|| client.raw.line()).take_while(|line| line != "+PONG");
    let lines = lines.inspect(|line| assert!(!line.starts_with('-'), "{line}"));
    lines.filter(|line| !line.starts_with(['*', '$'])).collect::<Vec<_>>().join(" ")
}

fn metric(node: &Node, name: &str) -> f64 {
    parse_metrics(&node.http("GET", "/metrics").1)[&format!("trellis_{name}_total")]
}

/// Writes to keys of every type. Keys with higher numbers get larger elements.
fn random_writes(round: u64) -> String {
    let mut rng = SmallRng::seed_from_u64(round);
    let write = |step: u32| {
        let (key, number) = (rng.random_range(0..KEYS_PER_TYPE), rng.random_range(10..99u32));
        let text = number.to_string().repeat(70usize.pow(key));
        match rng.random_range(0..9u32) {
            0 => format!("APPEND string{key} {text}\n"),
            1 => format!("SETRANGE string{key} {number} x\nPEXPIREAT list{key} 41024448000{number}\n"),
            2 => format!("HSET hash{key} {number} {text}\n"),
            3 | 4 => format!("RPUSH list{key} {text} {text}\n"),
            5 => format!("LPOP list{key}\nHDEL hash{key} {number}\n"),
            6 => format!("SADD set{key} {text}\n"),
            7 => format!("ZADD zset{key} {step} {text}\n"),
            _ => format!("XADD stream{key} {round}-{step} field {text}\n"),
        }
    };
    (1..250).map(write).collect()
}

fn contents(node: &Node) -> String {
    let reads = "GET string#\nHGETALL hash#\nLRANGE list# 0 -1\nPEXPIRETIME list#\nSMEMBERS set#\n\
                 ZRANGE zset# 0 -1 WITHSCORES\nXRANGE stream# - +";
    (0..KEYS_PER_TYPE).map(|key| call(node, &reads.replace('#', &key.to_string()))).collect()
}

/// Writes about 2 MB, which pushes other values out of memory.
fn fill(node: &Node) {
    call(node, &(0..32).map(|n| format!("SET filler{n} {}\n", "x".repeat(65_000))).collect::<String>());
}

fn file_sizes(dir: &Path, prefix: &str) -> u64 {
    let files = std::fs::read_dir(dir).expect("a directory").flatten();
    let files = files
        .filter(|file| file.file_name().to_string_lossy().starts_with(prefix) && file.path().extension().is_none());
    files.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn every_type_survives_kills_before_and_after_a_snapshot() {
    // With the larger limit, nothing is offloaded and the snapshot holds large collections in parts.
    for options in [OFFLOADING, ["--eviction", "disk", "--max-memory", "100mb"]] {
        let (dir, reference) = (tempfile::tempdir().expect("a directory"), Node::start(&["0", "--threads", "1"]));
        let mut node = start(dir.path(), &options);
        for round in 0..3 {
            if round == 1 {
                until("a snapshot", || {
                    fill(&node);
                    (file_sizes(dir.path(), "data-") > 0).then_some(())
                });
            }
            let writes = random_writes(round);
            assert!(call(&node, &writes) == call(&reference, &writes));
            drop(node);
            node = start(dir.path(), &options);
            assert!(contents(&node) == contents(&reference), "round {round} with {options:?}");
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_replica_applies_deltas_to_offloaded_values_without_fetching_them() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let first = start(dirs[0].path(), &[]);
    let second = start(dirs[1].path(), &[&[first.main.as_str()], &OFFLOADING[..]].concat());
    await_settled([&first, &second]);
    call(&first, &random_writes(0));
    let counters = || ["deltas_applied", "cold_values_read", "values_fetched"].map(|name| metric(&second, name));
    // A stalled link causes a failover or repair, which may fetch values. Otherwise, a round must need no fetch.
    let mut round = 0;
    until("a round of deltas without a fetch", || {
        round += 1;
        fill(&first);
        let before = counters();
        call(&first, &(random_writes(round) + "WAIT 1 0"));
        let after = counters();
        until("equal replicas", || (contents(&first) == contents(&second)).then_some(()));
        (after[0] > before[0] && after[1] > before[1] && after[2] == before[2]).then_some(())
    });
}

#[test]
fn small_changes_to_large_strings_add_little_to_the_log() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = start(dir.path(), &["--memcached-port", "0"]);
    let elements: String = (0..4_000).map(|n| format!(" {n}")).collect();
    call(&node, &format!("SETRANGE k 500000 x\nPFADD visitors{elements}"));
    let before = file_sizes(dir.path(), "log-");
    call(
        &node,
        "SETBIT k 1 1\nBITFIELD k SET u8 8 65\nSETRANGE k 2 B\nAPPEND k y\nEXPIRE k 99\nPERSIST k\nPFADD visitors a b c",
    );
    let changes = "append k 0 0 1\r\nz\r\nprepend k 0 0 1\r\n?\r\ntouch k 999\r\nmd k I\r\nmg k\r\n";
    assert!(send_inline(&node.memcached, changes, 5).starts_with("STORED\r\nSTORED\r\nTOUCHED\r\nHD\r\n"));
    assert!(file_sizes(dir.path(), "log-") - before < 4_000);
    let state =
        |node: &Node| (call(node, "PFCOUNT visitors\nPEXPIRETIME k"), send_inline(&node.memcached, "mg k c s\r\n", 1));
    let expected = state(&node);
    drop(node);
    let node = start(dir.path(), &["--memcached-port", "0"]);
    assert_eq!(call(&node, "GETRANGE k 0 3\nGETRANGE k -3 -1"), "?@AB xyz");
    assert_eq!(state(&node), expected);
}

#[test]
fn the_stored_format_of_every_type_stays_readable() {
    let dir = tempfile::tempdir().expect("a directory");
    assert!(
        Command::new("cp").args(["-R", "tests/data/types/data-dir/."]).arg(dir.path()).status().expect("cp").success()
    );
    let node = start(dir.path(), &[]);
    for line in include_str!("../../data/types/expected.txt").lines() {
        let (commands, expected) = line.split_once(" => ").expect("commands and their replies");
        assert_eq!(call(&node, &commands.replace("; ", "\n")), expected, "{commands}");
    }
}

#[test]
fn save_syncs_the_log_and_needs_a_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path(), &["--fsync", "os"]);
    let mut client = Client::of(&node.main);
    for (save, reply) in [("SAVE", "+OK"), ("BGSAVE SCHEDULE", "+Background saving started")] {
        assert_eq!(client.pipeline(&["SET k v", save]), ["+OK", reply]);
        let unsynced = || parse_metrics(&node.http("GET", "/metrics").1)["trellis_disk_unsynced_bytes"];
        until("the log is synced", || (unsynced() == 0.0).then_some(()));
    }
    let in_memory = Node::start(&["0", "--threads", "1"]);
    assert!(send_inline(&in_memory.main, "BGSAVE\r\n", 1).starts_with("-ERR this node has no data directory"));
}
