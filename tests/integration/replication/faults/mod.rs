//! Hanging disks, wrong clocks, and data loss while owners change.

mod data_loss;
mod embedded;

use trellis::actors::node::block_on;
use trellis::base::counters::Counter;
use trellis::base::op::{OpKind, OpRef};
use trellis::base::reply;
use trellis::base::slot::Partition;
use trellis::client::Level;
use trellis::protocol::native::{Forward, Message};

use self::embedded::{Embedded, await_replicated};
use crate::clients::rust::Wire;
use crate::running::{send_inline, until};

const HOUR_MS: i64 = 3_600_000;

/// Keys that `node` coordinates while it is healthy.
fn keys_of(node: &Embedded) -> impl Iterator<Item = String> {
    let view = node.handles().view.load_full();
    (0..).map(|n| format!("k{n}")).filter(move |key| view.route(Partition::of(key.as_bytes())).owners[0] == view.me)
}

/// Runs one command at a consistency level and returns the first line of its reply.
fn run(node: &Embedded, level: &str, command: &str) -> String {
    let replies = send_inline(&node.address, &format!("TRELLIS CONSISTENCY {level}\r\n{command}\r\n"), 2);
    replies.strip_prefix("+OK\r\n").expect("a valid level").trim_end().to_owned()
}

fn increment(key: &str, level: Level, begun_ms: u64, retry: bool) -> Forward<'_> {
    Forward {
        epoch: 0,
        timeout_ms: 5_000,
        level,
        wire: reply::Wire::Resp2,
        router: 7,
        together: false,
        retry,
        begun_ms,
        ops: vec![(1, OpRef { key: key.as_bytes(), act: OpKind::Incr { by: 1 }, value: b"" })],
    }
}

#[test]
fn a_retried_incr_counts_once_although_its_first_coordinator_was_two_seconds_behind() {
    let mut nodes = Embedded::cluster(2);
    let key = keys_of(&nodes[0]).next().expect("a key");
    let begun_ms = nodes[0].handles().clock.unix_ms() + 2_000;
    let attempt = |node: &Embedded, retry| {
        let forward = increment(&key, Level::Quorum, begun_ms, retry);
        let mut wire = Wire::to(&node.address);
        wire.send(&Message::Relay { id: 1, start_by: u64::MAX / 2, forward });
        wire.receive().expect("a reply");
    };
    attempt(&nodes[0], false);
    // After a restart the replicas have the value but not the request ID, as they do after repair.
    for node in &mut nodes {
        node.stop();
    }
    for node in &mut nodes {
        node.start(0);
    }
    await_replicated(&nodes);
    attempt(&nodes[1], true);
    assert_eq!(run(&nodes[1], "quorum", &format!("INCRBY {key} 0")), ":1");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_flush_survives_an_outage_after_which_the_first_node_has_an_old_clock() {
    let mut nodes = Embedded::cluster(3);
    assert_eq!(run(&nodes[0], "all", "SET flushed 1"), "+OK");
    nodes[0].stop();
    // The other two run for another hour.
    for node in &nodes[1..] {
        node.handles().clock.move_by(HOUR_MS);
    }
    until("the flush", || (run(&nodes[1], "quorum", "FLUSHALL") == "+OK").then_some(()));
    until("a later write", || (run(&nodes[1], "quorum", "SET later 1") == "+OK").then_some(()));
    for node in &mut nodes {
        node.stop();
    }
    nodes[0].start(0);
    for node in &mut nodes[1..] {
        node.start(HOUR_MS);
    }
    for (key, expected) in [("flushed", ":0"), ("later", ":1")] {
        let read = || Some(run(&nodes[0], "all", &format!("EXISTS {key}"))).filter(|reply| reply.starts_with(':'));
        assert_eq!(until("a read of all replicas", read), expected, "{key}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "a slow node may hand coordination to the other")]
fn wait_counts_a_replica_that_refused_a_write_only_after_repair() {
    let nodes = Embedded::cluster(2);
    let key = keys_of(&nodes[0]).next().expect("a key");
    // The replica refuses versions that are this far ahead of its clock.
    nodes[0].handles().clock.move_by(HOUR_MS);
    assert_eq!(run(&nodes[0], "one", &format!("SET {key} 1")), "+OK");
    assert_eq!(run(&nodes[0], "one", "WAIT 1 500"), ":0");
    nodes[1].handles().clock.move_by(HOUR_MS);
    until("the replica counts", || (run(&nodes[0], "one", "WAIT 1 500") == ":1").then_some(()));
    assert_eq!(nodes[1].status()["keys"], 1);
}

#[test]
fn wait_covers_a_write_that_another_replica_coordinated() {
    let nodes = Embedded::cluster(2);
    let (key, clock) = (keys_of(&nodes[0]).next().expect("a key"), nodes[1].handles().clock);
    // The usual coordinator refuses versions that are this far ahead of its clock.
    clock.move_by(HOUR_MS);
    until("the second replica coordinates a write", || {
        let (mut wire, forward) = (Wire::to(&nodes[1].address), increment(&key, Level::One, clock.unix_ms(), false));
        wire.send(&Message::Forward { id: 1, start_by: u64::MAX / 2, forward });
        wire.receive().expect("a reply");
        (nodes[1].status()["keys"] == 1).then_some(())
    });
    assert_eq!(run(&nodes[1], "one", "WAIT 1 500"), ":0");
    assert_eq!(nodes[0].status()["keys"], 0);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn requests_through_any_node_succeed_while_one_disk_hangs() {
    let nodes = Embedded::cluster(3);
    let mut keys = keys_of(&nodes[0]);
    let clients = [(0, "one"), (0, "quorum"), (1, "one"), (1, "quorum")];
    let clients = clients.map(|(n, level)| (&nodes[n], level, keys.next().expect("a key")));
    let increment_to = |count: u32| {
        std::thread::scope(|scope| {
            for (node, level, key) in &clients {
                scope.spawn(move || {
                    assert_eq!(run(node, level, &format!("INCR {key}")), format!(":{count}"), "{level}")
                });
            }
        });
    };
    let hang = nodes[0].hang_disk();
    // The first requests are in flight when the stall is detected.
    increment_to(1);
    increment_to(2);
    until("the disk counts as failed", || nodes[0].status()["disk"]["error"].is_string().then_some(()));
    increment_to(3);
    drop(hang);
    let coordinated = || block_on(nodes[0].handles().report()).counters.count(Counter::OpsLocal);
    let before = coordinated();
    until("the node coordinates again", || {
        run(&nodes[0], "one", &format!("EXISTS {}", clients[0].2));
        (coordinated() > before).then_some(())
    });
    increment_to(4);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn no_write_is_acknowledged_while_all_disks_hang() {
    for count in [1, 2] {
        let nodes = Embedded::cluster(count);
        assert_eq!(run(&nodes[0], "all", "SET old 1"), "+OK");
        let key = keys_of(&nodes[0]).next().expect("a key");
        let hangs: Vec<_> = nodes.iter().map(Embedded::hang_disk).collect();
        let reply = run(&nodes[0], "one", &format!("SET {key} 1"));
        assert!(reply.ends_with("applied: unknown"), "{reply}");
        assert_eq!(run(&nodes[0], "one", "EXISTS old"), ":1");
        drop(hangs);
        until("writes succeed again", || (run(&nodes[0], "all", "SET new 1") == "+OK").then_some(()));
    }
}
