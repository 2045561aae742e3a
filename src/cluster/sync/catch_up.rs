//! Decides when a node in standby has caught up, and tracks the writes that its peers have missed.
//!
//! The node polls every live replica for its backlog. Once a replica has delivered its hints and queued writes, the
//! node repairs the partitions that the replica reported. After a short pause there are none, so one round trip is
//! enough.

use std::collections::BTreeSet;

use super::Planner;
use crate::base::hlc::UnixMs;
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::{PeerIx, View};

/// A replica that gossip reports as alive but that fails every poll for this long is no longer waited for.
pub(super) const UNREACHABLE_MS_MAX: u64 = 1_000;

/// A replica's report on the writes that this node has missed. The fields are those of `Answer::Backlog`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backlog {
    pub(crate) missed: PartitionSet,
    pub(crate) drained: bool,
    pub(crate) behind: bool,
}

/// Missed writes in both directions.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// The number of the standby that `sources` belongs to.
    standby: u64,
    /// The replicas that this node catches up from.
    sources: VecMap<PeerIx, Source>,
    /// Partitions in which each peer has missed writes since their last repair.
    missed_by: VecMap<PeerIx, PartitionSet>,
}

#[derive(Debug, Default)]
struct Source {
    /// Partitions still to be repaired.
    missed: PartitionSet,
    /// `None` before the first reply.
    drained: Option<bool>,
    behind: bool,
    poll_in_flight: bool,
    failing_since: Option<UnixMs>,
}

impl Source {
    fn has_backlog(&self) -> bool {
        self.drained == Some(false) || !self.missed.is_empty()
    }

    fn is_done(&self, view: &View, now: UnixMs) -> bool {
        self.drained.is_some() && !self.has_backlog()
            || self.failing_since.is_some_and(|at| at + view.granted_round_trip.allow_ms(UNREACHABLE_MS_MAX, 6) <= now)
    }
}

impl CatchUp {
    /// A member that is down misses the writes of every coordinator, and those may lose their hints.
    pub(super) fn view_changed(&mut self, view: &View) {
        self.missed_by.retain(|peer, _| view.peer(*peer).is_some());
        let down = view.others().filter(|(peer, _)| !view.may_answer(*peer));
        self.missed_by.extend(down.map(|(peer, _)| (peer, PartitionSet::FULL)));
    }

    /// Records a complete repair that began after the last missed write.
    pub(super) fn repaired(&mut self, peer: PeerIx, partition: Partition) {
        let source = self.sources.get_mut(&peer).filter(|source| source.drained == Some(true));
        for missed in source.map(|source| &mut source.missed).into_iter().chain(self.missed_by.get_mut(&peer)) {
            missed.remove(partition);
        }
    }

    /// Returns true if this node is known to lack writes.
    pub(super) fn is_behind(&self) -> bool {
        self.sources.values().any(Source::has_backlog)
    }
}

impl Planner {
    /// Records that writes to these partitions could not be delivered to a peer, and schedules their repair.
    pub(crate) fn undelivered(&mut self, peer: PeerIx, partitions: &PartitionSet) {
        let missed = self.catch_up.missed_by.entry(peer).or_default();
        *missed = missed.union(partitions);
        self.diverged(peer, partitions);
    }

    /// The reply to a peer's poll. `drained` says whether the peer has acknowledged everything queued for it.
    pub(crate) fn backlog_of(&self, view: &View, peer: PeerIx, drained: bool) -> Backlog {
        Backlog {
            // A repair cannot complete while the disk here refuses writes, so the peer must not wait for one.
            missed: self.catch_up.missed_by.get(&peer).filter(|_| self.can_persist).copied().unwrap_or_default(),
            drained: drained && view.may_answer(peer),
            behind: view.standby.is_held() || !self.can_persist || self.catch_up.is_behind(),
        }
    }

    /// Returns the replicas to poll now. Each result goes to [`Self::polled`].
    pub(crate) fn polls(&mut self, view: &View, standby: u64) -> Vec<PeerIx> {
        if std::mem::replace(&mut self.catch_up.standby, standby) != standby {
            for source in self.catch_up.sources.values_mut() {
                *source = Source { missed: source.missed, ..Source::default() };
            }
        }
        self.update_sources(view);
        let sources = self.catch_up.sources.iter_mut();
        sources
            .filter_map(|(peer, source)| (!std::mem::replace(&mut source.poll_in_flight, true)).then_some(*peer))
            .collect()
    }

    /// Records the result of a poll; `None` if it failed.
    pub(crate) fn polled(&mut self, standby: u64, peer: PeerIx, backlog: Option<Backlog>, now: UnixMs) {
        let Some(source) = self.catch_up.sources.get_mut(&peer).filter(|_| self.catch_up.standby == standby) else {
            return;
        };
        source.poll_in_flight = false;
        let Some(backlog) = backlog else {
            source.failing_since.get_or_insert(now);
            return;
        };
        // A peer that has stored writes which this node cannot store is the better coordinator, whatever its state.
        let is_ahead = !self.can_persist && !backlog.missed.is_empty();
        source.failing_since = None;
        source.behind = backlog.behind && !is_ahead;
        if source.drained != Some(true) {
            let missed = source.missed.union(&backlog.missed).intersection(&self.held.union(&self.recovered));
            source.missed = missed;
            source.drained = Some(backlog.drained);
            if backlog.drained {
                self.diverged(peer, &missed);
            }
        }
    }

    /// For a cache: withdraws the claim on partitions in which all other holders, a majority, report missed writes, and
    /// copies them again as after a restart. The cache has missed reads too, so it would evict hot keys to make room
    /// for the writes, and its horizon would then invalidate those keys on the other replicas.
    pub(crate) fn resynchronise_missed(&mut self, view: &View) {
        let held = self.held;
        for partition in held.intersection(&view.owned()).iter() {
            let route = view.route(partition);
            let others = || route.holders.iter().filter(|peer| **peer != view.me);
            let is_ahead = |peer| {
                self.catch_up
                    .sources
                    .get(peer)
                    .is_some_and(|source| !source.behind && source.missed.contains(partition))
            };
            if 2 * others().count() > route.owners.len() && others().all(is_ahead) {
                self.held.remove(partition);
                self.recovered.insert(partition);
                self.pairs.forget(partition);
            }
        }
    }

    /// Ends the standby if every source is done. Otherwise tells the routers which replicas are behind as well.
    pub(crate) fn update_standby(&mut self, view: &View, now: UnixMs) {
        if view.standby.current() != Some(self.catch_up.standby) {
            return;
        }
        self.update_sources(view);
        let CatchUp { standby, sources, .. } = &mut self.catch_up;
        if !view.standby.is_held() && sources.values().all(|source| source.is_done(view, now)) {
            sources.clear();
            view.standby.end(*standby);
        } else {
            let behind: BTreeSet<PeerIx> =
                sources.iter().filter(|(_, source)| source.behind).map(|(peer, _)| *peer).collect();
            view.standby.set_peers_behind(behind);
        }
    }

    /// The sources are the members that are not down and hold a partition together with this node.
    fn update_sources(&mut self, view: &View) {
        let mut previous = std::mem::take(&mut self.catch_up.sources);
        for (peer, details) in view.others().filter(|(peer, _)| view.may_answer(*peer)) {
            let shared = details.member.held_now().intersection(&view.claimed());
            if !shared.is_empty() {
                let source = previous.remove(&peer).unwrap_or_default();
                self.catch_up.sources.insert(peer, Source { missed: source.missed.intersection(&shared), ..source });
            }
        }
    }
}
