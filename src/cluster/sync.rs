//! Plans anti-entropy repair and rebalancing: which partitions to compare with each peer, to claim and to drop.
//!
//! Ownership moves without a cut-over, as in Garage's layout transitions. A new owner claims a partition, and so
//! becomes a holder, after repairing it with every live replica. A former owner keeps it until all owners have claimed
//! it.

use std::collections::{BTreeMap, BTreeSet};

use super::partition_set::PartitionSet;
use super::view::{Liveness, PeerIx, Peers, View};
use super::watermark::{self, SETTLE_EVERY_MS};
use crate::base::hlc::UnixMs;
use crate::base::level::Level;
use crate::base::round_trip::RoundTrip;
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;

mod catch_up;
mod locks;
mod pairs;
mod progress;
mod quorum_gc;
mod release;
mod returned;
mod sessions;
#[cfg(test)]
mod tests;

pub(crate) use catch_up::Backlog;
use locks::RepairLocks;
use pairs::{Pair, Pairs};
pub use progress::Moving;
pub(crate) use sessions::DISTANT_PARTITIONS_PER_SESSION;
pub use sessions::{PARTITIONS_PER_SESSION, REST_MS_MIN, SessionEnd};

/// Interval between full repair rounds.
const ROUND_EVERY_MS: u64 = 10_000;
/// Grace period after an ownership change, in which coordinators may still write only to the old owners.
const OWNERSHIP_GRACE_MS: u64 = 1_500;
/// Nodes bootstrap together if they find no holder for this long after reaching most seeds. A node that cannot reach
/// its seeds never bootstraps, because two clusters would then both acknowledge at quorum.
const BOOTSTRAP_AFTER_MS: u64 = 10_000;
/// How long a node without seeds listens for an existing cluster before it bootstraps one. Members probe the address of
/// a lost member three times or more within this window.
const DISCOVERY_MS: u64 = 700;
/// Maximum wait for a preceding live owner to claim first.
const CLAIM_TURN_MS_MAX: u64 = 60_000;
/// Minimum interval between claims, except the final one. Each claim blocks clients for about a millisecond while every
/// node rebuilds its routes.
const CLAIM_EVERY_MS: u64 = 1_000;

/// The grace period covers gossip and an exchange of memberships on a new connection.
fn grace_ms(view: &View) -> u64 {
    view.granted_round_trip.allow_ms(OWNERSHIP_GRACE_MS, 7)
}
/// The result of repairing one partition with one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compared {
    /// Keys that differed, in either direction.
    pub differing: usize,
    /// Keys pulled that were older than normal replication lag.
    pub pulled_old: usize,
    /// Keys pushed that were older than normal replication lag.
    pub pushed_old: usize,
    /// Some of the peer's entries could not be applied yet.
    pub incomplete: bool,
    /// This node adopted the peer's GC watermark.
    pub adopted: bool,
    /// The route fingerprints matched.
    pub agreed: bool,
}

impl Compared {
    /// Adds a partial result.
    pub fn add(&mut self, part: Self) {
        self.differing += part.differing;
        self.pulled_old += part.pulled_old;
        self.pushed_old += part.pushed_old;
        self.incomplete |= part.incomplete;
        self.adopted |= part.adopted;
        self.agreed |= part.agreed;
    }
}

/// An action for the repair actor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Compare these partitions with the peer. [`Planner::choose`] selects which divergent ones to repair.
    Compare(PeerIx, PartitionSet),
    /// Publish that this node holds these partitions.
    Claim {
        /// All held partitions.
        partitions: PartitionSet,
        /// The bootstrap ID of the data.
        founding: u64,
    },
    /// Drop the data of these partitions.
    Drop(PartitionSet),
    /// Ask the other replicas to advance the GC watermark of these partitions.
    Settle(PartitionSet),
    /// Reset the GC watermarks, because the local data has a different bootstrap ID than the cluster.
    Unsettle,
    /// Mark these partitions stale: local entries that the other replicas lack have been deleted.
    Lapse(PartitionSet),
    /// Handoff is complete, so this leaving node may exit.
    Depart,
}

/// A repair in flight.
#[derive(Clone, Copy, Debug)]
struct InFlightRepair {
    /// The route fingerprint at its start.
    mark: u32,
    /// No missed write has been reported since its start.
    valid: bool,
}

/// Repair and rebalancing state of one node.
#[derive(Debug)]
pub struct Planner {
    started_ms: UnixMs,
    seeds_met_ms: Option<UnixMs>,
    bootstrap_id: Option<u64>,
    /// End of the discovery window of a node without seeds.
    discovery_until: Option<UnixMs>,
    catch_up: catch_up::CatchUp,
    held: PartitionSet,
    /// Partitions with data from an earlier claim that has not been renewed.
    recovered: PartitionSet,
    /// See [`Self::set_keeps`].
    can_persist: bool,
    /// Earliest time of the next partial claim or release.
    next_claim_ms: UnixMs,
    pending: VecMap<PeerIx, PartitionSet>,
    pairs: Pairs,
    changed_ms: VecMap<Partition, UnixMs>,
    not_before_ms: VecMap<PeerIx, UnixMs>,
    busy: BTreeSet<PeerIx>,
    in_flight: BTreeMap<(Partition, PeerIx), InFlightRepair>,
    turns: RepairLocks,
    /// The starting partition of each peer's next session.
    next_choice: VecMap<PeerIx, Partition>,
    next_settle_ms: UnixMs,
    /// See [`Self::foreign`].
    foreign: PartitionSet,
    bootstrap_changed: bool,
    /// How many times this incarnation was forgotten.
    lapses: u32,
    was_forgotten: bool,
    /// When copies began to move to or from this node.
    begun: Option<progress::Begun>,
    /// When this node started leaving.
    leaving_since_ms: Option<UnixMs>,
    next_round_ms: UnixMs,
    round: Option<Round>,
    last_round: Option<(UnixMs, usize)>,
}

/// Progress of a full repair round.
#[derive(Debug, Default)]
struct Round {
    left: VecMap<PeerIx, PartitionSet>,
    differing: usize,
}

impl Planner {
    /// Creates a planner. A node without seeds bootstraps an empty cluster and holds every partition.
    pub fn new(now: UnixMs, has_seeds: bool) -> Self {
        Self {
            started_ms: now,
            seeds_met_ms: None,
            discovery_until: None,
            catch_up: catch_up::CatchUp::default(),
            bootstrap_id: (!has_seeds).then_some(now),
            held: if has_seeds { PartitionSet::EMPTY } else { PartitionSet::FULL },
            recovered: PartitionSet::EMPTY,
            can_persist: true,
            next_claim_ms: now,
            pending: VecMap::new(),
            pairs: Pairs::new(),
            changed_ms: VecMap::new(),
            not_before_ms: VecMap::new(),
            busy: BTreeSet::new(),
            in_flight: BTreeMap::new(),
            turns: RepairLocks::default(),
            next_choice: VecMap::new(),
            next_settle_ms: now + SETTLE_EVERY_MS,
            foreign: PartitionSet::EMPTY,
            bootstrap_changed: false,
            lapses: 0,
            was_forgotten: false,
            begun: None,
            leaving_since_ms: None,
            next_round_ms: now + ROUND_EVERY_MS,
            round: None,
            last_round: None,
        }
    }

    /// For a node without seeds that may be a restarted member: it bootstraps only if no cluster finds it first.
    pub(crate) fn discovering(now: UnixMs, round_trip: RoundTrip) -> Self {
        let mut planner = Self::new(now, true);
        planner.discover(now, round_trip);
        planner
    }

    pub(crate) fn discover(&mut self, now: UnixMs, round_trip: RoundTrip) {
        self.discovery_until = Some(now + round_trip.allow_ms(DISCOVERY_MS, 12));
    }

    /// Bootstraps a cluster once the discovery window has passed and no known member has data.
    fn end_discovery(&mut self, view: &View, now: UnixMs) {
        let is_unheld =
            |partition| view.route(partition).holders.is_empty() && view.route(partition).returning.is_empty();
        if self.bootstrap_id.is_none()
            && self.discovery_until.is_some_and(|until| until <= now)
            && Partition::all().all(is_unheld)
        {
            self.bootstrap_id = Some(self.started_ms);
            self.held = PartitionSet::FULL;
        }
    }

    /// Enables or disables periodic full rounds. Without them, only reported divergence is repaired.
    #[must_use]
    pub fn with_rounds(self, rounds: bool) -> Self {
        Self { next_round_ms: if rounds { self.next_round_ms } else { UnixMs::MAX }, ..self }
    }

    /// Sets whether writes can be persisted. A node with a failed disk makes no new claims and never reports being in
    /// sync, because others might then drop their copies.
    pub fn set_keeps(&mut self, can_persist: bool) {
        self.can_persist = can_persist;
    }

    /// The partitions that this node holds, including unpublished claims.
    pub fn held(&self) -> PartitionSet {
        self.held
    }

    /// How many times this node is known to have been forgotten.
    pub fn lapses(&self) -> u32 {
        self.lapses
    }

    /// Time and divergent keys of the last completed round.
    pub fn last_round(&self) -> Option<(UnixMs, usize)> {
        self.last_round
    }

    /// Partitions this node owns and can't claim yet.
    pub fn syncing(&self, view: &View) -> usize {
        usize::from(view.owned().difference(&self.held).count())
    }

    /// Applies a new view and schedules repair for changed routes.
    pub fn view_changed(&mut self, view: &View, now: UnixMs) {
        self.seeds_met_ms = view.seeds_met.then(|| self.seeds_met_ms.unwrap_or(now));
        self.catch_up.view_changed(view);
        self.reset_if_forgotten(view);
        self.adopt_winning_bootstrap(view);

        let concerned = view.owned().union(&self.held).union(&self.recovered);
        for partition in Partition::all() {
            if !concerned.contains(partition) {
                self.pairs.forget(partition);
                continue;
            }

            let route = view.route(partition);
            let peers = route.replicas().filter(|peer| *peer != view.me);
            self.pairs.renew(partition, peers, |peer, known| {
                let incarnation = alive(view, peer)?;
                let known = known.filter(|pair| pair.incarnation == incarnation);
                if known.is_none() {
                    self.changed_ms.insert(partition, now);
                }
                // A former replica may have sent its writes to only some of the others.
                if known.is_none_or(|pair| pair.fingerprint != route.mark) {
                    self.pending.entry(peer).or_insert(PartitionSet::EMPTY).insert(partition);
                }
                let by_this = |mark: &u32| *mark == route.mark;
                Some(Pair {
                    incarnation,
                    fingerprint: route.mark,
                    clean: known.is_some_and(|pair| pair.clean),
                    in_sync: known.and_then(|pair| pair.in_sync).filter(by_this),
                    agreed: known.and_then(|pair| pair.agreed).filter(by_this),
                })
            });
        }

        self.pending.retain(|peer, _| alive(view, *peer).is_some());
        self.turns.retain(|peer| alive(view, peer).is_some());
        if let Some(round) = &mut self.round {
            round.left.retain(|peer, _| alive(view, *peer).is_some());
            for (peer, left) in &mut round.left {
                *left = shared_with(view, *peer, left);
            }
        }
    }

    /// Adopts the cluster's bootstrap ID, and withdraws all claims if this node's own bootstrap lost.
    fn adopt_winning_bootstrap(&mut self, view: &View) {
        let claimed = view.claimed();
        let lost = view.lost_bootstrap.is_some() && view.lost_bootstrap == self.bootstrap_id;
        let outweighed = lost
            || claimed.iter().any(|p| {
                let holders = &view.route(p).holders;
                !holders.is_empty() && !holders.contains(&view.me)
            });
        let theirs = view
            .others()
            .find(|(ix, peer)| Some(peer.member.held.founding) != self.bootstrap_id && !view.held_by(*ix).is_empty());
        if let Some((_, peer)) = theirs.filter(|_| outweighed || self.bootstrap_id.is_none()) {
            self.bootstrap_id = Some(peer.member.held.founding);
            if outweighed {
                self.held = PartitionSet::EMPTY;
                self.recovered = PartitionSet::EMPTY;
                self.pairs.clear();
                self.in_flight.clear();
                self.foreign = PartitionSet::FULL;
                self.bootstrap_changed = true;
            }
        }
    }

    /// Withdraws all claims if this node was forgotten.
    fn reset_if_forgotten(&mut self, view: &View) {
        if view.lapses > self.lapses {
            self.lapses = view.lapses;
            self.held = PartitionSet::EMPTY;
            self.recovered = PartitionSet::EMPTY;
            self.pairs.clear();
            self.in_flight.clear();
            self.was_forgotten = true;
        }
    }

    /// Records that a peer may have missed writes to these partitions.
    pub fn diverged(&mut self, peer: PeerIx, partitions: &PartitionSet) {
        let pending = self.pending.entry(peer).or_insert(PartitionSet::EMPTY);
        *pending = pending.union(partitions);
        for partition in partitions.iter() {
            if let Some(pair) = self.pairs.get_mut(partition, peer) {
                pair.in_sync = None;
            }
            if let Some(in_flight) = self.in_flight.get_mut(&(partition, peer)) {
                in_flight.valid = false;
            }
        }
    }

    /// Records the result of repairing one partition.
    pub fn compared(&mut self, peer: PeerIx, partition: Partition, result: Compared) {
        if result.adopted {
            self.foreign.remove(partition);
        }

        let in_flight = self.in_flight.remove(&(partition, peer));
        if in_flight.is_some_and(|in_flight| in_flight.valid) && !result.incomplete {
            self.catch_up.repaired(peer, partition);
        }

        if let Some(pair) = self.pairs.get_mut(partition, peer) {
            // Leased keys were skipped and may have writes acknowledged without this node.
            pair.clean = result.pulled_old == 0 && !result.incomplete;
            pair.agreed = in_flight.filter(|_| result.agreed).map(|in_flight| in_flight.mark);
            let holds = in_flight.filter(|in_flight| in_flight.valid);
            pair.in_sync = holds.filter(|_| pair.clean && result.pushed_old == 0).map(|in_flight| in_flight.mark);

            // Compare again to confirm convergence, or because a claim is waiting for the peer to learn the new route.
            if pair.in_sync.is_none() || pair.agreed.is_none() && !self.held.contains(partition) {
                self.pending.entry(peer).or_insert(PartitionSet::EMPTY).insert(partition);
            }
        }

        if let Some(round) = &mut self.round {
            round.differing += result.differing;
            if let Some(left) = round.left.get_mut(&peer) {
                left.remove(partition);
            }
        }
    }

    /// Partitions whose local data has a different bootstrap ID, so their holders may never have seen it.
    pub fn foreign(&self) -> PartitionSet {
        self.foreign
    }

    /// Returns true if all local writes to the partition have been sent to every replica of the route with this
    /// fingerprint.
    pub fn is_level(&self, view: &View, partition: Partition, mark: u32) -> bool {
        if !self.can_persist {
            return false;
        }
        let level = |peer: PeerIx| {
            self.pairs.get(partition, peer).is_some_and(|pair| pair.in_sync == Some(mark))
                && !self.pending.get(&peer).is_some_and(|pending| pending.contains(partition))
        };
        let route = watermark::route(view, partition).filter(|route| route.mark == mark);
        route.is_some_and(|route| watermark::others(view, route).all(level))
    }

    /// Returns the next actions, with at most one session per peer. `filled` are the partitions with local data;
    /// `unsettled` have writes above their GC watermark.
    pub fn steps(
        &mut self,
        view: &View,
        (filled, unsettled): (&PartitionSet, &PartitionSet),
        now: UnixMs,
    ) -> Vec<Step> {
        let mut steps = Vec::new();
        if std::mem::take(&mut self.bootstrap_changed) {
            steps.push(Step::Unsettle);
        }
        if std::mem::take(&mut self.was_forgotten) {
            steps.push(Step::Lapse(PartitionSet::FULL));
        }

        let held = self.held;
        self.claim(view, now, &mut steps);
        self.release(view, filled, now, &mut steps);
        if self.held != held {
            self.next_claim_ms = now + CLAIM_EVERY_MS;
        }

        self.note_progress(view, now);
        if self.may_depart(view, filled, now) {
            steps.push(Step::Depart);
        }
        self.settle(view, unsettled, now, &mut steps);
        self.begin_round(view, now);

        for (peer, pending) in &mut self.pending {
            let waits = self.not_before_ms.get(peer).is_some_and(|at| *at > now) || self.busy.contains(peer);
            if waits || alive(view, *peer).is_none() {
                continue;
            }

            let chosen = shared_with(view, *peer, &std::mem::take(pending));
            if !chosen.is_empty() {
                self.busy.insert(*peer);
                for partition in chosen.iter() {
                    let in_flight = InFlightRepair { mark: view.route(partition).mark, valid: true };
                    self.in_flight.insert((partition, *peer), in_flight);
                }
                steps.push(Step::Compare(*peer, chosen));
            }
        }
        steps
    }

    /// Periodically proposes advancing the GC watermark of partitions that are in sync.
    fn settle(&mut self, view: &View, unsettled: &PartitionSet, now: UnixMs, steps: &mut Vec<Step>) {
        if now < self.next_settle_ms {
            return;
        }
        // Align to the interval so that replicas agree on the proposer.
        self.next_settle_ms = (now / SETTLE_EVERY_MS + 1) * SETTLE_EVERY_MS;
        let mine = watermark::mine(view, unsettled, now);
        let level: PartitionSet = mine.iter().filter(|p| self.is_level(view, *p, view.route(*p).mark)).collect();
        if !level.is_empty() {
            steps.push(Step::Settle(level));
        }
    }

    /// Claims the partitions that have been repaired with every live replica.
    fn claim(&mut self, view: &View, now: UnixMs, steps: &mut Vec<Step>) {
        self.end_discovery(view, now);
        self.reclaim(view, now);

        // An isolated node must not claim, unless it is the only member left.
        let is_last = self.bootstrap_id.is_some() && view.others().next().is_none();
        let alone = !is_last && view.others().all(|(_, peer)| peer.liveness != Liveness::Alive);
        // If no holder is known, a bootstrap node may still appear.
        let bootstrapped = self.bootstrap_id.is_some() || Partition::all().any(|p| !view.route(p).holders.is_empty());
        if !bootstrapped && self.seeds_met_ms.is_none_or(|at| now < at + BOOTSTRAP_AFTER_MS) {
            return;
        }

        let lacking = view.owned().difference(&self.held);
        let may_claim = |&partition: &Partition| {
            let route = view.route(partition);
            let settled = self.changed_ms.get(&partition).is_none_or(|at| *at + grace_ms(view) <= now);
            let compared = |peer: &PeerIx| self.pairs.get(partition, *peer).filter(|pair| pair.clean);
            let living = route.replicas().filter(|peer| *peer != view.me && view.is_alive(*peer));

            // Once most holders use the new route, the old route cannot form a quorum.
            let agrees = |peer: &&PeerIx| compared(peer).is_some_and(|pair| pair.agreed == Some(route.mark));
            let heard = route.holders.iter().filter(agrees).count() + usize::from(self.recovered.contains(partition));
            let enough_survivors =
                |(survivors, needed): (Peers, usize)| survivors.iter().filter(agrees).count() >= needed;
            let enough =
                heard >= route.holders_required(Level::Quorum) && route.after_losses().is_none_or(enough_survivors);

            // Owners claim in order. Two concurrent claimants could form a majority that other members do not know
            // about.
            let is_late = self.changed_ms.get(&partition).is_some_and(|at| *at + CLAIM_TURN_MS_MAX <= now);
            let before = || route.owners.iter().take_while(|owner| **owner != view.me);
            let is_next = is_late
                || route.holders.is_empty()
                || before().all(|owner| route.holders.contains(owner) || !view.is_alive(*owner));

            settled && !alone && enough && is_next && living.into_iter().all(|peer| compared(&peer).is_some())
        };

        let complete: PartitionSet =
            lacking.iter().filter(|partition| self.can_persist && may_claim(partition)).collect();
        if complete == lacking || now >= self.next_claim_ms {
            self.held = self.held.union(&complete);
        }
        // A claimed partition has been repaired and shares the cluster's lineage.
        self.foreign = self.foreign.difference(&self.held);

        let kept_nothing = self.recovered.is_empty() && view.claims_of_before();
        if (self.held != view.claimed() || kept_nothing) && !self.is_awaited(view, now) {
            // The first claim fixes the bootstrap ID.
            let founding = *self.bootstrap_id.get_or_insert(self.started_ms);
            steps.push(Step::Claim { partitions: self.held, founding });
        }
    }

    /// Records a completed round and starts the next when it is due.
    fn begin_round(&mut self, view: &View, now: UnixMs) {
        if let Some(round) = self.round.take_if(|round| round.left.values().all(PartitionSet::is_empty)) {
            self.last_round = Some((now, round.differing));
        }
        if now < self.next_round_ms || self.round.is_some() {
            return;
        }
        self.next_round_ms = now + ROUND_EVERY_MS;
        let mut round = Round::default();
        for partition in view.owned().iter() {
            for peer in view.route(partition).owners.iter().filter(|peer| **peer != view.me && view.is_alive(**peer)) {
                round.left.entry(*peer).or_insert(PartitionSet::EMPTY).insert(partition);
            }
        }
        for (peer, partitions) in &round.left {
            let pending = self.pending.entry(*peer).or_insert(PartitionSet::EMPTY);
            *pending = pending.union(partitions);
        }
        self.round = Some(round);
    }
}

/// The subset of `partitions` that the peer owns or holds.
fn shared_with(view: &View, peer: PeerIx, partitions: &PartitionSet) -> PartitionSet {
    partitions.iter().filter(|partition| view.route(*partition).replicas().any(|replica| replica == peer)).collect()
}

/// The peer's incarnation, if it is alive.
fn alive(view: &View, peer: PeerIx) -> Option<u64> {
    view.peer(peer).filter(|peer| peer.liveness == Liveness::Alive).map(|peer| peer.member.incarnation)
}
