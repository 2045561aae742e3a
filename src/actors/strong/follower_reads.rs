//! Answers reads on a follower. It asks the leader for one read index for all waiting reads, and runs them once it has
//! applied that far. A read that it refuses goes to the leader.
//!
//! A *read index* is the last entry that the leader had executed when it was asked. Data that has reached it includes
//! every write that was acknowledged before the reads arrived.

use std::sync::Arc;

use super::batch::{BATCH_MS_TARGET, as_call};
use super::state::{FollowerReads, Group, Queued};
use crate::base::feature::Feature;
use crate::base::hlc::UnixMs;
use crate::base::id::NodeId;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::protocol::strong::call::{GroupRequest, GroupResponse};
use crate::script::timer::Kind;
use crate::storage::strong::{StateMachine, Thread};

/// A follower that makes no progress towards a read index for this long refuses its reads.
const STALLED_TICKS_MAX: u32 = 20;
const STOPPED: &str = "BUSY the script was stopped, because the cluster needs this node for writes, nothing was done";

impl FollowerReads {
    fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.confirmed.is_empty()
    }
}

fn refuse(reads: impl IntoIterator<Item = Queued>) {
    for Queued { respond, .. } in reads {
        let _ = respond.send(GroupResponse::Refused(None));
    }
}

impl Group {
    pub(super) fn enqueue_read(&mut self, read: Queued) {
        self.replica.wake();
        if self.replica.is_leader() { self.calls.queue.push_back(read) } else { self.reads.waiting.push(read) }
    }

    pub(super) fn has_runnable_read(&self) -> bool {
        let Some((read_index, _)) = self.reads.confirmed.front() else { return false };
        !self.machine.is_busy() && self.replica.has_reached(read_index.index)
    }

    /// Call this before the replica advances.
    pub(super) fn commit_for_reads(&mut self) {
        let ends = [self.reads.confirmed.front(), self.reads.confirmed.back()];
        for (read_index, _) in ends.into_iter().flatten() {
            self.replica.commit_to(*read_index);
        }
    }

    pub(super) fn serve_reads(&mut self) {
        if self.reads.is_empty() {
            return;
        }

        let is_supported = self.groups.view.load().supports(Feature::StrongReads) && !self.is_stopped;
        let Some(leader) = self.replica.leader_for_reads().filter(|_| is_supported).cloned() else {
            self.refuse_reads();
            return;
        };

        if !self.reads.is_asking && !self.reads.waiting.is_empty() {
            self.request_read_index(leader);
        }
        if self.has_runnable_read() {
            self.execute_reads();
        }
    }

    /// Asks for the reads that wait now. A later read needs another index, because this one may predate it.
    fn request_read_index(&mut self, leader: NodeId) {
        let groups = self.groups.clone();
        let id = self.id;
        let reads = std::mem::take(&mut self.reads.waiting);
        let request = Arc::new(GroupRequest::ReadIndex(self.replica.id()));
        let ask = async move {
            let deadline = groups.clock.monotonic() + REQUEST_TIMEOUT;
            groups.clock.timeout_at(deadline, groups.ask(&leader, id, &request)).await
        };

        self.reads.is_asking = true;
        self.spawn(ask, |group, response| {
            debug_assert!(group.reads.is_asking, "only one request for a read index is in flight");
            group.reads.is_asking = false;
            match response {
                // If the leader and this replica are a majority, the leader asks no other voter whether it still leads.
                // That is safe only if this replica is still in the leader's term.
                Ok(GroupResponse::ReadIndex(read_index)) if read_index.term == group.replica.term() => {
                    group.reads.confirmed.extend(reads.into_iter().map(|read| (read_index, read)));
                }
                _ => refuse(reads),
            }
            Ok(())
        });
    }

    fn execute_reads(&mut self) {
        debug_assert!(self.replica.leader_for_reads().is_some(), "only a trusted voter answers follower reads");

        let clock = self.groups.clock;
        let now = self.groups.clock.unix_ms();
        self.apply_limits();
        self.prepare_reads();
        self.reads.stalled_ticks = 0;

        while self.has_runnable_read()
            && clock.unix_ms() < now + BATCH_MS_TARGET
            && let Some((read_index, read)) = self.reads.confirmed.pop_front()
        {
            let Some(call) = as_call(&read.request) else { continue };
            if read.respond.is_closed() {
                continue;
            }

            debug_assert_eq!(self.replica.executed(), self.replica.applied().index, "a read sees uncommitted data");
            let Some(response) = self.machine.read(call, read_index.now, now, Thread::Data) else {
                // The read would block this thread for too long.
                self.read_on_other_thread(read, read_index.now, now);
                return;
            };
            let _ = read.respond.send(response);
        }

        self.release_read_events();
    }

    fn read_on_other_thread(&mut self, Queued { request, respond }: Queued, leader_now: UnixMs, now: UnixMs) {
        debug_assert!(self.reads.slow.is_none(), "only one slow read runs at a time");
        self.reads.slow = Some(respond);

        let work =
            move |machine: &mut StateMachine| machine.read(as_call(&request)?, leader_now, now, Thread::Blocking);
        self.lend(work, |group, response| {
            if let Some(respond) = group.reads.slow.take()
                && let Some(response) = response
            {
                let _ = respond.send(response);
            }

            // The other reads need a new index, because the leader's time in theirs is out of date.
            group.reads.waiting.extend(group.reads.confirmed.drain(..).map(|(_, read)| read));
            group.release_read_events();
            Ok(())
        });
    }

    /// Call this before reads outside a batch, and [`Self::release_read_events`] after them.
    pub(super) fn prepare_reads(&mut self) {
        self.machine.store.wall = self.groups.clock.wall_offset();
        self.machine.store.set_event_classes(self.listeners.load().classes);
        self.machine.reset_simulated_time();
    }

    pub(super) fn release_read_events(&mut self) {
        let events = self.machine.take_read_events();
        if let Some(held) = self.hold_events(events) {
            held.release();
        }
    }

    /// Call this once a tick.
    pub(super) fn tick_reads(&mut self) {
        if self.reads.slow.is_some() && self.replica.holds_up_writes() {
            let scripts = &self.groups.settings.scripts;
            let is_killed = scripts.kill(Kind::Script) || scripts.kill(Kind::Function);
            if is_killed && let Some(respond) = self.reads.slow.take() {
                let _ = respond.send(GroupResponse::Failed(STOPPED.into()));
            }
        }

        let is_stalled = !self.reads.confirmed.is_empty() && !self.machine.is_busy();
        self.reads.stalled_ticks = if is_stalled { self.reads.stalled_ticks + 1 } else { 0 };
        if self.reads.stalled_ticks >= STALLED_TICKS_MAX {
            self.refuse_reads();
        }
    }

    fn refuse_reads(&mut self) {
        refuse(self.reads.waiting.drain(..));
        refuse(self.reads.confirmed.drain(..).map(|(_, read)| read));
    }
}
