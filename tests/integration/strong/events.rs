//! Notifications, watch streams, tracking and hooks for the keys of a strong keyspace.

use std::collections::BTreeSet;

use serde_json::json;
use tempfile::TempDir;

use crate::clients::tracking::{read, tracker};
use crate::clients::watch::Watch;
use crate::jobs::hooks::Receiver;
use crate::running::http::{create, send_json};
use crate::running::{Client, Node, await_settled, command, send_inline, until};

pub(crate) fn cluster(size: usize) -> (TempDir, Vec<Node>) {
    let (directory, mut nodes) = (tempfile::tempdir().expect("a directory"), Vec::<Node>::new());
    for n in 0..size {
        let (id, path) = (n.to_string(), format!("{}/{n}", directory.path().display()));
        let mut args = vec!["0"];
        args.extend(nodes.first().map(|first| first.main.as_str()));
        args.extend(["--node-id", &id, "--data-dir", &path, "--threads", "2", "--memcached-port", "0"]);
        nodes.push(Node::start(&args));
    }
    await_settled(&nodes);
    (directory, nodes)
}

/// Makes the prefix `s:` strong, and moves its leader to the front.
fn create_keyspace(nodes: &mut [Node]) {
    let rule = json!({"prefix": "s:", "mode": "strong", "shards": 1});
    until("the keyspace exists", || {
        (send_json(&nodes[0], "PUT /v1/keyspaces/s", &rule).status() / 100 == 2).then_some(())
    });
    let leader = until("a leader", || nodes[0].json("/v1/keyspaces/s")["groups"][0]["leader"].as_str()?.parse().ok());
    nodes.swap(0, leader);
}

fn subscriber(node: &Node, channels: &[&str]) -> Client {
    let mut client = Client::of(&node.main);
    assert_eq!(client.ask("CONFIG SET notify-keyspace-events KA"), "+OK");
    for channel in channels {
        client.ask(&format!("SUBSCRIBE {channel}"));
    }
    client
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn listeners_on_a_follower_get_each_event_once() {
    let (_directory, mut nodes) = cluster(3);
    create_keyspace(&mut nodes);
    let (mut writer, mut watch) = (Client::of(&nodes[1].main), Watch::open(&nodes[2], "s", ""));
    let mut subscriber = subscriber(&nodes[2], &["__keyspace@0__:s:a", "c"]);
    until("the leader knows the subscriber", || (command(&nodes[0], "PUBLISH c ready") == ":1").then_some(()));
    for write in ["RPUSH s:a 1", "SETNX s:a 2", "DEL s:a", "SET s:a 3 PX 50"] {
        writer.ask(write);
    }
    assert_eq!([(); 4].map(|()| watch.next()), ["set s:a", "del s:a", "set s:a", "expired s:a"]);
    assert_eq!(subscriber.reply(), "[message c ready]");
    for event in ["rpush", "del", "set", "expire", "expired"] {
        assert_eq!(subscriber.reply(), format!("[message __keyspace@0__:s:a {event}]"));
    }
    writer.ask("EVAL \"redis.call('publish', 'c', 'script')\" 1 s:a");
    assert_eq!(subscriber.reply(), "[message c script]");
}

#[test]
fn changes_invalidate_tracked_keys() {
    let (_directory, mut nodes) = cluster(1);
    create_keyspace(&mut nodes);
    let mut client = tracker(&nodes[0], "BCAST PREFIX s:");
    command(&nodes[0], "SET s:a 1 PX 500");
    assert_eq!([client.reply(), client.reply()], ["[invalidate [s:a]]"; 2]);
    command(&nodes[0], "SET s:a 1");
    let mut client = tracker(&nodes[0], "");
    assert_eq!(read(&mut client, "GET s:a"), "1");
    let mut watch = Watch::open(&nodes[0], "s:", "");
    assert!(nodes[0].http("DELETE", "/v1/keyspaces/s?force=true").0 < 300);
    assert!(client.reply().starts_with("[invalidate"));
    assert_eq!(watch.next(), "gap flush");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn an_uncommitted_write_causes_a_gap_and_no_event() {
    let (_directory, mut nodes) = cluster(3);
    create_keyspace(&mut nodes);
    let (mut watch, mut subscriber) =
        (Watch::open(&nodes[0], "s:", ""), subscriber(&nodes[0], &["__keyspace@0__:s:a", "c"]));
    let mut writer = Client::of(&nodes[0].main);
    assert_eq!(writer.ask("SET s:b 1"), "+OK");
    assert_eq!(watch.next(), "set s:b");
    for node in &nodes[1..] {
        node.signal("STOP");
    }
    let reply = writer.ask("EVAL \"redis.call('set', KEYS[1], 1) redis.call('publish', 'c', 'early')\" 1 s:a");
    // On a busy machine, the leader may step down before the script arrives.
    if !reply.ends_with("applied: no") {
        let mut events = std::iter::repeat_with(|| watch.next()).filter(|event| event != "gap member_unreachable");
        assert_eq!(events.next().unwrap(), "gap leader_changed", "{reply}");
    }
    command(&nodes[0], "PUBLISH c last");
    assert_eq!(subscriber.reply(), "[message c last]");
}

#[test]
fn hooks_apply_whether_they_are_older_or_newer_than_the_keyspace() {
    let (_directory, mut nodes) = cluster(1);
    let receiver = Receiver::start(&nodes[0]);
    create(&nodes[0], "PUT /v1/hooks/h", &json!({"prefix": "s:h", "route": "r"}));
    create_keyspace(&mut nodes);
    let node = &nodes[0];
    send_inline(&node.main, "SET s:other 1\r\nINCR s:h1\r\nDEL s:h1\r\nSET s:h2 2 PX 50\r\n", 4);
    receiver.expect(&["set s:h1 1", "del s:h1", "set s:h2 2", "expired s:h2"]);
    assert!(node.http("DELETE", "/v1/hooks/h").0 < 300);
    create(node, "PUT /v1/hooks/t", &json!({"prefix": "s:t", "route": "r", "transient": true}));
    assert_eq!(send_inline(&node.main, "SET s:h3 3\r\nSET s:t 4\r\nEXISTS s:t\r\n", 3), "+OK\r\n+OK\r\n:1\r\n");
    receiver.expect(&["set s:t 4"]);
    until("the transient key is deleted", || (command(node, "EXISTS s:t") == ":0").then_some(()));
    until("no event remains", || (node.json("/v1/jobs/_hooks")["jobs"] == json!([])).then_some(()));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn hook_events_survive_a_kill_of_the_leader() {
    let (_directory, mut nodes) = cluster(3);
    create_keyspace(&mut nodes);
    let receiver = Receiver::start(&nodes[0]);
    create(&nodes[0], "PUT /v1/hooks/h", &json!({"prefix": "s:", "route": "r"}));
    let mut missing: BTreeSet<_> = (0..200).map(|n| format!("s:{n}")).collect();
    let sets: String = missing.iter().map(|key| format!("SET {key} v\r\n")).collect();
    assert_eq!(send_inline(&nodes[0].main, &sets, 200), "+OK\r\n".repeat(200));
    drop(nodes.remove(0));
    until("a new leader", || (command(&nodes[0], "SET s:later v") == "+OK").then_some(()));
    missing.insert("s:later".into());
    while !missing.is_empty() {
        missing.remove(receiver.take()["key"].as_str().unwrap());
    }
}
