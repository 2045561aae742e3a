//! Rules for the GC watermark: the version up to which every replica has all writes. Older tombstones can be dropped,
//! and older entries that appear later are known to be deleted.
//!
//! Each replica confirms that it issues no lower versions, that its writes are acknowledged, and that it has repaired
//! with every other replica since the route changed. All replicas must be alive, and the owners must equal the holders.
//! The proposer rotates, so one wrong clock cannot block progress. While a replica is down, only `sync::quorum_gc`
//! advances the watermark. Based on Garage's two-phase tombstone collection.

use super::partition_set::PartitionSet;
use super::view::{PeerIx, Route, View};
use crate::base::hlc::{UnixMs, Version};
use crate::base::slot::Partition;

/// Interval between attempts to advance the watermark.
pub const SETTLE_EVERY_MS: u64 = 5_000;
/// Minimum watermark age, so that unacknowledged writes from a former coordinator have time to arrive.
const WATERMARK_LAG_MS: u64 = 10_000;

/// The highest watermark allowed at `now`.
pub fn up_to(now: UnixMs) -> Version {
    Version::earliest_at(now.saturating_sub(WATERMARK_LAG_MS))
}

/// The local entries that other replicas never saw, although they are below those replicas' watermark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnsharedWrites {
    /// None: any entry that they lack was deleted.
    Nothing,
    /// Entries that this node wrote before its first repair.
    Own,
    /// All entries, because the bootstrap IDs differ.
    Everything,
}

impl UnsharedWrites {
    /// Returns true if `version` is included. `origin` identifies the local store.
    pub fn contains(self, version: Version, origin: u32) -> bool {
        match self {
            Self::Nothing => false,
            Self::Own => version.origin == origin,
            Self::Everything => true,
        }
    }
}

/// The repair action for a divergent key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// Pull the peer's entry.
    Wanted,
    /// Push the local entry.
    Offered,
    /// Purge the local entry; the peer has collected its tombstone.
    Dead,
    /// Do nothing: the peer will resolve it, or one side evicted the key.
    Left,
}

/// The watermarks of two replicas in a repair.
#[derive(Clone, Copy, Debug)]
pub struct Watermarks {
    /// The local GC watermark.
    pub ours: Version,
    /// The peer's GC watermark.
    pub theirs: Version,
    /// Whether this node evicts. If so, it does not pull missing keys below its watermark.
    pub evicts: bool,
    /// The local and remote versions up to which a missing key may have been evicted.
    pub evicted: (Version, Version),
}

impl Watermarks {
    /// Chooses the action for two different versions. `None` is an absent key or a tombstone below the watermark.
    pub fn difference(&self, ours: Option<Version>, theirs: Option<Version>) -> Difference {
        match (ours, theirs) {
            (Some(ours), Some(theirs)) if ours > theirs => Difference::Offered,
            (Some(ours), None) if ours > self.theirs && ours <= self.evicted.1 => Difference::Left,
            (Some(ours), None) if ours > self.theirs => Difference::Offered,
            // The peer saw this write. The key was deleted if the peer's watermark is ahead, and evicted otherwise.
            (Some(_), None) if self.ours < self.theirs => Difference::Dead,
            (Some(_), None) => Difference::Left,
            (None, Some(theirs)) if theirs <= self.ours && (self.theirs < self.ours || self.evicts) => Difference::Left,
            (None, Some(theirs)) if theirs <= self.evicted.0 => Difference::Left,
            (_, Some(_)) => Difference::Wanted,
            (None, None) => Difference::Left,
        }
    }

    /// Differences up to this version are due to eviction and ignored. [`Version::ZERO`] compares everything.
    pub fn compared_above(&self) -> Version {
        // A node that adopts a higher watermark must first find the deletions below it.
        if self.evicts && self.ours >= self.theirs { self.theirs } else { Version::ZERO }
    }

    /// Returns true if the peer's watermark covers this version, so its entry is valid regardless of age.
    pub fn vouched(&self, version: Version) -> bool {
        version <= self.theirs
    }
}

/// The rules of [`Watermarks`], extended by eviction tombstones and horizons (`storage::repair::horizon`).
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct RepairRules {
    /// The watermarks and horizons of both replicas.
    pub standing: Watermarks,
    /// The peer's horizon counts; see `is_witness`.
    pub peer_is_witness: bool,
    /// This cache is copying the partition from a holder, including the keys that it has evicted itself.
    pub backfills: bool,
}

impl RepairRules {
    /// The rules for keys that are never evicted.
    pub(crate) fn without_eviction(self) -> Self {
        Self {
            standing: Watermarks { evicts: false, evicted: Default::default(), ..self.standing },
            backfills: false,
            ..self
        }
    }

    /// The version below which local entries that the peer lacks are discarded.
    pub fn peer_horizon(&self) -> Version {
        let counts = self.standing.evicts && self.peer_is_witness && !injected_bug!(StaleAfterEviction);
        if counts { self.standing.evicted.1 } else { Version::ZERO }
    }

    /// Returns true if the local entry must be discarded. Takes precedence over [`Self::difference`].
    pub fn discards(&self, ours: Option<Version>, theirs: Option<Version>) -> bool {
        theirs.is_none() && ours.is_some_and(|ours| ours < self.peer_horizon())
    }

    /// See [`Watermarks::difference`].
    pub fn difference(&self, ours: Option<Version>, theirs: Option<Version>) -> Difference {
        let standing = self.standing;
        match (ours, theirs) {
            (None, Some(theirs)) if standing.ours.is_horizon() && theirs <= standing.ours => Difference::Left,
            (_, Some(_)) if self.backfills && ours < theirs && standing.ours <= standing.theirs => Difference::Wanted,
            // One side has evicted exactly the version that the other has.
            (Some(a), Some(b)) if standing.evicts && a.min(b) == a.max(b).predecessor() => Difference::Left,
            (None, Some(theirs)) if theirs.predecessor() == standing.evicted.0 => Difference::Left,
            (Some(ours), None) if ours.predecessor() == standing.evicted.1 => Difference::Left,
            _ => standing.difference(ours, theirs),
        }
    }

    /// See [`Watermarks::compared_above`]. A horizon on either side can invalidate entries of any age.
    pub fn compared_above(&self) -> Version {
        let Watermarks { ours, theirs, evicted, .. } = self.standing;
        let has_horizon = evicted != (Version::ZERO, Version::ZERO) || ours.is_horizon() && ours > theirs;
        if self.backfills || has_horizon { Version::ZERO } else { self.standing.compared_above() }
    }
}

/// Returns true if a member's horizon invalidates the copies of other replicas. A member that is still copying the
/// partition lacks keys that it never received, so it counts only if it restarted from disk and no majority of the
/// replicas is available without it.
pub(crate) fn is_witness(view: &View, partition: Partition, member: PeerIx) -> bool {
    let route = view.route(partition);
    let bootstrap = |peer| view.peer(peer).map(|peer| peer.member.held.founding);
    route.holders.contains(&member)
        || route.returning.contains(&member)
            && 2 * route.holders.iter().filter(|holder| view.is_alive(**holder)).count() <= route.owners.len()
            && route.holders.iter().all(|holder| bootstrap(*holder) == bootstrap(member))
}

/// Returns true if every other member that had data in `before` still runs the process that claimed it. A disk cannot
/// become older without a restart, so those members still have their writes, and a key that they lack was deleted.
pub(crate) fn holders_kept_running(before: &View, now: &View) -> bool {
    let mut had_data =
        before.others().filter(|(_, peer)| !peer.member.held.partitions.union(&peer.member.lost()).is_empty());
    had_data
        .all(|(ix, peer)| now.peer(ix).is_some_and(|later| later.member.incarnation == peer.member.held.incarnation))
}

/// The GC watermark that the live replicas may set at `now` without the others. It is rounded so that they agree.
#[doc(hidden)]
pub fn quorum_up_to(now: UnixMs) -> Version {
    up_to(now - now % SETTLE_EVERY_MS).to_horizon()
}

/// Returns true if all replicas are alive and the partition is not moving.
fn is_stable(view: &View, route: &Route) -> bool {
    !route.owners.is_empty()
        && route.owners.len() == route.holders.len()
        && route.owners.iter().all(|owner| view.is_alive(*owner) && route.holders.contains(owner))
}

/// Returns the route if the partition's watermark can advance.
pub fn route(view: &View, partition: Partition) -> Option<&Route> {
    let route = view.route(partition);
    (is_stable(view, route) && route.owners.contains(&view.me)).then_some(route)
}

/// The partitions in `unsettled` for which this node is the current proposer.
pub fn mine(view: &View, unsettled: &PartitionSet, now: UnixMs) -> PartitionSet {
    let turn = now / SETTLE_EVERY_MS;
    let is_mine = |partition: &Partition| {
        let owners = route(view, *partition).map_or(&[][..], |route| &route.owners[..]);
        let at = (turn + u64::from(partition.0)).checked_rem(owners.len() as u64);
        at.is_some_and(|at| owners[at as usize] == view.me)
    };
    unsettled.iter().filter(is_mine).collect()
}

/// The other replicas of a partition.
pub fn others(view: &View, route: &Route) -> impl Iterator<Item = PeerIx> {
    let me = view.me;
    route.owners.clone().into_iter().filter(move |peer| *peer != me)
}

#[doc(hidden)]
pub use super::deprecated::watermark::*;

#[cfg(test)]
mod tests {
    use super::*;

    fn at(time: u64) -> Option<Version> {
        Some(Version { time, origin: 1 })
    }

    #[test]
    fn watermarks_determine_repair_action() {
        use Difference::{Dead, Left, Offered, Wanted};
        let settled = |time: u64| at(time).filter(|v| v.time > 0).unwrap_or(Version::ZERO);
        for (settled_here, settled_there, evicts, ours, theirs, follows) in [
            // No watermark: copy the missing entry.
            (0, 0, false, at(5), None, Offered),
            (0, 0, false, None, at(5), Wanted),
            (0, 0, true, None, at(5), Wanted),
            // Present on both sides: the newer wins.
            (9, 9, false, at(5), at(6), Wanted),
            (9, 9, true, at(6), at(5), Offered),
            // Missing below the peer's watermark: deleted.
            (0, 9, false, at(9), None, Dead),
            (8, 9, false, at(5), None, Dead),
            (0, 9, false, at(10), None, Offered),
            // Missing below the local watermark: left to the peer.
            (9, 0, false, None, at(9), Left),
            (9, 0, false, None, at(10), Wanted),
            // Below both watermarks: evicted or late. Pull it unless this node evicts.
            (9, 9, false, at(5), None, Left),
            (9, 9, false, None, at(5), Wanted),
            (9, 9, true, None, at(5), Left),
            (9, 9, true, None, at(10), Wanted),
        ] {
            let evicted = (Version::ZERO, Version::ZERO);
            let standing = Watermarks { ours: settled(settled_here), theirs: settled(settled_there), evicts, evicted };
            let found = standing.difference(ours, theirs);
            assert_eq!(found, follows, "{standing:?} {ours:?} {theirs:?}");
        }
    }

    #[test]
    fn evicted_keys_are_not_repaired() {
        use Difference::{Dead, Left, Offered, Wanted};
        let [three, six] = [3, 6].map(|time| Version { time, origin: 1 });
        let standing = Watermarks { ours: three, theirs: three, evicts: true, evicted: (six, Version::ZERO) };
        assert_eq!(standing.difference(None, at(6)), Left);
        assert_eq!(standing.difference(None, at(7)), Wanted);
        assert_eq!(standing.difference(at(6), None), Offered, "nothing was evicted there");
        let standing = Watermarks { evicted: (Version::ZERO, six), ..standing };
        assert_eq!(standing.difference(at(6), None), Left);
        assert_eq!(standing.difference(at(7), None), Offered);
        assert_eq!(standing.difference(None, at(6)), Wanted);
        // Updates and deletions are still repaired.
        let standing = Watermarks { evicted: (six, six), ..standing };
        assert_eq!(standing.difference(at(4), at(5)), Wanted);
        assert_eq!(standing.difference(at(5), at(4)), Offered);
        assert_eq!(Watermarks { theirs: six, ..standing }.difference(at(5), None), Dead);
    }

    #[test]
    fn unshared_writes_are_identified_by_origin() {
        let version = Version { time: 5, origin: 7 };
        assert!(!UnsharedWrites::Nothing.contains(version, 7));
        assert!(UnsharedWrites::Own.contains(version, 7) && !UnsharedWrites::Own.contains(version, 8));
        assert!(UnsharedWrites::Everything.contains(version, 8));
    }
}
