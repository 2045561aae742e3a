//! The event loop of a running replica.
//!
//! The leader executes the queued calls as one batch, proposes their effects as one log entry, and holds the replies
//! until it commits.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, OptionFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::Groups;
use super::events::HeldEvents;
use super::lifecycle::Exit;
use super::snapshots::Snapshots;
use crate::actors::replication::SendToPeer;
use crate::actors::store::WakeWaits;
use crate::base::hlc::UnixMs;
use crate::base::limits::VALUE_BYTES_MAX;
use crate::base::memory::Account;
use crate::cluster::raft::placement::Placement;
use crate::cluster::raft::{Barrier, Replica, Reset, TICK};
use crate::config::Fsync;
use crate::disk::raft::ReplicaFiles;
use crate::protocol::keyspace::GroupId;
use crate::protocol::native::frame::Call;
use crate::protocol::native::{Ask, encode_payload};
use crate::protocol::strong::call::{GroupRequest, GroupResponse};
use crate::protocol::strong::log::{Checkpoint, Members};
use crate::protocol::strong::message::{Body, Envelope};
use crate::storage::strong::StateMachine;
use crate::storage::strong::events::Listeners;
use arc_swap::ArcSwap;

/// Uncommitted batches. Calls that arrive meanwhile form the next one.
const BATCHES_MAX: usize = 2;
/// A batch takes no further call after this many bytes of changes and replies, or this much time.
const BATCH_BYTES_TARGET: usize = 1 << 20;
const BATCH_MS_TARGET: u64 = 10;
const INPUTS_PER_STEP: usize = 1_024;
/// The interval of background syncs, and of an idle replica's timer.
const SWEEP_EVERY: Duration = Duration::from_secs(1);
const ENTRY_TOO_LARGE: &str =
    "ERR a transaction may change 512 MiB of data and add 64 MiB of history, nothing was done";

pub(super) type Respond = oneshot::Sender<GroupResponse>;
type Continuation = Box<dyn FnOnce(&mut Group) -> Result<(), Exit>>;

pub(super) enum Input {
    Request(Arc<GroupRequest>, Respond),
    Message(Envelope),
    Visit(Box<dyn FnOnce(&mut Group) + Send>),
    ViewChanged,
    Close,
}

/// Executed calls that wait for their commit. Dropping a batch answers them with [`GroupResponse::Unknown`].
struct Batch {
    barrier: Barrier,
    events: Option<HeldEvents>,
    responses: Vec<(Respond, GroupResponse)>,
}

pub(super) struct Group {
    pub(super) groups: Arc<Groups>,
    pub(super) id: GroupId,
    pub(super) replica: Replica,
    pub(super) machine: StateMachine,
    pub(super) files: ReplicaFiles,
    pub(super) snapshots: Snapshots,
    pub(super) memory: Account,
    pub(super) blocked_waker: Option<actix::Recipient<WakeWaits>>,
    queue: VecDeque<(Arc<GroupRequest>, Respond)>,
    batches: VecDeque<Batch>,
    /// The log write in flight. Only it changes `files`.
    write: Option<LocalBoxFuture<'static, io::Result<ReplicaFiles>>>,
    background: FuturesUnordered<LocalBoxFuture<'static, Continuation>>,
    ticked_at: Instant,
    swept_at: Instant,
    is_syncing: bool,
    listeners: Arc<ArcSwap<Listeners>>,
    /// The last term in which this replica announced its hook jobs.
    pub(super) announced_term: u64,
    /// The term of the leader that was last logged, or `None` if there was no leader.
    logged_term: Option<u64>,
    /// When the leader next looks for expired keys.
    expire_at: UnixMs,
}

impl Group {
    pub(super) fn new(
        groups: Arc<Groups>,
        id: GroupId,
        replica: Replica,
        mut machine: StateMachine,
        files: ReplicaFiles,
    ) -> Self {
        let clock = groups.clock;
        machine.store.scripts.clock = Some(Box::new(move || clock.unix_us()));
        Self {
            memory: Account::new(groups.memory.clone()),
            groups,
            id,
            replica,
            machine,
            files,
            snapshots: Snapshots::default(),
            blocked_waker: None,
            queue: VecDeque::new(),
            batches: VecDeque::new(),
            write: None,
            background: FuturesUnordered::new(),
            ticked_at: clock.monotonic(),
            swept_at: clock.monotonic(),
            is_syncing: false,
            listeners: Arc::default(),
            announced_term: 0,
            logged_term: None,
            expire_at: 0,
        }
    }

    pub(super) async fn run(&mut self, inbox: &mut mpsc::UnboundedReceiver<Input>) -> Result<Infallible, Exit> {
        self.listeners = self.groups.listeners(self.id).await.map_err(|_| Exit::Closed)?;
        self.handle(Input::ViewChanged)?;
        let (mut timer, mut inputs) = (std::pin::pin!(sleep_until(self.ticked_at)), Vec::new());
        loop {
            self.step()?;
            let is_idle =
                self.replica.is_idle() && self.expire_at > self.groups.clock.unix_ms() + SWEEP_EVERY.as_millis() as u64;
            let tick_at = self.ticked_at + if is_idle { SWEEP_EVERY } else { TICK };
            if timer.deadline() != tick_at {
                timer.as_mut().reset(tick_at);
            }
            let has_work = self.may_execute() && (!self.queue.is_empty() || self.expire_at == 0);
            tokio::select! {
                biased;
                Some(files) = OptionFuture::from(self.write.as_mut()) => {
                    self.write = None;
                    self.files = files?;
                    self.replica.finish_write();
                    self.finish_snapshot();
                }
                () = &mut timer => self.tick()?,
                Some(then) = self.background.next() => then(self)?,
                count = inbox.recv_many(&mut inputs, INPUTS_PER_STEP) => {
                    inputs.extend((count == 0).then_some(Input::Close));
                    inputs.drain(..).try_for_each(|input| self.handle(input))?;
                }
                () = tokio::task::yield_now(), if has_work => {}
            }
        }
    }

    /// Answers the remaining calls and waits for the log write.
    pub(super) async fn finish(&mut self) -> io::Result<()> {
        self.release_memory();
        self.batches.clear();
        self.refuse_queued();
        if let Some(write) = self.write.take() {
            self.files = write.await?;
        }
        Ok(())
    }

    /// Runs `then` with the result of `work`, unless the replica stops first.
    pub(super) fn spawn<T: 'static>(
        &mut self,
        work: impl Future<Output = T> + 'static,
        then: impl FnOnce(&mut Self, T) -> Result<(), Exit> + 'static,
    ) {
        self.background
            .push(Box::pin(work.map(|result| Box::new(|group: &mut Self| then(group, result)) as Continuation)));
    }

    fn handle(&mut self, input: Input) -> Result<(), Exit> {
        match input {
            Input::Message(envelope) => {
                self.replica.receive(envelope)?.into_iter().for_each(|offer| self.download(offer))
            }
            Input::Request(request, respond) => match *request {
                GroupRequest::Call(_) => {
                    self.replica.wake();
                    self.queue.push_back((request, respond));
                }
                GroupRequest::Bootstrap if self.replica.is_empty() && self.replica.term() == 0 => {
                    let members = Members::only(self.replica.id(), self.groups.node.clone());
                    return Err(Exit::Bootstrap(Checkpoint { index: 1, term: 1, members }));
                }
                GroupRequest::Bootstrap | GroupRequest::Status => {
                    drop(respond.send(GroupResponse::Status(Box::new(self.replica.status()))));
                }
                GroupRequest::ReadSnapshot { reader, index, block } => self.upload(reader, (index, block), respond),
            },
            Input::Visit(visit) => visit(self),
            Input::ViewChanged => {
                let view = self.groups.view.load();
                if view.keyspaces.is_dropped(self.id.keyspace) {
                    self.report_dropped();
                    return Err(Reset::Removed.into());
                }
                self.machine.store.keyspaces = view.keyspaces.clone();
                self.replica.set_placement(Placement::new(&view, self.id));
            }
            Input::Close => return Err(Exit::Closed),
        }
        Ok(())
    }

    fn tick(&mut self) -> Result<(), Exit> {
        let now;
        (self.ticked_at, now) = self.groups.clock.both();
        self.replica.tick()?;
        self.log_leader_change();
        if self.machine.free_flushed() {
            self.replica.wake();
        }
        if !self.replica.is_leader() {
            self.expire_at = UnixMs::MAX;
        } else if !self.replica.is_idle() || self.expire_at <= now {
            self.expire_at = 0;
        }
        if self.ticked_at >= self.swept_at + SWEEP_EVERY {
            self.swept_at = self.ticked_at;
            self.machine.sweep(now);
            self.sweep_blocked(now);
            self.snapshots.close_unused(self.ticked_at);
            self.queue.retain(|(_, respond)| !respond.is_closed());
            self.sync_in_background();
        }
        Ok(())
    }

    fn step(&mut self) -> Result<(), Exit> {
        self.advance()?;
        if let Some(start) = self.replica.begin_epoch(|effects| self.machine.apply(effects))? {
            tracing::warn!(group = %self.id, index = start.index, "recovering the Raft group from this replica");
            return Err(Exit::Bootstrap(start));
        }
        if !self.replica.is_leader() {
            self.refuse_queued();
        } else if self.may_execute() && (!self.queue.is_empty() || self.expire_at == 0) {
            self.apply_limits();
            self.execute_batch()?;
            self.advance()?;
        }
        self.send_messages();
        if self.replica.is_serving() {
            self.wake_blocked();
        }
        self.announce_hook_jobs();
        self.apply_limits();
        self.begin_snapshot_if_due();
        self.start_write();
        Ok(())
    }

    /// Applies committed entries and releases their replies.
    fn advance(&mut self) -> Result<(), Reset> {
        self.replica.advance(|effects| self.machine.apply(effects))?;
        while let Some(batch) = self.batches.pop_front_if(|batch| self.replica.has_passed(batch.barrier) != Some(false))
        {
            if self.replica.has_passed(batch.barrier).is_some() {
                batch.events.into_iter().for_each(HeldEvents::release);
                batch.responses.into_iter().for_each(|(respond, response)| drop(respond.send(response)));
            }
        }
        Ok(())
    }

    fn log_leader_change(&mut self) {
        let term = self.replica.leader().map(|_| self.replica.term());
        if std::mem::replace(&mut self.logged_term, term) != term {
            let keyspace = self.machine.store.keyspaces.get(self.id.keyspace).map(|rule| rule.name.as_str());
            match self.replica.leader() {
                Some(leader) => tracing::info!(keyspace, group = %self.id, %leader, term, "Raft leader elected"),
                None => tracing::info!(keyspace, group = %self.id, "Raft group has no leader"),
            }
        }
    }

    fn refuse_queued(&mut self) {
        for (_, respond) in self.queue.drain(..) {
            let _ = respond.send(GroupResponse::Refused(self.replica.leader().cloned()));
        }
    }

    fn may_execute(&self) -> bool {
        self.replica.is_serving() && self.batches.len() < BATCHES_MAX && !self.replica.is_backlogged()
    }

    fn execute_batch(&mut self) -> Result<(), Reset> {
        let (clock, mut responses, mut reply_bytes) = (self.groups.clock, Vec::with_capacity(self.queue.len()), 0);
        let now = clock.unix_ms();
        self.machine.store.keyspaces = self.groups.view.load().keyspaces.clone();
        self.machine.begin_events(&self.listeners.load(), now);
        if self.expire_at == 0 {
            let next = self.machine.expire(now).unwrap_or(UnixMs::MAX);
            // A backlog of expired keys continues with the next batch.
            self.expire_at = if next <= now + 1 && self.machine.batch_bytes() > 0 { 0 } else { next };
        }
        while let Some((request, respond)) = self.queue.pop_front() {
            let (GroupRequest::Call(call), false) = (&*request, respond.is_closed()) else { continue };
            let response = self.machine.execute(call, now);
            if let GroupResponse::Replies(replies) = &response {
                reply_bytes += replies.bytes.len();
            }
            if injected_bug!(UnconfirmedRead) && !call.task.writes() {
                let _ = respond.send(response);
                continue;
            }
            responses.push((respond, response));
            if self.machine.is_incomplete
                || self.machine.batch_bytes() + reply_bytes >= BATCH_BYTES_TARGET
                || clock.unix_ms() >= now + BATCH_MS_TARGET
            {
                break;
            }
        }
        let events = self.hold_events(now);
        let effects = self.machine.take_effects();
        if self.machine.is_incomplete || effects.as_ref().is_some_and(|effects| effects.len() > VALUE_BYTES_MAX) {
            responses
                .pop()
                .into_iter()
                .for_each(|(respond, _)| drop(respond.send(GroupResponse::Failed(ENTRY_TOO_LARGE.into()))));
            return Err(Reset::Reload);
        }
        if effects.is_some() || !responses.is_empty() {
            self.batches.push_back(Batch { barrier: self.replica.propose(effects)?, events, responses });
        }
        Ok(())
    }

    fn send_messages(&mut self) {
        let (view, links) = (self.groups.view.load(), &self.groups.local.replications);
        for (node, envelope) in self.replica.outbox.drain(..) {
            let Some((peer, _)) = view.find(&node) else { continue };
            let checks_link = !matches!(&envelope.body, Body::Raft(message) if message.is_append());
            let call = Call::ask(&Ask::Raft(&encode_payload(&(self.id, envelope))));
            links[self.id.spread(links.len())].do_send(SendToPeer { peer, call, checks_link });
        }
    }

    fn start_write(&mut self) {
        if self.write.is_some() {
            return;
        }
        let snapshot = self.snapshot_to_install();
        let Some(write) = self.replica.take_write() else { return };
        let (mut files, sync) = (self.files.clone(), write.must_sync || self.groups.fsync == Fsync::Always);
        let (space, bytes) =
            (self.groups.space.clone(), write.block.entries.iter().map(|entry| entry.data.len() as u64).sum());
        self.write = Some(self.groups.blocking(move || {
            space.iter().for_each(|space| space.prepare_write(bytes));
            if write.starts_file { files.start_log(&write.block) } else { files.append(&write.block, sync) }?;
            snapshot.map_or(Ok(()), |snapshot| files.install_snapshot(&snapshot))?;
            Ok(files)
        }));
    }

    fn sync_in_background(&mut self) {
        if let Some(log) = self.files.log.clone().filter(|log| !log.is_synced() && self.groups.fsync == Fsync::EverySec)
            && !std::mem::replace(&mut self.is_syncing, true)
        {
            self.spawn(self.groups.blocking(move || log.sync()), |group, result| {
                group.is_syncing = false;
                Ok(result?)
            });
        }
    }
}
