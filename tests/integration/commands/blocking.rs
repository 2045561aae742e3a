//! Blocking commands, on one node and across a cluster.

use crate::running::{Client, Node, until};

fn connect(node: &Node) -> Client {
    Client::at(&node.main, "one")
}

/// Starts three nodes that accept collection commands.
pub(crate) fn cluster() -> Vec<Node> {
    let nodes = Node::cluster_with(3, &["--threads", "2", "--io-threads", "2"]);
    for node in &nodes {
        until("collections are enabled", || (Client::at(&node.main, "all").ask("LLEN k") == ":0").then_some(()));
    }
    nodes
}

/// Returns a client once it is blocked in `command`. The reply before the command must arrive meanwhile.
pub(crate) fn block(node: &Node, level: &str, command: &str) -> Client {
    let (mut client, mut observer) = (Client::at(&node.main, level), connect(node));
    client.send(&["CLIENT ID", command]);
    let list = format!("CLIENT LIST ID {}", &client.reply()[1..]);
    until(command, || observer.ask(&list).contains("flags=b").then_some(()));
    client
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn every_command_wakes_through_any_node() {
    let nodes = cluster();
    for (n, level) in ["one", "quorum", "all"].into_iter().enumerate() {
        let mut writer = Client::at(&nodes[(n + 1) % 3].main, level);
        writer.pipeline(&["DEL s", "XADD s 1 old 0", "XGROUP CREATE s g $", "XGROUP CREATE t g $ MKSTREAM"]);
        for (command, write, reply) in [
            ("BLPOP a b 0", "RPUSH b x", "[b x]"),
            ("BRPOP {a}1 {a}2 0", "RPUSH {a}2 x", "[{a}2 x]"),
            ("BLMOVE a {a}out LEFT LEFT 0", "RPUSH a x", "x"),
            ("BRPOPLPUSH a {a}end 0", "LMOVE {a}out a LEFT LEFT", "x"),
            ("BLMPOP 0 2 a b RIGHT COUNT 5", "RPUSH b x y", "[b [y x]]"),
            ("BZPOPMIN a b 0", "ZADD a 1 x", "[a x 1]"),
            ("BZPOPMAX a 0", "ZADD a 1 x", "[a x 1]"),
            ("BZMPOP 0 2 a b MIN", "ZADD b 1 x", "[b [[x 1]]]"),
            ("XREADGROUP GROUP g c BLOCK 0 STREAMS t s > >", "XADD s 2 f v", "[[s [[2-0 [f v]]]]]"),
            ("XREAD BLOCK 0 STREAMS a s $ $", "XADD s 3 f v", "[[s [[3-0 [f v]]]]]"),
            ("XREADGROUP GROUP g c BLOCK 0 STREAMS t >", "DEL t", "-NOGROUP"),
        ] {
            let mut client = block(&nodes[n], level, command);
            writer.ask(write);
            let found = client.reply();
            assert!(found.starts_with(reply), "{command} at {level}: {found}");
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn arrival_order_survives_a_change_of_coordinator() {
    let mut nodes = cluster();
    // Enough keys that the stopped node almost certainly coordinates one.
    let wait = |key| [0, 1, 0].map(|n| block(&nodes[n], "quorum", &format!("BLPOP q{key} 0")));
    let queues: Vec<_> = (0..16).map(wait).collect();
    nodes.pop();
    let mut writer = Client::at(&nodes[1].main, "quorum");
    for (key, clients) in queues.into_iter().enumerate() {
        until("a coordinator answers", || (writer.ask(&format!("LLEN q{key}")) == ":0").then_some(()));
        assert_eq!(writer.ask(&format!("RPUSH q{key} 0 1 2")), ":3");
        for (n, mut client) in clients.into_iter().enumerate() {
            assert_eq!(client.reply(), format!("[q{key} {n}]"));
        }
    }
}

#[test]
fn departed_and_later_clients_take_nothing() {
    let node = Node::start(&["0"]);
    let mut writer = connect(&node);
    let [gone, mut first, mut second] = [(); 3].map(|()| block(&node, "one", "BLPOP q 0"));
    drop(gone);
    until("the disconnect", || writer.ask("INFO clients").contains("blocked_clients:2").then_some(()));
    first.send(&["PING"]);
    assert_eq!(writer.pipeline(&["RPUSH q a b", "BLPOP q 0.01"]), [":2", "*-1"]);
    assert_eq!([first.reply(), first.reply(), second.reply()], ["[q a]", "+PONG", "[q b]"]);
    assert_eq!(writer.pipeline(&["MULTI", "BLPOP q r 0", "EXEC"])[2], "[*-1]");
}

#[test]
fn waits_end_on_unblock_kill_and_shutdown() {
    let mut node = Node::start(&["0"]);
    let mut admin = connect(&node);
    for (command, reply) in [
        ("CLIENT UNBLOCK #", "*-1"),
        ("CLIENT UNBLOCK # ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK"),
        ("CLIENT KILL ID #", ""),
    ] {
        let mut client = block(&node, "one", "BLPOP q 0");
        let list = admin.ask("CLIENT LIST");
        let id = list.lines().find(|line| line.contains("flags=b")).and_then(|line| line.split(['=', ' ']).nth(1));
        assert_eq!(admin.ask(&command.replace('#', id.expect("a blocked client"))), ":1");
        assert_eq!(client.reply(), reply);
    }
    let mut client = block(&node, "one", "BLPOP q 0");
    node.signal("TERM");
    assert_eq!(client.reply(), "");
    assert_eq!(node.wait().0, Some(0));
}

#[test]
fn a_pop_does_not_queue_for_a_key_that_it_would_not_use() {
    let node = Node::start(&["0"]);
    let mut earlier = block(&node, "one", "BRPOP {q}low 0");
    let replies = connect(&node).pipeline(&["RPUSH {q}high h", "RPUSH {q}low l", "BRPOP {q}high {q}low 0.001"]);
    assert_eq!([&replies[2], &earlier.reply()], ["[{q}high h]", "[{q}low l]"]);
}

#[test]
fn many_workers_are_served_in_order() {
    let node = Node::start(&["0", "--io-threads", "2"]);
    let mut workers: Vec<_> = (0..50).map(|_| block(&node, "one", "BLPOP a b 0")).collect();
    let mut writer = connect(&node);
    workers.drain(..20);
    until("the disconnects", || writer.ask("INFO clients").contains("blocked_clients:30").then_some(()));
    let jobs: String = (0..32).map(|n| format!(" {n}")).collect();
    assert_eq!(writer.ask(&format!("RPUSH b{jobs}")), ":32");
    for (n, worker) in workers.iter_mut().enumerate() {
        assert_eq!(worker.reply(), format!("[b {n}]"));
    }
    assert_eq!(writer.ask("BLPOP a b 0"), "[b 30]");
}
