//! Eviction and expiry in a replicated cache.

use std::ops::Range;

use tempfile::TempDir;

use crate::running::{Client, Node, await_safe_to_stop, command, until};

const KEYS: usize = 200;
/// Values of 4 kB that replace the whole contents of a cache.
const TURNOVER: usize = 600;
/// Deletes of long keys that exceed the tombstone bound.
const OVERFLOW: usize = 700;

/// Three nodes with 2 MiB each.
struct Cluster {
    nodes: Vec<Node>,
    options: String,
    directory: Option<TempDir>,
    written: usize,
}

impl Cluster {
    fn new(options: &str, durable: bool) -> Self {
        let directory = durable.then(|| TempDir::new().expect("a temporary directory"));
        let mut cluster = Self { nodes: Vec::new(), options: options.to_owned(), directory, written: 0 };
        for n in 0..3 {
            cluster.nodes.push(cluster.start(n, cluster.nodes.first()));
        }
        await_safe_to_stop(&cluster.nodes);
        cluster
    }

    fn start(&self, n: usize, seed: Option<&Node>) -> Node {
        let seed = seed.map_or("", |seed| &seed.main);
        let line = format!("0 {seed} --node-id n{n} --threads 1 --max-memory 2mb {}", self.options);
        let path = self.directory.as_ref().map(|directory| format!("--data-dir={}/{n}", directory.path().display()));
        Node::start(&line.split_whitespace().chain(path.as_deref()).collect::<Vec<_>>())
    }

    /// Sends a signal to a node and waits until the others consider it down.
    fn take_down(&self, n: usize, signal: &str) {
        self.nodes[n].signal(signal);
        for other in [(n + 1) % 3, (n + 2) % 3] {
            until("the node is down", || {
                let status = self.nodes[other].json("/v1/status");
                status["members"].as_array()?.iter().any(|member| member["state"] == "down").then_some(())
            });
        }
    }

    fn restart(&mut self, n: usize, seed: usize) {
        self.nodes[n].wait();
        self.nodes[n] = self.start(n, Some(&self.nodes[seed]));
    }

    /// Runs a command for each number, which replaces `#`, and returns the replies. A batch with an error is repeated.
    fn run(&self, n: usize, level: &str, command: &str, numbers: Range<usize>) -> Vec<String> {
        let commands: Vec<_> = numbers.map(|number| command.replace('#', &number.to_string())).collect();
        let send = |batch: &[String]| {
            let mut client = Client::of(&self.nodes[n].main);
            client.send(&[&format!("TRELLIS CONSISTENCY {level}"), &batch.join("\r\n")]);
            let replies: Vec<_> = (0..=batch.len()).map(|_| client.reply()).skip(1).collect();
            replies.iter().all(|reply| !reply.starts_with('-')).then_some(replies)
        };
        commands.chunks(50).flat_map(|batch| until(format!("{command:.20} succeeds"), || send(batch))).collect()
    }

    fn count(&self, n: usize, level: &str, prefix: &str, value: &str) -> usize {
        self.run(n, level, &format!("GET {prefix}#"), 0..KEYS).iter().filter(|reply| *reply == value).count()
    }

    fn fill(&mut self, count: usize) {
        self.run(0, "quorum", &format!("SET page# {}", "x".repeat(4_000)), self.written..self.written + count);
        self.written += count;
    }

    /// Like [`Self::fill`], with a TTL, and with keys so long that their tombstones exceed the bound.
    fn fill_with_ttl(&mut self, count: usize) {
        let set = format!("SET {}# {} EX 3600", "p".repeat(900), "x".repeat(3_000));
        self.run(0, "quorum", &set, self.written..self.written + count);
        self.written += count;
    }

    fn expire_long_keys(&self, count: usize) {
        self.run(0, "quorum", &format!("SET {}# 1 PX 1", "k".repeat(900)), 0..count);
    }

    /// Takes node 2 down, and then overwrites half of the keys and deletes the others.
    fn make_stale(&self, signal: &str) {
        self.run(0, "all", "SET key# old", 0..KEYS);
        self.take_down(2, signal);
        self.run(0, "quorum", "SET key# new", 0..KEYS / 2);
        self.run(0, "quorum", "DEL key#", KEYS / 2..KEYS);
    }

    fn assert_nothing_old(&self, levels: &[&str]) {
        for (level, n) in levels.iter().flat_map(|level| [(level, 2), (level, 0)]) {
            assert_eq!(self.count(n, level, "key", "old"), 0, "node {n} at {level}");
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_restarted_replica_drops_values_whose_successors_were_evicted() {
    let mut cluster = Cluster::new("", true);
    cluster.make_stale("TERM");
    cluster.fill(2 * TURNOVER);
    // Leaves room, so that the stale replica does not evict the old values by itself.
    cluster.run(0, "quorum", "DEL page#", 0..cluster.written);
    cluster.restart(2, 0);
    await_safe_to_stop(&cluster.nodes);
    cluster.assert_nothing_old(&["one", "quorum", "all"]);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_paused_replica_drops_old_values_after_the_others_dropped_their_tombstones_and_restarted() {
    let mut cluster = Cluster::new("--max-hints 0", true);
    cluster.make_stale("STOP");
    cluster.fill(2 * TURNOVER);
    cluster.run(0, "quorum", "DEL page#", 0..cluster.written);
    cluster.expire_long_keys(4 * OVERFLOW);
    for n in [0, 1] {
        cluster.nodes[n].signal("TERM");
        cluster.restart(n, 1 - n);
    }
    cluster.nodes[2].signal("CONT");
    cluster.assert_nothing_old(&["quorum"]);
    await_safe_to_stop(&cluster.nodes);
    cluster.assert_nothing_old(&["one", "all"]);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn tombstones_do_not_displace_values_while_a_replica_is_down() {
    let cluster = Cluster::new("", false);
    cluster.run(0, "all", "SET live# v", 0..KEYS);
    cluster.make_stale("STOP");
    cluster.expire_long_keys(5 * OVERFLOW);
    assert_eq!(cluster.count(0, "one", "live", "v"), KEYS);
    cluster.nodes[2].signal("CONT");
    cluster.assert_nothing_old(&["one", "quorum"]);
    assert_eq!(cluster.count(2, "all", "live", "v"), KEYS);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn without_eviction_a_quorum_collects_tombstones_and_loses_no_write() {
    let cluster = Cluster::new("--eviction none --max-hints 0", false);
    cluster.run(0, "all", "SET live# v", 0..KEYS);
    cluster.make_stale("STOP");
    cluster.expire_long_keys(OVERFLOW);
    let tombstones = |n: usize| cluster.nodes[n].json("/v1/status")["tombstones"].as_u64().expect("a number");
    until("the keys have expired", || (tombstones(0).min(tombstones(1)) >= OVERFLOW as u64).then_some(()));
    until("tombstones are within the bound", || (tombstones(0).max(tombstones(1)) < 280).then_some(()));
    cluster.nodes[2].signal("CONT");
    cluster.assert_nothing_old(&["one", "quorum", "all"]);
    assert_eq!(cluster.count(2, "quorum", "key", "new"), KEYS / 2);
    assert_eq!(cluster.count(2, "quorum", "live", "v"), KEYS);
}

/// Checks the hot set while each node in turn is down, and after the last has restarted.
fn hot_set_survives(policy: &str, durable: bool) {
    let mut cluster = Cluster::new(&format!("--eviction {policy}"), durable);
    cluster.run(0, "all", "SET hot# v", 0..KEYS);
    for _ in 0..20 {
        cluster.count(0, "one", "hot", "v");
        cluster.fill(TURNOVER / 10);
    }
    for n in 0..3 {
        let next = (n + 1) % 3;
        cluster.take_down(n, "TERM");
        let hits = cluster.count(next, "one", "hot", "v");
        assert!(hits >= KEYS * 95 / 100, "{hits} hits without node {n}");
        cluster.restart(n, next);
        await_safe_to_stop(&cluster.nodes);
        cluster.fill(TURNOVER / 4);
    }
    let hits = cluster.count(0, "one", "hot", "v");
    assert!(hits >= KEYS * 95 / 100, "{hits} hits after the last restart");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn lru_keeps_the_hot_set_through_restarts_in_memory() {
    hot_set_survives("lru", false);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn lru_keeps_the_hot_set_through_restarts_from_disk() {
    hot_set_survives("lru", true);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn lfu_keeps_the_hot_set_through_restarts_in_memory() {
    hot_set_survives("lfu", false);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn lfu_keeps_the_hot_set_through_restarts_from_disk() {
    hot_set_survives("lfu", true);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn invalidating_an_evicted_key_removes_the_copy_of_an_absent_replica() {
    let mut cluster = Cluster::new("", false);
    let commands = [("a", "DEL a#"), ("b", "GETDEL b#"), ("c", "EXPIRE c# 0"), ("d", "SET d# new XX")];
    for (prefix, _) in commands {
        cluster.run(0, "all", &format!("SET {prefix}# old"), 0..KEYS);
    }
    cluster.take_down(2, "STOP");
    cluster.fill(TURNOVER);
    for (_, command) in commands {
        cluster.run(0, "quorum", command, 0..KEYS);
    }
    // Leaves room, so that the returning node does not evict its old values.
    cluster.run(0, "quorum", "DEL page#", 0..TURNOVER);
    cluster.nodes[2].signal("CONT");
    await_safe_to_stop(&cluster.nodes);
    for (prefix, command) in commands {
        assert_eq!(cluster.count(2, "all", prefix, "old"), 0, "{command}");
    }
}

/// Node 2 misses writes with and without a TTL while the others overflow, and then has to serve them alone.
fn queue_survives_beside_a_cache(policy: &str, durable: bool) {
    let mut cluster = Cluster::new(&format!("--eviction {policy} --max-hints 0"), durable);
    cluster.run(0, "all", "RPUSH queue #", 0..KEYS);
    cluster.run(0, "all", "SET key# old", 0..KEYS / 2);
    cluster.run(0, "all", "SET key# old EX 600", KEYS / 2..KEYS);
    cluster.run(0, "all", "SET kept# v EX 600", 0..KEYS);
    cluster.take_down(2, "TERM");
    cluster.run(0, "quorum", "RPUSH queue #", KEYS..2 * KEYS);
    cluster.run(0, "quorum", "SET job# v", 0..KEYS);
    cluster.run(0, "quorum", "PERSIST kept#", 0..KEYS);
    cluster.run(0, "quorum", "SET key# new EX 600", KEYS / 4..KEYS);
    cluster.run(0, "quorum", "DEL key#", 0..KEYS / 4);
    cluster.fill_with_ttl(4 * TURNOVER);
    assert!(cluster.count(0, "one", "key", "new") < KEYS / 4, "most of the new values were evicted");
    cluster.restart(2, 0);
    cluster.assert_nothing_old(&["quorum"]);
    cluster.fill_with_ttl(TURNOVER);
    await_safe_to_stop(&cluster.nodes);
    for n in [0, 1] {
        let status = cluster.nodes[n].json("/v1/status");
        assert!(status["eviction"] == policy && status["memory_bytes"].as_u64() < Some(2_200_000), "{status}");
        cluster.nodes[n].signal("KILL");
    }
    for reply in &cluster.run(2, "one", "GET key#", 0..KEYS) {
        assert_ne!(reply, "old");
    }
    assert_eq!((cluster.count(2, "one", "job", "v"), cluster.count(2, "one", "kept", "v")), (KEYS, KEYS));
    let queue: Vec<_> = (0..2 * KEYS).map(|n| n.to_string()).collect();
    assert_eq!(cluster.run(2, "one", "LINDEX queue #", 0..2 * KEYS), queue);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_queue_survives_beside_a_cache_through_a_restart_from_disk() {
    queue_survives_beside_a_cache("volatile-lru", true);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_queue_survives_beside_a_cache_through_a_restart_in_memory() {
    queue_survives_beside_a_cache("volatile-ttl", false);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_key_that_one_replica_has_without_a_ttl_is_copied_below_the_horizon_of_the_others() {
    let mut cluster = Cluster::new("--eviction volatile-lru --max-hints 0", true);
    for n in [0, 1] {
        cluster.nodes[n].signal("TERM");
        cluster.nodes[n].wait();
    }
    cluster.run(2, "one", "SET job# v", 0..KEYS);
    cluster.nodes[2].signal("TERM");
    cluster.nodes[2].wait();
    cluster.nodes[0] = cluster.start(0, None);
    cluster.restart(1, 0);
    cluster.fill_with_ttl(4 * TURNOVER);
    cluster.restart(2, 0);
    assert_eq!(cluster.count(0, "all", "job", "v"), KEYS);
    await_safe_to_stop(&cluster.nodes);
    assert_eq!(cluster.count(1, "one", "job", "v"), KEYS);
}

#[test]
fn the_policy_changes_at_run_time_and_is_reported_only_while_it_can_evict() {
    let node = Node::start(&["0", "--threads", "2"]);
    let reported = |name: &str| {
        assert!(command(&node, "INFO memory").contains(&format!("maxmemory_policy:{name}\r\n")));
        assert_eq!(node.json("/v1/status")["eviction"], name);
        assert!(node.http("GET", "/metrics").1.contains(&format!("trellis_eviction_policy{{policy=\"{name}\"}} 1")));
    };
    for name in ["allkeys-random", "volatile-random", "volatile-ttl", "volatile-lfu"] {
        assert_eq!(command(&node, &format!("CONFIG SET maxmemory-policy {name}")), "+OK");
        assert_eq!(command(&node, "CONFIG GET maxmemory-policy"), format!("[maxmemory-policy {name}]"));
        reported("noeviction");
    }
    let (mut client, value) = (Client::of(&node.main), "x".repeat(10_000));
    for n in 0..300 {
        let writes = [format!("SET job{n} {value}"), format!("SET page{n} {value} EX 600")];
        assert_eq!(client.pipeline(&[&writes[0], &writes[1]]), ["+OK"; 2]);
    }
    assert_eq!(client.ask("CONFIG SET maxmemory 2mb"), "+OK");
    reported("volatile-lfu");
    until("the pages are evicted", || client.ask("INFO keyspace").contains("keys=300,expires=0,").then_some(()));
    for write in ["SET new v", "SET new v EX 600", "RPUSH new v", "MSET a 1 b 2"] {
        assert!(client.ask(write).starts_with("-OOM"), "{write}");
    }
    assert_eq!(client.ask("CONFIG SET maxmemory-policy allkeys-random"), "+OK");
    until("any key is evicted", || (node.json("/v1/status")["memory_bytes"].as_u64()? <= 2 << 20).then_some(()));
    assert_eq!(client.ask("SET new v"), "+OK");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_replica_without_a_limit_does_not_refill_the_caches_for_ever() {
    let cluster = Cluster::new("--eviction volatile-lru", false);
    assert_eq!(command(&cluster.nodes[2], "CONFIG SET maxmemory 0"), "+OK");
    cluster.run(0, "all", "SET job# v", 0..KEYS);
    cluster.take_down(2, "STOP");
    cluster.run(0, "quorum", "SET late# v", 0..KEYS);
    cluster.nodes[2].signal("CONT");
    cluster.run(0, "all", &format!("SET page# {} EX 3600", "x".repeat(4_000)), 0..2 * TURNOVER);
    let tombstones = || cluster.nodes[0].json("/v1/status")["tombstones"].as_u64().expect("a number");
    until("the GC watermark reaches the evictions", || (tombstones() < TURNOVER as u64).then_some(()));
    until("the GC watermark passes the evictions", || (tombstones() == 0).then_some(()));
    assert_eq!((cluster.count(2, "all", "job", "v"), cluster.count(2, "all", "late", "v")), (KEYS, KEYS));
}
