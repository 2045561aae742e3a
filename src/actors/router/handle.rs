//! A connection's handle to its router. In the common case, a batch needs only local stores and goes directly to them,
//! which saves a message. Other batches go to the router actor and complete even if the client disconnects.

use std::rc::Rc;

use actix::prelude::*;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::levels::AtKeyspaceLevels;
use super::scripts;
use crate::actors::store::{Answer, Execute};
use crate::base::counters::Counter;
use crate::base::level::Level;
use crate::base::op::Op;
use crate::base::slot::Partition;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::View;

use crate::protocol::lua::script::{is_keyless, is_script};
use crate::protocol::native::Misdirected;
use crate::protocol::request::Request;
use crate::protocol::resp::encode::ReplyBuf;

use super::{
    Batch, Ops, PeerBatch, RequestOptions, Router, RouterContext, STOPPING, coordinate, errors, forward, read_repair,
};

/// The local shard of each request of a batch.
type Shards = SmallVec<[u16; 32]>;

/// A handle to the router on the same arbiter.
pub struct RouterHandle {
    context: Rc<RouterContext>,
    router: Addr<Router>,
}

impl RouterHandle {
    pub(crate) fn new(actor: &Router, ctx: &Context<Router>) -> Self {
        Self { context: actor.router.clone(), router: ctx.address() }
    }

    /// Executes a batch and returns its replies in order.
    ///
    /// # Errors
    /// Fails if the node is stopping.
    pub async fn answer(&self, batch: Batch) -> Result<ReplyBuf, MailboxError> {
        self.answer_client(batch, true).await
    }

    /// Like [`Self::answer`]. Unless the client `names_level`, the levels of keyspaces override that of the batch.
    pub(crate) async fn answer_client(&self, batch: Batch, names_level: bool) -> Result<ReplyBuf, MailboxError> {
        match self.shards(&batch) {
            Some(shards)
                if batch.requests.iter().any(|request| matches!(request, Request::One(op) if is_script(op))) =>
            {
                Box::pin(self.execute_scripts(batch, shards)).await
            }
            Some(shards) => self.execute_local(batch, shards).await,
            None if !names_level && self.context.view.load().keyspaces.sets_levels() => {
                self.router.send(AtKeyspaceLevels(batch)).await
            }
            None => self.router.send(batch).await,
        }
    }

    /// Like [`Self::execute_local`], but keeps the operations in case a script must run again.
    async fn execute_scripts(&self, batch: Batch, shards: Shards) -> Result<ReplyBuf, MailboxError> {
        let options = RequestOptions { wire: batch.wire, level: batch.level, deadline: batch.deadline, start_by: None };
        let ops = batch
            .requests
            .iter()
            .filter_map(|request| if let Request::One(op) = request { Some(op.clone()) } else { None });
        let ops = Ops { ops: ops.collect(), atomic: batch.together, ..Ops::default() };
        Ok(scripts::finish(&self.context, ops, self.execute_local(batch, shards).await?, options).await)
    }

    /// Executes operations forwarded to this node. The future must be polled to completion.
    ///
    /// # Errors
    /// Returns [`Misdirected`] if this node does not currently coordinate the keys and may not relay them. Nothing is
    /// applied.
    pub async fn coordinate(&self, batch: PeerBatch) -> Result<ReplyBuf, Misdirected> {
        let router = &self.context;
        let view = router.view.load_full();
        router.refresh(&view, router.clock.monotonic());
        let refuses = |partition| !view.serves(partition) || router.defers_coordination(&view, partition);
        // Native clients route by the ring alone, so any node relays their requests for strong keys.
        let is_leaderless = view.keyspaces.are_leaderless(&batch.ops) && !router.awaits_join();
        let is_elsewhere = !is_leaderless || batch.ops.iter().any(|op| refuses(Partition::of(&op.key)));
        if is_elsewhere && is_leaderless && !batch.anywhere {
            router.count(Counter::OpsMisdirected, batch.ops.len() as u64);
            return Err(Misdirected { epoch: view.epoch });
        }
        router.count(Counter::OpsReceived, batch.ops.len() as u64);
        let options =
            RequestOptions { wire: batch.wire, level: batch.level, deadline: batch.deadline, start_by: batch.start_by };
        let ops = Ops {
            ops: batch.ops,
            requests: batch.requests,
            atomic: batch.together,
            retry: batch.retry,
            begun_ms: batch.begun_ms,
        };
        if is_elsewhere {
            return Ok(Box::pin(forward::execute(router, ops, options)).await);
        }
        Ok(coordinate::execute_local(router, &view, ops, options).await)
    }

    /// Returns true if this node is catching up and must not answer for one of these partitions.
    pub(crate) fn yields_any(&self, partitions: &PartitionSet) -> bool {
        let view = self.context.view.load();
        self.context.refresh(&view, self.context.clock.monotonic());
        partitions.iter().any(|partition| view.standby.yields(view.me, view.route(partition)))
    }

    /// Returns each request's shard if the fast path applies: all requests are single-key, are coordinated locally and
    /// need no other replica.
    fn shards(&self, batch: &Batch) -> Option<Shards> {
        let router = &self.context;
        let view = router.view.load();
        router.refresh(&view, batch.now);
        if batch.level != Level::One && !view.is_standalone() || router.awaits_join() {
            return None;
        }
        let mut shards = Shards::with_capacity(batch.requests.len());
        for request in &batch.requests {
            shards.push(self.shard(&view, request)?);
        }
        Some(shards)
    }

    fn shard(&self, view: &View, request: &Request) -> Option<u16> {
        let Request::One(op) = request else { return None };
        if view.keyspaces.spans_scopes(op)
            || is_keyless(op)
            || view.keyspaces.uses_immutable(op)
            || view.keyspaces.of(&op.key).is_some()
        {
            return None;
        }
        let partition = Partition::of(&op.key);
        let ours = self.context.coordinator(view.route(partition)) == Some(view.me);
        ours.then(|| u16::try_from(self.context.local.shard_of(partition)).expect("fewer shards than partitions"))
    }

    /// Executes a batch on the local stores. All operations are sent before the first await, so they complete even if
    /// the future is dropped.
    async fn execute_local(&self, batch: Batch, shards: Shards) -> Result<ReplyBuf, MailboxError> {
        let Batch { requests, together, wire, deadline, .. } = batch;
        let router = &self.context;
        router.count(Counter::OpsLocal, requests.len() as u64);
        if let Some(Request::One(op)) = router.read_sampler.choose(requests.len()).and_then(|at| requests.get(at)) {
            read_repair::check(router, op);
        }
        let ask = |shard: usize, ops: Vec<Op>| {
            let (to, replies) = oneshot::channel();
            let batch = Execute {
                ops,
                requests: Vec::new(),
                together,
                wire,
                level: Level::One,
                deadline,
                start_by: None,
                grounds: None,
            };
            // Admission control bounds these messages. A stopped store drops `to`, which fails the receiver.
            router.local.stores[shard].do_send(Answer { batch, to });
            replies
        };
        let mut ops = requests.into_iter().filter_map(|r| if let Request::One(op) = r { Some(op) } else { None });
        let first = shards.first().map_or(0, |shard| usize::from(*shard));
        if shards.iter().all(|shard| usize::from(*shard) == first) {
            return ask(first, ops.collect()).await.map_err(|_| MailboxError::Closed);
        }
        let mut batches: Vec<Vec<Op>> = router.local.stores.iter().map(|_| Vec::with_capacity(shards.len())).collect();
        for shard in &shards {
            batches[usize::from(*shard)].extend(ops.next());
        }
        let sent = batches.into_iter().enumerate().map(|(shard, ops)| {
            let count = ops.len();
            (count, (count > 0).then(|| ask(shard, ops)))
        });
        let sent: Vec<_> = sent.collect();
        let mut done = Vec::with_capacity(sent.len());
        for (count, sent) in sent {
            let replies = if let Some(sent) = sent { sent.await.ok() } else { None };
            done.push((replies.unwrap_or_else(|| errors(wire, count, STOPPING)), 0));
        }
        let mut out = ReplyBuf::with_room(wire, shards.len());
        for shard in shards {
            let (replies, next) = &mut done[usize::from(shard)];
            out.append(replies, *next..*next + 1);
            *next += 1;
        }
        Ok(out)
    }
}
