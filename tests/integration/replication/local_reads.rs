//! `--read-from local` and `TRELLIS READFROM`.

use crate::clients::tracking::{read, tracker};
use crate::keyspaces::policy::create;
use crate::running::{Client, Node, parse_metrics, refused, send_inline, until};

const KEYS: usize = 12;

fn cluster(options: &[&str]) -> Vec<Node> {
    Node::cluster_with(2, &[&["--threads", "2"], options].concat())
}

fn counter(node: &Node, name: &str) -> usize {
    parse_metrics(&node.http("GET", "/metrics").1)[&format!("trellis_{name}_total")] as usize
}

/// Returns the number of local reads during `work`.
fn local_reads(node: &Node, work: impl FnOnce()) -> usize {
    let before = counter(node, "local_reads");
    work();
    counter(node, "local_reads") - before
}

/// Pipelines the commands, which are separated by semicolons, once per key. `#` stands for the key's number.
#[track_caller]
fn expect(client: &mut Client, commands: &str, replies: &str) {
    let repeat = |text: &str| (0..KEYS).map(|n| text.replace('#', &n.to_string())).collect::<Vec<_>>().join(";");
    assert_eq!(client.pipeline(&repeat(commands).split(';').collect::<Vec<_>>()).join(";"), repeat(replies));
}

/// Repeats [`expect`] until `reads` operations per key are local.
fn expect_local(node: &Node, client: &mut Client, commands: &str, replies: &str, reads: usize) {
    until(commands, || (local_reads(node, || expect(client, commands, replies)) == reads * KEYS).then_some(()));
}

#[test]
fn the_setting_is_validated_and_reset() {
    assert!(String::from_utf8_lossy(&refused(&["0", "--read-from", "x"]).stderr).contains("coordinator or local"));
    let node = Node::start_with_env(&[("TRELLIS_READ_FROM", "local")], &["0", "--threads", "1"]);
    expect(
        &mut Client::of(&node.main),
        "TRELLIS READFROM;GET k;TRELLIS READFROM Coordinator;TRELLIS READFROM x;TRELLIS READFROM;RESET",
        "local;$-1;+OK;-ERR READFROM must be coordinator or local;coordinator;+RESET",
    );
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_connection_reads_its_writes_and_returns_to_local_reads() {
    let nodes = cluster(&[]);
    let (node, client) = (&nodes[0], &mut Client::of(&nodes[0].main));
    assert_eq!(local_reads(node, || expect(client, "SET k# #;GET k#", "+OK;#")), 0);
    assert_eq!(client.ask("TRELLIS READFROM local"), "+OK");
    expect_local(node, client, "MGET k# {k#}absent;SET other 1;EXISTS k# k#;GET other", "[# $-1];+OK;:2;1", 4);
    // A replica may have half of an `MSET`.
    expect_local(node, client, "GET k#;MGET k# absent", "#;[# $-1]", 1);
    for (write, written, read, value) in [
        ("SET k# a", "+OK", "GET k#", "a"),
        ("MSET x# b k# b", "+OK", "GET k#", "b"),
        ("MULTI;SET k# c;EXEC", "+OK;+QUEUED;[+OK]", "GET k#", "c"),
        ("EVAL \"redis.call('set', KEYS[1], 'd')\" 1 k#", "$-1", "GET k#", "d"),
        ("EVAL \"redis.call('set', 'k#', 'e')\" 0", "$-1", "GET k#", "e"),
        ("RENAME x# k#", "+OK", "GET k#", "b"),
        ("TRELLIS READFROM coordinator;SET k# f;TRELLIS READFROM local", "+OK;+OK;+OK", "GET k#", "f"),
        ("SADD s# m;SUNIONSTORE u# s#", ":1;:1", "SMEMBERS u#", "[m]"),
        ("RPUSH l# 1 2;BLPOP l# 0", ":2;[l# 1]", "LRANGE l# 0 -1", "[2]"),
        ("FLUSHALL", "+OK", "GET k#", "$-1"),
    ] {
        // `PING` ends the batch, so the second read is in the next one.
        expect(client, &format!("{write};{read};PING;{read}"), &format!("{written};{value};+PONG;{value}"));
        expect_local(node, client, read, value, 1);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn stricter_reads_are_not_local() {
    let nodes = cluster(&["--read-from", "local"]);
    let (node, client) = (&nodes[0], &mut Client::of(&nodes[0].main));
    create(node, "strict", serde_json::json!({"consistency": "quorum"}));
    create(node, "plain", serde_json::json!({"consistency": "one"}));
    expect_local(node, client, "GET plain:#;GET strict:#", "$-1;$-1", 1);
    let reads = local_reads(node, || {
        expect(&mut Client::at(&node.main, "quorum"), "GET k#", "$-1");
        assert_eq!(read(&mut tracker(node, ""), "GET k"), "_");
        expect(client, "WATCH w;GET k#", "+OK;$-1");
        expect(client, "XREAD BLOCK 1 STREAMS k# $", "*-1");
    });
    assert_eq!(reads, 0);
    expect_local(node, client, "GET k#", "$-1", 1);
    nodes[1].signal("KILL");
    until("local reads stop", || (local_reads(node, || drop(client.ask("GET k"))) == 0).then_some(()));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn memcached_reads_are_local() {
    let nodes = cluster(&["--read-from", "local", "--memcached-port", "0"]);
    let address = &nodes[0].memcached;
    expect(&mut Client::at(&nodes[0].main, "all"), "SET k# v", "+OK");
    let get = || assert_eq!(send_inline(address, "get k1 a b c\r\n", 3), "VALUE k1 0 1\r\nv\r\nEND\r\n");
    until("local reads", || (local_reads(&nodes[0], get) == 4).then_some(()));
    expect(&mut Client::of(address), "delete k#;mn;get k#", "DELETED;MN;END");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_cache_that_has_evicted_keys_asks_the_coordinator_after_a_miss() {
    let nodes = cluster(&["--read-from", "local", "--max-memory", "4194304"]);
    let (node, client) = (&nodes[0], &mut Client::of(&nodes[0].main));
    for n in 0..60 {
        expect(client, &format!("SET fill{n}.# {}", "v".repeat(10_000)), "+OK");
    }
    assert!(counter(node, "evicted_keys") > 0);
    expect(client, "SET k# #", "+OK");
    expect_local(node, client, "GET absent#;MGET k# {k#}absent;SET other 1;GET k#", "$-1;[# $-1];+OK;#", 2);
}
