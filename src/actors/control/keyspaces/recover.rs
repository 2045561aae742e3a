//! Chooses the survivors from which the shards of a strong keyspace restart after losing their majority for good.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::members::push;
use super::requests::change_rules;
use crate::actors::connection::handles::Handles;
use crate::actors::control::error::{Error, Result};
use crate::actors::runtime::task::join_all;
use crate::actors::runtime::wait::wait_until_async;
use crate::base::error::{Applied, STOPPING};
use crate::base::id::NodeId;
use crate::cluster::raft::TICK;
use crate::cluster::raft::survey::Survey;
use crate::protocol::keyspace::{Epoch, GroupId, Keyspace};

/// How long the request waits for the survivors to write their snapshots and lead.
const RESTART_MAX: Duration = Duration::from_secs(15);

pub(super) struct Restart {
    pub(super) group: GroupId,
    pub(super) node: NodeId,
    epoch: Epoch,
    pub(super) is_empty: bool,
}

pub(super) async fn recover(handles: Handles, rule: Arc<Keyspace>, allow_empty: bool) -> Result<Vec<Restart>> {
    if rule.shards == 0 || !rule.is_active {
        return Err(Error::conflict("only an active strong keyspace can be recovered"));
    }

    let groups = handles.groups().ok_or(STOPPING)?;
    let id = rule.id;
    let plans = rule.groups().map(async |group| plan(&rule, group, &groups.survey(group).await, allow_empty));
    let restarts: Vec<Restart> =
        join_all(plans).await.into_iter().filter_map(Result::transpose).collect::<Result<_>>()?;
    if restarts.is_empty() {
        return Err(Error::conflict("every shard has a leader or can elect one; there is nothing to recover"));
    }

    push(&handles).await?;
    let epochs: Vec<_> = restarts.iter().map(|restart| (restart.group.shard, restart.epoch)).collect();
    let is_current = handles.view.load().keyspaces.get(id).is_some_and(|latest| latest.epochs == rule.epochs);
    if !is_current || !change_rules(&handles, move |rules| rules.update(id, |rule| rule.epochs.extend(epochs))).await? {
        return Err(Error::conflict("another request has recovered or dropped the keyspace"));
    }
    tracing::warn!(keyspace = rule.name, shards = restarts.len(), "recovering a keyspace; recent writes may be lost");
    push(&handles).await.map_err(|error| error.with_applied(Applied::Unknown))?;

    let leaders = restarts.iter().map(async |restart| {
        let has_leader =
            async || groups.survey(restart.group).await.leader().is_some_and(|it| it.epoch >= restart.epoch);
        wait_until_async(TICK, &|| Box::pin(has_leader())).await;
    });
    timeout(RESTART_MAX, join_all(leaders)).await.map_err(|_| {
        Error::new(504, "timeout", "the recovery has started, but a shard has no leader yet")
            .with_applied(Applied::Unknown)
    })?;
    Ok(restarts)
}

/// Returns `None` if the group needs no recovery.
fn plan(rule: &Keyspace, group: GroupId, survey: &Survey, allow_empty: bool) -> Result<Option<Restart>> {
    let refuse = |reason: &str| Err(Error::conflict(format!("shard {}: {reason}", group.shard)));
    if survey.has_majority() {
        return Ok(None);
    } else if let Some((node, error)) = survey.errors.iter().next() {
        return refuse(&format!("`{node}` may have data ({error}); bring it back, or forget it if it is lost"));
    } else if survey.leader().is_some() {
        return refuse("there is still a leader; try again in a few seconds");
    }
    let Some((node, best)) = survey.best() else { return refuse("no member with --data-dir can host it") };
    let is_empty = best.last_index == 0;
    if is_empty && !allow_empty {
        return refuse(
            "no replica has survived on a member; look for one on unmounted volumes, on forgotten nodes and in \
             set-aside/ before you use `empty`, which restarts the shard without its data",
        );
    }
    let known = survey.replicas.values().map(|status| &status.epoch).chain(rule.epochs.get(&group.shard));
    let epoch = Epoch { number: known.max().map_or(0, |epoch| epoch.number) + 1, first_voter: best.replica };
    Ok(Some(Restart { group, node: node.clone(), epoch, is_empty }))
}
