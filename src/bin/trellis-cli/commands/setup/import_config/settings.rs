//! Converts the directives for replication, persistence and limits. An absent directive means Redis's default.

use std::path::Path;

use trellis::base::database::DATABASES;
use trellis::base::limits::VALUE_BYTES_MAX;
use trellis::base::notify::Classes;

use super::directives::Directives;
use super::plan::Plan;
use super::plan::Severity::{Notice, Serious};
use crate::failure::Failure;

const POLICIES: [&str; 10] = [
    "noeviction",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
    "allkeys-lrm",
    "volatile-lrm",
];
/// The default and the maximum of `script-time-limit`.
const SCRIPT_MS_DEFAULT: u32 = 10_000;
const SCRIPT_MS_MAX: u32 = 300_000;

/// Chooses the mode, and returns true if it is strong.
pub(super) fn mode(redis: &mut Directives, has_sentinel: bool, plan: &mut Plan) -> Result<bool, Failure> {
    const JOIN: &str = "This file starts a cluster of one node. Give each other node a copy with its own address and \
                        `seeds = [\"HOST:PORT\"]`, and the same password and cluster.key, if any";

    let primary = redis.take(&["replicaof", "slaveof"]).map(|primary| primary.words()).unwrap_or_default();
    let is_replica = !primary.is_empty() && primary != ["no", "one"];
    let replicas = redis.number(&["min-replicas-to-write", "min-slaves-to-write"], u32::MAX)?.unwrap_or(0);
    let is_sharded = redis.choice("cluster-enabled", &["no", "yes"])? == "yes";
    let is_strong = has_sentinel || is_replica || replicas > 0 && !is_sharded;

    if is_strong {
        plan.set("mode", "strong".into());
        let is_writable = redis.choice("slave-read-only", &["yes", "no"])? == "no";
        let is_read_only = redis.choice("replica-read-only", &["yes", "no"])? == "yes" && !is_writable;
        plan.set("replica-read-only", is_read_only.into());
    }

    if plan.is_for_cluster {
        if !is_strong && !is_sharded {
            plan.report(
                Notice,
                "mode",
                "Redis has no replica, so the default is lww. Queues and locks need --mode strong",
            );
        }
    } else if is_strong {
        if has_sentinel {
            let text = "set one, so that the replicas that Sentinel lists serve reads themselves";
            plan.report(Notice, "replica-port", text);
        }
        plan.report(Notice, "replication", &format!("the mode is strong, and every node accepts writes. {JOIN}"));
    } else if is_sharded {
        plan.report(Notice, "cluster-enabled", &format!("the mode is lww, which spreads keys over all nodes. {JOIN}"));
    } else {
        let text = "lww, which suits a cache. For queues and locks, add `mode = \"strong\"`, which needs a data-dir";
        plan.report(Notice, "mode", text);
    }

    if replicas > 0 {
        let text = if is_strong {
            "a write waits for a majority of the nodes, which is one node until others have joined"
        } else {
            "add `consistency = \"quorum\"`, so that a write waits for a majority of its replicas"
        };
        plan.report(if is_strong && replicas == 1 { Notice } else { Serious }, "min-replicas-to-write", text);
    }
    Ok(is_strong)
}

/// Redis's own `dir` is not reused, because the two servers must be able to run side by side.
pub(super) fn persistence(
    redis: &mut Directives,
    data_dir: Option<&Path>,
    is_strong: bool,
    plan: &mut Plan,
) -> Result<(), Failure> {
    // Redis has save points by default. `save ""` removes all earlier ones.
    let mut has_save_points = true;
    for save in redis.take_all(&["save"]) {
        let words = save.words();
        if words.len() % 2 == 1 || words.iter().any(|word| word.parse::<u64>().is_err()) {
            return Err(save.invalid("expected pairs of seconds and changes, or \"\""));
        }
        has_save_points = !words.is_empty();
    }

    let has_log = redis.choice("appendonly", &["no", "yes"])? == "yes";
    let fsync = redis.choice("appendfsync", &["everysec", "always", "no"])?;
    redis.take(&["dir"]);
    if !(has_save_points || has_log || is_strong || data_dir.is_some()) {
        if plan.has_users() {
            plan.report(Notice, "users", "without a data-dir, import them again whenever all nodes have stopped");
        }
        return Ok(());
    }

    plan.set_path("data-dir", data_dir.unwrap_or(&plan.dir.join("data")))?;
    let fsync = match fsync {
        _ if !has_log => "everysec",
        "no" => "os",
        same => same,
    };
    plan.set("fsync", fsync.into());

    let text = if has_save_points || has_log {
        "the node logs every write to its data-dir, which starts empty. `trellis-cli migrate` copies the keys"
    } else {
        "Redis keeps nothing on disk, but this node logs every write to its data-dir"
    };
    plan.report(Notice, "persistence", text);
    Ok(())
}

pub(super) fn limits(redis: &mut Directives, plan: &mut Plan) -> Result<(), Failure> {
    if let Some(bytes) = redis.size("maxmemory")?.filter(|bytes| *bytes > 0) {
        plan.set("max-memory", size(bytes).into());
    }

    // Always written, because the default of mode lww evicts and that of Redis does not.
    let policy = redis.choice("maxmemory-policy", &POLICIES)?;
    plan.set("eviction", policy.replace("lrm", "lru").into());
    if policy.ends_with("lrm") {
        plan.report(Notice, "maxmemory-policy", "the node evicts the keys least recently used, not modified");
    }

    if let Some(bytes) = redis.size("proto-max-bulk-len")? {
        let max = VALUE_BYTES_MAX as u64;
        plan.set("max-value-size", size(bytes.min(max)).into());
        if bytes > max {
            plan.report(Notice, "proto-max-bulk-len", &format!("a value may have at most {}", size(max)));
        }
    }

    if let Some(clients) = redis.number(&["maxclients"], u32::MAX)? {
        plan.set("max-connections", clients.into());
    }
    // Redis counts its main thread.
    if let Some(threads @ 2..) = redis.number(&["io-threads"], 128)? {
        plan.set("io-threads", (threads - 1).into());
    }
    if let Some(seconds @ 1..) = redis.number(&["timeout"], u32::MAX)? {
        plan.set("client-timeout", format!("{seconds}s").into());
    }

    if redis.number(&["databases"], u32::MAX)?.is_some_and(|count| count > DATABASES.into()) {
        plan.report(Notice, "databases", &format!("there are only {DATABASES}"));
    }

    match redis.number(&["busy-reply-threshold", "lua-time-limit"], u32::MAX)? {
        Some(ms) if ms == 0 || ms > SCRIPT_MS_DEFAULT => {
            let ms = if ms == 0 { SCRIPT_MS_MAX } else { ms.min(SCRIPT_MS_MAX) };
            plan.set("script-time-limit", format!("{ms}ms").into());
            plan.report(Notice, "busy-reply-threshold", &format!("a script is stopped and undone after {ms} ms"));
        }
        _ => {}
    }
    Ok(())
}

pub(super) fn others(redis: &mut Directives, plan: &mut Plan) -> Result<(), Failure> {
    if let Some(events) = redis.take_nonempty(&["notify-keyspace-events"])? {
        let is_known = |letter: &char| Classes::parse(letter.to_string().as_bytes()).is_some();
        let (known, unknown): (String, String) = events.text()?.chars().partition(is_known);
        plan.set("notify-keyspace-events", known.into());
        if !unknown.is_empty() {
            plan.report_at(Notice, &events, &format!("there are no events of the classes {unknown}"));
        }
    }

    if let Some(zone) = redis.take_nonempty(&["availability-zone"])? {
        plan.set("zone", zone.text()?.into());
    }
    if redis.choice("log-format", &["legacy", "logfmt", "json"])? == "json" {
        plan.set("log-format", "json".into());
    }
    Ok(())
}

/// Formats a size exactly, with the largest unit that divides it.
fn size(bytes: u64) -> String {
    let unit = [("gb", 1 << 30), ("mb", 1 << 20), ("kb", 1 << 10)].into_iter().find(|(_, n)| bytes.is_multiple_of(*n));
    unit.map_or_else(|| bytes.to_string(), |(name, factor)| format!("{}{name}", bytes / factor))
}
