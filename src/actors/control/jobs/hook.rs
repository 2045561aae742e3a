//! Validates, stores and shows write hooks.

use serde_json::{Value, json};

use super::error::{Error, Result};
use super::fields::{Fields, parse_body, required, warn_about_pattern};
use super::query::{Query, cursor};
use super::{Response, put_status, respond, route};
use crate::actors::scheduler::records::Records;
use crate::base::hlc::UnixMs;
use crate::jobs::list::Position;
use crate::protocol::hook::{EventKind, Hook};

/// Longest prefix. Every partition stores a copy of each hook.
const PREFIX_BYTES_MAX: usize = 256;
const ALL_EVENTS: [EventKind; 3] = [EventKind::Set, EventKind::Del, EventKind::Expired];

pub(super) async fn put(records: Records<'_>, id: &str, body: &[u8]) -> Result<Response> {
    let mut hook = parse(id, body, records.0.clock.unix_ms())?;
    route::require(records, &hook.route).await?;
    let table = records.hooks().await.map_err(Error::before_write)?;
    // Replacing a hook must not drop the expiries that it has yet to report.
    if let Some(old) = table.hooks.get(id).filter(|old| old.events.contains(&EventKind::Expired)) {
        hook.created_ms = old.created_ms;
    }
    let replaced = records.set_hook(id, Some(hook.clone())).await?;
    // See `route::delete` for this second check.
    if records.route(&hook.route).await.map_err(Error::after_write)?.is_none() {
        records.set_hook(id, table.hooks.get(id).cloned()).await.map_err(Error::after_write)?;
        return Err(Error::invalid("route", format!("`{}` was deleted during this request", hook.route)));
    }
    Ok(respond(put_status(replaced), &to_json(id, &hook)))
}

pub(super) async fn get(records: Records<'_>, id: &str) -> Result<Response> {
    let hook = records.hooks().await?.hooks.remove(id).ok_or_else(|| Error::not_found("hook"))?;
    Ok(respond(200, &to_json(id, &hook)))
}

pub(super) async fn list(records: Records<'_>, query: Query) -> Result<Response> {
    let table = records.hooks().await?;
    let rest: Vec<_> = table.hooks.into_iter().filter(|(id, _)| *id > query.after.id).collect();
    let hooks: Value = rest.iter().take(query.limit).map(|(id, hook)| to_json(id, hook)).collect();
    let last_id = (rest.len() > query.limit).then(|| rest[query.limit - 1].0.clone());
    let cursor = last_id.map(|id| cursor(Position { id, ..Position::default() }));
    Ok(respond(200, &json!({ "hooks": hooks, "cursor": cursor })))
}

pub(super) async fn delete(records: Records<'_>, id: &str) -> Result<Response> {
    if !records.set_hook(id, None).await? {
        return Err(Error::not_found("hook"));
    }
    Ok(respond(200, &json!({ "deleted": true })))
}

fn parse(id: &str, body: &[u8], created_ms: UnixMs) -> Result<Hook> {
    let mut fields = Fields::new(parse_body(body)?, None)?;
    fields.same_as_path("id", id)?;
    fields.raw("warning");
    let (prefix, route) = (fields.text("prefix", PREFIX_BYTES_MAX)?, fields.id("route")?);
    let events =
        fields.read("events", "an array with one or more of set, del and expired", |given: Vec<EventKind>| {
            (!given.is_empty()).then(|| ALL_EVENTS.into_iter().filter(|kind| given.contains(kind)).collect())
        })?;
    let events = events.unwrap_or_else(|| ALL_EVENTS.to_vec());
    let transient = fields.read("transient", "true or false", Some)?.unwrap_or(false);
    fields.finish()?;
    if transient && !events.contains(&EventKind::Set) {
        return Err(Error::invalid("transient", "requires `set` in `events`"));
    }
    Ok(Hook { prefix: required("prefix", prefix)?, events, route: required("route", route)?, transient, created_ms })
}

fn to_json(id: &str, hook: &Hook) -> Value {
    let Hook { prefix, events, route, transient, .. } = hook;
    warn_about_pattern(json!({ "id": id, "prefix": prefix, "events": events, "route": route, "transient": transient }))
}
