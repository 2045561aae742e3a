//! The state of a node's replicas, and the inputs that reach them. The other modules are the steps that change it:
//! `group` calls them from a replica's event loop, and `lifecycle` runs that loop.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::{Addr, ArbiterHandle};
use arc_swap::{ArcSwap, ArcSwapOption};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::actors::replication::Replication;
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::settings::RuntimeSettings;
use crate::actors::runtime::task::{join_all, spawn_blocking, spawn_thread};
use crate::actors::runtime::view::SharedView;
use crate::actors::store::group_events::GroupEvents;
use crate::actors::store::shards::Local;
use crate::actors::store::{Defrag, StoreActor, WakeWaits, purge_free_pages};
use crate::base::counters::Counters;
use crate::base::database::KeyCount;
use crate::base::hlc::UnixMs;
use crate::base::id::NodeId;
use crate::base::memory::Account;
use crate::base::vec_map::VecMap;
use crate::cluster::raft::{Barrier, Replica, Reset, SnapshotOffer};
use crate::cluster::view::PeerIx;
use crate::config::Fsync;
use crate::disk::raft::{BlockWriter, NewFiles, ReplicaFiles};
use crate::disk::{Counted, FileSystem, Space};
use crate::protocol::keyspace::{GroupId, ReplicaId, Roles};
use crate::protocol::strong::call::{GroupRequest, GroupResponse, ReadIndex};
use crate::protocol::strong::log::Checkpoint;
use crate::protocol::strong::message::Envelope;
use crate::storage::strong::StateMachine;
use crate::storage::strong::events::{BatchEvents, Listeners};

const COLLECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The value of [`Group::expire_at`] that makes the leader run a batch at once, even without calls.
pub(super) const EXPIRE_NOW: UnixMs = 0;

/// What the replicas of one node share.
pub(crate) struct Groups {
    pub(crate) node: NodeId,
    pub(crate) clock: Clock,
    pub(crate) view: SharedView,
    pub(crate) local: Local,
    /// Separate links for bulk transfers, so that requests do not queue behind them.
    pub(crate) bulk_links: Addr<Replication>,
    /// `None` without a data directory.
    pub(crate) files: Option<Arc<dyn FileSystem>>,
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) space: Option<Arc<Space>>,
    pub(crate) settings: Arc<RuntimeSettings>,
    pub(crate) fsync: Fsync,
    pub(crate) compaction_bytes: u64,
    /// A further bound of the log in memory, except while it feeds a member that is catching up.
    pub(crate) kept_log_bytes_max: usize,
    pub(crate) value_bytes_max: usize,
    /// The data arbiters. Empty in the simulator, which has no threads.
    pub(crate) arbiters: Vec<ArbiterHandle>,
    pub(crate) running: Running,
}

#[derive(Default)]
pub(crate) struct Running {
    /// Admission control and Raft's flow control bound the mailboxes.
    pub(super) mailboxes: ArcSwap<VecMap<GroupId, mpsc::UnboundedSender<Input>>>,
    pub(super) is_stopping: AtomicBool,
    /// The counters of the replicas, kept here so that they outlive a replica.
    pub(super) totals: Mutex<Counters>,
    /// The groups that this node leads and that have new hook jobs.
    pub(super) filled_outboxes: ArcSwap<BTreeSet<GroupId>>,
    pub(super) outbox_filled: Notify,
    /// The latest roles that this node has yet to announce.
    pub(super) unannounced_roles: ArcSwapOption<(GroupId, Roles)>,
    pub(super) roles_changed: Notify,
    /// Every replica found on disk has a mailbox.
    pub(super) has_started: AtomicBool,
    pub(super) has_caught_up: AtomicBool,
    /// The uptime in milliseconds since which this node votes in the main shard without knowing its leader, or 0.
    pub(super) leaderless_since_ms: AtomicU64,
    pub(super) syncs: AtomicU64,
    pub(super) disk_errors: AtomicU64,
    pub(super) set_aside: ArcSwap<Vec<String>>,
}

impl std::fmt::Debug for Groups {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.hosted()).finish()
    }
}

impl Groups {
    pub(super) fn is_simulated(&self) -> bool {
        self.arbiters.is_empty()
    }

    /// The groups that have a replica on this node.
    pub(crate) fn hosted(&self) -> Vec<GroupId> {
        self.running.mailboxes.load().keys().copied().collect()
    }

    /// Returns false if the group has no replica on this node.
    pub(super) fn post(&self, group: GroupId, input: Input) -> bool {
        let mailboxes = self.running.mailboxes.load();
        let Some(mailbox) = mailboxes.get(&group) else { return false };
        mailbox.send(input).is_ok()
    }

    /// Runs `visit` on this node's replica. Returns `None` if there is none or it is loading.
    pub(super) async fn with<T: Send + 'static>(
        &self,
        group: GroupId,
        visit: impl FnOnce(&mut Group) -> T + Send + 'static,
    ) -> Option<T> {
        let (send, result) = oneshot::channel();
        self.post(group, Input::Visit(Box::new(move |group| drop(send.send(visit(group))))));
        result.await.ok()
    }

    /// Starts disk work, or other slow work, on another thread.
    pub(super) fn blocking<T: Send + 'static, F: FnOnce() -> io::Result<T> + Send + 'static>(
        &self,
        work: F,
    ) -> LocalBoxFuture<'static, io::Result<T>> {
        if self.is_simulated() {
            // The delay lets a simulated crash fall between a write's start and its end.
            return Box::pin(async {
                sleep(Duration::from_millis(1)).await;
                work()
            });
        }

        let task = spawn_blocking(work);
        Box::pin(async { task.await? })
    }

    /// Like [`Self::blocking`], for work on the data. The allocator would keep its memory for a thread of the pool.
    pub(super) fn on_own_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> LocalBoxFuture<'static, io::Result<T>> {
        if self.is_simulated() {
            return self.blocking(|| Ok(work()));
        }

        Box::pin(spawn_thread(|| {
            let result = work();
            purge_free_pages();
            result
        }))
    }

    /// Asks replicas for a value that needs no visit. Omits those that give none in time.
    pub(super) async fn collect<T>(&self, groups: Vec<GroupId>, input: fn(oneshot::Sender<T>) -> Input) -> Vec<T> {
        let replies = groups.into_iter().map(|group| {
            let (respond, response) = oneshot::channel();
            self.post(group, input(respond));
            timeout(COLLECT_TIMEOUT, response)
        });
        join_all(replies).await.into_iter().flatten().flatten().collect()
    }
}

pub(super) type Write = Box<dyn FnOnce() -> io::Result<ReplicaFiles> + Send>;
pub(super) type Respond = oneshot::Sender<GroupResponse>;
/// What the event loop does with the result of background work.
pub(super) type Continuation = Box<dyn FnOnce(&mut Group) -> Result<(), Exit>>;
/// A closure that another task runs on a replica. It may use the data, so it waits while slow work has that.
pub(super) type Visit = Box<dyn FnOnce(&mut Group) + Send>;

pub(super) enum Input {
    Request(Arc<GroupRequest>, Respond),
    /// A call that a follower may answer too.
    Read(Arc<GroupRequest>, Respond),
    Message(Envelope),
    Visit(Visit),
    /// Unlike a visit, this does not wait for a slow call.
    CountKeys(oneshot::Sender<KeyCounts>),
    Report(oneshot::Sender<LocalReport>),
    ViewChanged,
    Close,
}

/// Why a replica stopped running.
pub(super) enum Exit {
    Reset(Reset),
    /// The data in memory becomes the snapshot at this position, and the log is discarded.
    Bootstrap(Checkpoint),
    Disk(io::Error),
    /// The keyspace no longer exists.
    Dropped,
    Closed,
}

impl From<Reset> for Exit {
    fn from(reset: Reset) -> Self {
        Self::Reset(reset)
    }
}

impl From<io::Error> for Exit {
    fn from(error: io::Error) -> Self {
        Self::Disk(error)
    }
}

/// A running replica.
pub(super) struct Group {
    pub(super) groups: Arc<Groups>,
    pub(super) id: GroupId,
    /// This is the group that holds the keys of a cluster in strong mode.
    pub(super) is_main_shard: bool,
    /// The keyspace has been active.
    pub(super) was_active: bool,
    /// The cluster has met an older one of the same name, and serves no requests.
    pub(super) is_stopped: bool,

    pub(super) replica: Replica,
    pub(super) machine: Machine,
    pub(super) files: ReplicaFiles,
    pub(super) snapshots: Snapshots,
    pub(super) memory: Account,
    pub(super) defrag: Defrag,

    pub(super) blocked_waker: Option<actix::Recipient<WakeWaits>>,
    pub(super) calls: Calls,
    pub(super) reads: FollowerReads,
    pub(super) writing: Writing,
    pub(super) background: FuturesUnordered<LocalBoxFuture<'static, Continuation>>,
    pub(super) ticked_at: Instant,
    pub(super) swept_at: Instant,

    pub(super) listeners: Arc<ArcSwap<Listeners>>,
    /// The last term in which this replica announced its hook jobs.
    pub(super) announced_term: u64,
    pub(super) announced_roles: (u64, u64),
    /// The term of the leader that was last logged, or `None` if there was no leader.
    pub(super) logged_term: Option<u64>,

    pub(super) sending: Sending,
    /// When the leader next looks for keys to expire or evict: a time, [`EXPIRE_NOW`], or `UnixMs::MAX` for never.
    pub(super) expire_at: UnixMs,
    /// When the search indexes get their next step, if they have work left.
    pub(super) index_due: Option<Instant>,
}

impl Group {
    /// Runs `then` with the result of `work`, unless the replica stops first.
    pub(super) fn spawn<T: 'static>(
        &mut self,
        work: impl Future<Output = T> + 'static,
        then: impl FnOnce(&mut Self, T) -> Result<(), Exit> + 'static,
    ) {
        let continuation = work.map(|result| Box::new(|group: &mut Self| then(group, result)) as Continuation);
        self.background.push(Box::pin(continuation));
    }
}

/// The state machine. Slow work takes it away for a while (`machine.rs`), and dereferencing panics until it is back, so
/// check [`Self::is_busy`] first.
pub(super) struct Machine {
    pub(super) present: Option<Box<StateMachine>>,
    pub(super) loan: Option<Loan>,
    pub(super) simulated_us: Arc<AtomicU64>,
}

#[derive(Clone)]
pub(super) struct KeyCounts {
    /// Omits the empty databases at the end.
    pub(super) databases: Vec<KeyCount>,
    /// Includes system keys.
    pub(super) all: KeyCount,
}

/// Slow work that owns the state machine until it ends.
pub(super) struct Loan {
    pub(super) since: Instant,
    pub(super) counts: KeyCounts,
    pub(super) work: LocalBoxFuture<'static, Continuation>,
    /// The requests for the data that have arrived meanwhile.
    pub(super) deferred: Vec<Visit>,
}

impl Deref for Machine {
    type Target = StateMachine;

    fn deref(&self) -> &StateMachine {
        self.present.as_ref().expect("no other thread may have the state machine")
    }
}

impl DerefMut for Machine {
    fn deref_mut(&mut self) -> &mut StateMachine {
        self.present.as_mut().expect("no other thread may have the state machine")
    }
}

/// The calls that a replica has not answered yet.
#[derive(Default)]
pub(super) struct Calls {
    pub(super) queue: VecDeque<Queued>,
    /// The batch that is being executed, and the responses so far.
    pub(super) executing: Vec<(Queued, GroupResponse)>,
    pub(super) proposed: VecDeque<Proposed>,
}

/// The reads that a follower has not answered yet.
#[derive(Default)]
pub(super) struct FollowerReads {
    /// These have arrived after the last request for a read index.
    pub(super) waiting: Vec<Queued>,
    pub(super) is_asking: bool,
    pub(super) confirmed: VecDeque<(ReadIndex, Queued)>,
    pub(super) stalled_ticks: u32,
    /// The caller of the read that is running on another thread.
    pub(super) slow: Option<Respond>,
}

/// A call and its caller.
pub(super) struct Queued {
    pub(super) request: Arc<GroupRequest>,
    pub(super) respond: Respond,
}

/// Executed calls that wait for their commit. Dropping a batch answers them with [`GroupResponse::Unknown`].
pub(super) struct Proposed {
    pub(super) barrier: Barrier,
    pub(super) events: Option<HeldEvents>,
    pub(super) responses: Vec<(Respond, GroupResponse)>,
}

/// The events of an uncommitted batch. Dropping them reports a gap, because another leader may commit the batch.
pub(super) struct HeldEvents {
    pub(super) events: BatchEvents,
    pub(super) store: Addr<StoreActor>,
}

impl Drop for HeldEvents {
    fn drop(&mut self) {
        if !self.events.is_empty() {
            self.store.do_send(GroupEvents(std::mem::take(&mut self.events).in_doubt()));
        }
    }
}

#[derive(Default)]
pub(super) struct Sending {
    pub(super) delayed: Vec<(NodeId, Envelope)>,
    /// When the delayed messages leave.
    pub(super) due: Option<Instant>,
    /// A follower has asked for a read index since the last tick, so it needs the entries at once.
    pub(super) has_readers: bool,
    /// The links that a confirmation of reads has checked since the last tick.
    pub(super) checked_links: BTreeSet<PeerIx>,
}

#[derive(Default)]
pub(super) struct Writing {
    /// The log write in flight. Only it changes the group's files.
    pub(super) write: Option<LocalBoxFuture<'static, io::Result<ReplicaFiles>>>,
    pub(super) write_began: Option<Instant>,
    pub(super) write_bytes: u64,
    pub(super) finished_writes: u64,
    /// The background sync in flight, and the requests that it answers.
    pub(super) sync: Option<LocalBoxFuture<'static, io::Result<()>>>,
    pub(super) sync_began: Option<Instant>,
    pub(super) syncing: Vec<Respond>,
    /// Requests for a sync, each with the number of writes that must have finished before it.
    pub(super) requested: Vec<(u64, Respond)>,
    pub(super) unsynced_since: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Snapshots {
    pub(super) stage: SnapshotStage,
    pub(super) begun_at: Option<Instant>,
    /// Since when a snapshot has been due, but has waited for the log.
    pub(super) postponed_at: Option<Instant>,
    /// Counts the unfinished snapshot's bytes against the disk's reserve, until it is dropped.
    pub(super) written: Option<Counted>,
    /// The snapshot that is being written may hold changes that were undone.
    pub(super) is_invalid: bool,
    /// The peak size of the data since the last snapshot began. Before the first, it starts at the size of the files.
    pub(super) peak_bytes: Option<u64>,
    pub(super) transfers: Transfers,
}

#[derive(Default)]
pub(super) enum SnapshotStage {
    #[default]
    None,
    Writing,
    /// The pages may hold effects up to `executed`, so the snapshot is valid once that entry is committed.
    Written {
        checkpoint: Checkpoint,
        file: Arc<BlockWriter>,
        executed: u64,
    },
    Installing(Checkpoint),
}

#[derive(Default)]
pub(super) struct Transfers {
    /// The requests of each replica that is downloading from this one.
    pub(super) uploads: VecMap<ReplicaId, mpsc::Sender<BlockRequest>>,
    pub(super) is_downloading: bool,
    pub(super) downloaded: Option<(SnapshotOffer, NewFiles)>,
    /// The free space that was too little for a copy beside the files that must be kept.
    pub(super) lacked_room_at: Option<u64>,
}

/// A follower's request for the next block of a copy.
pub(super) struct BlockRequest {
    pub(super) number: u64,
    /// The index that this replica had applied when the request arrived.
    pub(super) applied: u64,
    pub(super) respond: Respond,
}

/// The state of one replica, or of all on a node.
#[derive(Default)]
pub(crate) struct LocalReport {
    pub(super) unsynced_bytes: u64,
    pub(super) lag_ms: u64,
    pub(super) bytes: u64,
    /// Why a log cannot be written.
    pub(crate) disk_error: Option<String>,
    pub(crate) problems: Vec<String>,
    /// The groups whose replicas differ.
    pub(crate) differing: usize,
}
