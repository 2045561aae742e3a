//! The store actor, one per data arbiter. It owns the data of its partitions, resolves conflicts by last writer wins
//! and never blocks. The rules are in `storage`; `admission` bounds the requests in flight.
//!
//! A batch of operations, [`Execute`], passes these stages. While it waits in one, the actor serves other messages.
//!
//! 1. `tokens`: at `one`, a read-modify-write waits until this node is the only coordinator of its partition.
//! 2. `transfer`: values that this replica lacks are fetched from the others.
//! 3. `locks`: the batch waits for transactions that have locked its slots.
//! 4. `cold`: offloaded values are read from disk.
//! 5. `execute_now`: the batch is refused if it has become outdated. Otherwise `execute` runs each operation.
//! 6. `outbound`: the writes go to the replication actor.
//! 7. `persistence`: the reply waits until the changes are on disk.
//!
//! The writes of other coordinators arrive as [`Merge`], and are handled in `merge`.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

pub(crate) use self::immutable::ExecuteDecided;
pub(crate) use self::local_reads::{ReadReplica, ReplicaReplies};
pub(crate) use self::locks::{CopyUnlocked, RestampFor};
pub(crate) use self::node_locks::lock_in_order;
pub(crate) use self::quorum::ExecuteLeased;
use crate::actors::replication::{Replicate, Replication};
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::view::{SharedView, ViewChanged};
use crate::actors::runtime::visit::Visit;
use crate::base::arena::Arena;
use crate::base::counters::{Counter, Counters};
use crate::base::error::{FROZEN, Kind, LOCK_EXPIRED, RequestError};
use crate::base::feature::Feature;
use crate::base::hlc::{UnixMs, Version};
use crate::base::level::Level;
use crate::base::limits::SYNC_BYTES_PER_FRAME;
use crate::base::reply::{LATE, ReplyRef, ReplySink};
use crate::base::slot::Partition;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::{PeerIx, View};
use crate::disk::chunks::ChunkStore;
use crate::protocol::native::Refusal;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::concurrency::waiters::WaitQueues;
use crate::storage::{Applied, KeyLocation, Leases, PREFETCH_BATCH, RecentRequests, Store};

mod atomic;
mod blocking;
mod bootstrap;
mod cold;
mod cold_gc;
pub(crate) mod conversion;
mod databases;
mod deferred;
mod defrag;
mod events;
mod eviction;
mod execute;
pub(crate) mod group_events;
mod immutable;
mod invalidations;
pub(crate) mod jobs;
mod key_range;
mod local_reads;
mod locks;
mod merge;
mod merge_frame;
mod messages;
mod node_locks;
mod outbound;
mod persistence;
mod quorum;
mod repair;
pub(crate) mod scripts;
mod search;
mod set_aside;
pub mod shards;
#[cfg(test)]
mod tests;
mod tokens;
mod transfer;
mod watch;

pub(crate) use blocking::{UpdateWaits, WakeWaits};
use cold_gc::ColdGc;
pub use deferred::DeferredReply;
use deferred::{NeedsValues, OnStall};
pub(crate) use defrag::{Defrag, adjust_purging, purge_free_pages};
#[doc(hidden)]
pub use defrag::{enable_defrag, enable_eager_purging};
pub use events::{EventSink, KeyspaceEvents, Notify};
pub(crate) use eviction::{Backfill, Discard, MakeRoom, SetPolicy};
pub(crate) use merge_frame::MergeFrame;
pub use messages::*;
use outbound::Outbound;
pub(crate) use tokens::ReleaseTokens;
pub(crate) use transfer::{MayHaveEvicted, ReadChunk, is_partial};

use persistence::Persistence;
pub(crate) use persistence::READ_ONLY;
pub(crate) use persistence::stall::DiskStalled;

/// Maximum interval between background ticks.
const TICK_EVERY_MS: u64 = 100;

/// Executes operations and merges replicated entries for one store.
pub struct StoreActor {
    core: Store,
    /// The replies to recent writes by request ID, so that a retry is not executed again.
    recent: RecentRequests,
    /// Holds copies of values for the duration of a request.
    arena: Arena,
    leases: Leases,
    clock: Clock,
    view: SharedView,
    replication: Addr<Replication>,
    replicated: bool,
    supports_transactions: bool,
    /// Whether the node was standalone in the last view.
    standalone: bool,
    /// [`View::lost_bootstrap`] of the last view.
    lost_bootstrap: Option<u64>,
    /// The task that reads demoted values from the cold store. They look like garbage until it ends.
    reloading: Option<tokio::task::JoinHandle<()>>,
    counters: Counters,
    expiry_late_ms: u64,
    /// The recipient of keyspace events.
    event_sink: Option<EventSink>,
    message_sink: Option<scripts::MessageSink>,
    /// Persistence state, if there is a data directory.
    persistence: Option<Persistence>,
    set_aside: Option<set_aside::SetAsideState>,
    /// The disk has failed, so writes are rejected.
    read_only: bool,
    /// Is told of each record of a blob chunk, so that it can fetch the chunk.
    chunks: Option<Arc<ChunkStore>>,
    cold_gc: ColdGc,
    merges: cold::MergeQueue,
    defrag: Defrag,
    /// Offloaded values are temporarily in memory for the current message.
    has_fetched_values: bool,
    /// Bytes of values that are being fetched.
    fetched_bytes: usize,
    /// When offloaded values may next be fetched for an index. It is the maximum during a fetch.
    index_fetch_due: Arc<AtomicU64>,
    /// Wakes the scheduler if a job is stored that is due before its next poll.
    scheduler_alarm: Option<jobs::Alarm>,
    watchers: watch::Waiters,
    /// The clients that wait in commands such as `BLPOP`.
    blocked: WaitQueues<PeerIx>,
    blocked_waker: Option<Recipient<WakeWaits>>,
    transfers: transfer::Transfers,
    tokens: tokens::Tokens,
    locks: locks::Locks,
}

/// The result of merging one record.
enum MergeResult {
    Accepted,
    /// The store keeps this newer version.
    Newer(Version),
    Refused(Refusal),
}

impl MergeResult {
    fn of(applied: Applied) -> Self {
        match applied {
            Applied::Newer | Applied::Same => Self::Accepted,
            Applied::Stale(version) => Self::Newer(version),
            Applied::FarFuture => Self::Refused(Refusal::FarFuture),
        }
    }
}

impl StoreActor {
    /// An actor for `core`, which sends what it writes through `replication`.
    pub fn new(core: Store, leases: Leases, clock: Clock, view: SharedView, replication: Addr<Replication>) -> Self {
        Self {
            core,
            recent: RecentRequests::default(),
            arena: Arena::default(),
            leases,
            clock,
            view,
            replication,
            replicated: false,
            supports_transactions: false,
            standalone: false,
            lost_bootstrap: None,
            reloading: None,
            counters: Counters::default(),
            expiry_late_ms: 0,
            event_sink: None,
            message_sink: None,
            persistence: None,
            set_aside: None,
            read_only: false,
            chunks: None,
            cold_gc: ColdGc::default(),
            merges: cold::MergeQueue::default(),
            defrag: Defrag::default(),
            has_fetched_values: false,
            fetched_bytes: 0,
            index_fetch_due: Arc::default(),
            scheduler_alarm: None,
            watchers: watch::Waiters::default(),
            blocked: WaitQueues::new(),
            blocked_waker: None,
            transfers: transfer::Transfers::default(),
            tokens: tokens::Tokens::default(),
            locks: locks::Locks::default(),
        }
    }

    pub(crate) fn with_chunks(self, chunks: Arc<ChunkStore>) -> Self {
        Self { chunks: Some(chunks), ..self }
    }

    /// Sends the batch's writes to the replicas. At `quorum` or `all`, the result has a receiver for the outcome.
    fn replicate(&self, mut out: Outbound, level: Level, replies: ReplyBuf) -> Executed {
        while let Some((key, op)) = out.deferred.pop_first() {
            // Skip keys that have been evicted since.
            if let Some(entry) = self.core.peek(&key) {
                out.entry(op, &key, entry, None, None);
            }
        }

        let read = out.read;
        if out.records.is_empty() {
            return Executed { replies, read, ..Executed::default() };
        }

        let awaits_replicas = level != Level::One;
        let (commit, committed) = awaits_replicas.then(oneshot::channel).unzip();
        let written = if awaits_replicas { out.written } else { Vec::new() };
        self.replication.do_send(Replicate { bytes: out.bytes, records: out.records, level, commit });
        Executed { replies, commit: committed, written, read, late: false }
    }

    /// Runs one step of each kind of background work, and schedules the next tick for the earliest that is due.
    fn tick(&mut self, ctx: &mut Context<Self>) {
        self.core.wall = self.clock.wall_offset();
        let tick = self.core.tick(self.clock.unix_ms());
        self.recent.tick(self.clock.unix_ms());
        self.core.watch_log().tick(self.clock.unix_ms());
        self.after_writes(self.clock.unix_ms());
        self.send_pending_events();
        self.expiry_late_ms = tick.late_ms_max;

        let now = self.clock.unix_ms();
        let page_due = match &mut self.persistence {
            Some(persistence) => persistence.tick(&mut self.core, now),
            None => None,
        };
        self.offload();
        self.collect_cold_garbage(now, ctx);
        let defrag_due = self.defrag.tick(&mut self.core, now);
        let has_index_work = self.maintain_indexes(now, ctx);

        let has_work = has_index_work || self.core.has_expiries(now);
        let next_due = [tick.next, page_due, defrag_due, has_work.then_some(now)].into_iter().flatten().min();
        let pause_ms = next_due.map_or(TICK_EVERY_MS, |due| due.saturating_sub(now).clamp(1, TICK_EVERY_MS));
        ctx.run_later(Duration::from_millis(pause_ms), Self::tick);
    }
}

impl Actor for StoreActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(super::MAILBOX);
        let clock = self.clock;
        self.core.wall = clock.wall_offset();
        self.core.scripts.clock = Some(Box::new(move || clock.unix_us()));

        // Each timer is polled whenever a message wakes the actor.
        ctx.run_interval(eviction::TICK, |store, ctx| {
            store.tick_eviction(ctx);
            store.tick_transfers(ctx);
            store.tick_tokens(ctx);
        });
        ctx.run_interval(blocking::SWEEP_EVERY, Self::sweep_blocked);
        ctx.run_interval(self.clock.round_trip.tick(locks::TICK), Self::tick_locks);

        crate::storage::release_large_by(crate::actors::runtime::lazy_free::release);
        if self.persistence.is_some() {
            // Recovered data may have other replicas, so deletes must leave tombstones from the start.
            self.apply_view(&self.view.load_full());
        }
        self.announce_chunks();
        ctx.run_later(Duration::from_millis(TICK_EVERY_MS), Self::tick);
    }
}

handlers!(
    fn handle(self: &mut StoreActor, Visit(run): Visit<StoreActor>) -> MessageResult<Visit<StoreActor>> {
        MessageResult(run(self))
    }

    fn handle(self: &mut StoreActor, batch: Execute, ctx: &mut Context<Self>) -> DeferredReply<Execute> {
        self.fetch_and_execute(batch, ctx)
    }
);

impl StoreActor {
    /// Executes a batch once no lock excludes it and its offloaded values are in memory.
    fn execute_batch(&mut self, batch: Execute, ctx: &mut Context<Self>) -> DeferredReply<Execute> {
        let batch = match self.pass_locks(batch) {
            ControlFlow::Continue(batch) => batch,
            ControlFlow::Break(deferred) => return deferred,
        };
        let batch = match self.with_values(batch, ctx) {
            Ok(batch) => batch,
            Err(deferred) => return deferred,
        };
        self.execute_now(&batch)
    }

    /// Returns an error if no replica may execute the batch any more: its deadline has passed, its transaction may have
    /// lost its locks, or this process was frozen, as by `SIGSTOP`, and the client may have given up meanwhile.
    #[inline]
    fn expiry_error(&self, batch: &Execute, now: Instant) -> Option<RequestError<'static>> {
        let was_frozen = || self.replicated && self.clock.was_frozen_during(batch.deadline, now);
        // The first comparison is cheap. `is_past` also allows for long requests that this one had to wait for.
        if batch.deadline <= now && self.clock.is_past(batch.deadline) {
            Some(Kind::Timeout.not_applied("the request waited too long"))
        } else if let Some(holder) = batch.lock_holder() {
            // Without a quorum read, this store cannot know whether the lock has expired on the other replicas.
            let may_have_expired = self.has_lock_expired(holder) || (!batch.has_quorum_read() && was_frozen());
            may_have_expired.then_some(LOCK_EXPIRED)
        } else {
            was_frozen().then_some(FROZEN)
        }
    }

    /// Runs stages 5 to 7 of the module documentation, for a batch that has nothing left to wait for.
    fn execute_now(&mut self, batch: &Execute) -> DeferredReply<Execute> {
        let mut replies = ReplyBuf::with_room(batch.wire, batch.ops.len());
        let (monotonic, now) = self.clock.both();

        // The batch may have waited since it was routed. Meanwhile, the sender may have retried it elsewhere, or its
        // leases or routes may have changed.
        let missed_start = batch.start_by.is_some_and(|start_by| start_by <= monotonic);
        if missed_start || !self.is_quorum_read_valid(batch, now) {
            self.counters.add(Counter::Abandoned, batch.ops.len() as u64);
            let not_started = Executed { replies, ..Executed::not_started() };
            return self.after_persist(not_started).on_stall(OnStall::Decline);
        }
        // This node has found a cluster whose data replaces its own, so it must not answer from its own.
        if self.lost_bootstrap.is_some() {
            return self.after_persist(batch.refused(bootstrap::JOINING));
        }
        if self.is_misrouted(&batch.ops) {
            // A key is no longer leaderless. No deadline was missed, but `LATE` is the error that routers retry.
            return self.after_persist(batch.refused(LATE));
        }
        if let Some(error) = self.expiry_error(batch, monotonic) {
            self.counters.add(Counter::Abandoned, batch.ops.len() as u64);
            for _ in &batch.ops {
                replies.reply(ReplyRef::Error(error.into()));
            }
            return self.after_persist(Executed { replies, ..Executed::default() });
        }

        if batch.has_quorum_read() {
            // The quorum read used the published view, whose `ViewChanged` may still be queued.
            self.apply_view(&self.view.load_full());
        }
        self.update_limits();
        self.core.wall = self.clock.wall_offset();
        if self.core.is_disk_full {
            // If other replicas take over all of its partitions, this clears `is_disk_full` so that the batch can run.
            self.yield_for_full_disk(&batch.ops);
        }

        let mut out = Outbound::for_ops(batch.ops.len());
        self.prepare_scripts(batch, now);
        if batch.is_atomic() {
            self.execute_atomic(batch, now, &mut replies, &mut out);
        } else {
            self.execute_each(batch, now, &mut replies, &mut out);
        }

        self.after_writes(now);
        self.send_pending_events();
        let executed = self.replicate(out, batch.level, replies);
        self.publish_script_messages();
        // Tell the replicas which keys were read, so that they do not evict them as unused.
        self.share_due_reads();

        let answer = self.after_persist(executed).on_stall(OnStall::UseReplicas(batch.level));
        // If the disk fails while the reply waits, a write has an unknown outcome. A read keeps its reply.
        let only_reads = self.persistence.is_some() && batch.ops.iter().all(|op| !op.act.writes());
        if only_reads { answer.ignore_disk_failure() } else { answer }
    }

    /// Executes the operations of a batch that is not atomic, and prefetches their keys in groups.
    #[inline(always)]
    fn execute_each(&mut self, batch: &Execute, now: UnixMs, replies: &mut ReplyBuf, out: &mut Outbound) {
        let mut buffer = [KeyLocation::default(); PREFETCH_BATCH];
        for (group, ops) in batch.ops.chunks(PREFETCH_BATCH).enumerate() {
            let locations = self.core.prefetch_keys(ops.iter().map(|op| &op.key), &mut buffer);
            self.core.prefetch_for(ops, locations);

            for (index, location) in (group * PREFETCH_BATCH..).zip(locations) {
                if batch.has_quorum_read() && out.is_full() {
                    // The earlier writes of the batch fill an outbox, so this one could not reach its quorum. `LATE`
                    // makes the sender retry it.
                    replies.reply(ReplyRef::Error(LATE.into()));
                } else {
                    self.execute_one(index, *location, batch, now, replies, out);
                }
            }
        }
    }
}

handlers!(
    fn handle(self: &mut StoreActor, Answer { batch, to }: Answer, ctx: &mut Context<Self>) {
        let executed: DeferredReply<Execute> = self.handle(batch, ctx);
        // The caller may have disconnected.
        executed.deliver(move |executed| drop(to.send(executed.replies)));
    }

    fn handle(self: &mut StoreActor, AnswerWithOps { batch, to }: AnswerWithOps, ctx: &mut Context<Self>) {
        let may_wait = self.may_need_peers(&batch) || self.has_locks() || self.core.has_cold();
        let (executed, ops) = if may_wait {
            let ops = batch.ops.clone();
            (self.fetch_and_execute(batch, ctx), ops)
        } else {
            (self.execute_now(&batch), batch.ops)
        };
        executed.deliver(move |executed| drop(to.send((ops, executed.replies))));
    }

    fn handle(self: &mut StoreActor, Peek(mut keys): Peek, ctx: &mut Context<Self>) -> DeferredReply<Peek> {
        keys.truncate(self.core.fitting(&keys, SYNC_BYTES_PER_FRAME));
        match self.with_values(Peek(keys), ctx) {
            Ok(Peek(keys)) => DeferredReply::now(Ok(self.core.entries_to_send(&keys))),
            Err(deferred) => deferred,
        }
    }

    fn handle(self: &mut StoreActor, budget: SetBudget) {
        self.core.set_budget(budget.bytes_max, budget.eviction);
    }

    fn handle(self: &mut StoreActor, _: Panic) {
        panic!("asked for by a test");
    }

    fn handle(self: &mut StoreActor, _: AskStats) -> MessageResult<AskStats> {
        let mut counters = self.counters.clone();
        counters.merge(self.core.counters());

        let mut filled = PartitionSet::EMPTY;
        for partition in self.core.partitions().filter(|p| self.core.is_filled(*p)) {
            filled.insert(partition);
        }

        MessageResult(StoreStats {
            counters,
            keys: self.core.len(),
            with_deadline: self.core.with_deadline(),
            tombstones: self.core.tombstones(),
            memory_bytes: self.core.memory_bytes() + self.recent.bytes(),
            expiry_late_ms: self.expiry_late_ms,
            filled,
            unsettled: self.core.unsettled().collect(),
        })
    }

    fn handle(self: &mut StoreActor, Count(partitions): Count) -> u64 {
        self.core.partitions().filter(|p| partitions.contains(*p)).map(|p| self.core.len_of(p) as u64).sum()
    }

    fn handle(self: &mut StoreActor, Sizes(partitions): Sizes) -> Vec<(Partition, u64, u64)> {
        let size = |partition| {
            let (keys, bytes) = self.core.size_of(partition);
            (partition, keys as u64, bytes as u64)
        };
        self.core.partitions().filter(|p| partitions.contains(*p)).map(size).collect()
    }

    fn handle(self: &mut StoreActor, keys: Keys) -> Vec<Bytes> {
        let now = self.clock.unix_ms();
        let mut matching = Vec::new();
        for partition in self.core.partitions().filter(|p| keys.partitions.contains(*p)) {
            self.core.keys(partition, &keys.pattern, now, &mut matching);
        }
        matching
    }

    fn handle(self: &mut StoreActor, scan: Scan) -> MessageResult<Scan> {
        let now = self.clock.unix_ms();
        let pattern = (!scan.pattern.is_empty()).then_some(&scan.pattern[..]);

        // Pages are read lazily, so the scan also stops where `within_scan_bytes` does.
        let mut examined = 0;
        let page = |(partition, from): &(Partition, u64)| {
            if examined >= SCAN_EXAMINED_MAX {
                return None;
            }
            let page = self.core.scan(*partition, *from, scan.count.min(SCAN_PAGE_KEYS_MAX), pattern, now);
            examined += page.looked;
            Some(ScannedPage { partition: *partition, keys: page.keys, next: page.next })
        };
        MessageResult(within_scan_bytes(scan.from.iter().map_while(page)))
    }

    fn handle(self: &mut StoreActor, RandomKey(partitions, draw): RandomKey) -> Option<Bytes> {
        self.core.random_key(|p| partitions.contains(p), draw, self.clock.unix_ms())
    }

    fn handle(self: &mut StoreActor, ViewChanged(view): ViewChanged, ctx: &mut Context<Self>) {
        self.set_aside_if_in_doubt(&view);
        self.check_bootstrap(&view, ctx);
        self.apply_view(&view);
    }
);

impl StoreActor {
    /// Updates the replication mode and GC watermarks for a new view.
    fn apply_view(&mut self, view: &View) {
        self.core.set_keyspaces(self.view.load().keyspaces.clone(), self.clock.unix_ms());
        self.supports_transactions = view.supports(Feature::Transactions);
        self.core.policy.allowed_formats = view.allowed_formats();
        self.core.policy.has_string_deltas = true;

        if self.replicated != view.is_replicated() {
            self.replicated = view.is_replicated();
            self.core.set_replicated(self.replicated);
            if (self.standalone || view.is_standalone()) && view.is_first() {
                // No other node has ever had this data, so earlier deletes need no tombstones.
                self.core.advance_all_watermarks(self.clock.unix_ms());
            }
        }

        if view.is_standalone() && !self.standalone && self.core.tombstones() > 0 {
            // Replaying the log leaves a tombstone for every delete.
            self.core.advance_all_watermarks(self.clock.unix_ms());
        }

        if self.standalone && !view.is_standalone() && !view.is_first() {
            // The node wrongly assumed it was standalone. Keys that it lacks were written elsewhere, not deleted.
            for partition in self.core.partitions() {
                self.core.reset_watermark(partition);
            }
        }
        self.standalone = view.is_standalone();
    }
}

/// Returns true if the route makes this node the partition's coordinator. Does not consider standby.
#[inline]
fn is_first_serving(view: &View, partition: Partition) -> bool {
    view.route(partition).serving.first() == Some(&view.me)
}

/// Makes the actor panic, for tests.
#[doc(hidden)]
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct Panic;

/// Returns a key's entry with its whole value, however large, for tests. Release builds omit it.
#[cfg(any(test, feature = "sim"))]
#[doc(hidden)]
#[derive(Message, Debug)]
#[rtype(result = "Option<crate::base::entry::Entry>")]
pub struct PeekWhole(pub Bytes);

#[cfg(any(test, feature = "sim"))]
handlers!(
    fn handle(self: &mut StoreActor, PeekWhole(key): PeekWhole) -> MessageResult<PeekWhole> {
        MessageResult(self.core.whole_entry(&key))
    }
);

#[doc(hidden)]
pub use super::deprecated::store::*;
