//! Hinted handoff: coordinators record the writes that a paused member misses and deliver them when it resumes.

use crate::running::{Node, parse_metrics, send_inline, until};

const KEYS: usize = 300;

fn pending(nodes: &[Node]) -> u64 {
    nodes.iter().map(|node| node.json("/v1/status")["hints_pending"].as_u64().expect("a number")).sum()
}

fn count(nodes: &[Node], counter: &str) -> f64 {
    nodes.iter().map(|node| parse_metrics(&node.http("GET", "/metrics").1)[counter]).sum()
}

/// Writes every key a few times.
fn write(to: &Node) {
    let sets: String = (0..5).flat_map(|n| (0..KEYS).map(move |key| format!("SET k{key} v{n}\r\n"))).collect();
    assert_eq!(send_inline(&to.main, &sets, 5 * KEYS), "+OK\r\n".repeat(5 * KEYS));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn one_hint_per_key_is_stored_and_delivered() {
    let options = ["--threads", "2"];
    let mut nodes = Node::cluster_with(3, &options);
    let away = nodes.pop().expect("three nodes");
    away.signal("STOP");
    for node in &nodes {
        until("the failure is detected", || {
            let status = node.json("/v1/status");
            let members = status["members"].as_array()?;
            members.iter().any(|member| member["state"] == "down").then_some(())
        });
    }
    write(&nodes[0]);
    assert_eq!(pending(&nodes), KEYS as u64);
    let refused = send_inline(&nodes[0].main, "TRELLIS CONSISTENCY all\r\nSET k0 x\r\n", 2);
    assert!(refused.starts_with("+OK\r\n-NOQUORUM ") && refused.ends_with("applied: no\r\n"), "{refused}");
    assert_eq!(pending(&nodes), KEYS as u64, "it counts towards no level");

    away.signal("CONT");
    until("handoff completes", || (pending(&nodes) == 0).then_some(()));
    assert_eq!(count(&nodes, "trellis_hints_handed_over_total"), KEYS as f64);
    assert_eq!(count(&nodes, "trellis_hints_dropped_total"), 0.0);
    until("it has every key", || (away.json("/v1/status")["keys"] == KEYS).then_some(()));
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn member_catches_up_with_hints_disabled() {
    let options = ["--max-hints", "0"];
    let mut nodes = Node::cluster_with(2, &options);
    let away = nodes.pop().expect("two nodes");
    away.signal("STOP");
    until("the failure is detected", || {
        let status = nodes[0].json("/v1/status");
        let members = status["members"].as_array()?;
        members.iter().any(|member| member["state"] == "down").then_some(())
    });
    write(&nodes[0]);
    assert_eq!((pending(&nodes), count(&nodes, "trellis_hints_stored_total")), (0, 0.0));
    away.signal("CONT");
    until("it has every key", || (away.json("/v1/status")["keys"] == KEYS).then_some(()));
}
