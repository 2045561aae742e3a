//! Validates and stores new jobs, singly and in bulk.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserializer, Serialize};
use serde_json::value::RawValue;

use super::error::{Error, Result};
use super::fields::{DAY_MS, Elements, Fields, parse_body, required};
use super::job::JobBody;
use super::{Response, put_status, respond, route};
use crate::actors::scheduler::records::Records;
use crate::base::error::Applied;
use crate::base::feature::Feature;
use crate::base::hlc::UnixMs;
use crate::base::op::Op;
use crate::cluster::view::View;
use crate::jobs::cron::{Cron, check_milliseconds, parse_local, parse_rfc3339};
use crate::jobs::cron_syntax::is_known_to_older_nodes;
use crate::jobs::hook;
use crate::jobs::job::{self, Job};
use crate::jobs::op::{SystemOp, SystemReply};
use crate::protocol::record::decode;

const JOBS_MAX: usize = 10_000;
const META_BYTES_MAX: usize = 256 << 10;
/// Longest timestamp, cron expression or time zone name.
const SCHEDULE_BYTES_MAX: usize = 1_024;
/// The end of the year 9999. Current times in microseconds or nanoseconds exceed it.
const TRIGGER_MS_MAX: UnixMs = 253_402_300_799_999;
const DELAY_MS_MAX: u64 = 36_500 * DAY_MS;
/// Jobs that are parsed without yielding, and stored in one batch.
const BATCH_JOBS: usize = 256;
/// Bounds of the number of jobs that a request has in flight.
const WINDOW_MIN: usize = 32;
const WINDOW_MAX: usize = 4 * BATCH_JOBS;
/// The window shrinks when a group of jobs takes this much longer than the fastest one. On a slow node, the quorum
/// reads of a large group would expire before its writes run.
const QUEUE_DELAY_MAX: Duration = Duration::from_millis(40);
/// Fields that are ignored when a response is sent back as a request.
const OUTPUT_FIELDS: [&str; 7] =
    ["collection", "state", "next_attempt_ms", "attempts", "replaced", "running", "unchanged"];

/// A job in a response, with the result of storing it.
#[derive(Serialize)]
#[serde(untagged)]
enum Outcome<T> {
    Stored {
        #[serde(flatten)]
        job: T,
        replaced: bool,
        running: bool,
        unchanged: bool,
    },
    Failed {
        #[serde(flatten)]
        job: T,
        error: Error,
    },
}

impl<T> Outcome<T> {
    fn new(job: T, result: Result<SystemReply>) -> Self {
        match result {
            Ok(reply) => {
                let unchanged = reply.unchanged_job().is_some();
                Self::Stored { job, replaced: reply.existed, running: reply.was_running, unchanged }
            }
            Err(error) => Self::Failed { job, error },
        }
    }
}

#[derive(Serialize)]
struct Summary {
    id: String,
    trigger_ms: UnixMs,
}

#[derive(Serialize)]
struct BulkBody {
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Error>,
    jobs: Vec<Outcome<Summary>>,
}

/// Serves `PUT`, which has an ID in its path, and `POST`.
pub(super) async fn create(records: Records<'_>, collection: &str, id: Option<&str>, body: &[u8]) -> Result<Response> {
    if collection == hook::COLLECTION {
        return Err(Error::invalid("collection", "is reserved for hook events"));
    }
    let body = parse_body(body)?;
    if id.is_none() && body.get().starts_with('[') {
        return create_all(records, collection, body).await;
    }
    let (id, mut job) = parse_job(body, id, &records.0.view.load(), records.0.clock.unix_ms())?;
    route::require(records, &job.route).await?;
    let reply = records.execute(job::key(collection, &id), &SystemOp::PutJob(Box::new(job.clone()))).await?;
    if let Some(stored) = reply.unchanged_job() {
        job = stored;
    } else if let Some(assigned) = reply.record.as_deref().and_then(decode) {
        (job.created, job.due_ms) = assigned;
    }
    Ok(respond(put_status(reply.existed), &Outcome::new(JobBody::new(collection, &id, &job), Ok(reply))))
}

async fn create_all(records: Records<'_>, collection: &str, array: &RawValue) -> Result<Response> {
    let objects = array.deserialize_seq(Elements(JOBS_MAX)).map_err(|_| Error::too_large("body", JOBS_MAX, "jobs"))?;
    let now = records.0.clock.unix_ms();
    let (mut summaries, mut ops, mut routes) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (index, object) in objects.into_iter().enumerate() {
        let (id, job) = parse_job(object, None, &records.0.view.load(), now).map_err(|error| error.at(index))?;
        if !routes.contains(&job.route) {
            route::require(records, &job.route).await.map_err(|error| error.at(index))?;
            routes.insert(job.route.clone());
        }
        let key = job::key(collection, &id);
        summaries.push(Summary { id, trigger_ms: job.trigger_ms });
        ops.push(SystemOp::PutJob(Box::new(job)).on(key));
        if ops.len().is_multiple_of(BATCH_JOBS) {
            tokio::task::yield_now().await;
        }
    }
    let results = store(records, &ops).await;
    let may_be_applied = results.iter().any(|result| result.as_ref().err().is_none_or(Error::may_be_applied));
    let applied = if may_be_applied { Applied::Unknown } else { Applied::No };
    let error = first_error(&results).map(|error| error.with_applied(applied));
    let outcome = |(job, result): (Summary, Result<SystemReply>)| {
        let stored = result.as_ref().ok().and_then(SystemReply::unchanged_job);
        Outcome::new(Summary { trigger_ms: stored.map_or(job.trigger_ms, |stored| stored.trigger_ms), ..job }, result)
    };
    let jobs = summaries.into_iter().zip(results).map(outcome).collect();
    Ok(respond(error.as_ref().map_or(201, |error| error.status), &BulkBody { error, jobs }))
}

/// Returns a result for each operation. After a failure it starts no more batches, since each could time out.
async fn store(records: Records<'_>, ops: &[Op]) -> Vec<Result<SystemReply>> {
    let mut results = Vec::with_capacity(ops.len());
    let (mut window, mut fastest) = (WINDOW_MIN, Duration::MAX);
    while let Some(group) = ops[results.len()..].chunks(window).next() {
        let started = records.0.clock.monotonic();
        // Jobs with the same ID must be stored in order.
        let are_distinct = group.iter().map(|op| &op.key).collect::<BTreeSet<_>>().len() == group.len();
        let batches = group.chunks(if are_distinct { BATCH_JOBS } else { group.len() });
        let replies = join_all(batches.map(|batch| records.execute_all(batch))).await;
        results.extend(replies.into_iter().flatten().map(|reply| reply.map_err(Error::from)));
        if let Some(error) = first_error(&results) {
            results.resize(ops.len(), Err(error.with_applied(Applied::No)));
        }
        let elapsed = records.0.clock.monotonic() - started;
        fastest = fastest.min(elapsed);
        window =
            if elapsed - fastest < QUEUE_DELAY_MAX { window * 2 } else { window / 2 }.clamp(WINDOW_MIN, WINDOW_MAX);
    }
    results
}

fn first_error(results: &[Result<SystemReply>]) -> Option<Error> {
    results.iter().find_map(|result| result.as_ref().err()).cloned()
}

fn parse_job(object: &RawValue, path_id: Option<&str>, view: &View, now: UnixMs) -> Result<(String, Job)> {
    let mut fields = Fields::new(object, None)?;
    let is_copy = fields.raw("delivery_id").is_some();
    for name in OUTPUT_FIELDS {
        fields.raw(name);
    }
    if let Some(id) = path_id.filter(|_| !is_copy) {
        fields.same_as_path("id", id)?;
    }
    let id = path_id.map(str::to_owned).or(fields.id("id")?).unwrap_or_else(|| uuid::Uuid::new_v4().to_string());
    let route = fields.id("route")?;
    // Many web frameworks refuse a body that is empty or `null`.
    let meta = fields.raw("meta").map_or("{}", RawValue::get);
    if meta.len() > META_BYTES_MAX {
        return Err(Error::too_large("meta", META_BYTES_MAX, "bytes"));
    }
    let timezone = fields.text("timezone", SCHEDULE_BYTES_MAX)?;
    let cron = parse_cron(&mut fields, timezone.as_deref(), view)?;
    if is_copy && cron.is_some() {
        fields.raw("trigger_ms");
    }
    let trigger_ms = parse_trigger(&mut fields, cron.as_ref(), timezone.as_deref(), now)?;
    fields.finish()?;
    let route = required("route", route)?;
    let trigger_ms = trigger_ms
        .ok_or_else(|| Error::invalid("trigger_ms", "is required unless `at`, `delay` or `cron` is given"))?;
    Ok((id, Job::new(route, Bytes::copy_from_slice(meta.as_bytes()), trigger_ms, cron)))
}

fn parse_cron(fields: &mut Fields<'_>, timezone: Option<&str>, view: &View) -> Result<Option<Cron>> {
    let missed = fields.read("missed", "once, all or skip", Some)?;
    let Some(text) = fields.text("cron", SCHEDULE_BYTES_MAX)? else {
        return missed.map_or(Ok(None), |_| Err(Error::invalid("missed", "requires `cron`")));
    };
    let cron = Cron::new(&text, timezone.unwrap_or("UTC"), missed.unwrap_or_default())?;
    // An older coordinator would end the job after its first run. Transactions are from the same release.
    if !view.supports(Feature::Transactions) && !is_known_to_older_nodes(&text) {
        return Err(Error::invalid("cron", "full names and ranges that wrap need every member to be upgraded"));
    }
    Ok(Some(cron))
}

/// The time of the first occurrence, from whichever field gives it.
fn parse_trigger(
    fields: &mut Fields<'_>,
    cron: Option<&Cron>,
    zone: Option<&str>,
    now: UnixMs,
) -> Result<Option<UnixMs>> {
    let at = fields.text("at", SCHEDULE_BYTES_MAX)?.map(|text| match zone {
        Some(zone) => parse_local(&text, zone),
        None => parse_rfc3339(&text).map_err(|reason| ("at", format!("{reason}, or a local time and `timezone`"))),
    });
    if zone.is_some() && at.is_none() && cron.is_none() {
        return Err(Error::invalid("timezone", "requires `cron` or `at`"));
    }
    let trigger_ms = fields.integer("trigger_ms", 0..=TRIGGER_MS_MAX)?.map(check_milliseconds);
    let next = cron.map(|cron| cron.next_after(now).ok_or_else(|| Error::invalid("cron", "has no future occurrence")));
    let times = [
        ("trigger_ms", trigger_ms.transpose().map_err(|reason| Error::invalid("trigger_ms", reason))?),
        ("at", at.transpose()?),
        ("delay", fields.duration_ms("delay", 0..=DELAY_MS_MAX)?.map(|delay| now + delay)),
        ("cron", next.transpose()?),
    ];
    let mut given = times.into_iter().filter_map(|(name, time)| Some((name, time?)));
    match (given.next(), given.next()) {
        (Some((first, _)), Some((second, _))) => Err(Error::invalid(second, format!("cannot be used with `{first}`"))),
        (first, _) => Ok(first.map(|(_, time)| time)),
    }
}
