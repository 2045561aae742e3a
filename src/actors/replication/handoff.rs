//! Hinted handoff: records the keys that a replica missed and sends their current entries when it returns. The rules
//! and memory limits are in `cluster::hints`.
//!
//! Each replica has one page in flight, and gets at most one per [`WATCH_EVERY`].

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use tokio::sync::oneshot;

use super::{Outgoing, Peek, Push, Replication, Unread, WATCH_EVERY};
use crate::actors::runtime::task::spawn;
use crate::base::entry::Entry;
use crate::base::slot::Partition;
use crate::cluster::hints::{DroppedHints, Hint, Page};
use crate::cluster::view::{PeerIx, View};
use crate::protocol::native::{RecordRef, frame};

/// Keys per page. One page per 40 ms is 25,000 keys/s per member and shard, which leaves capacity for clients.
const PAGE_KEYS: usize = 1_024;
/// Size at which a partial page is sent, followed by a pause. This allows about 13 MB/s, unless single values are
/// larger.
const PAGE_BYTES: usize = 512 * 1024;
/// Maximum in-flight records turned into hints when a link breaks, about 10 ms of work. Repair covers the rest.
const LOST_HINTS_MAX: usize = 64 * 1024;

/// Waits until all hints for a peer are delivered.
#[derive(Message, Clone, Copy, Debug)]
#[rtype(result = "()")]
pub struct HandOver {
    /// The target replica.
    pub peer: PeerIx,
    /// Longest wait.
    pub timeout: Duration,
}

/// A caller waiting for a peer's hints to be delivered.
pub(super) type Waiter = (PeerIx, oneshot::Sender<()>);

/// Sends part of a page. Returns the indexes of the entries that the peer did not accept.
#[derive(Message)]
#[rtype(result = "Vec<u32>")]
struct Part(Push);

/// The result of sending a page.
#[derive(Message)]
#[rtype(result = "()")]
struct PageDone {
    peer: PeerIx,
    number: u64,
    handed_over: Vec<Hint>,
    /// Refused, or lost on the way.
    failed_hints: Vec<Hint>,
    /// Keys that this node no longer has or the peer no longer replicates.
    gone: Vec<Hint>,
}

impl Replication {
    /// Stores a hint for a record that could not be sent.
    pub(super) fn hint_missed(&mut self, peer: PeerIx, record: &[u8]) {
        // An empty record has no key, so only its partition is tracked.
        if self.hints.are_kept()
            && let Ok((record, _)) = frame::decode_record(record)
        {
            self.store_hint(peer, &record);
        }
    }

    /// Stores hints for the records in flight on a broken link.
    pub(super) fn hint_lost(&mut self, peer: PeerIx, encoded: &[Bytes]) {
        let mut room = if self.hints.are_kept() { LOST_HINTS_MAX } else { 0 };
        for records in encoded {
            let mut rest = &records[..];
            while room > 0
                && let Ok((record, after)) = frame::decode_record(rest)
            {
                self.store_hint(peer, &record);
                rest = after;
                room -= 1;
            }
        }
    }

    fn store_hint(&mut self, peer: PeerIx, record: &RecordRef<'_>) {
        if injected_bug!(DroppedHint) {
            return;
        }
        // Flush records are left to repair.
        if let RecordRef::Entry { key, entry, .. } = record
            && self.store.as_ref().is_some_and(|(_, partitions)| partitions.contains(Partition::of(key)))
        {
            let given_up = self.hints.store(peer, key, entry.version, self.clock.uptime());
            self.leave_to_repair(given_up);
        }
    }

    fn leave_to_repair(&mut self, given_up: DroppedHints) {
        for (peer, partition) in given_up {
            if is_replica(&self.view, peer, partition) {
                self.mark_diverged(peer, partition);
            }
        }
    }

    /// Live members with pending hints.
    pub(super) fn living_targets(&self) -> impl Iterator<Item = PeerIx> {
        self.hints.targets().filter(|peer| self.view.is_alive(*peer))
    }

    /// Starts handoff to live members. Returns true if any has pending hints.
    pub(super) fn hand_over(&mut self, ctx: &mut Context<Self>) -> bool {
        let living: Vec<PeerIx> = self.living_targets().collect();
        for peer in &living {
            self.begin_page(*peer, ctx);
        }
        self.notify_waiters();
        !living.is_empty()
    }

    fn begin_page(&mut self, peer: PeerIx, ctx: &mut Context<Self>) {
        let given_up = self.hints.expire(peer, self.clock.uptime());
        self.leave_to_repair(given_up);
        let room = self.outbox_bytes_max;
        let takes = self.channel(peer, ctx).is_some_and(|channel| channel.is_open() && channel.outbox_bytes() < room);
        if takes
            && let Some((store, _)) = self.store.clone()
            && let Some(page) = self.hints.page(peer, PAGE_KEYS)
        {
            spawn(run(page, peer, store, ctx.address(), self.view.clone()));
        }
    }

    /// Completes the waiters of peers without hints, and drops those of peers that are not alive.
    fn notify_waiters(&mut self) {
        for (peer, waiter) in std::mem::take(&mut self.hint_waiters) {
            if self.hints.pending_for(peer) == 0 {
                let _ = waiter.send(());
            } else if self.view.is_alive(peer) && !waiter.is_closed() {
                self.hint_waiters.push((peer, waiter));
            }
        }
    }

    /// Returns a receiver that completes when the peer's hints are delivered and fails if the peer goes down. Returns
    /// `None` if there are no hints.
    pub(super) fn handed_over(&mut self, peer: PeerIx, ctx: &mut Context<Self>) -> Option<oneshot::Receiver<()>> {
        if self.hints.pending_for(peer) == 0 {
            return None;
        }
        let (waiter, receiver) = oneshot::channel();
        self.hint_waiters.push((peer, waiter));
        self.watch(ctx);
        Some(receiver)
    }
}

/// Returns true if `peer` is a replica of `partition`.
fn is_replica(view: &View, peer: PeerIx, partition: Partition) -> bool {
    view.route(partition).replicas().any(|replica| replica == peer)
}

/// A batch of encoded entries and their hints.
#[derive(Default)]
struct RecordBatch {
    bytes: Vec<u8>,
    records: Vec<Outgoing>,
    hints: Vec<Hint>,
}

impl RecordBatch {
    fn add(&mut self, hint: Hint, entry: &Entry) {
        let record = RecordRef::Entry { key: &hint.key, entry: entry.as_ref(), answered: None, counted: None };
        frame::encode_record(&record, &mut self.bytes);
        let end = self.bytes.len();
        let partition = Partition::of(&hint.key);
        let op = u32::try_from(self.records.len()).expect("pages are bounded");
        self.records.push(Outgoing { end, partition, op, route: None });
        self.hints.push(hint);
    }

    /// Sends the batch. Returns true if the peer accepted every entry.
    async fn send(self, to: &Addr<Replication>, result: &mut PageDone) -> bool {
        let push = Push { peer: result.peer, bytes: self.bytes, records: self.records };
        let Ok(failed) = to.send(Part(push)).await else { return false };
        let is_met = failed.is_empty();
        for (n, hint) in (0u32..).zip(self.hints) {
            if failed.contains(&n) { result.failed_hints.push(hint) } else { result.handed_over.push(hint) }
        }
        is_met
    }
}

/// Delivers one page, in several parts if its values are large.
async fn run(page: Page, peer: PeerIx, store: Recipient<Peek>, me: Addr<Replication>, view: Arc<View>) {
    let (mut hints, gone): (Vec<Hint>, Vec<Hint>) =
        page.hints.into_iter().partition(|hint| is_replica(&view, peer, Partition::of(&hint.key)));
    let mut result = PageDone { peer, number: page.number, handed_over: Vec::new(), failed_hints: Vec::new(), gone };
    let mut batch = RecordBatch::default();
    'page: while !hints.is_empty() {
        // This fails only when the node is stopping.
        let Ok(held) = store.send(Peek(hints.iter().map(|hint| hint.key.clone()).collect())).await else { return };
        // Unreadable values are left to repair.
        let held = held.unwrap_or_else(|Unread| vec![None; hints.len()]);
        for (hint, entry) in hints.drain(..held.len()).zip(held) {
            // An evicted value leaves a tombstone just below its version.
            let Some(entry) = entry.filter(|entry| entry.version >= hint.version.predecessor()) else {
                result.gone.push(hint);
                continue;
            };
            batch.add(hint, &entry);
            if batch.bytes.len() >= PAGE_BYTES {
                if !std::mem::take(&mut batch).send(&me, &mut result).await {
                    break 'page;
                }
                tokio::time::sleep(WATCH_EVERY).await;
            }
        }
    }
    if !batch.hints.is_empty() {
        batch.send(&me, &mut result).await;
    }
    me.do_send(result);
}

handlers!(
    fn handle(self: &mut Replication, Part(push): Part, ctx: &mut Context<Self>) -> ResponseFuture<Vec<u32>> {
        let all: Vec<u32> = push.records.iter().map(|record| record.op).collect();
        let committed = self.push(&push, ctx);
        Box::pin(async move { committed.await.map_or(all, |outcome| [outcome.short, outcome.astray].concat()) })
    }

    fn handle(self: &mut Replication, result: PageDone, ctx: &mut Context<Self>) {
        let PageDone { peer, number, handed_over, failed_hints, gone } = result;
        // Retry entries lost with a link. Rejected entries would be rejected again.
        let is_open = self.channels.get(&peer).is_some_and(|channel| channel.is_open() && !channel.is_closing);
        let given_up: Vec<Hint> = if is_open { gone.into_iter().chain(failed_hints).collect() } else { gone };
        self.hints.finish_page(peer, number, &handed_over, &given_up);
        self.leave_to_repair(given_up.iter().map(|hint| (peer, Partition::of(&hint.key))).collect());
        self.notify_waiters();
        self.watch(ctx);
    }

    fn handle(
        self: &mut Replication,
        HandOver { peer, timeout }: HandOver,
        ctx: &mut Context<Self>,
    ) -> ResponseFuture<()> {
        let handed_over = self.handed_over(peer, ctx);
        let deadline = self.clock.monotonic() + timeout;
        Box::pin(async move {
            if let Some(receiver) = handed_over {
                // After a timeout, repair finds the remaining keys.
                let _ = tokio::time::timeout_at(deadline, receiver).await;
            }
        })
    }
);
