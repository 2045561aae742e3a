//! The messages to and from the paths actor.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use actix::{Message, Recipient};
use bytes::Bytes;

use crate::cluster::paths::Path;
use crate::net::Handover;
use crate::protocol::paths::{self, Token};

/// Tells the actor where to deliver connections, datagrams and changes.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Recipients {
    /// Serves a connection on a store's thread, as if the listener had accepted it.
    pub(crate) serve: Arc<dyn Fn(Handover, usize) + Send + Sync>,
    pub(crate) gossip: Recipient<Tunnelled>,
    pub(crate) links: Vec<Recipient<PathChanged>>,
}

/// The member at this address has a new path, or has reconnected.
#[derive(Message, Clone, Copy)]
#[rtype(result = "()")]
pub(crate) struct PathChanged(pub(crate) SocketAddr);

/// A gossip datagram from the member at this address.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Tunnelled(pub(crate) SocketAddr, pub(crate) Bytes);

/// The listener has accepted a control connection or a leg.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Arrived(pub(crate) Token, pub(crate) Handover);

#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct SetAddresses {
    pub(super) own: SocketAddr,
    pub(super) seeds: Vec<SocketAddr>,
}

/// Opens a reversed or relayed connection.
#[derive(Message)]
#[rtype(result = "io::Result<Handover>")]
pub(super) struct Open {
    pub(super) to: SocketAddr,
    pub(super) path: Path,
    pub(super) shard: u16,
}

#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct SendDatagram(pub(super) SocketAddr, pub(super) Bytes);

/// Pings the member at this address now.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct Check(pub(super) SocketAddr);

/// A message has arrived on the control connection `id`.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct Received {
    pub(super) from: SocketAddr,
    pub(super) id: u64,
    pub(super) message: paths::Message,
}
