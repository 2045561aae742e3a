//! Collects node statistics and health from the actors on demand.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::OptionFuture;

use crate::actors::connection::handles::Handles;
use crate::actors::connection::redis::script_node::local_facts;
use crate::actors::connection::{self, ConnectionStats};
use crate::actors::pubsub::{self, BrokerStats};
use crate::actors::repair::{self, SyncStats};
use crate::actors::replication::{self, ReplicationStats};
use crate::actors::runtime::query::ask;
use crate::actors::store::{self, StoreStats};
use crate::actors::{gossip, ring, router};
use crate::base::counters::{Counter, Counters};
use crate::base::slot::Partition;
use crate::cluster::membership::MemberState;
use crate::cluster::safety::{Own, not_safe_to_stop};
use crate::cluster::view::View;
use crate::commands::session::info::InfoFacts;
use crate::disk::Status;

/// The statistics and health of a node.
#[derive(Debug, Clone)]
pub struct Report {
    /// The cluster view.
    pub view: Arc<View>,
    /// Counters summed over all actors.
    pub counters: Counters,
    /// Store totals.
    pub store: StoreStats,
    /// Replication totals.
    pub replication: ReplicationStats,
    /// Connection totals.
    pub connections: ConnectionStats,
    /// Repair progress.
    pub sync: SyncStats,
    /// Pub/sub statistics.
    pub hub: BrokerStats,
    /// Disk status, if persistence is enabled.
    pub disk: Option<Status>,
    /// Milliseconds since startup.
    pub uptime_ms: u64,
    /// The reason why the node is unexpectedly isolated, if it is.
    pub alone: Option<String>,
    /// The last unresolved refusal of a membership exchange.
    pub refused: Option<String>,
    /// Whether shutdown has begun.
    pub stopping: bool,
    /// Actor types that timed out or have stopped. The totals omit those actors.
    pub silent: Vec<&'static str>,
}

impl Report {
    async fn gather(handles: &Handles) -> Self {
        let local = &handles.local;
        let (stores, strong, replicas, replications, routers, connection_shards, ring, gossip, sync, broker) = tokio::join!(
            ask(&local.stores, || store::AskStats),
            OptionFuture::from(handles.groups().map(|groups| groups.store_stats())),
            handles.local_report(),
            ask(&local.replications, || replication::AskStats),
            ask(&handles.routers, || router::AskStats),
            ask(handles.connection_actors(), || connection::AskStats),
            ask(std::slice::from_ref(&handles.ring), || ring::AskStats),
            ask(std::slice::from_ref(&handles.gossip), || gossip::AskStats),
            ask(std::slice::from_ref(&handles.sync), || repair::AskStats),
            ask(std::slice::from_ref(&handles.hub), || pubsub::AskStats),
        );

        let complete = [
            ("store", stores.len() == local.stores.len()),
            ("replication", replications.len() == local.replications.len()),
            ("router", routers.len() == handles.routers.len()),
            ("connections", connection_shards.len() == handles.routers.len()),
            ("ring", !ring.is_empty()),
            ("gossip", !gossip.is_empty()),
            ("sync", !sync.is_empty()),
            ("hub", !broker.is_empty()),
        ];
        let silent = complete.iter().filter(|(_, complete)| !complete).map(|(name, _)| *name).collect();

        let mut counters = Counters::default();
        let mut store = add_stores(stores.into_iter().chain(strong), &mut counters);
        store.memory_bytes += handles.live.memory.total().outside_stores;
        let replication = add_replications(replications.into_iter(), &mut counters);
        let connections = add_connections(connection_shards.into_iter(), &mut counters);

        let refused = ring.first().and_then(|stats| stats.refused.clone());
        let others = routers.into_iter().map(|stats| stats.0).chain(ring.into_iter().map(|stats| stats.counters));
        let alone = gossip.first().and_then(|stats| stats.alone.clone());
        for own in others.chain(gossip.into_iter().map(|stats| stats.counters)) {
            counters.merge(&own);
        }

        let sync = sync.into_iter().next().unwrap_or_default();
        counters.merge(&sync.counters);
        let broker = broker.into_iter().next().unwrap_or_default();
        counters.merge(&broker.counters);
        counters.merge(&handles.services().blobs.get().map(|blobs| blobs.counters()).unwrap_or_default());
        counters.add(Counter::AcceptsFailed, handles.census.accepts_failed.load(Ordering::Relaxed));
        counters
            .add(Counter::LogLinesDropped, crate::actors::runtime::process::LOG_LINES_DROPPED.load(Ordering::Relaxed));

        let mut disk = handles.disk.as_ref().map(|disk| disk.status(handles.clock.unix_ms()));
        if let Some((status, groups)) = disk.as_mut().zip(handles.groups()) {
            groups.add_to_disk_status(status, replicas);
        }

        Self {
            view: handles.view.load_full(),
            counters,
            store,
            replication,
            connections,
            sync,
            hub: broker,
            disk,
            uptime_ms: u64::try_from(handles.clock.uptime().as_millis()).unwrap_or(u64::MAX),
            alone,
            refused,
            stopping: handles.services().drain.has_begun(),
            silent,
        }
    }

    /// Describes the unresponsive actors, or returns `None` if all answered.
    pub fn not_live(&self) -> Option<String> {
        (!self.silent.is_empty()).then(|| format!("no answer from: {}", self.silent.join(", ")))
    }

    /// `joining`, `active` or `leaving`.
    pub fn state(&self) -> &'static str {
        let me = self.view.peer(self.view.me).map(|peer| peer.member.state);
        match me {
            Some(MemberState::Leaving | MemberState::Left) => "leaving",
            _ if self.stopping => "leaving",
            Some(_) if self.sync.syncing == 0 => "active",
            _ => "joining",
        }
    }

    /// Why the node should get no traffic yet, or any more; `None` when it should.
    pub fn not_ready(&self) -> Option<String> {
        match self.state() {
            "active" => self.not_live().or_else(|| {
                // A gateway has no partitions to synchronise, so check that it can reach data.
                let is_cut_off = Partition::all().all(|partition| self.view.route(partition).serving.is_empty());
                is_cut_off.then(|| "no member that holds keys can be reached".into())
            }),
            "leaving" => Some("the node is stopping or leaving".into()),
            _ => self
                .not_live()
                .or_else(|| self.alone.clone())
                .or_else(|| self.refused.clone())
                .or_else(|| Some(format!("{} partitions are still being synchronised", self.sync.syncing))),
        }
    }

    /// Why stopping the node now might lose something; `None` if it would not.
    pub fn not_safe_to_stop(&self) -> Option<String> {
        let own = Own { uneven: self.sync.uneven, hints: self.replication.hints_due as u64 };
        self.not_live().or_else(|| self.alone.clone()).or_else(|| not_safe_to_stop(&self.view, own))
    }

    /// Returns the values for `INFO`.
    pub fn info(&self, handles: &Handles) -> InfoFacts {
        let live = &handles.live;
        let baseline = handles.live.baseline();
        let counters = self.counters.since(&baseline.counters);
        let count = |counter| counters.count(counter);

        InfoFacts {
            trellis_node_id: handles.identity.node.to_string(),
            tcp_port: handles.settings.port,
            uptime_s: self.uptime_ms / 1000,
            connected_clients: self.connections.clients as u64,
            maxclients: handles.settings.connections_max as u64,
            used_memory: self.store.memory_bytes as u64,
            total_connections_received: count(Counter::ConnectionsAccepted),
            total_commands_processed: count(Counter::Commands),
            instantaneous_ops_per_sec: handles.services().rates.get()[0],
            total_net_input_bytes: self.connections.bytes_in.saturating_sub(baseline.bytes_in),
            total_net_output_bytes: self.connections.bytes_out.saturating_sub(baseline.bytes_out),
            rejected_connections: count(Counter::ConnectionsRefused),
            expired_keys: count(Counter::Expired),
            evicted_keys: count(Counter::Evicted),
            keyspace_hits: count(Counter::Hits),
            keyspace_misses: count(Counter::Misses),
            pubsub_channels: self.hub.channels as u64,
            pubsub_patterns: self.hub.patterns as u64,
            pubsub_shard_channels: self.hub.shard_channels as u64,
            total_error_replies: count(Counter::CommandErrors),
            aof_enabled: self.disk.is_some(),
            aof_last_write_ok: self.disk.as_ref().is_none_or(|disk| disk.error.is_none()),
            keys: self.store.keys as u64,
            expires: self.store.with_deadline as u64,
            ..local_facts(handles.clock, &self.view, live)
        }
    }
}

fn add_stores(stats: impl Iterator<Item = StoreStats>, counters: &mut Counters) -> StoreStats {
    stats.fold(StoreStats::default(), |mut sum, stats| {
        counters.merge(&stats.counters);
        sum.keys += stats.keys;
        sum.with_deadline += stats.with_deadline;
        sum.tombstones += stats.tombstones;
        sum.memory_bytes += stats.memory_bytes;
        sum.expiry_late_ms = sum.expiry_late_ms.max(stats.expiry_late_ms);
        sum
    })
}

fn add_replications(stats: impl Iterator<Item = ReplicationStats>, counters: &mut Counters) -> ReplicationStats {
    stats.fold(ReplicationStats::default(), |mut sum, stats| {
        counters.merge(&stats.counters);
        sum.outbox_bytes += stats.outbox_bytes;
        sum.hints_pending += stats.hints_pending;
        sum.hints_due += stats.hints_due;
        sum.hints_bytes += stats.hints_bytes;
        sum.links.extend(stats.links);
        sum.calls += stats.calls;
        sum
    })
}

fn add_connections(stats: impl Iterator<Item = ConnectionStats>, counters: &mut Counters) -> ConnectionStats {
    stats.fold(ConnectionStats::default(), |mut sum, stats| {
        counters.merge(&stats.counters);
        for (command, histogram) in &stats.latencies {
            sum.latencies.entry(command).or_default().merge(histogram);
        }
        sum.clients += stats.clients;
        sum.inflight_ops += stats.inflight_ops;
        sum.bytes_in += stats.bytes_in;
        sum.bytes_out += stats.bytes_out;
        sum
    })
}

impl Handles {
    /// Collects statistics from all actors, waiting about a second at most.
    pub async fn report(&self) -> Report {
        Report::gather(self).await
    }
}
