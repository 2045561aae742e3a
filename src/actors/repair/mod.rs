//! The anti-entropy repair actor. It executes the steps that `cluster::sync` plans, with at most one session per peer.

mod catch_up;
mod client;
mod depart;
mod disk_watch;
mod eviction;
mod quorum_gc;
mod reconcile;
mod session;
mod stream;
mod watermark;
mod window;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use tokio::sync::Semaphore;

use crate::actors::replication::{Diverged, Repair, Replication};
use crate::actors::ring::{Holds, RingActor};
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::settings::RuntimeSettings;
use crate::actors::runtime::task::{join_all, spawn};
use crate::actors::runtime::view::ViewChanged;
use crate::actors::runtime::visit;
use crate::actors::store;
use crate::actors::store::shards::Local;
use crate::base::counters::Counters;
use crate::base::id::NodeId;
use crate::base::slot::Partition;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::sync::{Compared, Moving, Planner, REST_MS_MIN, SessionEnd, Step};
use crate::cluster::view::{PeerIx, View};
use crate::disk::{Disk, Watchdog};

pub(crate) use self::catch_up::AskBacklog;
use self::client::RepairClient;
use self::session::Session;
pub use self::watermark::{CommitWatermark, ProposeWatermark};

/// Interval between planner ticks.
const TICK_EVERY: Duration = Duration::from_millis(100);
/// Ticks between polls of the stores for non-empty partitions.
const FILLED_EVERY_TICKS: u32 = 20;
/// Maximum wait for hinted handoff before a session, which leaves less to repair. After it, both run concurrently.
const HANDOVER_FIRST_MAX: Duration = Duration::from_secs(2);

/// Requests repair statistics.
#[derive(Message, Debug)]
#[rtype(result = "SyncStats")]
pub struct AskStats;

/// The answer to [`AskStats`].
#[derive(Debug, Default, Clone)]
pub struct SyncStats {
    /// Event counters.
    pub counters: Counters,
    /// Partitions owned and not yet complete.
    pub syncing: usize,
    /// Progress of the current rebalance, if any.
    pub moving: Option<Moving>,
    /// Partitions in which another replica may lack writes.
    pub uneven: usize,
    /// Age of the last completed round; `None` before the first.
    pub last_round_age_ms: Option<u64>,
    /// Divergent keys found in that round.
    pub divergent_keys: usize,
}

/// A peer requests repair locks. Returns the partitions granted, which it holds until its next request.
#[derive(Message, Debug)]
#[rtype(result = "PartitionSet")]
pub struct LockForRepair {
    /// The requesting member.
    pub node: NodeId,
    /// The partitions to lock. An empty set releases the locks.
    pub partitions: PartitionSet,
}

#[derive(Message)]
#[rtype(result = "()")]
struct SessionOver {
    peer: PeerIx,
    compared: Vec<(Partition, Compared)>,
    end: SessionEnd,
}

/// Runs repair, rebalancing and tombstone collection for the node.
pub struct SyncActor {
    planner: Planner,
    view: Arc<View>,
    clock: Clock,
    local: Local,
    replication: Addr<Replication>,
    ring: Addr<RingActor>,
    live: Arc<RuntimeSettings>,
    disk: Option<Disk>,
    watchdog: Watchdog,
    filled: PartitionSet,
    unsettled: PartitionSet,
    ticks: u32,
    /// The total clock correction, and the standby, at the last tick.
    clock_moved_ms: i64,
    last_standby: Option<u64>,
    /// The uptime at which the node entered standby.
    standby_since: Option<Duration>,
    /// The final check before leaving is running.
    departing: bool,
    /// Allows one bulk transfer at a time across all sessions.
    pace: Rc<Semaphore>,
    /// Carries the requests of sessions with distant peers.
    bulk_links: Addr<Replication>,
    /// See [`Session::copied`].
    copied: Rc<RefCell<PartitionSet>>,
    streams: Rc<stream::Streams>,
    gc: quorum_gc::QuorumGc,
    counters: Rc<RefCell<Counters>>,
}

impl SyncActor {
    /// Carries out `planner`'s plan through `replication`.
    pub fn new(
        planner: Planner,
        view: Arc<View>,
        clock: Clock,
        local: Local,
        (replication, ring): (Addr<Replication>, Addr<RingActor>),
        live: Arc<RuntimeSettings>,
        disk: Option<Disk>,
    ) -> Self {
        Self {
            planner,
            view,
            clock,
            local,
            bulk_links: replication.clone(),
            replication,
            ring,
            live,
            disk,
            watchdog: Watchdog::default(),
            filled: PartitionSet::EMPTY,
            unsettled: PartitionSet::EMPTY,
            ticks: 0,
            clock_moved_ms: clock.moved_ms(),
            last_standby: None,
            standby_since: None,
            departing: false,
            pace: Rc::new(Semaphore::new(1)),
            copied: Rc::default(),
            streams: Rc::default(),
            gc: quorum_gc::QuorumGc::default(),
            counters: Rc::default(),
        }
    }

    pub(crate) fn with_bulk_links(self, bulk_links: Addr<Replication>) -> Self {
        Self { bulk_links, ..self }
    }

    fn is_cache(&self) -> bool {
        self.live.memory_bytes_max() > 0 && self.live.evicts()
    }

    fn awaited(&self) -> PartitionSet {
        self.streams.awaited(&self.view, self.planner.missing(&self.view))
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        self.ticks = self.ticks.wrapping_add(1);
        if self.ticks.is_multiple_of(FILLED_EVERY_TICKS) {
            let stores = self.local.stores.clone();
            let me = ctx.address();
            spawn(async move {
                let stats = join_all(stores.iter().map(|store| store.send(store::AskStats))).await;
                let mut filled = PartitionSet::EMPTY;
                let mut unsettled = PartitionSet::EMPTY;
                for own in stats.into_iter().flatten() {
                    filled = filled.union(&own.filled);
                    unsettled = unsettled.union(&own.unsettled);
                }
                me.do_send(visit::Visit::new(move |sync: &mut Self| {
                    sync.filled = filled;
                    sync.unsettled = unsettled;
                }));
            });
        }
        self.watch_disk();
        self.catch_up(ctx);
        self.run_planner(ctx);
        ctx.run_later(TICK_EVERY, Self::tick);
    }

    fn run_planner(&mut self, ctx: &mut Context<Self>) {
        self.planner.set_keeps(self.can_persist());
        for step in self.planner.steps(&self.view, (&self.filled, &self.unsettled), self.clock.unix_ms()) {
            self.run_step(step, ctx);
        }
    }

    fn run_step(&mut self, step: Step, ctx: &mut Context<Self>) {
        match step {
            Step::Claim { partitions, founding } => {
                self.ring.do_send(Holds { partitions, founding, lapses: self.planner.lapses() });
            }
            Step::Drop(partitions) => {
                self.filled = self.filled.difference(&partitions);
                for store in &self.local.stores {
                    store.do_send(store::Drop(partitions));
                }
            }
            Step::Settle(partitions) => self.propose(partitions, ctx),
            Step::Depart => self.depart(ctx),
            Step::Unsettle => {
                for store in &self.local.stores {
                    store.do_send(store::ResetWatermarks);
                }
            }
            Step::Lapse(partitions) => {
                for store in &self.local.stores {
                    store.do_send(store::MarkStale(partitions));
                }
            }
            Step::Compare(peer, partitions) => {
                let Some(me) = self.view.peer(self.view.me) else { return };
                let window = self.view.rtt_if_distant(peer).map(window::Window::new);
                let links = if window.is_some() { &self.bulk_links } else { &self.replication };
                let session = Session {
                    me: (ctx.address(), me.member.id.clone()),
                    client: RepairClient::new(peer, self.replication.clone(), self.counters.clone())
                        .with_request_links(links.clone()),
                    window,
                    clock: self.clock,
                    local: self.local.clone(),
                    evicts: self.is_cache(),
                    is_volatile: self.live.policy().is_volatile,
                    foreign: self.planner.foreign(),
                    holds: self.view.held_by(peer),
                    route_fingerprint: self.view.marks(&partitions),
                    pace: self.pace.clone(),
                    view: self.view.clone(),
                    standby: self.view.standby.latest(),
                    copied: self.copied.clone(),
                    streams: self.streams.clone(),
                    awaited: self.awaited(),
                };

                let me = ctx.address();
                let local = self.local.clone();
                let delay = self.repair_delay();
                spawn(async move {
                    if let Some(delay) = delay {
                        tokio::time::sleep(delay).await;
                    }
                    local.hand_over(peer, HANDOVER_FIRST_MAX).await;

                    let report = |repair| {
                        for sender in &local.replications {
                            sender.do_send(repair);
                        }
                    };
                    report(Repair::Started(peer));
                    let (compared, end) = session.run(partitions).await;
                    let complete = compared.iter().filter(|(_, outcome)| !outcome.incomplete);
                    report(Repair::Finished(peer, complete.map(|(partition, _)| *partition).collect()));
                    me.do_send(SessionOver { peer, compared, end });
                });
            }
        }
    }
}

impl Actor for SyncActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(super::MAILBOX);
        ctx.run_interval(quorum_gc::TICK, Self::tick_gc);
        self.tick(ctx);
    }
}

handlers!(
    fn handle(self: &mut SyncActor, message: visit::Visit<SyncActor>) -> MessageResult<visit::Visit<SyncActor>> {
        MessageResult(message.0(self))
    }

    fn handle(self: &mut SyncActor, ViewChanged(view): ViewChanged) {
        self.planner.view_changed(&view, self.clock.unix_ms());
        // A partition that this node no longer owns, or no longer holds, has to be copied again.
        let lost = self.view.claimed().difference(&view.claimed());
        self.copied.replace_with(|copied| copied.intersection(&view.owned()).difference(&lost));
        self.streams.retain(self.planner.missing(&view));
        self.view = view;
    }
);

/// Tells a node without data that no seed leads to another node.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Discover;

handlers!(
    fn handle(self: &mut SyncActor, _: Discover) {
        self.planner.discover(self.clock.unix_ms(), self.clock.round_trip);
    }

    fn handle(self: &mut SyncActor, diverged: Diverged) {
        self.planner.undelivered(diverged.peer, &diverged.partitions);
    }

    fn handle(self: &mut SyncActor, over: SessionOver, ctx: &mut Context<Self>) {
        for (partition, outcome) in over.compared {
            self.planner.compared(over.peer, partition, outcome);
        }
        self.planner.session_over(&self.view, over.peer, &over.end, self.clock.unix_ms());
        // More partitions may be due before the next tick.
        ctx.run_later(Duration::from_millis(REST_MS_MIN), Self::run_planner);
    }

    fn handle(self: &mut SyncActor, visit: LockForRepair) -> MessageResult<LockForRepair> {
        let partitions = if self.repair_delay().is_some() { PartitionSet::EMPTY } else { visit.partitions };
        let partitions = partitions.difference(&self.awaited());
        MessageResult(self.planner.visited(&self.view, &visit.node, partitions, self.clock.unix_ms()))
    }

    fn handle(self: &mut SyncActor, _: AskStats) -> MessageResult<AskStats> {
        let last = self.planner.last_round();
        MessageResult(SyncStats {
            counters: self.counters.borrow().clone(),
            syncing: self.planner.syncing(&self.view),
            moving: self.planner.moving(&self.view, self.clock.unix_ms()),
            uneven: self.planner.uneven(&self.view),
            last_round_age_ms: last.map(|(at, _)| self.clock.unix_ms().saturating_sub(at)),
            divergent_keys: last.map_or(0, |(_, keys)| keys),
        })
    }
);

#[doc(hidden)]
pub use super::deprecated::repair::*;
