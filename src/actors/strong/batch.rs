//! The leader executes the queued calls as one batch, proposes their effects as one log entry, and holds the replies
//! until it commits. A slow call ends its batch on another thread.
//!
//! A *call* is one request from a router, such as a pipeline or a transaction. It *aborts* if it fails after some of
//! its changes. The whole batch is then undone and queued again, and this time that call only gets its error.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tokio::task::yield_now;

use super::state::{Calls, EXPIRE_NOW, Exit, Group, Groups, Proposed, Queued, Respond};
use crate::base::hlc::UnixMs;
use crate::base::limits::{ENTRY_BYTES_MAX, LINK_BYTES_PER_SEC_MIN};
use crate::cluster::raft::{BarrierState, Reset};
use crate::protocol::strong::call::{Call, GroupRequest, GroupResponse, ReadIndex};
use crate::storage::strong::StateMachine;
use crate::storage::strong::events::BatchEvents;

/// Uncommitted batches. Calls that arrive meanwhile form the next one.
const BATCHES_MAX: usize = 2;
/// A batch takes no further call after this many bytes of changes and replies, or this much time.
const BATCH_BYTES_TARGET: usize = 1 << 20;
pub(super) const BATCH_MS_TARGET: u64 = 10;
/// Sending a larger entry may delay the heartbeats behind it.
const LARGE_ENTRY_BYTES: usize = 4 << 20;

/// The events and log entry of an executed batch.
struct Output {
    events: BatchEvents,
    effects: Option<Vec<u8>>,
}

impl Output {
    /// `None` if the last call has aborted. This moves all changes, so a slow call runs it off the data thread.
    fn collect(machine: &mut StateMachine, last: Option<&Call>, now: UnixMs) -> Option<Self> {
        if last.is_some_and(|call| machine.has_aborted(call)) {
            return None;
        }

        let events = machine.take_events(now);
        Some(Self { events, effects: machine.take_effects() })
    }
}

impl Calls {
    pub(super) fn enqueue(&mut self, request: Arc<GroupRequest>, respond: Respond) {
        self.queue.push_back(Queued { request, respond });
    }

    pub(super) fn drop_abandoned(&mut self) {
        self.queue.retain(|queued| !queued.respond.is_closed());
    }

    fn last_executed(&self) -> Option<&Call> {
        self.executing.last().and_then(|(queued, _)| as_call(&queued.request))
    }
}

pub(super) fn as_call(request: &GroupRequest) -> Option<&Call> {
    if let GroupRequest::Call(call) = request { Some(call) } else { None }
}

impl Group {
    /// Returns true if a batch should be executed now.
    pub(super) fn has_work(&self) -> bool {
        (!self.calls.queue.is_empty() || self.expire_at == EXPIRE_NOW)
            && self.calls.proposed.len() < BATCHES_MAX
            && self.replica.is_serving()
            // The disk must keep up with the log.
            && !self.replica.is_backlogged()
            // The batch must see the effects of all proposed entries, so none may be undone for a snapshot.
            && !self.replica.is_rewound()
            && !self.machine.is_busy()
            && !self.is_stopped
    }

    pub(super) fn execute_batch(&mut self) -> Result<(), Exit> {
        debug_assert!(self.calls.executing.is_empty(), "the previous batch is still open");

        let clock = self.groups.clock;
        let term = self.replica.term();
        let now = clock.unix_ms();
        self.begin_batch(now);

        let mut reply_bytes = 0;
        while let Some(Queued { request, respond }) = self.calls.queue.pop_front() {
            if let GroupRequest::ReadIndex(_) = *request {
                // `propose_batch` fills in the index.
                let response = GroupResponse::ReadIndex(ReadIndex { term, index: 0, now });
                self.calls.executing.push((Queued { request, respond }, response));
                continue;
            }
            let Some(call) = as_call(&request) else { continue };
            if respond.is_closed() {
                continue;
            }

            let Some(response) = self.machine.execute(call, now) else {
                // There is no response yet, because the call would block this thread for too long.
                self.finish_on_other_thread(Queued { request, respond }, term, now);
                return Ok(());
            };
            if let GroupResponse::Replies(replies) = &response {
                reply_bytes += replies.bytes.len();
            }
            if injected_bug!(UnconfirmedRead) && !call.task.writes() {
                let _ = respond.send(response);
                continue;
            }

            let is_last = self.machine.has_aborted(call)
                || self.machine.batch_bytes() + reply_bytes >= BATCH_BYTES_TARGET
                || clock.unix_ms() >= now + BATCH_MS_TARGET;
            self.calls.executing.push((Queued { request, respond }, response));
            if is_last {
                break;
            }
        }

        let output = Output::collect(&mut self.machine, self.calls.last_executed(), now);
        self.propose_batch(output, now)
    }

    /// Prepares the state machine, and expires keys if that is due.
    fn begin_batch(&mut self, now: UnixMs) {
        self.refresh_keyspaces();
        self.machine.store.wall = self.groups.clock.wall_offset();
        self.machine.store.policy.allowed_formats = self.groups.view.load().allowed_formats();
        self.machine.reset_simulated_time();
        self.machine.begin_batch();
        self.machine.begin_events(&self.listeners.load(), now);

        if self.expire_at == EXPIRE_NOW {
            let next = self.machine.expire(now).unwrap_or(UnixMs::MAX);
            // A backlog of expired keys continues with the next batch.
            let has_backlog = next <= now + 1 && self.machine.batch_bytes() > 0;
            self.expire_at = if has_backlog { EXPIRE_NOW } else { next };
        }
    }

    /// Lends the data to a slow call. Its batch is then proposed, or undone if the replica no longer serves in `term`.
    fn finish_on_other_thread(&mut self, queued: Queued, term: u64, now: UnixMs) {
        let request = queued.request.clone();
        // The call's real response replaces this placeholder below.
        self.calls.executing.push((queued, GroupResponse::Unknown));
        self.replica.is_executing = true;

        let work = move |groups: &Arc<Groups>, mut machine: Box<StateMachine>| -> LocalBoxFuture<'static, _> {
            let groups = groups.clone();
            Box::pin(async move {
                let mut response = None;
                // `SWAPDB` replaces many keys, whose memory only this thread can reuse. So it continues here, in
                // slices, and only the rest of the call moves to another thread.
                while let Some(call) = as_call(&request)
                    && machine.is_swapping()
                {
                    yield_now().await;
                    response = machine.resume(call, now, groups.clock.unix_ms());
                }

                let finish = move || {
                    let call = as_call(&request);
                    if response.is_none()
                        && let Some(call) = call
                    {
                        response = Some(machine.finish(call, now));
                    }
                    let output = Output::collect(&mut machine, call, now);
                    ((response, output), machine)
                };
                groups.on_own_thread(finish).await
            })
        };

        self.lend_to(work, move |group, (response, output)| {
            group.replica.is_executing = false;
            let still_leads = group.replica.is_serving() && group.replica.term() == term && !group.replica.is_rewound();
            match (group.calls.executing.last_mut(), response) {
                (Some((_, last)), Some(response)) if still_leads => *last = response,
                _ => return group.discard_batch(now),
            }
            group.propose_batch(output, now)
        });
    }

    fn propose_batch(&mut self, output: Option<Output>, now: UnixMs) -> Result<(), Exit> {
        let Some(Output { events, effects }) = output else { return self.discard_batch(now) };

        let bytes = effects.as_ref().map_or(0, Vec::len);
        if bytes > ENTRY_BYTES_MAX {
            if let Some(call) = self.calls.last_executed() {
                self.machine.abort_oversized(call);
            }
            return self.discard_batch(now);
        }
        if bytes > LARGE_ENTRY_BYTES {
            // Report this node as blocked while it sends the entry, so that late heartbeats do not look like a failure.
            let sent_bytes = bytes * self.replica.members().nodes.len();
            let transfer = Duration::from_secs_f64(sent_bytes as f64 / LINK_BYTES_PER_SEC_MIN as f64);
            self.groups.clock.busy.report_blocked_until(self.groups.clock.uptime() + transfer);
        }

        let is_confirmed = effects.is_none() && self.is_confirmed();
        let mut responses: Vec<_> =
            self.calls.executing.drain(..).map(|(queued, response)| (queued.respond, response)).collect();
        if effects.is_some() || !responses.is_empty() {
            debug_assert!(self.calls.proposed.len() < BATCHES_MAX, "too many uncommitted batches");
            debug_assert!(
                self.calls.proposed.iter().all(|earlier| self.replica.has_executed(earlier.barrier)),
                "a batch must see the effects of those before it"
            );

            let events = self.hold_events(events);
            let barrier = self.replica.propose(effects, is_confirmed)?;
            for (_, response) in &mut responses {
                if let GroupResponse::ReadIndex(read_index) = response {
                    read_index.index = self.replica.executed();
                }
            }
            self.calls.proposed.push_back(Proposed { barrier, events, responses });
        }

        self.machine.end_batch(self.replica.executed());
        Ok(())
    }

    /// Returns true if the batch needs no round trip to confirm the leadership. Call this after it has read its data.
    fn is_confirmed(&mut self) -> bool {
        let requests = || self.calls.executing.iter().map(|(queued, _)| &*queued.request);
        // A follower that asks for a read index confirms the leader itself, if the two form a majority.
        let confirms = |request: &GroupRequest| match *request {
            GroupRequest::ReadIndex(follower) => self.replica.is_majority_with(follower),
            _ => false,
        };
        if requests().all(confirms) {
            return true;
        }

        // A write never relies on a lease, even if it has changed nothing.
        if requests().filter_map(as_call).any(|call| call.task.writes()) {
            return false;
        }
        self.use_lease()
    }

    /// Undoes the batch and queues its calls again.
    fn discard_batch(&mut self, now: UnixMs) -> Result<(), Exit> {
        let is_undone = self.machine.discard_batch(now).is_some();
        if is_undone {
            for (queued, _) in self.calls.executing.drain(..).rev() {
                self.calls.queue.push_front(queued);
            }
            return Ok(());
        }

        tracing::warn!(group = ?self.id, "reloading a shard, because a batch with a flush must be undone");
        // Only the last call can have aborted. Answer it now: the reload loses its error, so a retry would abort and
        // reload again.
        if let Some((Queued { request, respond }, _)) = self.calls.executing.pop()
            && let Some(call) = as_call(&request)
            && let Some(error) = self.machine.take_abort(call)
        {
            let _ = respond.send(GroupResponse::Failed(error));
        }
        Err(Reset::Reload.into())
    }

    /// Answers the batches that have committed, and drops those that another leader decides.
    pub(super) fn release_batches(&mut self) {
        let is_decided = |batch: &mut Proposed| self.replica.barrier_state(batch.barrier) != BarrierState::Pending;
        while let Some(batch) = self.calls.proposed.pop_front_if(is_decided) {
            if self.replica.barrier_state(batch.barrier) == BarrierState::LeadershipLost {
                // Dropping the batch tells its callers that the outcome is unknown.
                continue;
            }

            if let Some(events) = batch.events {
                events.release();
            }
            for (respond, response) in batch.responses {
                let _ = respond.send(response);
            }
        }
    }

    /// Refuses the calls that have not been proposed.
    pub(super) fn refuse_calls(&mut self) {
        let executing = self.calls.executing.drain(..).map(|(queued, _)| queued);
        for Queued { respond, .. } in executing.chain(self.calls.queue.drain(..)) {
            let _ = respond.send(GroupResponse::Refused(self.replica.leader().cloned()));
        }
    }

    /// Answers all calls, because the replica stops.
    pub(super) fn abandon_calls(&mut self) {
        self.calls.proposed.clear();
        self.refuse_calls();
    }
}
