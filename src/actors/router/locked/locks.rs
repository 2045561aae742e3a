//! The locks of one attempt. Each slot is locked on all its reachable replicas, so whichever of them coordinates it,
//! now or after a failover, respects the lock.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::abort::Abort;
use crate::actors::replication::{LinkError, SendToPeer};
use crate::actors::router::context::{NO_QUORUM_BEFORE, NOT_JOINED, RouterContext};
use crate::actors::router::coordinator::no_response_deadline;
use crate::actors::router::ops::RequestOptions;
use crate::actors::runtime::task::join_all;
use crate::actors::runtime::wait::Backoff;
use crate::actors::store::{READ_ONLY, lock_in_order};
use crate::base::counters::Counter;
use crate::base::error::{BUSY, FROZEN, Kind, RequestError, STOPPING};
use crate::base::hlc::Version;
use crate::base::id::RequestId;
use crate::base::level::Level;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::base::lock::{LockMode, SlotSet};
use crate::base::slot::{Partition, Slot};
use crate::base::vec_map::VecMap;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::{PeerIx, Route, View};
use crate::protocol::locks::{Acquire, Capacity, Grant, Growth, KeyState, LockRequest};
use crate::protocol::native::frame::{self, Call};
use crate::protocol::native::{Answer, decode_payload};
use crate::storage::{DISK_FULL, ValueCopy};

/// The interval between renewals. A lock expires after 700 ms without one.
const RENEW_EVERY: Duration = Duration::from_millis(200);
/// The pause before replicas that should be reachable are asked again.
const RETRY_DELAY: Duration = Duration::from_millis(40);

const WAITED_TOO_LONG: RequestError<'_> = Kind::Timeout.not_applied("other transactions held the keys for too long");

/// What the replicas of a key have reported under the lock.
#[derive(Default)]
pub(super) struct Observed {
    pub(super) at_coordinator: Option<KeyState>,
    /// The highest version of any replica's value or tombstone.
    pub(super) latest: Version,
    pub(super) has_value_somewhere: bool,
    pub(super) is_replicated_here: bool,
    pub(super) local_copy: Option<ValueCopy>,
}

/// The slots and keys that one node is asked for.
struct NodeShare {
    peer: PeerIx,
    slots: SlotSet,
    /// Indexes of keys.
    keys: Vec<usize>,
}

enum Outcome {
    Granted(Grant, Vec<Option<ValueCopy>>),
    Unreachable,
    Refused(RequestError<'static>),
}

/// The locks on one node. Its capacities are empty until it has granted them.
#[derive(Default)]
struct Held {
    slots: SlotSet,
    capacities: Vec<Option<Capacity>>,
}

/// Releases the locks when it is dropped.
pub(super) struct Locks<'a> {
    pub(super) router: &'a Rc<RouterContext>,
    /// The options for operations that pass these locks.
    pub(super) options: RequestOptions,
    pub(super) mode: LockMode,
    /// Identifies this attempt to the replicas.
    lock_owner: RequestId,
    pub(super) started: Instant,
    /// The nodes that may have locks or requests of this attempt.
    nodes: RefCell<VecMap<PeerIx, Held>>,
    slots: RefCell<SlotSet>,
}

impl<'a> Locks<'a> {
    pub(super) fn new(router: &'a Rc<RouterContext>, mode: LockMode, options: RequestOptions) -> Self {
        let lock_owner = router.request_id();
        let options = RequestOptions { holder: Some(lock_owner), ..options };
        let started = router.clock.monotonic();
        Self { router, options, mode, lock_owner, started, nodes: RefCell::default(), slots: RefCell::default() }
    }

    pub(super) fn has_all_slots(&self) -> bool {
        self.slots.borrow().is_all()
    }

    /// Waiting for locks must not shorten the commit.
    pub(super) fn commit_options(&self) -> RequestOptions {
        RequestOptions { deadline: self.router.clock.monotonic() + REQUEST_TIMEOUT, ..self.options }
    }

    /// Takes the first locks, waiting for other transactions if necessary. Returns what the replicas have of `keys`.
    pub(super) async fn acquire(&self, slots: &SlotSet, keys: Vec<Bytes>) -> Result<Vec<(Bytes, Observed)>, Abort> {
        if self.router.awaits_join() {
            return Err(NOT_JOINED.into());
        }

        let gives_up_at = no_response_deadline(self.router, self.options.deadline);
        let mut backoff = Backoff::until_deadline(|_| RETRY_DELAY);
        loop {
            let waits = true;
            match self.lock(slots, &keys, waits).await {
                Ok(observed) => return Ok(keys.into_iter().zip(observed).collect()),
                Err(Abort::Restart) if self.router.clock.monotonic() + backoff.next_delay() < gives_up_at => {}
                Err(Abort::Restart) => return Err(self.refuse(Counter::NoQuorum, NO_QUORUM_BEFORE)),
                Err(abort) => return Err(abort),
            }

            self.release_all();
            backoff.wait().await;
        }
    }

    /// Locks further keys. Waiting out of order could deadlock, so a conflict restarts the transaction.
    pub(super) async fn extend(&self, keys: Vec<Bytes>) -> Result<Vec<(Bytes, Observed)>, Abort> {
        let slots = keys.iter().map(|key| Slot::of(key)).collect();
        let waits = false;
        let observed = self.lock(&slots, &keys, waits).await?;
        Ok(keys.into_iter().zip(observed).collect())
    }

    /// Locks the slots on every reachable replica, and returns what the replicas have of each key.
    async fn lock(&self, slots: &SlotSet, keys: &[Bytes], waits: bool) -> Result<Vec<Observed>, Abort> {
        let view = self.router.view.load_full();
        let shares = split(&view, slots, keys);
        let lock = async |share: &NodeShare, waits| self.lock_node(share, keys, waits).await;
        // Tries all nodes at once. Before it waits for one, it releases the later ones, which prevents deadlocks.
        let locked = lock_in_order(&shares, waits, lock, |share| self.release(share.peer));
        let locked = self.router.clock.timeout_at(self.options.deadline, locked);
        let outcomes = match locked.await {
            Ok(Some(outcomes)) => outcomes,
            Ok(None) => return Err(Abort::Restart),
            Err(_) => return Err(self.refuse(Counter::Timeout, WAITED_TOO_LONG)),
        };

        let mut observed: Vec<Observed> = keys.iter().map(|_| Observed::default()).collect();
        let mut granted = Vec::with_capacity(shares.len());
        for (share, outcome) in shares.iter().zip(outcomes) {
            let (grant, copies) = match outcome {
                Outcome::Granted(grant, copies) => (grant, copies),
                Outcome::Unreachable => continue,
                Outcome::Refused(error) => return Err(self.refuse(Counter::Busy, error)),
            };
            granted.push(share.peer);

            let mut copies = copies.into_iter();
            for (index, state) in share.keys.iter().zip(grant.keys) {
                let key = &mut observed[*index];
                key.latest = key.latest.max(state.latest);
                key.has_value_somewhere |= state.is_live;
                if self.router.coordinator(view.route(Partition::of(&keys[*index]))) == Some(share.peer) {
                    key.at_coordinator = Some(state);
                }
                if share.peer == view.me {
                    key.is_replicated_here = true;
                    key.local_copy = copies.next().flatten();
                }
            }
        }

        self.check_coverage(&view, slots, &granted)?;
        self.slots.borrow_mut().add(slots);
        Ok(observed)
    }

    /// Returns `None` if another transaction has one of the slots, or if earlier locks on the node may be lost.
    async fn lock_node(&self, share: &NodeShare, keys: &[Bytes], waits: bool) -> Option<Outcome> {
        let router = self.router;
        let peer = share.peer;
        let keys = share.keys.iter().map(|index| keys[*index].clone()).collect();
        let request = Acquire { holder: self.lock_owner, mode: self.mode, slots: share.slots.clone(), keys, waits };
        // Record the slots before asking, so that they are released even if this future is dropped.
        self.nodes.borrow_mut().entry(peer).or_default().slots.add(&share.slots);

        let outcome = if peer == router.me {
            let is_local = true;
            match router.local.lock(&request, is_local).await {
                Some((grant, copies)) => Some(Outcome::Granted(grant, copies)),
                None if waits => Some(Outcome::Refused(STOPPING)),
                None => None,
            }
        } else {
            match self.call::<Option<Grant>>(peer, &LockRequest::Acquire(request)).await {
                Ok(grant) => grant.map(|grant| Outcome::Granted(grant, Vec::new())),
                Err(LinkError::Busy) => Some(Outcome::Refused(BUSY)),
                Err(_) => Some(Outcome::Unreachable),
            }
        };

        match &outcome {
            Some(Outcome::Granted(grant, _)) => self.record_capacities(peer, grant),
            Some(Outcome::Unreachable) => {
                router.avoid(peer);
                let had_granted = self.nodes.borrow().get(&peer).is_some_and(|held| !held.capacities.is_empty());
                self.release(peer);
                if had_granted {
                    // Its earlier locks may be lost.
                    return None;
                }
            }
            // The node has released its share.
            None if self.slots.borrow().is_empty() => {
                self.nodes.borrow_mut().remove(&peer);
            }
            None | Some(Outcome::Refused(_)) => {}
        }
        outcome
    }

    /// Updates the capacities of a node's stores. A store that the grant omits keeps its earlier capacity.
    fn record_capacities(&self, peer: PeerIx, grant: &Grant) {
        let mut nodes = self.nodes.borrow_mut();
        let capacities = &mut nodes.entry(peer).or_default().capacities;
        capacities.resize(grant.capacities.len(), None);
        for (known, capacity) in capacities.iter_mut().zip(&grant.capacities) {
            *known = capacity.or(*known);
        }
    }

    async fn call<T: serde::de::DeserializeOwned>(&self, peer: PeerIx, request: &LockRequest) -> Result<T, LinkError> {
        let payload = self.router.call(peer, Call::lock(request)).await?;
        match frame::decode_answer(&payload) {
            Some(Answer::Reply(bytes)) => decode_payload(bytes).map_err(|_| LinkError::Unreachable),
            Some(Answer::Failed(_)) => Err(LinkError::Busy),
            _ => Err(LinkError::Unreachable),
        }
    }

    /// Fails unless each partition is locked on a coordinator, and on as many replicas as the level requires. Any two
    /// transactions at `quorum` therefore share a replica. Asks for a restart if more replicas should be reachable.
    fn check_coverage(&self, view: &View, slots: &SlotSet, granted: &[PeerIx]) -> Result<(), Abort> {
        // A flush deletes what it can reach, and reports the rest.
        if self.mode == LockMode::Flush {
            return Ok(());
        }

        let is_met = |route: &Route, counts: &dyn Fn(&PeerIx) -> bool| {
            let has_quorums = || route.required(self.options.level).is_met_by(counts);
            route.serving.iter().any(counts) && (self.options.level == Level::One || has_quorums())
        };

        let partitions: PartitionSet = slots.iter().map(Slot::partition).collect();
        for partition in partitions.iter() {
            let route = view.route(partition);
            if !is_met(route, &|peer| granted.contains(peer)) {
                let may_be_met = is_met(route, &|peer| view.may_answer(*peer));
                return Err(if may_be_met { Abort::Restart } else { self.refuse(Counter::NoQuorum, NO_QUORUM_BEFORE) });
            }
        }
        Ok(())
    }

    fn refuse(&self, counter: Counter, error: RequestError<'_>) -> Abort {
        self.router.count(counter, 1);
        error.into()
    }

    /// Fails if a coordinator could not store these writes. Each has its key, and the bytes by which that grows.
    pub(super) fn check_capacity<'k>(
        &self,
        writes: impl Iterator<Item = (&'k Bytes, i64)> + Clone,
    ) -> Result<(), Abort> {
        let view = self.router.view.load();
        let nodes = self.nodes.borrow();

        // If every store has room in the worst case, where no write frees memory and no key can be evicted, there is no
        // need to route the writes.
        let worst = writes.clone().fold(Growth::default(), |growth, (_, bytes)| growth.with(bytes.max(0), true));
        let mut capacities = nodes.values().flat_map(|held| held.capacities.iter().flatten());
        if capacities.all(|capacity| !capacity.has_failed_disk && capacity.fits(worst)) {
            return Ok(());
        }

        let mut growths: VecMap<PeerIx, (Capacity, Growth)> = VecMap::new();
        for (key, bytes) in writes {
            let partition = Partition::of(key);
            let Some(peer) = self.router.coordinator(view.route(partition)) else { continue };
            let of_shard = |held: &Held| {
                let shard = partition.index().checked_rem(held.capacities.len())?;
                held.capacities[shard]
            };
            let Some(capacity) = nodes.get(&peer).and_then(of_shard) else { continue };
            let (_, growth) = growths.entry(peer).or_insert((capacity, Growth::default()));
            *growth = growth.with(bytes, view.keyspaces.protects(key));
        }

        for (capacity, growth) in growths.into_values() {
            if capacity.has_failed_disk {
                return Err(Abort::Failed(READ_ONLY.into()));
            }
            if !capacity.fits(growth) {
                return Err(if capacity.has_full_disk { Abort::Failed(DISK_FULL.into()) } else { Abort::OutOfMemory });
            }
        }
        Ok(())
    }

    /// Awaits `work`, and keeps the locks from expiring meanwhile.
    pub(super) async fn renewed_during<T>(&self, work: impl Future<Output = T>) -> T {
        let renewals = async {
            loop {
                sleep(RENEW_EVERY).await;
                for (peer, request) in self.renewals() {
                    self.send(peer, &request);
                }
            }
        };
        tokio::select! {
            biased;
            done = work => done,
            never = renewals => never,
        }
    }

    fn renewals(&self) -> Vec<(PeerIx, LockRequest)> {
        let nodes = self.nodes.borrow();
        let remote = nodes.iter().filter(|(peer, _)| **peer != self.router.me);
        remote.map(|(peer, held)| (*peer, LockRequest::Renew(self.lock_owner, held.slots.clone()))).collect()
    }

    /// Checks, before the commit, that no lock has expired or will soon. The replicas check again.
    pub(super) async fn confirm(&self) -> Result<(), Abort> {
        if self.router.clock.monotonic() >= self.started + RENEW_EVERY {
            let renewals = self.renewals();
            let renewed = join_all(renewals.iter().map(|(peer, request)| self.call::<bool>(*peer, request)));
            let renewed = self.router.clock.timeout_at(self.commit_options().deadline, renewed).await;
            let are_all_held = renewed.is_ok_and(|nodes| nodes.iter().all(|is_held| *is_held == Ok(true)));
            if !are_all_held {
                return Err(Abort::Restart);
            }
        }

        // `was_frozen` exempts lock owners, so that a commit can finish. This one has not begun, so omit the owner.
        if self.router.was_frozen(&RequestOptions { holder: None, ..self.options }) {
            return Err(FROZEN.into());
        }

        // A process can freeze anywhere, but a simulated one only while it waits.
        #[cfg(any(test, feature = "sim"))]
        if self.router.clock.is_simulated() {
            sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    fn send(&self, peer: PeerIx, request: &LockRequest) {
        self.router.replication.do_send(SendToPeer { peer, call: Call::lock(request), checks_link: false });
    }

    fn release(&self, peer: PeerIx) {
        match self.nodes.borrow_mut().remove(&peer) {
            Some(held) if peer == self.router.me => self.router.local.release_locks(self.lock_owner, &held.slots),
            Some(held) => self.send(peer, &LockRequest::Release(self.lock_owner, held.slots)),
            None => {}
        }
    }

    fn release_all(&self) {
        let peers: Vec<PeerIx> = self.nodes.borrow().keys().copied().collect();
        for peer in peers {
            self.release(peer);
        }
    }
}

impl Drop for Locks<'_> {
    fn drop(&mut self) {
        self.release_all();
    }
}

/// Assigns slots and keys to their replicas, in the order of node IDs.
fn split(view: &View, slots: &SlotSet, keys: &[Bytes]) -> Vec<NodeShare> {
    let mut nodes: VecMap<PeerIx, (Vec<Slot>, Vec<usize>)> = VecMap::new();
    let skipped = usize::from(injected_bug!(ExtraBug::SkippedLock) && slots.len() > 1);
    for slot in slots.iter().take(slots.len() - skipped) {
        for peer in view.route(slot.partition()).replicas() {
            let (node_slots, _) = nodes.entry(peer).or_default();
            node_slots.push(slot);
        }
    }
    for (index, key) in keys.iter().enumerate() {
        for peer in view.route(Partition::of(key)).replicas() {
            let (_, node_keys) = nodes.entry(peer).or_default();
            node_keys.push(index);
        }
    }

    let reachable = nodes.into_iter().filter(|(peer, _)| view.may_answer(*peer));
    let mut shares: Vec<NodeShare> =
        reachable.map(|(peer, (slots, keys))| NodeShare { peer, slots: slots.into(), keys }).collect();
    shares.sort_by_key(|share| view.peer(share.peer).map(|peer| &peer.member.id));
    shares
}
