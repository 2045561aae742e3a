//! Reads, lists, cancels and retries jobs.

use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::error::{Error, Result};
use super::query::{Query, cursor};
use super::{Response, respond};
use crate::actors::scheduler::records::Records;
use crate::base::hlc::UnixMs;
use crate::jobs::cron::Missed;
use crate::jobs::job::{self, Job, State};
use crate::jobs::list::Filter;
use crate::jobs::op::SystemOp;
use crate::protocol::record::decode;

/// A job in a response. Passing it through a [`Value`] would alter the numbers and key order of `meta`.
#[derive(Serialize)]
pub(super) struct JobBody<'a> {
    collection: &'a str,
    id: &'a str,
    route: &'a str,
    meta: Option<&'a RawValue>,
    state: State,
    trigger_ms: UnixMs,
    next_attempt_ms: Option<UnixMs>,
    cron: Option<&'a str>,
    timezone: Option<&'a str>,
    missed: Option<Missed>,
    delivery_id: String,
    attempts: Vec<Value>,
}

impl<'a> JobBody<'a> {
    pub(super) fn new(collection: &'a str, id: &'a str, job: &'a Job) -> Self {
        let cron = job.cron.as_ref();
        Self {
            collection,
            id,
            route: &job.route,
            meta: serde_json::from_slice(&job.payload).ok(),
            state: job.state,
            trigger_ms: job.trigger_ms,
            next_attempt_ms: (job.state == State::Scheduled).then_some(job.due_ms),
            cron: cron.map(|cron| cron.expression.as_str()),
            timezone: cron.map(|cron| cron.timezone.as_str()),
            missed: cron.map(|cron| cron.missed),
            delivery_id: job.delivery_id(&job::key(collection, id)),
            attempts: (0..job.history.len()).map(|n| attempt(job, n)).collect(),
        }
    }
}

fn attempt(job: &Job, n: usize) -> Value {
    let attempt = &job.history[n];
    let result = attempt.result.as_ref();
    let error = match result {
        Some(result) => result.error.as_deref(),
        None if job.state == State::Running && n + 1 == job.history.len() => None,
        None => Some("interrupted; the result is unknown"),
    };
    json!({
        "trigger_ms": attempt.trigger_ms,
        "started_ms": attempt.started_ms,
        "duration_ms": result.map(|result| result.duration_ms),
        "status": result.and_then(|result| result.status),
        "error": error,
    })
}

pub(super) async fn get(records: Records<'_>, collection: &str, id: &str) -> Result<Response> {
    let job = records.job(collection, id).await?.ok_or_else(|| Error::not_found("job"))?;
    Ok(respond(200, &JobBody::new(collection, id, &job)))
}

pub(super) async fn list(records: Records<'_>, collection: Option<&str>, query: Query) -> Result<Response> {
    #[derive(Serialize)]
    struct Body<'a> {
        jobs: Vec<JobBody<'a>>,
        cursor: Option<String>,
    }
    let filter = Filter { collection: collection.map(str::to_owned), ..query.filter };
    let page = records.list_jobs(filter, query.after, query.limit).await?;
    let jobs =
        page.records.iter().map(|(position, job)| JobBody::new(&position.collection, &position.id, job)).collect();
    Ok(respond(200, &Body { jobs, cursor: page.next.map(cursor) }))
}

pub(super) async fn cancel(records: Records<'_>, collection: &str, id: &str) -> Result<Response> {
    let reply = records.execute(job::key(collection, id), &SystemOp::CancelJob).await?;
    if !reply.existed {
        return Err(Error::not_found("job"));
    }
    Ok(respond(200, &json!({ "cancelled": true, "running": reply.was_running })))
}

pub(super) async fn retry(records: Records<'_>, collection: &str, id: &str) -> Result<Response> {
    let reply = records.execute(job::key(collection, id), &SystemOp::RetryJob).await?;
    match reply.record.as_deref().and_then(decode) {
        Some(job) => Ok(respond(200, &JobBody::new(collection, id, &job))),
        None if reply.existed => Err(Error::conflict("only a dead job can be retried")),
        None => Err(Error::not_found("job")),
    }
}
