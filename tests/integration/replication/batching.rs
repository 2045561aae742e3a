//! Requests of many connections that are forwarded together.

use serde_json::json;

use crate::running::{Client, Node};
use crate::strong;

const KEYS: usize = 12;

/// Sends a pipeline on every connection before reading any. `step` returns a key's commands and their replies.
fn exchange(clients: &mut [Client], step: impl Fn(usize) -> (String, String)) {
    let pipeline = |client: usize| -> (String, String) { (client * KEYS..(client + 1) * KEYS).map(&step).unzip() };
    for (n, client) in clients.iter_mut().enumerate() {
        client.raw.write(pipeline(n).0);
    }
    for (n, client) in clients.iter_mut().enumerate() {
        client.raw.expect(&pipeline(n).1);
    }
}

fn check_replies_in_order(node: &Node) {
    let bulk = |n: usize| format!("${}\r\n{n}\r\n", n.to_string().len());
    let clients = &mut Vec::from_iter((0..40).map(|_| Client::of(&node.main)));
    exchange(clients, |n| (format!("SET k{n} {n}\r\n"), "+OK\r\n".into()));
    exchange(clients, |n| (format!("INCR k{n}\r\nINCR k{n}\r\n"), format!(":{}\r\n:{}\r\n", n + 1, n + 2)));
    exchange(clients, |n| (format!("GET k{n}\r\n"), bulk(n + 2)));
    exchange(clients, |n| (format!("RPUSH k{n}:l 1\r\nLPUSH k{n}:l {n}\r\n"), ":1\r\n:2\r\n".into()));
    exchange(clients, |n| (format!("LINDEX k{n}:l 0\r\n"), bulk(n)));
    exchange(clients, |n| match n / KEYS % 3 {
        0 => (format!("GET k{n}\r\nSET k{n} 7\r\nGET k{n}\r\n"), bulk(n + 2) + "+OK\r\n" + &bulk(7)),
        1 => (format!("INCRBY k{n} {}\r\n", i64::MAX), "-ERR increment or decrement would overflow\r\n".into()),
        _ => (format!("DEL k{n}\r\n"), ":1\r\n".into()),
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn each_connection_gets_its_own_replies_in_order() {
    for level in ["one", "quorum"] {
        let nodes = Node::cluster_with(3, &["--threads", "2", "--failure-timeout", "5000", "--consistency", level]);
        check_replies_in_order(&nodes[0]);
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn connections_share_calls_to_the_shards_of_a_strong_keyspace() {
    let (_directory, nodes) = strong::events::cluster(3);
    // The other keys stay leaderless, so some pipelines have both kinds.
    strong::commands::create(&nodes[0], "s", json!({"prefix": "k1", "shards": 2}));
    check_replies_in_order(&nodes[0]);
}

#[test]
fn a_command_has_the_same_reply_at_the_start_of_a_read_and_after_another() {
    let node = Node::start(&["0"]);
    let (long, mut client) = ("k".repeat(200), Client::of(&node.main));
    let (add, count) = (format!("SADD {long} {long}"), format!("SCARD {long}"));
    let lines = "sEt s v,GET s,GET,SET s,SET s v EX 0,INCR s,HSET h f v,HSET h f,HSET s f v,HGET h f,hlen h,HLEN,\
        LPUSH \"\" a,LMOVE \"\" l LEFT LEFT,MGET s h,COPY s s,ZADD z nan m,EVALSHA 00 0,EVALSHA 00,XLEN x,NOPE k";
    let commands: Vec<&str> = lines.split(',').chain([&add[..], &count]).collect();
    let mut replies = |select: &str, before: &[&str]| -> Vec<String> {
        assert_eq!(client.ask(select), "+OK");
        commands.iter().flat_map(|command| client.pipeline(&[before, &[*command]].concat()).pop()).collect()
    };
    let leading = replies("SELECT 0", &[]);
    assert_eq!(leading[..2], ["+OK", "v"]);
    assert_eq!(replies("SELECT 1", &["PING"]), leading);
    assert_eq!(replies("SELECT 2", &[]), leading);
}
