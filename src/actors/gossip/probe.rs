//! Probes a seed over TCP to find out why it does not answer gossip. The result appears in logs and readiness checks.

use std::net::SocketAddr;
use std::time::Duration;

use crate::actors::runtime::identity::Identity;
use crate::net::client::ClientError;

/// Timeout for the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// Connects to `address` and returns a human-readable diagnosis.
pub(super) async fn diagnose(identity: &Identity, address: SocketAddr) -> String {
    let connected =
        tokio::time::timeout(HANDSHAKE_TIMEOUT, identity.dial(address)).await.unwrap_or_else(|late| Err(late.into()));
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
