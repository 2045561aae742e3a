//! Blocking, multi-key and cluster-wide commands on the keys of strong keyspaces.

use serde_json::{Value, json};

use crate::commands::blocking::block;
use crate::running::http::send_json;
use crate::running::{Client, Node, send_inline, until};
use crate::strong::events::cluster;

pub(crate) fn create(node: &Node, name: &str, mut rule: Value) {
    rule["mode"] = "strong".into();
    until("the keyspace exists", || {
        (send_json(node, &format!("PUT /v1/keyspaces/{name}"), &rule).status() / 100 == 2).then_some(())
    });
}

/// Runs lines of the form `COMMAND; COMMAND => last reply`. An error need only start with the expected text.
fn check(node: &Node, lines: &str) {
    let mut client = Client::of(&node.main);
    for line in lines.lines() {
        let (commands, expected) = line.trim().split_once(" => ").expect("a reply");
        let reply = client.pipeline(&commands.split("; ").collect::<Vec<_>>()).pop().expect("a command");
        assert!(reply == expected || expected.starts_with('-') && reply.starts_with(expected), "{line}: {reply}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn blocked_clients_keep_their_order_through_a_change_of_leader() {
    let (_directory, mut nodes) = cluster(3);
    create(&nodes[0], "s", json!({"prefix": "s:"}));
    let leader = until("a leader", || nodes[0].json("/v1/keyspaces/s")["groups"][0]["leader"].as_str()?.parse().ok());
    nodes.swap(2, leader);
    check(&nodes[0], "XGROUP CREATE s:x g $ MKSTREAM; WAIT 2 0 => :2");
    let mut writer = Client::of(&nodes[1].main);
    for (command, write, reply) in [
        ("BLPOP plain s:a 0", "RPUSH s:a x", "[s:a x]"),
        ("BLMOVE s:a s:b LEFT LEFT 0", "RPUSH s:a x", "x"),
        ("BZPOPMIN s:y s:z 0", r#"EVAL "redis.call('zadd', 's:z', 1, 'x')" 0"#, "[s:z x 1]"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s:x >", "XADD s:x 2 f v", "[[s:x [[2-0 [f v]]]]]"),
        ("XREAD BLOCK 0 STREAMS s:x $", "XADD s:x 3 f v", "[[s:x [[3-0 [f v]]]]]"),
    ] {
        let mut client = block(&nodes[0], "one", command);
        writer.ask(write);
        assert_eq!(client.reply(), reply);
    }
    check(&nodes[0], "FLUSHALL => +OK");
    let clients = [0, 1, 0].map(|n| block(&nodes[n], "one", "BLPOP s:q 0"));
    nodes.pop();
    until("a new leader has the flush", || (writer.ask("EXISTS s:b s:x") == ":0").then_some(()));
    assert_eq!(writer.ask("RPUSH s:q 0 1 2"), ":3");
    assert_eq!(clients.map(|mut client| client.reply()), ["[s:q 0]", "[s:q 1]", "[s:q 2]"]);

    nodes.pop();
    let mut subscriber = Client::of(&nodes[0].main);
    subscriber.ask("SUBSCRIBE c");
    check(&nodes[0], "MULTI; SET s:a 1; PUBLISH c failed; EXEC => -NOQUORUM\nPUBLISH c later => :1");
    assert_eq!(subscriber.reply(), "[message c later]");
}

#[test]
fn listings_return_each_key_once() {
    let (_directory, nodes) = cluster(1);
    let (node, mut client) = (&nodes[0], Client::of(&nodes[0].main));
    create(node, "s", json!({"prefix": "s:", "shards": 3}));
    // The hash tag fills several pages of one partition.
    let mut keys: Vec<_> =
        (0..300).flat_map(|n| ["s:", "s:{t}", "p:", "p:{t}"].map(|start| format!("{start}{n}"))).collect();
    keys.sort();
    assert_eq!(client.ask(&format!("MSET {} v", keys.join(" v "))), "+OK");
    let words = |reply: String| reply.replace(['[', ']'], "").split_whitespace().map(String::from).collect::<Vec<_>>();
    let (mut scanned, mut cursor) = (Vec::new(), Some("0".to_owned()));
    while let Some(from) = cursor {
        let mut page = words(client.ask(&format!("SCAN {from} COUNT 50"))).into_iter();
        cursor = page.next().filter(|next| next != "0");
        scanned.extend(page);
    }
    let (mut listed, mut cursor) = (Vec::new(), Some(String::new()));
    while let Some(from) = cursor {
        let page = node.json(&format!("/v1/kv?limit=70&cursor={from}"));
        cursor = page["cursor"].as_str().map(String::from);
        listed.extend(
            page["keys"].as_array().expect("keys").iter().filter_map(|key| key["key"].as_str().map(String::from)),
        );
    }
    for mut found in [scanned, listed, words(client.ask("KEYS *"))] {
        found.sort();
        assert_eq!(found, keys);
    }
    assert!(client.ask("INFO keyspace").contains("db0:keys=1200,"));
    check(node, "DBSIZE => :1200\nKEYS s:299* => [s:299]\nCLUSTER COUNTKEYSINSLOT 15891 => :600");
}

#[test]
fn flushes_spare_other_databases_and_history() {
    let (_directory, nodes) = cluster(1);
    create(&nodes[0], "s", json!({"prefix": "s:"}));
    create(&nodes[0], "h", json!({"db": 1, "prefix": "h:", "history": true}));
    let commands = "set s:m 0 0 1\r\n1\r\nincr s:m 2\r\nflush_all\r\nget s:m\r\n";
    assert_eq!(
        send_inline(&nodes[0].memcached, commands, 4).split_whitespace().collect::<Vec<_>>(),
        ["STORED", "3", "OK", "END"]
    );
    check(
        &nodes[0],
        "SET s:a 1; RANDOMKEY => s:a
        SELECT 1; FLUSHDB => +OK
        MSET h:a 1 plain 1; FLUSHDB => -ERR flushed all keys except
        KEYS * => [h:a]
        SELECT 0; DBSIZE => :1
        FLUSHALL => -ERR flushed all keys except
        RANDOMKEY => $-1
        HSET s:h f v; HPEXPIRE s:h 100 FIELDS 1 f => [:1]",
    );
    let mut client = Client::of(&nodes[0].main);
    until("the hash is purged", || (!client.ask("INFO keyspace").contains("db0:")).then_some(()));
}

#[test]
fn multi_key_commands_follow_scopes() {
    let (_directory, nodes) = cluster(1);
    create(&nodes[0], "s", json!({"prefix": "s:"}));
    check(
        &nodes[0],
        "RPUSH s:l 1 2 3; LMOVE s:l s:{t} RIGHT LEFT => 3
        LMOVE s:{t} {t} LEFT LEFT => -CROSSSLOT a request that writes cannot span a shard of the strong keyspace `s`
        SADD s:{u} 1 2; SADD {u} 2 3; SINTERSTORE s:{u} s:{u} {u}; SMEMBERS s:{u} => [2]
        SUNIONSTORE {u}all s:{u} {u} => :2
        MSET s:w1 9 s:w2 8 w1 a w2 b; SORT s:l BY s:w* GET w* => [b a]
        MULTI; SORT s:l BY s:w* STORE s:m; RENAME s:m s:n; LRANGE s:n 0 -1; EXEC => [:2 +OK [2 1]]
        RENAME s:{t} {t}; COPY {t} s:c; MOVE s:c 1; EXISTS s:{t} s:c => :0
        SELECT 1; MOVE s:c 0; SELECT 0; LPOP s:c => 3
        MSETNX s:{v} 1 {v} 2; BITOP OR s:or s:{v} {v}; MGET s:or {v} => [3 2]
        MOVE s:missing 1 => :0
        MULTI; SET s:k 1; KEYS s:k*; SCAN 0 MATCH s:k* TYPE hash; EXEC => [+OK [s:k] [0 []]]
        MULTI; SET s:{x} 1; DBSIZE; EXEC => -CROSSSLOT
        MULTI; SET s:{x} 1; SET {x} 1; EXEC => -CROSSSLOT
        WATCH {x}; MULTI; SET s:{x} 1; EXEC => -CROSSSLOT
        WATCH s:y; SET s:y 1; MULTI; SET s:{x} 1; EXEC => *-1
        MULTI; GET s:{x}; GET {x}; EXEC => [$-1 $-1]",
    );
}

#[test]
fn scripts_run_where_their_first_access_is() {
    let (_directory, nodes) = cluster(1);
    create(&nodes[0], "s", json!({"prefix": "s:"}));
    create(&nodes[0], "whole", json!({"db": 2, "prefix": ""}));
    check(
        &nodes[0],
        r#"EVAL "redis.call('incr', KEYS[1] .. ':a') redis.call('incr', 's:b')" 1 s; MGET s:a s:b => [1 1]
        EVAL "return redis.call('incr', KEYS[2])" 2 s:{t} {t} => :1
        EVAL "redis.call('incr', KEYS[1]) redis.call('incr', KEYS[2])" 2 s:{t} {t} => -CROSSSLOT
        EVAL "redis.call('incr', KEYS[1]) redis.call('incr', KEYS[2])" 2 {t} s:{t} => -CROSSSLOT
        MGET s:{t} {t} => [$-1 1]
        MULTI; EVAL "return 7" 0; INCR s:a; EVAL "return redis.call('incr', 's:b')" 0; EXEC => [:7 :2 :2]
        MULTI; INCR s:a; EVAL "return redis.call('incr', 'plain')" 0; EXEC => -CROSSSLOT
        EVAL "return redis.call('scan', 0, 'match', 's:a*')" 0 => [0 [s:a]]
        EVAL "return redis.call('keys', 's*')" 0 => [s:a s:b]
        EVAL "return redis.call('del', unpack(redis.call('keys', 's:*')))" 0 => :2
        EVAL "redis.call('select', 2) return redis.call('mset', 'a', 1, 'b', 2)" 0 => +OK
        SELECT 2; EVAL "return {redis.call('dbsize'), redis.call('keys', '*b')}" 0 => [:2 [b]]
        EVAL "return 1" 0 => :1"#,
    );
}
