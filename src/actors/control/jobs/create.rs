//! Validates and stores new jobs, singly and in bulk.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;

use super::job::{JobView, view};
use super::route;
use crate::actors::control::error::{Error, Result};
use crate::actors::control::input::{DAY_MS, Input, refuse_unknown, required};
use crate::actors::runtime::task::join_all;
use crate::actors::scheduler::records::Records;
use crate::base::error::Applied;
use crate::base::feature::Feature;
use crate::base::hlc::UnixMs;
use crate::base::op::Op;
use crate::cluster::view::View;
use crate::jobs::cron::{Cron, Missed, check_milliseconds, parse_local, parse_rfc3339};
use crate::jobs::cron_syntax::is_known_to_older_nodes;
use crate::jobs::hook;
use crate::jobs::job::{self, Job};
use crate::jobs::op::{SystemOp, SystemReply};
use crate::protocol::record::decode;

pub(crate) const JOBS_MAX: usize = 10_000;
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

/// A request to store a job.
#[derive(Default)]
pub(crate) struct JobSpec {
    pub(crate) id: Input<String>,
    pub(crate) route: Input<String>,
    pub(crate) meta: Option<Box<RawValue>>,
    pub(crate) trigger_ms: Input<u64>,
    pub(crate) at: Input<String>,
    pub(crate) delay: Input<String>,
    pub(crate) cron: Input<String>,
    pub(crate) timezone: Input<String>,
    pub(crate) missed: Input<Missed>,
    /// The first field that the decoder did not know.
    pub(crate) unknown: Option<String>,
}

/// A job with the result of storing it.
#[derive(Serialize)]
pub(crate) struct Outcome<T> {
    #[serde(flatten)]
    pub(crate) job: T,
    #[serde(flatten)]
    pub(crate) stored: Option<Stored>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Error>,
}

#[derive(Clone, Copy, Default, Serialize)]
pub(crate) struct Stored {
    pub(crate) replaced: bool,
    pub(crate) running: bool,
    pub(crate) unchanged: bool,
}

impl<T> Outcome<T> {
    fn new(job: T, result: Result<SystemReply>) -> Self {
        let stored = result.as_ref().ok().map(|reply| Stored {
            replaced: reply.existed,
            running: reply.was_running,
            unchanged: reply.unchanged_job().is_some(),
        });
        Self { job, stored, error: result.err() }
    }
}

#[derive(Serialize)]
pub(crate) struct Summary {
    pub(crate) id: String,
    pub(crate) trigger_ms: UnixMs,
}

#[derive(Serialize)]
pub(crate) struct Outcomes {
    /// The first failure, if a job was not stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<Error>,
    pub(crate) jobs: Vec<Outcome<Summary>>,
}

/// A collection in which clients may create jobs.
pub(crate) struct Collection<'a>(&'a str);

impl<'a> Collection<'a> {
    pub(crate) fn new(name: &'a str) -> Result<Self> {
        let reserved = || Error::invalid("collection", "is reserved for hook events");
        (name != hook::COLLECTION).then_some(Self(name)).ok_or_else(reserved)
    }
}

pub(crate) fn too_many_jobs() -> Error {
    Error::too_large("body", JOBS_MAX, "jobs")
}

pub(crate) async fn put(records: Records<'_>, collection: Collection<'_>, spec: JobSpec) -> Result<Outcome<JobView>> {
    let (id, mut job) = validate(spec, &records.0.view.load(), records.0.clock.wall_ms())?;
    route::require(records, &job.route).await?;
    let reply = records.execute(job::key(collection.0, &id), &SystemOp::PutJob(Box::new(job.clone()))).await?;
    if let Some(stored) = reply.unchanged_job() {
        job = stored;
    } else if let Some(assigned) = reply.record.as_deref().and_then(decode) {
        (job.created, job.due_ms) = assigned;
    }
    Ok(Outcome::new(view(collection.0, &id, &job), Ok(reply)))
}

/// Stores no job if one is invalid. `specs` may decode lazily, so that a large request does not block its thread.
pub(crate) async fn put_all(
    records: Records<'_>,
    collection: Collection<'_>,
    specs: &mut (dyn ExactSizeIterator<Item = Result<JobSpec>> + Send),
) -> Result<Outcomes> {
    if specs.len() > JOBS_MAX {
        return Err(too_many_jobs());
    }

    let now = records.0.clock.wall_ms();
    let mut summaries = Vec::new();
    let mut ops = Vec::new();
    let mut routes = BTreeSet::new();
    for (index, spec) in specs.enumerate() {
        let (id, job) =
            spec.and_then(|spec| validate(spec, &records.0.view.load(), now)).map_err(|error| error.at(index))?;
        if !routes.contains(&job.route) {
            route::require(records, &job.route).await.map_err(|error| error.at(index))?;
            routes.insert(job.route.clone());
        }

        let key = job::key(collection.0, &id);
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
    Ok(Outcomes { error, jobs: summaries.into_iter().zip(results).map(outcome).collect() })
}

/// Returns a result for each operation. After a failure it starts no more batches, since each could time out.
async fn store(records: Records<'_>, ops: &[Op]) -> Vec<Result<SystemReply>> {
    let mut results = Vec::with_capacity(ops.len());
    let mut window = WINDOW_MIN;
    let mut fastest = Duration::MAX;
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

fn validate(spec: JobSpec, view: &View, now: UnixMs) -> Result<(String, Job)> {
    let id = spec.id.id("id")?.unwrap_or_else(|| uuid::Uuid::new_v4().to_string());
    let route = spec.route.id("route")?;
    // Many web frameworks refuse a body that is empty or `null`.
    let meta = spec.meta.as_deref().map_or("{}", RawValue::get);
    if meta.len() > META_BYTES_MAX {
        return Err(Error::too_large("meta", META_BYTES_MAX, "bytes"));
    }

    let zone = spec.timezone.text("timezone", SCHEDULE_BYTES_MAX)?;
    let cron = parse_cron(spec.cron, spec.missed, zone.as_deref(), view)?;
    let at = spec.at.text("at", SCHEDULE_BYTES_MAX)?.map(|text| match &zone {
        Some(zone) => parse_local(&text, zone),
        None => parse_rfc3339(&text).map_err(|reason| ("at", format!("{reason}, or a local time and `timezone`"))),
    });
    if zone.is_some() && at.is_none() && cron.is_none() {
        return Err(Error::invalid("timezone", "requires `cron` or `at`"));
    }

    let trigger_ms = spec.trigger_ms.within("trigger_ms", 0..=TRIGGER_MS_MAX)?.map(check_milliseconds);
    let next = |cron: &Cron| cron.next_after(now).ok_or_else(|| Error::invalid("cron", "has no future occurrence"));
    let times = [
        ("trigger_ms", trigger_ms.transpose().map_err(|reason| Error::invalid("trigger_ms", reason))?),
        ("at", at.transpose()?),
        ("delay", spec.delay.duration_ms("delay", 0..=DELAY_MS_MAX)?.map(|delay| now + delay)),
        ("cron", cron.as_ref().map(next).transpose()?),
    ];

    let mut given = times.into_iter().filter_map(|(name, time)| Some((name, time?)));
    let first = given.next();
    if let Some(((first, _), (second, _))) = first.zip(given.next()) {
        return Err(Error::invalid(second, format!("cannot be used with `{first}`")));
    }

    refuse_unknown(spec.unknown)?;
    let route = required("route", route)?;
    let (_, trigger_ms) =
        first.ok_or_else(|| Error::invalid("trigger_ms", "is required unless `at`, `delay` or `cron` is given"))?;
    Ok((id, Job::new(route, Bytes::copy_from_slice(meta.as_bytes()), trigger_ms, cron)))
}

fn parse_cron(text: Input<String>, missed: Input<Missed>, timezone: Option<&str>, view: &View) -> Result<Option<Cron>> {
    let missed = missed.get("missed", &"once, all or skip")?;
    let Some(text) = text.text("cron", SCHEDULE_BYTES_MAX)? else {
        return missed.map_or(Ok(None), |_| Err(Error::invalid("missed", "requires `cron`")));
    };
    let cron = Cron::new(&text, timezone.unwrap_or("UTC"), missed.unwrap_or_default())?;
    // An older coordinator would end the job after its first run. Transactions are from the same release.
    if !view.supports(Feature::Transactions) && !is_known_to_older_nodes(&text) {
        return Err(Error::invalid("cron", "full names and ranges that wrap need every member to be upgraded"));
    }
    Ok(Some(cron))
}
