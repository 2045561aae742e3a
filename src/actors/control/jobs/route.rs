//! Validates and stores routes, and shows them without their credentials.

use std::collections::BTreeMap;

use super::query::{Page, Query, cursor};
use crate::actors::control::error::{Error, Result};
use crate::actors::control::input::{DAY_MS, HOUR_MS, Input, refuse_unknown, required};
use crate::actors::scheduler::delivery::{check_target, parse_secret};
use crate::actors::scheduler::records::Records;
use crate::jobs::op::SystemOp;
use crate::jobs::route::{self, Policy, Route, Target};
use crate::protocol::hook::HookTable;

/// Longest URL, secret, channel or command name.
const TEXT_BYTES_MAX: usize = 8 << 10;
const TIMEOUT_MS_MAX: u64 = HOUR_MS;
const ATTEMPTS_MAX: u64 = 1_000;
const BACKOFF_MS_MAX: u64 = DAY_MS;
const CONCURRENCY_MAX: u64 = 1_024;
const RETENTION_MS_MAX: u64 = 365 * DAY_MS;
/// Replaces a value that may be a credential.
const REDACTED: &str = "***";

/// A request to store a route.
pub(crate) struct RouteSpec {
    pub(crate) kind: Input<String>,
    pub(crate) url: Input<String>,
    pub(crate) secret: Input<String>,
    pub(crate) headers: Input<BTreeMap<String, String>>,
    pub(crate) channel: Input<String>,
    pub(crate) command: Input<String>,
    pub(crate) timeout: Input<String>,
    pub(crate) attempts: Input<u64>,
    pub(crate) backoff: Input<String>,
    pub(crate) concurrency: Input<u64>,
    pub(crate) done: Input<String>,
    pub(crate) dead: Input<String>,
    /// The request has `signed`, so it is a copy of a response, which lacks the credentials.
    pub(crate) is_copy: bool,
    /// The first field that the decoder did not know.
    pub(crate) unknown: Option<String>,
}

/// Returns the stored route, and whether it replaced one.
pub(crate) async fn put(records: Records<'_>, id: &str, spec: RouteSpec) -> Result<(Route, bool)> {
    let route = validate(spec)?;
    check_target(records.0, &route.target)?;
    let reply = records.execute(route::key(id), &SystemOp::PutRoute(Box::new(route.clone()))).await?;
    Ok((without_credentials(route), reply.existed))
}

pub(crate) async fn get(records: Records<'_>, id: &str) -> Result<Route> {
    records.route(id).await?.map(without_credentials).ok_or_else(|| Error::not_found("route"))
}

pub(crate) async fn list(records: Records<'_>, query: Query) -> Result<Page<(String, Route)>> {
    let page = records.list_routes(query.after, query.limit).await?;
    let routes = page.records.into_iter().map(|(position, route)| (position.id, without_credentials(route)));
    Ok((routes.collect(), page.next.map(cursor)))
}

/// Routes and hooks are in different partitions, so no operation covers both. Deleting a route and storing a hook each
/// repeat their check after their write. If they race, at least one sees the other and undoes its own write.
pub(crate) async fn delete(records: Records<'_>, id: &str) -> Result<()> {
    check_unused(&records.hooks().await.map_err(Error::before_write)?, id)?;
    let deleted = records.execute(route::key(id), &SystemOp::DeleteRoute).await?.record;
    let record = deleted.ok_or_else(|| Error::not_found("route"))?;
    if let Err(conflict) = check_unused(&records.hooks().await.map_err(Error::after_write)?, id) {
        let restore = SystemOp::Restore { record, expires_at: None, replace: false };
        records.execute(route::key(id), &restore).await.map_err(Error::after_write)?;
        return Err(conflict);
    }
    Ok(())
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

fn validate(spec: RouteSpec) -> Result<Route> {
    if spec.is_copy {
        return Err(Error::invalid("signed", "is read-only; send the whole route, including its credentials"));
    }

    let target_fields = [
        ("channel", "publish", spec.channel.is_present()),
        ("command", "exec", spec.command.is_present()),
        ("headers", "http", spec.headers.is_present()),
        ("secret", "http", spec.secret.is_present()),
        ("url", "http", spec.url.is_present()),
    ];

    let text = |name, input: Input<String>| required(name, input.text(name, TEXT_BYTES_MAX)?);
    let target = match text("type", spec.kind)?.as_str() {
        "http" => {
            let url = text("url", spec.url)?;
            let secret = spec.secret.text("secret", TEXT_BYTES_MAX)?.map(|text| parse_secret(&text));
            let secret = secret.transpose().map_err(|reason| Error::invalid("secret", reason))?;
            let headers = spec.headers.get("headers", &"an object whose values are strings")?.unwrap_or_default();
            Target::Http { url, secret, headers }
        }
        "publish" => Target::Publish { channel: text("channel", spec.channel)? },
        "exec" => Target::Exec { command: text("command", spec.command)? },
        _ => return Err(Error::invalid("type", "must be http, publish or exec")),
    };

    let default = Policy::default();
    let count = |name, input: Input<u64>, max| input.within(name, 1..=max).map(|n| n.map(|n| n as u32));
    let policy = Policy {
        timeout_ms: spec.timeout.duration_ms("timeout", 1..=TIMEOUT_MS_MAX)?.unwrap_or(default.timeout_ms),
        attempts: count("retry.attempts", spec.attempts, ATTEMPTS_MAX)?.unwrap_or(default.attempts),
        backoff_ms: spec.backoff.duration_ms("retry.backoff", 0..=BACKOFF_MS_MAX)?.unwrap_or(default.backoff_ms),
        concurrency: count("concurrency", spec.concurrency, CONCURRENCY_MAX)?.unwrap_or(default.concurrency),
        keep_done_ms: spec.done.duration_ms("retention.done", 0..=RETENTION_MS_MAX)?.unwrap_or(default.keep_done_ms),
        keep_dead_ms: spec.dead.duration_ms("retention.dead", 0..=RETENTION_MS_MAX)?.unwrap_or(default.keep_dead_ms),
    };

    let misplaced = target_fields.into_iter().find(|(_, kind, is_present)| *is_present && *kind != target.kind());
    refuse_unknown(misplaced.map(|(name, ..)| name.to_owned()).into_iter().chain(spec.unknown).min())?;
    Ok(Route { target, policy })
}

/// A secret becomes empty, which still shows that there is one.
fn without_credentials(mut route: Route) -> Route {
    if let Target::Http { url, secret, headers } = &mut route.target {
        *url = redact(url);
        if let Some(secret) = secret {
            secret.clear();
        }
        for value in headers.values_mut() {
            *value = REDACTED.into();
        }
    }
    route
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
