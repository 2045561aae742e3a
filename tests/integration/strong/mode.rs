//! `--mode strong`: one Redis server on Raft. The simulator's `strongmode` scenario adds the faults.

use serde_json::Value as Json;
use tempfile::TempDir;

use crate::running::cli::{cli, cli_with};
use crate::running::{Client, Node, Reply, await_settled, command, refused, until};

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    directory: TempDir,
    options: Vec<&'static str>,
}

impl Cluster {
    fn start(count: usize, options: &[&'static str]) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let mut cluster = Self { nodes: Vec::new(), directory, options: options.to_vec() };
        for _ in 0..count {
            cluster.add();
        }
        cluster
    }

    pub(crate) fn strong(count: usize, options: &[&'static str]) -> Self {
        let cluster = Self::start(count, &[&["--mode", "strong"], options].concat());
        cluster.await_voters(count.min(3));
        cluster
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.directory.path().display())
    }

    fn launch(&self, name: &str, port: &str, seed: Option<&str>) -> Node {
        let own = ["--node-id", name, "--data-dir", &self.path(name), "--threads", "1"];
        Node::start(&[&[port], seed.as_slice(), &own, &self.options].concat())
    }

    /// Later nodes have lower IDs, which must not give them any role.
    fn add(&mut self) {
        let seed = self.nodes.first().map(|node| node.main.as_str());
        let node = self.launch(&format!("n{}", 9 - self.nodes.len()), "0", seed);
        self.nodes.push(node);
        await_settled(&self.nodes);
    }

    fn await_voters(&self, count: usize) -> Vec<Json> {
        until("the voters", || {
            let members = self.nodes[0].json("/v1/keyspaces/@default")["groups"][0]["members"].as_array()?.clone();
            let is_placed = members.len() == count && members.iter().all(|member| member["voter"] == true);
            let mut voters = Vec::from_iter(members.iter().map(|member| member["node"].clone()));
            voters.sort_by_key(Json::to_string);
            is_placed.then_some(voters)
        })
    }
}

/// Sends the commands, which are separated by commas, and returns the last reply.
fn last_reply(client: &mut Client, commands: &str) -> String {
    client.pipeline(&Vec::from_iter(commands.split(", "))).pop().expect("a reply")
}

pub(crate) fn run_script(client: &mut Client, source: &str) -> String {
    client.call(&[["EVAL", source, "0"].map(|arg| arg.to_owned().into()).into()]).remove(0).to_string()
}

fn fill(node: &Node, keys: std::ops::Range<usize>, format: impl Fn(usize) -> String) -> Vec<String> {
    let commands = Vec::from_iter(keys.map(format));
    let mut client = Client::of(&node.main);
    commands.chunks(50).flat_map(|some| client.pipeline(&Vec::from_iter(some.iter().map(String::as_str)))).collect()
}

#[test]
fn the_flag_needs_a_data_directory_and_values_in_memory() {
    let directory = tempfile::tempdir().expect("a directory");
    let on_disk =
        ["--data-dir", directory.path().to_str().expect("text"), "--max-memory", "64mb", "--eviction", "disk"];
    for (options, cause) in [(&[][..], "--data-dir"), (&on_disk, "--eviction disk")] {
        let output = refused(&[&["0", "--mode", "strong"], options].concat());
        assert_eq!(output.status.code(), Some(2));
        assert!(String::from_utf8_lossy(&output.stderr).contains(cause), "{output:?}");
    }
}

#[test]
fn commands_on_databases_are_atomic_in_transactions_and_scripts_through_a_follower() {
    let cluster = Cluster::strong(2, &[]);
    let client = &mut Client::of(&cluster.nodes[1].main);
    for (commands, reply) in [
        ("MULTI, SET a 0, SELECT 1, RPUSH a x y, PEXPIRE a 1000000, SELECT 2, SET a 2, SET b 2, EXEC, DBSIZE", ":2"),
        ("MULTI, FLUSHDB, SET c 1, DBSIZE, WAIT 1 0, SELECT 0, STRLEN a, EXEC", "[+OK +OK :1 :1 +OK :1]"),
        ("MULTI, SWAPDB 0 1, LLEN a, PERSIST a, MOVE a 3, RANDOMKEY, EXEC", "[+OK :2 :1 :1 $-1]"),
        ("SELECT 3, WATCH a, SWAPDB 3 4, MULTI, PING, EXEC", "*-1"),
        ("WATCH a, SWAPDB 3 5, FLUSHDB, MULTI, PING, EXEC", "[+PONG]"),
        ("SELECT 4, WAITAOF 1 1 0", "[:1 :1]"),
    ] {
        assert_eq!(last_reply(client, commands), reply, "{commands}");
    }
    assert!(last_reply(client, "MULTI, HELLO 3, GET a, EXEC").contains("send HELLO before MULTI"));
    let script = "redis.call('SWAPDB', 4, 1) local before = redis.call('GET', 'a') redis.call('FLUSHDB') \
        redis.call('SELECT', 1) return {tonumber(before), redis.call('LLEN', 'a'), #redis.call('KEYS', '*')}";
    assert_eq!(run_script(client, script), "[:0 :2 :1]");
    let info = client.ask("INFO keyspace");
    assert!(info.contains("db1:keys=1,") && info.contains("db2:keys=1,") && !info.contains("db4"), "{info}");
    assert!(!client.ask("INFO stats").contains("keyspace_hits:0"));
    assert_eq!(last_reply(client, "FLUSHALL, SELECT 1, DBSIZE"), ":0");
}

#[test]
fn a_swap_wakes_a_blocked_client() {
    let cluster = Cluster::strong(1, &[]);
    let node = &cluster.nodes[0];
    assert!(node.json("/v1/status")["warnings"].to_string().contains("tolerates no failure"));
    let mut blocked = Client::of(&node.main);
    blocked.send(&["BLMPOP 0 1 queue LEFT"]);
    until("the client to block", || command(node, "INFO clients").contains("blocked_clients:1").then_some(()));
    assert_eq!(last_reply(&mut Client::of(&node.main), "SELECT 1, RPUSH queue job, SWAPDB 0 1"), "+OK");
    assert!(blocked.reply().contains("job"));
}

#[test]
fn keyspaces_keep_their_keys_apart_from_the_main_shard() {
    let cluster = Cluster::strong(1, &[]);
    let node = &cluster.nodes[0];
    assert!(cli(&node.main, "keyspace create cache --db 1 --prefix c:").status.success());
    assert_eq!(node.json("/v1/keyspaces")["keyspaces"].as_array().map(Vec::len), Some(1));
    assert_eq!(node.http("DELETE", "/v1/keyspaces/@default?force=true").0, 409);
    let client = &mut Client::of(&node.main);
    assert_eq!(last_reply(client, "SET a 0, SELECT 1, SET a 1, SET c:a 1, DBSIZE"), ":2");
    assert!(client.ask("SWAPDB 0 1").contains("has a keyspace"));
    assert!(last_reply(client, "MULTI, SET a 2, SET c:a 2, EXEC").starts_with("-CROSSSLOT"));
    assert!(last_reply(client, "MULTI, SET c:a 2, SWAPDB 0 2, EXEC").starts_with("-CROSSSLOT"));
    assert_eq!(last_reply(client, "FLUSHDB, DBSIZE"), ":0");
    assert_eq!(last_reply(client, "SELECT 0, DBSIZE"), ":1");
}

#[test]
fn a_full_cluster_evicts_only_by_a_named_policy() {
    let cluster = Cluster::strong(1, &["--max-memory", "2mb"]);
    let (node, value) = (&cluster.nodes[0], "v".repeat(10_000));
    assert!(command(node, "CONFIG GET maxmemory-policy").contains("noeviction"));
    assert_eq!(command(node, "RPUSH queue a b"), ":2");
    let replies = fill(node, 0..300, |n| format!("SET cache:{n} {value} EX 1000"));
    assert!(replies[299].starts_with("-OOM"), "{}", replies[299]);
    assert!(command(node, "LPOP queue").contains('a'));

    assert_eq!(command(node, "CONFIG SET maxmemory-policy volatile-lru"), "+OK");
    assert!(fill(node, 300..900, |n| format!("SET cache:{n} {value} EX 1000")).iter().all(|reply| reply == "+OK"));
    assert_eq!(command(node, "EXISTS queue cache:899 cache:0"), ":2");

    assert_eq!(command(node, "CONFIG SET maxmemory 1mb"), "+OK");
    until("eviction down to the new limit", || (command(node, "DBSIZE")[1..].parse::<u32>().ok()? < 100).then_some(()));
    assert_eq!(command(node, "LLEN queue"), ":1");
}

#[test]
fn a_write_that_alone_would_pass_the_limit_changes_nothing() {
    for policy in ["allkeys-lru", "none"] {
        let cluster = Cluster::strong(1, &["--max-memory", "1mb", "--eviction", policy]);
        let client = &mut Client::of(&cluster.nodes[0].main);
        let create = format!("JSON.SET doc $ '[{}\"\"]'", "\"\",".repeat(99));
        assert_eq!(client.pipeline(&["SET other 1", &create, "BF.RESERVE filter 0.01 100000000"]), ["+OK"; 3]);
        let append = format!("JSON.STRAPPEND doc $[*] '\"{}\"'", "x".repeat(20_000));
        for grow in [append, format!("BF.MADD filter {}", Vec::from_iter((0..3_000).map(|n| n.to_string())).join(" "))]
        {
            assert!(client.ask(&grow).starts_with("-OOM"), "{policy}");
            let replies = client.pipeline(&["MULTI", "INCR other", &grow, "EXEC"]);
            assert!(replies[3].contains("OOM"), "{policy}: {replies:?}");
            assert_eq!(client.pipeline(&["DBSIZE", "INCRBY other 0", "BF.CARD filter"]), [":3", ":1", ":0"]);
        }
    }
}

#[test]
fn a_large_write_evicts_as_much_as_it_adds() {
    let cluster = Cluster::strong(1, &["--max-memory", "1mb", "--eviction", "allkeys-lru"]);
    let (client, value) = (&mut Client::of(&cluster.nodes[0].main), "v".repeat(100));
    for round in 0..4 {
        let script = format!("for n = 1, 4000 do redis.call('SET', 's{round}:' .. n, '{value}') end return 0");
        assert_eq!(run_script(client, &script), ":0");
        let pairs = (0..4_000).flat_map(|n| [format!("m{round}:{n}").into(), value.clone().into()]);
        let replies = client.call(&[["MSET".into()].into_iter().chain(pairs).collect(), vec!["DBSIZE".into()]]);
        assert_eq!(replies[0].to_string(), "+OK");
        assert!(matches!(replies[1], Reply::Int(keys) if keys as usize * value.len() < 1 << 20), "{replies:?}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn roles_stay_when_nodes_join_or_return_and_sentinel_names_the_leader() {
    let mut cluster = Cluster::strong(4, &["--sentinel-port", "0", "--cluster-commands", "on"]);
    assert_eq!(cluster.await_voters(3), ["n7", "n8", "n9"]);
    let names_port = |node: &Node, leader: &Node| {
        let port = leader.main.rsplit(':').next().expect("a port");
        let master = Client::of(&node.sentinel).ask("SENTINEL get-master-addr-by-name mymaster");
        master.contains(port)
            && command(node, "CLUSTER NODES").lines().any(|it| it.contains(port) && it.contains("0-16383"))
    };
    assert!(names_port(&cluster.nodes[3], &cluster.nodes[0]));
    assert_eq!(command(&cluster.nodes[3], "SET a 1"), "+OK");

    let port = cluster.nodes.remove(0).main.rsplit(':').next().expect("a port").to_owned();
    let leader = until("a new leader", || (0..2).find(|n| names_port(&cluster.nodes[2], &cluster.nodes[*n])));
    let returned = cluster.launch("n9", &port, None);
    until("the node to return", || (returned.http("GET", "/health/ready").0 == 200).then_some(()));
    until("the group to rest", || (returned.json("/v1/keyspaces/@default")["groups"][0]["idle"] == true).then_some(()));
    assert!(names_port(&returned, &cluster.nodes[leader]));
    assert_eq!(command(&returned, "STRLEN a"), ":1");

    cluster.nodes.drain(..2);
    let outsider = &cluster.nodes[0];
    assert!(command(outsider, "GET a").contains("the cluster has no leader that can reach a majority"));
    until("the problem", || outsider.json("/v1/status")["problems"].to_string().contains("no majority").then_some(()));
}

#[test]
fn a_node_takes_the_mode_of_its_cluster_and_separate_clusters_do_not_merge() {
    let mut cluster = Cluster::start(1, &[]);
    assert_eq!(command(&cluster.nodes[0], "SET a 1"), "+OK");
    cluster.options = vec!["--mode", "strong"];
    cluster.add();
    let status = cluster.nodes[1].json("/v1/status");
    assert_eq!(status["mode"], "lww");
    assert!(status["problems"].to_string().contains("trellis-cli mode strong --convert"), "{status}");

    let mut other = cluster.launch("other", "0", None);
    assert_eq!(command(&other, "SET b 1"), "+OK");
    other.signal("TERM");
    other.wait();
    let other = cluster.launch("other", "0", Some(&cluster.nodes[0].main));
    assert_eq!((command(&other, "EXISTS a b"), command(&cluster.nodes[0], "EXISTS a b")), (":1".into(), ":1".into()));
    assert_eq!(cluster.nodes[0].json("/v1/status")["mode"], "lww");
}

#[test]
fn a_conversion_asks_and_keeps_all_databases_and_a_backup_restores_into_either_mode() {
    let cluster = Cluster::start(2, &[]);
    let node = &cluster.nodes[1];
    let mut client = Client::at(&node.main, "all");
    assert_eq!(last_reply(&mut client, "SET a 0 EX 1000, SELECT 7, RPUSH a x y"), ":2");
    let declined = cli_with(&node.main, &[b"mode", b"strong", b"--convert"], b"no\n");
    assert!(String::from_utf8_lossy(&declined.stderr).contains("restore a backup"), "{declined:?}");
    assert_eq!((declined.status.code(), cli(&node.main, "mode").stdout), (Some(1), b"lww\n".to_vec()));
    let converted = cli(&node.main, "mode strong --convert --yes");
    assert_eq!(converted.stdout, b"strong\n", "{converted:?}");
    assert_eq!(last_reply(&mut client, "SWAPDB 7 8, SELECT 8, LLEN a"), ":2");

    let backup = cluster.path("backup");
    assert!(cli(&node.main, &format!("backup {backup}")).status.success());
    let (lww, strong) = (Node::start(&["0"]), Cluster::strong(1, &[]));
    for target in [&lww, &strong.nodes[0]] {
        assert!(cli(&target.main, &format!("restore {backup}")).status.success());
        let replies = Client::of(&target.main).pipeline(&["PERSIST a", "SELECT 8", "LLEN a", "DBSIZE"]);
        assert_eq!(replies, [":1", "+OK", ":2", ":1"]);
    }
}

#[test]
fn a_conversion_is_refused_if_both_copies_do_not_fit() {
    let cluster = Cluster::start(1, &["--max-memory", "2mb"]);
    let (node, value) = (&cluster.nodes[0], "v".repeat(10_000));
    fill(node, 0..150, |n| format!("SET key:{n} {value}"));
    let output = cli(&node.main, "mode strong --convert --yes");
    assert!(String::from_utf8_lossy(&output.stderr).contains("MiB of free memory"), "{output:?}");
    assert_eq!((&node.json("/v1/status")["mode"], command(node, "DBSIZE")), (&"lww".into(), ":150".into()));
}

#[test]
fn a_memory_limit_is_set_on_every_member_and_reported_until_it_is_reset() {
    let cluster = Cluster::strong(3, &["--max-memory", "16mb"]);
    let has_limit = |bytes: u64| {
        until("the limit", || {
            cluster.nodes.iter().all(|node| node.json("/v1/status")["memory_max_bytes"] == bytes).then_some(())
        });
        cluster.nodes[0].json("/v1/status")["warnings"].as_array().expect("a list").clone()
    };
    assert_eq!(command(&cluster.nodes[2], "CONFIG SET maxmemory 64mb"), "+OK");
    let warnings = Json::from(has_limit(64 << 20)).to_string();
    assert!(["n7", "n8", "n9", "settings reset maxmemory"].iter().all(|part| warnings.contains(part)), "{warnings}");
    assert!(cli(&cluster.nodes[1].main, "settings reset maxmemory").status.success());
    assert_eq!(has_limit(16 << 20), [Json::Null; 0]);
}

#[test]
fn a_full_node_renames_but_does_not_copy_and_its_backup_restores_whole() {
    let [old, new] = [(); 2].map(|()| Cluster::strong(1, &["--max-memory", "2mb"]));
    let node = &old.nodes[0];
    assert_eq!(command(node, "SETRANGE large 500000 x"), ":500001");
    let replies = fill(node, 0..4_000, |n| format!("ZADD scores {n} {n:0500}"));
    assert!(replies[3_999].starts_with("-OOM"), "{}", replies[3_999]);
    assert_eq!(command(node, "RENAME large renamed"), "+OK");
    assert!(command(node, "COPY renamed copy").starts_with("-OOM"));
    for (node, action) in [(node, "backup"), (&new.nodes[0], "restore")] {
        let output = cli(&node.main, &format!("{action} {}", old.path("backup")));
        assert!(output.status.success(), "{output:?}");
    }
    assert_eq!(command(&new.nodes[0], "ZCARD scores"), command(node, "ZCARD scores"));
    assert!(command(&new.nodes[0], "SETRANGE more 400000 x").starts_with("-OOM"), "the margin has ended");
}
