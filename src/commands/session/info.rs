//! Renders `INFO`, with section selection as in Redis 7, and `MEMORY STATS`.

use std::fmt::Write as _;

use bytes::Bytes;

use super::REDIS_VERSION;
use super::role::Role;
use crate::base::database::KeyCount;
use crate::commands::introspect::MODULES;
use crate::commands::module::VERSION;
use crate::protocol::resp::value::Value;

/// The values reported by `INFO`, in Redis's units.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct InfoFacts {
    /// The Trellis version.
    pub trellis_version: String,
    /// This node's id.
    pub trellis_node_id: String,
    /// Live members as this node sees them.
    pub trellis_members_alive: u64,
    /// The epoch of the ring.
    pub trellis_ring_epoch: u64,
    /// Operating system and architecture.
    pub os: String,
    /// Process id.
    pub process_id: u32,
    /// Main port.
    pub tcp_port: u16,
    /// Wall clock, microseconds.
    pub server_time_us: u64,
    /// Uptime in seconds.
    pub uptime_s: u64,
    /// Path of the configuration file, if any.
    pub config_file: String,
    /// Client connections.
    pub connected_clients: u64,
    /// The connection limit.
    pub maxclients: u64,
    /// Bytes the store accounts for.
    pub used_memory: u64,
    /// Resident bytes of the process.
    pub used_memory_rss: u64,
    /// Peak resident bytes.
    pub used_memory_rss_peak: u64,
    /// System memory in bytes.
    pub total_system_memory: u64,
    /// The store's budget; 0 = none.
    pub maxmemory: u64,
    /// Redis's name of the policy in effect, which is `noeviction` without a limit.
    pub maxmemory_policy: &'static str,
    /// Connections accepted.
    pub total_connections_received: u64,
    /// Commands from clients.
    pub total_commands_processed: u64,
    /// Recent commands per second.
    pub instantaneous_ops_per_sec: u64,
    /// Bytes from clients.
    pub total_net_input_bytes: u64,
    /// Bytes to clients.
    pub total_net_output_bytes: u64,
    /// Connections refused.
    pub rejected_connections: u64,
    /// Keys removed on expiry.
    pub expired_keys: u64,
    /// Keys evicted at the memory limit.
    pub evicted_keys: u64,
    /// Reads that found a value.
    pub keyspace_hits: u64,
    /// Reads that found none.
    pub keyspace_misses: u64,
    /// Channels that clients of this node subscribed to.
    pub pubsub_channels: u64,
    /// Patterns that they subscribed to.
    pub pubsub_patterns: u64,
    /// Channels of `SSUBSCRIBE` that they subscribed to.
    pub pubsub_shard_channels: u64,
    /// Errors for unknown, malformed or connection-level commands. Store and router errors are counted separately.
    pub total_error_replies: u64,
    /// System CPU time in seconds.
    pub used_cpu_sys: f64,
    /// User CPU time in seconds.
    pub used_cpu_user: f64,
    /// Whether data is kept on disk.
    pub aof_enabled: bool,
    /// Whether the last disk write succeeded.
    pub aof_last_write_ok: bool,
    /// Keys this node holds.
    pub keys: u64,
    /// Keys with an expiry time.
    pub expires: u64,
}

/// The values that the released [`InfoFacts`] has no fields for.
#[derive(Default)]
pub(crate) struct Details {
    /// Changes when the node restarts.
    pub(crate) run_id: String,
    pub(crate) blocked_clients: usize,
    pub(crate) pubsub_clients: usize,
    pub(crate) tracking: TrackingSizes,
    /// The highest `used_memory`.
    pub(crate) peak_bytes: u64,
    /// The part of `used_memory` in tombstones and Raft logs.
    pub(crate) overhead_bytes: u64,
    /// The reply to `LASTSAVE`.
    pub(crate) last_save_s: u64,
    /// The size of the data directory, if there is one.
    pub(crate) disk_bytes: Option<u64>,
    pub(crate) input_bytes_per_s: u64,
    pub(crate) output_bytes_per_s: u64,
    pub(crate) output_limit_disconnections: u64,
    pub(crate) failed_logins: u64,
    pub(crate) role: Role,
    /// Replaces the totals of [`InfoFacts`], unless it is empty.
    pub(crate) databases: Vec<KeyCount>,
}

impl Details {
    fn dataset_bytes(&self, facts: &InfoFacts) -> u64 {
        facts.used_memory.saturating_sub(self.overhead_bytes)
    }
}

/// What a node tracks for client-side caching.
#[derive(Default)]
pub(crate) struct TrackingSizes {
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    /// Pairs of key and client.
    pub(crate) items: usize,
    pub(crate) prefixes: usize,
}

/// Appends one section.
type Section = fn(&InfoFacts, &Details, &mut String);

/// Sections in output order. All are included by default.
const SECTIONS: [(&str, Section); 10] = [
    ("server", server),
    ("clients", clients),
    ("memory", memory),
    ("persistence", persistence),
    ("stats", stats),
    ("replication", replication),
    ("cpu", cpu),
    ("modules", modules),
    ("cluster", cluster),
    ("keyspace", keyspace),
];

/// A choice of sections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sections {
    standard: [bool; SECTIONS.len()],
    /// `commandstats`, which the connection appends.
    pub(crate) commands: bool,
    /// `errorstats`, which the connection appends.
    pub(crate) errors: bool,
}

impl Sections {
    /// Selects sections by name, ignoring case and unknown names. `all` or `everything` selects all. An empty list or
    /// `default` omits `commandstats`.
    pub fn named(names: &[Bytes]) -> Self {
        let has = |wanted: &str| names.iter().any(|name| name.eq_ignore_ascii_case(wanted.as_bytes()));
        let all = has("all") || has("everything");
        let default = all || names.is_empty() || has("default");
        Self {
            standard: SECTIONS.map(|(section, _)| default || has(section)),
            commands: all || has("commandstats"),
            errors: default || has("errorstats"),
        }
    }

    /// Keeps only the standard sections with these names.
    pub(crate) fn among(mut self, names: &[&str]) -> Self {
        for (is_wanted, (name, _)) in self.standard.iter_mut().zip(SECTIONS) {
            *is_wanted &= names.contains(&name);
        }
        self
    }
}

/// Renders the sections, separated by empty lines.
pub fn render(facts: &InfoFacts, sections: Sections) -> String {
    render_all(facts, &Details::default(), sections)
}

/// Like [`render`], which reports zero for the `details`.
pub(crate) fn render_all(facts: &InfoFacts, details: &Details, sections: Sections) -> String {
    let mut out = String::new();
    for ((_, section), wanted) in SECTIONS.iter().zip(sections.standard) {
        if wanted {
            if !out.is_empty() {
                out.push_str("\r\n");
            }
            section(facts, details, &mut out);
        }
    }
    out
}

/// Writes `name:value` lines.
macro_rules! lines {
    ($out:ident, $title:literal, $($name:literal => $value:expr,)*) => {
        $out.push_str(concat!("# ", $title, "\r\n"));
        $(write!($out, concat!($name, ":{}\r\n"), $value).expect("writing to a String cannot fail");)*
    };
}

fn server(facts: &InfoFacts, details: &Details, out: &mut String) {
    lines!(out, "Server",
        "redis_version" => REDIS_VERSION,
        "redis_mode" => "standalone",
        "trellis_version" => facts.trellis_version,
        "trellis_node_id" => facts.trellis_node_id,
        "trellis_members_alive" => facts.trellis_members_alive,
        "trellis_ring_epoch" => facts.trellis_ring_epoch,
        "os" => facts.os,
        "arch_bits" => usize::BITS,
        "process_id" => facts.process_id,
        "run_id" => details.run_id,
        "tcp_port" => facts.tcp_port,
        "server_time_usec" => facts.server_time_us,
        "uptime_in_seconds" => facts.uptime_s,
        "uptime_in_days" => facts.uptime_s / 86_400,
        "config_file" => facts.config_file,
    );
}

fn clients(facts: &InfoFacts, details: &Details, out: &mut String) {
    lines!(out, "Clients",
        "connected_clients" => facts.connected_clients,
        "cluster_connections" => 0,
        "maxclients" => facts.maxclients,
        "blocked_clients" => details.blocked_clients,
        "tracking_clients" => details.tracking.clients,
        "pubsub_clients" => details.pubsub_clients,
    );
}

fn memory(facts: &InfoFacts, details: &Details, out: &mut String) {
    let used = facts.used_memory;
    let dataset = details.dataset_bytes(facts);
    lines!(out, "Memory",
        "used_memory" => facts.used_memory,
        "used_memory_human" => human(facts.used_memory),
        "used_memory_rss" => facts.used_memory_rss,
        "used_memory_rss_human" => human(facts.used_memory_rss),
        "used_memory_rss_peak" => facts.used_memory_rss_peak,
        "used_memory_rss_peak_human" => human(facts.used_memory_rss_peak),
        "used_memory_peak" => details.peak_bytes,
        "used_memory_peak_human" => human(details.peak_bytes),
        "used_memory_peak_perc" => format_args!("{:.2}%", 100.0 * ratio(used, details.peak_bytes)),
        "used_memory_overhead" => used - dataset,
        "used_memory_dataset" => dataset,
        "used_memory_dataset_perc" => format_args!("{:.2}%", 100.0 * ratio(dataset, used)),
        "total_system_memory" => facts.total_system_memory,
        "total_system_memory_human" => human(facts.total_system_memory),
        "maxmemory" => facts.maxmemory,
        "maxmemory_human" => human(facts.maxmemory),
        "maxmemory_policy" => facts.maxmemory_policy,
        "mem_fragmentation_ratio" => format_args!("{:.2}", ratio(facts.used_memory_rss, used)),
        "mem_fragmentation_bytes" => fragmentation_bytes(facts),
        "mem_allocator" => "mimalloc",
    );
}

fn persistence(facts: &InfoFacts, details: &Details, out: &mut String) {
    lines!(out, "Persistence",
        "loading" => 0,
        "async_loading" => 0,
        "rdb_changes_since_last_save" => 0,
        "rdb_bgsave_in_progress" => 0,
        "rdb_last_save_time" => details.last_save_s,
        "rdb_last_bgsave_status" => "ok",
        "aof_enabled" => u8::from(facts.aof_enabled),
        "aof_rewrite_in_progress" => 0,
        "aof_last_write_status" => if facts.aof_last_write_ok { "ok" } else { "err" },
    );
    if let Some(bytes) = details.disk_bytes {
        write!(out, "aof_current_size:{bytes}\r\n").expect("writing to a String cannot fail");
    }
}

fn stats(facts: &InfoFacts, details: &Details, out: &mut String) {
    lines!(out, "Stats",
        "total_connections_received" => facts.total_connections_received,
        "total_commands_processed" => facts.total_commands_processed,
        "instantaneous_ops_per_sec" => facts.instantaneous_ops_per_sec,
        "total_net_input_bytes" => facts.total_net_input_bytes,
        "total_net_output_bytes" => facts.total_net_output_bytes,
        "instantaneous_input_kbps" => format_args!("{:.2}", ratio(details.input_bytes_per_s, 1024)),
        "instantaneous_output_kbps" => format_args!("{:.2}", ratio(details.output_bytes_per_s, 1024)),
        "rejected_connections" => facts.rejected_connections,
        "expired_keys" => facts.expired_keys,
        "evicted_keys" => facts.evicted_keys,
        "keyspace_hits" => facts.keyspace_hits,
        "keyspace_misses" => facts.keyspace_misses,
        "pubsub_channels" => facts.pubsub_channels,
        "pubsub_patterns" => facts.pubsub_patterns,
        "pubsubshard_channels" => facts.pubsub_shard_channels,
        "tracking_total_keys" => details.tracking.keys,
        "tracking_total_items" => details.tracking.items,
        "tracking_total_prefixes" => details.tracking.prefixes,
        "total_error_replies" => facts.total_error_replies,
        "client_output_buffer_limit_disconnections" => details.output_limit_disconnections,
        "acl_access_denied_auth" => details.failed_logins,
    );
}

fn replication(_: &InfoFacts, details: &Details, out: &mut String) {
    lines!(out, "Replication",);
    out.push_str(&details.role.info_lines());
    out.push_str("master_failover_state:no-failover\r\nmaster_repl_offset:0\r\n");
    out.push_str("second_repl_offset:-1\r\nrepl_backlog_active:0\r\n");
}

fn cpu(facts: &InfoFacts, _: &Details, out: &mut String) {
    lines!(out, "CPU",
        "used_cpu_sys" => format_args!("{:.6}", facts.used_cpu_sys),
        "used_cpu_user" => format_args!("{:.6}", facts.used_cpu_user),
    );
}

/// Reports cluster mode as disabled although `CLUSTER` works, because Redis Cluster's restrictions do not apply
/// (docs/reference/COMPATIBILITY.md).
fn modules(_: &InfoFacts, _: &Details, out: &mut String) {
    lines!(out, "Modules",);
    for (name, _) in MODULES {
        *out += &format!("module:name={name},ver={VERSION},api=1,filters=0,usedby=[],using=[],options=[]\r\n");
    }
}

fn cluster(_: &InfoFacts, _: &Details, out: &mut String) {
    lines!(out, "Cluster", "cluster_enabled" => 0,);
}

fn keyspace(facts: &InfoFacts, details: &Details, out: &mut String) {
    lines!(out, "Keyspace",);
    if details.databases.is_empty() {
        database_line(
            0,
            KeyCount { keys: facts.keys as usize, expiring: facts.expires as usize, ..KeyCount::default() },
            out,
        );
    }
    for (database, count) in details.databases.iter().enumerate() {
        database_line(database, *count, out);
    }
}

/// The reply to `MEMORY STATS`, with those of Redis's fields that have a counterpart.
pub(crate) fn memory_stats(facts: &InfoFacts, details: &Details) -> Value {
    let int = |number: u64| Value::Int(i64::try_from(number).unwrap_or(i64::MAX));
    let used = facts.used_memory;
    let dataset = details.dataset_bytes(facts);
    let fields = [
        ("peak.allocated", int(details.peak_bytes)),
        ("total.allocated", int(used)),
        ("overhead.total", int(used - dataset)),
        ("keys.count", int(facts.keys)),
        ("keys.bytes-per-key", int(used.checked_div(facts.keys).unwrap_or(0))),
        ("dataset.bytes", int(dataset)),
        ("dataset.percentage", Value::Double(100.0 * ratio(dataset, used))),
        ("peak.percentage", Value::Double(100.0 * ratio(used, details.peak_bytes))),
        ("fragmentation", Value::Double(ratio(facts.used_memory_rss, used))),
        ("fragmentation.bytes", Value::Int(fragmentation_bytes(facts))),
    ];
    Value::Map(fields.into_iter().map(|(name, value)| (Value::bulk(name), value)).collect())
}

/// The reply to `MEMORY DOCTOR`.
pub(crate) fn memory_report(facts: &InfoFacts, details: &Details) -> String {
    /// Below this difference, the program and its buffers explain the resident size.
    const UNEXPLAINED_BYTES_MIN: u64 = 128 << 20;

    let used = facts.used_memory;
    let resident = facts.used_memory_rss;
    let mut report = format!("This node stores {} and has {} resident.\n", human(used), human(resident));

    let findings = [
        (
            resident > used + UNEXPLAINED_BYTES_MIN.max(used / 2),
            "The resident size is far above the data. MEMORY PURGE returns free pages to the system.\n",
        ),
        (
            facts.maxmemory > 0 && used > facts.maxmemory / 10 * 9 && facts.maxmemory_policy == "noeviction",
            "The data is near maxmemory, where writes are refused. Raise the limit or add a node.\n",
        ),
        (
            details.overhead_bytes > UNEXPLAINED_BYTES_MIN.max(used / 2),
            "Tombstones and Raft logs take most of the memory. Check that every member is up.\n",
        ),
    ];

    for (_, advice) in findings.iter().filter(|(applies, _)| *applies) {
        report += advice;
    }
    if findings.iter().all(|(applies, _)| !applies) {
        report += "No memory problems were found.\n";
    }
    report
}

fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

fn fragmentation_bytes(facts: &InfoFacts) -> i64 {
    facts.used_memory_rss.wrapping_sub(facts.used_memory).cast_signed()
}

/// An empty database is omitted, as in Redis.
fn database_line(database: usize, count: KeyCount, out: &mut String) {
    let KeyCount { keys, expiring, with_expiring_fields } = count;
    if keys > 0 {
        write!(out, "db{database}:keys={keys},expires={expiring},avg_ttl=0,subexpiry={with_expiring_fields}\r\n")
            .expect("writing to a String cannot fail");
    }
}

/// Bytes as Redis's `bytesToHuman` writes them.
fn human(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["K", "M", "G", "T", "P"];
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    let mut number = bytes as f64 / 1024.0;
    let mut unit = 0;
    while number >= 1024.0 && unit + 1 < UNITS.len() {
        number /= 1024.0;
        unit += 1;
    }
    format!("{number:.2}{}", UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn titles(names: &[&'static str]) -> Vec<String> {
        let names: Vec<Bytes> = names.iter().map(|name| Bytes::from(*name)).collect();
        let text = render(&InfoFacts::default(), Sections::named(&names));
        text.split("\r\n").filter_map(|line| line.strip_prefix("# ").map(str::to_owned)).collect()
    }

    #[test]
    fn sections_are_chosen_as_redis_chooses_them() {
        let all = [
            "Server",
            "Clients",
            "Memory",
            "Persistence",
            "Stats",
            "Replication",
            "CPU",
            "Modules",
            "Cluster",
            "Keyspace",
        ];
        for names in [&[][..], &["default"], &["ALL"], &["everything"], &["cpu", "all"], &["all", "nonsense"]] {
            assert_eq!(titles(names), all);
        }
        assert_eq!(titles(&["keyspace", "SERVER", "nonsense"]), ["Server", "Keyspace"]);
        assert_eq!(titles(&["nonsense"]), [""; 0]);
    }

    #[test]
    fn sections_are_parted_by_an_empty_line() {
        let facts = InfoFacts { keys: 3, expires: 1, ..InfoFacts::default() };
        let text = render(&facts, Sections::named(&["cluster".into(), "keyspace".into()]));
        assert_eq!(
            text,
            "# Cluster\r\ncluster_enabled:0\r\n\r\n# Keyspace\r\ndb0:keys=3,expires=1,avg_ttl=0,subexpiry=0\r\n"
        );
    }

    #[test]
    fn sizes_read_as_redis_writes_them() {
        for (bytes, text) in
            [(0, "0B"), (200, "200B"), (1_955_392, "1.86M"), (32_768, "32.00K"), (25_276_502_016, "23.54G")]
        {
            assert_eq!(human(bytes), text);
        }
    }
}
