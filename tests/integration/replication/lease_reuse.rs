//! Counters at `quorum` whose coordinator skips the quorum read.

use crate::running::{Node, command, parse_metrics, until};

fn cluster() -> Vec<Node> {
    Node::cluster_with(3, &["--threads", "1", "--consistency", "quorum", "--failure-timeout", "5000"])
}

fn has_reused(node: &Node) -> bool {
    parse_metrics(&node.http("GET", "/metrics").1)["trellis_leases_reused_total"] > 0.0
}

/// Increments `n` through every node until a lease is reused. Returns the value and the coordinator.
fn count_until_reuse(nodes: &[Node]) -> (u64, usize) {
    let mut count = 0;
    until("a lease is reused", || {
        for node in nodes.iter().cycle().take(12) {
            count += 1;
            assert_eq!(command(node, "INCR n"), format!(":{count}"));
        }
        Some((count, nodes.iter().position(has_reused)?))
    })
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn increments_see_other_changes_to_the_key() {
    let nodes = cluster();
    count_until_reuse(&nodes);
    let not_integer = "-ERR value is not an integer or out of range";
    for (change, expected) in [("SET n 100", ":101"), ("DEL n", ":1"), ("FLUSHALL", ":1"), ("SET n x", not_integer)] {
        assert!(command(&nodes[0], "INCR n").starts_with(':'));
        assert!(!command(&nodes[1], change).starts_with('-'), "{change}");
        assert_eq!(command(&nodes[2], "INCR n"), expected, "after {change}");
    }
}

#[test]
fn increments_survive_the_coordinator() {
    let mut nodes = cluster();
    let (count, coordinator) = count_until_reuse(&nodes);
    let mut failed = nodes.remove(coordinator);
    failed.signal("KILL");
    failed.wait();
    let value = until("another node coordinates", || {
        Some(command(&nodes[0], "INCRBY n 0")).filter(|reply| reply.starts_with(':'))
    });
    assert_eq!(value, format!(":{count}"));
}
