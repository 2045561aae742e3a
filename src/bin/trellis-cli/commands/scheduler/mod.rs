//! The `job`, `route` and `hook` commands. With `--json` they print the bodies of the HTTP API.

pub(crate) mod arguments;
mod input;

use serde_json::value::RawValue;
use serde_json::{Value as Json, json};

use trellis::client::scheduler::{Cancelled, Page, StoredJob, target};

use self::arguments::{HookFields, JobCommand, JobName, Manage, Paging, RouteFields};
use crate::commands::api::{self, word};
use crate::connection::admin::parse;
use crate::connection::cluster::Cluster;
use crate::failure::Failure;
use crate::output::terminal::{escape, line, report};
use crate::output::{records, show};

/// Limits of one request of a bulk creation.
const BATCH_JOBS_MAX: usize = 10_000;
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Entries requested at a time.
const PAGE_ENTRIES: usize = 1000;

pub(crate) async fn job(cluster: &Cluster, command: JobCommand) -> Result<(), Failure> {
    match command {
        JobCommand::Put(job) => {
            let path = ["jobs", &job.collection];
            match &job.file {
                Some(file) => put_jobs(cluster, &path, &input::jobs(file, job.route.as_deref())?).await,
                None => api::print_reply(cluster, "POST", &path, &input::job(&job), |job| stored_id(&job)).await,
            }
        }
        JobCommand::Get(JobName { collection, id }) => api::print_record(cluster, &["jobs", &collection, &id]).await,
        JobCommand::List { collection, state, from, to, paging } => {
            let path: Vec<_> = ["jobs"].into_iter().chain(collection.as_deref()).collect();
            list(cluster, &path, json!({ "state": state, "from": from, "to": to }), paging).await
        }
        JobCommand::Cancel(JobName { collection, id }) => {
            let text = |job: Cancelled| {
                if job.running { "cancelled, but an attempt had already started" } else { "cancelled" }.into()
            };
            api::print_reply(cluster, "DELETE", &["jobs", &collection, &id], "", text).await
        }
        JobCommand::Retry(JobName { collection, id }) => {
            api::print_reply(cluster, "POST", &["jobs", &collection, &id, "retry"], "", word("scheduled")).await
        }
    }
}

pub(crate) async fn route(cluster: &Cluster, command: Manage<RouteFields>) -> Result<(), Failure> {
    manage(cluster, "routes", command, input::route).await
}

pub(crate) async fn hook(cluster: &Cluster, command: Manage<HookFields>) -> Result<(), Failure> {
    manage(cluster, "hooks", command, |hook| Ok(input::hook(hook))).await
}

async fn manage<T: clap::Args>(
    cluster: &Cluster,
    kind: &str,
    command: Manage<T>,
    body: fn(&T) -> Result<String, Failure>,
) -> Result<(), Failure> {
    match command {
        Manage::Put { id, fields } => api::print_reply(cluster, "PUT", &[kind, &id], &body(&fields)?, word("OK")).await,
        Manage::Get { id } => api::print_record(cluster, &[kind, &id]).await,
        Manage::List(paging) => list(cluster, &[kind], Json::Null, paging).await,
        Manage::Delete { id } => api::print_reply(cluster, "DELETE", &[kind, &id], "", word("deleted")).await,
    }
}

/// Sends jobs in batches until one fails. It prints only at the end, so that a closed pipe cannot stop it early.
async fn put_jobs(cluster: &Cluster, path: &[&str], jobs: &[String]) -> Result<(), Failure> {
    if jobs.is_empty() {
        report("the input has no jobs");
    }

    let mut results = Vec::<Json>::new();
    let mut outcome = Ok(());
    let mut sent = 0;
    while sent < jobs.len() && outcome.is_ok() {
        let batch = first_batch(&jobs[sent..]);
        let response = cluster.request("POST", &target(path, &Json::Null), &format!("[{}]", batch.join(","))).await;
        outcome = response.and_then(|response| {
            // A partial failure also has a result for each job.
            results.extend(serde_json::from_str(&response.body).map_or(Vec::new(), |page: Page<_>| page.items));
            parse::<Json>(&response).map(drop)
        });

        if outcome.is_err() && batch.len() < jobs.len() {
            let last = sent + batch.len();
            report(format_args!("stored the first {sent} jobs; stopped at the batch of jobs {} to {last}", sent + 1));
        }
        sent += batch.len();
    }

    let printed = print_stored(results, cluster.json);
    outcome.and(printed)
}

fn print_stored(results: Vec<Json>, as_json: bool) -> Result<(), Failure> {
    if as_json {
        return line(&json!({ "jobs": results }).to_string());
    }

    for result in results {
        if let Ok(job) = serde_json::from_value(result) {
            line(&stored_id(&job))?;
        }
    }
    Ok(())
}

async fn list(
    cluster: &Cluster,
    path: &[&str],
    mut query: Json,
    Paging { limit, cursor }: Paging,
) -> Result<(), Failure> {
    let kind = path[0];
    let limit = limit.map_or(usize::MAX, usize::from);
    let mut rows: Vec<Box<RawValue>> = Vec::new();
    query["cursor"] = cursor.into();

    let cursor = loop {
        query["limit"] = PAGE_ENTRIES.min(limit - rows.len()).into();
        let page: Page<_> = parse(&cluster.request("GET", &target(path, &query), "").await?)?;
        rows.extend(page.items);
        if page.cursor.is_none() || rows.len() >= limit {
            break Json::from(page.cursor);
        }
        query["cursor"] = page.cursor.into();
    };

    if cluster.json {
        let rows = serde_json::to_string(&rows).map_err(std::io::Error::from)?;
        return line(&records::json(&format!("{{\"{kind}\":{rows},\"cursor\":{cursor}}}")));
    }
    line(&records::table(if path == ["jobs"] { "all jobs" } else { kind }, &rows))?;
    if !cursor.is_null() {
        report(format_args!("continue with --cursor {}", show::text(&cursor)));
    }
    Ok(())
}

/// Returns the ID to print, and warns if the replaced job was running.
fn stored_id(job: &StoredJob) -> String {
    if job.running {
        report(format_args!("{}: an attempt of the replaced job had already started", job.id));
    }
    escape(job.id.as_bytes())
}

/// The leading jobs that fit in one request, and at least one.
fn first_batch(jobs: &[String]) -> &[String] {
    let mut bytes = 0;
    let mut fitting = 0;
    for job in jobs.iter().take(BATCH_JOBS_MAX) {
        bytes += job.len() + 1;
        if bytes >= BATCH_BYTES_MAX {
            break;
        }
        fitting += 1;
    }
    &jobs[..fitting.max(1)]
}
