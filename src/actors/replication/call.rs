//! Calls a peer over the links of a replication actor. Every request that needs an answer is sent from here.

use std::time::Duration;

use actix::Addr;
use bytes::Bytes;
use futures_util::FutureExt;

use super::{CallPeer, LinkError, Replication};
use crate::cluster::view::PeerIx;
use crate::protocol::native::frame::Call;

/// Why a call has no answer.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error(transparent)]
    Link(LinkError),
    /// The call has timed out, or this node is stopping. The outcome is unknown.
    #[error("the member does not answer")]
    NoAnswer,
}

/// Queues a call at once. The future gives the payload of the answer's frame; dropping it cancels a queued call.
#[inline]
pub(crate) fn call_peer(
    links: &Addr<Replication>,
    peer: PeerIx,
    call: Call,
) -> impl Future<Output = Result<Bytes, PeerError>> + use<> {
    links.send(CallPeer { peer, call }).map(|delivery| match delivery {
        Ok(answer) => answer.map_err(PeerError::Link),
        Err(_) => Err(PeerError::NoAnswer),
    })
}

/// Like [`call_peer`], with a timeout.
pub(crate) fn call_peer_within(
    links: &Addr<Replication>,
    peer: PeerIx,
    call: Call,
    limit: Duration,
) -> impl Future<Output = Result<Bytes, PeerError>> + use<> {
    let answer = call_peer(links, peer, call);
    async move { tokio::time::timeout(limit, answer).await.unwrap_or(Err(PeerError::NoAnswer)) }
}

/// Queues a call whose answer does not matter.
pub(crate) fn notify_peer(links: &Addr<Replication>, peer: PeerIx, call: Call) {
    links.do_send(CallPeer { peer, call });
}
