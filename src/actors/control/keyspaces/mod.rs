//! The JSON API for keyspaces, shared by HTTP and the native protocol.

mod abandoned;
mod change;
mod conversion;
pub(crate) mod declared;
mod definition;
mod members;
mod mode;
mod recover;
mod requests;
mod values;

use std::sync::Arc;

use serde_json::{Value, json};

pub(crate) use self::abandoned::resolve_abandoned;
pub(crate) use self::definition::to_json;
pub(super) use self::members::key_state;
pub(crate) use self::mode::follow_mode;
pub(super) use self::mode::mode_problem;
use super::error::{Error, Result};
use super::response::{Response, deleted, put_status};
use crate::actors::connection::handles::Handles;
use crate::actors::runtime::task::spawn_with_result;
use crate::base::error::{Applied, STOPPING};
use crate::protocol::keyspace::{BUILT_IN_NAME, Keyspace};

/// Serves a request for the keyspace `name`, or for the list. A change completes even if its client disconnects.
pub(super) async fn serve(
    handles: &Handles,
    method: &str,
    name: Option<&str>,
    query: &str,
    body: &[u8],
) -> Result<Response> {
    let force = match (method, query) {
        (_, "") | ("DELETE", "force=false") => false,
        ("DELETE", "force=true") => true,
        _ => return Err(Error::invalid("query", "the only parameter is `force=true` or `force=false`, for DELETE")),
    };

    Ok(match (method, name) {
        ("GET", None) => (200, list(handles).to_string()),
        ("GET", Some(name)) => (200, finish(get(handles.clone(), find(handles, name)?)).await?.to_string()),
        ("PUT", Some(BUILT_IN_NAME)) => match finish(mode::convert(handles.clone(), body.to_vec())).await? {
            Some(plan) => (200, plan.to_string()),
            None => (200, to_json(&Keyspace { is_active: true, ..Keyspace::built_in() }).to_string()),
        },
        ("PUT", Some(name)) => {
            let rule = definition::parse(name, body)?;
            let existed = finish(change::put(handles.clone(), rule.clone())).await?;
            (put_status(existed), to_json(&Keyspace { is_active: true, ..rule }).to_string())
        }
        ("DELETE", Some(name)) => {
            finish(change::delete(handles.clone(), find(handles, name)?, force)).await.map(deleted)?
        }
        _ => return Err(Error::new(405, "method_not_allowed", "the path does not support this method")),
    })
}

/// Serves `POST /v1/keyspaces/{name}/recover`.
pub(super) async fn serve_recovery(handles: &Handles, name: &str, query: &str) -> Result<Response> {
    let allow_empty = match query {
        "" | "empty=false" => false,
        "empty=true" => true,
        _ => return Err(Error::invalid("query", "the only parameter is `empty=true` or `empty=false`")),
    };
    let restarts = finish(recover::recover(handles.clone(), find(handles, name)?, allow_empty)).await?;
    let shards =
        restarts.iter().map(|it| json!({ "shard": it.group.shard, "node": it.node.as_str(), "empty": it.is_empty }));
    Ok((200, json!({ "recovered": shards.collect::<Value>() }).to_string()))
}

async fn finish<T: 'static>(task: impl Future<Output = Result<T>> + 'static) -> Result<T> {
    spawn_with_result(task).await.map_err(|_| Error::from(STOPPING).with_applied(Applied::Unknown))?
}

fn find(handles: &Handles, name: &str) -> Result<Arc<Keyspace>> {
    handles.view.load().keyspaces.named(name).cloned().ok_or_else(|| Error::not_found("keyspace"))
}

fn list(handles: &Handles) -> Value {
    let mut rules: Vec<_> = handles.view.load().keyspaces.all().filter(|it| !it.is_built_in()).cloned().collect();
    rules.sort_by_key(|rule| (rule.name.clone(), !rule.is_active));
    rules.dedup_by(|a, b| a.name == b.name && !a.is_active);
    json!({ "keyspaces": rules.iter().map(|rule| to_json(rule)).collect::<Value>() })
}

async fn get(handles: Handles, rule: Arc<Keyspace>) -> Result<Value> {
    let mut page = to_json(&rule);
    page["groups"] = handles.groups().ok_or(STOPPING)?.describe(&rule).await;
    if rule.is_built_in() && !rule.is_active {
        page["copied_keys"] = json!(mode::copied_keys(&handles, &rule).await?);
    }
    Ok(page)
}
