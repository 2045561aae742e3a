//! Formats the status, settings, ring and plans of a cluster. Missing fields appear as `-`.

use std::collections::BTreeMap;
use std::fmt::Write;

use jiff::Timestamp;
use serde_json::Value as Json;

use trellis::base::slot::PARTITIONS;

use crate::output::show::{group_member, lines, list, table, text};

/// Formats `/v1/status` and the cluster's key count.
pub(crate) fn status(page: &Json, keys: Option<i64>) -> String {
    let is_strong = page["mode"] == "strong";
    // In strong mode the ring holds none of the ordinary keys, so its counts appear only while it has work to do.
    let is_forming = is_strong && page["leader"].is_null();
    let has_work = |count: &Json| !is_forming && count.as_u64().is_some_and(|count| count > 0);
    let ring_count = |name: &str| (!is_strong || has_work(&page[name])).then(|| text(&page[name]));

    let mut out = String::new();
    let mut fact = |name: &str, value: String| {
        let _ = writeln!(out, "{name:<18}{value}");
    };

    fact("node", text(&page["node_id"]));
    fact("cluster", text(&page["cluster"]));
    fact("version", text(&page["version"]));
    let leader = page["leader"].as_str().map_or_else(String::new, |_| format!(", led by {}", text(&page["leader"])));
    fact("mode", format!("{}{leader}", text(&page["mode"])));
    let reason = page["not_ready"].as_str().map_or_else(String::new, |reason| format!(", {reason}"));
    fact("state", format!("{}{reason}", text(&page["state"])));

    for problem in list(&page["problems"]) {
        fact("problem", text(problem));
    }
    for warning in list(&page["warnings"]) {
        fact("warning", text(warning));
    }

    fact("up", page["uptime_ms"].as_u64().map_or("-".into(), uptime));
    if !is_strong {
        fact("ring epoch", text(&page["ring_epoch"]));
    }
    fact("keys", format!("{} in the cluster, {} here", text(&keys.into()), text(&page["keys"])));
    fact("memory", format!("{} bytes", text(&page["memory_bytes"])));
    if let Some(free) = page["disk"]["free_bytes"].as_u64() {
        fact("disk", format!("{free} bytes free, {} of them kept for deletes", text(&page["disk"]["reserve_bytes"])));
    }
    if let Some(time) = page["last_backup"]["time"].as_i64().and_then(|ms| Timestamp::from_second(ms / 1_000).ok()) {
        let [node, path] = ["node", "path"].map(|name| text(&page["last_backup"][name]));
        fact("last backup", format!("{time} on {node}: {path}"));
    }

    if let Some(hints) = ring_count("hints_pending") {
        fact("hints", format!("{hints} pending"));
    }
    if let Some(syncing) = ring_count("partitions_syncing") {
        fact("syncing", format!("{syncing} partitions"));
    }
    if !is_forming && let Some(left) = page["rebalance"]["partitions_left"].as_u64() {
        let moved = text(&page["rebalance"]["partitions_moved"]);
        let takes = page["rebalance"]["left_ms"].as_u64().map_or("not known yet".into(), uptime);
        fact("moving", format!("{left} partitions, {moved} have moved, time left {takes}"));
    }
    if let Some(lacking) = ring_count("under_replicated_partitions") {
        fact("under-replicated", format!("{lacking} partitions"));
    }

    match page["failures_tolerated"].as_u64() {
        None => {}
        Some(0) => fact("tolerates", "no failure".into()),
        Some(1) => fact("tolerates", "1 failure".into()),
        Some(failures) => fact("tolerates", format!("{failures} failures")),
    }
    fact(
        "safe to stop",
        match (page["safe_to_stop"].as_bool(), page["not_safe_to_stop"].as_str()) {
            (Some(true), _) => "yes".into(),
            (_, Some(reason)) => format!("no, {reason}"),
            _ => "-".into(),
        },
    );

    format!("{out}\n{}{}", members(page, is_strong), groups(page))
}

/// Formats the members in `/v1/status`, with their roles in strong mode, and otherwise their shares of the ring.
fn members(page: &Json, is_strong: bool) -> String {
    let of_mode: &[&str] = if is_strong { &["ROLE", "LAG"] } else { &["WEIGHT", "PARTITIONS", "OWNS"] };
    let header = [&["MEMBER", "ADDRESS", "ADMIN", "STATE", "ZONE"], of_mode, &["PATH", "RTT"]].concat();
    let mut table = table(&header, if is_strong { 6 } else { 5 });

    for member in list(&page["members"]) {
        let address = if member["outbound_only"] == true { "outbound-only".into() } else { text(&member["address"]) };
        let mut row = vec![text(&member["id"]), address, text(&member["admin"]), state(member), text(&member["zone"])];
        if is_strong {
            row.extend([text(&member["role"]), text(&member["lag"])]);
        } else {
            let partitions = &member["partitions"];
            let owns = partitions.as_u64().map_or("-".into(), |held| percent(held, u64::from(PARTITIONS)));
            row.extend([text(&member["weight"]), text(partitions), owns]);
        }
        row.extend([text(&member["path"]), member["rtt_ms"].as_f64().map_or("-".into(), |ms| format!("{ms:.1}ms"))]);
        table.add_row(row);
    }
    lines(&table)
}

/// Formats `/v1/settings`, or only one of its settings.
pub(crate) fn settings(page: &Json, only: Option<&str>) -> String {
    let mut table = table(&["MEMBER", "SETTING", "VALUE", "FROM"], 4);
    for member in list(&page["members"]) {
        let Some(settings) = member["settings"].as_object() else {
            table.add_row([text(&member["id"]), format!("({})", text(&member["error"]))]);
            continue;
        };
        for (name, setting) in settings.iter().filter(|(name, _)| only.is_none_or(|only| only == *name)) {
            let value = if setting["value"] == "" { "\"\"".into() } else { text(&setting["value"]) };
            table.add_row([text(&member["id"]), name.clone(), value, text(&setting["source"])]);
        }
    }
    lines(&table)
}

/// Formats a node's Raft groups, if there are any, after an empty line.
fn groups(page: &Json) -> String {
    let mut table = table(&["KEYSPACE", "SHARD", "LEADER", "TERM", "COMMITTED", "MEMBERS"], 6);
    for group in list(&page["groups"]) {
        let cells = ["keyspace", "shard", "leader", "term", "commit_index"].map(|name| text(&group[name]));
        let members: Vec<_> = list(&group["members"]).iter().map(group_member).collect();
        let members = if members.is_empty() { text(&group["error"]) } else { members.join(", ") };
        table.add_row(cells.into_iter().chain([members]));
    }
    if list(&page["groups"]).is_empty() { String::new() } else { format!("\n\n{}", lines(&table)) }
}

/// Formats `/v1/ring`: each member's share of all replicas, and how often it is the first replica.
pub(crate) fn shares(page: &Json) -> String {
    let mut held: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for run in list(&page["partitions"]) {
        let partitions = match (run["first"].as_u64(), run["last"].as_u64()) {
            (Some(first), Some(last)) => (last + 1).saturating_sub(first),
            _ => 0,
        };
        for (place, id) in list(&run["replicas"]).iter().enumerate() {
            let (copies, firsts) = held.entry(id.as_str().unwrap_or_default()).or_default();
            *copies += partitions;
            *firsts += if place == 0 { partitions } else { 0 };
        }
    }

    let all: u64 = held.values().map(|(copies, _)| copies).sum();
    let mut table = table(&["MEMBER", "ADDRESS", "STATE", "ZONE", "WEIGHT", "PARTITIONS", "FIRST FOR", "SHARE"], 4);
    for member in list(&page["members"]) {
        let (copies, firsts) = member["id"].as_str().and_then(|id| held.get(id)).copied().unwrap_or_default();
        table.add_row([
            text(&member["id"]),
            text(&member["address"]),
            state(member),
            text(&member["zone"]),
            text(&member["weight"]),
            copies.to_string(),
            firsts.to_string(),
            percent(copies, all),
        ]);
    }
    format!("ring epoch {}\n\n{}", text(&page["epoch"]), lines(&table))
}

/// Formats `/v1/ring/{key}`.
pub(crate) fn replicas(page: &Json) -> String {
    let mut copies = table(&["REPLICA", "COPY", "VERSION"], 3);
    let mut table = table(&["REPLICA", "ADDRESS", "STATE", "HOLDS"], 4);
    for replica in list(&page["replicas"]) {
        let holds = match replica["holds"].as_bool() {
            Some(true) => "complete",
            Some(false) => "syncing",
            None => "unknown",
        };
        table.add_row([text(&replica["id"]), text(&replica["address"]), text(&replica["state"]), holds.into()]);
        copies.add_row(["id", "copy", "version"].map(|field| text(&replica[field])));
    }

    let place = match page.get("group") {
        Some(group) => format!("shard {}, leader {}", text(&group["shard"]), text(&group["leader"])),
        None => format!("partition {}", text(&page["partition"])),
    };
    let copies = page["replicas"][0].get("copy").map(|_| format!("\n\n{}", lines(&copies))).unwrap_or_default();
    format!("slot {}, {place}\n\n{}{copies}", text(&page["slot"]), lines(&table))
}

/// Formats `/v1/plan`.
pub(crate) fn plan(page: &Json) -> String {
    let before = &page["copies_before"];
    let after = &page["copies_after"];
    let copies = if before == after { text(after) } else { format!("{} now, then {}", text(before), text(after)) };
    let moves = &page["moves"];
    let all =
        format!("{} partitions, {} keys, {}", text(&moves["partitions"]), text(&moves["keys"]), size(&moves["bytes"]));

    let head = ["MEMBER", "PARTITIONS", "THEN", "GETS", "KEYS", "BYTES", "GIVES", "KEYS", "BYTES"];
    let mut table = table(&head, 1);
    for member in list(&page["members"]) {
        let gets = &member["gets"];
        let gives = &member["gives"];
        table.add_row([
            text(&member["id"]),
            text(&member["partitions_before"]),
            text(&member["partitions_after"]),
            text(&gets["partitions"]),
            text(&gets["keys"]),
            size(&gets["bytes"]),
            text(&gives["partitions"]),
            text(&gives["keys"]),
            size(&gives["bytes"]),
        ]);
    }

    format!("copies {copies}\nmoves  {all}\n\n{}", lines(&table))
}

/// Returns a member's liveness, or `leaving` if it is alive and leaving.
fn state(member: &Json) -> String {
    if member["leaving"] == true && member["state"] == "alive" { "leaving".into() } else { text(&member["state"]) }
}

/// Formats a size in the largest binary unit that fits.
fn size(bytes: &Json) -> String {
    let Some(bytes) = bytes.as_u64() else { return "-".into() };
    let unit = (1..=4).rev().find(|unit| bytes >> (10 * unit) > 0);
    unit.map_or(format!("{bytes} B"), |unit| {
        format!("{:.1} {}", bytes as f64 / (1u64 << (10 * unit)) as f64, ["KiB", "MiB", "GiB", "TiB"][unit - 1])
    })
}

fn percent(part: u64, whole: u64) -> String {
    if whole == 0 { "-".into() } else { format!("{:.1}%", part as f64 * 100.0 / whole as f64) }
}

fn uptime(ms: u64) -> String {
    let seconds = ms / 1000;
    let days = seconds / 86_400;
    let hours = seconds / 3600 % 24;
    let minutes = seconds / 60 % 60;
    match (days, hours) {
        (0, 0) => format!("{minutes}m {}s", seconds % 60),
        (0, _) => format!("{hours}h {minutes}m"),
        _ => format!("{days}d {hours}h"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn shares_add_up_over_runs_of_partitions() {
        let member = |id: &str| json!({ "id": id, "address": "h:1", "state": "alive", "zone": null, "weight": 1 });
        let shown = shares(&json!({
            "epoch": 4,
            "members": [member("a"), member("b"), member("gateway")],
            "partitions": [
                { "first": 0, "last": 9, "replicas": ["a", "b"] },
                { "first": 10, "last": 39, "replicas": ["b"] },
            ],
        }));
        let rows: Vec<Vec<&str>> = shown.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(rows[0], ["ring", "epoch", "4"]);
        assert_eq!(rows[3], ["a", "h:1", "alive", "-", "1", "10", "10", "20.0%"]);
        assert_eq!(rows[4], ["b", "h:1", "alive", "-", "1", "40", "30", "80.0%"]);
        assert_eq!(rows[5], ["gateway", "h:1", "alive", "-", "1", "0", "0", "0.0%"]);
    }

    #[test]
    fn formats_empty_responses() {
        let words = |shown: String| shown.split_whitespace().collect::<Vec<_>>().join(" ");
        let shown = words(status(&json!({}), None));
        assert!(
            shown.starts_with(
                "node - cluster - version - mode - state - up - ring epoch - keys - in the cluster, - here"
            ),
            "{shown}"
        );
        assert!(shown.ends_with("MEMBER ADDRESS ADMIN STATE ZONE WEIGHT PARTITIONS OWNS PATH RTT"), "{shown}");
        let shown = words(shares(&json!([])));
        assert_eq!(shown, "ring epoch - MEMBER ADDRESS STATE ZONE WEIGHT PARTITIONS FIRST FOR SHARE");
        assert_eq!(words(replicas(&json!("x"))), "slot -, partition - REPLICA ADDRESS STATE HOLDS");
    }

    #[test]
    fn strong_status_needs_no_roles_and_shows_only_pending_ring_work() {
        let member = json!({ "id": "a", "address": "h:1", "state": "alive", "weight": 1, "partitions": 1024 });
        let page = json!({ "mode": "strong", "leader": "a", "hints_pending": 7, "partitions_syncing": 0, "members": [member] });
        let shown = status(&page, None).split_whitespace().collect::<Vec<_>>().join(" ");
        let end =
            "hints 7 pending safe to stop - MEMBER ADDRESS ADMIN STATE ZONE ROLE LAG PATH RTT a h:1 - alive - - - - -";
        assert!(shown.ends_with(end), "{shown}");
    }

    #[test]
    fn down_replica_shows_unknown() {
        let replica =
            |id: &str, state: &str, holds: Json| json!({ "id": id, "address": "h:1", "state": state, "holds": holds });
        let list =
            [replica("a", "alive", true.into()), replica("b", "alive", false.into()), replica("c", "down", Json::Null)];
        let shown = replicas(&json!({ "slot": 1, "partition": 0, "replicas": list }));
        let last: Vec<&str> = shown.lines().skip(3).filter_map(|line| line.split_whitespace().last()).collect();
        assert_eq!(last, ["complete", "syncing", "unknown"]);
    }

    #[test]
    fn plan_shows_transfers_per_member() {
        let load = |n: u64| json!({ "partitions": n, "keys": 10 * n, "bytes": 2048 * n });
        let member = |id: &str, gets: u64, gives: u64| json!({ "id": id, "partitions_before": 9, "partitions_after": 9 + gets - gives, "gets": load(gets), "gives": load(gives) });
        let shown = plan(&json!({
            "copies_before": 2, "copies_after": 3, "moves": load(3), "members": [member("a", 3, 0), member("b", 0, 3)],
        }));
        let rows: Vec<String> =
            shown.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(rows[..2], ["copies 2 now, then 3", "moves 3 partitions, 30 keys, 6.0 KiB"]);
        assert_eq!(rows[4..], ["a 9 12 3 30 6.0 KiB 0 0 0 B", "b 9 6 0 0 0 B 3 30 6.0 KiB"]);
        assert_eq!(
            [0, 1023, 1 << 20, (5 << 30) / 2].map(|n: u64| size(&n.into())),
            ["0 B", "1023 B", "1.0 MiB", "2.5 GiB"]
        );
    }

    #[test]
    fn uptimes_name_their_two_largest_units() {
        assert_eq!([59_999, 3_600_000, 90_000_000].map(uptime), ["0m 59s", "1h 0m", "1d 1h"]);
    }
}
