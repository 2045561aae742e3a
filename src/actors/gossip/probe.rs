//! Probes a seed over TCP to find out why it does not answer gossip. The result appears in logs and readiness checks.

use std::net::SocketAddr;
use std::time::Duration;

use crate::actors::paths::Dialer;
use crate::net::client::ClientError;

/// Timeout for the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Round trips by which `HANDSHAKE_TIMEOUT` grows between distant sites.
const HANDSHAKE_ROUND_TRIPS: u64 = 4;

/// Connects to `address` and returns a human-readable diagnosis.
pub(super) async fn diagnose(dialer: &Dialer, address: SocketAddr) -> String {
    let identity = &dialer.identity;
    let timeout = dialer.round_trip.allow(HANDSHAKE_TIMEOUT, HANDSHAKE_ROUND_TRIPS);
    let connected =
        tokio::time::timeout(timeout, dialer.client(address)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));

    match connected.map(|client| client.welcomed) {
        Ok(welcomed) if welcomed.node == identity.node.as_str() => "the seed has this node's id".into(),
        Ok(welcomed) if welcomed.was_challenged && identity.guard.is_none() => {
            "its cluster has a key: --cluster-key-file".into()
        }
        Ok(_) => "the seed is reachable over TCP, not over UDP".into(),
        Err(ClientError::Unreachable(error)) => error.to_string(),
        Err(other) => other.to_string(),
    }
}
