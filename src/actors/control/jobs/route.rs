//! Validates and stores routes, and shows them without their credentials.

use serde_json::{Value, json};

use super::error::{Error, Result};
use super::fields::{DAY_MS, Fields, HOUR_MS, Millis, parse_body, required};
use super::query::{Query, cursor};
use super::{Response, put_status, respond};
use crate::actors::scheduler::delivery::{check_target, parse_secret};
use crate::actors::scheduler::records::Records;
use crate::jobs::op::SystemOp;
use crate::jobs::route::{self, Policy, Route, Target};
use crate::protocol::hook::HookTable;

/// Largest definition. The scheduler reads a route for every batch of jobs.
const ROUTE_BYTES_MAX: usize = 64 << 10;
/// Longest URL, secret, channel or command name.
const TEXT_BYTES_MAX: usize = 8 << 10;
const TIMEOUT_MS_MAX: u64 = HOUR_MS;
const ATTEMPTS_MAX: u64 = 1_000;
const BACKOFF_MS_MAX: u64 = DAY_MS;
const CONCURRENCY_MAX: u64 = 1_024;
const RETENTION_MS_MAX: u64 = 365 * DAY_MS;
/// Replaces a value that may be a credential.
const REDACTED: &str = "***";

pub(super) async fn put(records: Records<'_>, id: &str, body: &[u8]) -> Result<Response> {
    if body.len() > ROUTE_BYTES_MAX {
        return Err(Error::too_large("body", ROUTE_BYTES_MAX, "bytes"));
    }
    let mut fields = Fields::new(parse_body(body)?, None)?;
    fields.same_as_path("id", id)?;
    if fields.raw("signed").is_some() {
        return Err(Error::invalid("signed", "is read-only; send the whole route, including its credentials"));
    }
    let route = Route { target: parse_target(&mut fields)?, policy: parse_policy(&mut fields)? };
    fields.finish()?;
    check_target(records.0, &route.target)?;
    let body = to_json(id, &route);
    let reply = records.execute(route::key(id), &SystemOp::PutRoute(Box::new(route))).await?;
    Ok(respond(put_status(reply.existed), &body))
}

pub(super) async fn get(records: Records<'_>, id: &str) -> Result<Response> {
    let route = records.route(id).await?.ok_or_else(|| Error::not_found("route"))?;
    Ok(respond(200, &to_json(id, &route)))
}

pub(super) async fn list(records: Records<'_>, query: Query) -> Result<Response> {
    let page = records.list_routes(query.after, query.limit).await?;
    let routes: Value = page.records.iter().map(|(position, route)| to_json(&position.id, route)).collect();
    Ok(respond(200, &json!({ "routes": routes, "cursor": page.next.map(cursor) })))
}

/// Routes and hooks are in different partitions, so no operation covers both. Deleting a route and storing a hook each
/// repeat their check after their write. If they race, at least one sees the other and undoes its own write.
pub(super) async fn delete(records: Records<'_>, id: &str) -> Result<Response> {
    check_unused(&records.hooks().await.map_err(Error::before_write)?, id)?;
    let deleted = records.execute(route::key(id), &SystemOp::DeleteRoute).await?.record;
    let record = deleted.ok_or_else(|| Error::not_found("route"))?;
    if let Err(conflict) = check_unused(&records.hooks().await.map_err(Error::after_write)?, id) {
        let restore = SystemOp::Restore { record, expires_at: None, replace: false };
        records.execute(route::key(id), &restore).await.map_err(Error::after_write)?;
        return Err(conflict);
    }
    Ok(respond(200, &json!({ "deleted": true })))
}

fn check_unused(table: &HookTable, id: &str) -> Result<()> {
    let Some((hook, _)) = table.hooks.iter().find(|(_, hook)| hook.route == id) else { return Ok(()) };
    Err(Error::conflict(format!("hook `{hook}` uses this route; delete or change the hook first")))
}

/// Checks that the route of a job or hook exists.
pub(super) async fn require(records: Records<'_>, id: &str) -> Result<()> {
    match records.route(id).await.map_err(Error::before_write)? {
        Some(_) => Ok(()),
        None if id.contains("://") => Err(Error::invalid("route", "must be the ID of a route, not a URL")),
        None => Err(Error::invalid("route", format!("no route is named `{id}`"))),
    }
}

fn parse_target(fields: &mut Fields<'_>) -> Result<Target> {
    let mut text = |name| required(name, fields.text(name, TEXT_BYTES_MAX)?);
    match text("type")?.as_str() {
        "http" => {
            let url = text("url")?;
            let secret = fields.text("secret", TEXT_BYTES_MAX)?.map(|text| parse_secret(&text));
            let secret = secret.transpose().map_err(|reason| Error::invalid("secret", reason))?;
            let headers = fields.read("headers", "an object whose values are strings", Some)?.unwrap_or_default();
            Ok(Target::Http { url, secret, headers })
        }
        "publish" => Ok(Target::Publish { channel: text("channel")? }),
        "exec" => Ok(Target::Exec { command: text("command")? }),
        _ => Err(Error::invalid("type", "must be http, publish or exec")),
    }
}

fn parse_policy(fields: &mut Fields<'_>) -> Result<Policy> {
    let (mut retry, mut retention) = (fields.object("retry")?, fields.object("retention")?);
    let default = Policy::default();
    let policy = Policy {
        timeout_ms: fields.duration_ms("timeout", 1..=TIMEOUT_MS_MAX)?.unwrap_or(default.timeout_ms),
        attempts: retry.integer("attempts", 1..=ATTEMPTS_MAX)?.map_or(default.attempts, |n| n as u32),
        backoff_ms: retry.duration_ms("backoff", 0..=BACKOFF_MS_MAX)?.unwrap_or(default.backoff_ms),
        concurrency: fields.integer("concurrency", 1..=CONCURRENCY_MAX)?.map_or(default.concurrency, |n| n as u32),
        keep_done_ms: retention.duration_ms("done", 0..=RETENTION_MS_MAX)?.unwrap_or(default.keep_done_ms),
        keep_dead_ms: retention.duration_ms("dead", 0..=RETENTION_MS_MAX)?.unwrap_or(default.keep_dead_ms),
    };
    retry.finish()?;
    retention.finish()?;
    Ok(policy)
}

fn to_json(id: &str, Route { target, policy }: &Route) -> Value {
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
            body["url"] = redact(url).into();
            body["headers"] = headers.keys().map(|name| (name, REDACTED)).collect();
        }
        Target::Publish { channel } => body["channel"] = channel.as_str().into(),
        Target::Exec { command } => body["command"] = command.as_str().into(),
    }
    body
}

/// Hides a URL's user information and query values, and removes its fragment.
fn redact(url: &str) -> String {
    let url = url.split_once('#').map_or(url, |(url, _)| url);
    let (base, query) = url.split_once('?').unwrap_or((url, ""));
    let mut shown = base.to_owned();
    if let Some((userinfo, _)) = base.split('/').nth(2).and_then(|authority| authority.rsplit_once('@')) {
        shown = base.replacen(&format!("//{userinfo}"), &format!("//{REDACTED}"), 1);
    }
    for (n, part) in query.split_terminator('&').enumerate() {
        shown.push(if n == 0 { '?' } else { '&' });
        // A part without a value may be a token, possibly with Base64 padding.
        if let Some((name, _)) = part.trim_end_matches('=').split_once('=') {
            shown.extend([name, "="]);
        }
        shown.push_str(REDACTED);
    }
    shown
}
