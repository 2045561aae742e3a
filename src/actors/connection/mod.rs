//! Incoming connections. Each data arbiter has an actor that tracks its connections, and one task per connection. The
//! task decodes the commands from each read, sends them to the router as a batch and writes the replies.
//!
//! `Admission` bounds requests in flight. `connections_max` bounds clients across the node; peers have a separate pool.
//! The limits for each phase of a connection are in `base::limits`.

mod answers;
mod compare;
mod direct;
mod drain;
mod execute;
mod fit;
pub mod handles;
mod login;
mod memcached;
mod multi_get;
mod native;
mod observe;
mod outside;
mod pause;
mod peer;
mod pubsub;
mod reply_budget;
mod resp;
mod seat;
pub mod subscriptions;
pub mod topology;
mod transaction;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::Duration;

use actix::prelude::*;
use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::actors::router::{Front, Router};
use crate::actors::runtime::admission::{Admission, Budget};
use crate::actors::runtime::latency::Latencies;
use crate::actors::runtime::query::ask;
use crate::base::counters::{Counter, Counters};
use crate::base::hlc::UnixMs;
use crate::base::limits::{
    CLIENT_BYTES_PER_SEC_MIN, CLIENT_REQUEST_TIMEOUT, CLIENT_STALL_PRESSED, CLIENT_STALL_TIMEOUT,
    CONNECTIONS_BYTES_MAX, FIRST_BYTE_MAX, INFLIGHT_BYTES_MAX, INFLIGHT_OPS_MAX, LOGIN_MAX, PEER_INFLIGHT_OPS_MAX,
};
use crate::net::{Handover, Stream};
use crate::protocol::native::PREFACE;
use crate::protocol::resp::control::{ClientKind, KillFilter};
use crate::protocol::resp::session::Session;
use crate::protocol::resp::slowlog::SlowLog;
use crate::protocol::resp::transaction::Transaction;

use self::handles::Handles;

pub(super) use drain::drain;
pub use outside::{Note, Outside, Wanted};
pub use pause::hold_until_met;
use pubsub::Listening;
pub(crate) use reply_budget::Backlog;
use reply_budget::BatchSize;
pub use seat::Census;
use seat::{Role, Seat};

/// Interval between checks for slow or idle clients.
const LOOK_EVERY: Duration = Duration::from_secs(1);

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

/// Requests client IDs and their `CLIENT LIST` lines, optionally for one kind of client.
#[derive(Message)]
#[rtype(result = "Vec<(u64, String)>")]
pub struct ListClients(pub Option<ClientKind>);

/// Closes matching clients, except the one with the given ID. Returns the number closed.
#[derive(Message)]
#[rtype(result = "u64")]
pub struct KillClients(pub KillFilter, pub u64);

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
enum Waits {
    /// Waiting for the next request.
    Idle,
    /// Waiting for the rest of a request.
    Request { since: Instant, bytes: usize },
    /// Waiting for the client to read its replies.
    Stalled { since: Instant },
    /// This node is processing a request.
    Us,
}

/// The state of one connection.
struct Entry {
    session: RefCell<Session>,
    transaction: RefCell<Transaction>,
    listening: Listening,
    waits: Cell<Waits>,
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
    seat: Seat,
    /// The remote address, or `None` for the Unix socket.
    from: Option<IpAddr>,
    /// Whether member-only requests are allowed. Always true if authentication is disabled.
    is_member: Cell<bool>,
    task: RefCell<Option<AbortHandle>>,
}

impl Entry {
    fn is_peer(&self) -> bool {
        self.seat.role() == Role::Peer
    }

    /// Returns true if the client speaks RESP or memcached.
    fn is_stock_client(&self) -> bool {
        self.waker.get().is_some()
    }

    /// Makes a RESP or memcached connection that waits for its socket check the state of the node again.
    fn wake(&self) {
        self.is_woken.set(true);
        self.waker.get().into_iter().for_each(Waker::wake_by_ref);
    }
}

/// State shared by all connections of one arbiter.
struct Door {
    handles: Handles,
    front: Front,
    admission: Rc<Admission>,
    peer_admission: Rc<Admission>,
    question_admission: Rc<Admission>,
    budget: Rc<Budget>,
    counters: RefCell<Counters>,
    latencies: RefCell<Latencies>,
    slow: RefCell<SlowLog>,
    clients: RefCell<BTreeMap<u64, Rc<Entry>>>,
    bytes_in: Cell<u64>,
    bytes_out: Cell<u64>,
    /// The pending delayed memcached `flush_all`. A later one replaces it.
    flush: RefCell<Option<AbortHandle>>,
    /// When a failed native connection was last logged.
    refusal_logged: Cell<Option<Instant>>,
}

impl Door {
    fn count(&self, counter: Counter) {
        self.counters.borrow_mut().inc(counter);
    }

    fn is_stopping(&self) -> bool {
        self.handles.census.stopping.load(Ordering::Relaxed)
    }

    fn now(&self) -> UnixMs {
        self.handles.clock.unix_ms()
    }
}

/// The actor that owns the connections of one data arbiter.
pub struct Connections {
    door: Rc<Door>,
}

impl Connections {
    /// Creates the actor. It must run on the same arbiter as the given router.
    pub fn new(handles: Handles, front: Front) -> Self {
        let door = Door {
            handles,
            front,
            admission: Rc::new(Admission::new(INFLIGHT_OPS_MAX, INFLIGHT_BYTES_MAX)),
            peer_admission: Rc::new(Admission::new(PEER_INFLIGHT_OPS_MAX, INFLIGHT_BYTES_MAX)),
            question_admission: Rc::new(Admission::new(PEER_INFLIGHT_OPS_MAX, INFLIGHT_BYTES_MAX)),
            budget: Rc::new(Budget::new(CONNECTIONS_BYTES_MAX)),
            counters: RefCell::default(),
            latencies: RefCell::default(),
            slow: RefCell::default(),
            clients: RefCell::default(),
            bytes_in: Cell::new(0),
            bytes_out: Cell::new(0),
            flush: RefCell::new(None),
            refusal_logged: Cell::new(None),
        };
        Self { door: Rc::new(door) }
    }
}

/// Closes connections that have exceeded a login, idle, read or write timeout.
fn look(door: &Door) {
    let now = door.handles.clock.monotonic();
    let pressed = door.budget.is_used_up();
    let idle_max = door.handles.live.client_timeout_ms();
    for entry in door.clients.borrow().values() {
        let pressed = pressed && entry.is_counted.get();
        let stall_max = if pressed { CLIENT_STALL_PRESSED } else { CLIENT_STALL_TIMEOUT };
        let idle_ms = door.now().saturating_sub(entry.session.borrow().last_active());
        let waits = entry.stalled.get().filter(|since| now - *since > CLIENT_STALL_TIMEOUT);
        let is_late = entry.session.borrow().outstays(door.now(), LOGIN_MAX);
        let late = match waits.map_or_else(|| entry.waits.get(), |since| Waits::Stalled { since }) {
            _ if is_late => Some(Counter::LoginsLate),
            Waits::Us => None,
            Waits::Idle => {
                // Peers have no idle timeout. Neither do subscribers, as in Redis.
                let may_be = entry.is_peer() || entry.session.borrow().listens();
                let idle = idle_max.is_some_and(|max| idle_ms > max) && !may_be;
                idle.then_some(Counter::ConnectionsIdle)
            }
            Waits::Request { since, bytes } => {
                let allowed = CLIENT_REQUEST_TIMEOUT + Duration::from_secs((bytes / CLIENT_BYTES_PER_SEC_MIN) as u64);
                (now - since > allowed).then_some(Counter::ConnectionsSlow)
            }
            Waits::Stalled { since } => (now - since > stall_max).then_some(Counter::ConnectionsSlow),
        };
        if let Some(reason) = late {
            door.count(reason);
            if let Some(task) = entry.task.borrow().as_ref() {
                task.abort();
            }
        }
    }
}

/// Closes stalled connections that exceed the reply budget, and resumes those that have room again.
fn enforce_reply_budget(door: &Door) {
    if door.handles.census.replies.is_unused() {
        return;
    }
    for entry in door.clients.borrow().values().filter(|entry| entry.backlog.is_counted()) {
        let is_stalled = matches!(entry.waits.get(), Waits::Stalled { .. }) || entry.stalled.get().is_some();
        if is_stalled && entry.backlog.tick_stalled() {
            door.count(Counter::ConnectionsOutput);
            entry.task.borrow().iter().for_each(AbortHandle::abort);
        } else if entry.backlog.has_room() {
            entry.wake();
        }
    }
}

/// Detects the protocol and serves the connection until it closes.
async fn serve(door: Rc<Door>, entry: Rc<Entry>, mut stream: Stream) {
    let mut buf = BytesMut::with_capacity(READ_BYTES_FIRST);
    // The first byte identifies the protocol. Peers send it immediately, so a silent connection counts as a client.
    let first = match tokio::time::timeout(FIRST_BYTE_MAX, stream.read_buf(&mut buf)).await {
        Ok(read) => read,
        Err(_) if entry.seat.settle(Role::Client) => stream.read_buf(&mut buf).await,
        Err(_) => return refuse(&door, stream, Port::Main).await,
    };
    match first {
        Ok(0) | Err(_) => {}
        Ok(_) if buf[0] == PREFACE[0] => native::serve(&door, &entry, stream, buf).await,
        Ok(_) if entry.seat.settle(Role::Client) => resp::serve(&door, &entry, stream, buf).await,
        Ok(_) => refuse(&door, stream, Port::Main).await,
    }
}

/// Replies that the connection limit has been reached.
async fn refuse(door: &Door, mut stream: Stream, port: Port) {
    door.count(Counter::ConnectionsRefused);
    let refusal = stream.write_all(match port {
        Port::Main => b"-ERR max number of clients reached\r\n".as_slice(),
        Port::Memcached => b"ERROR Too many open connections\r\n",
    });
    let _ = tokio::time::timeout(LOOK_EVERY, refusal).await;
}

/// Unregisters the connection when its task finishes or is aborted.
struct Listed {
    door: Rc<Door>,
    id: u64,
}

impl Drop for Listed {
    fn drop(&mut self) {
        let entry = self.door.clients.borrow_mut().remove(&self.id);
        entry.iter().for_each(|entry| pubsub::end(&self.door, entry));
    }
}

impl Actor for Connections {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(super::MAILBOX);
        ctx.run_interval(LOOK_EVERY, |actor, _| look(&actor.door));
        ctx.run_interval(Backlog::TICK, |actor, _| enforce_reply_budget(&actor.door));
    }
}

impl Handler<Accepted> for Connections {
    type Result = ();

    fn handle(&mut self, Accepted(stream, port): Accepted, _: &mut Self::Context) {
        let Ok(stream) = stream.take_over() else { return };
        let census = &self.door.handles.census;
        let Some(seat) = Seat::take(census.clone()) else {
            let door = self.door.clone();
            actix::spawn(async move { refuse(&door, stream, port).await });
            return;
        };
        self.door.count(Counter::ConnectionsAccepted);
        let id = census.next_id();
        let unix = || {
            self.door.handles.settings.unix.as_ref().map_or_else(String::new, |path| format!("{}:0", path.display()))
        };
        let address = |address: Option<std::net::SocketAddr>| address.map_or_else(unix, |address| address.to_string());
        let session = Session::new(
            id,
            address(stream.peer_address()),
            address(stream.local_address()),
            self.door.handles.settings.consistency,
            self.door.now(),
        );
        let entry = Rc::new(Entry {
            session: RefCell::new(session),
            transaction: RefCell::default(),
            listening: Listening::default(),
            waits: Cell::new(Waits::Idle),
            stalled: Cell::new(None),
            is_counted: Cell::new(false),
            backlog: Rc::new(Backlog::new(census.replies.clone())),
            part_size: RefCell::new(BatchSize::FIRST),
            waker: OnceCell::new(),
            is_woken: Cell::new(false),
            seat,
            from: stream.peer_address().map(|address| address.ip()),
            is_member: Cell::new(true),
            task: RefCell::new(None),
        });
        login::meet(&self.door, &entry);
        self.door.clients.borrow_mut().insert(id, entry.clone());
        let listed = Listed { door: self.door.clone(), id };
        let (door, served) = (self.door.clone(), entry.clone());
        let task = tokio::task::spawn_local(async move {
            let Some(stream) = login::secure(&door, &served, stream).await else { return drop(listed) };
            match port {
                Port::Main => serve(door, served, stream).await,
                Port::Memcached if served.seat.settle(Role::Client) => memcached::serve(&door, &served, stream).await,
                Port::Memcached => refuse(&door, stream, port).await,
            }
            drop(listed);
        });
        entry.task.replace(Some(task.abort_handle()));
    }
}

impl Handler<ListClients> for Connections {
    type Result = MessageResult<ListClients>;

    fn handle(&mut self, ListClients(kind): ListClients, _: &mut Self::Context) -> Self::Result {
        let now = self.door.now();
        let clients = self.door.clients.borrow();
        let is_meant = |entry: &Entry| kind.is_none_or(|kind| kind == entry.session.borrow().kind());
        let lines = clients.iter().filter(|(_, entry)| !entry.is_peer() && is_meant(entry));
        MessageResult(lines.map(|(id, entry)| (*id, entry.session.borrow().line(now))).collect())
    }
}

impl Handler<KillClients> for Connections {
    type Result = u64;

    fn handle(&mut self, KillClients(filter, but): KillClients, _: &mut Self::Context) -> u64 {
        let clients = self.door.clients.borrow();
        let meant = |entry: &Rc<Entry>| {
            let session = entry.session.borrow();
            !entry.is_peer() && session.id() != but && session.fits(&filter)
        };
        let mut killed = 0;
        for entry in clients.values().filter(|entry| meant(entry)) {
            if let Some(task) = entry.task.borrow().as_ref() {
                task.abort();
                killed += 1;
            }
        }
        self.door.counters.borrow_mut().add(Counter::ConnectionsKilled, killed);
        killed
    }
}

impl Handler<AskStats> for Connections {
    type Result = MessageResult<AskStats>;

    fn handle(&mut self, _: AskStats, _: &mut Self::Context) -> Self::Result {
        let door = &self.door;
        MessageResult(ConnectionStats {
            counters: door.counters.borrow().clone(),
            latencies: door.latencies.borrow().clone(),
            clients: door.clients.borrow().values().filter(|entry| !entry.is_peer()).count(),
            inflight_ops: door.admission.ops() + door.peer_admission.ops(),
            bytes_in: door.bytes_in.get(),
            bytes_out: door.bytes_out.get(),
        })
    }
}

/// Starts the connections actor on the receiving router's arbiter.
#[derive(Message)]
#[rtype(result = "Addr<Connections>")]
pub struct Open(pub Handles);

impl Handler<Open> for Router {
    type Result = Addr<Connections>;

    fn handle(&mut self, Open(handles): Open, ctx: &mut Self::Context) -> Self::Result {
        Connections::new(handles, Front::new(self, ctx)).start()
    }
}

impl Handles {
    /// Returns the ID and `CLIENT LIST` line of each client, optionally of one kind. Skips arbiters that time out.
    pub async fn clients(&self, kind: Option<ClientKind>) -> Vec<(u64, String)> {
        let connections = self.connections.get().map_or(&[][..], Vec::as_slice);
        ask(connections, || ListClients(kind)).await.into_iter().flatten().collect()
    }

    /// Disconnects the matching clients, except the one with ID `but`. Returns their number.
    pub async fn kill_clients(&self, filter: &KillFilter, but: u64) -> u64 {
        let connections = self.connections.get().map_or(&[][..], Vec::as_slice);
        ask(connections, || KillClients(filter.clone(), but)).await.into_iter().sum()
    }
}
