//! Renders a node's report in the Prometheus text format, version 0.0.4.
//!
//! Actors own their counters, so each scrape builds a registry of constant values from one report.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

use crate::actors::connection::handles::Handles;
use crate::actors::control::health::HealthReport;
use crate::actors::control::report::Report;
use crate::actors::runtime::job_metrics::JobMetrics;
use crate::actors::runtime::latency::{BUCKETS, Histogram, Latencies};
use crate::actors::runtime::process;
use crate::actors::strong::LocalGroup;
use crate::base::counters::Counter;
use crate::base::error::Reason;
use crate::base::eviction::Eviction;
use crate::base::id::NodeId;
use crate::cluster::paths::Path;
use crate::cluster::raft::survey::Survey;
use crate::cluster::reach::path_and_rtt;
use crate::cluster::sync::Moving;
use crate::cluster::view::{Liveness, View};
use crate::disk::{Disk, Room};
use crate::jobs::backup::LastBackup;
use crate::storage::jobs::JobStats;

/// Maximum wait for the stores to count their jobs.
pub(super) const JOB_STATS_WAIT: Duration = Duration::from_secs(1);

/// Renders all metrics. The job counts are omitted if the stores did not report them.
pub(super) fn render(
    report: &Report,
    handles: &Handles,
    health_report: &HealthReport,
    jobs: Option<JobStats>,
) -> String {
    let live = &handles.live;
    let mut page = Page(Registry::with_prefix("trellis"));
    for counter in Counter::ALL {
        page.counter(counter.metric(), counter.help(), report.counters.count(*counter));
    }
    page.gauge("memory_max_bytes", "Memory limit, or 0 if there is none", live.memory_bytes_max());
    page.gauge("offloading_enabled", "1 if values move to disk at the memory limit", live.eviction() == Eviction::Disk);

    page.add_node(report);
    page.add_cluster(report);
    page.add_paths(&report.view);
    page.add_memory(handles);
    page.add_health(health_report);
    page.add_groups(&health_report.groups, &handles.identity.node);
    page.add_replicas(health_report, handles);
    page.add_disk(report, handles);
    page.add_deadlines(handles);
    page.add_jobs(&live.jobs, jobs);
    page.add_latencies(report.connections.latencies.clone());
    page.encode()
}

/// The metrics of one scrape. The registry adds a full stop to each help text and `_total` to each counter name.
struct Page(Registry);

impl Page {
    fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.0.register(name, help, ConstCounter::new(value));
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl TryInto<i64>) {
        self.0.register(name, help, ConstGauge::new(value.try_into().unwrap_or(i64::MAX)));
    }

    fn seconds(&mut self, name: &str, help: &str, ms: u64) {
        self.0.register(name, help, ConstGauge::new(ms as f64 / 1e3));
    }

    fn add_node(&mut self, report: &Report) {
        let Report { store, connections, .. } = report;
        self.gauge("up_ms", "Milliseconds since the node started", report.uptime_ms);
        self.gauge("keys", "Keys stored on this node", store.keys);
        self.gauge("keys_with_deadline", "Keys with an expiry time", store.with_deadline);
        self.gauge("tombstones", "Tombstones stored on this node", store.tombstones);
        self.gauge("memory_bytes", "Memory that counts towards the limit", store.memory_bytes);
        self.gauge("resident_bytes", "Resident memory of the process", process::usage().resident_bytes);
        self.gauge("subscriptions", "Pub/sub subscriptions on this node", report.hub.subscriptions);
        self.gauge("expiry_late_ms", "Longest delay in removing an expired key in the last tick", store.expiry_late_ms);
        self.gauge("clients", "Open client connections", connections.clients);
        self.gauge("inflight_ops", "Client operations in flight", connections.inflight_ops);
        self.gauge("client_bytes_in", "Bytes received from clients", connections.bytes_in);
        self.gauge("client_bytes_out", "Bytes sent to clients", connections.bytes_out);
    }

    fn add_memory(&mut self, handles: &Handles) {
        let chunks = handles.services().blobs.get().map_or(0, |blobs| blobs.chunks.memory_bytes());
        let memory = handles.live.memory.total();
        let policy = Family::<[(&str, &str); 1], Gauge>::default();
        policy.get_or_create(&[("policy", handles.live.effective_policy().name())]).set(1);
        self.0.register("eviction_policy", "1 for the policy in effect at the memory limit", policy);
        self.gauge("unevictable_bytes", "The part of memory_bytes that the policy cannot free", memory.unevictable);
        self.gauge("raft_log_bytes", "The part of memory_bytes in Raft logs", memory.raft_logs);
        self.gauge("blob_memory_bytes", "The part of memory_bytes in blob chunks", chunks);
        self.gauge("unread_reply_bytes", "Replies that clients have yet to read", handles.services().replies.bytes());
    }

    fn add_health(&mut self, HealthReport { health, chunks, .. }: &HealthReport) {
        self.gauge(
            "under_replicated_partitions",
            "Partitions missing a live, complete copy",
            health.under_replicated(),
        );
        self.gauge("safe_to_stop", "1 if this node can stop without data loss", health.not_safe_to_stop.is_none());
        self.gauge("blob_chunks_missing", "Blob chunks that this node has yet to copy", chunks.own.missing);
        self.gauge("blobs_lost", "Blobs with a chunk that no member has", chunks.lost().len());
    }

    fn add_cluster(&mut self, report: &Report) {
        let Report { replication, sync, view, .. } = report;
        self.gauge("outbox_bytes", "Bytes queued for other members", replication.outbox_bytes);
        self.gauge("hints_pending", "Hints waiting for handoff", replication.hints_pending);
        self.gauge("hints_bytes", "Memory used by hints", replication.hints_bytes);
        self.gauge("links", "Links to other members", replication.links.len());
        self.gauge("peer_calls", "Requests in flight to other members", replication.calls);
        self.gauge("partitions_syncing", "Owned partitions that are not yet complete", sync.syncing);
        self.gauge("ring_epoch", "Epoch of the ring", view.epoch);

        let moving = sync.moving.unwrap_or(Moving { left_ms: Some(0), ..Moving::default() });
        self.gauge("partitions_moving", "Partitions still to be received or released", moving.left);
        // A rebalance has no estimate until some data has moved.
        if let Some(ms) = moving.left_ms {
            self.seconds("rebalance_left_seconds", "Estimated time until rebalancing ends", ms);
        }

        let members = Family::<[(&str, &str); 1], Gauge>::default();
        for (state, liveness) in [("alive", Liveness::Alive), ("suspect", Liveness::Suspect), ("down", Liveness::Down)]
        {
            let count = view.peers().filter(|(_, peer)| peer.liveness == liveness).count();
            members.get_or_create(&[("state", state)]).set(count as i64);
        }
        self.0.register("members", "Cluster members by liveness", members);
    }

    fn add_paths(&mut self, view: &View) {
        let paths = Family::<[(&str, String); 2], Gauge>::default();
        let round_trips = Family::<[(&str, String); 1], Gauge<f64, AtomicU64>>::default();
        for (ix, peer) in view.peers() {
            let (path, rtt) = path_and_rtt(view, ix);
            let member = ("member", peer.member.id.to_string());
            paths.get_or_create(&[member.clone(), ("path", path.map_or("none", Path::name).to_owned())]).set(1);
            if let Some(rtt) = rtt {
                round_trips.get_or_create(&[member]).set(rtt.as_secs_f64());
            }
        }

        self.0.register("member_path", "1 for the path to each member: direct, reversed, relayed or none", paths);
        self.0.register("member_round_trip_seconds", "Round trip to each member", round_trips);
        let bound = view.round_trip_of(view.me).unwrap_or_default().bound();
        self.seconds(
            "max_round_trip_seconds",
            "The longest round trip that the node tolerates",
            bound.as_millis() as u64,
        );
        self.gauge(
            "relayed_connections",
            "Connections relayed for other members",
            view.paths.relayed.load(Ordering::Relaxed),
        );
    }

    fn add_groups(&mut self, groups: &[LocalGroup], me: &NodeId) {
        let mut add = |name: &str, help: &str, value: &dyn Fn(&Survey) -> Option<u64>| {
            let family = Family::<[(&str, String); 2], Gauge>::default();
            for (group, value) in groups.iter().filter_map(|group| Some((group, value(&group.survey)?))) {
                let labels = [("keyspace", group.keyspace.clone()), ("shard", group.id.shard.to_string())];
                family.get_or_create(&labels).set(value as i64);
            }
            self.0.register(name, help, family);
        };

        add("group_has_leader", "1 if the Raft group has a leader that can commit", &|survey| {
            Some(survey.can_commit().into())
        });
        add("group_is_leader", "1 if this node leads the Raft group", &|survey| {
            Some(survey.leader().is_some_and(|status| status.leader.as_ref() == Some(me)).into())
        });
        add("group_term", "Raft term of this replica", &|survey| Some(survey.replicas.get(me)?.term));
        add("group_commit_index", "Commit index of this replica", &|survey| {
            Some(survey.replicas.get(me)?.commit_index)
        });
        add("group_lag_entries", "Log entries that this replica lacks", &|survey| {
            survey.leader()?.members.iter().filter(|member| member.node == *me).map(|member| member.lag).max()?
        });
        add("group_disk_failed", "1 if a disk error has stopped this replica", &|survey| {
            Some(survey.errors.get(me).is_some_and(|error| error.reason == Reason::ReplicaDiskFailed).into())
        });
    }

    fn add_replicas(&mut self, health: &HealthReport, handles: &Handles) {
        let folders = handles.groups().map_or(0, |groups| groups.set_aside_folders().len());
        self.gauge("set_aside_folders", "Folders in set-aside/ of the data directory", folders);
        self.gauge("other_clusters", "Other clusters of the same name that were met", handles.other_clusters().len());
        self.gauge("replicas_differing", "This node's Raft groups whose replicas differ", health.replicas.differing);
        if let Some(shard) = health.main_shard(&handles.view.load()) {
            self.gauge("failures_tolerated", "Further voters that may fail in strong mode", shard.failures_tolerated());
        }
    }

    fn add_disk(&mut self, report: &Report, handles: &Handles) {
        let Some((disk, space)) = report.disk.as_ref().zip(handles.disk.as_ref().map(Disk::space)) else { return };
        self.gauge("disk_free_bytes", "Free space for the data directory", space.free_bytes());
        self.gauge("disk_reserve_bytes", "Free space that is kept for deletes", space.reserve_bytes(Room::Full));
        self.gauge("disk_low", "1 if there is too little space for blobs", space.room() >= Room::NoUploads);
        self.gauge("disk_bytes", "Size of the data directory", disk.bytes);
        self.gauge("disk_unsynced_bytes", "Bytes not yet synced to disk", disk.unsynced_bytes);
        self.seconds("disk_lag_seconds", "Age of the oldest unsynced write", disk.lag_ms);
        self.gauge("disk_failed", "1 if a full or failed disk is blocking writes", disk.error.is_some());
        self.counter("disk_syncs", "Syncs to disk", disk.syncs);
        self.counter("disk_errors", "Failed disk writes", disk.errors);
        // A counter's name must end in `_total`, so the names without it remain gauges.
        self.gauge("disk_syncs", "Deprecated: use trellis_disk_syncs_total", disk.syncs);
        self.gauge("disk_errors", "Deprecated: use trellis_disk_errors_total", disk.errors);
    }

    fn add_deadlines(&mut self, handles: &Handles) {
        if let Some(expiry_s) = handles.identity.tls.as_ref().and_then(|tls| tls.expiry_s()) {
            self.gauge(
                "certificate_expiry_timestamp_seconds",
                "When the node's certificate or its CA expires",
                expiry_s,
            );
        }
        let Some(backups) = &handles.live.backups else { return };
        let last = LastBackup::of(&handles.catalog().load());
        let now = handles.clock.wall_ms();
        let overdue_ms = now.saturating_sub(last.due(&backups.schedule, handles.clock.started_wall_ms(), now));
        let time_ms = last.time.unwrap_or(0);
        self.seconds("backup_last_success_timestamp_seconds", "When the last complete backup began, or 0", time_ms);
        self.seconds("backup_overdue_seconds", "How long a scheduled backup has been due", overdue_ms);
    }

    fn add_jobs(&mut self, metrics: &JobMetrics, stats: Option<JobStats>) {
        self.counter("jobs_delivered", "Successful delivery attempts", metrics.delivered.get());
        self.counter("job_attempts_failed", "Failed delivery attempts", metrics.failed.get());
        self.counter("jobs_exhausted", "Job occurrences whose last attempt failed", metrics.exhausted.get());
        self.0.register("job_lateness_seconds", "Delay of first attempts", metrics.lateness_seconds.clone());

        let Some(stats) = stats else { return };
        let jobs = Family::<[(&str, &str); 1], Gauge>::default();
        for (state, count) in ["scheduled", "running", "done", "dead"].into_iter().zip(stats.by_state) {
            jobs.get_or_create(&[("state", state)]).set(count as i64);
        }
        self.0.register("jobs", "Jobs that this node coordinates, by state", jobs);
        self.gauge("jobs_overdue", "Jobs that are due and have not started", stats.overdue);
        self.seconds("jobs_overdue_seconds", "How long the oldest overdue job has been due", stats.overdue_ms);
    }

    fn add_latencies(&mut self, latencies: Latencies) {
        self.0.register("command_duration_seconds", "Latency of client commands", CommandLatencies(latencies));
    }

    fn encode(&self) -> String {
        let mut text = String::new();
        prometheus_text::encode(&mut text, &self.0).expect("writing to a string cannot fail");
        // The encoder writes small bounds as `2e-06`. Prometheus 2 compares labels as text, so existing series and
        // queries depend on the spelling `0.000002`.
        for bound in (0..BUCKETS).map(upper_bound).take_while(|bound| *bound < 1e-4) {
            let scientific = format!("le=\"{bound:e}\"").replace("e-", "e-0");
            text = text.replace(&scientific, &format!("le=\"{bound}\""));
        }
        text
    }
}

/// Returns the upper bound of a latency bucket in seconds.
fn upper_bound(bucket: usize) -> f64 {
    Histogram::upper_us(bucket).map_or(f64::INFINITY, |us| us as f64 / 1e6)
}

/// One histogram per command.
#[derive(Debug)]
struct CommandLatencies(Latencies);

impl EncodeMetric for CommandLatencies {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for (command, histogram) in &self.0 {
            let buckets: Vec<_> = (0..BUCKETS).map(upper_bound).zip(histogram.buckets).collect();
            let labels = [("command", *command)];
            let sum = histogram.sum_us as f64 / 1e6;
            encoder.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum, histogram.count(), &buckets, None)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histogram_buckets_are_cumulative_with_decimal_bounds() {
        let mut all = Latencies::new();
        all.entry("get").or_default().record(Duration::from_micros(3), 4);
        all.entry("get").or_default().record(Duration::from_secs(20), 1);
        let mut page = Page(Registry::default());
        page.add_latencies(all);
        let out = page.encode();
        assert!(out.contains("_bucket{command=\"get\",le=\"0.000004\"} 4\n") && !out.contains("e-0"), "{out}");
        assert!(out.contains("le=\"+Inf\"} 5\n") && out.contains("_count{command=\"get\"} 5\n"), "{out}");
    }
}
