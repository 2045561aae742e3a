//! Tracks how long members have been down and decides whether one may be forgotten without losing a write acknowledged
//! at quorum.

use std::time::Duration;

use super::partition_set::PartitionSet;
use super::view::{Liveness, PeerIx, Peers, View};
use crate::base::hlc::UnixMs;
use crate::base::id::NodeId;
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;

/// A longer gap between ticks means that this node was paused. Twice the tick interval.
const ABSENT_MS: u64 = 2_000;

/// Member downtime as observed by this node.
#[derive(Debug, Default)]
pub struct Absences {
    /// This node's uptime when each member went down.
    since: VecMap<NodeId, Duration>,
    last_tick_ms: UnixMs,
}

impl Absences {
    /// Records a liveness change.
    pub fn record_liveness(&mut self, id: &NodeId, is_alive: bool, uptime: Duration) {
        if is_alive {
            self.since.remove(id);
        } else {
            self.since.entry(id.clone()).or_insert(uptime);
        }
    }

    /// Call once per second. `wall_ms` need not be accurate, but must advance while the machine is suspended.
    pub fn tick(&mut self, view: &View, uptime: Duration, wall_ms: UnixMs) {
        let last_tick_ms = std::mem::replace(&mut self.last_tick_ms, wall_ms);
        if wall_ms.abs_diff(last_tick_ms) > ABSENT_MS || !sees_majority(view) {
            // A paused or isolated node has missed failures and writes, so restart the timers.
            for since in self.since.values_mut() {
                *since = uptime;
            }
        }
        for (_, peer) in view.others() {
            match peer.liveness {
                // A restarted member appears down until its new incarnation is known.
                Liveness::Alive => drop(self.since.remove(&peer.member.id)),
                Liveness::Suspect => {}
                // There is no event for a member that failed before this node started.
                Liveness::Down => drop(self.since.entry(peer.member.id.clone()).or_insert(uptime)),
            }
        }
    }

    /// Returns true if the member has been down for at least `after`.
    pub fn is_long(&self, id: &NodeId, uptime: Duration, after: Duration) -> bool {
        self.since.get(id).is_some_and(|since| uptime.saturating_sub(*since) >= after)
    }

    /// Stops tracking a member.
    pub fn forget(&mut self, id: &NodeId) {
        self.since.remove(id);
    }
}

/// Returns true if the live members have every acknowledged write to `peer`'s partitions.
///
/// Unless most holders are alive, the absent ones may have acknowledged writes among themselves. A refused connection
/// proves nothing: the member may have a disk, or be with the majority behind a firewall.
pub fn may_forget(view: &View, peer: PeerIx) -> bool {
    // A member that failed again before renewing its claim counts with its previous claim.
    let kept: Vec<(PeerIx, PartitionSet)> =
        view.peers().map(|(ix, peer)| (ix, peer.member.held_before())).filter(|(_, kept)| !kept.is_empty()).collect();
    Partition::all().all(|partition| {
        let route = view.route(partition);
        let kept = kept.iter().filter(|(ix, kept)| kept.contains(partition) && !route.holders.contains(ix));
        let holders: Peers = route.holders.iter().copied().chain(kept.map(|(ix, _)| *ix)).collect();
        let alive = |of: &Peers| of.iter().filter(|holder| view.is_alive(**holder)).count();
        // This member may have the only copy of data that others lost.
        let left = |(survivors, needed): (Peers, usize)| !survivors.contains(&peer) || alive(&survivors) >= needed;
        !holders.contains(&peer) || 2 * alive(&holders) > holders.len() && route.after_losses().is_none_or(left)
    })
}

/// Returns true if most owners are alive. An isolated node cannot measure downtime. Members without partitions are
/// ignored, because each restart of an unnamed node leaves such a record.
fn sees_majority(view: &View) -> bool {
    let owners = view.peers().filter(|(_, peer)| peer.partitions > 0);
    let (here, away): (Vec<PeerIx>, Vec<PeerIx>) = owners.map(|(ix, _)| ix).partition(|ix| view.is_alive(*ix));
    away.is_empty() || here.len() > away.len()
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::cluster::fixtures::{id, member, view_of, with_claims};
    use crate::cluster::membership::Member;
    use crate::cluster::partition_set::PartitionSet;

    /// The view of `a`, with every member holding all partitions.
    fn view(members: &[&str], alive: &[&str]) -> View {
        // Members named `former*` own nothing.
        let member = |name: &&str| Member { weight: u16::from(!name.starts_with("former")), ..member(name) };
        let membership = with_claims(members.iter().map(|name| (member(name), PartitionSet::FULL)));
        view_of("a", &membership, alive.iter().map(|name| (*name, Liveness::Alive)))
    }

    fn may(members: &[&str], alive: &[&str]) -> bool {
        let view = view(members, alive);
        may_forget(&view, view.find(&id("c")).unwrap().0)
    }

    #[test]
    fn majority_counts_only_owners() {
        for (alive, most) in [(&["b", "c"][..], true), (&["b"], true), (&[], false)] {
            assert_eq!(sees_majority(&view(&["a", "b", "c"], alive)), most, "{alive:?}");
        }
        assert!(!sees_majority(&view(&["a", "b"], &[])));
        assert!(sees_majority(&view(&["a", "b", "c", "former-a", "former-b", "former-c"], &["b", "c"])));
    }

    /// Counts the ticks after `before` until `b` has been down for ten seconds.
    fn looks_until_long(mut absences: Absences, before: u64, wall_ms: impl Fn(u64) -> UnixMs) -> u64 {
        let view = view(&["a", "b", "c"], &["c"]);
        let looks = (before + 1..before + 60).take_while(|second| {
            let uptime = Duration::from_secs(*second);
            absences.tick(&view, uptime, wall_ms(*second));
            !absences.is_long(&id("b"), uptime, Duration::from_secs(10))
        });
        looks.count() as u64
    }

    #[test]
    fn local_pause_is_not_downtime() {
        assert_eq!(looks_until_long(Absences::default(), 0, |second| second * 1_000), 10);
        // A one-hour suspend after five seconds, invisible to the monotonic clock.
        let suspended = |second| second * 1_000 + if second > 5 { 3_600_000 } else { 0 };
        assert_eq!(looks_until_long(Absences::default(), 0, suspended), 15);
    }

    /// A restart between two ticks must not cause a live member to be forgotten.
    #[test]
    fn restarted_member_is_not_absent() {
        let mut absences = Absences::default();
        let wall_ms = |second| second * 1_000;
        absences.record_liveness(&id("b"), true, Duration::from_secs(1));
        absences.tick(&view(&["a", "b", "c"], &["c"]), Duration::from_secs(1), wall_ms(1));
        for second in 2..20 {
            absences.tick(&view(&["a", "b", "c"], &["b", "c"]), Duration::from_secs(second), wall_ms(second));
            assert!(!absences.is_long(&id("b"), Duration::from_secs(second), Duration::from_secs(10)));
        }
        assert_eq!(looks_until_long(absences, 20, wall_ms), 10, "what was before does not count against it either");
    }

    #[test]
    fn forgetting_requires_a_live_majority() {
        assert!(may(&["a", "b", "c"], &["b"]));
        assert!(!may(&["a", "b", "c"], &[]), "b and c may have acknowledged what a never saw");
        assert!(!may(&["a", "c"], &[]));
    }
}
