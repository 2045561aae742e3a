//! The consistency level and memory policy of keyspaces, and keyspaces in backups.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value as Json, json};
use tempfile::tempdir;

use crate::running::cli::{cli, stdout_of};
use crate::running::{Node, await_settled, patient_options, send_inline, until};

const LIMIT: [&str; 2] = ["--max-memory", "2097152"];

fn start(dir: &Path, options: &[&str]) -> Node {
    Node::start(&[&["0", "--threads", "1", "--data-dir", dir.to_str().expect("a UTF-8 path")], options].concat())
}

pub(crate) fn create(node: &Node, name: &str, mut definition: Json) {
    definition["prefix"] = format!("{name}:").into();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    until("the keyspace is created", || {
        runtime.block_on(async {
            let client = patient_options().connect([&node.main]).await.ok()?;
            let (status, body) = client.admin(None, format!("PUT v1/keyspaces/{name}\n{definition}")).await.ok()?;
            assert!(status < 300 || status == 503, "{body}");
            (status < 300).then_some(())
        })
    });
}

/// Sends commands that are separated by semicolons, and returns the first line of reply for each.
fn send(node: &Node, commands: &str) -> String {
    let lines = send_inline(&node.main, &format!("{}\r\n", commands.replace(';', "\r\n")), commands.split(';').count());
    lines.trim_end().replace("\r\n", ";")
}

/// Sends a command for each number below `count`, and counts the replies that equal `reply`.
fn repeat(node: &Node, command: &str, count: usize, reply: &str) -> usize {
    let commands: Vec<_> = (0..count).map(|n| command.replace('#', &n.to_string())).collect();
    commands.chunks(100).map(|part| send(node, &part.join(";")).split(';').filter(|line| *line == reply).count()).sum()
}

fn fill(node: &Node, prefix: &str, count: usize) -> usize {
    repeat(node, &format!("SET {prefix}:# {}", "v".repeat(2_000)), count, "+OK")
}

fn count(node: &Node, prefix: &str) -> usize {
    repeat(node, &format!("EXISTS {prefix}:#"), 1_500, ":1")
}

fn info(node: &Node, field: &str) -> usize {
    let text = send_inline(&node.main, "INFO\r\nQUIT\r\n", 1_000);
    text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok()).expect("a number")
}

#[track_caller]
fn run(node: &Node, command: &str, path: &Path) {
    let output = cli(&node.main, &format!("{command} {}", path.display()));
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn the_level_of_a_keyspace_applies_unless_the_request_names_one() {
    let mut nodes = Node::cluster_with(2, &["--threads", "1", "--memcached-port", "0"]);
    create(&nodes[0], "all", json!({ "consistency": "all" }));
    create(&nodes[0], "all:inner", json!({}));
    assert_eq!(send(&nodes[0], "SET all:k 1;SET k 1;INCR all:k"), "+OK;+OK;:2");
    nodes.pop();
    let node = &nodes[0];
    until("the member is down", || {
        node.json("/v1/status")["members"].as_array()?.iter().any(|member| member["state"] == "down").then_some(())
    });

    let replies = send(node, "SET k 1;SET all:k 1;SET all:inner:k 1;MSET k 1 all:k 1");
    assert!(replies.split(';').map(|reply| reply.starts_with("-NOQUORUM")).eq([false, true, false, true]), "{replies}");
    assert!(
        send(node, "TRELLIS CONSISTENCY ONE;SET all:k 1;RESET;SET all:k 1").starts_with("+OK;+OK;+RESET;-NOQUORUM")
    );
    assert!(send_inline(&node.memcached, "set all:k 0 0 1\r\n1\r\n", 1).starts_with("SERVER_ERROR"));
    assert_eq!(node.http("GET", "/v1/kv/all:k").0, 503);
    assert_eq!(node.http("GET", "/v1/kv/all:k?consistency=one").0, 200);
    for (line, succeeds) in [("put all:k 1", false), ("put all:k 1 --consistency one", true), ("put k 1", true)] {
        assert_eq!(cli(&node.main, line).status.success(), succeeds, "{line}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn unevictable_keys_displace_the_cache_and_survive_a_lower_limit() {
    for definition in [json!({ "evict": false }), json!({ "mode": "strong" })] {
        let dir = tempdir().expect("a directory");
        let node = start(dir.path(), &LIMIT);
        create(&node, "keep", definition);
        assert_eq!(send(&node, "RPUSH keep:list a b c"), ":3");
        assert_eq!((fill(&node, "keep", 300), fill(&node, "cache", 1_500), count(&node, "keep")), (300, 1_500, 300));

        let stored = fill(&node, "keep", 1_500);
        assert!((700..1_050).contains(&stored), "{stored}");
        until("the cache is displaced", || (info(&node, "used_memory") <= 2 << 20).then_some(()));
        assert!(info(&node, "used_memory") > stored * 2_000);
        assert_eq!((fill(&node, "cache", 1_500), count(&node, "keep")), (1_500, stored));

        drop(node);
        let node = start(dir.path(), &["--max-memory", "1048576"]);
        until("the cache is empty", || (count(&node, "cache") == 0).then_some(()));
        assert_eq!(count(&node, "keep"), stored);
        assert!(send(&node, "RPUSH keep:list d").starts_with("-OOM"));
        assert_eq!(send(&node, "LPOP keep:list"), "$1");
        assert_eq!(repeat(&node, "DEL keep:#", 1_500, ":1"), stored);
        assert_eq!(fill(&node, "keep", 300), 300);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_returning_cache_gets_the_protected_writes_and_deletes_that_it_missed() {
    let dirs = [(); 2].map(|()| tempdir().expect("a directory"));
    let first = start(dirs[0].path(), &LIMIT);
    let join = || {
        let second = start(dirs[1].path(), &[&first.main, LIMIT[0], LIMIT[1]]);
        await_settled([&first, &second]);
        second
    };
    let second = join();
    create(&first, "keep", json!({ "evict": false }));
    assert_eq!((fill(&first, "keep", 100), send(&first, "WAIT 1 0")), (100, ":1".into()));
    drop(second);
    assert_eq!((fill(&first, "keep", 300), repeat(&first, "DEL keep:#", 50, ":1")), (300, 50));
    // Long keys exceed the bound on tombstones, which raises the horizons.
    assert_eq!(fill(&first, &"c".repeat(500), 3_000), 3_000);

    let second = join();
    assert_eq!(count(&first, "keep"), 250);
    drop(first);
    until("the second node serves alone", || (count(&second, "keep") == 250).then_some(()));
}

#[test]
fn a_full_strong_keyspace_refuses_whole_transactions_and_scripts() {
    let dir = tempdir().expect("a directory");
    let node = start(dir.path(), &[]);
    create(&node, "s", json!({ "mode": "strong", "shards": 2 }));
    assert_eq!(fill(&node, "s", 600), 600);
    assert_eq!(send(&node, "SET s:{a}1 v;GET s:absent;CONFIG SET maxmemory 1048576"), "+OK;$-1;+OK");
    assert_eq!(info(&node, "keyspace_misses"), 1);
    assert!(send(&node, "MULTI;DEL s:{a}1;SET s:{a}2 v;EXEC;PING").contains("OOM"));
    let script = "redis.call('del', KEYS[1]) redis.call('set', 's:{a}2', string.rep('v', 999))";
    assert!(send(&node, &format!("EVAL \"{script}\" 1 s:{{a}}1")).starts_with("-OOM"));
    assert_eq!(send(&node, "EXISTS s:{a}2;EVAL \"return redis.call('del', KEYS[1])\" 1 s:{a}1"), ":0;:1");

    stdout_of(&cli(&node.main, "keyspace drop s --force"));
    until("the memory is released", || (fill(&node, "cache", 1) == 1).then_some(()));
}

#[test]
fn history_obeys_the_memory_limit_and_is_dropped_only_by_force() {
    let dir = tempdir().expect("a directory");
    let node = start(dir.path(), &LIMIT);
    create(&node, "h", json!({ "mode": "strong", "history": true }));
    let overwrite = "EVAL \"return redis.call('set', KEYS[1], string.rep('v', 200000))\" 1 h:k";
    until("the history is full", || send(&node, overwrite).starts_with("-OOM").then_some(()));
    assert_eq!(send(&node, "DEL h:k"), ":1");
    assert!(String::from_utf8_lossy(&cli(&node.main, "keyspace drop h").stderr).contains("keys or history"));
    stdout_of(&cli(&node.main, "keyspace drop h --force"));
}

#[test]
fn a_backup_has_each_strong_shard_at_one_point_in_time() {
    let dir = tempdir().expect("a directory");
    let [source, target] = ["source", "target"].map(|name| start(&dir.path().join(name), &[]));
    create(&source, "s", json!({ "mode": "strong" }));
    create(&source, "s:lww", json!({ "consistency": "quorum", "evict": false }));
    assert_eq!(fill(&source, "s", 1_000), 1_000);
    repeat(&source, &format!("RPUSH s:list {}", "v".repeat(2_000)), 200, "");
    assert_eq!(send(&source, "SET s:ttl v EXAT 4102444800;SET s:lww:k v;SET plain v"), "+OK;+OK;+OK");

    let (backup, is_done) = (dir.path().join("backup"), AtomicBool::new(false));
    let script = "local n = redis.call('rpush', KEYS[1], 'x') for i = 0, 19 do redis.call('set', 's:n' .. i, n) end";
    let write = || assert_eq!(send(&source, &format!("EVAL \"{script}\" 1 s:list")), "$-1");
    write();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                write();
            }
        });
        let output = cli(&source.main, &format!("backup {}", backup.display()));
        is_done.store(true, Ordering::Relaxed);
        assert!(output.status.success(), "{output:?}");
    });
    run(&target, "restore", &backup);
    assert_eq!(target.json("/v1/keyspaces"), source.json("/v1/keyspaces"));
    assert_eq!(repeat(&target, "INCRBY s:n# 0", 20, &send(&target, "LLEN s:list")), 20);
    assert_eq!(send(&target, "DBSIZE;EXPIRETIME s:ttl;SET s:0 new"), ":1024;:4102444800;+OK");
    for (command, length) in [("restore", ":3"), ("restore --replace", ":2000")] {
        run(&target, command, &backup);
        assert_eq!(send(&target, "STRLEN s:0"), length);
    }

    let file = dir.path().join("keys.jsonl");
    run(&source, "export", &file);
    assert_eq!(send(&target, "FLUSHALL;DBSIZE"), "+OK;:0");
    run(&target, "import", &file);
    assert_eq!(send(&target, "DBSIZE;LLEN s:list"), send(&source, "DBSIZE;LLEN s:list"));
}

#[test]
fn restored_chains_verify_and_continue() {
    let dir = tempdir().expect("a directory");
    let [source, target] = ["source", "target"].map(|name| start(&dir.path().join(name), &[]));
    let (backup, key) = (dir.path().join("backup"), dir.path().join("key"));
    let signer = stdout_of(&cli("keygen", &key.display().to_string()));
    create(&source, "h", json!({ "mode": "strong", "shards": 2, "history": true }));
    create(&source, "signed", json!({ "mode": "strong", "signers": [signer.trim()] }));
    let writes = "SET h:a 1;SET h:a 2 EXAT 4102444800;SET h:gone 1;DEL h:gone;RPUSH h:list a b";
    assert_eq!(send(&source, writes), "+OK;+OK;+OK;:1;:2");
    run(&source, "put signed:k 1 --sign", &key);
    run(&source, "backup", &backup);
    run(&target, "restore", &backup);

    let keys = ["h:a", "h:gone", "h:list", "signed:k"];
    for path in keys.map(|key| format!("/v1/history/{key}")) {
        assert_eq!(target.json(&path)["entries"], source.json(&path)["entries"]);
    }
    assert_eq!(send(&target, "EXPIRETIME h:a;INCR h:a;RPUSH h:list c"), ":4102444800;:3;:3");
    run(&target, "put signed:k 2 --sign", &key);
    let again = cli(&target.main, &format!("restore --replace {}", backup.display()));
    assert!(!again.status.success() && String::from_utf8_lossy(&again.stderr).contains("must be empty"), "{again:?}");
    assert_eq!(send(&target, "LLEN h:list"), ":3");
    for key in keys {
        stdout_of(&cli(&target.main, &format!("history {key} --verify")));
    }
}

#[test]
fn a_transaction_past_the_history_limit_changes_nothing() {
    let dir = tempdir().expect("a directory");
    let node = start(dir.path(), &[]);
    create(&node, "h", json!({ "mode": "strong", "history": true }));
    assert_eq!(send(&node, "SETRANGE h:a 999999 x"), ":1000000");
    let replies = send(&node, &format!("MULTI;{}EXEC", "APPEND h:a x;".repeat(70)));
    assert!(replies.ends_with("64 MiB of history, nothing was done"), "{replies}");
    assert_eq!(send(&node, "STRLEN h:a"), ":1000000");
    let nested = cli(&node.main, "keyspace create inner --prefix h:inner:");
    assert!(String::from_utf8_lossy(&nested.stderr).contains("whose history it would hide"));
}

#[test]
fn a_node_that_must_join_refuses_keys_until_it_has() {
    let (dir, silent) = (tempdir().expect("a directory"), std::net::TcpListener::bind("127.0.0.1:0").expect("a port"));
    let node = start(dir.path(), &["--require-join", &silent.local_addr().expect("an address").to_string()]);
    assert_eq!(send(&node, "PING;SET k v"), "+PONG;-NOQUORUM the node has not joined its cluster yet, applied: no");
    for command in ["DBSIZE", "KEYS *", "FLUSHALL"] {
        assert!(send(&node, command).contains("has not joined"), "{command}");
    }
    let seed = Node::start(&["0", "--threads", "1"]);
    let joiner = Node::start(&["0", &seed.main, "--threads", "1", "--require-join"]);
    until("the node has joined", || (send(&joiner, "SET k v") == "+OK").then_some(()));
}
