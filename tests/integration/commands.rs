//! Generic commands, tested through the example family, which is defined in a single source file.

use bytes::Bytes;
use trellis::base::eviction::Eviction;
use trellis::base::hlc::Hlc;
use trellis::base::op::{Op, OpKind};
use trellis::base::reply::{ReplyRef, ReplySink};
use trellis::storage::{Store, StoreConfig};

use crate::running::{Node, until};
use crate::transactions::Client;

#[test]
fn generic_commands_work_through_every_node() {
    let nodes = Node::cluster(3);
    let mut clients: Vec<_> = nodes.iter().map(|node| Client::at(&node.main, "quorum")).collect();
    for client in &mut clients {
        assert_eq!(client.ask("CONFIG SET notify-keyspace-events K$n"), "+OK");
        until("the feature is enabled", || (client.ask("EXAMPLE.STARTSWITH k 1") == "$-1").then_some(()));
    }
    let mut subscriber = Client::at(&nodes[0].main, "one");
    subscriber.ask("SUBSCRIBE __keyspace@0__:k");

    // One node coordinates the key, so the other two forward.
    for n in 0..3 {
        assert_eq!(clients[n].ask(&format!("EXAMPLE.MAX k {n}")), format!(":{n}"));
        assert_eq!(clients[(n + 1) % 3].ask(&format!("EXAMPLE.STARTSWITH k {n}")), ":1");
    }
    for event in ["new", "max", "max", "max"] {
        assert_eq!(subscriber.reply(), format!("[message __keyspace@0__:k {event}]"));
    }
    for client in &mut clients {
        let replies = client.pipeline(&[
            "MULTI",
            "SET t 5",
            "EXAMPLE.MAX t 3",
            "EXAMPLE.MAX t x",
            "EXAMPLE.MAX t 9",
            "GET t",
            "EXEC",
        ]);
        assert_eq!(replies[6], "[+OK :5 -ERR value is not an integer or out of range :9 9]");
    }
    assert_eq!(clients[0].ask("EXAMPLE.MAX k"), "-ERR wrong number of arguments for 'example.max' command");
    assert_eq!(clients[0].ask("COMMAND INFO example.max"), "[$-1]");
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
        (true, "\x05\0\0\0newer\0\0\0\0", "unknown command 'newer' on the key's coordinator"),
        (false, "\x0b\0\0\0example.max\0\0\0\0\x01\0\0\x007", "malformed"),
        (true, "\x0b\0\0\0example.max", "wrong number of arguments"),
        (true, "\x0b\0\0\0short", "malformed"),
        (true, "", "malformed"),
    ] {
        let op = Op { key: Bytes::from("k"), act: OpKind::Command { writes }, value: value.into() };
        let mut reply = LastReply(String::new());
        store.execute(&op, 1, &mut reply, &mut |_, _| panic!("a rejected command must not write"));
        assert!(reply.0.contains(error), "{}", reply.0);
    }
}
