//! Opens connections to members on the current path, and carries gossip where UDP does not reach.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use actix::Addr;

use super::{Check, Open, Paths, SendDatagram, SetAddresses};
use crate::actors::runtime::identity::Identity;
use crate::base::id::NodeId;
use crate::base::round_trip::RoundTrip;
use crate::cluster::paths::{Path, PathTable, is_outbound_only};
use crate::net::Stream;
use crate::net::client::{Client, ClientError};
use crate::net::shard_port::Shard;

/// A node's means to reach other members. Any thread may use it.
#[derive(Clone, Debug)]
pub(crate) struct Dialer {
    pub(crate) identity: Identity,
    pub(crate) round_trip: RoundTrip,
    pub(crate) table: Arc<PathTable>,
    actor: Option<Addr<Paths>>,
}

impl Dialer {
    /// A dialer that knows only direct paths.
    pub(crate) fn direct(identity: Identity, round_trip: RoundTrip) -> Self {
        Self { identity, round_trip, table: Arc::default(), actor: None }
    }

    pub(crate) fn with_paths(self, table: Arc<PathTable>, actor: Addr<Paths>) -> Self {
        Self { table, actor: Some(actor), ..self }
    }

    /// Connects to the same store (`shard`) of the member at `to`. TLS is end to end on every path.
    pub(crate) async fn connect(
        &self,
        to: SocketAddr,
        path: Path,
        shard: Shard,
        node: Option<&NodeId>,
    ) -> io::Result<Stream> {
        let connector = self.identity.connector();
        let timeout = self.round_trip.dial_timeout();
        match self.actor.as_ref().filter(|_| path != Path::Direct) {
            Some(actor) => {
                let opened = actor.send(Open { to, path, shard: shard.index as u16 }).await;
                connector.secure(opened.map_err(io::Error::other)??.take_over()?, node, timeout).await
            }
            None if is_outbound_only(to) => Err(io::Error::other("the member is outbound-only and has not connected")),
            None => connector.connect_from(shard, to, node, timeout).await,
        }
    }

    /// Opens a connection for a single exchange with the node at `to`, whatever its ID.
    pub(crate) async fn client(&self, to: SocketAddr) -> Result<Client, ClientError> {
        let stream =
            self.connect(to, self.table.path(to), Shard::ONLY, None).await.map_err(ClientError::Unreachable)?;
        Client::over(stream, (self.identity.pass(), self.identity.cluster.as_str())).await
    }

    /// Sends a gossip datagram over control connections, or drops it if there is no path.
    pub(crate) fn tunnel(&self, to: SocketAddr, datagram: Vec<u8>) {
        if let Some(actor) = &self.actor {
            actor.do_send(SendDatagram(to, datagram.into()));
        }
    }

    /// Checks the path to a member now, because a link to it has failed.
    pub(crate) fn check(&self, to: SocketAddr) {
        if let Some(actor) = &self.actor {
            actor.do_send(Check(to));
        }
    }

    /// Sets this node's gossip address, and the addresses at which it looks for members that are not in its view.
    pub(crate) fn set_addresses(&self, own: SocketAddr, seeds: Vec<SocketAddr>) {
        if let Some(actor) = &self.actor {
            actor.do_send(SetAddresses { own, seeds });
        }
    }
}
