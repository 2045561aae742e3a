//! Crash recovery from a data directory: acknowledged writes and deletes survive, and unusable directories are
//! rejected.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::running::{Client, Node, await_settled, refused, send_inline, until};

/// Starts a node with a data directory.
fn start_durable(data_dir: &Path, more: &[&str]) -> Node {
    let data_dir = data_dir.to_str().expect("a UTF-8 path");
    Node::start(&[&["0", "--data-dir", data_dir], more].concat())
}

/// A node's main and admin addresses, as `host:port`.
type Address = (String, String);

/// Restarts a node on the same ports, without seeds.
fn restart(data_dir: &Path, (main, admin): &Address, more: &[&str]) -> Node {
    let data_dir = data_dir.to_str().expect("a UTF-8 path");
    let [port, admin] = [main, admin].map(|address| address.rsplit(':').next().expect("host:port"));
    Node::start(&[&[port, "--data-dir", data_dir, "--admin-port", admin], more].concat())
}

fn addresses(nodes: &[Node]) -> Vec<Address> {
    nodes.iter().map(|node| (node.main.clone(), node.admin.clone())).collect()
}

/// Sends SIGKILL and waits for the process to exit.
fn kill(mut node: Node) {
    node.signal("KILL");
    node.wait();
}

#[test]
fn single_node_recovers_its_writes_and_id() {
    for fsync in ["always", "everysec", "os"] {
        let data_dir = tempfile::tempdir().expect("a directory");
        let start = || start_durable(data_dir.path(), &["--fsync", fsync, "--threads", "3"]);
        let node = start();
        let id = node.json("/v1/status")["node_id"].clone();
        let sets: String = (0..500).map(|n| format!("SET k{n} v{n}\r\n")).collect();
        assert_eq!(send_inline(&node.main, &sets, 500), "+OK\r\n".repeat(500));
        assert_eq!(
            send_inline(&node.main, "DEL k1 k2\r\nINCR n\r\nINCR n\r\nSET short x PX 1\r\nEXPIRE k3 1000\r\n", 5),
            ":2\r\n:1\r\n:2\r\n+OK\r\n:1\r\n"
        );
        kill(node);
        // A different thread count maps partitions to different shards.
        let node = start_durable(data_dir.path(), &["--fsync", fsync, "--threads", "2"]);
        let status = node.json("/v1/status");
        assert_eq!((&status["node_id"], &status["disk"]["fsync"]), (&id, &fsync.into()));
        assert_eq!(
            send_inline(&node.main, "GET k1\r\nGET short\r\nGET n\r\nGET k499\r\n", 6),
            "$-1\r\n$-1\r\n$1\r\n2\r\n$4\r\nv499\r\n"
        );
        assert_eq!(send_inline(&node.main, "DBSIZE\r\nFLUSHALL\r\nSET k9 new\r\n", 3), ":499\r\n+OK\r\n+OK\r\n");
        kill(node);
        let node = start();
        assert_eq!(send_inline(&node.main, "DBSIZE\r\nGET k9\r\n", 3), ":1\r\n$3\r\nnew\r\n");
    }
}

#[test]
fn foreign_directory_is_rejected() {
    let data_dir = tempfile::tempdir().expect("a directory");
    let path = data_dir.path().to_str().expect("a UTF-8 path");
    let refusal = |more: &[&str]| {
        let output = refused(&[&["0", "--data-dir", path], more].concat());
        assert_eq!(output.status.code(), Some(1));
        let text = String::from_utf8(output.stderr).expect("text");
        text.lines().rev().find(|line| line.starts_with("trellis: ")).map(str::to_owned).expect("the reason")
    };
    let node = start_durable(data_dir.path(), &["--node-id", "one"]);
    assert!(refusal(&[]).ends_with("is in use by another process"));
    kill(node);
    assert!(refusal(&["--node-id", "two"]).ends_with("belongs to node `one`, not `two`"));
    assert!(refusal(&["--cluster-name", "other"]).ends_with("belongs to cluster `trellis`, not `other`"));
    let log = data_dir.path().join("log-0000000001");
    let mut bytes = std::fs::read(&log).expect("the first log");
    bytes[8] = 9;
    std::fs::write(&log, bytes).expect("it can be changed");
    assert!(refusal(&[]).contains("log-0000000001: another version of Trellis wrote it (format 9"));
}

/// `tests/data/format-2` is a released format and must remain readable. Do not regenerate it.
#[test]
fn format_2_directory_is_readable() {
    let data_dir = tempfile::tempdir().expect("a directory");
    for file in std::fs::read_dir("tests/data/format-2").expect("the fixture exists") {
        let file = file.expect("a file");
        std::fs::copy(file.path(), data_dir.path().join(file.file_name())).expect("it can be copied");
    }
    let node = start_durable(data_dir.path(), &[]);
    assert_eq!(node.json("/v1/status")["node_id"], "first");
    let answers =
        send_inline(&node.main, "GET plain\r\nGET dead\r\nGET counter\r\nPEXPIRETIME mortal\r\nDBSIZE\r\n", 7);
    assert_eq!(answers, "$5\r\nvalue\r\n$-1\r\n$2\r\n42\r\n:4102444800000\r\n:3\r\n");
}

/// A client that writes increasing values to its own keys at quorum, deletes some, and tracks acknowledgements.
struct Writer {
    number: usize,
    /// The last attempted and last acknowledged value of each key. A multiple of 5 is a delete.
    keys: Vec<(u64, u64)>,
    /// Writes with an unknown outcome, which may be applied at any later time.
    late: Vec<(usize, u64)>,
}

impl Writer {
    /// Writes until the connection fails.
    fn write(&mut self, address: &str, acknowledged: &AtomicU64) {
        let mut client = Client::of(address);
        if client.try_ask("TRELLIS CONSISTENCY quorum").is_none() {
            return;
        }
        for at in (0..self.keys.len()).cycle() {
            let (begun, done) = &mut self.keys[at];
            *begun += 1;
            let name = format!("w{}:{at}", self.number);
            let command = if *begun % 5 == 0 { format!("DEL {name}") } else { format!("SET {name} {begun}") };
            match client.try_ask(&command) {
                Some(answer) if !answer.starts_with('-') => {
                    *done = *begun;
                    acknowledged.fetch_add(1, Ordering::Relaxed);
                }
                Some(answer) if answer.contains("applied: no") => {}
                Some(_) => self.late.push((at, *begun)),
                None => return self.late.push((at, *begun)),
            }
        }
    }

    /// Checks that each key has its last acknowledged value or that of a write with an unknown outcome.
    fn check(&self, address: &str) {
        for (at, (begun, done)) in self.keys.iter().enumerate() {
            let answer = until("an answer at quorum", || {
                let answer =
                    send_inline(address, &format!("TRELLIS CONSISTENCY quorum\r\nGET w{}:{at}\r\n", self.number), 2);
                let line = answer.lines().nth(1)?.to_owned();
                let value = || {
                    send_inline(address, &format!("GET w{}:{at}\r\n", self.number), 2).lines().nth(1).map(str::to_owned)
                };
                match line.as_str() {
                    "$-1" => Some(None),
                    line if line.starts_with('$') => Some(value()),
                    _ => None,
                }
            });
            let late = self.late.iter().filter(|(key, _)| *key == at).map(|(_, n)| *n);
            let may_be: Vec<Option<String>> =
                (*done..=*begun).chain(late).map(|n| (n % 5 != 0).then(|| n.to_string())).collect();
            assert!(may_be.contains(&answer), "w{}:{at}: {answer:?}, acknowledged {done} of {begun}", self.number);
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn three_nodes_killed_at_once_under_load_have_everything_acknowledged_and_need_no_seeds() {
    let data_dirs: Vec<_> = (0..3).map(|_| tempfile::tempdir().expect("a directory")).collect();
    let options = ["--fsync", "always", "--consistency", "quorum", "--threads", "2"];
    let mut nodes = vec![start_durable(data_dirs[0].path(), &options)];
    for data_dir in &data_dirs[1..] {
        let seed = nodes[0].main.clone();
        nodes.push(start_durable(data_dir.path(), &[&[seed.as_str()], &options[..]].concat()));
    }
    await_settled(&nodes);
    let mut writers: Vec<Writer> =
        (0..4).map(|number| Writer { number, keys: vec![(0, 0); 12], late: Vec::new() }).collect();
    for round in 0..4 {
        let acknowledged = AtomicU64::new(0);
        let addresses = addresses(&nodes);
        std::thread::scope(|scope| {
            for (n, writer) in writers.iter_mut().enumerate() {
                let (address, acknowledged) = (&addresses[n % 3].0, &acknowledged);
                scope.spawn(move || writer.write(address, acknowledged));
            }
            until("some writes", || (acknowledged.load(Ordering::Relaxed) > 150).then_some(()));
            for node in &nodes {
                node.signal("KILL");
            }
            for node in nodes.drain(..) {
                kill(node);
            }
        });
        nodes = data_dirs.iter().zip(&addresses).map(|(data_dir, at)| restart(data_dir.path(), at, &options)).collect();
        // Alternate between checking immediately and after recovery.
        if round % 2 == 1 {
            await_settled(&nodes);
        }
        for writer in &writers {
            writer.check(&nodes[round % 3].main);
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn two_of_three_that_return_take_writes_at_quorum_without_the_third() {
    let data_dirs: Vec<_> = (0..3).map(|_| tempfile::tempdir().expect("a directory")).collect();
    let mut nodes = vec![start_durable(data_dirs[0].path(), &[])];
    for data_dir in &data_dirs[1..] {
        let seed = nodes[0].main.clone();
        nodes.push(start_durable(data_dir.path(), &[&seed]));
    }
    await_settled(&nodes);
    assert_eq!(send_inline(&nodes[2].main, "TRELLIS CONSISTENCY quorum\r\nSET k before\r\n", 2), "+OK\r\n+OK\r\n");
    let addresses = addresses(&nodes);
    for node in nodes.drain(..) {
        kill(node);
    }
    let nodes: Vec<Node> = (0..2).map(|at| restart(data_dirs[at].path(), &addresses[at], &[])).collect();
    until("a write at quorum", || {
        let answer = send_inline(&nodes[1].main, "TRELLIS CONSISTENCY quorum\r\nAPPEND k -and-after\r\n", 2);
        (answer == "+OK\r\n:16\r\n").then_some(())
    });
    assert_eq!(
        send_inline(&nodes[0].main, "TRELLIS CONSISTENCY quorum\r\nGET k\r\n", 3),
        "+OK\r\n$16\r\nbefore-and-after\r\n"
    );
}

/// The data set is four times the memory limit.
#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn offloaded_values_are_readable_and_durable() {
    const KEYS: usize = 4_000;
    let data_dir = tempfile::tempdir().expect("a directory");
    let options = ["--eviction", "disk", "--max-memory", "2mb", "--threads", "2"];
    let value = |n: usize, round: usize| format!("{n}.{round}.{}", "v".repeat(2_000));
    let set = |node: &Node, keys: std::ops::Range<usize>, round| {
        for part in keys.collect::<Vec<_>>().chunks(500) {
            let sets: String = part.iter().map(|n| format!("SET k{n} {}\r\n", value(*n, round))).collect();
            assert_eq!(send_inline(&node.main, &sets, part.len()), "+OK\r\n".repeat(part.len()));
        }
    };
    let has_all = |node: &Node| {
        for n in 0..KEYS {
            let round = usize::from(n < KEYS / 2);
            let expected = value(n, round);
            let response = send_inline(&node.main, &format!("GET k{n}\r\n"), 2);
            assert_eq!(response, format!("${}\r\n{expected}\r\n", expected.len()), "k{n}");
        }
    };
    let node = start_durable(data_dir.path(), &options);
    set(&node, 0..KEYS, 0);
    set(&node, 0..KEYS / 2, 1);
    has_all(&node);
    assert_eq!(send_inline(&node.main, "APPEND k7 +\r\nSTRLEN k7\r\nDBSIZE\r\n", 3), ":2005\r\n:2005\r\n:4000\r\n");
    assert_eq!(send_inline(&node.main, "SET k7 short\r\nDEL k7\r\n", 2), "+OK\r\n:1\r\n");
    set(&node, 7..8, 1);
    let page = node.http("GET", "/metrics").1;
    let metric =
        |name: &str| *crate::running::parse_metrics(&page).get(name).unwrap_or_else(|| panic!("{name}: {page}"));
    assert!(metric("trellis_cold_values_written_total") > 3_000.0 && metric("trellis_evicted_keys_total") == 0.0);
    assert!(metric("trellis_memory_bytes") < 3e6);
    kill(node);
    let node = start_durable(data_dir.path(), &options);
    has_all(&node);
}

#[test]
fn batch_reads_succeed_during_offload() {
    const KEYS: usize = 4_000;
    const TOGETHER: usize = 40;
    let data_dir = tempfile::tempdir().expect("a directory");
    let node = start_durable(data_dir.path(), &["--eviction", "disk", "--max-memory", "2mb", "--threads", "1"]);
    let main = &node.main;
    let set = |first: usize| {
        let keys = first..first + 500;
        let sets: String = keys.map(|n| format!("SET k{n} {n}.{}\r\n", "v".repeat(2_000))).collect();
        assert_eq!(send_inline(main, &sets, 500), "+OK\r\n".repeat(500));
    };
    for first in (0..KEYS).step_by(500) {
        set(first);
    }
    let done = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for reader in 0..3 {
            let done = &done;
            scope.spawn(move || {
                for round in 0..30 {
                    let keys: Vec<usize> = (0..TOGETHER).map(|n| (round * 31 + reader + n * 97) % KEYS).collect();
                    let names: String = keys.iter().map(|n| format!(" k{n}")).collect();
                    let response = send_inline(main, &format!("MGET{names}\r\n"), 1 + 2 * TOGETHER);
                    let begins = |(n, line): (&usize, &str)| line.starts_with(&format!("{n}.v"));
                    assert!(keys.iter().zip(response.lines().skip(2).step_by(2)).all(begins), "{response}");
                }
                done.fetch_add(1, Ordering::Relaxed);
            });
        }
        for first in (0..KEYS).step_by(500).cycle() {
            if done.load(Ordering::Relaxed) == 3 {
                break;
            }
            set(first);
        }
    });
}
