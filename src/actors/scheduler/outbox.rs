//! Moves hook jobs from the Raft groups that this node leads to the scheduler's records.
//!
//! A job leaves its group only after a quorum has stored it. If that is repeated, the job keeps its delivery ID.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::records::{RecordResult, Records};
use crate::actors::connection::handles::Handles;
use crate::actors::strong::Groups;
use crate::jobs::op::SystemOp;
use crate::protocol::keyspace::GroupId;
use crate::protocol::strong::call::HookTask;

const RETRY_DELAY: Duration = Duration::from_millis(200);

pub(super) async fn run(handles: Handles) {
    let Some(groups) = handles.groups() else { return };
    let mut waiting = BTreeSet::<GroupId>::new();
    let mut running = BTreeSet::new();
    let mut moves = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(group) = moves.next() => { running.remove(&group); }
            filled = groups.filled_outboxes() => waiting.extend(filled.iter()),
        }
        let startable = waiting.extract_if(.., |group| running.insert(*group));
        moves.extend(startable.map(|group| move_all(Records(&handles), groups, group)));
    }
}

async fn move_all(records: Records<'_>, groups: &Groups, group: GroupId) -> GroupId {
    while groups.leads_with_hook_jobs(group).await {
        if let Err(error) = move_page(records, group).await {
            tracing::debug!(%group, %error, "cannot move hook jobs to the scheduler; retrying");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
    group
}

async fn move_page(records: Records<'_>, group: GroupId) -> RecordResult<()> {
    let jobs = records.call_group(group, HookTask::ReadOutbox).await?;
    let put = |(key, record)| SystemOp::Restore { record, expires_at: None, replace: false }.on(key);
    let puts: Vec<_> = jobs.into_iter().map(put).collect();
    let results = records.execute_all(&puts).await;
    let stored = puts.into_iter().zip(&results).filter(|(_, result)| result.is_ok()).map(|(put, _)| put.key);
    records.call_group(group, HookTask::RemoveJobs(stored.collect())).await?;
    for result in results {
        result?;
    }
    Ok(())
}
