//! Scheduled jobs, the routes that deliver them, and write hooks.
//!
//! ```no_run
//! use std::time::Duration;
//! use trellis::client::scheduler::{NewHook, NewJob, NewRoute};
//!
//! # async fn example(client: trellis::client::Client) -> Result<(), trellis::client::Error> {
//! client.put_route("mailer", &NewRoute::http("http://localhost:8080/mail").attempts(5)).await?;
//!
//! let reminder = NewJob::after("mailer", Duration::from_secs(3600)).meta(&serde_json::json!({ "user": 7 }))?;
//! let stored = client.put_job("mail", &reminder).await?;
//! client.cancel_job("mail", &stored.id).await?;
//!
//! client.put_job("mail", &NewJob::cron("mailer", "0 9 * * mon", "Europe/London").id("digest")).await?;
//! client.put_hook("signups", &NewHook::new("user:", "mailer")).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Invalid input fails with [`ErrorKind::Command`] and a message that names the field. Reads and `put` calls are
//! retried if a connection breaks. Other calls then fail with [`Applied::Unknown`], because a retry would return a
//! different result.

mod hook;
mod job;
mod route;

use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

#[doc(hidden)]
pub use crate::jobs::cron::parse_rfc3339;
pub use hook::{Hook, HookEvent, NewHook};
pub use job::{Attempt, Cancelled, Job, JobFilter, JobState, Missed, NewJob, StoredJob};
pub use route::{NewRoute, Retention, Retry, Route, RouteTarget};

use super::requests::RequestOverrides;
use super::routes::Address;
use super::{Applied, Client, Error, ErrorKind, Result, clock};
use crate::protocol::native::{Answer, Ask};

/// Times that a write is sent again after its connection broke.
const RESENDS_MAX: u32 = 3;
/// Largest request. It keeps an oversized frame from closing a shared connection.
const REQUEST_BYTES_MAX: usize = 32 << 20;

/// One page of a list.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct Page<T> {
    /// The entries of this page.
    #[serde(alias = "jobs", alias = "routes", alias = "hooks")]
    pub items: Vec<T>,
    /// Requests the next page. `None` after the last one.
    pub cursor: Option<String>,
}

/// Builds a request target from path segments and the non-null fields of `query`. Public only for `trellis-cli`.
#[doc(hidden)]
pub fn target(path: &[&str], query: &Json) -> String {
    let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let mut target = path.iter().fold("v1".to_owned(), |target, segment| target + "/" + &encode(segment));
    let fields = query.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    for (index, (name, value)) in fields.enumerate() {
        let value = value.as_str().map_or_else(|| value.to_string(), encode);
        target.extend([if index == 0 { "?" } else { "&" }, name, "=", &value]);
    }
    target
}

/// The status and JSON text of a reply. Public only for `trellis-cli`.
#[doc(hidden)]
#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub body: String,
    was_resent: bool,
}

impl Response {
    /// Decodes a success, or converts the node's error.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T> {
        if (200..300).contains(&self.status) {
            return serde_json::from_str(&self.body).map_err(Error::unexpected);
        }

        let body: Json = serde_json::from_str(&self.body).unwrap_or_default();
        let error = &body["error"];
        let kind = match (self.status, error["code"].as_str()) {
            (401 | 403, _) => ErrorKind::Denied,
            (_, Some("busy")) => ErrorKind::Busy,
            (_, Some("shutdown")) => ErrorKind::Shutdown,
            (_, Some("disk_failed")) => ErrorKind::DiskFailed,
            (503, _) => ErrorKind::NoQuorum,
            (504, _) => ErrorKind::Timeout,
            (507, _) => ErrorKind::OutOfMemory,
            _ => ErrorKind::Command,
        };

        let mut message = error["message"].as_str().map_or_else(|| format!("status {}", self.status), str::to_owned);
        if let Some(field) = error["field"].as_str().filter(|field| !message.contains(field)) {
            message = format!("{field}: {message}");
        }
        let applied = if error["applied"] == "unknown" { Applied::Unknown } else { Applied::No };
        if applied == Applied::Unknown && !message.contains("applied: unknown") {
            message.push_str(", applied: unknown");
        }

        let error = Error::new(kind, applied, message);
        Err(if self.was_resent { error.in_doubt() } else { error })
    }

    pub(super) fn optional<T: DeserializeOwned>(&self) -> Result<Option<T>> {
        (self.status != 404).then(|| self.parse()).transpose()
    }
}

impl Client {
    /// Sends a request to `node`, or to any node. A request with a body must be safe to repeat. Public only for
    /// `trellis-cli`.
    #[doc(hidden)]
    pub async fn json_request(&self, node: Option<&str>, method: &str, target: &str, body: &str) -> Result<Response> {
        let request = format!("{method} {target}\n{body}");
        if request.len() > REQUEST_BYTES_MAX {
            return Err(invalid(format_args!("the request exceeds the limit of {REQUEST_BYTES_MAX} bytes")));
        }

        let node = node.map(Address::from);
        let deadline = self.deadline(RequestOverrides::default());
        let _permit = self.inner.reserve(1, request.len(), deadline).await?;
        let ask = Ask::Admin(request.trim_end().as_bytes());

        let mut resends = 0;
        loop {
            let was_resent = resends > 0;
            let read = |answer: Answer<'_>| match answer {
                Answer::Admin { status, body } => {
                    Some(Ok(Response { status, body: String::from_utf8(body.to_vec()).ok()?, was_resent }))
                }
                _ => None,
            };
            let result = self.inner.ask(&ask, node.as_ref(), method == "GET", deadline, read).await;

            let was_interrupted = result.as_ref().is_err_and(|error| error.applied() == Applied::Unknown);
            if !was_interrupted || body.is_empty() || resends == RESENDS_MAX || clock::now() >= deadline {
                return result.map_err(|error| if was_resent { error.in_doubt() } else { error });
            }
            resends += 1;
        }
    }

    async fn call_path(&self, method: &str, path: &[&str]) -> Result<Response> {
        self.json_request(None, method, &target(path, &Json::Null), "").await
    }

    async fn send_json<T: DeserializeOwned>(&self, method: &str, path: &[&str], body: impl Serialize) -> Result<T> {
        let body = serde_json::to_string(&body).map_err(invalid)?;
        self.json_request(None, method, &target(path, &Json::Null), &body).await?.parse()
    }

    async fn list_page<T: DeserializeOwned>(&self, path: &[&str], query: Json) -> Result<Page<T>> {
        self.json_request(None, "GET", &target(path, &query), "").await?.parse()
    }
}

fn invalid(reason: impl std::fmt::Display) -> Error {
    Error::not_applied(ErrorKind::Command, reason.to_string())
}

/// Rounds up, so that a job is never early.
fn duration_json(duration: Duration) -> Json {
    format!("{}ms", duration.as_nanos().div_ceil(1_000_000)).into()
}
