//! The state that all requests of one router share, and its choice of coordinators.
//!
//! An *arbiter* is an actix thread. A node is in *standby* while it catches up on writes that it may have missed
//! (`cluster::standby`).

mod pauses;
mod read_sampler;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use bytes::Bytes;
use futures_util::FutureExt;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::ops::RequestOptions;
use crate::actors::replication::{LinkError, PeerError, Replication, call_peer};
use crate::actors::ring::{PullFrom, RingActor};
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::view::SharedView;
use crate::actors::store::shards::{Local, remix};
use crate::actors::strong::GroupClient;
use crate::base::counters::{Counter, Counters};
use crate::base::error::{Kind, RequestError};
use crate::base::feature::Feature;
use crate::base::hlc::Version;
use crate::base::id::RequestId;
use crate::base::limits::{LINK_RETRY_AFTER, VALUE_BYTES_DEFAULT};
use crate::base::memory::NodeMemory;
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;
use crate::cluster::busy::SharedMoment;
use crate::cluster::leased_reads::LeasedReads;
use crate::cluster::standby::Standby;
use crate::cluster::view::{PeerIx, Route, View};
use crate::commands::plan::Planner;
use crate::protocol::native::frame::Call;

pub(super) const NOT_JOINED: RequestError<'_> = Kind::NoQuorum.not_applied("the node has not joined its cluster yet");
pub(super) const NO_QUORUM_BEFORE: RequestError<'_> =
    Kind::NoQuorum.not_applied("too few replicas of the key can be reached");

/// The decided values of immutable keys that a router remembers.
const DECISIONS_MAX: usize = 65_536;

pub(crate) struct RouterContext {
    pub(super) clock: Clock,
    pub(super) view: SharedView,
    pub(super) local: Local,
    pub(super) replication: Addr<Replication>,
    ring: Addr<RingActor>,
    /// This router's [`RequestId::router`] for the current incarnation.
    pub(super) id: u64,
    next_sequence: Cell<u64>,
    pub(super) me: PeerIx,
    /// The store whose links this router uses. It is on this arbiter, unless that is an I/O arbiter.
    pub(super) shard: usize,
    pub(super) is_on_io_thread: Cell<bool>,
    standby: Arc<Standby>,
    /// Members to skip as coordinators, each until the given time.
    avoided: RefCell<VecMap<PeerIx, Instant>>,
    pub(super) counters: RefCell<Counters>,
    /// Allows one `LCS` at a time, to bound the memory used by its table.
    pub(super) lcs_permit: Semaphore,
    /// The uptime at which this arbiter last ran.
    last_run: Cell<Duration>,
    /// `last_run`, shared with the liveness thread.
    heartbeat: Arc<SharedMoment>,
    pauses: RefCell<pauses::Pauses>,
    /// Until then, a quorum read that finds a stale replica waits for all live ones.
    pub(super) avoids_repairs_until: Cell<Instant>,
    /// The version from which each value of an immutable key is decided, by a hash of both.
    pub(super) decisions: RefCell<BTreeMap<u128, Version>>,
    pub(super) leased_reads: RefCell<LeasedReads>,
    pub(super) read_sampler: read_sampler::ReadSampler,
    /// Set by `--require-join` until the node has joined.
    pub(super) awaits_join: Cell<bool>,
    pub(super) groups: OnceCell<GroupClient>,
    pub(super) value_bytes_max: Cell<usize>,
    pub(super) memory: OnceCell<Arc<NodeMemory>>,
}

impl RouterContext {
    /// What a command may use while it runs.
    pub(super) fn spare_bytes(&self) -> usize {
        self.memory.get().map_or(usize::MAX, |memory| memory.spare_bytes())
    }

    pub(super) fn new(
        clock: Clock,
        view: SharedView,
        local: Local,
        replication: Addr<Replication>,
        ring: Addr<RingActor>,
        id: u64,
    ) -> Self {
        Self {
            me: view.load().me,
            shard: local.replications.iter().position(|address| *address == replication).unwrap_or(0),
            is_on_io_thread: Cell::new(false),
            standby: view.load().standby.clone(),
            clock,
            view,
            local,
            replication,
            ring,
            id,
            next_sequence: Cell::new(1),
            avoided: RefCell::default(),
            counters: RefCell::default(),
            lcs_permit: Semaphore::new(1),
            last_run: Cell::new(clock.uptime()),
            heartbeat: clock.busy.add_thread(clock.uptime()),
            avoids_repairs_until: Cell::new(clock.monotonic()),
            pauses: RefCell::default(),
            decisions: RefCell::default(),
            leased_reads: RefCell::default(),
            awaits_join: Cell::new(false),
            groups: Default::default(),
            value_bytes_max: Cell::new(VALUE_BYTES_DEFAULT),
            memory: OnceCell::new(),
            read_sampler: read_sampler::ReadSampler::new(remix(id), clock.monotonic()),
        }
    }

    pub(super) fn count(&self, counter: Counter, amount: u64) {
        self.counters.borrow_mut().add(counter, amount);
    }

    /// Returns the first serving member that was not recently unreachable, or else the first. Skips this node while it
    /// defers to another replica.
    #[inline]
    pub(super) fn coordinator(&self, route: &Route) -> Option<PeerIx> {
        let avoided = self.avoided.borrow();
        if avoided.is_empty() && self.standby.current().is_none() {
            return route.serving.first().copied();
        }

        let reachable = |peer: &&PeerIx| avoided.is_empty() || !avoided.contains_key(peer);
        let yields = self.standby.yields(self.me, route);
        let candidates = || route.serving.iter().filter(|peer| !yields || **peer != self.me);
        candidates().find(reachable).or_else(|| candidates().next()).copied()
    }

    /// Returns true while the node knows no member with data, and so may lack the keyspace rules, or while its
    /// cluster has stopped for an older one.
    #[inline]
    pub(super) fn awaits_join(&self) -> bool {
        if self.awaits_join.get() {
            let knows_no_data = self.view.load().peers().all(|(_, peer)| peer.member.held.partitions.is_empty());
            self.awaits_join.set(knows_no_data);
        }
        self.awaits_join.get() || self.standby.is_stopped()
    }

    /// Returns true if one store has every key outside strong keyspaces.
    #[inline]
    pub(super) fn has_one_store(&self, view: &View) -> bool {
        self.local.stores.len() == 1 && view.is_standalone() && view.supports(Feature::Transactions)
    }

    pub(super) fn planner<'a>(&self, view: &'a View, options: &RequestOptions) -> Planner<'a> {
        Planner {
            keyspaces: &view.keyspaces,
            has_one_store: self.has_one_store(view),
            has_transactions: view.supports(Feature::Transactions),
            level: options.level,
            applies_levels: !options.names_level && view.keyspaces.sets_levels(),
            is_strict: options.is_strict,
            has_locks: options.holder.is_some(),
        }
    }

    /// Temporarily skips a member when choosing coordinators.
    pub(super) fn avoid(&self, peer: PeerIx) {
        self.avoided.borrow_mut().insert(peer, self.clock.monotonic() + LINK_RETRY_AFTER);
    }

    /// Detects that this arbiter was suspended. After a pause longer than the link timeout, peers have failed over,
    /// unless they were told that it was busy. This node then avoids itself too until they retry it, so that two
    /// members do not coordinate the same keys.
    pub(super) fn detect_pause(&self, view: &View, now: Instant) {
        let uptime = self.clock.uptime_at(now);
        let last_run = self.last_run.replace(uptime);
        let paused = uptime.saturating_sub(last_run);
        self.heartbeat.advance_to(uptime);

        if paused > self.clock.round_trip.link_silence()
            && view.is_replicated()
            && !self.clock.busy.was_announced(paused, uptime)
        {
            if let Some((pauses, longest)) = self.pauses.borrow_mut().record(now, paused) {
                tracing::warn!(pauses, longest_ms = longest.as_millis() as u64, "process pause detected");
            }
            self.avoided.borrow_mut().insert(view.me, now + 2 * LINK_RETRY_AFTER);
            self.standby.begin();
        }
    }

    /// Returns true if a request must make no further attempt, because its client may have given up during a freeze.
    /// A transaction that has begun its commit goes on: the replicas refuse it if its locks have expired.
    pub(super) fn was_frozen(&self, options: &RequestOptions) -> bool {
        options.holder.is_none()
            && self.clock.was_frozen_during(options.deadline, self.clock.monotonic())
            && self.view.load().is_replicated()
    }

    /// Returns true if this node currently leaves coordination of the partition to another replica.
    pub(super) fn defers_coordination(&self, view: &View, partition: Partition) -> bool {
        let route = view.route(partition);
        self.standby.yields(view.me, route)
            || (self.coordinator(route) != Some(view.me) && self.avoided.borrow().contains_key(&view.me))
    }

    /// Checks for a pause and expires avoided members. Call this before routing.
    pub(super) fn prepare_routing(&self, view: &View, now: Instant) {
        self.detect_pause(view, now);
        let mut avoided = self.avoided.borrow_mut();
        if !avoided.is_empty() {
            avoided.retain(|_, until| *until > now);
        }
    }

    /// Sends a call at once, and returns the future of its answer.
    #[inline]
    pub(super) fn call(&self, peer: PeerIx, call: Call) -> impl Future<Output = Result<Bytes, LinkError>> + use<> {
        let link_error = |error| if let PeerError::Link(error) = error { error } else { LinkError::Unreachable };
        call_peer(&self.replication, peer, call).map(move |answer| answer.map_err(link_error))
    }

    pub(super) fn request_id(&self) -> RequestId {
        let sequence = self.next_sequence.get();
        self.next_sequence.set(sequence + 1);
        RequestId { router: self.id, sequence }
    }

    /// Records that a value of an immutable key is decided from this version on.
    pub(super) fn note_decided(&self, id: u128, version: Version) {
        let mut decisions = self.decisions.borrow_mut();
        if decisions.len() >= DECISIONS_MAX {
            // IDs are hashes, so the next one is a random choice. After the last, it wraps around to the first.
            let victim = decisions.range(id..).chain(&*decisions).next().map_or(id, |(next, _)| *next);
            decisions.remove(&victim);
        }
        decisions.entry(id).or_insert(version);
    }

    /// Requests newer membership state from a peer.
    pub(super) fn pull_from(&self, peer: PeerIx) {
        self.ring.do_send(PullFrom::Peer(peer));
    }
}
