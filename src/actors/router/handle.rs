//! A connection's handle to its router. A batch of single-key requests goes directly to its store or into `lanes`, and
//! any other batch to the router actor. Either completes even if the client disconnects.
//!
//! A *lane* combines the operations of several connections for one destination. [`Batch::together`] marks a
//! transaction.
//!
//! In the names here, `shard` means a data thread's store or its index, not a Raft shard.

use std::rc::Rc;

use actix::prelude::*;
use bytes::Buf;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::cluster_wide::{Cluster, search};
use super::context::RouterContext;
use super::coordinator;
use super::dispatch::Dispatcher;
use super::freshness::Freshness;
use super::messages::{Batch, ClientBatch, ClientOptions, PeerBatch};
use super::ops::{Ops, RequestOptions};
use super::transport::lanes::Lanes;
use super::transport::{self, Destination};
use crate::actors::store::{Answer, Execute};
use crate::base::counters::Counter;
use crate::base::feature::Feature;
use crate::base::id::RequestId;
use crate::base::level::Level;
use crate::base::limits::BATCH_OPS_MAX;
use crate::base::op::{Op, OpKind};
use crate::base::reply::{ReplyKind, Wire};
use crate::base::slot::Partition;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::View;
use crate::commands::eval::{Sources, is_keyless, is_script};
use crate::commands::request::Request;
use crate::commands::{ErrorText, generic, plan};
use crate::protocol::native::Misdirected;
use crate::protocol::resp::encode::ReplyBuf;
use crate::search::Definition;

/// A connection yields after leased reads that exceed these limits, because it may have further input waiting.
const TURN_OPS_MAX: usize = 32;
const TURN_REPLY_BYTES_MAX: usize = 64 << 10;

/// The destination of each request of a batch.
type Destinations = SmallVec<[Destination; 16]>;

/// A handle to the router on the same arbiter.
pub struct RouterHandle {
    pub(super) context: Rc<RouterContext>,
    dispatcher: Rc<Dispatcher>,
    mailbox: Recipient<ClientBatch>,
    lanes: Rc<Lanes>,
    pub(super) freshness: Rc<Freshness>,
}

impl RouterHandle {
    pub(super) fn with_mailbox(
        dispatcher: Rc<Dispatcher>,
        mailbox: Recipient<ClientBatch>,
        shares_lanes: bool,
    ) -> Self {
        let context = dispatcher.router.clone();
        let freshness = Rc::default();
        Self { lanes: Lanes::new(context.clone(), shares_lanes), context, dispatcher, mailbox, freshness }
    }

    /// Executes a batch and returns its replies in order.
    ///
    /// # Errors
    /// Fails if the node is stopping.
    pub async fn answer(&self, batch: Batch) -> Result<ReplyBuf, MailboxError> {
        self.answer_client(batch, ClientOptions { names_level: true, ..ClientOptions::default() }).await
    }

    /// Like [`Self::answer`], with the options of a connection.
    pub(crate) async fn answer_client(&self, batch: Batch, client: ClientOptions) -> Result<ReplyBuf, MailboxError> {
        let Some(destinations) = self.destinations(&batch, &client) else {
            return Box::pin(self.send(batch, client)).await;
        };
        let has_scripts = batch.requests.iter().any(|request| matches!(request, Request::One(op) if is_script(op)));
        let is_ordered = || batch.requests.len() > 1 && (client.is_strict || plan::may_need_phases(&batch.requests));

        match self.only_shard(&destinations, batch.level) {
            // A transaction may need locks if it has a script, which can use any key, or if a failover could separate
            // its keys. The router actor plans those.
            _ if batch.together && (has_scripts || !self.stays_on_one_store(&batch.requests)) => {
                Box::pin(self.send(batch, client)).await
            }
            Some(shard) if has_scripts => {
                Box::pin(self.execute_scripts(shard, batch, client, &Sources::default())).await
            }
            // A transaction, or a batch for the store on this thread, goes to the store without a lane.
            Some(shard) if batch.together || (shard == self.context.shard && !self.is_on_io_thread()) => {
                let ops = into_ops(batch.requests);
                let (to, replies) = oneshot::channel();
                // This counts the operations, and may start a background read repair.
                coordinator::note_at_one(&self.context, &ops);
                let batch = Execute::at_one(ops, batch.together, batch.wire, batch.deadline);
                // Admission control bounds these messages. A stopped store drops `to`, which fails the receiver.
                self.context.local.stores[shard].do_send(Answer { batch, to });
                replies.await.map_err(|_| MailboxError::Closed)
            }
            // Lanes run concurrently, so they cannot order requests that have different destinations.
            None if has_scripts || batch.together || is_ordered() => Box::pin(self.send(batch, client)).await,
            _ => {
                let options = RequestOptions::new(&batch, client);
                let ops = into_ops(batch.requests);
                if let Some(replies) = self.read_leased(&destinations, &ops, options.wire) {
                    if ops.len() > TURN_OPS_MAX || replies.remaining() > TURN_REPLY_BYTES_MAX {
                        tokio::task::yield_now().await;
                    }
                    return Ok(replies);
                }
                Ok(self.lanes.send(ops, &destinations, options).await)
            }
        }
    }

    /// Answers reads at once if they all belong to one Raft group, and this node has the group's lease.
    #[inline]
    fn read_leased(&self, destinations: &[Destination], ops: &[Op], wire: Wire) -> Option<ReplyBuf> {
        let [first @ Destination::Group(group), rest @ ..] = destinations else { return None };
        if rest.iter().any(|to| to != first) {
            return None;
        }
        self.context.groups.get()?.groups.read_leased(*group, ops, wire)
    }

    #[inline]
    pub(crate) fn is_on_io_thread(&self) -> bool {
        self.context.is_on_io_thread.get()
    }

    /// Sends a batch to the router actor.
    async fn send(&self, batch: Batch, client: ClientOptions) -> Result<ReplyBuf, MailboxError> {
        self.mailbox.send(ClientBatch(batch, client)).await
    }

    /// Returns true if requests that share a store now would also share one after a failover.
    fn stays_on_one_store(&self, requests: &[Request]) -> bool {
        let view = self.context.view.load();
        view.is_standalone() || plan::shared_scope(&view.keyspaces, requests).is_some()
    }

    /// Runs `read` while no write can change the keys of `batch`. It must send its own batches with the options that it
    /// gets.
    ///
    /// # Errors
    /// The error reply, if the keys could not be locked.
    pub(crate) async fn isolate_reads<T>(
        &self,
        batch: Batch,
        client: ClientOptions,
        read: impl AsyncFnOnce(Batch, ClientOptions) -> T,
    ) -> Result<T, ErrorText> {
        if !self.context.view.load().supports(Feature::Transactions) {
            return Ok(read(batch, client).await);
        }

        let options = RequestOptions::new(&batch, client);
        let keyspaces = self.context.view.load().keyspaces.clone();
        let slots = plan::slots_of(&keyspaces, &batch.requests);
        let read = async |lock_owner| read(batch, ClientOptions { holder: lock_owner, ..client }).await;
        self.dispatcher.transactions.isolate_reads(slots, options, read).await
    }

    /// The stores and groups of an index, for a query with the options of an empty batch.
    pub(crate) fn search_sources<'a>(
        &'a self,
        definition: &'a Definition,
        batch: &Batch,
        client: ClientOptions,
    ) -> Result<search::Sources<'a>, ErrorText> {
        search::Sources::new(Cluster { router: &self.context, options: RequestOptions::new(batch, client) }, definition)
    }

    /// Answers `PeerRequest::Search`. The error is a reply line.
    pub(crate) async fn answer_search(&self, body: &[u8]) -> Result<Vec<u8>, &'static str> {
        search::answer_peer(&self.context, body).await
    }

    /// Returns true if one store of this node has every key.
    pub(crate) fn has_all_keys(&self) -> bool {
        let view = self.context.view.load();
        view.keyspaces.is_empty() && self.context.has_one_store(&view)
    }

    /// Returns the local store that can answer a batch whose scripts omit these sources. If none can, adds the sources.
    pub(crate) fn shard_or_restore(
        &self,
        batch: &mut Batch,
        client: ClientOptions,
        sources: &Sources,
    ) -> Option<usize> {
        let shard =
            self.destinations(batch, &client).and_then(|destinations| self.only_shard(&destinations, batch.level));
        if shard.is_none() {
            for request in &mut batch.requests {
                if let Request::One(op) = request {
                    sources.restore(op);
                }
            }
        }
        shard
    }

    /// Executes a batch on a local store, and runs its scripts again, with their sources, if the store asks for that.
    pub(crate) async fn execute_scripts(
        &self,
        shard: usize,
        batch: Batch,
        client: ClientOptions,
        sources: &Sources,
    ) -> Result<ReplyBuf, MailboxError> {
        let options = RequestOptions::new(&batch, client);
        let atomic = batch.together;
        let batch = Execute::at_one(into_ops(batch.requests), atomic, options.wire, options.deadline);
        let (mut ops, replies) =
            coordinator::send_at_one(&self.context, shard, batch).await.ok_or(MailboxError::Closed)?;
        let has_failed = |index: &usize| replies.kind(*index) == Some(ReplyKind::Error);
        if !(0..ops.len()).any(|index| has_failed(&index)) {
            return Ok(replies);
        }

        for index in (0..ops.len()).filter(has_failed) {
            sources.restore(&mut ops[index]);
        }
        Ok(Box::pin(self.dispatcher.finish(Ops::new(ops, atomic), replies, options)).await)
    }

    /// Executes operations forwarded to this node. The future must be polled to completion.
    ///
    /// # Errors
    /// Returns [`Misdirected`] if this node does not currently coordinate the keys and may not relay them. Nothing is
    /// applied.
    pub async fn coordinate(&self, mut batch: PeerBatch) -> Result<ReplyBuf, Misdirected> {
        // An ID beyond those of the operations is the transaction's.
        let lock_owner = if batch.requests.len() > batch.ops.len() { batch.requests.pop().flatten() } else { None };
        self.coordinate_for(lock_owner, batch).await
    }

    /// Like [`Self::coordinate`], with the transaction's ID apart from those of the operations.
    pub(crate) async fn coordinate_for(
        &self,
        lock_owner: Option<RequestId>,
        batch: PeerBatch,
    ) -> Result<ReplyBuf, Misdirected> {
        let router = &self.context;
        let view = router.view.load_full();
        router.prepare_routing(&view, router.clock.monotonic());

        // `anywhere` means that the sender could not reach the coordinator, and lets this node relay the batch.
        let refuses = |partition| {
            // A client that cannot reach the coordinator must not turn another replica into a second one.
            let must_relay = batch.anywhere && router.coordinator(view.route(partition)) != Some(view.me);
            must_relay || !view.serves(partition) || router.defers_coordination(&view, partition)
        };
        // Native clients route by the ring alone, so any node relays their requests for strong keys.
        let is_leaderless = view.keyspaces.are_leaderless(&batch.ops) && !router.awaits_join();
        let is_elsewhere = !is_leaderless || batch.ops.iter().any(|op| refuses(Partition::of(&op.key)));
        if is_elsewhere && is_leaderless && !batch.anywhere {
            router.count(Counter::OpsMisdirected, batch.ops.len() as u64);
            return Err(Misdirected { epoch: view.epoch });
        }
        router.count(Counter::OpsReceived, batch.ops.len() as u64);

        let PeerBatch { ops, requests, together: atomic, retry, begun_ms, wire, level, deadline, start_by, .. } = batch;
        let options = RequestOptions {
            wire,
            level,
            deadline,
            start_by,
            holder: lock_owner,
            names_level: true,
            is_strict: false,
            is_on_replica_port: false,
        };
        let ops = Ops { ops, requests, atomic, retry, begun_ms };

        if is_elsewhere {
            return Ok(Box::pin(transport::send(router, &ops, options)).await);
        }
        Ok(coordinator::run(router, &view, ops, options).await)
    }

    /// Returns true if this node is catching up and must not answer for one of these partitions.
    pub(crate) fn yields_any(&self, partitions: &PartitionSet) -> bool {
        let view = self.context.view.load();
        self.context.prepare_routing(&view, self.context.clock.monotonic());
        partitions.iter().any(|partition| view.standby.yields(view.me, view.route(partition)))
    }

    /// Returns the destination of each request, or `None` if the batch needs the router actor.
    fn destinations(&self, batch: &Batch, client: &ClientOptions) -> Option<Destinations> {
        let router = &self.context;
        let view = router.view.load();
        router.prepare_routing(&view, batch.now);

        // One key without a quorum fails its whole lane, so lanes are used only while all members are alive.
        let may_lack_quorum = batch.level != Level::One && !view.others().all(|(peer, _)| view.is_alive(peer));
        let is_too_long = batch.requests.len() > BATCH_OPS_MAX && !batch.together;
        if may_lack_quorum || router.awaits_join() || is_too_long || client.holder.is_some() {
            return None;
        }

        let has_all_keys = view.keyspaces.is_empty() && router.has_one_store(&view);
        let mut destinations = Destinations::with_capacity(batch.requests.len());
        for request in &batch.requests {
            destinations.push(self.destination(&view, request, has_all_keys)?);
        }
        Some(destinations)
    }

    #[inline]
    fn destination(&self, view: &View, request: &Request, has_all_keys: bool) -> Option<Destination> {
        let Request::One(op) = request else { return None };
        let is_generic = matches!(op.act, OpKind::Command { .. });
        if has_all_keys && (!is_generic || generic::pattern_prefixes(op).is_empty()) {
            return Some(Destination::Shard(0));
        }

        // A scope is a partition or Raft group. That of a script without declared keys is unknown until it runs.
        let spans_scopes = is_generic && (view.keyspaces.spans_scopes(op) || is_keyless(op));
        if spans_scopes || view.keyspaces.uses_immutable(op) {
            return None;
        }

        if let Some(rule) = view.keyspaces.of(&op.key) {
            // The history limit applies per call, so writes to a keyspace with history must not share a call.
            let may_share = rule.is_active && (rule.history == 0 || !op.act.writes());
            return if may_share { rule.group_of(&op.key).map(Destination::Group) } else { None };
        }
        transport::destination(&self.context, view, &op.key)
    }

    /// Returns the local store that can answer a whole batch alone.
    fn only_shard(&self, destinations: &[Destination], level: Level) -> Option<usize> {
        let [first @ Destination::Shard(shard), rest @ ..] = destinations else { return None };
        let is_alone =
            rest.iter().all(|to| to == first) && (level == Level::One || self.context.view.load().is_standalone());
        is_alone.then_some(usize::from(*shard))
    }
}

/// Unwraps single-key requests.
#[inline]
fn into_ops(requests: Vec<Request>) -> Vec<Op> {
    let unwrap = |request| if let Request::One(op) = request { op } else { unreachable!("it has a destination") };
    requests.into_iter().map(unwrap).collect()
}
