//! Registers and wakes the clients that are blocked on this store's keys. The rules are in
//! `storage::concurrency::waiters`.

use std::time::Duration;

use actix::prelude::*;

use super::{StoreActor, is_first_serving};
use crate::base::op::Op;
use crate::base::slot::Partition;
use crate::cluster::view::PeerIx;
use crate::protocol::waiters::{Wait, WaitEvent};

pub(super) const SWEEP_EVERY: Duration = Duration::from_millis(500);

/// Reports an event for waits of one node's clients.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct UpdateWaits {
    pub(crate) node: PeerIx,
    pub(crate) event: WaitEvent,
    pub(crate) waits: Vec<Wait>,
    pub(crate) waker: Recipient<WakeWaits>,
}

/// Wakes clients of a node.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct WakeWaits(pub(crate) PeerIx, pub(crate) Vec<Wait>);

handlers!(
    fn handle(self: &mut StoreActor, UpdateWaits { node, event, waits, waker }: UpdateWaits) {
        let now = self.clock.unix_ms();
        for wait in waits {
            self.blocked.update(node, event, wait, now);
        }
        self.blocked_waker = Some(waker);
        self.wake_blocked(now);
    }
);

impl StoreActor {
    #[inline]
    pub(super) fn wake_blocked(&mut self, now: u64) {
        let Some(waker) = &self.blocked_waker else { return };
        if self.blocked.is_empty() {
            return;
        }

        for (node, waits) in self.blocked.take_ready(now, |key| self.core.describe_collection(key)) {
            waker.do_send(WakeWaits(node, waits));
        }
    }

    /// Only the coordinator reacts at once. Other replicas would repeat the wake-ups that it sends for its writes.
    #[inline]
    pub(super) fn note_merge_for_blocked(&mut self, key: &[u8]) {
        if !self.blocked.is_empty() && is_first_serving(&self.view.load(), Partition::of(key)) {
            self.blocked.note_write(key);
        }
    }

    pub(super) fn sweep_blocked(&mut self, _: &mut Context<Self>) {
        let now = self.clock.unix_ms();
        self.blocked.sweep(now);
        self.wake_blocked(now);
    }

    /// Returns true for a new blocking pop that would take an element from a client that arrived earlier.
    #[inline]
    pub(super) fn must_queue(&self, op: &Op) -> bool {
        self.blocked.must_queue(&self.core, op)
    }
}
