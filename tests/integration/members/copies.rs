//! Changing the replication factor by rolling restart under quorum writes, and `--replication-factor all`.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use trellis::base::slot::Partition;

use crate::running::{Client, Connection, Node, send_inline, until};

/// Number of keys that the writer cycles through.
const KEYS: usize = 500;
const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// A client that writes increasing numbers at quorum.
struct Writer {
    targets: Arc<Mutex<Vec<String>>>,
    stops: Arc<AtomicBool>,
    thread: JoinHandle<BTreeMap<usize, Written>>,
}

/// The last acknowledged and last attempted value of a key.
#[derive(Clone, Copy, Default)]
struct Written {
    acknowledged: usize,
    attempted: usize,
}

fn open(target: &str) -> Option<Client> {
    let mut client = Client { raw: Connection::over(TcpStream::connect(target).ok()?) };
    (client.try_ask("TRELLIS CONSISTENCY quorum")? == "+OK").then_some(client)
}

impl Writer {
    fn start(nodes: &BTreeMap<&str, Node>) -> Self {
        let targets: Arc<Mutex<Vec<String>>> =
            Arc::new(Mutex::new(nodes.values().map(|node| node.main.clone()).collect()));
        let stops = Arc::new(AtomicBool::new(false));
        let (to, stop) = (targets.clone(), stops.clone());
        let thread = std::thread::spawn(move || {
            let (mut written, mut client) = (BTreeMap::<usize, Written>::new(), None);
            for n in 1.. {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                if client.is_none() {
                    let targets = to.lock().expect("no panic").clone();
                    client = open(&targets[n % targets.len()]);
                }
                let Some(connection) = &mut client else { continue };
                let of = written.entry(n % KEYS).or_default();
                of.attempted = n;
                match connection.try_ask(&format!("SET key:{} {n}", n % KEYS)) {
                    Some(answer) if answer == "+OK" => of.acknowledged = n,
                    Some(_) => {}
                    None => client = None,
                }
            }
            written
        });
        Self { targets, stops, thread }
    }

    fn stop(self) -> BTreeMap<usize, Written> {
        self.stops.store(true, Ordering::Relaxed);
        self.thread.join().expect("it wrote")
    }
}

fn start(name: &str, copies: &str, seeds: &[&str]) -> Node {
    let options = ["--node-id", name, "--replication-factor", copies, "--threads", "1"];
    Node::start(&[&["0"], seeds, &options[..]].concat())
}

fn is_ready(node: &Node) -> Option<()> {
    (node.http("GET", "/health/ready").0 == 200).then_some(())
}

fn cluster(names: &[&'static str], copies: &str) -> BTreeMap<&'static str, Node> {
    let mut nodes = BTreeMap::new();
    for name in names {
        let seed = nodes.values().next().map(|node: &Node| node.main.clone());
        nodes.insert(*name, start(name, copies, seed.as_deref().as_slice()));
        until("the node is ready", || is_ready(&nodes[name]));
    }
    nodes
}

/// Restarts each node with a new replication factor once it reports `safe_to_stop`.
fn rolling_restart(nodes: &mut BTreeMap<&'static str, Node>, copies: &str, writer: &Writer) {
    for name in NAMES {
        until(format!("{name} may stop"), || (nodes[name].json("/v1/status")["safe_to_stop"] == true).then_some(()));
        let mut old = nodes.remove(name).expect("it is there");
        let others: Vec<String> = nodes.values().map(|node| node.main.clone()).collect();
        writer.targets.lock().expect("no panic").clone_from(&others);
        old.signal("TERM");
        assert_eq!(old.wait().0, Some(0));
        let seeds: Vec<&str> = others.iter().map(String::as_str).collect();
        let new = start(name, copies, &seeds);
        until("the node is back", || is_ready(&new));
        writer.targets.lock().expect("no panic").push(new.main.clone());
        nodes.insert(name, new);
    }
}

/// Waits until each key is on exactly its `copies` owners and no other keys exist.
fn assert_placed(nodes: &BTreeMap<&'static str, Node>, keys: &[String], copies: usize) {
    let mut of: BTreeMap<String, usize> = nodes.keys().map(|name| ((*name).to_owned(), 0)).collect();
    let first = nodes.values().next().expect("one");
    let ring = first.json("/v1/ring");
    let runs = ring["partitions"].as_array().expect("a list");
    for key in keys {
        let partition = u64::from(Partition::of(key.as_bytes()).0);
        let run = runs.iter().find(|run| run["last"].as_u64() >= Some(partition)).expect("all are there");
        let owners = run["replicas"].as_array().expect("a list");
        assert_eq!(owners.len(), copies);
        for owner in owners {
            *of.get_mut(owner.as_str().expect("text")).expect("a member") += 1;
        }
    }
    until("every key is where it belongs and nowhere else", || {
        let held = |node: &Node| node.json("/v1/status")["keys"].as_u64();
        nodes.iter().all(|(name, node)| held(node) == Some(of[*name] as u64)).then_some(())
    });
}

/// Reads at quorum through a node and expects nothing to be lost.
fn assert_no_lost_writes(node: &Node, written: &BTreeMap<usize, Written>) {
    let mut client = Client::at(&node.main, "quorum");
    for (key, Written { acknowledged, attempted }) in written {
        let reply = client.ask(&format!("GET key:{key}"));
        let value: usize = reply.parse().unwrap_or_else(|_| panic!("key:{key} of {acknowledged}: {reply}"));
        assert!((*acknowledged..=*attempted).contains(&value), "key:{key}: {value}, not {acknowledged} to {attempted}");
    }
}

fn names(keys: usize) -> Vec<String> {
    (0..keys).map(|n| format!("key:{n}")).collect()
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_rolling_restart_changes_the_number_of_copies_and_loses_nothing() {
    let mut nodes = cluster(&NAMES, "2");
    let puts: String = names(KEYS).iter().map(|key| format!("SET {key} 0\r\n")).collect();
    assert_eq!(send_inline(&nodes["a"].main, &puts, KEYS), "+OK\r\n".repeat(KEYS));
    for (copies, there_are) in [("3", 3), ("2", 2)] {
        let writer = Writer::start(&nodes);
        rolling_restart(&mut nodes, copies, &writer);
        let written = writer.stop();
        assert!(written.len() == KEYS && written.values().all(|of| of.acknowledged > 0));
        assert_placed(&nodes, &names(KEYS), there_are);
        for node in nodes.values() {
            assert_no_lost_writes(node, &written);
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn joining_member_raises_the_replication_factor_from_one() {
    let mut nodes = cluster(&NAMES[..3], "1");
    let puts: String = names(KEYS).iter().map(|key| format!("SET {key} 0\r\n")).collect();
    assert_eq!(send_inline(&nodes["a"].main, &puts, KEYS), "+OK\r\n".repeat(KEYS));
    assert_placed(&nodes, &names(KEYS), 1);
    let status = nodes["a"].json("/v1/status");
    assert!(status["not_safe_to_stop"].as_str().is_some_and(|why| why.contains("only copy")), "{status}");
    let writer = Writer::start(&nodes);
    // Add a node first, because a restart would lose unreplicated data.
    let new = start("d", "3", &[&nodes["a"].main]);
    nodes.insert("d", new);
    until("the node is ready", || is_ready(&nodes["d"]));
    rolling_restart(&mut nodes, "3", &writer);
    let written = writer.stop();
    assert_placed(&nodes, &names(KEYS), 3);
    for node in nodes.values() {
        assert_no_lost_writes(node, &written);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn full_replication_covers_new_and_restarted_nodes() {
    let mut nodes = cluster(&NAMES[..3], "all");
    let puts: String = names(KEYS).iter().map(|key| format!("SET {key} value\r\n")).collect();
    assert_eq!(send_inline(&nodes["a"].main, &puts, KEYS), "+OK\r\n".repeat(KEYS));
    let everywhere = |nodes: &BTreeMap<&'static str, Node>, keys: usize| {
        assert_placed(nodes, &names(keys), nodes.len());
        let members = nodes["a"].json("/v1/members");
        let holds: Vec<_> = members["members"].as_array().expect("a list").iter().map(|m| m["holds"].clone()).collect();
        assert_eq!(holds, vec![1024; nodes.len()]);
    };
    everywhere(&nodes, KEYS);
    let new = start("d", "all", &[&nodes["a"].main]);
    nodes.insert("d", new);
    until("the node is ready", || is_ready(&nodes["d"]));
    everywhere(&nodes, KEYS);
    // The node crashes, misses writes and restarts empty.
    drop(nodes.remove("b"));
    let more: String = names(2 * KEYS)[KEYS..].iter().map(|key| format!("SET {key} value\r\n")).collect();
    let count = |answers: String| answers.matches("+OK").count();
    assert_eq!(count(send_inline(&nodes["c"].main, &more, KEYS)), KEYS);
    let again = start("b", "all", &[&nodes["a"].main]);
    nodes.insert("b", again);
    until("the node is back", || is_ready(&nodes["b"]));
    everywhere(&nodes, 2 * KEYS);
    // The last remaining node has every key.
    let left = nodes.remove("d").expect("it joined");
    drop(nodes);
    let gets: String = names(2 * KEYS).iter().map(|key| format!("GET {key}\r\n")).collect();
    assert_eq!(send_inline(&left.main, &gets, 4 * KEYS), "$5\r\nvalue\r\n".repeat(2 * KEYS));
}
