//! The typed API for jobs, routes and hooks. A protocol calls [`admit`], then one function of a submodule.
//!
//! A request is validated completely before anything is stored. Bodies can hold secrets and are never logged.

pub(crate) mod create;
pub(super) mod hook;
pub(crate) mod job;
pub(crate) mod query;
pub(crate) mod route;

use std::time::Duration;

use tokio::sync::SemaphorePermit;

use super::error::{Error, Result};
use crate::actors::connection::handles::Handles;
use crate::actors::runtime::wait::wait_until;
use crate::base::counters::Counter;
use crate::base::error::{BUSY, Kind};
use crate::base::user::User;
use crate::jobs::endpoint::Endpoint;

/// Largest request body.
pub(crate) const BODY_BYTES_MAX: usize = 32 << 20;
/// Largest definition of a route. The scheduler reads a route for every batch of jobs.
const ROUTE_BYTES_MAX: usize = 64 << 10;
/// What a request takes from the budget for requests in flight, in addition to its body.
const REQUEST_COST_BYTES: usize = 64 << 10;
const LISTING_COST_BYTES: usize = 2 << 20;
/// How long a request waits for the node to start.
const READY_WAIT: Duration = Duration::from_secs(3);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Checks a request's names, permissions and size, and waits until the node can serve it. The permit is its share of
/// the budget. `user` is `None` if authentication is disabled or the caller has already used [`Endpoint::authorize`].
pub(crate) async fn admit<'a>(
    handles: &'a Handles,
    user: Option<&User>,
    method: &str,
    endpoint: &Endpoint,
    body_bytes: usize,
) -> Result<SemaphorePermit<'a>> {
    endpoint.check_names()?;
    if user.is_some_and(|user| endpoint.authorize(user, method).is_err()) {
        handles.note(Counter::Denied);
        return Err(Error::forbidden());
    }
    if body_bytes > BODY_BYTES_MAX {
        return Err(body_too_large());
    }

    let cost = match (method, endpoint) {
        ("GET", Endpoint::AllJobs | Endpoint::Jobs(_) | Endpoint::Routes | Endpoint::Hooks) => LISTING_COST_BYTES,
        _ => REQUEST_COST_BYTES,
    };
    let Ok(permit) = handles.live.job_requests.try_acquire_many((cost + body_bytes) as u32) else {
        handles.note(Counter::Busy);
        return Err(BUSY.into());
    };

    // A node that has lost the other members' data is paused for a while after it starts.
    if !matches!(endpoint, Endpoint::Recovery(_)) {
        wait_until_ready(handles, method != "GET").await?;
    }
    if matches!((method, endpoint), ("PUT", Endpoint::Route(_))) && body_bytes > ROUTE_BYTES_MAX {
        return Err(Error::too_large("body", ROUTE_BYTES_MAX, "bytes"));
    }
    Ok(permit)
}

/// Waits while clients are paused, as they are at startup.
async fn wait_until_ready(handles: &Handles, writes: bool) -> Result<()> {
    let deadline = handles.clock.monotonic() + READY_WAIT;
    wait_until(READY_POLL_INTERVAL, &|| !handles.is_paused(writes) || handles.clock.monotonic() >= deadline).await;
    if handles.is_paused(writes) {
        return Err(Kind::Timeout.not_applied("clients are paused (CLIENT PAUSE)").into());
    }
    Ok(())
}

pub(crate) fn body_too_large() -> Error {
    Error::too_large("body", BODY_BYTES_MAX, "bytes")
}
