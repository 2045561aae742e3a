//! Validates, stores and lists write hooks.

use super::query::{Page, Query, cursor};
use super::route;
use crate::actors::control::error::{Error, Result};
use crate::actors::control::fields::{Fields, parse_body};
use crate::actors::control::input::{refuse_unknown, required};
use crate::actors::scheduler::records::Records;
use crate::base::hlc::UnixMs;
use crate::jobs::list::Position;
use crate::protocol::hook::{EventKind, Hook};

/// Longest prefix. Every partition stores a copy of each hook.
const PREFIX_BYTES_MAX: usize = 256;
const ALL_EVENTS: [EventKind; 3] = [EventKind::Set, EventKind::Del, EventKind::Expired];

/// Returns the stored hook, and whether it replaced one.
pub(crate) async fn put(records: Records<'_>, id: &str, mut hook: Hook) -> Result<(Hook, bool)> {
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
    Ok((hook, replaced))
}

pub(crate) async fn get(records: Records<'_>, id: &str) -> Result<Hook> {
    records.hooks().await?.hooks.remove(id).ok_or_else(|| Error::not_found("hook"))
}

pub(crate) async fn list(records: Records<'_>, query: Query) -> Result<Page<(String, Hook)>> {
    let mut rest = records.hooks().await?.hooks.into_iter().filter(|(id, _)| *id > query.after.id);
    let hooks: Vec<_> = rest.by_ref().take(query.limit).collect();
    let next = rest.next().and(hooks.last()).map(|(id, _)| cursor(Position { id: id.clone(), ..Position::default() }));
    Ok((hooks, next))
}

pub(crate) async fn delete(records: Records<'_>, id: &str) -> Result<()> {
    records.set_hook(id, None).await?.then_some(()).ok_or_else(|| Error::not_found("hook"))
}

/// Reads a definition. JSON is the only format that has hooks.
pub(crate) fn parse(id: &str, body: &[u8], created_ms: UnixMs) -> Result<Hook> {
    let mut fields = Fields::new(parse_body(body)?, None)?;
    fields.same_as_path("id", id)?;
    fields.raw("warning");
    let prefix = fields.take("prefix").text("prefix", PREFIX_BYTES_MAX)?;
    let route = fields.take("route").id("route")?;
    let events =
        fields.read("events", "an array with one or more of set, del and expired", |given: Vec<EventKind>| {
            (!given.is_empty()).then(|| ALL_EVENTS.into_iter().filter(|kind| given.contains(kind)).collect())
        })?;
    let events = events.unwrap_or_else(|| ALL_EVENTS.to_vec());
    let transient = fields.read("transient", "true or false", Some)?.unwrap_or(false);
    refuse_unknown(fields.unknown())?;
    if transient && !events.contains(&EventKind::Set) {
        return Err(Error::invalid("transient", "requires `set` in `events`"));
    }
    Ok(Hook { prefix: required("prefix", prefix)?, events, route: required("route", route)?, transient, created_ms })
}
