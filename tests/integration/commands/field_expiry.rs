//! The expiry of hash fields.

use tempfile::TempDir;

use crate::running::{Client, Node, until};

fn await_reply(client: &mut Client, command: &str, reply: &str) {
    until(format!("{command} replies {reply}"), || (client.ask(command) == reply).then_some(()));
}

/// Creates hashes whose only field expires in two seconds.
fn create_expiring(client: &mut Client, count: usize, value: &str) {
    for n in 0..count {
        assert_eq!(client.ask(&format!("HSET h{n} f {value}")), ":1");
        assert_eq!(client.ask(&format!("HEXPIRE h{n} 2 FIELDS 1 f")), "[:1]");
    }
}

#[test]
fn untouched_fields_are_removed_in_steps_with_events() {
    let node = Node::start(&["0", "--threads", "1"]);
    let (mut client, mut subscriber) = (Client::at(&node.main, "one"), Client::at(&node.main, "one"));
    let fields: String = (0..600).map(|n| format!(" f{n}")).collect();
    client.ask(&format!("HSET h kept 1{}", (0..600).map(|n| format!(" f{n} v")).collect::<String>()));
    client.ask("CONFIG SET notify-keyspace-events Khg");
    subscriber.ask("SUBSCRIBE __keyspace@0__:h");
    let mut expect = |events: &[&str]| {
        for event in events {
            assert_eq!(subscriber.reply(), format!("[message __keyspace@0__:h {event}]"));
        }
    };
    client.ask(&format!("HPEXPIRE h 1 FIELDS 600{fields}"));
    expect(&["hexpire", "hexpired", "hexpired", "hexpired"]);
    assert_eq!(client.ask("HGETALL h"), "[kept 1]");
    client.ask("HPEXPIRE h 1 FIELDS 1 kept");
    expect(&["hexpire", "hexpired", "del"]);
    assert_eq!(client.ask("DBSIZE"), ":0");
}

#[test]
fn expired_fields_are_invisible_while_no_quorum_can_remove_them() {
    let nodes = Node::cluster(2);
    let mut client = Client::at(&nodes[0].main, "all");
    await_reply(&mut client, "HMSET h a 1 b 2 c 3 kept 4", "+OK");
    client.pipeline(&["HSET gone f 1", "EXPIRE gone 1000", "TRELLIS CONSISTENCY one"]);
    nodes[1].signal("KILL");
    await_reply(&mut client, "HPEXPIRE gone 1 FIELDS 1 f", "[:1]");
    await_reply(&mut client, "HPEXPIRE h 1 FIELDS 3 a b c", "[:1 :1 :1]");
    await_reply(&mut client, "HLEN h", ":1");
    await_reply(&mut client, "KEYS *", "[h]");
    for (command, reply) in [
        ("HGETALL h", "[kept 4]"),
        ("HSCAN h 0", "[0 [kept 4]]"),
        ("HMGET h a kept", "[$-1 4]"),
        ("HRANDFIELD h -3", "[kept kept kept]"),
        ("HPERSIST h FIELDS 1 a", "[:-2]"),
        ("HINCRBY h b 1", ":1"),
        ("HTTL h FIELDS 2 b c", "[:-1 :-2]"),
        ("HDEL h c", ":0"),
        ("EXISTS gone", ":0"),
        ("TYPE gone", "+none"),
        ("STRLEN gone", ":0"),
        ("SADD gone m", ":1"),
        ("TTL gone", ":-1"),
    ] {
        assert_eq!(client.ask(command), reply, "{command}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn the_next_coordinator_removes_expired_fields() {
    let nodes = Node::cluster(3);
    let mut client = Client::at(&nodes[0].main, "quorum");
    await_reply(&mut client, "HMSET kept f 1", "+OK");
    create_expiring(&mut client, 20, "v");
    nodes[2].signal("KILL");
    // DBSIZE counts a hash until it is removed.
    await_reply(&mut client, "DBSIZE", ":1");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn offloaded_fields_expire_after_a_restart() {
    let dir = TempDir::new().unwrap();
    let args = [
        "0",
        "--threads",
        "1",
        "--eviction",
        "disk",
        "--max-memory",
        "4mb",
        "--data-dir",
        dir.path().to_str().unwrap(),
    ];
    let mut node = Node::start(&args);
    let mut client = Client::at(&node.main, "one");
    client.pipeline(&["HSET kept f 1", "HEXPIREAT kept 9000000000 FIELDS 1 f"]);
    // Enough data to start a snapshot.
    create_expiring(&mut client, 400, &"v".repeat(60_000));
    node.signal("TERM");
    node.wait();

    let node = Node::start(&args);
    let mut client = Client::at(&node.main, "one");
    await_reply(&mut client, "DBSIZE", ":1");
    assert_eq!(client.ask("HEXPIRETIME kept FIELDS 1 f"), "[:9000000000]");
}
