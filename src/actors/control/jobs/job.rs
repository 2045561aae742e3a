//! Reads, lists, cancels and retries jobs.

use serde::Serialize;
use serde_json::value::RawValue;

use super::query::{Page, Query, cursor};
use crate::actors::control::error::{Error, Result};
use crate::actors::scheduler::records::Records;
use crate::base::hlc::UnixMs;
use crate::jobs::cron::Missed;
use crate::jobs::job::{self, Attempt, Job, State};
use crate::jobs::list::Filter;
use crate::jobs::op::SystemOp;
use crate::protocol::record::decode;

/// A job as clients see it.
#[derive(Serialize)]
pub(crate) struct JobView {
    pub(crate) collection: String,
    pub(crate) id: String,
    pub(crate) route: String,
    /// Parsing it would alter its numbers and key order.
    pub(crate) meta: Option<Box<RawValue>>,
    pub(crate) state: State,
    pub(crate) trigger_ms: UnixMs,
    pub(crate) next_attempt_ms: Option<UnixMs>,
    pub(crate) cron: Option<String>,
    pub(crate) timezone: Option<String>,
    pub(crate) missed: Option<Missed>,
    pub(crate) delivery_id: String,
    pub(crate) attempts: Vec<AttemptView>,
}

#[derive(Serialize)]
pub(crate) struct AttemptView {
    pub(crate) duration_ms: Option<u64>,
    pub(crate) error: Option<String>,
    pub(crate) started_ms: UnixMs,
    pub(crate) status: Option<u16>,
    pub(crate) trigger_ms: UnixMs,
}

pub(super) fn view(collection: &str, id: &str, job: &Job) -> JobView {
    let cron = job.cron.as_ref();
    JobView {
        collection: collection.to_owned(),
        id: id.to_owned(),
        route: job.route.clone(),
        meta: serde_json::from_slice(&job.payload).ok(),
        state: job.state,
        trigger_ms: job.trigger_ms,
        next_attempt_ms: (job.state == State::Scheduled).then_some(job.due_ms),
        cron: cron.map(|cron| cron.expression.clone()),
        timezone: cron.map(|cron| cron.timezone.clone()),
        missed: cron.map(|cron| cron.missed),
        delivery_id: job.delivery_id(&job::key(collection, id)),
        attempts: (0..job.history.len()).map(|n| attempt(job, n)).collect(),
    }
}

fn attempt(job: &Job, n: usize) -> AttemptView {
    let Attempt { trigger_ms, started_ms, ref result } = job.history[n];
    let (duration_ms, status, error) = match result {
        Some(result) => (Some(result.duration_ms), result.status, result.error.clone()),
        None if job.state == State::Running && n + 1 == job.history.len() => (None, None, None),
        None => (None, None, Some("interrupted; the result is unknown".into())),
    };
    AttemptView { duration_ms, error, started_ms, status, trigger_ms }
}

pub(crate) async fn get(records: Records<'_>, collection: &str, id: &str) -> Result<JobView> {
    Ok(view(collection, id, &records.job(collection, id).await?.ok_or_else(|| Error::not_found("job"))?))
}

pub(crate) async fn list(records: Records<'_>, collection: Option<String>, query: Query) -> Result<Page<JobView>> {
    let page = records.list_jobs(Filter { collection, ..query.filter }, query.after, query.limit).await?;
    let jobs = page.records.into_iter().map(|(position, job)| view(&position.collection, &position.id, &job));
    Ok((jobs.collect(), page.next.map(cursor)))
}

/// Returns whether an attempt had already started.
pub(crate) async fn cancel(records: Records<'_>, collection: &str, id: &str) -> Result<bool> {
    let reply = records.execute(job::key(collection, id), &SystemOp::CancelJob).await?;
    reply.existed.then_some(reply.was_running).ok_or_else(|| Error::not_found("job"))
}

pub(crate) async fn retry(records: Records<'_>, collection: &str, id: &str) -> Result<JobView> {
    let reply = records.execute(job::key(collection, id), &SystemOp::RetryJob).await?;
    match reply.record.as_deref().and_then(decode) {
        Some(job) => Ok(view(collection, id, &job)),
        None if reply.existed => Err(Error::conflict("only a dead job can be retried")),
        None => Err(Error::not_found("job")),
    }
}
