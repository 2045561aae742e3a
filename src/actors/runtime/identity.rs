//! The identity and credentials that a node presents to peers. Built in `node::identity`.

use std::net::SocketAddr;
use std::sync::Arc;

use super::auth::Authenticator;
use crate::access::handshake::AuthMethod;
use crate::base::id::{ClusterName, NodeId};
use crate::base::limits::DIAL_TIMEOUT;
use crate::net::client::{Client, ClientError};
use crate::net::tls::{MEMBER, Tls, is_for};
use crate::net::{Connector, Net, Stream};

/// A node's names, credentials and transport settings.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The network.
    pub net: Net,
    /// The cluster name.
    pub cluster: ClusterName,
    /// The node ID.
    pub node: NodeId,
    /// Identifies this run of the node.
    pub incarnation: u64,
    /// The authenticator and cluster keys, if secrets are configured.
    pub guard: Option<Arc<Authenticator>>,
    /// The TLS configuration, if enabled.
    pub tls: Option<Arc<Tls>>,
}

impl Identity {
    #[cfg(test)]
    pub(crate) fn for_tests(node: NodeId, incarnation: u64) -> Self {
        Self { net: Net::Os, cluster: "c".parse().expect("a name"), node, incarnation, guard: None, tls: None }
    }

    /// Returns the authenticator if clients must log in.
    pub fn client_authenticator(&self) -> Option<&Arc<Authenticator>> {
        self.guard.as_ref().filter(|guard| guard.requires_login())
    }

    /// Returns the credentials for outgoing connections.
    pub fn pass(&self) -> AuthMethod {
        self.guard.as_ref().map_or(AuthMethod::None, |guard| AuthMethod::Member(guard.keys()))
    }

    /// Returns the network and TLS settings for outgoing connections.
    pub fn connector(&self) -> Connector {
        Connector { net: self.net, tls: self.tls.as_deref().and_then(Tls::client_config).cloned() }
    }

    /// Returns false if members use mutual TLS and the other side has no certificate for `node`, or for any member.
    pub(crate) fn is_certified(&self, stream: &Stream, node: Option<&str>) -> bool {
        let name = node.map_or_else(|| MEMBER.to_owned(), |node| format!("{node}.{MEMBER}"));
        self.tls.as_ref().is_none_or(|tls| !tls.is_mutual())
            || stream.peer_certificate().is_some_and(|certificate| is_for(&certificate, &name))
    }

    /// Opens a connection for a single exchange, without requiring a particular node ID.
    ///
    /// # Errors
    /// Any [`ClientError`] except `Failed` and `Timeout`. No request has been sent.
    pub async fn dial(&self, to: SocketAddr) -> Result<Client, ClientError> {
        Client::connect(self.connector(), to, (self.pass(), self.cluster.as_str()), DIAL_TIMEOUT).await
    }
}
