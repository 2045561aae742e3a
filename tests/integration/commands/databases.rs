//! Numbered databases: isolation, flushes, events and files.

use crate::running::cli::{cli, cli_with};
use crate::running::{Client, Node, send_inline, until};

/// Pipelines commands and compares their replies. Both are separated by `|`.
#[track_caller]
fn check(client: &mut Client, commands: &str, replies: &str) {
    assert_eq!(client.pipeline(&commands.split('|').collect::<Vec<_>>()).join("|"), replies, "{commands:.200}");
}

#[track_caller]
fn assert_success(output: &std::process::Output) {
    assert!(output.status.success(), "{output:?}");
}

fn in_database(node: &Node, database: u8, level: &str) -> Client {
    let mut client = Client::at(&node.main, level);
    until("databases to be enabled", || (client.ask("SELECT 1") == "+OK").then_some(()));
    check(&mut client, &format!("SELECT {database}"), "+OK");
    client
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn databases_are_separate_through_every_node() {
    for node in &Node::cluster_with(3, &["--threads", "1"]) {
        let client = &mut in_database(node, 0, "all");
        check(client, "SET k 0|SELECT 15|GET k|SET k 15 EX 900|MSET a 1 b 2|DBSIZE", "+OK|+OK|$-1|+OK|+OK|:3");
        assert!(
            client
                .ask("INFO keyspace")
                .contains("db0:keys=1,expires=0,avg_ttl=0,subexpiry=0\r\ndb15:keys=3,expires=1,")
        );
        check(client, "MOVE k 0|MOVE none 0|MOVE k 2|COPY a c DB 0|RENAME a b", ":0|:0|:1|:1|+OK");
        check(client, "MOVE b 15", "-ERR source and destination objects are the same");
        check(client, "KEYS *|RANDOMKEY|FLUSHDB|DBSIZE|RANDOMKEY", "[b]|b|+OK|:0|$-1");
        check(client, "SELECT 0|MGET k c|FLUSHDB|DBSIZE|SELECT 2|PERSIST k", "+OK|[0 1]|+OK|:0|+OK|:1");
        assert_eq!(client.ask("INFO keyspace"), "# Keyspace\r\ndb2:keys=1,expires=0,avg_ttl=0,subexpiry=0\r\n");
        for fields in [1, 500] {
            let pairs: String = (0..fields).map(|field| format!(" field{field} value")).collect();
            check(client, &format!("HSET h{pairs}|HEXPIRE h 900 FIELDS 1 field0"), &format!(":{fields}|[:1]"));
            assert!(client.ask("INFO keyspace").ends_with("keys=2,expires=0,avg_ttl=0,subexpiry=1\r\n"));
            check(client, "HPERSIST h FIELDS 1 field0", "[:1]");
            assert!(client.ask("INFO keyspace").ends_with("keys=2,expires=0,avg_ttl=0,subexpiry=0\r\n"));
            check(client, "HEXPIRE h 900 FIELDS 1 field0|DEL h", "[:1]|:1");
        }
        check(client, &format!("INCR {}", "k".repeat(65_000)), ":1");
        check(client, "SELECT 0|FLUSHALL|SELECT 2|DBSIZE", "+OK|+OK|+OK|:0");
    }
}

#[test]
fn select_follows_transactions_and_reset() {
    let node = Node::start(&["0"]);
    let client = &mut in_database(&node, 1, "one");
    check(client, "MULTI|SET k 1|SELECT 2|SET k 2|EXEC|GET k", "+OK|+QUEUED|+QUEUED|+QUEUED|[+OK +OK +OK]|2");
    check(client, "MULTI|SELECT 1|DISCARD|GET k", "+OK|+QUEUED|+OK|2");
    assert!(client.ask("CLIENT INFO").contains(" db=2 "));
    check(client, "WATCH k|SELECT 1|INCR k|MULTI|EXEC", "+OK|+OK|:2|+OK|[]");
    check(client, "WATCH k|FLUSHDB|MULTI|SELECT 2|EXEC|GET k", "+OK|+OK|+OK|+QUEUED|*-1|$-1");
    check(client, "SELECT 2|RESET|GET k|CONFIG GET databases", "+OK|+RESET|$-1|[databases 16]");
    assert!(client.ask("SWAPDB 0 1").starts_with("-ERR SWAPDB is not supported"));
}

#[test]
fn other_protocols_and_the_prefix_do_not_reach_other_databases() {
    const PREFIX: &str = r"\xff\xf5TRL\x00\xc0d\x01";
    let node = Node::start(&["0", "--memcached-port", "0"]);
    let client = &mut in_database(&node, 1, "one");
    check(client, "SET k 1|SELECT 0|SET a 0", "+OK|+OK|+OK");
    for command in ["GET #", "SET # 2", "DEL a #", "RENAME a #", "WATCH #"] {
        assert!(client.ask(&command.replace('#', &format!("\"{PREFIX}k\""))).contains("reserved"), "{command}");
    }
    for action in 0..5 {
        check(client, &format!("KEYS \"{PREFIX}\\x0{action}*\""), "[]");
    }
    assert_eq!(node.http("GET", "/v1/kv/%FF%F5TRL%00%C0d%01k").0, 400);
    assert_eq!(node.http("GET", "/v1/kv/k").0, 404);
    assert!(send_inline(&node.memcached, "mg //VUUkwAwGQBaw== b v\r\n", 1).contains("reserved"));
    assert_eq!(send_inline(&node.memcached, "flush_all\r\n", 1), "OK\r\n");
    check(client, "DBSIZE|SELECT 1|GET k", ":0|+OK|1");
}

#[test]
fn events_name_their_database() {
    let node = Node::start(&["0"]);
    let (client, subscriber) = (&mut in_database(&node, 3, "one"), &mut in_database(&node, 0, "one"));
    check(client, "CONFIG SET notify-keyspace-events KEA", "+OK");
    subscriber.pipeline(&["SUBSCRIBE __keyspace@3__:k", "SUBSCRIBE __keyevent@12__:move_to"]);
    check(client, "SET k 1|MOVE k 12", "+OK|:1");
    for message in ["__keyspace@3__:k set", "__keyspace@3__:k move_from", "__keyevent@12__:move_to k"] {
        assert_eq!(subscriber.reply(), format!("[message {message}]"));
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_flush_reaches_a_node_that_was_down_and_survives_restarts() {
    let dir = tempfile::tempdir().expect("a directory");
    let nodes = Node::cluster_with(2, &["--threads", "1"]);
    let path = dir.path().to_str().expect("text");
    let start = |port: &str| Node::start(&[port, &nodes[0].main, "--threads", "1", "--data-dir", path]);
    let await_keys =
        |node: &Node, keys: u64| until("the keys", || (node.json("/v1/status")["keys"] == keys).then_some(()));
    let mut third = start("0");
    let port = third.main.rsplit(':').next().expect("a port").to_owned();
    let client = &mut in_database(&nodes[0], 1, "one");
    check(client, "MSET a 1 b 1|SELECT 2|MSET a 2 b 2 c 2", "+OK|+OK|+OK");
    await_keys(&third, 5);
    third.signal("TERM");
    third.wait();
    until("the flush", || (client.ask("FLUSHDB") == "+OK").then_some(()));
    check(client, "SET a 3", "+OK");
    for _ in 0..2 {
        third = start(&port);
        await_keys(&third, 3);
        let client = &mut in_database(&third, 2, "quorum");
        let values = until("a quorum", || Some(client.ask("MGET a b c")).filter(|reply| !reply.starts_with('-')));
        assert_eq!(values, "[3 $-1 $-1]");
        third.signal("TERM");
        third.wait();
    }
}

#[test]
fn backups_and_exports_carry_the_database() {
    let (node, dir) = (Node::start(&["0"]), tempfile::tempdir().expect("a directory"));
    let client = &mut in_database(&node, 0, "one");
    let longest = "k".repeat(trellis::base::limits::KEY_BYTES_MAX);
    let file = format!("SET k 0\nSELECT 7\nMSET k 7 {longest} 7\nSELECT 15\nSET k 15\n");
    assert_success(&cli_with(&node.main, &[b"import", b"-"], file.as_bytes()));
    let formats = [("backup", "restore"), ("export --format json", "import"), ("export --format resp", "import")];
    for (n, (save, load)) in formats.into_iter().enumerate() {
        let path = dir.path().join(n.to_string());
        assert_success(&cli(&node.main, &format!("{save} {}", path.display())));
        check(client, "FLUSHALL", "+OK");
        assert_success(&cli(&node.main, &format!("{load} {}", path.display())));
        check(client, "SELECT 0|GET k|DBSIZE|SELECT 7|GET k|DBSIZE|SELECT 15|GET k", "+OK|0|:1|+OK|7|:2|+OK|15");
    }
}

#[test]
fn the_prompt_follows_select() {
    let node = Node::start(&["0"]);
    let lines = b"set k 0\nselect 4\nselect 16\nput k old\ndelete k\nrpush k 4\nselect 0\nappend k !\n";
    assert_success(&cli_with(&node.main, &[], lines));
    check(&mut in_database(&node, 4, "one"), "LPOP k|SELECT 0|GET k", "4|+OK|0!");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn scripts_and_commands_across_partitions_stay_in_their_database() {
    for (node, level) in Node::cluster_with(3, &["--threads", "2"]).iter().zip(["one", "quorum", "all"]) {
        let client = &mut in_database(node, 5, level);
        check(client, r#"EVAL "return redis.call('sadd', KEYS[1], KEYS[1])" 1 a"#, ":1");
        check(client, r#"EVAL "return redis.call('sadd', 'b', 'b')" 0"#, ":1");
        check(client, "ZUNIONSTORE z 2 a b|BZPOPMIN none z 0|SORT a ALPHA STORE l", ":2|[z a 1]|:1");
        check(client, r#"EVAL "redis.call('select', 6) return redis.call('incr', KEYS[1])" 1 a"#, ":1");
        check(client, "DBSIZE|FLUSHDB|SELECT 6|GETDEL a|SELECT 0|DBSIZE", ":4|+OK|+OK|1|+OK|:0");
    }
}
