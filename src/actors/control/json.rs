//! Decodes the URLs and JSON bodies of HTTP and the native protocol into typed requests, and encodes the results.

use percent_encoding::percent_decode_str;
use serde::{Deserializer, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::error::{Error, Result};
use super::fields::{Elements, Fields, parse_body, warn_about_pattern};
use super::input::{Input, Millis};
use super::jobs::create::{self, Collection, JOBS_MAX, JobSpec, too_many_jobs};
use super::jobs::query::Query;
use super::jobs::route::{self, RouteSpec};
use super::jobs::{admit, hook, job};
use super::keyspaces;
use super::response::{Response, deleted, put_status, respond};
use crate::actors::connection::handles::Handles;
use crate::actors::scheduler::records::Records;
use crate::jobs::endpoint::Endpoint;
use crate::jobs::route::{Route, Target};
use crate::protocol::hook::Hook;

/// Fields of a job that are ignored when a response is sent back as a request.
const OUTPUT_FIELDS: [&str; 7] =
    ["collection", "state", "next_attempt_ms", "attempts", "replaced", "running", "unchanged"];

impl Handles {
    /// Serves a target such as `v1/jobs/mail?state=dead`. The caller must have used [`Endpoint::authorize`].
    pub(crate) async fn serve_json(&self, method: &str, target: &str, body: &[u8]) -> Response {
        serve(self, method, target, body).await.unwrap_or_else(Error::into_response)
    }
}

async fn serve(handles: &Handles, method: &str, target: &str, body: &[u8]) -> Result<Response> {
    let endpoint = Endpoint::parse(target)?.ok_or_else(|| Error::not_found("page"))?;
    let _permit = admit(handles, None, method, &endpoint, body.len()).await?;

    let query = target.split_once('?').unwrap_or_default().1;
    let parameters: &[&str] = match (method, &endpoint) {
        (_, Endpoint::Keyspaces(name)) => return keyspaces::serve(handles, method, name.as_deref(), query, body).await,
        ("POST", Endpoint::Recovery(name)) => return keyspaces::serve_recovery(handles, name, query).await,
        ("GET", Endpoint::AllJobs | Endpoint::Jobs(_)) => &["cursor", "limit", "state", "from", "to"],
        ("GET", Endpoint::Routes | Endpoint::Hooks) => &["cursor", "limit"],
        _ => &[],
    };

    let records = Records(handles);
    let query = decode_query(query, parameters)?;
    Ok(match (method, endpoint) {
        ("GET", Endpoint::AllJobs) => list_jobs(records, None, query).await?,
        ("GET", Endpoint::Jobs(collection)) => list_jobs(records, Some(collection), query).await?,
        ("POST", Endpoint::Jobs(collection)) => put_jobs(records, &collection, None, body).await?,
        ("PUT", Endpoint::Job(collection, id)) => put_jobs(records, &collection, Some(&id), body).await?,
        ("GET", Endpoint::Job(collection, id)) => respond(200, &job::get(records, &collection, &id).await?),
        ("DELETE", Endpoint::Job(collection, id)) => {
            respond(200, &json!({ "cancelled": true, "running": job::cancel(records, &collection, &id).await? }))
        }
        ("POST", Endpoint::Retry(collection, id)) => respond(200, &job::retry(records, &collection, &id).await?),
        ("GET", Endpoint::Routes) => {
            let (routes, cursor) = route::list(records, query).await?;
            let routes: Value = routes.iter().map(|(id, route)| encode_route(id, route)).collect();
            respond(200, &json!({ "routes": routes, "cursor": cursor }))
        }
        ("PUT", Endpoint::Route(id)) => {
            let (route, replaced) = route::put(records, &id, decode_route(&id, body)?).await?;
            respond(put_status(replaced), &encode_route(&id, &route))
        }
        ("GET", Endpoint::Route(id)) => respond(200, &encode_route(&id, &route::get(records, &id).await?)),
        ("DELETE", Endpoint::Route(id)) => route::delete(records, &id).await.map(deleted)?,
        ("GET", Endpoint::Hooks) => {
            let (hooks, cursor) = hook::list(records, query).await?;
            let hooks: Value = hooks.iter().map(|(id, hook)| encode_hook(id, hook)).collect();
            respond(200, &json!({ "hooks": hooks, "cursor": cursor }))
        }
        ("PUT", Endpoint::Hook(id)) => {
            let (hook, replaced) = hook::put(records, &id, hook::parse(&id, body, handles.clock.unix_ms())?).await?;
            respond(put_status(replaced), &encode_hook(&id, &hook))
        }
        ("GET", Endpoint::Hook(id)) => respond(200, &encode_hook(&id, &hook::get(records, &id).await?)),
        ("DELETE", Endpoint::Hook(id)) => hook::delete(records, &id).await.map(deleted)?,
        _ => return Err(Error::new(405, "method_not_allowed", "the path does not support this method")),
    })
}

async fn list_jobs(records: Records<'_>, collection: Option<String>, query: Query) -> Result<Response> {
    #[derive(Serialize)]
    struct Body {
        jobs: Vec<job::JobView>,
        cursor: Option<String>,
    }
    job::list(records, collection, query).await.map(|(jobs, cursor)| respond(200, &Body { jobs, cursor }))
}

/// Serves `PUT`, which has an ID in its path, and `POST`.
async fn put_jobs(records: Records<'_>, collection: &str, id: Option<&str>, body: &[u8]) -> Result<Response> {
    let collection = Collection::new(collection)?;
    let body = parse_body(body)?;
    if id.is_some() || !body.get().starts_with('[') {
        let outcome = create::put(records, collection, decode_job(body, id)?).await?;
        return Ok(respond(put_status(outcome.stored.is_some_and(|stored| stored.replaced)), &outcome));
    }
    let objects = body.deserialize_seq(Elements(JOBS_MAX)).map_err(|_| too_many_jobs())?;
    let outcomes = create::put_all(records, collection, &mut objects.iter().map(|job| decode_job(job, None))).await?;
    Ok(respond(outcomes.error.as_ref().map_or(201, |error| error.status), &outcomes))
}

/// Each parameter must be in `names` and appear at most once. Empty means absent.
fn decode_query(text: &str, names: &[&str]) -> Result<Query> {
    let mut query = Query::first_page();
    let mut seen = Vec::new();
    for part in text.split('&').filter(|part| !part.is_empty()) {
        let (name, value) = part.split_once('=').unwrap_or((part, ""));
        if seen.contains(&name) {
            return Err(Error::invalid(name, "is given twice"));
        }
        if !names.contains(&name) {
            return Err(Error::invalid(name, "unknown parameter"));
        }
        seen.push(name);
        query = query.with((name, &percent_decode_str(value).decode_utf8_lossy()))?;
    }
    Ok(query)
}

fn decode_job(object: &RawValue, path_id: Option<&str>) -> Result<JobSpec> {
    let mut fields = Fields::new(object, None)?;
    let is_copy = fields.raw("delivery_id").is_some();
    for name in OUTPUT_FIELDS {
        fields.raw(name);
    }

    match path_id {
        Some(_) if is_copy => drop(fields.take("id").id("id")?),
        Some(id) => fields.same_as_path("id", id)?,
        None => {}
    }

    let cron = fields.take("cron");
    let trigger_ms = fields.integer("trigger_ms");
    Ok(JobSpec {
        id: path_id.map_or_else(|| fields.take("id"), |id| Input::Given(id.to_owned())),
        route: fields.take("route"),
        meta: fields.raw("meta").map(RawValue::to_owned),
        trigger_ms: if is_copy && matches!(cron, Input::Given(_)) { Input::Absent } else { trigger_ms },
        at: fields.take("at"),
        delay: fields.take("delay"),
        cron,
        timezone: fields.take("timezone"),
        missed: fields.take("missed"),
        unknown: fields.unknown(),
    })
}

fn decode_route(id: &str, body: &[u8]) -> Result<RouteSpec> {
    let mut fields = Fields::new(parse_body(body)?, None)?;
    fields.same_as_path("id", id)?;
    let mut retry = fields.object("retry")?;
    let mut retention = fields.object("retention")?;
    Ok(RouteSpec {
        kind: fields.take("type"),
        url: fields.take("url"),
        secret: fields.take("secret"),
        headers: fields.take("headers"),
        channel: fields.take("channel"),
        command: fields.take("command"),
        timeout: fields.take("timeout"),
        attempts: retry.integer("attempts"),
        backoff: retry.take("backoff"),
        concurrency: fields.integer("concurrency"),
        done: retention.take("done"),
        dead: retention.take("dead"),
        is_copy: fields.raw("signed").is_some(),
        unknown: retry.unknown().or(retention.unknown()).or(fields.unknown()),
    })
}

fn encode_route(id: &str, Route { target, policy }: &Route) -> Value {
    let duration = |ms| Millis(ms).to_string();
    let mut body = json!({
        "id": id,
        "type": target.kind(),
        "signed": matches!(target, Target::Http { secret: Some(_), .. }),
        "timeout": duration(policy.timeout_ms),
        "retry": { "attempts": policy.attempts, "backoff": duration(policy.backoff_ms) },
        "concurrency": policy.concurrency,
        "retention": { "done": duration(policy.keep_done_ms), "dead": duration(policy.keep_dead_ms) },
    });
    match target {
        Target::Http { url, headers, .. } => {
            body["url"] = json!(url);
            body["headers"] = json!(headers);
        }
        Target::Publish { channel } => body["channel"] = channel.as_str().into(),
        Target::Exec { command } => body["command"] = command.as_str().into(),
    }
    body
}

fn encode_hook(id: &str, hook: &Hook) -> Value {
    let Hook { prefix, events, route, transient, .. } = hook;
    warn_about_pattern(json!({ "id": id, "prefix": prefix, "events": events, "route": route, "transient": transient }))
}
