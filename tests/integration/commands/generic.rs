//! Generic commands, tested through the hash and set families.

use bytes::Bytes;
use trellis::base::eviction::Eviction;
use trellis::base::hlc::Hlc;
use trellis::base::op::{Op, OpKind};
use trellis::base::reply::{ReplyRef, ReplySink};
use trellis::storage::{Store, StoreConfig};

use crate::running::{Client, Node};

#[test]
fn generic_commands_work_through_every_node() {
    let nodes = Node::cluster(3);
    let mut clients: Vec<_> = nodes.iter().map(|node| Client::at(&node.main, "quorum")).collect();
    for client in &mut clients {
        assert_eq!(client.ask("CONFIG SET notify-keyspace-events Khn"), "+OK");
    }
    let mut subscriber = Client::at(&nodes[0].main, "one");
    subscriber.ask("SUBSCRIBE __keyspace@0__:k");

    // One node coordinates the key, so the other two forward.
    for n in 0..3 {
        assert_eq!(clients[n].ask("HINCRBY k f 1"), format!(":{}", n + 1));
        assert_eq!(clients[(n + 1) % 3].ask("HGET k f"), (n + 1).to_string());
    }
    for event in ["new", "hincrby", "hincrby", "hincrby"] {
        assert_eq!(subscriber.reply(), format!("[message __keyspace@0__:k {event}]"));
    }
    for client in &mut clients {
        let replies = client.pipeline(&[
            "MULTI",
            "HMSET t f 5",
            "HINCRBY t f 0",
            "HINCRBY t f x",
            "HINCRBY t f 4",
            "HGET t f",
            "EXEC",
        ]);
        assert_eq!(replies[6], "[+OK :5 -ERR value is not an integer or out of range :9 9]");
    }
    assert_eq!(clients[0].ask("HGET k"), "-ERR wrong number of arguments for 'hget' command");
    assert!(clients[0].ask("HPURGE").starts_with("-ERR unknown command"));
}

#[test]
fn the_coordinator_validates_generic_commands() {
    struct LastReply(String);
    impl ReplySink for LastReply {
        fn reply(&mut self, reply: ReplyRef<'_>) {
            self.0 = format!("{reply:?}");
        }
    }
    let config = StoreConfig {
        shard: 0,
        shards: 1,
        memory_bytes_max: 1 << 24,
        eviction: Eviction::Lru,
        value_bytes_max: 1024,
        hash_seed: 1,
    };
    let mut store = Store::new(config, Hlc::new(1, 500));
    store.set_replicated(true);
    for (writes, value, error) in [
        (true, "\0\x05newer\x01k", "unknown command 'newer' on the key's coordinator"),
        (false, "\0\x04sadd\x01k\x01m", "malformed"),
        (true, "\0\x04sadd", "wrong number of arguments"),
        (true, "\0\x0bshort", "malformed"),
        (true, "\x7f\x01k", "malformed"),
        (true, "", "malformed"),
    ] {
        let op = Op { key: Bytes::from("k"), act: OpKind::Command { writes }, value: value.into() };
        let mut reply = LastReply(String::new());
        store.execute(&op, 1, &mut reply, &mut |_, _| panic!("a rejected command must not write"));
        assert!(reply.0.contains(error), "{}", reply.0);
    }
}

#[test]
fn integer_sets_are_ordered_and_scans_survive_changes() {
    let node = Node::start(&["0", "--threads", "1"]);
    let mut client = Client::at(&node.main, "one");
    let join = |numbers: std::ops::Range<i32>| numbers.map(|n| n.to_string()).collect::<Vec<_>>().join(" ");
    client.ask(&format!("SADD s {} {}", join(0..200), join(-100..0)));
    assert_eq!(client.ask("SMEMBERS s"), format!("[{}]", join(-100..200)));
    assert_eq!(client.ask("SSCAN s 0"), format!("[0 [{}]]", join(-100..200)));
    assert!(client.ask("SRANDMEMBER s -9223372036854775807").starts_with("-ERR value is out of range"));

    let (mut cursor, mut seen) = ("0".to_owned(), Vec::new());
    for page in 0.. {
        client.ask(&format!("SADD s new{page}"));
        let reply = client.ask(&format!("SSCAN s {cursor}")).replace(['[', ']'], "");
        let mut words = reply.split(' ');
        cursor = words.next().unwrap().to_owned();
        seen.extend(words.filter_map(|word| word.parse::<i32>().ok()));
        if cursor == "0" {
            assert!(page > 10);
            break;
        }
    }
    seen.sort_unstable();
    assert_eq!(seen, (-100..200).collect::<Vec<_>>());

    let popped = client.ask("SPOP s 150").replace(['[', ']'], "");
    assert_eq!(client.ask(&format!("SADD s {popped}")), ":150");
}
