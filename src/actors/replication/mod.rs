//! The replication sender, one per data arbiter. It keeps an outbox and a link per peer, counts acknowledgements,
//! stores hints and carries other actors' calls. The rules are in `cluster::outbox`, `cluster::hints` and
//! `cluster::tally`.
//!
//! Each peer is limited to `OUTBOX_BYTES_MAX` plus one batch, and `CALLS_MAX` calls. `max-hints` limits the hints.

mod channel;
mod drain;
mod handoff;
mod link;
mod messages;
mod missed;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use tokio::sync::oneshot;

use crate::actors::gossip::ProbeMember;
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::identity::Identity;
use crate::actors::runtime::view;
use crate::base::counters::{Counter, Counters};
use crate::base::limits::REQUEST_TIMEOUT;
use crate::base::slot::Partition;
use crate::cluster::hints::Hints;
use crate::cluster::link::{LinkHealth, Moment};
use crate::cluster::outbox::{Posted, Ticket};
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::tally::{Progress, Tally};
use crate::cluster::view::{Liveness, Peer, PeerIx, Required, View};
use crate::protocol::native::Message as Native;
use crate::protocol::native::frame;

use self::channel::{PeerChannel, Verdict};
pub(crate) use self::drain::AwaitDelivery;
pub use self::handoff::HandOver;
use self::link::{LinkDown, LinkFrames, LinkUp};
pub use self::messages::*;
pub(crate) use self::missed::Repair;

/// Minimum age of a link before clock drift may close it.
const RECONNECT_AGE_MIN: Duration = Duration::from_secs(1);
/// Interval between link checks while work is outstanding.
pub(super) const WATCH_EVERY: Duration = Duration::from_millis(40);

/// One [`Replicate`] or [`Push`] whose acknowledgements are counted.
struct Pending {
    tallies: Vec<(Tally, u32)>,
    open: usize,
    outcome: Committed,
    commit: Option<oneshot::Sender<Committed>>,
}

/// Sends one shard's writes and calls to peers.
pub struct Replication {
    identity: Identity,
    outbox_bytes_max: usize,
    clock: Clock,
    view: Arc<View>,
    channels: BTreeMap<PeerIx, PeerChannel>,
    hints: Hints,
    hint_waiters: Vec<handoff::Waiter>,
    pending: BTreeMap<u64, Pending>,
    next_pending: u64,
    counters: Counters,
    diverged: Option<Recipient<Diverged>>,
    probes: Option<Recipient<ProbeMember>>,
    store: Option<(Recipient<Peek>, PartitionSet)>,
    watching: bool,
    flushes_soon: bool,
}

impl Replication {
    /// The sender of one data arbiter, whose outboxes take `outbox_bytes_max` each.
    pub fn new(identity: Identity, clock: Clock, view: Arc<View>, outbox_bytes_max: usize, hints: Hints) -> Self {
        Self {
            identity,
            outbox_bytes_max,
            clock,
            view,
            channels: BTreeMap::new(),
            hints,
            hint_waiters: Vec::new(),
            pending: BTreeMap::new(),
            next_pending: 1,
            counters: Counters::default(),
            diverged: None,
            probes: None,
            store: None,
            watching: false,
            flushes_soon: false,
        }
    }

    /// Returns the channel to a peer, dialling if necessary, or `None` if the peer is unreachable.
    fn channel(&mut self, peer: PeerIx, ctx: &mut Context<Self>) -> Option<&mut PeerChannel> {
        let known = self.view.peer(peer)?;
        let address = known.address?;
        let channel = self.channels.entry(peer).or_insert_with(|| PeerChannel::new(self.outbox_bytes_max));
        if !channel.is_linked() {
            let now = self.clock.uptime();
            if !channel.may_dial(now) {
                return None;
            }
            let (generation, activity, frames) = channel.dial(now);
            let dial = link::Dial {
                identity: self.identity.clone(),
                clock: self.clock,
                address,
                expects: known.member.id.clone(),
                expects_incarnation: known.member.incarnation,
                peer,
                generation,
            };
            actix::spawn(link::run(dial, activity, frames, ctx.address()));
        }
        self.watch(ctx);
        self.channels.get_mut(&peer)
    }

    fn post(&mut self, peer: PeerIx, record: &[u8], posted: Posted, now: Moment, ctx: &mut Context<Self>) -> bool {
        // An empty record was omitted because its batch exceeded the outbox size.
        let takes = self.view.may_answer(peer) && !record.is_empty();
        let taken = takes && self.channel(peer, ctx).is_some_and(|channel| channel.post(record, posted, now));
        if taken {
            self.counters.inc(Counter::EntriesSent);
            self.counters.add(Counter::ReplicationBytes, record.len() as u64);
        } else {
            self.counters.inc(Counter::EntriesDropped);
            self.mark_diverged(peer, posted.partition);
            self.watch(ctx);
        }
        taken
    }

    fn mark_diverged(&mut self, peer: PeerIx, partition: Partition) {
        self.channels.entry(peer).or_insert_with(|| PeerChannel::new(self.outbox_bytes_max)).mark_diverged(partition);
    }

    /// Records one replica's result, and notifies the waiter once all records are decided.
    fn record_verdict(&mut self, ticket: Ticket, peer: PeerIx, verdict: Verdict) {
        let Some(pending) = self.pending.get_mut(&ticket.tally) else { return };
        let Some((tally, op)) = pending.tallies.get_mut(ticket.op as usize) else { return };
        if tally.progress() != Progress::Pending {
            return;
        }
        let progress = match verdict {
            Verdict::Merged => tally.acknowledge(peer),
            Verdict::Newer(version) => {
                pending.outcome.newer.push((*op, version));
                tally.acknowledge(peer)
            }
            Verdict::Retry => {
                pending.outcome.astray.push(*op);
                tally.fail(peer)
            }
            Verdict::Lost => tally.fail(peer),
        };
        pending.open -= usize::from(progress != Progress::Pending);
        match progress {
            Progress::Unmeetable if !pending.outcome.astray.contains(op) => pending.outcome.short.push(*op),
            // The other replicas satisfied the level.
            Progress::Met => pending.outcome.astray.retain(|astray| astray != op),
            Progress::Unmeetable | Progress::Pending => {}
        }
        self.conclude(ticket.tally);
    }

    fn conclude(&mut self, id: u64) {
        if self.pending.get(&id).is_some_and(|pending| pending.open == 0)
            && let Some(mut pending) = self.pending.remove(&id)
            && let Some(commit) = pending.commit.take()
        {
            // The waiter may have run into its deadline.
            let _ = commit.send(pending.outcome);
        }
    }

    /// Fails records that may not have reached `peer`. Hints never count towards a consistency level.
    fn fail_tickets(&mut self, peer: PeerIx, tickets: impl IntoIterator<Item = Ticket>) {
        let verdict = if injected_bug!(CountedHint) { Verdict::Merged } else { Verdict::Lost };
        for ticket in tickets {
            self.record_verdict(ticket, peer, verdict);
        }
    }

    /// Starts tracking one tally and operation index per record. `astray` lists operations whose route has changed.
    fn count(&mut self, tallies: Vec<(Tally, u32)>, astray: Vec<u32>, commit: oneshot::Sender<Committed>) -> u64 {
        let id = self.next_pending;
        self.next_pending += 1;
        let open = tallies.iter().filter(|(tally, _)| tally.progress() == Progress::Pending).count();
        let short = tallies.iter().filter(|(t, _)| t.progress() == Progress::Unmeetable).map(|(_, op)| *op).collect();
        let outcome = Committed { short, newer: Vec::new(), astray };
        self.pending.insert(id, Pending { tallies, open, outcome, commit: Some(commit) });
        id
    }

    fn begin_batch(&mut self) {
        self.channels.values_mut().for_each(PeerChannel::begin_batch);
    }

    fn flush(&mut self) {
        for channel in self.channels.values_mut() {
            channel.flush();
        }
    }

    /// Flushes after other tasks have run, so that replies at `one` precede the expensive socket writes to replicas.
    fn flush_soon(&mut self, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.flushes_soon, true) {
            // Yield in a separate task, because the actor's task may be polled again immediately.
            ctx.spawn(actix::spawn(tokio::task::yield_now()).into_actor(self).map(|_, actor, _| {
                actor.flushes_soon = false;
                actor.flush();
            }));
        }
    }

    /// Schedules link checks and divergence reports while work is outstanding.
    fn watch(&mut self, ctx: &mut Context<Self>) {
        if !self.watching {
            self.watching = true;
            let begun = self.clock.uptime();
            ctx.run_later(WATCH_EVERY, move |actor, ctx| {
                actor.watching = false;
                let now = actor.clock.uptime();
                if now > begun + 2 * WATCH_EVERY {
                    actor.channels.values_mut().for_each(|channel| channel.discount_pause(now));
                }
                actor.check_links(now, ctx);
            });
        }
    }

    fn check_links(&mut self, now: Moment, ctx: &mut Context<Self>) {
        let (mut silent, mut lost) = (Vec::new(), Vec::new());
        let mut outstanding = false;
        for (peer, channel) in &mut self.channels {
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
        }
        for peer in lost {
            self.break_link(peer, "peer timed out");
            // The next check reports the writes that the peer may have missed.
            outstanding = true;
        }
        if self.hand_over(ctx) || outstanding {
            self.watch(ctx);
        }
    }

    fn name(&self, peer: PeerIx) -> &str {
        self.view.peer(peer).map_or("?", |peer| peer.member.id.as_str())
    }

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

    /// Asks the failure detector to probe `peer` now.
    fn request_probe(&self, peer: PeerIx) {
        if let (Some(detector), Some(peer)) = (&self.probes, self.view.peer(peer)) {
            detector.do_send(ProbeMember(peer.member.id.clone()));
        }
    }

    fn frame(&mut self, peer: PeerIx, payload: Bytes) {
        match frame::decode(&payload) {
            Ok(Native::Acknowledge { sequence, newer, refused }) => {
                let Some(channel) = self.channels.get_mut(&peer) else { return };
                for (ticket, verdict) in channel.acknowledged(sequence, &newer, &refused) {
                    self.record_verdict(ticket, peer, verdict);
                }
            }
            Ok(Native::Answer { id, .. } | Native::Forwarded { id, .. }) => {
                if let Some(channel) = self.channels.get_mut(&peer) {
                    channel.answered(id, payload);
                }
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
        let alone = || Tally::new(Required::one_of(push.peer));
        let id = self.count(push.records.iter().map(|record| (alone(), record.op)).collect(), Vec::new(), commit);
        self.begin_batch();
        let now = self.clock.uptime();
        let mut start = 0;
        for (n, record) in push.records.iter().enumerate() {
            let ticket = Ticket { tally: id, op: u32::try_from(n).expect("pages are bounded") };
            let posted = Posted { partition: record.partition, ticket: Some(ticket) };
            if !self.post(push.peer, &push.bytes[start..record.end], posted, now, ctx) {
                self.record_verdict(ticket, push.peer, Verdict::Lost);
            }
            start = record.end;
        }
        self.conclude(id);
        self.flush();
        committed
    }
}

impl Actor for Replication {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(super::MAILBOX);
    }
}

impl Handler<Replicate> for Replication {
    type Result = ();

    fn handle(&mut self, sent: Replicate, ctx: &mut Self::Context) {
        let view = self.view.clone();
        let pending = sent.commit.map(|commit| {
            let current = |record: &Outgoing| record.route.is_none_or(|mark| mark == view.route(record.partition).mark);
            let tally = |record: &Outgoing| {
                let required = view.route(record.partition).required(sent.level);
                let mut tally = Tally::new(if current(record) { required } else { Required::one_of(view.me) });
                tally.acknowledge(view.me);
                (tally, record.op)
            };
            // Records whose route has changed cannot meet their level, but are still sent to the new replicas.
            let astray = sent.records.iter().filter(|record| !current(record)).map(|record| record.op).collect();
            self.count(sent.records.iter().map(tally).collect(), astray, commit)
        });
        self.begin_batch();
        let now = self.clock.uptime();
        let mut start = 0;
        for (n, record) in sent.records.iter().enumerate() {
            let ticket = pending.map(|tally| Ticket { tally, op: u32::try_from(n).expect("batches are bounded") });
            for peer in view.route(record.partition).replicas().filter(|peer| *peer != view.me) {
                let (encoded, posted) =
                    (&sent.bytes[start..record.end], Posted { partition: record.partition, ticket });
                if self.post(peer, encoded, posted, now, ctx) {
                    continue;
                }
                self.fail_tickets(peer, ticket);
                self.hint_missed(peer, encoded);
            }
            start = record.end;
        }
        match pending {
            Some(id) => {
                self.conclude(id);
                self.flush();
            }
            None => self.flush_soon(ctx),
        }
    }
}

impl Handler<CallPeer> for Replication {
    type Result = ResponseFuture<Result<Bytes, LinkError>>;

    fn handle(&mut self, call: CallPeer, ctx: &mut Self::Context) -> Self::Result {
        let now = self.clock.uptime();
        let answer = match self.channel(call.peer, ctx) {
            Some(channel) => channel.call(&call.call, now),
            None => Err(LinkError::Unreachable),
        };
        Box::pin(async move {
            match answer {
                Ok(answer) => answer.await.unwrap_or(Err(LinkError::Broken { within: REQUEST_TIMEOUT })),
                Err(error) => Err(error),
            }
        })
    }
}

impl Handler<SendToPeer> for Replication {
    type Result = ();

    fn handle(&mut self, SendToPeer { peer, call, checks_link }: SendToPeer, ctx: &mut Self::Context) {
        let now = self.clock.uptime();
        match self.channel(peer, ctx) {
            Some(channel) if channel.is_open() && !checks_link => channel.send_unanswered(&call),
            Some(channel) => drop(channel.call(&call, now)),
            None => {}
        }
    }
}

impl Handler<ClockDrifted> for Replication {
    type Result = ();

    /// Closes links so that a new handshake measures the clock offset, which suspensions and slewing change.
    fn handle(&mut self, ClockDrifted(peer): ClockDrifted, _: &mut Self::Context) {
        let now = self.clock.uptime();
        let links = self.channels.iter().filter(|(to, _)| peer.is_none_or(|peer| peer == **to));
        let links = links.filter_map(|(to, channel)| channel.open_link(*to, now));
        for link in links.filter(|link| link.age > RECONNECT_AGE_MIN).collect::<Vec<_>>() {
            self.break_link(link.peer, "clock drift; reconnecting to measure the offset");
        }
    }
}

impl Handler<view::ViewChanged> for Replication {
    type Result = ();

    fn handle(&mut self, view::ViewChanged(view): view::ViewChanged, ctx: &mut Self::Context) {
        let incarnation_of = |view: &View, peer| view.peer(peer).map(|p: &Peer| (p.member.incarnation, p.address));
        let is_down = |peer| view.peer(peer).is_none_or(|p| p.liveness == Liveness::Down);
        let is_gone =
            |peer: &PeerIx| incarnation_of(&self.view, *peer) != incarnation_of(&view, *peer) || is_down(*peer);
        let gone: Vec<PeerIx> = self.channels.keys().copied().filter(is_gone).collect();
        self.view = view;
        for peer in gone {
            self.break_link(peer, "the member is down, removed or restarted");
            if self.view.peer(peer).is_none() {
                self.channels.remove(&peer);
                self.hints.forget(peer);
            }
        }
        // Start handoff at once for members that have returned.
        if self.hand_over(ctx) {
            self.watch(ctx);
        }
    }
}

impl Handler<ReportTo> for Replication {
    type Result = ();

    fn handle(&mut self, to: ReportTo, _: &mut Self::Context) {
        self.diverged = Some(to.diverged);
        self.probes = Some(to.doubts);
        self.store = Some((to.store, to.partitions));
    }
}

impl Handler<AskStats> for Replication {
    type Result = MessageResult<AskStats>;

    fn handle(&mut self, _: AskStats, _: &mut Self::Context) -> Self::Result {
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
}

impl Handler<LinkUp> for Replication {
    type Result = ();

    fn handle(&mut self, up: LinkUp, ctx: &mut Self::Context) {
        let now = self.clock.uptime();
        if let Some(channel) = self.channels.get_mut(&up.peer)
            && channel.opened(up.generation, (up.their_ms, up.at), now)
        {
            self.counters.inc(Counter::LinksOpened);
            self.hand_over(ctx);
        }
    }
}

impl Handler<LinkDown> for Replication {
    type Result = ();

    fn handle(&mut self, down: LinkDown, _: &mut Self::Context) {
        if self.channels.get(&down.peer).is_some_and(|channel| channel.is_generation(down.generation)) {
            self.counters.inc(if down.was_open { Counter::LinksBroken } else { Counter::DialsFailed });
            self.break_link(down.peer, &down.reason);
            self.request_probe(down.peer);
        }
    }
}

impl Handler<LinkFrames> for Replication {
    type Result = ();

    fn handle(&mut self, sent: LinkFrames, _: &mut Self::Context) {
        if !self.channels.get_mut(&sent.peer).is_some_and(|channel| channel.heard(sent.generation)) {
            return;
        }
        for payload in sent.frames {
            self.frame(sent.peer, payload);
        }
        // Acknowledgements may allow buffered records to be sent.
        self.flush();
    }
}

impl Handler<Push> for Replication {
    type Result = ResponseFuture<bool>;

    fn handle(&mut self, push: Push, ctx: &mut Self::Context) -> Self::Result {
        let committed = self.push(&push, ctx);
        Box::pin(async move { committed.await.is_ok_and(|outcome| outcome.is_met()) })
    }
}

#[doc(hidden)]
#[deprecated(note = "moved to `actors::runtime::view::ViewChanged`")]
pub use crate::actors::runtime::view::ViewChanged;
