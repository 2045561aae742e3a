//! Persistence for one store. Sends changes to the log writer, delays replies until those changes are persisted, and
//! supplies snapshot pages.
//!
//! A reply waits for all earlier changes, including those of other clients, so that reads do not expose unpersisted
//! values.

pub(super) mod stall;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use actix::prelude::*;
use tokio::sync::oneshot;

use super::deferred::{DeferredReply, FallibleReply, Gate, NeedsValues, ReplyState, Waiting};
use super::{Executed, Held, Merged, QuorumReadReply, StoreActor, Unread};
use crate::base::formats::Formats;
use crate::base::hlc::UnixMs;
use crate::base::op::Op;
use crate::base::slot::Partition;
use crate::disk::{ColdStore, Disk, PersistCallback, PersistError, Room};
use crate::protocol::change_batch::ChangeBatch;
use crate::protocol::native::Refusal;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::{SnapshotCursor, Store};

/// The reply to writes while the disk has failed. The write was not applied.
pub(crate) const READ_ONLY: &str = "MISCONF the disk of this node has failed: writes are refused until it recovers";
pub(super) const IN_DOUBT: &str =
    "NOQUORUM the disk of this node failed before the write was persisted, applied: unknown";
/// Pause between snapshot pages, which limits their CPU usage.
const PAGE_PAUSE_MS: u64 = 2;

/// The persistence state of one store. Changes from all queued messages form one commit batch, because waking the log
/// writer costs more than a write.
pub(super) struct Persistence {
    pub(super) disk: Disk,
    /// The store for offloaded values, if any.
    pub(super) cold: Option<ColdStore>,
    me: Addr<StoreActor>,
    /// Changes of the next commit batch.
    pending_changes: ChangeBatch,
    /// The number of commit batches with waiting replies that were submitted, and that have completed.
    submitted: u64,
    persisted: u64,
    waiting: Waiting,
    /// The number of the snapshot that `cursor` belongs to.
    snapshot: u64,
    /// The position of the next snapshot page.
    cursor: SnapshotCursor,
    /// Set when the log writer has consumed the previous page.
    page_consumed: Arc<AtomicBool>,
}

/// Submits the commit batch after the messages queued ahead of this one.
#[derive(Message)]
#[rtype(result = "()")]
struct SubmitBatch;

/// The result of persisting a commit batch.
#[derive(Message)]
#[rtype(result = "()")]
struct BatchPersisted(u64, Result<(), PersistError>);

impl Persistence {
    fn new(disk: Disk, me: Addr<StoreActor>) -> Self {
        Self {
            cold: disk.cold.clone(),
            disk,
            me,
            pending_changes: ChangeBatch::default(),
            submitted: 0,
            persisted: 0,
            waiting: Waiting::default(),
            snapshot: 0,
            cursor: SnapshotCursor::default(),
            page_consumed: Arc::new(AtomicBool::new(true)),
        }
    }

    /// Returns true if the disk rejects writes.
    pub(super) fn is_failed(&self) -> bool {
        self.disk.is_failed()
    }

    pub(super) fn room(&self) -> Room {
        self.disk.space().room()
    }

    pub(super) fn admit_missed_write(&self, bytes: usize) -> bool {
        self.disk.space().admit_missed_write(bytes as u64)
    }

    fn gather(&mut self, core: &mut Store) {
        core.drain_journal(&mut self.pending_changes);
        self.disk.formats().insert(core.formats());
    }

    /// Returns the commit batch that a reply produced now must wait for, if any.
    fn gate(&mut self, core: &mut Store) -> Option<Gate> {
        let is_first = self.pending_changes.is_empty();
        self.gather(core);
        if self.pending_changes.is_empty() {
            // The reply may still expose changes of a batch in flight.
            let is_in_flight = self.persisted < self.submitted && !self.disk.is_failed();
            return is_in_flight.then(|| self.gate_of(self.submitted));
        }

        if is_first {
            self.me.do_send(SubmitBatch);
        }
        Some(self.gate_of(self.submitted + 1))
    }

    fn gate_of(&self, batch: u64) -> Gate {
        Gate::new(self.waiting.clone(), batch)
    }

    /// Sends the pending changes to the log writer.
    pub(super) fn post(&mut self, core: &mut Store) {
        self.gather(core);
        if self.pending_changes.is_empty() {
            return;
        }

        let changes = std::mem::take(&mut self.pending_changes);
        let has_waiting_replies = self.waiting.borrow().contains_key(&(self.submitted + 1));
        if !has_waiting_replies {
            self.disk.post_batch(changes, None);
            return;
        }

        self.submitted += 1;
        let batch = self.submitted;
        let me = self.me.clone();
        let cold = self.cold.clone();
        let then: PersistCallback = Box::new(move |result| {
            let notify = move || me.do_send(BatchPersisted(batch, result));
            // Backpressure: the replies also wait while too many offloaded values are queued for the disk.
            match cold {
                Some(cold) => cold.when_caught_up(Box::new(notify)),
                None => notify(),
            }
        });
        self.disk.post_batch(changes, Some(then));
    }

    /// Calls `then` when all submitted changes are on disk.
    pub(super) fn sync(&self, then: PersistCallback) {
        self.disk.sync(then);
    }

    /// Submits pending changes and, during a snapshot, one page. Returns when the next page is due.
    pub(super) fn tick(&mut self, core: &mut Store, now: UnixMs) -> Option<UnixMs> {
        self.post(core);
        self.disk.report_memory(core.shard(), core.memory_bytes());
        core.release_cold_bases(self.disk.installed_snapshot());

        let wanted = self.disk.snapshot();
        if wanted != self.snapshot {
            self.snapshot = wanted;
            self.cursor = core.begin_snapshot(wanted);
        }

        if !self.cursor.is_done() && self.page_consumed.load(Ordering::Acquire) {
            let mut page = Vec::new();
            core.continue_snapshot(&mut self.cursor, &mut page);
            self.page_consumed.store(false, Ordering::Release);
            self.disk.write_snapshot_page(self.snapshot, page, self.cursor.is_done(), self.page_consumed.clone());
        }
        (!self.cursor.is_done()).then_some(now + PAGE_PAUSE_MS)
    }
}

handlers!(
    fn handle(self: &mut StoreActor, _: SubmitBatch) {
        if let Some(persistence) = &mut self.persistence {
            persistence.post(&mut self.core);
        }
    }

    fn handle(self: &mut StoreActor, BatchPersisted(batch, result): BatchPersisted) {
        let Some(persistence) = &mut self.persistence else { return };
        persistence.persisted = persistence.persisted.max(batch);
        let answers = persistence.waiting.borrow_mut().remove(&batch);
        for (_, respond) in answers.into_iter().flatten() {
            respond(result);
        }
    }
);

impl FallibleReply for Executed {
    fn in_doubt(self) -> Self {
        let replies = ReplyBuf::errors(self.replies.wire(), self.replies.replies(), IN_DOUBT);
        // The dropped sender signals a missed consistency level to callers that ignore the replies.
        let (_, commit) = oneshot::channel();
        Self { replies, commit: Some(commit), late: self.late, ..Self::default() }
    }
}

impl FallibleReply for Merged {
    fn in_doubt(self) -> Self {
        let refused = self.numbers.iter().map(|number| (*number, Refusal::Disk)).collect();
        Self { newer: Vec::new(), refused, ..self }
    }
}

/// These replies promise no durability to a client, so they stay unchanged.
impl<T: Send + 'static> FallibleReply for Result<T, Unread> {
    fn in_doubt(self) -> Self {
        self
    }
}

impl FallibleReply for QuorumReadReply {
    fn in_doubt(self) -> Self {
        // `OtherRoute` makes the coordinator discount this replica.
        let held = self.held.iter().map(|_| Held::OtherRoute).collect();
        Self { held, answered: Vec::new(), ..self }
    }
}

impl StoreActor {
    /// Enables persistence if `disk` is set. `me` is the actor's own address.
    #[must_use]
    pub fn with_disk(self, disk: Option<Disk>, me: Addr<Self>) -> Self {
        Self { persistence: disk.map(|disk| Persistence::new(disk, me)), ..self }
    }

    /// Learns the state of the disk and of the node's memory, before a batch of writes.
    #[inline]
    pub(super) fn update_limits(&mut self) {
        if let Some(persistence) = &self.persistence {
            self.read_only = persistence.is_failed();
            self.core.is_disk_full = persistence.room() >= Room::Full;
        }
        self.core.sync_memory();
    }

    /// Hands coordination to the other replicas without waiting for the sync actor's tick. Operations that were routed
    /// here before that still run, in the space that the reserve leaves.
    #[cold]
    pub(super) fn yield_for_full_disk(&mut self, ops: &[Op]) {
        let view = self.view.load();
        view.standby.set_held(true);
        let is_handed_over = |op: &Op| view.standby.yields(view.me, view.route(Partition::of(&op.key)));
        self.core.is_disk_full = !ops.iter().all(is_handed_over);
    }

    /// Defers `answer` until all changes so far are persisted.
    pub(super) fn after_persist<M: NeedsValues>(&mut self, answer: M::Result) -> DeferredReply<M> {
        if self.core.formats() != Formats::NONE {
            self.view.load().formats().insert(self.core.formats());
        }

        let gate = match &mut self.persistence {
            Some(persistence) => persistence.gate(&mut self.core),
            None => None,
        };
        self.offload();
        self.core.sync_memory();
        DeferredReply(ReplyState::Answer(answer, gate))
    }
}
