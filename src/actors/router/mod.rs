//! The request router, one per data or I/O arbiter. Admission control in the connections bounds its requests in flight.
//!
//! A batch goes one way: `commands::plan` decides what it needs, `dispatch` runs each step with an executor, and
//! `transport` delivers the operations. The executors are `locked`, `spanning`, `direct` and `cluster_wide`. `handle`
//! and `local_reads` are shortcuts for single-key requests. `coordinator` runs what arrives for this node's partitions.

mod assemble;
mod cluster_wide;
mod context;
mod coordinator;
mod direct;
mod dispatch;
mod freshness;
mod handle;
mod lcs;
mod local_reads;
mod locked;
mod messages;
mod ops;
mod spanning;
mod transport;
mod zone_reads;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;

use self::cluster_wide::Cluster;
pub use self::cluster_wide::cursor_at;
pub(crate) use self::cluster_wide::search::Sources;
use self::context::RouterContext;
use self::dispatch::Dispatcher;
pub use self::handle::RouterHandle;
use self::messages::ClientBatch;
pub use self::messages::{AskStats, Batch, PeerBatch, RouterStats};
pub(crate) use self::messages::{CallGroup, ClientOptions, DescribeIndex, Refill};
use self::ops::RequestOptions;
use crate::actors::replication::Replication;
use crate::actors::ring::RingActor;
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::settings::RuntimeSettings;
use crate::actors::runtime::view;
use crate::actors::store::shards::Local;
use crate::actors::strong::{GroupClient, Groups};
use crate::base::error::{ErrorText, OwnedError, STOPPING};
use crate::base::eviction::Eviction;
use crate::base::level::Level;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::base::reply::Wire;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::strong::call::EncodedReplies;
use crate::search::Status;

/// Interval between checks for a pause of this arbiter.
const TICK: Duration = Duration::from_millis(50);

/// The request router actor.
pub struct Router {
    router: Rc<RouterContext>,
    dispatcher: Rc<Dispatcher>,
}

impl Router {
    /// Creates a router. `id` is part of its request IDs and must be unique among all routers.
    pub fn new(
        clock: Clock,
        view: view::SharedView,
        local: Local,
        replication: Addr<Replication>,
        ring: Addr<RingActor>,
        id: u64,
    ) -> Self {
        let router = Rc::new(RouterContext::new(clock, view, local, replication, ring, id));
        Self { dispatcher: Rc::new(Dispatcher::new(router.clone())), router }
    }

    /// Enables requests to strong keyspaces.
    pub(crate) fn with_groups(self, groups: Arc<Groups>, require_join: bool) -> Self {
        self.router.awaits_join.set(require_join);
        self.router.groups.get_or_init(|| GroupClient::new(groups, self.router.replication.clone(), self.router.id));
        self
    }

    /// Says whether every store is on another thread.
    pub(crate) fn on_io_thread(self, is_on_io_thread: bool) -> Self {
        self.router.is_on_io_thread.set(is_on_io_thread);
        self
    }
}

impl RouterHandle {
    pub(crate) fn new(actor: &Router, ctx: &Context<Router>, live: &RuntimeSettings, value_bytes_max: usize) -> Self {
        let eviction = live.eviction();
        actor.router.memory.get_or_init(|| live.memory.clone());
        actor.router.value_bytes_max.set(value_bytes_max);
        Self::with_mailbox(actor.dispatcher.clone(), ctx.address().recipient(), eviction != Eviction::Disk)
    }
}

impl Actor for Router {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(super::MAILBOX);
        ctx.run_interval(TICK, |Self { router, .. }, _| {
            router.clock.freezes().note_running(router.clock.uptime());
            router.detect_pause(&router.view.load(), router.clock.monotonic());
        });
    }
}

handlers!(
    fn handle(self: &mut Router, batch: Batch, ctx: &mut Context<Self>) -> ResponseFuture<ReplyBuf> {
        self.handle(ClientBatch(batch, ClientOptions { names_level: true, ..ClientOptions::default() }), ctx)
    }

    fn handle(self: &mut Router, ClientBatch(batch, client): ClientBatch) -> ResponseFuture<ReplyBuf> {
        self.router.prepare_routing(&self.router.view.load(), self.router.clock.monotonic());
        Box::pin(self.dispatcher.clone().run(batch, client))
    }

    fn handle(self: &mut Router, call: CallGroup) -> ResponseFuture<Result<EncodedReplies, OwnedError>> {
        let router = self.router.clone();
        let CallGroup(group, task) = call;
        Box::pin(async move {
            let client = router.groups.get().ok_or(STOPPING)?;
            client.call(group, task, router.clock.monotonic() + REQUEST_TIMEOUT).await
        })
    }

    fn handle(self: &mut Router, DescribeIndex(index): DescribeIndex) -> ResponseFuture<Result<Status, ErrorText>> {
        let router = self.router.clone();
        Box::pin(async move {
            let batch = Batch::new(Vec::new(), Wire::Resp2, Level::One, router.clock.monotonic());
            let options = RequestOptions::new(&batch, ClientOptions::default());
            Sources::new(Cluster { router: &router, options }, &index)?.status().await
        })
    }

    fn handle(self: &mut Router, Refill { shard, keys }: Refill) -> ResponseFuture<()> {
        Box::pin(coordinator::refill(self.router.clone(), shard, keys))
    }

    fn handle(self: &mut Router, _: AskStats) -> MessageResult<AskStats> {
        MessageResult(RouterStats(self.router.counters.borrow().clone()))
    }
);

#[doc(hidden)]
pub use super::deprecated::router::*;
