//! Strong mode: forms the main shard of a new cluster, announces its roles, and checks a conversion. See ADR 0044.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::change;
use super::members::{self, ask, exchange};
use super::requests::{Capacity, Request, change_rules};
use crate::actors::connection::handles::Handles;
use crate::actors::control::error::{Error, Result};
use crate::actors::control::fields::{Fields, parse_body};
use crate::actors::control::input::refuse_unknown;
use crate::actors::runtime::task::{spawn, try_join_all};
use crate::base::error::STOPPING;
use crate::base::feature::Feature;
use crate::base::slot::PARTITIONS;
use crate::cluster::rules::FORMING;
use crate::protocol::keyspace::{Keyspace, Mode};

/// The intervals at which a node checks the rules before and after the cluster has formed.
const FORMING_POLL_INTERVAL: Duration = Duration::from_millis(10);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A replica's files may reach this multiple of its data: two snapshots and the log between them.
const DISK_FACTOR: u64 = 3;

/// Runs for as long as the node does.
pub(crate) async fn follow_mode(handles: Handles) {
    let mut reported = None;
    let form_and_compare = async {
        loop {
            let view = handles.view.load_full();
            if view.rules.is_forming() {
                form(&handles).await;
            } else if let Some(problem) = mode_problem(&handles).filter(|it| reported.as_ref() != Some(it)) {
                tracing::warn!("{}", reported.insert(problem));
            }
            sleep(if view.has_formed() { POLL_INTERVAL } else { FORMING_POLL_INTERVAL }).await;
        }
    };
    tokio::join!(form_and_compare, announce_roles(&handles));
}

/// Every member that sees the forming rule tries, so it does not matter which of them fail.
async fn form(handles: &Handles) {
    match change::create_unless_present(handles, &Keyspace::built_in()).await {
        Ok(_) => {}
        // The founder has met a cluster with leaderless keys.
        Err(error)
            if error.status == 409 && members::has_keys(handles, &Keyspace::built_in()).await.is_ok_and(|it| it) =>
        {
            tracing::warn!("the cluster stays in lww mode, because it has keys");
        }
        Err(error) => {
            tracing::warn!(%error, "cannot form a strong cluster yet");
            return sleep(POLL_INTERVAL).await;
        }
    }
    if change_rules(handles, |rules| rules.remove(FORMING)).await.is_ok() {
        exchange(handles).await;
    }
}

async fn announce_roles(handles: &Handles) {
    let Some(groups) = handles.groups() else { return };
    loop {
        let (group, roles) = groups.next_roles().await;
        if change_rules(handles, move |rules| rules.announce(group.keyspace, roles)).await.is_ok() {
            // Gossip would take too long for the clients of a failed leader.
            let handles = handles.clone();
            spawn(async move { drop(exchange(&handles).await) });
        }
    }
}

/// Describes a difference between `--mode` and the mode of the cluster.
pub(crate) fn mode_problem(handles: &Handles) -> Option<String> {
    let view = handles.view.load();
    match (handles.live.mode.filter(|_| view.has_formed())?, view.keyspaces.mode()) {
        (Mode::Strong, Mode::Lww) if !view.rules.has_built_in() => {
            Some("--mode is strong, but the cluster is lww; `trellis-cli mode strong --convert` converts it".into())
        }
        (Mode::Lww, Mode::Strong) => Some(
            "--mode is lww, but the cluster is strong: it was formed so, or `trellis-cli mode strong --convert` has \
             converted it; change the setting"
                .into(),
        ),
        _ => None,
    }
}

/// Serves `PUT` for the built-in rule. Returns the plan of a dry run.
pub(super) async fn convert(handles: Handles, body: Vec<u8>) -> Result<Option<Value>> {
    let mut fields = Fields::new(parse_body(&body)?, None)?;
    let mode = fields.read("mode", "strong", Some)?;
    let converts = fields.read("convert", "true", Some)?;
    let is_dry_run = fields.read("dry_run", "true or false", Some)?.unwrap_or(false);
    refuse_unknown(fields.unknown())?;
    if mode != Some(Mode::Strong) {
        return Err(Error::invalid(
            "mode",
            "must be `strong`; to return to `lww`, restore a backup into a new cluster",
        ));
    } else if converts != Some(true) {
        return Err(Error::invalid("convert", "must be true"));
    }
    // A repeated request joins the conversion that is running.
    if is_dry_run || !handles.view.load().rules.has_built_in() {
        let plan = plan(&handles).await?;
        if is_dry_run {
            return Ok(Some(plan));
        }
    }
    change::create_unless_present(&handles, &Keyspace { is_converting: true, ..Keyspace::built_in() }).await?;
    Ok(None)
}

/// Checks that every member that owns data has room for all keys beside its leaderless ones.
async fn plan(handles: &Handles) -> Result<Value> {
    let view = handles.view.load_full();
    view.require(Feature::StrongMode).map_err(|error| Error::new(503, "unsupported", error))?;

    let owners = Vec::from_iter(view.current_members().map(|(_, peer)| peer).filter(|peer| peer.partitions > 0));
    let asked = owners.iter().map(|peer| ask::<Capacity>(handles, &peer.member.id, &Request::Capacity));
    let capacities = try_join_all(asked).await?;

    let copies = capacities.iter().map(|it| u64::from(it.partitions)).sum::<u64>().max(1);
    let one_copy =
        |part: fn(&Capacity) -> u64| capacities.iter().map(part).sum::<u64>() * u64::from(PARTITIONS) / copies;
    let keys = one_copy(|it| it.keys);
    let bytes = one_copy(|it| it.bytes);

    for (peer, capacity) in owners.iter().zip(&capacities) {
        let lacks = |what: &str, needed: u64, free: Option<u64>| {
            let free = free.filter(|free| *free < needed)?;
            Some(format!("needs {} MiB of free {what}, but has {} MiB", needed.div_ceil(1 << 20), free >> 20))
        };
        let reason = match capacity {
            _ if !peer.member.durable => Some("runs without --data-dir".to_owned()),
            Capacity { offloads: true, .. } => Some("runs with --eviction disk".to_owned()),
            _ => lacks("memory", bytes, capacity.free_memory)
                .or_else(|| lacks("disk space", DISK_FACTOR * bytes, capacity.free_disk)),
        };
        if let Some(reason) = reason {
            return Err(Error::conflict(format!(
                "cannot convert to strong mode: member `{}` {reason}",
                peer.member.id
            )));
        }
    }

    let keyspaces = Vec::from_iter(view.keyspaces.active().filter(|rule| !rule.is_built_in()).map(|rule| &rule.name));
    let evicts = capacities.iter().all(|it| it.names_policy);
    Ok(json!({ "keys": keys, "bytes": bytes, "evicts": evicts, "keyspaces": keyspaces }))
}

/// The keys that a conversion has copied so far.
pub(super) async fn copied_keys(handles: &Handles, rule: &Keyspace) -> Result<Option<usize>> {
    let (groups, Some(group)) = (handles.groups().ok_or(STOPPING)?, rule.groups().next()) else { return Ok(None) };
    Ok(groups.statistics(group).await.map(|shard| shard.databases.iter().map(|size| size.keys).sum()))
}
