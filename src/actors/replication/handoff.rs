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
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::{PeerIx, View};
use crate::protocol::native::{RecordRef, frame};

/// Keys per page. One page per 40 ms is 25,000 keys/s per member and store, which leaves capacity for clients.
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

/// The store that supplies the entries of hinted keys.
pub(super) struct HintSource {
    pub(super) store: Recipient<Peek>,
    /// Only keys of these partitions get hints.
    pub(super) partitions: PartitionSet,
}

/// Sends part of a page. Returns the indexes of the entries that the peer did not accept.
#[derive(Message)]
#[rtype(result = "Vec<u32>")]
struct PushHinted(Push);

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
        if !self.hints.are_kept() {
            return;
        }

        let mut hints_left = LOST_HINTS_MAX;
        for records in encoded {
            let mut rest = &records[..];
            while hints_left > 0
                && let Ok((record, after)) = frame::decode_record(rest)
            {
                self.store_hint(peer, &record);
                rest = after;
                hints_left -= 1;
            }
        }
    }

    fn store_hint(&mut self, peer: PeerIx, record: &RecordRef<'_>) {
        if injected_bug!(DroppedHint) {
            return;
        }

        // Flush records are left to repair.
        if let RecordRef::Entry { key, entry, .. } = record
            && let Some(source) = &self.hint_source
            && source.partitions.contains(Partition::of(key))
        {
            let dropped = self.hints.store(peer, key, entry.version, self.clock.uptime());
            self.leave_to_repair(dropped);
        }
    }

    fn leave_to_repair(&mut self, dropped: DroppedHints) {
        for (peer, partition) in dropped {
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

    /// Starts to send the next page of hints, if the link is open and its outbox has room.
    fn begin_page(&mut self, peer: PeerIx, ctx: &mut Context<Self>) {
        let dropped = self.hints.expire(peer, self.clock.uptime());
        self.leave_to_repair(dropped);

        let outbox_bytes_max = self.outbox_bytes_max;
        let Some(channel) = self.connect(peer, ctx) else { return };
        if !channel.is_open() || channel.outbox_bytes() >= outbox_bytes_max {
            return;
        }

        let Some(source) = &self.hint_source else { return };
        if let Some(page) = self.hints.page(peer, PAGE_KEYS) {
            spawn(deliver_page(page, peer, source.store.clone(), ctx.address(), self.view.clone()));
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
        self.schedule_check(ctx);
        Some(receiver)
    }
}

/// Returns true if `peer` is a replica of `partition`.
pub(super) fn is_replica(view: &View, peer: PeerIx, partition: Partition) -> bool {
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
    async fn send(self, replication: &Addr<Replication>, result: &mut PageDone) -> bool {
        let push = Push { peer: result.peer, bytes: self.bytes, records: self.records };
        let Ok(failed) = replication.send(PushHinted(push)).await else { return false };

        for (index, hint) in (0u32..).zip(self.hints) {
            if failed.contains(&index) { result.failed_hints.push(hint) } else { result.handed_over.push(hint) }
        }
        failed.is_empty()
    }
}

/// Delivers one page, in several parts if its values are large.
async fn deliver_page(
    page: Page,
    peer: PeerIx,
    store: Recipient<Peek>,
    replication: Addr<Replication>,
    view: Arc<View>,
) {
    let (mut hints, gone): (Vec<Hint>, Vec<Hint>) =
        page.hints.into_iter().partition(|hint| is_replica(&view, peer, Partition::of(&hint.key)));
    let mut result = PageDone { peer, number: page.number, handed_over: Vec::new(), failed_hints: Vec::new(), gone };
    let mut batch = RecordBatch::default();

    'page: while !hints.is_empty() {
        let keys = hints.iter().map(|hint| hint.key.clone()).collect();
        // This fails only when the node is stopping.
        let Ok(entries) = store.send(Peek(keys)).await else { return };
        // Unreadable values are left to repair.
        let entries = entries.unwrap_or_else(|Unread| vec![None; hints.len()]);

        // The store may answer for only the first keys.
        for (hint, entry) in hints.drain(..entries.len()).zip(entries) {
            // An evicted value leaves a tombstone just below its version.
            let Some(entry) = entry.filter(|entry| entry.version >= hint.version.predecessor()) else {
                result.gone.push(hint);
                continue;
            };

            batch.add(hint, &entry);
            if batch.bytes.len() >= PAGE_BYTES {
                let is_accepted = std::mem::take(&mut batch).send(&replication, &mut result).await;
                if !is_accepted {
                    break 'page;
                }
                tokio::time::sleep(WATCH_EVERY).await;
            }
        }
    }

    if !batch.hints.is_empty() {
        batch.send(&replication, &mut result).await;
    }
    replication.do_send(result);
}

handlers!(
    fn handle(
        self: &mut Replication,
        PushHinted(push): PushHinted,
        ctx: &mut Context<Self>,
    ) -> ResponseFuture<Vec<u32>> {
        let all_indexes: Vec<u32> = push.records.iter().map(|record| record.op).collect();
        // In the outcome, `short` has the entries that failed, and `astray` those that failed but may pass on a retry.
        let committed = self.push(&push, ctx);
        Box::pin(async move {
            match committed.await {
                Ok(outcome) => [outcome.short, outcome.astray].concat(),
                Err(_) => all_indexes,
            }
        })
    }

    fn handle(self: &mut Replication, result: PageDone, ctx: &mut Context<Self>) {
        let PageDone { peer, number, handed_over, failed_hints, gone } = result;

        // Retry entries lost with a link. Rejected entries would be rejected again.
        let is_open = self.channels.get(&peer).is_some_and(|channel| channel.is_open() && !channel.is_closing);
        let dropped: Vec<Hint> = if is_open { gone.into_iter().chain(failed_hints).collect() } else { gone };
        self.hints.finish_page(peer, number, &handed_over, &dropped);
        self.leave_to_repair(dropped.iter().map(|hint| (peer, Partition::of(&hint.key))).collect());

        self.notify_waiters();
        self.schedule_check(ctx);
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
