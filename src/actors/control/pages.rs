//! Renders admin pages as JSON, for both HTTP and the native protocol.

use serde_json::{Value, json};

pub use super::error::error;
use super::health::HealthReport;
use super::report::Report;
use super::versions::copy_on;
use super::{duplicates, groups, membership, other_clusters, overview, plan};
use crate::actors::connection::handles::Handles;
use crate::actors::runtime::task::join_all;
use crate::base::feature::{Feature, Features};
use crate::base::id::NodeId;
use crate::base::slot::{Partition, Slot};
use crate::base::system_key::is_system;
use crate::base::user::User;
use crate::cluster::leave::waits_for;
use crate::cluster::membership::MemberState;
use crate::cluster::paths::Path;
use crate::cluster::raft::survey::Survey;
use crate::cluster::reach;
use crate::cluster::view::{Liveness, Peer, PeerIx, View};
use crate::commands::equivalents;
use crate::disk::Room;
use crate::jobs::backup::LastBackup;
use crate::jobs::endpoint::split_request;

async fn page(handles: &Handles, path: &str) -> (u16, Value) {
    match path {
        "v1/status" => (200, status(handles, &handles.report().await).await),
        "v1/members" => (200, json!({ "members": members(&handles.view.load()) })),
        "v1/settings" => (200, overview::list_settings(handles).await),
        "v1/ring" => (200, ring(&handles.view.load())),
        "features" => (200, json!(*handles.view.load().features)),
        "health" => health(handles, &handles.report().await).await,
        "health/live" => live(&handles.report().await),
        other_clusters::SUMMARY_PAGE => Box::pin(other_clusters::summary_page(handles)).await,
        _ if let Some(rest) = path.strip_prefix("v1/plan") => plan::plan(handles, rest).await,
        _ if let Some(rest) = path.strip_prefix(duplicates::PROCESS_PAGE) => {
            Box::pin(duplicates::page(handles, rest)).await
        }
        _ => (404, error("not_found", "no such page")),
    }
}

async fn action(handles: &Handles, path: &str) -> (u16, Value) {
    match path {
        "v1/cluster/form" => Box::pin(other_clusters::form(handles)).await,
        "v1/cluster/restore" => {
            Box::pin(overview::set_restoring(handles, true)).await;
            other_clusters::note_restore(handles).await
        }
        "v1/cluster/restored" => {
            Box::pin(overview::set_restoring(handles, false)).await;
            (200, json!({}))
        }
        _ if let Some(rest) = path.strip_prefix(duplicates::YIELD_ACTION) => duplicates::yield_if_later(handles, rest),
        _ if let Some(name) = path.strip_prefix("v1/settings/").and_then(|rest| rest.strip_suffix("/reset")) => {
            Box::pin(overview::reset_setting(handles, name)).await
        }
        _ => membership::change(handles, path).await,
    }
}

/// `/health/ready`.
async fn health(handles: &Handles, report: &Report) -> (u16, Value) {
    let (not_ready, problems) = handles.check_readiness(report).await;
    let mut page = json!({ "ready": not_ready.is_none(), "state": report.state() });
    if !problems.is_empty() {
        page["problems"] = problems.into();
    }
    let Some(reason) = not_ready else { return (200, page) };
    page["reason"] = reason.into();
    (503, page)
}

/// `/health/live`.
fn live(report: &Report) -> (u16, Value) {
    match report.not_live() {
        None => (200, json!({ "live": true })),
        Some(reason) => (503, json!({ "live": false, "reason": reason })),
    }
}

/// `/v1/status`.
async fn status(handles: &Handles, report: &Report) -> Value {
    let last_round = report.sync.last_round_age_ms;
    let checked = handles.check_health(report).await;
    let HealthReport { health, groups: local, chunks, .. } = &checked;
    let main_shard = checked.main_shard(&report.view);

    // The roles are those that the last leader announced.
    let has_leader = main_shard.is_none_or(|survey| survey.leader().is_some());
    let mut members = members(&report.view);
    for member in members.iter_mut().filter(|member| member["role"].is_string()) {
        if !has_leader && member["role"] == "leader" {
            member["role"] = "voter".into();
        }
        let replicas = main_shard.and_then(Survey::leader).into_iter().flat_map(|leader| &leader.members);
        member["lag"] = json!(replicas.filter(|it| member["id"] == it.node.as_str()).filter_map(|it| it.lag).min());
    }

    let rebalance = report.sync.moving.map(|moving| {
        json!({
            "partitions_left": moving.left,
            "partitions_moved": moving.moved,
            "elapsed_ms": moving.elapsed_ms,
            "left_ms": moving.left_ms,
        })
    });

    let warnings = [reach::warnings(&report.view), Box::pin(overview::overridden_limits(handles)).await].concat();
    let problems = [health.problems.clone(), Vec::from_iter(Box::pin(overview::missing_mode(handles)).await)].concat();
    let stored = handles.blobs().state.chunks.len();
    let lost = chunks.lost();

    json!({
        "node_id": handles.identity.node.as_str(),
        "cluster": handles.identity.cluster.as_str(),
        "version": env!("CARGO_PKG_VERSION"),
        "mode": report.view.expected_mode(handles.live.mode),
        "leader": report.view.roles().filter(|_| has_leader).map(|roles| roles.leader.as_str()),
        "failures_tolerated": main_shard.map(Survey::failures_tolerated),
        "features": features(&report.view),
        "catching_up": report.view.standby.current().is_some(),
        "uptime_ms": report.uptime_ms,
        "state": report.state(),
        "not_ready": health.not_ready,
        "problems": problems,
        "warnings": warnings,
        "ring_epoch": report.view.epoch,
        "members": members,
        "keys": report.store.keys,
        "memory_bytes": report.store.memory_bytes,
        "memory_max_bytes": handles.live.memory_bytes_max(),
        "eviction": handles.live.effective_policy().name(),
        "tombstones": report.store.tombstones,
        "hints_pending": report.replication.hints_pending,
        "partitions_syncing": report.sync.syncing,
        "under_replicated_partitions": health.under_replicated(),
        "rebalance": rebalance,
        "safe_to_stop": health.not_safe_to_stop.is_none(),
        "not_safe_to_stop": health.not_safe_to_stop,
        "silent": report.silent,
        "disk": disk(handles, report),
        "last_backup": last_backup(handles),
        "blobs": { "chunks": stored, "missing_chunks": chunks.own.missing, "lost": lost },
        "groups": local.iter().map(|group| groups::describe_local(group, &handles.identity.node)).collect::<Value>(),
        "anti_entropy": { "last_round_ms": last_round, "divergent_keys": report.sync.divergent_keys },
    })
}

fn last_backup(handles: &Handles) -> Option<Value> {
    let LastBackup { time, node, path, attempt_node, error, .. } = LastBackup::of(&handles.catalog().load());
    (time.is_some() || error.is_some())
        .then(|| json!({ "time": time, "node": node.unwrap_or(attempt_node), "path": path, "error": error }))
}

fn disk(handles: &Handles, report: &Report) -> Option<Value> {
    let disk = report.disk.as_ref()?;
    let space = handles.disk.as_ref()?.space();
    Some(json!({
        "fsync": disk.fsync,
        "on_disk": disk.on_disk,
        "unsynced_bytes": disk.unsynced_bytes,
        "lag_ms": disk.lag_ms,
        "bytes": disk.bytes,
        "free_bytes": Some(space.free_bytes()).filter(|bytes| *bytes < u64::MAX),
        "reserve_bytes": space.reserve_bytes(Room::Full),
        "full": space.room() >= Room::Full,
        "error": disk.error,
    }))
}

/// Whether each feature of this release is enabled, and the reason if it is not.
fn features(view: &View) -> Value {
    let required = Features::REQUIRED_NAMES.into_iter().map(|name| (name, None));
    let optional = Feature::ALL.iter().map(|(feature, name)| (*name, view.require(*feature).err()));
    let state = |reason: Option<String>| json!({ "enabled": reason.is_none(), "reason": reason });
    required.chain(optional).map(|(name, error)| (name, state(error.map(|error| error.to_string())))).collect()
}

fn members(view: &View) -> Vec<Value> {
    view.peers().map(|(ix, peer)| member(view, ix, peer)).collect()
}

fn member(view: &View, ix: PeerIx, peer: &Peer) -> Value {
    let waits_for =
        waits_for(view, ix).into_iter().map(|(id, partitions)| json!({ "id": id.as_str(), "partitions": partitions }));
    let (path, rtt) = reach::path_and_rtt(view, ix);
    let relay = if let Some(Path::Relayed(relay)) = path { view.member_at(relay) } else { None };

    let mut member = json!({
        "id": peer.member.id.as_str(),
        "address": peer.member.address,
        "admin": peer.member.admin,
        "outbound_only": peer.member.is_outbound_only(),
        "path": path.map(Path::name),
        "relay": relay.map(NodeId::as_str),
        "rtt_ms": rtt.map(|rtt| rtt.as_micros() as f64 / 1_000.0),
        "state": state(peer),
        "leaving": peer.member.state == MemberState::Leaving,
        "zone": peer.member.zone,
        "weight": peer.member.weight,
        "partitions": peer.partitions,
        "holds": peer.member.held_now().count(),
        "waits_for": waits_for.collect::<Vec<_>>(),
    });

    if let Some(role) = view.role_of(&peer.member) {
        member["role"] = role.into();
    }
    member
}

fn state(peer: &Peer) -> &'static str {
    match peer.liveness {
        _ if peer.member.is_tombstone() => "left",
        Liveness::Alive => "alive",
        Liveness::Suspect => "suspect",
        Liveness::Down => "down",
    }
}

/// `/v1/ring`: runs of partitions with the same replicas.
fn ring(view: &View) -> Value {
    let name = |ix| view.peer(ix).map_or("?", |peer| peer.member.id.as_str());
    let mut runs: Vec<(u16, u16, Vec<&str>)> = Vec::new();
    for partition in Partition::all() {
        let replicas: Vec<&str> = view.route(partition).owners.iter().map(|ix| name(*ix)).collect();
        match runs.last_mut() {
            Some((_, last, same)) if *same == replicas => *last = partition.0,
            _ => runs.push((partition.0, partition.0, replicas)),
        }
    }
    let runs: Vec<Value> = runs
        .iter()
        .map(|(first, last, replicas)| json!({ "first": first, "last": last, "replicas": replicas }))
        .collect();
    json!({ "epoch": view.epoch, "partitions": runs, "members": members(view) })
}

/// `/v1/ring/{key}`. `holds` is null for a replica that is not alive, because its last claim may be stale.
/// Versions are shown only to a user who may read the key.
async fn replicas_of(handles: &Handles, user: Option<&User>, key: &[u8]) -> Value {
    let view = handles.view.load_full();
    let slot = Slot::of(key);
    let may_read = !is_system(key) && user.is_none_or(|user| equivalents::resource(user, key, "GET").is_ok());

    let replica = async |(ix, holds): (PeerIx, bool)| {
        let peer = view.peer(ix)?;
        let (copy, version) = if may_read { copy_on(handles, &view, ix, key).await } else { ("forbidden", None) };
        Some(json!({
            "id": peer.member.id.as_str(),
            "address": peer.member.address,
            "state": state(peer),
            "holds": (peer.liveness == Liveness::Alive).then_some(holds),
            "copy": copy,
            "version": version.map(|version| version.to_text()),
        }))
    };

    let mut page = json!({ "slot": slot.0, "partition": slot.partition().0 });
    let replicas: Vec<_> = if let Some((id, groups)) = view.keyspaces.group_of(key).zip(handles.groups()) {
        let survey = groups.survey(id).await;
        let mut members: Vec<_> = survey.status().iter().flat_map(|status| &status.members).collect();
        if let Some(at) = survey.leader().and_then(|it| members.iter().position(|member| member.replica == it.replica))
        {
            let leader = members.remove(at);
            members.insert(0, leader);
        }
        page["group"] = groups::describe(id, &survey);
        members.iter().filter_map(|member| Some((view.find(&member.node)?.0, member.is_voter))).collect()
    } else {
        let route = view.route(slot.partition());
        route.owners.iter().map(|ix| (*ix, route.holders.contains(ix))).collect()
    };

    page["replicas"] = join_all(replicas.into_iter().map(&replica)).await.into_iter().flatten().collect();
    page
}

impl Handles {
    /// Serves an admin page (a path) or action (`POST` and a path). Returns the HTTP status and JSON body.
    pub async fn admin(&self, request: &[u8]) -> (u16, String) {
        self.admin_as(None, request).await
    }

    /// Like [`Self::admin`], but omits what `user` may not see.
    pub(crate) async fn admin_as(&self, user: Option<&User>, request: &[u8]) -> (u16, String) {
        if let Some((method, target, body)) = split_request(request) {
            return Box::pin(self.serve_json(method, target, body)).await;
        }
        if let Some(key) = request.strip_prefix(b"v1/ring/") {
            return (200, replicas_of(self, user, key).await.to_string());
        }
        let (status, body) = match std::str::from_utf8(request) {
            Ok(text) => match text.strip_prefix("POST ") {
                Some(path) => action(self, path).await,
                None => page(self, text).await,
            },
            Err(_) => (404, error("not_found", "no such page")),
        };
        (status, body.to_string())
    }
}
