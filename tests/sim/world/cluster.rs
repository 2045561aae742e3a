//! Simulated hosts. Each runs a complete node, across restarts, and lets the checkers inspect its data.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::task::LocalSet;
use trellis::actors::connection::handles::Handles;
use trellis::actors::node::{self, Node, World};
use trellis::actors::replication;
use trellis::actors::runtime::clock::Clock;
use trellis::actors::store::{AskStats, PeekWhole};
use trellis::base::counters::Counters;
use trellis::base::database;
use trellis::base::entry::{Body, Entry};
use trellis::base::eviction::Eviction;
use trellis::base::slot::Partition;
use trellis::cluster::view::{Liveness, PeerIx, View};
use trellis::config::{Advertise, Config, Fsync, Replication, Services, StrongReads};
use trellis::net::Net;

use super::rng::SimRng;
use super::scenario::Plan;

/// Initial cluster size.
pub(crate) const NODES: usize = 5;
pub(crate) const PORT: u16 = 5_000;
pub(super) const REPLICA_PORT: u16 = 5_001;
/// The bound that read leases assume.
const DRIFT_PERCENT_MAX: u64 = 25;
/// Unix time at the start of every run.
pub(super) const EPOCH_MS: u64 = 1_700_000_000_000;
/// How far a host's clock is ahead at most, unless a fault changes it.
pub(super) const INITIAL_SKEW_MS_MAX: u64 = 100;
/// How often a host polls for admin and inspection requests.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Precedes the name of a key of database 1 in its label.
pub(super) const SECOND_DATABASE: &str = "1/";
/// An inspection reports the length and hash of a longer value.
const INSPECTED_BYTES_MAX: usize = 64;

/// The result of inspecting a node.
#[derive(Clone, Debug)]
pub(crate) struct Inspection {
    /// Entries for the requested keys, in order.
    pub(crate) entries: Vec<Option<Entry>>,
    /// Total number of entries, including tombstones.
    pub(crate) count: usize,
    /// Number of pending hints.
    pub(crate) hints: usize,
    pub(crate) hints_bytes: usize,
    /// The stores' counters.
    pub(crate) counters: Counters,
}

/// The state of a `safe_to_stop` query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopQuery {
    Pending,
    Answered(bool),
}

/// A simulated machine and the settings of its node.
pub(crate) struct Host {
    /// Host name on the simulated network.
    pub(crate) name: String,
    pub(crate) seeds: RefCell<Vec<String>>,
    /// Node ID for the next start.
    pub(crate) id: RefCell<String>,
    pub(crate) up: Cell<bool>,
    /// Number of starts so far.
    pub(crate) starts: Cell<u64>,
    /// By how much the system clock is ahead, for the next start.
    pub(crate) skew_ms: Cell<i64>,
    /// Ring weight for the next start.
    pub(crate) weight: Cell<u16>,
    /// Replication factor for the next start. `copies_wanted` is that of the running node.
    pub(crate) copies: Cell<Replication>,
    pub(crate) copies_wanted: Cell<Replication>,
    /// The current `safe_to_stop` query, if any.
    pub(crate) may_stop: Cell<Option<StopQuery>>,
    /// A pending request for `/v1/status`, and its answer.
    pub(crate) wants_status: Cell<bool>,
    pub(crate) status: Cell<Option<serde_json::Value>>,
    /// Pending requests to forget members.
    pub(crate) forgets: RefCell<Vec<String>>,
    /// Pending request to change the weight.
    pub(crate) reweighs: Cell<Option<u16>>,
    /// Pending request to leave.
    pub(crate) leaves: Cell<bool>,
    /// Pending request to stop gracefully and start again.
    pub(crate) restarts: Cell<bool>,
    /// The node has just stopped for a restart.
    pub(crate) stopped: Cell<bool>,
    /// Pending request to cancel leaving.
    pub(crate) stays: Cell<bool>,
    /// The node has just left and stopped. Cleared when the host is shut down.
    pub(crate) left: Cell<bool>,
    /// The node has left and has not been restarted.
    pub(crate) is_gone: Cell<bool>,
    /// The node may refuse to start, which otherwise fails the run.
    pub(crate) may_be_refused: Cell<bool>,
    pub(crate) was_refused: Cell<bool>,
    /// A member down for this long is forgotten.
    pub(crate) forget_after: Option<Duration>,
    /// Number of data arbiters.
    pub(crate) threads: usize,
    pub(crate) outbox_bytes_max: usize,
    pub(crate) hints_bytes_max: u64,
    /// See [`Plan::rounds`].
    pub(crate) rounds: bool,
    memory: Option<(u64, Eviction)>,
    volatile: Option<&'static str>,
    has_disk: bool,
    fsync: Fsync,
    forms_strong_cluster: bool,
    has_fast_reads: bool,
    is_outbound_only: bool,
    max_round_trip: Option<Duration>,
    seed: u64,
    frozen: Cell<bool>,
    suspended_at: Cell<Option<Duration>>,
    thaw: Cell<Option<Waker>>,
    handles: RefCell<Option<Handles>>,
    wanted: RefCell<Option<Vec<String>>>,
    inspection: RefCell<Option<Inspection>>,
}

impl Host {
    pub(crate) fn new(n: usize, seed: u64, plan: &Plan, rng: &mut SimRng) -> Self {
        Self {
            name: format!("node-{n}"),
            seeds: RefCell::default(),
            id: RefCell::new(format!("n{n}")),
            up: Cell::new(false),
            starts: Cell::new(0),
            skew_ms: Cell::new(rng.range(0..INITIAL_SKEW_MS_MAX) as i64 + plan.clock_error_ms),
            weight: Cell::new(plan.weight(n)),
            copies: Cell::new(plan.copies),
            copies_wanted: Cell::new(plan.copies),
            may_stop: Cell::new(None),
            wants_status: Cell::default(),
            status: Cell::default(),
            forgets: RefCell::default(),
            reweighs: Cell::new(None),
            leaves: Cell::new(false),
            stays: Cell::new(false),
            restarts: Cell::new(false),
            stopped: Cell::new(false),
            left: Cell::new(false),
            is_gone: Cell::new(false),
            may_be_refused: Cell::new(false),
            was_refused: Cell::new(false),
            forget_after: plan.forget_after,
            threads: rng.range(1..plan.threads_max + 1) as usize,
            outbox_bytes_max: plan.outbox_bytes_max,
            hints_bytes_max: plan.hints_bytes_max,
            rounds: plan.periodic_repair,
            memory: plan.memory,
            volatile: plan.volatile,
            has_disk: plan.is_strong || plan.has_objects || plan.has_pauses || plan.disk_faults.is_some(),
            fsync: plan.fsync,
            forms_strong_cluster: plan.strong_mode == Some(super::strong::Origin::Formed),
            has_fast_reads: plan.has_fast_reads,
            is_outbound_only: plan.outbound_only.contains(&n),
            max_round_trip: plan.distance.map(|(_, bound)| bound),
            seed,
            frozen: Cell::new(false),
            suspended_at: Cell::default(),
            thaw: Cell::default(),
            handles: RefCell::default(),
            wanted: RefCell::default(),
            inspection: RefCell::default(),
        }
    }

    /// Runs the node; called at every start. A frozen node behaves as after SIGSTOP: its tasks are not polled, but time
    /// advances, timers expire and socket buffers fill.
    pub(crate) async fn live(self: Rc<Self>) -> turmoil::Result {
        let tasks = LocalSet::new();
        let mut node_task = pin!(tasks.run_until(self.clone().run()));
        poll_fn(|cx| {
            if self.frozen.get() {
                self.thaw.set(Some(cx.waker().clone()));
                return Poll::Pending;
            }
            node_task.as_mut().poll(cx)
        })
        .await
    }

    /// Pauses the node.
    pub(crate) fn freeze(&self) {
        self.frozen.set(true);
    }

    /// Pauses the node and its clock, like a suspended virtual machine.
    pub(crate) fn suspend(&self, now: Duration) {
        self.freeze();
        self.suspended_at.set(Some(now));
    }

    /// Resumes the node.
    pub(crate) fn thaw(&self, now: Duration) {
        if let (Some(since), Some(handles)) = (self.suspended_at.take(), &*self.handles.borrow()) {
            handles.clock.move_by(-((now - since).as_millis() as i64));
        }
        self.frozen.set(false);
        if let Some(waker) = self.thaw.take() {
            waker.wake();
        }
    }

    pub(crate) fn jump_clock(&self, ms: i64) {
        self.skew_ms.set(self.skew_ms.get() + ms);
        if let Some(handles) = &*self.handles.borrow() {
            handles.clock.move_by(ms);
            // A real node does this when it notices a step of the wall clock.
            handles.clock.request_check();
        }
    }

    pub(crate) fn step_system_clock(&self, ms: i64) {
        self.skew_ms.set(self.skew_ms.get() + ms);
        if let Some(handles) = &*self.handles.borrow() {
            handles.clock.step_system_clock(ms);
        }
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.frozen.get()
    }

    fn services(&self, config: &Config) -> turmoil::Result<Services> {
        let mut services = self.volatile.into_iter().try_fold(Services::default(), Services::eviction)?;
        (services.is_outbound_only, services.max_round_trip) = (self.is_outbound_only, self.max_round_trip);
        services.io_threads = [0, 0, 2][self.seed as usize % 3];
        if self.has_fast_reads {
            (services.strong_reads, services.replica_port) = (StrongReads::Lease, Some(REPLICA_PORT));
        }
        Ok(if self.forms_strong_cluster { services.mode("strong", config)? } else { services })
    }

    async fn start(&self) -> turmoil::Result<Node> {
        self.starts.set(self.starts.get() + 1);
        self.is_gone.set(false);
        let address = turmoil::lookup(self.name.as_str());
        let mut config = Config::on_port(PORT);
        config.host = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        config.advertise = Some(Advertise { host: address.to_string(), port: Some(PORT) });
        config.node_id = Some(self.id.borrow().parse()?);
        config.seeds = self.seeds.borrow().clone();
        config.forget_after = self.forget_after;
        config.threads = self.threads;
        if let Some((bytes, eviction)) = self.memory {
            (config.memory_bytes_max, config.eviction) = (Some(bytes), eviction);
        }
        if self.has_disk {
            (config.data_dir, config.fsync) = (Some(self.name.clone().into()), self.fsync);
        }
        config.weight = self.weight.get();
        self.copies_wanted.set(self.copies.get());
        config.replication = self.copies.get();
        config.hints_bytes_max = self.hints_bytes_max;
        let elapsed_ms = turmoil::sim_elapsed().unwrap_or_default().as_millis() as u64;
        let wall_ms = (EPOCH_MS + elapsed_ms).saturating_add_signed(self.skew_ms.get());
        let world = World {
            net: Net::Sim,
            clock: Clock::starting_at(wall_ms),
            seed: SimRng::new(self.seed, &format!("{} {}", self.name, self.starts.get())).range(0..u64::MAX),
            outbox_bytes_max: self.outbox_bytes_max,
            rounds: self.rounds,
            threads: false,
        };
        world.clock.slow_lease_clock(world.seed % (DRIFT_PERCENT_MAX + 1));
        let bound = node::bind(&config, world.net).await?;
        let services = self.services(&config)?;
        Ok(node::start_simulated(bound, (&config, services), world, None, super::jobs::receive).await?)
    }

    async fn exit_refused(&self, reason: String) -> turmoil::Result {
        if !self.may_be_refused.get() {
            return Err(format!("{}: {reason}", self.name).into());
        }
        self.was_refused.set(true);
        std::future::pending().await
    }

    async fn run(self: Rc<Self>) -> turmoil::Result {
        let node = match self.start().await {
            Ok(node) => node,
            Err(error) => return self.exit_refused(error.to_string()).await,
        };
        *self.handles.borrow_mut() = Some(node.handles.clone());
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            for id in self.forgets.take() {
                // Rejected while the member appears alive; the run retries.
                node.handles.admin(format!("POST v1/members/{id}/forget").as_bytes()).await;
            }
            let own = |change: &str| format!("POST v1/members/{}/{change}", node.handles.identity.node);
            if let Some(weight) = self.reweighs.take() {
                // Rejected while the node is leaving.
                node.handles.admin(own(&format!("share?weight={weight}")).as_bytes()).await;
            }
            if self.leaves.take() {
                // Rejected if no other member can take the partitions.
                node.handles.admin(own("leave").as_bytes()).await;
            }
            if self.stays.take() {
                // Has no effect once the node has left.
                node.handles.admin(own("stay").as_bytes()).await;
            }
            if self.may_stop.get() == Some(StopQuery::Pending) {
                let (_, status) = node.handles.admin(b"v1/status").await;
                self.may_stop.set(Some(StopQuery::Answered(status.contains("\"safe_to_stop\":true"))));
            }
            if self.wants_status.take() {
                self.status.set(serde_json::from_str(&node.handles.admin(b"v1/status").await.1).ok());
            }
            let has_ended = node.handles.departed.notified().now_or_never().is_some();
            if has_ended && let Some(refusal) = node.refusal() {
                node.stop().await?;
                return self.exit_refused(refusal).await;
            } else if has_ended && node.must_restart() {
                self.restarts.set(true);
            } else if has_ended {
                node.stop().await?;
                self.is_gone.set(true);
                self.left.set(true);
                // `Run` shuts the host down.
                return std::future::pending().await;
            }
            if self.restarts.take() {
                node.stop().await?;
                self.stopped.set(true);
                return std::future::pending().await;
            }
            let wanted = self.wanted.borrow_mut().take();
            if let Some(keys) = wanted {
                *self.inspection.borrow_mut() = Some(held(&node.handles, &keys).await);
            }
        }
    }

    /// Clears the state of the stopped node.
    pub(crate) fn died(&self) {
        self.up.set(false);
        self.frozen.set(false);
        self.suspended_at.take();
        self.forgets.take();
        self.leaves.set(false);
        self.stays.set(false);
        self.reweighs.set(None);
        self.may_stop.set(None);
        self.handles.take();
        self.wanted.take();
        self.inspection.take();
    }

    /// Requests an inspection of `keys`.
    pub(crate) fn request_inspection(&self, keys: &[String]) {
        self.inspection.take();
        *self.wanted.borrow_mut() = Some(keys.to_vec());
    }

    /// Returns the inspection result, once available.
    pub(crate) fn inspection(&self) -> Option<Inspection> {
        self.inspection.borrow().clone()
    }

    /// Returns the node's cluster view.
    pub(crate) fn view(&self) -> Option<std::sync::Arc<View>> {
        self.handles.borrow().as_ref().map(|handles| handles.view.load_full())
    }
}

/// The stored form of the key with this label.
pub(super) fn stored_key(label: &str) -> Bytes {
    let (number, name) = label.strip_prefix(SECOND_DATABASE).map_or((0, label), |name| (1, name));
    database::stored_key(number, name.as_bytes())
}

fn abbreviate(mut entry: Entry) -> Entry {
    if let Body::Live { value, .. } = &mut entry.body
        && value.len() > INSPECTED_BYTES_MAX
    {
        *value = format!("{} bytes with hash {:x}", value.len(), xxhash_rust::xxh3::xxh3_64(value)).into();
    }
    entry
}

async fn held(handles: &Handles, keys: &[String]) -> Inspection {
    let mut entries = Vec::with_capacity(keys.len());
    for key in keys {
        let key = stored_key(key);
        let store = handles.local.store_of(Partition::of(&key)).clone();
        entries.push(store.send(PeekWhole(key)).await.ok().flatten().map(abbreviate));
    }
    let (mut count, mut counters) = (0, Counters::default());
    for store in &handles.local.stores {
        let Ok(stats) = store.send(AskStats).await else { continue };
        count += stats.keys + stats.tombstones;
        counters.merge(&stats.counters);
    }
    let (mut hints, mut hints_bytes) = (0, 0);
    for sender in &handles.local.replications {
        let stats = sender.send(replication::AskStats).await.unwrap_or_default();
        hints += stats.hints_pending;
        hints_bytes += stats.hints_bytes;
    }
    Inspection { entries, count, hints, hints_bytes, counters }
}

/// Formats the state that all nodes must agree on: the epoch, member records and partition owners.
pub(crate) fn format_view(view: &View) -> String {
    let name = |ix: &PeerIx| view.peer(*ix).map_or("?".to_owned(), |peer| peer.member.id.to_string());
    let mut members: BTreeMap<String, String> = BTreeMap::new();
    for (_, peer) in view.peers() {
        members.insert(peer.member.id.to_string(), format!("{:?}", peer.member));
    }
    let routes: Vec<Vec<String>> = Partition::all().map(|p| view.route(p).owners.iter().map(name).collect()).collect();
    format!("epoch {} members {members:?} routes {routes:?}", view.epoch)
}

/// Summarizes a view for failure messages.
pub(crate) fn summary(view: &View) -> String {
    let peers: Vec<String> = view
        .peers()
        .map(|(_, peer)| {
            format!(
                "{}:{}:r{}:{}p held {}",
                peer.member.id,
                match peer.liveness {
                    Liveness::Alive => "alive",
                    Liveness::Suspect => "suspect",
                    Liveness::Down => "down",
                },
                peer.member.revision,
                peer.partitions,
                peer.member.held_now().count(),
            )
        })
        .collect();
    format!("epoch {} under-replicated {} [{}]", view.epoch, view.under_replicated(), peers.join(", "))
}

/// The address of a host by number.
pub(crate) fn address(sim: &turmoil::Sim<'_>, n: usize) -> SocketAddr {
    SocketAddr::new(sim.lookup(format!("node-{n}").as_str()), PORT)
}
