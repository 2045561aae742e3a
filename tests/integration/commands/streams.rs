//! Streams and HyperLogLog. `tests/clients/differential_types.py` compares their replies with Redis's.

use crate::running::{Client, Node, until};

fn connect(node: &Node) -> Client {
    let mut client = Client::at(&node.main, "quorum");
    until("streams are enabled", || (client.ask("XDEL absent 1") == ":0").then_some(()));
    client
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_consumer_group_works_through_every_node() {
    let nodes = Node::cluster(3);
    let mut clients: Vec<_> = nodes.iter().map(connect).collect();
    let steps = [
        ("XGROUP CREATE s g $ MKSTREAM", "+OK"),
        ("XADD s 1 job a", "1-0"),
        ("XADD s 1-* task b", "1-1"),
        ("XREADGROUP GROUP g ann COUNT 1 STREAMS s >", "[[s [[1-0 [job a]]]]]"),
        ("XREADGROUP GROUP g bob STREAMS s >", "[[s [[1-1 [task b]]]]]"),
        ("XPENDING s g", "[:2 1-0 1-1 [[ann 1] [bob 1]]]"),
        ("XDEL s 1-1", ":1"),
        ("XAUTOCLAIM s g cy 0 0", "[0-0 [[1-0 [job a]]] [1-1]]"),
        ("XPENDING s g", "[:1 1-0 1-0 [[cy 1]]]"),
        ("XACK s g 1-0 1-1", ":1"),
        ("XADD s 1-* job c", "1-2"),
    ];
    for (step, (command, reply)) in steps.into_iter().enumerate() {
        assert_eq!(clients[step % 3].ask(command), reply, "{command}");
    }
}

#[test]
fn approximate_trimming_removes_whole_batches_and_keeps_the_last_id() {
    let nodes = Node::cluster(1);
    let mut client = connect(&nodes[0]);
    client.pipeline(&["XADD s MAXLEN ~ 500 1-* f v"; 750]);
    assert_eq!(client.ask("XLEN s"), ":550");
    assert_eq!(client.ask("XTRIM s MAXLEN ~ 0 LIMIT 150"), ":100");
    assert_eq!(client.ask("XTRIM s MINID ~ 1-599"), ":200");
    assert_eq!(client.ask("XRANGE s - + COUNT 1"), "[[1-500 [f v]]]");
    assert_eq!(client.ask("XTRIM s MAXLEN ~ 0"), ":250");
    assert_eq!(client.ask("XADD s 1-* other v"), "1-750");
    assert_eq!(client.ask("XREAD STREAMS s +"), "[[s [[1-750 [other v]]]]]");
}

#[test]
fn a_hyperloglog_keeps_its_count_and_expiry_when_it_becomes_dense() {
    let nodes = Node::cluster(1);
    let mut client = connect(&nodes[0]);
    let replies = client.pipeline(&["PFADD h 1 2 3", "PFADD h 2", "PFCOUNT h", "EXPIRE h 1000"]);
    assert_eq!(replies, [":1", ":0", ":3", ":1"]);
    let elements: Vec<_> = (0..5_000).map(|n| n.to_string()).collect();
    client.ask(&format!("PFADD h {}", elements.join(" ")));
    let count: u32 = client.ask("PFCOUNT h")[1..].parse().unwrap();
    assert!(count.abs_diff(5_000) < 100, "{count}");
    assert_eq!(client.pipeline(&["STRLEN h", "PERSIST h"]), [":12304", ":1"]);
}
