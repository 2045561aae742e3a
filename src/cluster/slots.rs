//! Converts the cluster view to Redis Cluster slot ranges.

use std::collections::BTreeSet;

use smallvec::SmallVec;

use super::view::{PeerIx, Peers, Route, View};
use crate::base::slot::{Partition, SLOTS, SLOTS_PER_PARTITION, Slot};
use crate::base::vec_map::VecMap;

/// Maximum members listed per range. Keeps replies small in large, fully replicated clusters.
pub const RANGE_MEMBERS_MAX: usize = 16;

/// Consecutive slots served by the same members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotRange {
    /// Its first slot.
    pub first: Slot,
    /// Its last slot.
    pub last: Slot,
    /// The coordinator, then the other candidates by ID. Empty if the range is unavailable.
    pub serving: Peers,
    /// Owners and holders that are down or still lack the data, by id.
    pub absent: Peers,
}

/// All slots in order. Adjacent ranges with the same members are merged. In strong mode, the leader has all slots.
pub fn ranges(view: &View) -> Vec<SlotRange> {
    if let Some((leader, _)) = view.leader_for_clients() {
        let voters = view.roles().into_iter().flat_map(|roles| &roles.voters).filter_map(|id| Some(view.find(id)?.0));
        let followers = voters.filter(|voter| *voter != leader && view.is_public(*voter));
        let (mut serving, absent): (Peers, Peers) = followers.partition(|voter| view.is_alive(*voter));
        serving.insert(0, leader);
        return vec![SlotRange { first: Slot(0), last: Slot(SLOTS - 1), serving, absent }];
    }
    let mut ranges: Vec<SlotRange> = Vec::new();
    for partition in Partition::all() {
        let route = view.route(partition);
        let serving = serving(view, route);
        let absent = absent(view, route);
        let last = Slot(partition.first_slot().0 + SLOTS_PER_PARTITION - 1);
        match ranges.last_mut() {
            Some(range) if range.serving == serving && range.absent == absent => range.last = last,
            _ => ranges.push(SlotRange { first: partition.first_slot(), last, serving, absent }),
        }
    }
    ranges
}

fn serving(view: &View, route: &Route) -> Peers {
    let mut serving: Peers = route.serving.iter().copied().filter(|peer| view.is_public(*peer)).collect();
    if serving.is_empty() && !route.serving.is_empty() {
        // Any member forwards requests to those that clients cannot reach.
        let others = view.peers().filter(|(ix, _)| view.is_public(*ix) && view.is_alive(*ix));
        serving.extend(others.min_by_key(|(_, peer)| &peer.member.id).map(|(ix, _)| ix));
    }
    if let Some(others) = serving.get_mut(1..) {
        sort(view, others);
    }
    serving.truncate(RANGE_MEMBERS_MAX);
    serving
}

fn absent(view: &View, route: &Route) -> Peers {
    let mut absent: Peers =
        route.replicas().filter(|peer| !route.serving.contains(peer) && view.is_public(*peer)).collect();
    sort(view, &mut absent);
    absent.truncate(RANGE_MEMBERS_MAX);
    absent
}

/// Sorts by ID, which is the same on every node, unlike the index.
fn sort(view: &View, peers: &mut [PeerIx]) {
    peers.sort_unstable_by_key(|peer| view.peer(*peer).map(|peer| &peer.member.id));
}

/// Truncates the replica lists so that all ranges of a primary have the same length.
///
/// redis-py keeps one round-robin index per primary and fails on a range with fewer replicas.
pub fn evened(mut ranges: Vec<SlotRange>) -> Vec<SlotRange> {
    let mut fewest: VecMap<PeerIx, usize> = VecMap::new();
    for serving in ranges.iter().map(|range| &range.serving) {
        if let Some(leader) = serving.first() {
            let least = fewest.entry(*leader).or_insert(serving.len());
            *least = serving.len().min(*least);
        }
    }
    for range in &mut ranges {
        if let Some(least) = range.serving.first().and_then(|leader| fewest.get(leader)) {
            range.serving.truncate(*least);
        }
    }
    ranges
}

/// Orders the ranges so that, where possible, all members but one appear as a replica before they appear as a primary.
///
/// redis-py keeps the first role that it sees for a node, and combines `DBSIZE`, `KEYS` and `SCAN` over all primaries.
/// Each Trellis node answers for the whole cluster, so redis-py must ask only one.
pub fn introduced(ranges: Vec<SlotRange>) -> Vec<SlotRange> {
    let mut known: BTreeSet<PeerIx> = BTreeSet::new();
    let mut ordered = Vec::with_capacity(ranges.len());
    let mut left = ranges;
    while !left.is_empty() {
        let before = ordered.len();
        let mut later = Vec::new();
        for range in left {
            if range.serving.first().is_none_or(|leader| known.contains(leader)) {
                known.extend(&range.serving);
                ordered.push(range);
            } else {
                later.push(range);
            }
        }
        if ordered.len() == before {
            let first = later.remove(0);
            known.extend(&first.serving);
            ordered.push(first);
        }
        left = later;
    }
    ordered
}

/// Completes [`introduced`] when there are too few copies for reordering to suffice: every further member that would
/// first appear as a primary is listed as a replica in the ranges of the first primary.
pub(crate) fn all_introduced(ranges: Vec<SlotRange>) -> Vec<SlotRange> {
    let mut ranges = introduced(ranges);
    let mut known = BTreeSet::<PeerIx>::new();
    let mut primaries = Vec::<PeerIx>::new();
    for range in &ranges {
        primaries.extend(range.serving.first().filter(|leader| !known.contains(leader)));
        known.extend(&range.serving);
    }
    for range in ranges.iter_mut().filter(|range| range.serving.first() == primaries.first()) {
        range.serving.extend(primaries.iter().skip(1).copied());
    }
    ranges
}

/// Lists one coordinator, selected by `draw`, as the primary of every served range, and the others as its replicas.
/// The primary differs from `seed` if possible, so a client that ignores replicas still knows two addresses.
pub(crate) fn with_one_primary(mut ranges: Vec<SlotRange>, seed: PeerIx, draw: u64) -> Vec<SlotRange> {
    let mut candidates: BTreeSet<PeerIx> = ranges.iter().filter_map(|range| range.serving.first().copied()).collect();
    candidates.remove(&seed);
    let primary = candidates.iter().nth(draw as usize % candidates.len().max(1)).copied().unwrap_or(seed);
    for range in ranges.iter_mut().filter(|range| !range.serving.is_empty()) {
        range.serving.retain(|peer| *peer != primary);
        range.serving.insert(0, primary);
    }
    ranges
}

/// The slots that `peer` coordinates, as inclusive ranges.
pub fn led_by(ranges: &[SlotRange], peer: PeerIx) -> SmallVec<[(u16, u16); 4]> {
    let mut runs: SmallVec<[(u16, u16); 4]> = SmallVec::new();
    for range in ranges.iter().filter(|range| range.serving.first() == Some(&peer)) {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == range.first.0 => *last = range.last.0,
            _ => runs.push((range.first.0, range.last.0)),
        }
    }
    runs
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::base::slot::SLOTS;
    use crate::cluster::fixtures::{id, member, view_of, with_claims};
    use crate::cluster::membership::{Member, Membership};
    use crate::cluster::partition_set::PartitionSet;
    use crate::cluster::ring::Ring;
    use crate::cluster::view::Liveness;

    /// The view of `a`. Members in `late` hold nothing; the others hold everything.
    fn drawn(names: &[&str], late: &[&str], down: &[&str], replication: u16) -> View {
        let held = |name| if late.contains(name) { PartitionSet::EMPTY } else { PartitionSet::FULL };
        let liveness = |name| if down.contains(name) { Liveness::Down } else { Liveness::Alive };
        let all = names.iter().chain(late);
        let membership = with_claims(all.clone().map(|name| (Member { replication, ..member(name) }, held(name))));
        view_of("a", &membership, all.map(|name| (*name, liveness(name))))
    }

    /// The ranges when every member holds exactly its own partitions.
    fn placed(names: &[String], replication: u16) -> Vec<SlotRange> {
        let mut membership = Membership::default();
        for name in names {
            membership.join(Member { replication, ..member(name) }).unwrap();
        }
        let ring = Ring::build(&membership);
        for name in names {
            let owns = |p: &Partition| ring.owners(*p).any(|owner| owner.id == id(name));
            let held: PartitionSet = Partition::all().filter(owns).collect();
            membership.set_held(&id(name), 10, held, 1, &PartitionSet::FULL).unwrap();
        }
        ranges(&view_of(&names[0], &membership, names.iter().map(|name| (name.as_str(), Liveness::Alive))))
    }

    fn peer(view: &View, name: &str) -> PeerIx {
        view.find(&id(name)).unwrap().0
    }

    fn names(count: usize) -> Vec<String> {
        (0..count).map(|n| format!("n{n}")).collect()
    }

    #[test]
    fn ranges_cover_every_slot_once_and_neighbours_differ() {
        for (members, replication) in [(1, 3), (3, 3), (5, 2), (100, 3)] {
            let ranges = placed(&names(members), replication);
            assert_eq!((ranges[0].first.0, ranges[ranges.len() - 1].last.0), (0, SLOTS - 1));
            for pair in ranges.windows(2) {
                assert_eq!(pair[0].last.0 + 1, pair[1].first.0);
                assert!(pair[0].serving != pair[1].serving || pair[0].absent != pair[1].absent);
            }
            assert!(ranges.iter().all(|range| range.serving.len() == members.min(usize::from(replication))));
        }
        assert_eq!(placed(&names(1), 3).len(), 1);
    }

    #[test]
    fn primary_is_the_coordinator() {
        let view = drawn(&["a", "b", "c"], &[], &[], 3);
        for range in ranges(&view) {
            for slot in [range.first, range.last] {
                assert_eq!(range.serving.first(), view.route(slot.partition()).serving.first());
            }
        }
    }

    #[test]
    fn down_and_joining_members_do_not_serve() {
        let view = drawn(&["a", "b", "c"], &["d"], &["b"], 4);
        for range in ranges(&view) {
            let asked: BTreeSet<PeerIx> = range.serving.iter().copied().collect();
            assert_eq!(asked, [peer(&view, "a"), peer(&view, "c")].into());
            assert_eq!(range.absent.len(), 2);
        }
        assert!(led_by(&ranges(&view), peer(&view, "d")).is_empty());
        let nobody = drawn(&["a", "b"], &[], &["b"], 1);
        let unserved = ranges(&nobody).into_iter().filter(|range| range.serving.is_empty()).count();
        assert_eq!(unserved, 0, "`a` holds everything, whoever owns it");
    }

    #[test]
    fn primaries_cover_all_slots() {
        let members = names(7);
        let ranges = placed(&members, 3);
        let led = |n: u32| led_by(&ranges, PeerIx(n)).iter().map(|(first, last)| last - first + 1).sum::<u16>();
        assert_eq!((0..7).map(led).sum::<u16>(), SLOTS);
        assert!((0..7).all(|n| led(n) > 0));
    }

    #[test]
    fn ranges_of_a_primary_have_equal_length() {
        let range = |first, serving: &[u32]| SlotRange {
            first: Slot(first),
            last: Slot(first),
            serving: serving.iter().map(|n| PeerIx(*n)).collect(),
            absent: Peers::new(),
        };
        let evened = evened(vec![range(0, &[1, 2, 3]), range(1, &[2, 1, 3]), range(2, &[1, 3]), range(3, &[])]);
        assert_eq!(evened, [range(0, &[1, 2]), range(1, &[2, 1, 3]), range(2, &[1, 3]), range(3, &[])]);
    }

    #[test]
    fn only_one_member_first_appears_as_primary() {
        for members in [3, 4, 6, 40] {
            let ordered = introduced(placed(&names(members), 3));
            let mut seen = BTreeSet::new();
            let mut led_first = 0;
            for range in &ordered {
                led_first += usize::from(seen.insert(range.serving[0]));
                seen.extend(range.serving.iter().copied());
            }
            assert_eq!((seen.len(), led_first), (members, 1));
            let mut sorted = ordered;
            sorted.sort_by_key(|range| range.first);
            assert_eq!(sorted, placed(&names(members), 3), "nothing is lost");
        }
        let alone = introduced(placed(&names(4), 1));
        assert_eq!(alone.len(), placed(&names(4), 1).len(), "without copies nobody follows");
    }
}
