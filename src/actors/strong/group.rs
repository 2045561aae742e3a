//! The event loop of a running replica.

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep_until};

use super::leased_reads;
use super::state::{
    Calls, EXPIRE_NOW, Exit, FollowerReads, Group, Groups, Input, Machine, Queued, Respond, Sending, Snapshots, Writing,
};
use crate::actors::runtime::indexing;
use crate::actors::store::Defrag;
use crate::base::formats::Formats;
use crate::base::hlc::UnixMs;
use crate::base::id::NodeId;
use crate::base::memory::Account;
use crate::cluster::raft::placement::Placement;
use crate::cluster::raft::{Replica, Reset, TICK};
use crate::cluster::rules::Stage;
use crate::disk::raft::ReplicaFiles;
use crate::protocol::keyspace::GroupId;
use crate::protocol::strong::call::{GroupRequest, GroupResponse};
use crate::protocol::strong::log::{Checkpoint, Members};
use crate::storage::strong::StateMachine;

const INPUTS_PER_STEP: usize = 1_024;
/// The interval of background syncs, and of an idle replica's timer.
const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// The time for other work between two steps of indexing.
const INDEX_PAUSE: Duration = Duration::from_micros(500);

impl Group {
    pub(super) fn new(
        groups: Arc<Groups>,
        id: GroupId,
        replica: Replica,
        machine: StateMachine,
        files: ReplicaFiles,
    ) -> Self {
        let clock = groups.clock;
        Self {
            memory: Account::new(groups.settings.memory.clone()),
            defrag: Defrag::default(),
            machine: Machine::new(machine, &groups),
            groups,
            id,
            is_main_shard: false,
            was_active: false,
            is_stopped: false,
            replica,
            files,
            snapshots: Snapshots::default(),
            blocked_waker: None,
            calls: Calls::default(),
            reads: FollowerReads::default(),
            writing: Writing::default(),
            background: FuturesUnordered::new(),
            ticked_at: clock.monotonic(),
            swept_at: clock.monotonic(),
            listeners: Arc::default(),
            announced_term: 0,
            announced_roles: (0, 0),
            logged_term: None,
            sending: Sending::default(),
            expire_at: EXPIRE_NOW,
            index_due: None,
        }
    }

    /// The replica is borrowed only while it is polled, so that the connections of this thread can read in between.
    pub(super) async fn run(
        shared: &Rc<RefCell<Self>>,
        inbox: &mut UnboundedReceiver<Input>,
    ) -> Result<Infallible, Exit> {
        let groups = shared.borrow().groups.clone();
        let id = shared.borrow().id;
        let listeners = groups.listeners(id).await.map_err(|_| Exit::Closed)?;
        shared.borrow_mut().listeners = listeners;
        shared.borrow_mut().handle(Input::ViewChanged)?;
        leased_reads::register(shared);

        let mut timer = pin!(sleep_until(groups.clock.monotonic()));
        let mut inputs = Vec::new();
        loop {
            shared.borrow_mut().step()?;
            let tick_at = shared.borrow().set_timer(timer.as_mut());

            // Wait for one event. Earlier branches take priority, so a full inbox cannot starve the disk or the timer.
            let mut turn = pin!(yield_now());
            poll_fn(|cx| {
                let group = &mut *shared.borrow_mut();
                if let Poll::Ready(result) = group.poll_disk(cx) {
                    Poll::Ready(result.map_err(Exit::Disk))
                } else if timer.as_mut().poll(cx).is_ready() {
                    group.send_delayed();
                    group.maintain_indexes();
                    Poll::Ready(if timer.deadline() == tick_at { group.tick() } else { Ok(()) })
                } else if let Poll::Ready(result) = group.poll_background(cx) {
                    Poll::Ready(result)
                } else if let Poll::Ready(count) = inbox.poll_recv_many(cx, &mut inputs, INPUTS_PER_STEP) {
                    if count == 0 {
                        // Every sender is gone.
                        inputs.push(Input::Close);
                    }
                    for input in inputs.drain(..) {
                        group.handle(input)?;
                    }
                    Poll::Ready(Ok(()))
                } else if group.has_work() || group.has_runnable_read() {
                    // The other tasks of this thread run before the next step.
                    turn.as_mut().poll(cx).map(Ok)
                } else {
                    Poll::Pending
                }
            })
            .await?;
        }
    }

    /// Returns the time of the next tick. The timer may expire earlier, for delayed messages and for indexing.
    fn set_timer(&self, timer: Pin<&mut Sleep>) -> Instant {
        let is_idle = self.replica.is_idle()
            && !self.defrag.is_running()
            && self.expire_at > self.groups.clock.unix_ms() + SWEEP_EVERY.as_millis() as u64;
        let interval = if is_idle { SWEEP_EVERY } else { self.groups.clock.round_trip.tick(TICK) };
        let tick_at = self.ticked_at + interval;

        let wake_at = [self.sending.due, self.index_due].into_iter().flatten().fold(tick_at, Instant::min);
        if timer.deadline() != wake_at {
            timer.reset(wake_at);
        }
        tick_at
    }

    /// Call this when the timer expires.
    fn maintain_indexes(&mut self) {
        let clock = self.groups.clock;
        let is_due = match self.index_due {
            Some(due) => due <= clock.monotonic(),
            None => clock.monotonic() >= self.ticked_at + clock.round_trip.tick(TICK),
        };
        if !is_due {
            return;
        }

        self.index_due = None;
        if self.machine.is_busy() {
            return;
        }

        let has_work = indexing::maintain(&mut self.machine.store, clock);
        if has_work {
            self.index_due = Some(clock.monotonic() + INDEX_PAUSE);
        }
    }

    /// While slow work has the data, other background work waits, because its continuations may use the data.
    fn poll_background(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Exit>> {
        if let Some(loan) = &mut self.machine.loan {
            let then = ready!(loan.work.as_mut().poll(cx));
            return Poll::Ready(self.take_back(then));
        }

        match self.background.poll_next_unpin(cx) {
            Poll::Ready(Some(then)) => Poll::Ready(then(self)),
            _ => Poll::Pending,
        }
    }

    /// Answers the remaining calls and waits for the log write.
    pub(super) async fn finish(&mut self) -> io::Result<()> {
        self.release_memory();
        self.set_leaderless_since(None);
        self.abandon_calls();
        if let Some(write) = self.writing.write.take() {
            self.files = write.await?;
        }
        Ok(())
    }

    fn handle(&mut self, input: Input) -> Result<(), Exit> {
        match input {
            Input::Message(envelope) => {
                if let Some(offer) = self.replica.receive(envelope)? {
                    self.download(offer);
                }
            }
            Input::Request(request, respond) => self.handle_request(request, respond)?,
            Input::Read(request, respond) => self.enqueue_read(Queued { request, respond }),
            Input::Visit(visit) if self.machine.is_busy() => self.machine.defer(visit),
            Input::Visit(visit) => visit(self),
            Input::CountKeys(respond) => {
                self.report_counters();
                let _ = respond.send(self.machine.key_counts());
            }
            Input::Report(respond) => drop(respond.send(self.local_report())),
            Input::ViewChanged => self.follow_view()?,
            Input::Close => return Err(Exit::Closed),
        }
        Ok(())
    }

    fn handle_request(&mut self, request: Arc<GroupRequest>, respond: Respond) -> Result<(), Exit> {
        match *request {
            GroupRequest::Call(_) => {
                self.replica.wake();
                self.calls.enqueue(request, respond);
            }
            GroupRequest::ReadIndex(_) => {
                if !self.sending.has_readers {
                    self.sending.has_readers = true;
                    self.send_delayed();
                }
                self.replica.wake();
                self.calls.enqueue(request, respond);
            }
            GroupRequest::Bootstrap if self.replica.is_empty() && self.replica.term() == 0 => {
                let members = Members::only(self.replica.id(), self.groups.node.clone());
                return Err(Exit::Bootstrap(Checkpoint { index: 1, term: 1, members }));
            }
            GroupRequest::Bootstrap | GroupRequest::Status => {
                // `WAIT` may be asking.
                self.send_delayed();
                drop(respond.send(GroupResponse::Status(Box::new(self.replica.status()))));
            }
            GroupRequest::Sync => self.sync_for(respond),
            GroupRequest::Statistics => drop(respond.send(GroupResponse::Statistics(self.statistics()))),
            GroupRequest::ReadSnapshot { reader, index, block } => self.upload(reader, index, block, respond),
        }
        Ok(())
    }

    fn follow_view(&mut self) -> Result<(), Exit> {
        let view = self.groups.view.load();
        if view.keyspaces.is_dropped(self.id.keyspace) {
            self.report_dropped();
            return Err(Exit::Dropped);
        }

        self.was_active |= view.rules.stage(self.id.keyspace) == Some(Stage::Active);
        self.is_stopped = view.is_stopped();
        self.is_main_shard = view.keyspaces.is_main_shard(self.id);
        self.refresh_keyspaces();
        self.replica.set_placement(Placement::new(&view, self.id));
        Ok(())
    }

    fn tick(&mut self) -> Result<(), Exit> {
        let (ticked_at, now) = self.groups.clock.both();
        self.ticked_at = ticked_at;

        let view = self.groups.view.load();
        let clock = self.groups.clock;
        let uptime = clock.uptime_at(self.ticked_at);
        let is_blocked =
            |node: &NodeId| view.find(node).is_some_and(|(peer, _)| clock.busy.blocked_at(peer, uptime).is_some());
        self.replica.tick(is_blocked)?;

        self.log_leader_change();
        self.note_if_leaderless(uptime);
        self.note_large_write();
        self.tick_reads();
        self.sending.checked_links.clear();
        self.sending.has_readers = false;

        if let Some(since) = self.machine.busy_since() {
            // Slow work has the data. Keep the requests that wait for it from timing out.
            clock.note_progress(since);
        } else if self.machine.free_flushed() {
            self.replica.wake();
        } else {
            self.defragment(now);
        }

        if !self.replica.is_leader() {
            self.expire_at = UnixMs::MAX;
        } else if !self.replica.is_idle() || self.expire_at <= now {
            self.expire_at = EXPIRE_NOW;
        }

        if self.ticked_at >= self.swept_at + SWEEP_EVERY {
            self.sweep(now);
        }
        Ok(())
    }

    fn sweep(&mut self, now: UnixMs) {
        self.swept_at = self.ticked_at;
        if !self.machine.is_busy() {
            self.machine.sweep(now);
            self.sweep_blocked(now);
            self.replica.compare_if_due(|| self.machine.digest());
        }

        self.calls.drop_abandoned();
        self.sync_periodically();
    }

    /// Does the work that the last event has made possible. Executes at most one batch.
    fn step(&mut self) -> Result<(), Exit> {
        self.commit_for_reads();
        self.advance()?;
        self.serve_reads();

        if !self.replica.is_leader() || self.is_stopped {
            self.refuse_calls();
        } else if self.has_work() {
            self.apply_limits();
            self.execute_batch()?;
            self.advance()?;
        }

        self.send_messages();
        self.announce_roles();
        if !self.machine.is_busy() {
            self.maintain_data()?;
        }
        self.start_write();
        Ok(())
    }

    fn maintain_data(&mut self) -> Result<(), Exit> {
        if self.machine.store.formats().contains(Formats::V6) {
            self.groups.view.load().formats().insert(self.machine.store.formats());
        }

        // If recovery has chosen this replica, it applies its whole log and restarts as the only voter.
        if let Some(start) = self.replica.begin_epoch(|effects| self.machine.apply(effects))? {
            tracing::warn!(group = %self.id, index = start.index, "recovering the Raft group from this replica");
            return Err(Exit::Bootstrap(start));
        }

        if self.replica.is_serving() {
            self.wake_blocked();
        }
        self.announce_hook_jobs();
        self.apply_limits();
        self.begin_snapshot_if_due();
        Ok(())
    }

    /// Applies committed entries and releases their replies.
    fn advance(&mut self) -> Result<(), Reset> {
        self.replica.advance()?;
        self.update_data()?;
        self.release_batches();
        Ok(())
    }

    fn log_leader_change(&mut self) {
        let term = self.replica.leader().map(|_| self.replica.term());
        if self.logged_term == term {
            return;
        }
        self.logged_term = term;

        let view = self.groups.view.load();
        let keyspace = view.keyspaces.get(self.id.keyspace).map(|rule| rule.name.as_str());
        match self.replica.leader() {
            Some(leader) => tracing::info!(keyspace, group = %self.id, %leader, term, "Raft leader elected"),
            None => tracing::info!(keyspace, group = %self.id, "Raft group has no leader"),
        }
    }
}
