//! Incoming connections. Each data or I/O arbiter has an actor that tracks its connections, and one task per
//! connection. The task decodes the commands from each read, sends them to the router as a batch and writes the
//! replies.
//!
//! `Admission` bounds requests in flight. `connections_max` bounds clients across the node; peers have a separate pool.
//! The limits for each phase of a connection are in `base::limits`.

mod failover;
pub(super) mod flow;
pub mod handles;
mod http;
mod io;
pub(super) mod local_cli;
mod local_reads;
mod login;
mod memcached;
mod multi_get;
mod native;
pub(super) mod push;
pub(super) mod redis;
mod sentinel;
mod services;
mod tracker;
mod users;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::Duration;

use actix::prelude::*;
use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use self::handles::Handles;
use self::push::pubsub::{self, Subscriber};
use self::push::{monitor, tracking};
use self::redis::{statistics, waiters};
use self::services::reply_budget::BatchSize;
use self::services::{mailbox, script_cache};
use crate::actors::paths::Arrived;
use crate::actors::router::{Router, RouterHandle};
use crate::actors::runtime::admission::{Admission, Budget};
use crate::actors::runtime::freeze_guard::FreezeGuard;
use crate::actors::runtime::latency::Latencies;
use crate::actors::runtime::query::ask;
use crate::actors::runtime::rates::RateSampler;
use crate::actors::runtime::task::spawn;
use crate::actors::runtime::visit::{Visit, downcast};
use crate::actors::store::shards::Gone;
use crate::base::arena::Arena;
use crate::base::counters::{Counter, Counters};
use crate::base::hlc::UnixMs;
use crate::base::limits::HELLO_MAX;
use crate::base::limits::{
    CLIENT_BYTES_PER_SEC_MIN, CLIENT_REQUEST_TIMEOUT, CLIENT_STALL_PRESSED, CLIENT_STALL_TIMEOUT,
    CONNECTIONS_BYTES_MAX, FIRST_BYTE_MAX, INFLIGHT_BYTES_MAX, INFLIGHT_OPS_MAX, LOGIN_MAX, PEER_INFLIGHT_OPS_MAX,
};
use crate::base::reply::{ReplyRef, ReplySink, Wire};
use crate::commands::libraries::Libraries;
use crate::commands::session::Session;
use crate::commands::session::control::{ClientKind, KillFilter};
use crate::commands::session::slowlog::SlowLog;
use crate::commands::session::transaction::Transaction;
use crate::commands::sync::SyncOptions;
use crate::commands::{Command, ParseError, Parsed};
use crate::config::PipelineOrder;
use crate::net::probe::Probe;
use crate::net::{Handover, Stream};
use crate::protocol::keyspace::Keyspaces;
use crate::protocol::native::PREFACE;
use crate::protocol::paths;
use crate::protocol::resp::encode::ReplyBuf;

pub(super) use self::flow::drain::drain;
pub use self::flow::pause::pause_until_connected;
pub(crate) use self::services::reply_budget::Backlog;
pub use http::{HttpKeyRequest, HttpOperation, IncrementCounter};
pub(crate) use services::NodeServices;
pub(crate) use services::sentinel::SentinelPort;
pub use tracker::ConnectionTracker;
use tracker::{ConnectionPermit, Role};

/// Interval between checks for slow or idle clients.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Initial read buffer size. It starts small and grows on demand, because most clients are usually idle.
const READ_BYTES_FIRST: usize = 1024;

/// A connection to serve.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Accepted(pub Handover, pub Port);

/// The listener that accepted a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// Redis clients and peers.
    Main,
    /// memcached clients.
    Memcached,
}

/// Like [`Accepted`], for any listener.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct Serve(pub(super) Handover, pub(super) Service);

/// What a listener serves. [`Port`] is released and cannot gain a variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    Main,
    Memcached,
    Sentinel,
    /// Like `Main`, in the role of a replica.
    Replica,
    /// Like `Main`, on the private socket of a backup or export. Its client is an admin.
    Backup,
}

/// Requests client IDs and their `CLIENT LIST` lines, optionally for one kind of client.
#[derive(Message)]
#[rtype(result = "Vec<(u64, String)>")]
pub struct ListClients(pub Option<ClientKind>);

/// Closes matching clients, except the one with the given ID. Returns the number closed.
#[derive(Message)]
#[rtype(result = "u64")]
pub struct KillClients(pub KillFilter, pub u64);

/// Like [`KillClients`], for the clients that connected at or before a time.
#[derive(Message)]
#[rtype(result = "u64")]
struct KillClientsUntil(KillClients, UnixMs);

/// Requests this actor's statistics.
#[derive(Message)]
#[rtype(result = "ConnectionStats")]
pub struct AskStats;

/// The answer to [`AskStats`].
#[derive(Debug, Default, Clone)]
pub struct ConnectionStats {
    /// Event counters.
    pub counters: Counters,
    /// Latencies by command.
    pub latencies: Latencies,
    /// Clients connected.
    pub clients: usize,
    /// Operations in flight, including those forwarded by peers.
    pub inflight_ops: usize,
    /// Bytes read from clients.
    pub bytes_in: u64,
    /// Bytes written to clients.
    pub bytes_out: u64,
}

/// A connection's wait state, which selects its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WaitState {
    /// Waiting for the next request.
    Idle,
    /// Waiting for the rest of a request.
    Request { since: Instant, bytes: usize },
    /// Waiting for the client to read its replies.
    Stalled { since: Instant },
    /// This node is processing a request.
    Processing,
}

/// The state of one connection.
struct ConnectionState {
    session: RefCell<Session>,
    transaction: RefCell<Transaction>,
    /// The keyspaces when the first of the watched keys was watched.
    watched_in: Cell<Option<Arc<Keyspaces>>>,
    local_reads: local_reads::LocalReads,
    order: Cell<PipelineOrder>,
    sync_options: Cell<SyncOptions>,
    subscriber: Subscriber,
    tracking: RefCell<Option<Box<tracking::TrackingClient>>>,
    mailbox: OnceCell<Arc<mailbox::Mailbox>>,
    wait_state: Cell<WaitState>,
    /// When a pending write last made progress. Used by native connections, which read and write concurrently.
    stalled: Cell<Option<Instant>>,
    /// Whether buffered input is large enough to count towards the budget.
    is_counted: Cell<bool>,
    backlog: Rc<Backlog>,
    /// How many keys of a multi-key read are fetched at once.
    part_size: RefCell<BatchSize>,
    /// Wakes the task of a RESP or memcached connection. Not set for native connections.
    waker: OnceCell<Waker>,
    is_woken: Cell<bool>,
    permit: ConnectionPermit,
    freeze: FreezeGuard,
    /// The remote address, or `None` for the Unix socket.
    from: Option<IpAddr>,
    /// Whether member-only requests are allowed. Always true if authentication is disabled.
    is_member: Cell<bool>,
    /// What the listener that accepted the connection serves.
    service: Service,
    /// The connection closes between two requests, because this node is no longer the master.
    is_dismissed: Cell<bool>,
    /// Set while the connection changes users, and afterwards if it must close for having lost its own access.
    is_changing_users: Cell<bool>,
    task: RefCell<Option<AbortHandle>>,
}

impl ConnectionState {
    fn is_peer(&self) -> bool {
        self.permit.role() == Role::Peer
    }

    #[inline]
    fn is_sentinel(&self) -> bool {
        self.service == Service::Sentinel
    }

    fn is_client(&self) -> bool {
        self.permit.role() == Role::Client
    }

    /// Returns true if the client speaks RESP or memcached.
    fn is_stock_client(&self) -> bool {
        self.waker.get().is_some()
    }

    /// Makes a RESP or memcached connection that waits for its socket check the state of the node again.
    fn wake(&self) {
        self.is_woken.set(true);
        if let Some(waker) = self.waker.get() {
            waker.wake_by_ref();
        }
    }
}

/// State shared by all connections of one arbiter.
struct ConnectionContext {
    handles: Handles,
    router: RouterHandle,
    admission: Rc<Admission>,
    peer_admission: Rc<Admission>,
    query_admission: Rc<Admission>,
    budget: Rc<Budget>,
    counters: RefCell<Counters>,
    latencies: RefCell<Latencies>,
    slow: RefCell<SlowLog>,
    errors: RefCell<statistics::ErrorCounts>,
    scripts: RefCell<script_cache::LocalScripts>,
    libraries: RefCell<Rc<Libraries>>,
    /// Holds the arguments of generic commands for the duration of a request.
    arena: RefCell<Arena>,
    clients: RefCell<BTreeMap<u64, Rc<ConnectionState>>>,
    bytes_in: Cell<u64>,
    bytes_out: Cell<u64>,
    /// The pending delayed memcached `flush_all`. A later one replaces it.
    flush: RefCell<Option<AbortHandle>>,
    /// When a failed native connection was last logged.
    refusal_logged: Cell<Option<Instant>>,
}

impl ConnectionContext {
    fn count(&self, counter: Counter) {
        self.counters.borrow_mut().inc(counter);
    }

    /// Answers `count` commands with an error.
    fn refuse(&self, counter: Counter, text: &'static str, count: usize, out: &mut ReplyBuf) {
        self.counters.borrow_mut().add(counter, count as u64);
        for _ in 0..count {
            out.reply(ReplyRef::Error(text.into()));
        }
    }

    /// Like [`Self::refuse`], into a new buffer.
    fn refusals(&self, counter: Counter, text: &'static str, count: usize, wire: Wire) -> ReplyBuf {
        let mut replies = ReplyBuf::new(wire);
        self.refuse(counter, text, count, &mut replies);
        replies
    }

    /// Records the batch latency for each command, since that is the latency the client observed.
    fn record(&self, commands: &[&'static Command], latency: Duration) {
        let mut latencies = self.latencies.borrow_mut();
        for same in commands.chunk_by(|a, b| std::ptr::eq(*a, *b)) {
            latencies.entry(same[0].name).or_default().record(latency, same.len() as u64);
        }
    }

    fn is_stopping(&self) -> bool {
        self.handles.census.stopping.load(Ordering::Relaxed)
    }

    fn now(&self) -> UnixMs {
        self.handles.clock.unix_ms()
    }
}

/// The actor that owns the connections of one arbiter.
pub struct Connections {
    context: Rc<ConnectionContext>,
}

impl Connections {
    /// Creates the actor. It must run on the same arbiter as the given router.
    pub fn new(handles: Handles, router: RouterHandle) -> Self {
        let context = ConnectionContext {
            handles,
            router,
            admission: Rc::new(Admission::new(INFLIGHT_OPS_MAX, INFLIGHT_BYTES_MAX)),
            peer_admission: Rc::new(Admission::new(PEER_INFLIGHT_OPS_MAX, INFLIGHT_BYTES_MAX)),
            query_admission: Rc::new(Admission::new(PEER_INFLIGHT_OPS_MAX, INFLIGHT_BYTES_MAX)),
            budget: Rc::new(Budget::new(CONNECTIONS_BYTES_MAX)),
            counters: RefCell::default(),
            latencies: RefCell::default(),
            slow: RefCell::default(),
            errors: RefCell::default(),
            scripts: RefCell::default(),
            libraries: RefCell::default(),
            arena: RefCell::default(),
            clients: RefCell::default(),
            bytes_in: Cell::new(0),
            bytes_out: Cell::new(0),
            flush: RefCell::new(None),
            refusal_logged: Cell::new(None),
        };
        Self { context: Rc::new(context) }
    }

    /// Adds a connection, with the rights of a member.
    fn register(
        &self,
        stream: &Stream,
        service: Service,
        permit: ConnectionPermit,
    ) -> (Rc<ConnectionState>, Registration) {
        let id = self.context.handles.census.next_id();
        let unix = || {
            self.context.handles.settings.unix.as_ref().map_or_else(String::new, |path| format!("{}:0", path.display()))
        };
        let address = |address: Option<std::net::SocketAddr>| address.map_or_else(unix, |address| address.to_string());

        let mut session = Session::new(
            id,
            address(stream.peer_address()),
            address(stream.local_address()),
            self.context.handles.settings.consistency,
            self.context.now(),
        );
        session.is_replica = service == Service::Replica;
        session.is_read_only = session.is_replica && self.context.handles.live.services.is_replica_read_only;

        let entry = Rc::new(ConnectionState {
            session: RefCell::new(session),
            transaction: RefCell::default(),
            watched_in: Cell::default(),
            subscriber: Subscriber::default(),
            local_reads: local_reads::LocalReads::new(self.context.handles.live.services.read_from),
            order: Cell::new(self.context.handles.live.services.pipeline_order),
            sync_options: Cell::default(),
            tracking: RefCell::default(),
            mailbox: OnceCell::new(),
            wait_state: Cell::new(WaitState::Idle),
            stalled: Cell::new(None),
            is_counted: Cell::new(false),
            backlog: Rc::new(Backlog::new(self.context.handles.services().replies.clone())),
            part_size: RefCell::new(BatchSize::FIRST),
            waker: OnceCell::new(),
            is_woken: Cell::new(false),
            permit,
            freeze: FreezeGuard::new(&self.context.handles.clock, Probe::of(stream)),
            from: stream.peer_address().map(|address| address.ip()),
            is_member: Cell::new(true),
            service,
            is_dismissed: Cell::new(false),
            is_changing_users: Cell::new(false),
            task: RefCell::new(None),
        });

        self.context.clients.borrow_mut().insert(id, entry.clone());
        (entry, Registration { context: self.context.clone(), id })
    }
}

/// Closes connections that have exceeded a login, idle, read or write timeout.
fn enforce_timeouts(context: &ConnectionContext) {
    let now = context.handles.clock.monotonic();
    let under_pressure = context.budget.is_used_up();
    let idle_max = context.handles.live.client_timeout_ms();

    for entry in context.clients.borrow().values() {
        let under_pressure = under_pressure && entry.is_counted.get();
        let stall_max = if under_pressure { CLIENT_STALL_PRESSED } else { CLIENT_STALL_TIMEOUT };
        let idle_ms = context.now().saturating_sub(entry.session.borrow().last_active());
        let wait_state = entry.stalled.get().filter(|since| now - *since > CLIENT_STALL_TIMEOUT);
        let is_late = entry.session.borrow().auth_expired(context.now(), LOGIN_MAX);

        let late = match wait_state.map_or_else(|| entry.wait_state.get(), |since| WaitState::Stalled { since }) {
            _ if is_late => Some(Counter::LoginsLate),
            WaitState::Processing => None,
            WaitState::Idle => {
                // Peers have no idle timeout. Neither do subscribers, as in Redis.
                let is_exempt =
                    entry.is_peer() || entry.session.borrow().is_subscribed() || entry.session.borrow().is_monitor;
                let idle = idle_max.is_some_and(|max| idle_ms > max) && !is_exempt;
                idle.then_some(Counter::ConnectionsIdle)
            }
            WaitState::Request { since, bytes } => {
                let allowed = CLIENT_REQUEST_TIMEOUT + Duration::from_secs((bytes / CLIENT_BYTES_PER_SEC_MIN) as u64);
                (now - since > allowed).then_some(Counter::ConnectionsSlow)
            }
            WaitState::Stalled { since } => (now - since > stall_max).then_some(Counter::ConnectionsSlow),
        };

        if let Some(reason) = late {
            context.count(reason);
            if let Some(task) = &*entry.task.borrow() {
                task.abort();
            }
        }
    }
}

/// Closes stalled connections that exceed the reply budget, and resumes those that have room again.
fn enforce_reply_budget(context: &ConnectionContext) {
    if context.handles.services().replies.is_unused() {
        return;
    }
    for entry in context.clients.borrow().values().filter(|entry| entry.backlog.is_counted()) {
        let is_stalled = matches!(entry.wait_state.get(), WaitState::Stalled { .. }) || entry.stalled.get().is_some();
        if is_stalled && entry.backlog.tick_stalled() {
            context.count(Counter::ConnectionsOutput);
            if let Some(task) = &*entry.task.borrow() {
                task.abort();
            }
        } else if entry.backlog.has_room() {
            entry.wake();
        }
    }
}

/// Detects the protocol and serves the connection until it closes.
async fn serve(context: Rc<ConnectionContext>, entry: Rc<ConnectionState>, mut stream: Stream) {
    let mut buf = BytesMut::with_capacity(READ_BYTES_FIRST);
    // The first byte identifies the protocol. Peers send it immediately, so a silent connection counts as a client.
    let first = match tokio::time::timeout(FIRST_BYTE_MAX, stream.read_buf(&mut buf)).await {
        Ok(read) => read,
        Err(_) if entry.permit.set_role(Role::Client) => stream.read_buf(&mut buf).await,
        Err(_) => return refuse(&context, stream, Service::Main).await,
    };
    match first {
        Ok(0) | Err(_) => {}
        Ok(_) if buf[0] == PREFACE[0] => Box::pin(native::serve(&context, &entry, stream, buf)).await,
        Ok(_) if buf[0] == paths::MARKER => {
            _ = tokio::time::timeout(HELLO_MAX, pass_to_paths(&context, stream, buf)).await
        }
        Ok(_) if entry.permit.set_role(Role::Client) => _ = redis::serve(&context, &entry, stream, buf).await,
        Ok(_) => refuse(&context, stream, Service::Main).await,
    }
}

/// Reads the token of a control connection or a leg, and hands the connection to the paths actor.
async fn pass_to_paths(context: &ConnectionContext, mut stream: Stream, mut buf: BytesMut) -> Option<()> {
    while buf.len() <= size_of::<paths::Token>() {
        stream.read_buf(&mut buf).await.ok().filter(|read| *read > 0)?;
    }
    let arrived = Arrived(buf[1..].try_into().ok()?, stream.hand_over().ok()?);
    context.handles.services().paths.get()?.try_send(arrived).ok()
}

/// Replies that the connection limit has been reached.
async fn refuse(context: &ConnectionContext, mut stream: Stream, service: Service) {
    context.count(Counter::ConnectionsRefused);
    let refusal = stream.write_all(match service {
        Service::Main | Service::Sentinel | Service::Replica | Service::Backup => {
            b"-ERR max number of clients reached\r\n".as_slice()
        }
        Service::Memcached => b"ERROR Too many open connections\r\n",
    });
    let _ = tokio::time::timeout(TIMEOUT_CHECK_INTERVAL, refusal).await;
}

/// Unregisters the connection when its task finishes or is aborted.
struct Registration {
    context: Rc<ConnectionContext>,
    id: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let entry = self.context.clients.borrow_mut().remove(&self.id);
        if let Some(entry) = entry {
            pubsub::end(&self.context, &entry);
            tracking::stop(&self.context, &entry);
            monitor::stop(&self.context, &entry);
        }
    }
}

impl Actor for Connections {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(super::MAILBOX);
        redis::script_node::install(&self.context.handles);
        ctx.run_interval(TIMEOUT_CHECK_INTERVAL, |actor, _| enforce_timeouts(&actor.context));
        ctx.run_interval(waiters::RENEW_EVERY, |Self { context }, ctx| {
            if context.handles.connection_actors().first() == Some(&ctx.address()) {
                waiters::renew(&context.handles);
            }
        });
        let mut rates = RateSampler::default();
        let mut replaced = Duration::ZERO;
        ctx.run_interval(Backlog::TICK, move |actor, _| {
            enforce_reply_budget(&actor.context);
            flow::freeze::close_replaced(&actor.context, &mut replaced);
            statistics::sample_rates(&actor.context, &mut rates);
        });
    }
}

handlers!(
    fn handle(self: &mut Connections, Visit(run): Visit<Connections>) -> MessageResult<Visit<Connections>> {
        MessageResult(run(self))
    }

    fn handle(self: &mut Connections, Accepted(stream, port): Accepted, ctx: &mut Context<Self>) {
        self.handle(Serve(stream, if port == Port::Main { Service::Main } else { Service::Memcached }), ctx);
    }

    fn handle(self: &mut Connections, Serve(stream, service): Serve) {
        let Ok(stream) = stream.take_over() else { return };
        let Some(permit) = ConnectionPermit::acquire(self.context.handles.census.clone()) else {
            let context = self.context.clone();
            spawn(async move { refuse(&context, stream, service).await });
            return;
        };

        self.context.count(Counter::ConnectionsAccepted);
        let (entry, registration) = self.register(&stream, service, permit);
        login::require_authentication(&self.context, &entry, service);

        let context = self.context.clone();
        let served = entry.clone();
        let task = spawn(async move {
            // Control connections start TLS after their token, and legs carry it from end to end.
            let marker = (service == Service::Main).then_some(paths::MARKER);
            let Some(stream) = login::accept_tls(&context, &served, stream, marker).await else { return };
            match service {
                Service::Main | Service::Replica | Service::Backup => serve(context, served, stream).await,
                _ if !served.permit.set_role(Role::Client) => refuse(&context, stream, service).await,
                Service::Memcached => _ = memcached::serve(&context, &served, stream).await,
                Service::Sentinel => _ = redis::serve(&context, &served, stream, BytesMut::new()).await,
            }
            drop(registration);
        });
        entry.task.replace(Some(task.abort_handle()));
    }

    fn handle(self: &mut Connections, ListClients(kind): ListClients) -> MessageResult<ListClients> {
        let now = self.context.now();
        let clients = self.context.clients.borrow();
        let is_match = |entry: &ConnectionState| kind.is_none_or(|kind| kind == entry.session.borrow().kind());
        let lines = clients.iter().filter(|(_, entry)| !entry.is_peer() && is_match(entry));
        MessageResult(lines.map(|(id, entry)| (*id, entry.session.borrow().line(now))).collect())
    }

    fn handle(self: &mut Connections, kill: KillClients, ctx: &mut Context<Self>) -> u64 {
        self.handle(KillClientsUntil(kill, UnixMs::MAX), ctx)
    }

    fn handle(self: &mut Connections, kill: KillClientsUntil) -> u64 {
        let KillClientsUntil(KillClients(filter, except_id), until) = kill;
        let clients = self.context.clients.borrow();
        let is_match = |entry: &Rc<ConnectionState>| {
            let session = entry.session.borrow();
            !entry.is_peer() && session.id() != except_id && session.fits(&filter) && session.created <= until
        };
        let mut killed = 0;
        for entry in clients.values().filter(|entry| is_match(entry)) {
            if let Some(task) = entry.task.borrow().as_ref() {
                task.abort();
                killed += 1;
            }
        }
        self.context.counters.borrow_mut().add(Counter::ConnectionsKilled, killed);
        killed
    }

    fn handle(self: &mut Connections, _: AskStats) -> MessageResult<AskStats> {
        let context = &self.context;
        MessageResult(ConnectionStats {
            counters: context.counters.borrow().clone(),
            latencies: context.latencies.borrow().clone(),
            clients: context.clients.borrow().values().filter(|entry| !entry.is_peer()).count(),
            inflight_ops: context.admission.ops() + context.peer_admission.ops(),
            bytes_in: context.bytes_in.get(),
            bytes_out: context.bytes_out.get(),
        })
    }
);

/// Starts the connections actor on the receiving router's arbiter.
#[derive(Message)]
#[rtype(result = "Addr<Connections>")]
pub struct Open(pub Handles);

handlers!(
    fn handle(self: &mut Router, Open(handles): Open, ctx: &mut Context<Self>) -> Addr<Connections> {
        let router = RouterHandle::new(self, ctx, &handles.live, handles.settings.value_bytes_max);
        Connections::new(handles, router).start()
    }
);

impl Handles {
    /// Calls `run` on each arbiter that serves connections, and returns the results that arrive in time.
    async fn visit_connections<T: Send + 'static>(
        &self,
        run: impl FnOnce(&mut Connections) -> T + Clone + Send + 'static,
    ) -> Vec<T> {
        ask(self.connection_actors(), || Visit::new(run.clone())).await.into_iter().map(downcast).collect()
    }

    /// Returns the ID and `CLIENT LIST` line of each client, optionally of one kind, sorted by ID. Skips arbiters that
    /// time out.
    pub async fn clients(&self, kind: Option<ClientKind>) -> Vec<(u64, String)> {
        let mut lines: Vec<_> =
            ask(self.connection_actors(), || ListClients(kind)).await.into_iter().flatten().collect();
        lines.sort_by_key(|(id, _)| *id);
        lines
    }

    /// Disconnects the matching clients, except the one with ID `except_id`. Returns their number.
    pub async fn kill_clients(&self, filter: &KillFilter, except_id: u64) -> u64 {
        ask(self.connection_actors(), || KillClients(filter.clone(), except_id)).await.into_iter().sum()
    }
}

/// The error line that answers a native request.
struct Failed(&'static str);

impl<E: Into<Gone>> From<E> for Failed {
    fn from(_: E) -> Self {
        Self(crate::base::reply::STOPPING)
    }
}

/// The result of [`parse`](crate::commands::parse).
pub(super) type Incoming = Result<(&'static Command, Parsed), ParseError>;

#[doc(hidden)]
pub use super::deprecated::connection::*;

#[cfg(test)]
mod tests {
    #[test]
    fn task_of_a_connection_is_small() {
        fn future_bytes<A, B, C, F: Future>(_: fn(A, B, C) -> F) -> usize {
            size_of::<F>()
        }
        let bytes = future_bytes(super::serve);
        assert!(bytes <= 9 << 10, "every connection holds {bytes} bytes: box the futures of rare commands");
    }
}
