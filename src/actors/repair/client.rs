//! Sends a repair session's requests to its peer and counts the bytes transferred.

use std::cell::RefCell;
use std::rc::Rc;

use actix::prelude::*;
use bytes::Bytes;

use crate::actors::replication::{Outgoing, Push, Replication, call_peer_within};
use crate::base::counters::{Counter, Counters};
use crate::base::limits::REQUEST_TIMEOUT;
use crate::cluster::view::PeerIx;
use crate::protocol::native::frame::{self, Call, LENGTH_BYTES};
use crate::protocol::native::{Answer, Ask};

/// The peer timed out or sent an invalid reply, or this node is stopping. Entries already transferred are kept.
#[derive(Debug)]
pub(super) struct RepairAborted;

impl<E: std::error::Error> From<E> for RepairAborted {
    fn from(_: E) -> Self {
        Self
    }
}

/// A client for repair requests to one peer.
#[derive(Clone)]
pub(super) struct RepairClient {
    peer: PeerIx,
    replication: Addr<Replication>,
    /// Carries requests. Records stay with `replication`, which tracks what the peer has missed.
    links: Addr<Replication>,
    counters: Rc<RefCell<Counters>>,
}

impl RepairClient {
    pub(super) fn new(peer: PeerIx, replication: Addr<Replication>, counters: Rc<RefCell<Counters>>) -> Self {
        Self { peer, links: replication.clone(), replication, counters }
    }

    pub(super) fn with_request_links(self, links: Addr<Replication>) -> Self {
        Self { links, ..self }
    }

    pub(super) fn peer(&self) -> PeerIx {
        self.peer
    }

    pub(super) fn count(&self, counter: Counter, n: usize) {
        self.counters.borrow_mut().add(counter, n as u64);
    }

    /// Sends a request and returns the reply's payload.
    pub(super) async fn ask(&self, ask: &Ask<'_>) -> Result<Bytes, RepairAborted> {
        let call = Call::ask(ask);
        self.count(Counter::SyncBytes, LENGTH_BYTES + call.bytes());
        let payload = call_peer_within(&self.links, self.peer, call, REQUEST_TIMEOUT).await?;
        self.count(Counter::SyncBytes, LENGTH_BYTES + payload.len());
        Ok(payload)
    }

    /// Sends a request that must be answered with `Done`.
    pub(super) async fn confirm(&self, ask: &Ask<'_>) -> Result<(), RepairAborted> {
        match frame::decode_answer(&self.ask(ask).await?) {
            Some(Answer::Done) => Ok(()),
            _ => Err(RepairAborted),
        }
    }

    /// Sends records and waits for their acknowledgement.
    pub(super) async fn push(&self, bytes: Vec<u8>, records: Vec<Outgoing>) -> Result<(), RepairAborted> {
        self.count(Counter::SyncBytes, bytes.len());
        let pushed = self.replication.send(Push { peer: self.peer, bytes, records });
        let pushed = tokio::time::timeout(REQUEST_TIMEOUT, pushed).await??;
        if pushed { Ok(()) } else { Err(RepairAborted) }
    }
}
