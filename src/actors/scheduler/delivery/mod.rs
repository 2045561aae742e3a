//! Sends a job's payload to its route's target.

mod exec;
mod webhook;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

pub(crate) use self::webhook::parse_secret;
use crate::actors::connection::handles::Handles;
use crate::actors::pubsub::Publish;
use crate::base::channel::Kind;
use crate::base::hlc::UnixMs;
use crate::jobs::route::Target;
use crate::net::http_client::HttpClient;

const CHANNEL_BYTES_MAX: usize = 1024;
const UNDECLARED: &str = "the command is not declared under [commands] in this node's configuration file";

/// What one attempt sends.
#[derive(Clone, Copy)]
pub(crate) struct Delivery<'a> {
    /// The delivery ID, shared by all attempts of an occurrence.
    pub(crate) id: &'a str,
    pub(crate) collection: &'a str,
    pub(crate) job_id: &'a str,
    pub(crate) trigger_ms: UnixMs,
    /// Counts from 1.
    pub(crate) attempt: u32,
    pub(crate) payload: &'a Bytes,
    pub(crate) now: UnixMs,
}

/// The target's response. The default is a success.
#[derive(Debug, Default)]
pub(crate) struct Response {
    pub(crate) status: Option<u16>,
    /// Stored in the job's history and logged, so it must be short and free of credentials.
    pub(crate) error: Option<String>,
    pub(crate) retry_after_ms: Option<u64>,
}

impl Response {
    pub(crate) fn http(status: u16) -> Self {
        let error = match status {
            200..300 => None,
            300..400 => Some(format!("HTTP {status}: redirects are not followed")),
            _ => Some(format!("HTTP {status}")),
        };
        Self { status: Some(status), error, retry_after_ms: None }
    }

    pub(crate) fn failed(error: impl Into<String>) -> Self {
        Self { error: Some(error.into()), ..Self::default() }
    }
}

/// Performs deliveries. The simulator supplies its own.
pub(crate) trait Transport {
    /// Dropping the future aborts the delivery.
    fn send<'a>(&'a self, target: &'a Target, delivery: Delivery<'a>) -> LocalBoxFuture<'a, Response>;
}

/// Checks a target against this node's settings. An error has the name of the invalid field and the reason.
pub(crate) fn check_target(handles: &Handles, target: &Target) -> Result<(), (&'static str, String)> {
    match target {
        Target::Http { url, headers, .. } => {
            let (uri, _) = webhook::parse_url(url).map_err(|reason| ("url", reason))?;
            let host = uri.host().unwrap_or_default();
            handles.live.address_policy.check_host(host).map_err(|refused| ("url", refused.to_string()))?;
            webhook::parse_headers(headers).map(drop).map_err(|reason| ("headers", reason))
        }
        Target::Publish { channel } if channel.is_empty() || channel.len() > CHANNEL_BYTES_MAX => {
            Err(("channel", format!("must have 1 to {CHANNEL_BYTES_MAX} bytes")))
        }
        Target::Exec { command } if !handles.live.commands.contains_key(command) => Err(("command", UNDECLARED.into())),
        Target::Publish { .. } | Target::Exec { .. } => Ok(()),
    }
}

/// Delivers to real servers, subscribers and processes.
pub(crate) struct OsTransport {
    handles: Handles,
    client: HttpClient,
}

impl OsTransport {
    pub(crate) fn new(handles: Handles) -> Self {
        Self { client: HttpClient::new(handles.live.address_policy.clone(), handles.live.deliveries_max), handles }
    }

    async fn deliver(&self, target: &Target, delivery: Delivery<'_>) -> Response {
        match target {
            Target::Http { url, secret, headers } => {
                match webhook::request(url, secret.as_deref(), headers, delivery) {
                    Ok(request) => webhook::send(&self.client, request, || self.handles.clock.wall_ms()).await,
                    Err(error) => Response::failed(format!("invalid route: {error}")),
                }
            }
            Target::Publish { channel } => {
                let channel = channel.clone().into();
                let payload = delivery.payload.clone();
                match self.handles.hub.send(Publish { kind: Kind::Channel, channel, payload }).await {
                    Ok(_subscribers) => Response::default(),
                    Err(_) => Response::failed("the node is stopping"),
                }
            }
            Target::Exec { command } => match self.handles.live.commands.get(command) {
                Some(argv) => exec::run(command, argv, delivery).await,
                None => Response::failed(UNDECLARED),
            },
        }
    }
}

impl Transport for OsTransport {
    fn send<'a>(&'a self, target: &'a Target, delivery: Delivery<'a>) -> LocalBoxFuture<'a, Response> {
        Box::pin(self.deliver(target, delivery))
    }
}
