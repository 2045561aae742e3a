//! Client configuration.

use std::sync::Arc;
use std::time::Duration;

use super::Client;
use super::error::Error;
use super::inner::Inner;
use crate::access::handshake::{AuthMethod, Login};
use crate::base::id::ClusterName;
use crate::base::level::Level;
use crate::net::tls::TlsClientConfig;
use crate::net::{Connector, Net};

/// The maximum timeout of a call. Nodes remember request IDs for 30 s, so a later retry could be applied twice.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(20);
/// Slightly longer than the node's own timeout, so that the caller gets the node's more specific error.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(6);
/// A second connection lets small replies bypass a large one. Nodes have too few cores to benefit from more.
const CONNECTIONS_PER_NODE: usize = 2;
/// Half of the default admission limit of one arbiter on a node.
const IN_FLIGHT_MAX: usize = 16 * 1024;
/// Default limit on the memory held by requests in flight.
const IN_FLIGHT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Settings of a [`Client`].
#[derive(Clone, Debug)]
pub struct Options {
    pub(super) cluster: ClusterName,
    pub(super) consistency: Option<Level>,
    pub(super) timeout: Duration,
    pub(super) connections_per_node: usize,
    pub(super) in_flight_max: usize,
    pub(super) in_flight_bytes_max: usize,
    pub(super) connector: Connector,
    pub(super) credentials: AuthMethod,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            cluster: ClusterName::standard(),
            consistency: None,
            timeout: TIMEOUT_DEFAULT,
            connections_per_node: CONNECTIONS_PER_NODE,
            in_flight_max: IN_FLIGHT_MAX,
            in_flight_bytes_max: IN_FLIGHT_BYTES_MAX,
            connector: Net::Os.into(),
            credentials: AuthMethod::None,
        }
    }
}

impl Options {
    /// Sets the cluster name. The default is `trellis`. A node with a different cluster name rejects the client.
    #[must_use]
    pub fn cluster_name(self, cluster: ClusterName) -> Self {
        Self { cluster, ..self }
    }

    /// Sets the credentials: a user from `--users-file`, or `default` with the password from `--password-file`. They
    /// are sent in plain text unless TLS is enabled.
    #[must_use]
    pub fn user(self, name: impl Into<String>, password: impl Into<String>) -> Self {
        let login = Login { user: name.into(), password: password.into().into() };
        Self { credentials: AuthMethod::Login(Arc::new(login)), ..self }
    }

    /// Enables TLS. Each node must present a member certificate issued by an authority that `tls` trusts.
    #[must_use]
    pub fn tls(self, tls: TlsClientConfig) -> Self {
        Self { connector: Connector { tls: Some(tls), ..self.connector }, ..self }
    }

    /// Sets the default consistency level. If unset, that of the key's keyspace or of the nodes applies.
    #[must_use]
    pub fn consistency(self, level: Level) -> Self {
        Self { consistency: Some(level), ..self }
    }

    /// Sets the default timeout of a call, including retries. The default is 6 s and the maximum is [`TIMEOUT_MAX`].
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: timeout.min(TIMEOUT_MAX), ..self }
    }

    /// Sets the maximum number of connections per node. The default is 2 and the minimum is 1. Additional connections
    /// are opened only when the existing ones are busy.
    #[must_use]
    pub fn connections_per_node(self, connections: usize) -> Self {
        Self { connections_per_node: connections.max(1), ..self }
    }

    /// Sets the maximum number of operations in flight. The default is 16,384 and the minimum is 1. Further calls wait,
    /// up to their timeout.
    #[must_use]
    pub fn in_flight_max(self, operations: usize) -> Self {
        Self { in_flight_max: operations.clamp(1, u32::MAX as usize), ..self }
    }

    /// Sets the maximum size of the keys and values in flight. The default is 64 MiB. A call that exceeds the limit by
    /// itself waits until no other call is in flight.
    #[must_use]
    pub fn in_flight_bytes_max(self, bytes: usize) -> Self {
        Self { in_flight_bytes_max: bytes.clamp(1024, u32::MAX as usize), ..self }
    }

    /// Connects to the first seed that responds and discovers the other members from it. If every seed is the path of
    /// a Unix socket, all requests go through those sockets.
    ///
    /// A seed may take the [timeout](Self::timeout) to accept the login, but at least 2 s and at most 10 s. The next
    /// seed is tried after one second.
    ///
    /// # Errors
    /// Returns `Unreachable` if no seed responds, or `Refused` if the handshake fails.
    pub async fn connect<S: AsRef<str>>(self, seeds: impl IntoIterator<Item = S>) -> Result<Client, Error> {
        // A URL is not a valid seed, but its password must not reach an error or the resolver.
        let seeds = seeds.into_iter().map(|seed| crate::config::redact::address(seed.as_ref()).into()).collect();
        Ok(Client { inner: Inner::start(self, seeds).await? })
    }
}
