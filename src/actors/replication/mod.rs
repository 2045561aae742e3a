//! The replication sender, one per data arbiter. It keeps an outbox and a link per peer, counts acknowledgements,
//! stores hints and carries other actors' calls. The rules are in `cluster::outbox`, `cluster::hints` and
//! `cluster::tally`.
//!
//! Each peer is limited to `OUTBOX_BYTES_MAX` plus one batch, and `CALLS_MAX` calls. `max-hints` limits the hints.
//!
//! A *link* is the connection to a peer, and its *outbox* has the records that are not yet acknowledged. A record that
//! a request waits for has a *ticket*, which identifies its batch and its index there. A *hint* is a key that a peer
//! has missed. A *call* is any other request on the link.
//!
//! In the names here, `shard` means a data thread's store or its index, not a Raft shard.

mod call;
mod channel;
mod clock_offset;
mod drain;
mod handoff;
mod link;
mod messages;
mod missed;
mod pending;
mod switch;
#[cfg(test)]
mod tests;

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use smallvec::{SmallVec, smallvec};
use tokio::sync::oneshot;

pub(crate) use self::call::{PeerError, call_peer, call_peer_within, notify_peer};
use self::channel::{Due, FRAME_INTERVAL, LinkTask, PeerChannel, Verdict};
pub(crate) use self::drain::AwaitDelivery;
pub use self::handoff::HandOver;
use self::handoff::HintSource;
use self::link::{LinkDown, LinkFrames, LinkUp};
pub use self::messages::*;
pub(crate) use self::missed::Repair;
use self::pending::Pending;
use crate::actors::gossip::ProbeMember;
use crate::actors::paths::Dialer;
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::identity::Identity;
use crate::actors::runtime::task::spawn;
use crate::actors::runtime::view;
use crate::base::counters::{Counter, Counters};
use crate::base::limits::REQUEST_TIMEOUT;
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;
use crate::cluster::hints::Hints;
use crate::cluster::link::{LinkHealth, Moment};
use crate::cluster::outbox::{Posted, Ticket};
use crate::cluster::view::{Liveness, PeerIx, View};
use crate::net::shard_port::Shard;
use crate::protocol::native::{Message as Native, frame};

/// Interval between link checks while work is outstanding.
pub(super) const WATCH_EVERY: Duration = Duration::from_millis(40);

/// Sends one store's writes and calls to peers.
pub struct Replication {
    dialer: Dialer,
    outbox_bytes_max: usize,
    clock: Clock,
    view: Arc<View>,
    channels: VecMap<PeerIx, PeerChannel>,
    hints: Hints,
    hint_waiters: Vec<handoff::Waiter>,
    /// The batches that a request waits for, by the ID in their tickets.
    pending: BTreeMap<u64, Pending>,
    next_pending: u64,
    counters: Counters,
    diverged: Option<Recipient<Diverged>>,
    probes: Option<Recipient<ProbeMember>>,
    hint_source: Option<HintSource>,
    /// Whether a link check is scheduled.
    is_check_scheduled: bool,
    /// Whether a flush is scheduled, for each [`Due`].
    is_flush_scheduled: [bool; 3],
    shard: Shard,
}

impl Replication {
    /// The sender of one data arbiter, whose outboxes take `outbox_bytes_max` each.
    pub fn new(identity: Identity, clock: Clock, view: Arc<View>, outbox_bytes_max: usize, hints: Hints) -> Self {
        Self {
            dialer: Dialer::direct(identity, clock.round_trip),
            outbox_bytes_max,
            clock,
            view,
            channels: VecMap::new(),
            hints,
            hint_waiters: Vec::new(),
            pending: BTreeMap::new(),
            next_pending: 1,
            counters: Counters::default(),
            diverged: None,
            probes: None,
            hint_source: None,
            is_check_scheduled: false,
            is_flush_scheduled: [false; 3],
            shard: Shard::ONLY,
        }
    }

    /// Connects the links to the same store on each peer.
    pub(crate) fn for_shard(self, shard: Shard, dialer: Dialer) -> Self {
        Self { shard, dialer, ..self }
    }

    /// Returns the channel to a peer, and creates it without a link if there is none.
    fn entry(&mut self, peer: PeerIx) -> &mut PeerChannel {
        self.channels.entry(peer).or_insert_with(|| PeerChannel::new(self.outbox_bytes_max, self.clock.round_trip))
    }

    /// Describes a connection to `peer` on its current path.
    fn dial_for(&self, peer: PeerIx) -> Option<link::Dial> {
        let known = self.view.peer(peer)?;
        let address = known.address?;
        Some(link::Dial {
            dialer: self.dialer.clone(),
            shard: self.shard,
            clock: self.clock,
            address,
            path: self.dialer.table.path(address),
            expects: known.member.id.clone(),
            expects_incarnation: known.member.incarnation,
            peer,
            generation: 0,
        })
    }

    /// Returns the channel to a peer, dialling if necessary, or `None` if the peer is unreachable.
    fn connect(&mut self, peer: PeerIx, ctx: &mut Context<Self>) -> Option<&mut PeerChannel> {
        let has_address = self.view.peer(peer).is_some_and(|peer| peer.address.is_some());
        if !has_address {
            return None;
        }
        if !self.view.may_answer(peer) && self.entry(peer).is_closing {
            // The link stays open only for outstanding answers, so send nothing new.
            return None;
        }

        if !self.entry(peer).is_linked() {
            let now = self.clock.uptime();
            if !self.entry(peer).may_dial(now) {
                return None;
            }

            let dial = self.dial_for(peer)?;
            let channel = self.entry(peer);
            let LinkTask { generation, activity, frames } = channel.dial(now);
            channel.set_path(&dial);
            spawn(link::run(link::Dial { generation, ..dial }, activity, frames, ctx.address()));
        }

        self.schedule_check(ctx);
        self.channels.get_mut(&peer)
    }

    /// Queues one batch for `peer`, and returns the records that could not be queued.
    fn post<'a>(
        &mut self,
        peer: PeerIx,
        records: impl Iterator<Item = (&'a [u8], Posted)>,
        now: Moment,
        ctx: &mut Context<Self>,
    ) -> Vec<(&'a [u8], Posted)> {
        let mut sent_records = 0;
        let mut sent_bytes = 0;
        let mut dropped = Vec::new();

        if self.view.may_answer(peer)
            && let Some(channel) = self.connect(peer, ctx)
        {
            channel.begin_batch(now);
            for (record, posted) in records {
                // An empty record was omitted because its batch exceeded the outbox size.
                if record.is_empty() {
                    dropped.push((record, posted));
                    continue;
                }

                let is_queued = channel.post(record, posted);
                if is_queued {
                    sent_records += 1;
                    sent_bytes += record.len() as u64;
                } else {
                    dropped.push((record, posted));
                }
            }
        } else {
            dropped.extend(records);
            self.schedule_check(ctx);
        }

        self.counters.add(Counter::EntriesSent, sent_records);
        self.counters.add(Counter::ReplicationBytes, sent_bytes);
        self.counters.add(Counter::EntriesDropped, dropped.len() as u64);
        for (_, posted) in &dropped {
            self.mark_diverged(peer, posted.partition);
        }
        dropped
    }

    fn mark_diverged(&mut self, peer: PeerIx, partition: Partition) {
        self.entry(peer).mark_diverged(partition);
    }

    /// Counts one replica's results, and notifies the waiters of the batches that they decide.
    fn record_verdicts(&mut self, peer: PeerIx, verdicts: &[(Ticket, Verdict)]) {
        for batch in verdicts.chunk_by(|(a, _), (b, _)| a.tally == b.tally) {
            let (first_ticket, _) = batch[0];
            let Entry::Occupied(mut pending) = self.pending.entry(first_ticket.tally) else { continue };

            for (ticket, verdict) in batch {
                pending.get_mut().record(ticket.op, peer, *verdict);
            }
            if pending.get().is_decided() {
                pending.remove().finish();
            }
        }
    }

    /// Fails records that may not have reached `peer`. Hints never count towards a consistency level.
    fn fail_tickets(&mut self, peer: PeerIx, tickets: impl IntoIterator<Item = Ticket>) {
        let verdict = if injected_bug!(CountedHint) { Verdict::Merged } else { Verdict::Lost };
        let verdicts: Vec<_> = tickets.into_iter().map(|ticket| (ticket, verdict)).collect();
        self.record_verdicts(peer, &verdicts);
    }

    /// Starts tracking a batch, and returns the ID for its tickets.
    fn track(&mut self, pending: Pending) -> u64 {
        let id = self.next_pending;
        self.next_pending += 1;

        if pending.is_decided() {
            pending.finish();
        } else {
            self.pending.insert(id, pending);
        }
        id
    }

    /// Schedules a flush for the most urgent of the buffered records.
    fn schedule_flush(&mut self, now: Moment, ctx: &mut Context<Self>) {
        let Some(due) = self.channels.values().filter_map(|channel| channel.due(now)).min() else { return };
        if self.is_flush_scheduled[due as usize] {
            return;
        }
        self.is_flush_scheduled[due as usize] = true;

        let flush = move |actor: &mut Self, ctx: &mut Context<Self>| {
            actor.is_flush_scheduled[due as usize] = false;
            let now = actor.clock.uptime();
            for channel in actor.channels.values_mut() {
                channel.flush(due, now);
            }
            actor.schedule_flush(now, ctx);
        };

        match due {
            Due::Now => ctx.spawn(fut::ready(()).map(move |(), actor, ctx| flush(actor, ctx))),
            Due::AfterTurn => {
                // Yield in a separate task, because the actor's task may be polled again immediately.
                let turn = actix::spawn(tokio::task::yield_now());
                ctx.spawn(turn.into_actor(self).map(move |_, actor, ctx| flush(actor, ctx)))
            }
            Due::AfterInterval => ctx.run_later(FRAME_INTERVAL, flush),
        };
    }

    /// Schedules link checks and divergence reports while work is outstanding.
    fn schedule_check(&mut self, ctx: &mut Context<Self>) {
        if self.is_check_scheduled {
            return;
        }
        self.is_check_scheduled = true;

        let scheduled_at = self.clock.uptime();
        ctx.run_later(WATCH_EVERY, move |actor, ctx| {
            actor.is_check_scheduled = false;

            // A timer that is this late shows that this thread was paused, and so could not hear its peers.
            let now = actor.clock.uptime();
            if now > scheduled_at + 2 * WATCH_EVERY {
                for channel in actor.channels.values_mut() {
                    channel.discount_pause(now);
                }
            }

            actor.check_links(now, ctx);
        });
    }

    /// Handles unresponsive peers, reports diverged partitions to repair, and continues hinted handoff.
    fn check_links(&mut self, now: Moment, ctx: &mut Context<Self>) {
        let mut silent = Vec::new();
        let mut lost = Vec::new();
        let mut outstanding = false;

        for (peer, channel) in &mut self.channels {
            // A peer that reports a blocked thread is alive, although its link is silent.
            if let Some(reported_at) = self.clock.busy.blocked_at(*peer, now) {
                channel.note_alive(reported_at);
            }
            match channel.check(now) {
                LinkHealth::Silent => silent.push(*peer),
                LinkHealth::Lost => lost.push(*peer),
                LinkHealth::Fine | LinkHealth::Quiet | LinkHealth::Stalled => {}
            }
            outstanding |= channel.is_waiting();

            let partitions = channel.take_diverged();
            if !partitions.is_empty()
                && let Some(recipient) = &self.diverged
            {
                recipient.do_send(Diverged { peer: *peer, partitions });
            }
        }

        for peer in silent {
            self.counters.inc(Counter::LinksSilent);
            tracing::info!(peer = self.name(peer), "link silent");
            self.request_probe(peer);
            self.leave_old_path(peer);
        }
        for peer in lost {
            self.break_link(peer, "peer timed out");
            // The next check reports the writes that the peer may have missed.
            outstanding = true;
        }

        let has_hints = self.hand_over(ctx);
        if has_hints || outstanding {
            self.schedule_check(ctx);
        }
    }

    fn name(&self, peer: PeerIx) -> &str {
        self.view.peer(peer).map_or("?", |peer| peer.member.id.as_str())
    }

    /// Closes the link to `peer`, fails what is in flight on it, and stores hints for the records.
    fn break_link(&mut self, peer: PeerIx, reason: &str) {
        let name = self.name(peer).to_owned();
        let Some(channel) = self.channels.get_mut(&peer).filter(|channel| channel.is_linked()) else { return };
        if channel.is_open() {
            tracing::info!(peer = name, reason, "link closed");
        } else {
            tracing::debug!(peer = name, reason, "failed to connect to peer");
        }

        let lost = channel.close(self.clock.uptime());
        self.fail_tickets(peer, lost.waiting);
        self.hint_lost(peer, &lost.encoded);
    }

    /// Closes the links to the members that are down, or have been removed or restarted since `old_view`.
    fn close_obsolete_links(&mut self, old_view: &View, ctx: &mut Context<Self>) {
        let is_down = |peer| self.view.peer(peer).is_none_or(|peer| peer.liveness == Liveness::Down);
        let is_gone = |peer: &PeerIx| !is_same_process(old_view, &self.view, *peer) || is_down(*peer);
        let gone: Vec<PeerIx> = self.channels.keys().copied().filter(is_gone).collect();

        for peer in gone {
            if is_same_process(old_view, &self.view, peer) && self.entry(peer).expects_answers() {
                self.close_after_answers(peer, ctx);
                continue;
            }

            self.break_link(peer, "the member is down, removed or restarted");
            if self.view.peer(peer).is_none() {
                self.channels.remove(&peer);
                self.hints.forget(peer);
            }
        }
    }

    /// Closes the link to a member that is down once it has had time to answer. The datagram that announces a graceful
    /// stop can overtake the member's last answers, and without them the outcome of those requests would be unknown.
    fn close_after_answers(&mut self, peer: PeerIx, ctx: &mut Context<Self>) {
        self.entry(peer).is_closing = true;
        ctx.run_later(self.clock.round_trip.link_silence(), move |actor, ctx| {
            let Some(channel) = actor.channels.get_mut(&peer) else { return };
            let was_closing = std::mem::take(&mut channel.is_closing);
            if was_closing && !actor.view.may_answer(peer) {
                actor.break_link(peer, "the member is down");
                actor.schedule_check(ctx);
            }
        });
    }

    /// Asks the failure detector to probe `peer` now.
    fn request_probe(&self, peer: PeerIx) {
        if let (Some(detector), Some(peer)) = (&self.probes, self.view.peer(peer)) {
            detector.do_send(ProbeMember(peer.member.id.clone()));
        }
    }

    /// Handles the answer to a call, or the acknowledgement of a frame of records.
    fn receive_frame(&mut self, peer: PeerIx, payload: Bytes) {
        let Some(channel) = self.channels.get_mut(&peer) else { return };
        if let Some(id) = frame::answered_id(&payload) {
            // The caller decodes and validates the rest.
            channel.answered(id, payload);
            return;
        }

        match frame::decode(&payload) {
            Ok(Native::Acknowledge { sequence, newer, refused }) => {
                let verdicts = channel.acknowledged(sequence, &newer, &refused);
                self.record_verdicts(peer, &verdicts);
            }
            Ok(_) | Err(_) => {
                self.counters.inc(Counter::NativeErrors);
                self.break_link(peer, "peer violated the protocol");
            }
        }
    }

    /// Sends entries to one peer and returns a receiver for the outcome. Entries that cannot be queued get no hints;
    /// the caller handles the failure.
    fn push(&mut self, push: &Push, ctx: &mut Context<Self>) -> oneshot::Receiver<Committed> {
        let (commit, committed) = oneshot::channel();
        let id = self.track(Pending::for_peer(push.peer, &push.records, commit));

        let now = self.clock.uptime();
        let records = (0..push.records.len()).map(|index| record_at(&push.bytes, &push.records, index, Some(id)));
        let dropped = self.post(push.peer, records, now, ctx);
        for (_, posted) in dropped {
            if let Some(ticket) = posted.ticket {
                self.record_verdicts(push.peer, &[(ticket, Verdict::Lost)]);
            }
        }

        self.schedule_flush(now, ctx);
        committed
    }
}

/// Returns true if `peer` has the same incarnation and address in both views, or is in neither.
fn is_same_process(old_view: &View, new_view: &View, peer: PeerIx) -> bool {
    let process = |view: &View| view.peer(peer).map(|peer| (peer.member.incarnation, peer.address));
    process(old_view) == process(new_view)
}

/// Returns the record at `index` of a batch, with a ticket if the batch is tracked as `id`.
fn record_at<'a>(bytes: &'a [u8], records: &[Outgoing], index: usize, id: Option<u64>) -> (&'a [u8], Posted) {
    let start = index.checked_sub(1).map_or(0, |previous| records[previous].end);
    let ticket = id.map(|tally| Ticket { tally, op: u32::try_from(index).expect("batches are bounded") });
    (&bytes[start..records[index].end], Posted { partition: records[index].partition, ticket })
}

impl Actor for Replication {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(super::MAILBOX);
    }
}

handlers!(
    fn handle(self: &mut Replication, batch: Replicate, ctx: &mut Context<Self>) {
        let id = if let Some(commit) = batch.commit {
            let pending = Pending::for_level(batch.level, &self.view, &batch.records, commit);
            Some(self.track(pending))
        } else {
            None
        };

        // The indexes of the records that each peer replicates.
        let mut by_peer = SmallVec::<[(PeerIx, SmallVec<[usize; 16]>); 2]>::new();
        for (index, record) in batch.records.iter().enumerate() {
            let other_replicas = self.view.route(record.partition).replicas().filter(|peer| *peer != self.view.me);
            for peer in other_replicas {
                match by_peer.iter_mut().find(|(known, _)| *known == peer) {
                    Some((_, indexes)) => indexes.push(index),
                    None => by_peer.push((peer, smallvec![index])),
                }
            }
        }

        let now = self.clock.uptime();
        for (peer, indexes) in &by_peer {
            let records = indexes.iter().map(|index| record_at(&batch.bytes, &batch.records, *index, id));
            let dropped = self.post(*peer, records, now, ctx);
            for (record, posted) in dropped {
                self.fail_tickets(*peer, posted.ticket);
                self.hint_missed(*peer, record);
            }
        }

        self.schedule_flush(now, ctx);
    }

    fn handle(
        self: &mut Replication,
        call: CallPeer,
        ctx: &mut Context<Self>,
    ) -> ResponseFuture<Result<Bytes, LinkError>> {
        let now = self.clock.uptime();
        let answer = match self.connect(call.peer, ctx) {
            Some(channel) => channel.call(&call.call, now),
            None => Err(LinkError::Unreachable),
        };
        Box::pin(async move { answer?.await.unwrap_or(Err(LinkError::Broken { within: REQUEST_TIMEOUT })) })
    }

    fn handle(self: &mut Replication, SendToPeer { peer, call, checks_link }: SendToPeer, ctx: &mut Context<Self>) {
        let now = self.clock.uptime();
        let Some(channel) = self.connect(peer, ctx) else { return };

        if channel.is_open() && !checks_link {
            channel.send_unanswered(&call);
        } else {
            // Only a call with an answer can wait for the link to open.
            drop(channel.call(&call, now));
        }
    }

    fn handle(self: &mut Replication, changed: view::ViewChanged, ctx: &mut Context<Self>) {
        let view::ViewChanged(view) = changed;
        let old_view = std::mem::replace(&mut self.view, view.clone());
        self.close_obsolete_links(&old_view, ctx);

        // A member that is back must be reachable at once, because its subscriptions are confirmed from now on.
        let was_away = |peer| !old_view.may_answer(peer) || !is_same_process(&old_view, &view, peer);
        for (peer, channel) in &mut self.channels {
            if view.may_answer(*peer) && was_away(*peer) {
                channel.allow_dial();
            }
        }

        // Between distant sites, a handshake takes too long to wait for the first request.
        if self.clock.round_trip.is_raised() {
            let alive = view.others().map(|(peer, _)| peer).filter(|peer| view.is_alive(*peer));
            for peer in alive {
                self.connect(peer, ctx);
            }
        }

        // Start handoff at once for members that have returned.
        let has_hints = self.hand_over(ctx);
        if has_hints {
            self.schedule_check(ctx);
        }
    }

    fn handle(self: &mut Replication, to: ReportTo) {
        self.diverged = Some(to.diverged);
        self.probes = Some(to.doubts);
        self.hint_source = Some(HintSource { store: to.store, partitions: to.partitions });
    }

    fn handle(self: &mut Replication, _: AskStats) -> MessageResult<AskStats> {
        let now = self.clock.uptime();
        let mut counters = self.counters.clone();
        counters.merge(self.hints.counters());

        MessageResult(ReplicationStats {
            counters,
            hints_pending: self.hints.pending(),
            hints_due: self.living_targets().map(|peer| self.hints.pending_for(peer)).sum(),
            hints_bytes: self.hints.bytes(),
            outbox_bytes: self.channels.values().map(PeerChannel::outbox_bytes).sum(),
            links: self.channels.iter().filter_map(|(peer, channel)| channel.open_link(*peer, now)).collect(),
            calls: self.channels.values().map(PeerChannel::calls).sum(),
        })
    }

    fn handle(self: &mut Replication, up: LinkUp, ctx: &mut Context<Self>) {
        let now = self.clock.uptime();
        let Some(channel) = self.channels.get_mut(&up.peer) else { return };

        let is_current = channel.opened(up.generation, up.peer_time, now);
        if is_current {
            self.counters.inc(Counter::LinksOpened);
            self.hand_over(ctx);
            self.follow_path(up.peer, ctx);
        }
    }

    fn handle(self: &mut Replication, down: LinkDown) {
        if self.channels.get(&down.peer).is_some_and(|channel| channel.is_generation(down.generation)) {
            self.counters.inc(if down.was_open { Counter::LinksBroken } else { Counter::DialsFailed });
            self.break_link(down.peer, &down.reason);
            self.request_probe(down.peer);
        }
    }

    fn handle(self: &mut Replication, LinkFrames { peer, generation, frames }: LinkFrames, ctx: &mut Context<Self>) {
        let Some(channel) = self.channels.get_mut(&peer) else { return };
        channel.update_activity();
        if !channel.is_generation(generation) {
            return;
        }

        for payload in frames {
            self.receive_frame(peer, payload);
        }

        // Acknowledgements may allow buffered records to be sent.
        self.schedule_flush(self.clock.uptime(), ctx);
    }

    fn handle(self: &mut Replication, push: Push, ctx: &mut Context<Self>) -> ResponseFuture<bool> {
        let committed = self.push(&push, ctx);
        Box::pin(async move { committed.await.is_ok_and(|outcome| outcome.is_met()) })
    }
);

#[doc(hidden)]
pub use super::deprecated::replication::*;
