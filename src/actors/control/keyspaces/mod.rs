//! The JSON API for keyspaces, shared by HTTP and the native protocol.

mod abandoned;
mod change;
mod conversion;
pub(crate) mod declared;
mod definition;
mod members;
mod recover;
mod values;

use std::sync::Arc;

use serde_json::{Value, json};
use tokio::task::JoinHandle;

pub(crate) use self::abandoned::resolve_abandoned;
use self::definition::to_json;
pub(super) use self::members::key_state;
use super::jobs::error::{Error, Result};
use crate::actors::connection::handles::Handles;
use crate::base::error::{Applied, STOPPING};
use crate::protocol::keyspace::Keyspace;

/// Serves a request for the keyspace `name`, or for the list. A change completes even if its client disconnects.
pub(super) async fn serve(
    handles: &Handles,
    method: &str,
    name: Option<&str>,
    target: &str,
    body: &[u8],
) -> Result<(u16, String)> {
    let force = match (method, target.split_once('?').map_or("", |(_, query)| query)) {
        (_, "") | ("DELETE", "force=false") => false,
        ("DELETE", "force=true") => true,
        _ => return Err(Error::invalid("query", "the only parameter is `force=true` or `force=false`, for DELETE")),
    };
    let task = match (method, name) {
        ("GET", None) => return Ok((200, list(handles).to_string())),
        ("GET", Some(name)) => actix::spawn(get(handles.clone(), find(handles, name)?)),
        ("PUT", Some(name)) => actix::spawn(change::put(handles.clone(), definition::parse(name, body)?)),
        ("DELETE", Some(name)) => actix::spawn(change::delete(handles.clone(), find(handles, name)?, force)),
        _ => return Err(Error::new(405, "method_not_allowed", "the path does not support this method")),
    };
    finish(task).await
}

/// Serves `POST /v1/keyspaces/{name}/recover`.
pub(super) async fn serve_recovery(handles: &Handles, name: &str, target: &str) -> Result<(u16, String)> {
    let allow_empty = match target.split_once('?').map_or("", |(_, query)| query) {
        "" | "empty=false" => false,
        "empty=true" => true,
        _ => return Err(Error::invalid("query", "the only parameter is `empty=true` or `empty=false`")),
    };
    finish(actix::spawn(recover::recover(handles.clone(), find(handles, name)?, allow_empty))).await
}

async fn finish(task: JoinHandle<Result<(u16, Value)>>) -> Result<(u16, String)> {
    let (status, body) = task.await.map_err(|_| Error::from(STOPPING).with_applied(Applied::Unknown))??;
    Ok((status, body.to_string()))
}

fn find(handles: &Handles, name: &str) -> Result<Arc<Keyspace>> {
    handles.view.load().keyspaces.named(name).cloned().ok_or_else(|| Error::not_found("keyspace"))
}

fn list(handles: &Handles) -> Value {
    let mut rules: Vec<_> = handles.view.load().keyspaces.all().cloned().collect();
    rules.sort_by_key(|rule| (rule.name.clone(), !rule.is_active));
    rules.dedup_by(|a, b| a.name == b.name && !a.is_active);
    json!({ "keyspaces": rules.iter().map(|rule| to_json(rule)).collect::<Value>() })
}

async fn get(handles: Handles, rule: Arc<Keyspace>) -> Result<(u16, Value)> {
    let mut page = to_json(&rule);
    page["groups"] = handles.groups().ok_or(STOPPING)?.describe(&rule).await;
    Ok((200, page))
}
