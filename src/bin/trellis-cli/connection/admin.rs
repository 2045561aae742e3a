//! Admin requests that any node can answer, and the replies of the admin API.

use serde::de::DeserializeOwned;
use serde_json::Value as Json;

use trellis::client::scheduler::Response;
use trellis::protocol::backup::Request;

use super::cluster::Cluster;
use super::retry::{ATTEMPTS_MAX, RETRY_DELAY, is_transient};
use crate::failure::Failure;

/// Sends a request to any node, and repeats it after a transient error.
pub(crate) async fn send(cluster: &Cluster, request: &Request) -> Result<(u16, Json), Failure> {
    send_encoded(cluster, &request.encode()).await
}

pub(crate) async fn send_encoded(cluster: &Cluster, request: &[u8]) -> Result<(u16, Json), Failure> {
    let mut result = cluster.client.admin(None, request).await;
    for _ in 1..ATTEMPTS_MAX {
        if !result.as_ref().map_or_else(is_transient, |(status, _)| *status == 503) {
            break;
        }
        tokio::time::sleep(RETRY_DELAY).await;
        result = cluster.client.admin(None, request).await;
    }
    result.map_err(|error| cluster.failure(&error))
}

pub(crate) fn reason(status: u16, body: &Json) -> &str {
    match status {
        404 => "the node runs an older release; upgrade it",
        _ => body["error"]["message"].as_str().unwrap_or("unexpected reply"),
    }
}

pub(crate) fn parse<T: DeserializeOwned>(response: &Response) -> Result<T, Failure> {
    response.parse().map_err(|error| Failure::Request(error.to_string()))
}
