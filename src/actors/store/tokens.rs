//! Write tokens keep two coordinators from modifying a partition at once at level `one`. See ADR 0028.
//!
//! This is Ricart-Agrawala mutual exclusion, except that a store keeps a token until it is asked for it, and does not
//! wait for unreachable members.
//!
//! Each partition has one *token*, the right to run such writes. A store takes it by asking every other member to
//! release it. They first deliver their own writes, so that an `INCR` here sees the last one there.

use std::collections::BTreeMap;
use std::time::Duration;

use actix::prelude::*;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::deferred::{NeedsValues, ReplyState};
use super::{DeferredReply, Execute, Executed, StoreActor, is_first_serving};
use crate::actors::replication::{AwaitDelivery, call_peer, notify_peer};
use crate::actors::runtime::task::{join_all, spawn};
use crate::base::id::NodeId;
use crate::base::op::Op;
use crate::base::reply::LATE;
use crate::base::slot::Partition;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::{PeerIx, View};
use crate::commands::eval::is_keyless;
use crate::protocol::native::frame::{self, Call};
use crate::protocol::native::{Answer, Ask, encode_payload};

/// How long a store waits for its writes to reach the member that asked for its tokens.
const DELIVERY_MAX: Duration = Duration::from_secs(1);
/// Round trips by which `DELIVERY_MAX` grows between distant sites.
const DELIVERY_ROUND_TRIPS: u64 = 2;
/// How long to wait for a member that still answers pings. A call to a silent one fails after `LINK_SILENCE_MAX`.
const RELEASE_MAX: Duration = Duration::from_secs(2);
/// Round trips by which `RELEASE_MAX` grows between distant sites.
const RELEASE_ROUND_TRIPS: u64 = 6;

/// Asks a store to give up tokens and deliver its writes to `node`. This is also the payload of `Ask::Release`.
#[derive(Message, Clone, Serialize, Deserialize)]
#[rtype(result = "()")]
pub(crate) struct ReleaseTokens {
    /// A Lamport timestamp.
    time: u64,
    node: NodeId,
    partitions: PartitionSet,
}

impl ReleaseTokens {
    /// Of two requests for the same token, the earlier goes first. The node ID breaks a tie.
    fn must_precede(&self, other: &Self) -> bool {
        (self.time, &self.node) < (other.time, &other.node)
            && !self.partitions.intersection(&other.partitions).is_empty()
    }
}

/// The write tokens of one store.
#[derive(Default)]
pub(super) struct Tokens {
    held: PartitionSet,
    /// The highest timestamp sent or received.
    time: u64,
    /// The number of the last standby, a period in which this node may have missed messages. Others may have taken its
    /// tokens without its answer, so each new standby drops them all.
    standby: u64,
    /// This store's request in flight.
    request: Option<ReleaseTokens>,
    /// Batches that wait for tokens. Admission control bounds their number.
    waiting: Vec<(Execute, oneshot::Sender<Executed>)>,
    /// Other members' requests that wait for `request`.
    deferred: Vec<(ReleaseTokens, oneshot::Sender<()>)>,
    /// Tokens that were taken without a member's answer, so it may hold them too.
    skipped: BTreeMap<PeerIx, PartitionSet>,
}

/// Returns true for a write that may depend on an earlier one, and for any part of a transaction across partitions.
#[inline]
pub(super) fn needs_token(batch: &Execute, op: &Op) -> bool {
    let depends = (op.act.writes() && (batch.is_atomic() || op.act.reads())) || batch.lock_holder().is_some();
    // After a quorum read, leases exclude other coordinators instead.
    depends && !batch.has_quorum_read() && !is_keyless(op)
}

fn needed_tokens(batch: &Execute) -> impl Iterator<Item = Partition> {
    batch.ops.iter().filter(|op| needs_token(batch, op)).map(|op| Partition::of(&op.key))
}

fn is_replica(view: &View, partition: Partition) -> bool {
    view.route(partition).replicas().any(|peer| peer == view.me)
}

impl StoreActor {
    /// Returns true if the batch has to wait for tokens. One that is past its deadline fails without them.
    pub(super) fn lacks_tokens(&mut self, batch: &Execute) -> bool {
        let view = self.view.load();
        let standby = view.standby.latest();
        if self.tokens.standby != standby {
            self.tokens.standby = standby;
            self.tokens.held = PartitionSet::EMPTY;
        }

        needed_tokens(batch).any(|partition| !self.tokens.held.contains(partition))
            && !self.clock.is_past(batch.deadline)
    }

    pub(super) fn wait_for_tokens(&mut self, batch: Execute, ctx: &mut Context<Self>) -> DeferredReply<Execute> {
        let view = self.view.load();
        if !needed_tokens(&batch).all(|partition| is_replica(&view, partition)) {
            // The partition has moved, so this copy no longer receives writes. `LATE` makes the router try again.
            return DeferredReply::now(batch.refused(LATE));
        }

        let (reply, executed) = oneshot::channel();
        self.tokens.waiting.push((batch, reply));
        self.request_tokens(ctx);
        DeferredReply(ReplyState::Later(executed))
    }

    /// Requests the tokens for the waiting batches, and for all other partitions that this store coordinates.
    fn request_tokens(&mut self, ctx: &mut Context<Self>) {
        if self.tokens.request.is_some() || self.tokens.waiting.is_empty() {
            return;
        }

        let view = self.view.load_full();
        let coordinated = self
            .core
            .partitions()
            .filter(|partition| !self.tokens.held.contains(*partition) && is_first_serving(&view, *partition));
        let partitions =
            self.tokens.waiting.iter().flat_map(|(batch, _)| needed_tokens(batch)).chain(coordinated).collect();
        let Some(request) = self.new_request(&view, partitions) else { return };

        // A member that is no replica in this view may be one in its own.
        let answers = join_all(view.others().map(|(peer, _)| self.ask_to_release(&view, peer, &request)));
        self.tokens.request = Some(request);
        ctx.spawn(answers.into_actor(self).map(move |answers, store, ctx| {
            for peer in answers.into_iter().filter_map(Result::err) {
                store.note_skipped(peer, partitions);
            }
            store.take_tokens(partitions, ctx);
        }));
    }

    fn new_request(&mut self, view: &View, partitions: PartitionSet) -> Option<ReleaseTokens> {
        self.tokens.time = self.tokens.time.saturating_add(1);
        Some(ReleaseTokens { time: self.tokens.time, node: view.peer(view.me)?.member.id.clone(), partitions })
    }

    /// Fails with `peer` unless it confirms the release.
    fn ask_to_release(
        &self,
        view: &View,
        peer: PeerIx,
        request: &ReleaseTokens,
    ) -> impl Future<Output = Result<(), PeerIx>> + use<> {
        // A late release is harmless, so the call may fail as soon as the link is silent.
        let call = Call::ask(&Ask::Release(&encode_payload(request))).begun_before(Some(Duration::ZERO));
        let answer = if view.may_answer(peer) { Ok(call_peer(&self.replication, peer, call)) } else { Err(peer) };
        let clock = self.clock;
        let deadline = self.clock.monotonic() + self.clock.allow(RELEASE_MAX, RELEASE_ROUND_TRIPS);

        async move {
            match clock.timeout_at(deadline, answer?).await {
                Ok(Ok(payload)) if frame::decode_answer(&payload) == Some(Answer::Done) => Ok(()),
                _ => Err(peer),
            }
        }
    }

    fn note_skipped(&mut self, peer: PeerIx, partitions: PartitionSet) {
        let skipped = self.tokens.skipped.entry(peer).or_default();
        *skipped = skipped.union(&partitions);
    }

    /// Runs the waiting batches before it releases any token, so that competing coordinators all make progress.
    fn take_tokens(&mut self, partitions: PartitionSet, ctx: &mut Context<Self>) {
        let view = self.view.load_full();
        let taken = partitions.iter().filter(|partition| is_replica(&view, *partition)).collect();
        self.tokens.held = self.tokens.held.union(&taken);
        self.retry_batches(ctx);

        self.tokens.request = None;
        for (request, done) in std::mem::take(&mut self.tokens.deferred) {
            self.release_tokens(&request, done);
        }
        self.request_tokens(ctx);
    }

    fn retry_batches(&mut self, ctx: &mut Context<Self>) {
        for (batch, reply) in std::mem::take(&mut self.tokens.waiting) {
            self.fetch_and_execute(batch, ctx).deliver(|executed| drop(reply.send(executed)));
        }
    }

    fn release_tokens(&mut self, request: &ReleaseTokens, done: oneshot::Sender<()>) {
        let partitions: PartitionSet = self.core.partitions().filter(|p| request.partitions.contains(*p)).collect();
        self.tokens.held = self.tokens.held.difference(&partitions);
        if partitions.is_empty() {
            return;
        }
        let Some(peer) = self.view.load().find(&request.node).map(|(peer, _)| peer) else { return };

        // Open a link for asking the tokens back. A stopping node accepts no new one.
        notify_peer(&self.replication, peer, Call::ask(&Ask::Ping));

        let timeout = self.clock.allow(DELIVERY_MAX, DELIVERY_ROUND_TRIPS);
        let delivery = self.replication.send(AwaitDelivery { peers: vec![peer], partitions, timeout });
        spawn(async move {
            let _ = delivery.await;
            drop(done);
        });
    }

    /// Fails expired batches, and asks skipped members again. Once one answers, neither side has the tokens.
    pub(super) fn tick_tokens(&mut self, ctx: &mut Context<Self>) {
        if self.tokens.waiting.iter().any(|(batch, _)| self.clock.is_past(batch.deadline)) {
            self.retry_batches(ctx);
        }

        let view = self.view.load_full();
        self.tokens.skipped.retain(|peer, _| view.peer(*peer).is_some());
        let alive: Vec<_> = self.tokens.skipped.extract_if(.., |peer, _| view.is_alive(*peer)).collect();
        for (peer, partitions) in alive {
            let Some(request) = self.new_request(&view, partitions) else { return };
            let answer = self.ask_to_release(&view, peer, &request);
            ctx.spawn(answer.into_actor(self).map(move |answer, store, _| match answer {
                Ok(()) => store.tokens.held = store.tokens.held.difference(&partitions),
                Err(peer) => store.note_skipped(peer, partitions),
            }));
        }
    }
}

handlers!(
    fn handle(self: &mut StoreActor, request: ReleaseTokens) -> ResponseFuture<()> {
        // Dropping `done` sends the reply.
        let (done, released) = oneshot::channel();
        self.tokens.time = self.tokens.time.max(request.time);
        if self.tokens.request.as_ref().is_some_and(|own| own.must_precede(&request)) {
            self.tokens.deferred.push((request, done));
        } else {
            self.release_tokens(&request, done);
        }
        Box::pin(async move { released.await.unwrap_or_default() })
    }
);
