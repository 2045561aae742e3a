//! The JSON API for jobs, routes and hooks, shared by HTTP, gRPC and the native protocol.
//!
//! A request is validated completely before anything is stored. Bodies can hold secrets and are never logged.

mod create;
pub(super) mod error;
pub(super) mod fields;
mod hook;
mod job;
mod query;
mod route;

use std::time::Duration;

use serde::Serialize;

use self::error::{Error, Result};
use self::query::Query;
use crate::actors::connection::handles::Handles;
use crate::actors::scheduler::records::Records;
use crate::base::counters::Counter;
use crate::base::error::{BUSY, Kind};
use crate::base::user::User;
use crate::jobs::endpoint::Endpoint;

/// Largest request body.
pub(crate) const BODY_BYTES_MAX: usize = 32 << 20;
/// What a request takes from the budget for requests in flight, in addition to its body.
const REQUEST_COST_BYTES: usize = 64 << 10;
const LISTING_COST_BYTES: usize = 2 << 20;
/// How long a request waits for the node to start.
const READY_WAIT: Duration = Duration::from_secs(3);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An HTTP status and a JSON body.
type Response = (u16, String);

impl Handles {
    /// Serves a request for a target such as `v1/jobs/mail?state=dead`. `user` is `None` if authentication is disabled
    /// or the caller has already used [`Endpoint::authorize`].
    pub(crate) async fn jobs_api(&self, user: Option<&User>, method: &str, target: &str, body: &[u8]) -> Response {
        serve(self, user, method, target, body).await.unwrap_or_else(Error::into_response)
    }
}

async fn serve(handles: &Handles, user: Option<&User>, method: &str, target: &str, body: &[u8]) -> Result<Response> {
    let endpoint = Endpoint::parse(target)?.ok_or_else(|| Error::not_found("page"))?;
    if user.is_some_and(|user| endpoint.authorize(user, method).is_err()) {
        handles.note(Counter::Denied);
        return Err(Error::new(403, "forbidden", "permission denied"));
    }
    if body.len() > BODY_BYTES_MAX {
        return Err(body_error());
    }
    let (parameters, cost): (&[&str], _) = match (method, &endpoint) {
        ("GET", Endpoint::AllJobs | Endpoint::Jobs(_)) => {
            (&["cursor", "limit", "state", "from", "to"], LISTING_COST_BYTES)
        }
        ("GET", Endpoint::Routes | Endpoint::Hooks) => (&["cursor", "limit"], LISTING_COST_BYTES),
        _ => (&[], REQUEST_COST_BYTES),
    };

    let Ok(_permit) = handles.live.job_requests.try_acquire_many((cost + body.len()) as u32) else {
        handles.note(Counter::Busy);
        return Err(BUSY.into());
    };
    wait_until_ready(handles, method != "GET").await?;
    if let Endpoint::Keyspaces(name) = &endpoint {
        return super::keyspaces::serve(handles, method, name.as_deref(), target, body).await;
    } else if let ("POST", Endpoint::Recovery(name)) = (method, &endpoint) {
        return super::keyspaces::serve_recovery(handles, name, target).await;
    }
    let (records, query) = (Records(handles), Query::parse(target, parameters)?);
    match (method, &endpoint) {
        ("GET", Endpoint::AllJobs) => job::list(records, None, query).await,
        ("GET", Endpoint::Jobs(collection)) => job::list(records, Some(collection), query).await,
        ("POST", Endpoint::Jobs(collection)) => create::create(records, collection, None, body).await,
        ("PUT", Endpoint::Job(collection, id)) => create::create(records, collection, Some(id), body).await,
        ("GET", Endpoint::Job(collection, id)) => job::get(records, collection, id).await,
        ("DELETE", Endpoint::Job(collection, id)) => job::cancel(records, collection, id).await,
        ("POST", Endpoint::Retry(collection, id)) => job::retry(records, collection, id).await,
        ("GET", Endpoint::Routes) => route::list(records, query).await,
        ("PUT", Endpoint::Route(id)) => route::put(records, id, body).await,
        ("GET", Endpoint::Route(id)) => route::get(records, id).await,
        ("DELETE", Endpoint::Route(id)) => route::delete(records, id).await,
        ("GET", Endpoint::Hooks) => hook::list(records, query).await,
        ("PUT", Endpoint::Hook(id)) => hook::put(records, id, body).await,
        ("GET", Endpoint::Hook(id)) => hook::get(records, id).await,
        ("DELETE", Endpoint::Hook(id)) => hook::delete(records, id).await,
        _ => Err(Error::new(405, "method_not_allowed", "the path does not support this method")),
    }
}

/// Waits while clients are paused, as they are at startup.
async fn wait_until_ready(handles: &Handles, writes: bool) -> Result<()> {
    let deadline = handles.clock.monotonic() + READY_WAIT;
    while handles.is_paused(writes) && handles.clock.monotonic() < deadline {
        tokio::time::sleep(READY_POLL_INTERVAL).await;
    }
    if handles.is_paused(writes) {
        return Err(Kind::Timeout.not_applied("clients are paused (CLIENT PAUSE)").into());
    }
    Ok(())
}

fn body_error() -> Error {
    Error::too_large("body", BODY_BYTES_MAX, "bytes")
}

/// The response to a body of more than [`BODY_BYTES_MAX`] bytes.
pub(crate) fn body_too_large() -> Response {
    body_error().into_response()
}

fn respond(status: u16, body: &impl Serialize) -> Response {
    (status, serde_json::to_string(body).expect("responses have only string keys"))
}

fn put_status(replaced: bool) -> u16 {
    if replaced { 200 } else { 201 }
}
