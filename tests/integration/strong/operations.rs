//! Strong keyspaces through failures, restarts, membership changes and recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde_json::Value as Json;
use tempfile::TempDir;

use crate::running::cli::{cli, cli_with, row, stdout_of};
use crate::running::{Node, parse_metrics, send_inline, until};

const RECOVER: &str = "/v1/keyspaces/q/recover";

/// Durable nodes by ID, with the strong keyspace `q` and a counter in it.
struct Cluster {
    nodes: BTreeMap<String, Node>,
    directory: TempDir,
    options: &'static [&'static str],
    count: u64,
}

impl Cluster {
    /// Creates the keyspace on the first node and lets it grow to the others.
    fn new(ids: &[&str], shards: u16, options: &'static [&'static str]) -> Self {
        let mut cluster = Self { nodes: BTreeMap::new(), directory: tempfile::tempdir().unwrap(), options, count: 0 };
        cluster.start(ids[0]);
        stdout_of(&cli(&cluster.any().main, &format!("keyspace create q --prefix q: --mode strong --shards {shards}")));
        cluster.increment();
        for id in &ids[1..] {
            cluster.start(id);
        }
        cluster.wait_for_voters();
        cluster
    }

    fn path(&self, id: &str) -> PathBuf {
        self.directory.path().join(id)
    }

    fn start(&mut self, id: &str) {
        let (path, mut args) = (self.path(id), vec!["0"]);
        args.extend(self.nodes.values().map(|node| node.main.as_str()));
        args.extend(["--threads", "1", "--node-id", id, "--data-dir", path.to_str().unwrap()]);
        let node = Node::start(&[&args, self.options].concat());
        self.nodes.insert(id.into(), node);
    }

    fn kill(&mut self, id: &str) {
        self.nodes.remove(id).expect("a running node");
    }

    fn forget(&self, id: &str) {
        wait("forget", || self.any().http("POST", &format!("/v1/members/{id}/forget")).0 == 200);
    }

    fn any(&self) -> &Node {
        self.nodes.values().next().unwrap()
    }

    fn groups(&self) -> Vec<Json> {
        until("the keyspace", || {
            serde_json::from_str::<Json>(&self.any().http("GET", "/v1/keyspaces/q").1).ok()?["groups"]
                .as_array()
                .cloned()
        })
    }

    fn leader(&self) -> String {
        until("a leader", || self.groups()[0]["leader"].as_str().map(str::to_owned))
    }

    /// Waits until the running nodes are ready and are the voters of every group.
    fn wait_for_voters(&self) {
        for node in self.nodes.values() {
            wait_until_ready(node);
        }
        let is_current = |member: &Json| {
            member["voter"] == true && member["lag"] == 0 && self.nodes.contains_key(member["node"].as_str().unwrap())
        };
        let is_placed = |members: &Vec<Json>| members.len() == self.nodes.len() && members.iter().all(is_current);
        wait("the voters", || self.groups().iter().all(|group| group["members"].as_array().is_some_and(is_placed)));
    }

    /// Increments the counter through every node, which shows that no write was lost or repeated.
    #[track_caller]
    fn increment(&mut self) {
        for node in self.nodes.values() {
            self.count += 1;
            assert_eq!(send_inline(&node.main, "INCR q:n\r\n", 1), format!(":{}\r\n", self.count));
        }
    }

    fn wait_for_refusal(&self, reason: &str) {
        wait(reason, || {
            let (status, body) = self.any().http("POST", RECOVER);
            assert_ne!(status, 200, "{body}");
            status == 409 && body.contains(reason)
        });
    }
}

fn wait(what: &str, mut condition: impl FnMut() -> bool) {
    until(what, || condition().then_some(()));
}

fn wait_until_ready(node: &Node) {
    wait("readiness", || node.http("GET", "/health/ready").0 == 200);
}

/// The sum of a metric over the node's groups.
fn metric(node: &Node, name: &str) -> u64 {
    let (samples, prefix) = (parse_metrics(&node.http("GET", "/metrics").1), format!("trellis_group_{name}{{"));
    samples
        .iter()
        .filter(|(series, _)| series.starts_with(&prefix))
        .map(|(_, value)| *value as u64)
        .reduce(|a, b| a + b)
        .expect(name)
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn groups_grow_spread_their_leaders_and_become_idle() {
    let mut cluster = Cluster::new(&["a", "b", "c"], 3, &[]);
    wait("idle groups with three leaders", || {
        let groups = cluster.groups();
        let leaders: BTreeSet<_> = groups.iter().filter_map(|group| group["leader"].as_str()).collect();
        leaders.len() == 3 && groups.iter().all(|group| group["idle"] == true)
    });
    let node = cluster.any();
    assert_eq!(["has_leader", "is_leader", "lag_entries"].map(|name| metric(node, name)), [3, 1, 0]);
    assert_eq!(row(&stdout_of(&cli(&node.main, "status")), "q")[2], cluster.leader());
    assert_eq!(row(&stdout_of(&cli(&node.main, "keyspace get q")), "0")[1], cluster.leader());
    let place = node.json("/v1/ring/q:n");
    assert_eq!(place["replicas"][0]["id"].as_str().unwrap(), place["group"]["leader"]);
    cluster.increment();
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn writes_survive_killing_the_leader_and_then_every_node() {
    let mut cluster = Cluster::new(&["a", "b", "c"], 1, &[]);
    wait("idleness", || cluster.groups()[0]["idle"] == true);
    cluster.kill(&cluster.leader());
    cluster.increment();
    cluster.nodes.clear();
    for id in ["a", "b", "c"] {
        cluster.start(id);
        wait_until_ready(&cluster.nodes[id]);
    }
    cluster.increment();
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn rolling_restart_causes_no_error_reply() {
    let mut cluster = Cluster::new(&["a", "b", "c"], 1, &[]);
    for id in ["a", "b", "c"] {
        let mut node = cluster.nodes.remove(id).unwrap();
        wait("safe_to_stop", || node.json("/v1/status")["safe_to_stop"] == true);
        node.signal("TERM");
        let exit = std::thread::spawn(move || node.wait().0);
        while !exit.is_finished() {
            cluster.increment();
        }
        assert_eq!(exit.join().unwrap(), Some(0));
        cluster.start(id);
        wait_until_ready(&cluster.nodes[id]);
        cluster.increment();
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn replicas_follow_forget_and_leave() {
    let mut cluster = Cluster::new(&["a", "b", "c"], 2, &[]);
    cluster.kill("c");
    cluster.forget("c");
    cluster.start("d");
    for id in ["a", "b"] {
        cluster.wait_for_voters();
        let mut node = cluster.nodes.remove(id).unwrap();
        assert_eq!(node.http("POST", &format!("/v1/members/{id}/leave")).0, 202);
        assert_eq!(node.wait().0, Some(0));
        assert_eq!(cluster.path(id).join("raft").read_dir().unwrap().count(), 0);
        cluster.increment();
    }
    let memory_only = Node::start(&["0", &cluster.any().main, "--threads", "1"]);
    wait_until_ready(&memory_only);
    let (status, body) = cluster.any().http("POST", "/v1/members/d/leave");
    assert!(status == 409 && body.contains("--data-dir"), "{body}");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn damaged_replica_is_reported_and_a_wiped_node_votes_again() {
    let mut cluster = Cluster::new(&["a", "b", "c"], 1, &[]);
    cluster.kill("c");
    for file in cluster.path("c").join("raft").read_dir().unwrap() {
        std::fs::write(file.unwrap().path(), "damaged").unwrap();
    }
    cluster.start("c");
    wait("the disk error", || cluster.nodes["c"].http("GET", "/health/ready").1.contains("disk error"));
    assert_eq!(metric(&cluster.nodes["c"], "disk_failed"), 1);
    assert_eq!(cluster.any().json("/v1/status")["safe_to_stop"], false);

    cluster.kill("c");
    std::fs::remove_dir_all(cluster.path("c")).unwrap();
    cluster.start("c");
    cluster.wait_for_voters();
    cluster.kill("a");
    cluster.increment();
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn member_that_a_group_needs_is_not_forgotten_automatically() {
    let mut cluster = Cluster::new(&["a", "b"], 1, &["--failure-timeout", "2s", "--forget-after", "3s"]);
    // With this node, the partitions keep their majority when `b` fails, but the group does not.
    let memory_only = Node::start(&["0", &cluster.any().main, "--threads", "1", "--node-id", "m"]);
    wait_until_ready(&memory_only);
    cluster.kill("b");
    // Together, these requests are retried for much longer than `--forget-after`.
    for request in ["GET q:n\r\n", "INCR q:n\r\n"] {
        assert!(send_inline(&cluster.any().main, request, 1).starts_with("-NOQUORUM"));
    }
    assert_eq!(row(&stdout_of(&cli(&cluster.any().main, "ring q:n")), "b")[2], "down");

    cluster.start("b");
    cluster.start("c");
    cluster.wait_for_voters();
    cluster.kill("b");
    // A voter is forgotten once another member can replace it.
    cluster.start("d");
    cluster.wait_for_voters();
    cluster.increment();
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn minority_refuses_until_recovery_which_fences_the_old_majority() {
    let mut cluster = Cluster::new(&["a", "b", "c"], 1, &[]);
    cluster.wait_for_refusal("nothing to recover");
    cluster.increment();
    cluster.wait_for_voters();
    cluster.kill("a");
    assert_eq!(send_inline(&cluster.any().main, "SET q:lost 1\r\n", 1), "+OK\r\n");
    cluster.nodes.clear();
    cluster.start("a");
    assert!(send_inline(&cluster.any().main, "INCR q:n\r\n", 1).starts_with("-NOQUORUM"));
    assert_eq!(metric(cluster.any(), "has_leader"), 0);
    for id in ["b", "c"] {
        cluster.wait_for_refusal(&format!("`{id}` may have data"));
        cluster.forget(id);
    }
    let answer = |input: &[u8]| cli_with(&cluster.any().main, &[b"keyspace", b"recover", b"q"], input).status.success();
    assert!(!answer(b"") && !answer(b"no\n") && answer(b"q\n"));
    cluster.increment();

    cluster.start("b");
    cluster.start("c");
    cluster.wait_for_voters();
    cluster.kill("a");
    cluster.increment();
    assert_eq!(send_inline(&cluster.any().main, "EXISTS q:lost\r\n", 1), ":0\r\n");
}

#[test]
fn shard_without_survivor_restarts_empty_only_on_request() {
    let mut cluster = Cluster::new(&["a", "b"], 2, &[]);
    cluster.nodes.clear();
    for id in ["a", "b"] {
        std::fs::remove_dir_all(cluster.path(id).join("raft")).unwrap();
        cluster.start(id);
    }
    cluster.wait_for_refusal("no replica has survived");
    stdout_of(&cli(&cluster.any().main, "keyspace recover q --empty --yes"));
    cluster.wait_for_voters();
    cluster.count = 0;
    cluster.increment();
}
