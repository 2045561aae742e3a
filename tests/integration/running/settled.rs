//! Defines when a cluster has settled.

use serde_json::Value as Json;

use super::{Node, until};

/// Returns true if this `/v1/status` is that of a ready node that sees `members` live members, every partition fully
/// replicated and every feature enabled.
pub(crate) fn is_settled(status: &Json, members: usize) -> bool {
    let known = status["members"].as_array().expect("a list of members");
    let features = status["features"].as_object().expect("a map of features");

    known.iter().filter(|member| member["state"] == "alive").count() == members
        && status["state"] == "active"
        && status["not_ready"].is_null()
        && status["under_replicated_partitions"] == 0
        && features.values().all(|feature| feature["enabled"] == true)
}

/// Waits until the cluster that consists of `nodes` has settled.
#[track_caller]
pub(crate) fn await_settled<'a>(nodes: impl IntoIterator<Item = &'a Node>) {
    await_all("a settled cluster", &Vec::from_iter(nodes), is_settled);
}

/// Like [`await_settled`], and also waits for repair and hinted handoff, so that any one node may stop.
#[track_caller]
pub(crate) fn await_safe_to_stop<'a>(nodes: impl IntoIterator<Item = &'a Node>) {
    await_all("a settled cluster whose nodes are safe to stop", &Vec::from_iter(nodes), |status, members| {
        is_settled(status, members) && status["safe_to_stop"] == true
    });
}

#[track_caller]
fn await_all(what: &str, nodes: &[&Node], holds: fn(&Json, usize) -> bool) {
    until(what, || nodes.iter().all(|node| holds(&node.json("/v1/status"), nodes.len())).then_some(()));
}
