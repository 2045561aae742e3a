//! State shared by all clones of a client: known nodes, the routing table and its refresh task, and the limits on
//! requests in flight.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use rand::seq::SliceRandom;
use tokio::sync::{AcquireError, Notify, Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::clock;
use super::error::{Applied, Error, ErrorKind};
use super::link::{HANDSHAKE_TIMEOUT, Lost};
use super::node::Node;
use super::options::Options;
use super::retry::{self, RetryDecision};
use super::routes::{Address, Table};
use crate::base::limits::LOGIN_MAX;
use crate::base::mutex::lock;
use crate::base::vec_map::VecMap;
use crate::net::client::ClientError;
use crate::protocol::levels::{HAS_LEVELS, Levels};
use crate::protocol::native::frame::{self, Call};
use crate::protocol::native::{Answer, Ask, Message, decode_payload};

/// Refresh interval of the routing table while the client is in use. Polling is how the client learns that a member has
/// recovered.
const ROUTES_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between refreshes.
const ROUTES_PAUSE: Duration = Duration::from_millis(20);
/// Timeout for fetching the table from one node.
const ROUTES_ANSWER_MAX: Duration = Duration::from_secs(1);
/// Nodes tried per refresh, unless there are more seeds. The first valid table ends the refresh.
const ROUTES_NODES_MAX: usize = 8;
/// How long a new client waits for a seed before it also tries the next one.
const NEXT_SEED_AFTER: Duration = Duration::from_secs(1);
/// How often a new client asks for the table of a seed that has accepted its login.
const SEED_FETCHES_MAX: usize = 3;
/// Bytes per semaphore permit.
const BYTES_PER_PERMIT: usize = 1024;

/// The shared part of a client.
#[derive(Debug)]
pub(super) struct Inner {
    pub(super) options: Options,
    /// `RequestId::router` of this client.
    pub(super) router: u64,
    seeds: Vec<Address>,
    sequence: AtomicU64,
    table: ArcSwap<Table>,
    nodes: Mutex<VecMap<Address, Arc<Node>>>,
    op_permits: Semaphore,
    byte_permits: Semaphore,
    is_used: AtomicBool,
    /// Wakes the refresh task to fetch the table or to exit.
    refresh: Arc<Notify>,
}

/// The in-flight capacity reserved for a call, released on drop.
pub(super) struct CallPermit<'a> {
    _ops: SemaphorePermit<'a>,
    _bytes: SemaphorePermit<'a>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.refresh.notify_one();
    }
}

impl Inner {
    /// Fetches the routing table from a seed and starts the refresh task.
    pub(super) async fn start(options: Options, seeds: Vec<Address>) -> Result<Arc<Self>, Error> {
        let refresh = Arc::new(Notify::new());
        let inner = Arc::new(Self {
            // Zero is reserved for requests without an ID.
            router: rand::random_range(1..=u64::MAX),
            sequence: AtomicU64::new(1),
            table: ArcSwap::default(),
            nodes: Mutex::default(),
            op_permits: Semaphore::new(options.in_flight_max),
            byte_permits: Semaphore::new(options.in_flight_bytes_max / BYTES_PER_PERMIT),
            is_used: AtomicBool::new(false),
            refresh: refresh.clone(),
            options,
            seeds,
        });
        inner.connect().await?;
        tokio::spawn(refresh_routes(Arc::downgrade(&inner), refresh));
        Ok(inner)
    }

    pub(super) fn table(&self) -> Arc<Table> {
        self.table.load_full()
    }

    pub(super) fn next_sequence(&self) -> u64 {
        self.sequence.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the state for `address`, creating it if necessary.
    pub(super) fn node(&self, address: &Address) -> Arc<Node> {
        let mut nodes = lock(&self.nodes);
        nodes.entry(address.clone()).or_insert_with(|| Arc::new(Node::new(address.clone()))).clone()
    }

    pub(super) fn is_avoided(&self, address: &str) -> bool {
        lock(&self.nodes).get(address).is_some_and(|node| node.is_avoided())
    }

    /// Returns true if a connection to any node is open.
    pub(super) fn is_linked(&self) -> bool {
        lock(&self.nodes).values().any(|node| node.is_linked())
    }

    /// Returns all members and seeds, those most likely to respond first. Ties are shuffled to spread clients over the
    /// nodes.
    fn candidates(&self) -> Vec<Arc<Node>> {
        let table = self.table();
        let mut addresses: Vec<&Address> = table.members().iter().chain(&self.seeds).collect();
        addresses.sort_unstable();
        addresses.dedup();
        addresses.shuffle(&mut rand::rng());
        let mut nodes: Vec<Arc<Node>> = addresses.into_iter().map(|address| self.node(address)).collect();
        nodes.sort_by_key(|node| (node.is_avoided(), !node.is_linked()));
        nodes
    }

    /// Returns the node most likely to respond, or `None` if all are avoided.
    pub(super) fn any_node(&self) -> Option<Arc<Node>> {
        self.candidates().into_iter().next().filter(|node| !node.is_avoided())
    }

    /// Schedules a refresh of the routing table.
    pub(super) fn refresh_soon(&self) {
        self.refresh.notify_one();
    }

    /// Fetches the first routing table. A slow seed is not given up when the next is tried, because all may be slow.
    async fn connect(&self) -> Result<(), Error> {
        let mut seeds = self.candidates().into_iter();
        let mut attempts = FuturesUnordered::new();
        loop {
            if let Some(seed) = seeds.next() {
                attempts.push(self.connect_to(seed));
            }
            match tokio::time::timeout(NEXT_SEED_AFTER, attempts.next()).await {
                Ok(Some(true)) => return Ok(()),
                Ok(Some(false)) | Err(_) => {}
                Ok(None) => return Err(self.unreachable(Applied::No)),
            }
        }
    }

    /// Logs in to a seed and fetches its table. Returns false if either fails.
    async fn connect_to(&self, seed: Arc<Node>) -> bool {
        // A first login can take seconds: the node hashes the password, and may throttle the client's address.
        let login_max = self.options.timeout.clamp(HANDSHAKE_TIMEOUT, LOGIN_MAX);
        let began = clock::now();
        if seed.dial(&self.options, login_max).await.is_err() {
            return false;
        }

        // A link takes its handshake for the round trip, so this one would delay a failover. The next login is cached.
        if clock::now() > began + HANDSHAKE_TIMEOUT {
            seed.disconnect();
        }

        for _ in 0..SEED_FETCHES_MAX {
            if self.fetch_table(&seed).await {
                return true;
            }
        }
        false
    }

    /// Updates the routing table. A failure is ignored, because calls report unreachable nodes themselves.
    async fn refresh(&self) {
        for node in self.candidates().into_iter().take(ROUTES_NODES_MAX.max(self.seeds.len())) {
            if self.fetch_table(&node).await {
                return;
            }
        }
    }

    /// Returns true if the node has sent a valid table, or has confirmed the current one.
    async fn fetch_table(&self, node: &Arc<Node>) -> bool {
        let known = self.table().fingerprint;
        let answer = self.ask_routes(node, known).await;
        match answer.as_deref().map(frame::decode) {
            Some(Ok(Message::Answer { answer: Answer::Routes(response), .. })) => {
                let Some(mut table) = Table::from_routes(&response) else { return false };
                let Some(levels) = self.keyspace_levels(node, table.fingerprint).await else { return false };
                table.keyspace_levels = levels;
                self.adopt(table);
                true
            }
            Some(Ok(Message::Answer { answer: Answer::Done, .. })) => known != 0,
            _ => false,
        }
    }

    async fn ask_routes(&self, node: &Arc<Node>, known: u64) -> Option<bytes::Bytes> {
        let call = Call::ask(&Ask::Routes(known));
        let fetch = async {
            let link = node.link(&self.options).await.ok()?;
            link.ask(link.reserve().await.ok()?, &call).await.ok()
        };
        tokio::time::timeout(ROUTES_ANSWER_MAX, fetch).await.ok().flatten()
    }

    async fn keyspace_levels(&self, node: &Arc<Node>, fingerprint: u64) -> Option<Levels> {
        if fingerprint & HAS_LEVELS != HAS_LEVELS {
            return Some(Levels::default());
        }
        match frame::decode(&self.ask_routes(node, HAS_LEVELS).await?).ok()? {
            Message::Answer { answer: Answer::Reply(levels), .. } => decode_payload(levels).ok(),
            // An older release set the bits by chance.
            Message::Answer { answer: Answer::Routes(_), .. } => Some(Levels::default()),
            _ => None,
        }
    }

    /// Installs a table and drops nodes that are neither members nor seeds.
    fn adopt(&self, mut table: Table) {
        // A client with only Unix sockets may be unable to reach any TCP address.
        if self.seeds.iter().all(|seed| crate::net::is_socket_path(seed)) {
            table.forget_members();
        }
        let stays = |address: &Address| table.members().contains(address) || self.seeds.contains(address);
        lock(&self.nodes).retain(|address, _| stays(address));
        self.table.store(Arc::new(table));
    }

    /// Builds an error from the nodes' most recent dial failures.
    pub(super) fn unreachable(&self, applied: Applied) -> Error {
        let nodes: Vec<Arc<Node>> = self.candidates();
        let refusal = |node: &Arc<Node>| match &*node.failure()? {
            ClientError::Unreachable(_) | ClientError::Lost(_) | ClientError::Timeout(_) => None,
            refused => Some(format!("{} {refused}", node.address)),
        };
        if let Some(refusal) = nodes.iter().find_map(refusal) {
            return Error::new(ErrorKind::Refused, applied, refusal);
        }
        let reason = |node: &Arc<Node>| node.failure().map(|failure| format!("{}: {failure}", node.address));
        let reasons: Vec<String> = nodes.iter().filter_map(reason).take(3).collect();
        let reasons = if reasons.is_empty() { "no node answered".to_owned() } else { reasons.join("; ") };
        let response = if applied == Applied::No { "" } else { ", applied: unknown" };
        Error::new(ErrorKind::Unreachable, applied, format!("{reasons}{response}"))
    }

    /// Waits for in-flight capacity for a call.
    pub(super) async fn reserve(&self, ops: usize, bytes: usize, deadline: Instant) -> Result<CallPermit<'_>, Error> {
        self.is_used.store(true, Ordering::Relaxed);
        let permits = |wanted: usize, all: usize| u32::try_from(wanted.min(all)).expect("the options bound it");
        let reserve = async {
            let ops = self.op_permits.acquire_many(permits(ops, self.options.in_flight_max)).await?;
            let all = self.options.in_flight_bytes_max / BYTES_PER_PERMIT;
            let bytes = self.byte_permits.acquire_many(permits(bytes.div_ceil(BYTES_PER_PERMIT), all)).await?;
            Ok(CallPermit { _ops: ops, _bytes: bytes })
        };
        match tokio::time::timeout_at(deadline, reserve).await {
            Ok(Ok(reserve)) => Ok(reserve),
            Ok(Err(AcquireError { .. })) => Err(closed()),
            Err(_) => Err(Error::not_applied(ErrorKind::Timeout, "too many requests in flight, applied: no")),
        }
    }

    /// Stops accepting calls and waits for those in flight.
    pub(super) async fn close(&self) {
        let all = u32::try_from(self.options.in_flight_max).expect("the options bound it");
        // The semaphore is fair, so later calls get no permit. Calls that hold one end within `TIMEOUT_MAX`.
        let _all = self.op_permits.acquire_many(all).await;
        self.op_permits.close();
        lock(&self.nodes).clear();
        self.refresh.notify_one();
    }

    /// Tries nodes in turn until one responds, or just `only` if it is given. `is_retryable` allows a retry after a
    /// connection failure.
    pub(super) async fn ask<T>(
        &self,
        ask: &Ask<'_>,
        only: Option<&Address>,
        is_retryable: bool,
        deadline: Instant,
        read: impl Fn(Answer<'_>) -> Option<Result<T, Error>>,
    ) -> Result<T, Error> {
        let call = Call::ask(ask);
        let mut busy = 0;
        let mut last = None;
        for attempt in 0..retry::ATTEMPTS_MAX {
            let node = only.map(|only| self.node(only)).or_else(|| self.any_node());
            let answer = match &node {
                Some(node) => self.ask_node(node, &call, deadline).await,
                None => Err(Lost::Unsent),
            };

            match answer {
                Ok(payload) => {
                    let error = match frame::decode(&payload) {
                        Ok(Message::Answer { answer: Answer::Failed(line), .. }) => Error::from_line(line.as_bytes()),
                        Ok(Message::Answer { answer, .. }) => match read(answer) {
                            Some(Ok(response)) => return Ok(response),
                            Some(Err(error)) => error,
                            None => return Err(Error::unexpected("wrong response type")),
                        },
                        _ => return Err(Error::unexpected("wrong response type")),
                    };
                    match (retry::classify(&error, busy), &node) {
                        (RetryDecision::Final, _) => return Err(error),
                        (RetryDecision::Elsewhere, Some(node)) => node.avoid(),
                        _ => {}
                    }
                    busy += u32::from(error.kind() == ErrorKind::Busy);
                    last = Some(error);
                }
                Err(Lost::Broken { .. }) if !is_retryable => {
                    let line = "the connection broke before the answer, applied: unknown";
                    return Err(Error::new(ErrorKind::Unreachable, Applied::Unknown, line));
                }
                Err(_) => {}
            }

            let next = clock::now() + retry::pause(attempt, only.is_none(), rand::random());
            if next >= deadline {
                break;
            }
            tokio::time::sleep_until(next).await;
        }

        Err(last.unwrap_or_else(|| match self.is_linked() {
            true => Error::new(ErrorKind::Timeout, Applied::No, "no answer in time, applied: no"),
            false => self.unreachable(Applied::No),
        }))
    }

    async fn ask_node(&self, node: &Node, call: &Call, deadline: Instant) -> Result<Bytes, Lost> {
        let linked = async {
            let link = node.link(&self.options).await.ok()?;
            Some((link.reserve().await.ok()?, link))
        };
        let Ok(Some((reserve, link))) = tokio::time::timeout_at(deadline, linked).await else {
            node.avoid();
            return Err(Lost::Unsent);
        };
        let answer = tokio::time::timeout_at(deadline, link.ask(reserve, call)).await;
        answer.unwrap_or(Err(Lost::Broken { begins_until: deadline })).inspect_err(|_| node.avoid())
    }
}

fn closed() -> Error {
    Error::not_applied(ErrorKind::Closed, "the client was closed, applied: no")
}

/// Refreshes the routing table while the client is in use. Exits when the client is closed or dropped.
async fn refresh_routes(client: Weak<Inner>, refresh: Arc<Notify>) {
    loop {
        let wanted = tokio::time::timeout(ROUTES_REFRESH_INTERVAL, refresh.notified()).await.is_ok();
        let Some(inner) = client.upgrade() else { return };
        if inner.op_permits.is_closed() {
            return;
        }
        if inner.is_used.swap(false, Ordering::Relaxed) || wanted {
            inner.refresh().await;
        }
        drop(inner);
        tokio::time::sleep(ROUTES_PAUSE).await;
    }
}
