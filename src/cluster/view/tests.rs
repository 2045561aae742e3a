//! Tests of routing order, claims and quorums during rebalancing.

use proptest::prelude::*;

use super::*;
use crate::base::slot::PARTITIONS;
use crate::cluster::fixtures::{id, member, view_of};

const FIRST: Partition = Partition(0);

/// A member's liveness, claim and bootstrap ID.
#[derive(Clone, Debug)]
struct Seen {
    name: &'static str,
    liveness: Liveness,
    held: PartitionSet,
    founding: u64,
}

fn seen(name: &'static str, liveness: Liveness, held: PartitionSet) -> Seen {
    Seen { name, liveness, held, founding: 1 }
}

fn membership(of: &[Seen], replication: u16) -> Membership {
    let mut membership = Membership::default();
    for Seen { name, held, founding, .. } in of {
        membership.join(Member { replication, ..member(name) }).unwrap();
        membership.set_held(&id(name), 10, *held, *founding, &PartitionSet::FULL).unwrap();
    }
    membership
}

fn liveness_reports(of: &[Seen]) -> BTreeMap<NodeId, LivenessReport> {
    let address = "10.0.0.1:5000".parse().unwrap();
    let liveness_report =
        |seen: &Seen| (id(seen.name), LivenessReport { liveness: seen.liveness, incarnation: 10, address });
    of.iter().map(liveness_report).collect()
}

/// Builds the view of `me`.
fn draw(me: &str, of: &[Seen], replication: u16) -> View {
    view_of(me, &membership(of, replication), of.iter().map(|seen| (seen.name, seen.liveness)))
}

fn names(view: &View, peers: &[PeerIx]) -> Vec<String> {
    peers.iter().map(|ix| view.peer(*ix).unwrap().member.id.to_string()).collect()
}

use Liveness::{Alive, Down, Suspect};

#[test]
fn living_holders_are_asked_first_then_suspects_then_living_owners() {
    let all = PartitionSet::FULL;
    let none = PartitionSet::EMPTY;
    // `me` holds nothing, so that only the others' states decide.
    let serving = |a: (Liveness, PartitionSet), b: (Liveness, PartitionSet)| {
        let view = draw("me", &[seen("a", a.0, a.1), seen("b", b.0, b.1), seen("me", Alive, none)], 3);
        let mut serving = names(&view, &view.route(FIRST).serving);
        serving.sort();
        serving.join(" ")
    };
    assert_eq!(serving((Alive, all), (Alive, all)), "a b");
    assert_eq!(serving((Alive, all), (Suspect, all)), "a", "a suspect is passed over while another holder lives");
    assert_eq!(serving((Alive, none), (Suspect, all)), "b", "a suspect that holds beats an owner that lacks");
    assert_eq!(
        serving((Alive, none), (Down, all)),
        "a me",
        "with every holder down the living owners are all there is"
    );
    assert_eq!(serving((Down, all), (Down, all)), "me");
    assert_eq!(serving((Alive, none), (Alive, none)), "a b me");
}

#[test]
fn the_order_of_serving_is_that_of_the_ring() {
    let all = [seen("a", Alive, PartitionSet::FULL), seen("b", Alive, PartitionSet::FULL)];
    let view = draw("a", &all, 2);
    for partition in Partition::all() {
        let owners: Vec<String> = view.ring.owners(partition).map(|owner| owner.id.to_string()).collect();
        let route = view.route(partition);
        assert_eq!(names(&view, &route.owners), owners);
        assert_eq!((&route.holders, &route.serving), (&route.owners, &route.owners));
    }
    assert_eq!(view.owned(), PartitionSet::FULL);
}

#[test]
fn while_ownership_moves_every_level_needs_both_sets() {
    let full = PartitionSet::FULL;
    let view = draw("a", &[seen("a", Alive, full), seen("b", Alive, PartitionSet::EMPTY)], 1);
    let moving = Partition::all().find(|p| names(&view, &view.route(*p).owners) == ["b"]).unwrap();
    let route = view.route(moving);
    assert_eq!(names(&view, &route.holders), ["a"]);
    assert_eq!(names(&view, &route.serving), ["a"], "the joiner is not asked for what it has not got");
    assert_eq!(names(&view, &route.replicas().collect::<Vec<_>>()), ["b", "a"]);
    let needed = |required: Required| -> Vec<(Vec<String>, usize)> {
        required.sets.iter().map(|(peers, n)| (names(&view, peers), *n)).collect()
    };
    assert_eq!(needed(route.required(Level::Quorum)), [(vec!["b".into()], 1), (vec!["a".into()], 1)]);
    let settled = Partition::all().find(|p| names(&view, &view.route(*p).owners) == ["a"]).unwrap();
    assert_eq!(needed(view.route(settled).required(Level::All)), [(vec!["a".into()], 1)]);
    assert_eq!(view.under_replicated(), usize::from(view.peer(view.find(&id("b")).unwrap().0).unwrap().partitions));
}

#[test]
fn holders_suffice_without_owners() {
    let mut membership = membership(&[seen("a", Alive, PartitionSet::FULL), seen("b", Alive, PartitionSet::EMPTY)], 3);
    for name in ["a", "b"] {
        let member = membership.member(&id(name)).unwrap().clone();
        membership.join(Member { weight: 0, ..member }).unwrap();
    }
    let view = view_of("b", &membership, [("a", Alive)]);
    let route = view.route(FIRST);
    assert_eq!((route.owners.len(), names(&view, &route.serving)), (0, vec!["a".to_owned()]));
    let required = route.required(Level::Quorum);
    assert_eq!(required.sets.iter().map(|(of, n)| (of.len(), *n)).collect::<Vec<_>>(), [(1, 1)]);
    let nobody = Route::default();
    assert_eq!(nobody.required(Level::One).sets[0].1, 1, "an empty route is unsatisfiable");
}

#[test]
fn a_member_whose_address_was_taken_over_holds_nothing() {
    let all = PartitionSet::FULL;
    let mut membership = membership(&[seen("a", Down, all), seen("b", Alive, all), seen("me", Alive, all)], 3);
    let heir = Member { address: member("a").address, incarnation: 11, ..member("heir") };
    membership.join(heir).unwrap();
    let view = view_of("me", &membership, [("b", Alive)]);
    let mut route = [&view.route(FIRST).owners, &view.route(FIRST).holders].map(|peers| names(&view, peers));
    for names in &mut route {
        names.sort();
    }
    assert_eq!(route, [vec!["b", "heir", "me"], vec!["b", "me"]]);
    assert!(view.find(&id("a")).is_some(), "it is listed until it is forgotten");
}

#[test]
fn larger_then_older_bootstrap_wins() {
    let bootstrap_node = |name, founding| Seen { founding, ..seen(name, Alive, PartitionSet::FULL) };
    let holders = |all: &[Seen]| {
        let view = draw(all[0].name, all, 3);
        let mut names = names(&view, &view.route(FIRST).holders);
        names.sort();
        names.join(" ")
    };
    assert_eq!(holders(&[bootstrap_node("a", 7), bootstrap_node("b", 5)]), "b", "the older of two");
    assert_eq!(
        holders(&[bootstrap_node("a", 7), bootstrap_node("b", 5), bootstrap_node("c", 7)]),
        "a c",
        "two against one"
    );
    let bystander = seen("c", Alive, PartitionSet::EMPTY);
    assert_eq!(holders(&[bootstrap_node("a", 7), bootstrap_node("b", 5), Seen { founding: 7, ..bystander }]), "b");
}

#[test]
fn liveness_is_per_incarnation() {
    let all = [seen("a", Alive, PartitionSet::FULL), seen("b", Alive, PartitionSet::FULL)];
    let mut membership = membership(&all, 2);
    membership.join(Member { incarnation: 11, replication: 2, ..member("b") }).unwrap();
    let mut view_builder = ViewBuilder::new(id("a"));
    let ring = Arc::new(Ring::build(&membership));
    let mut known = liveness_reports(&all);
    known.remove(&id("a"));
    let view = view_builder.build(&membership, ring.clone(), &known);
    let liveness = |view: &View, name| view.find(&id(name)).unwrap().1.liveness;
    assert_eq!((liveness(&view, "a"), liveness(&view, "b")), (Alive, Down));
    assert_eq!(names(&view, &view.route(FIRST).holders), ["a"], "the new incarnation holds nothing yet");
    known.get_mut(&id("b")).unwrap().incarnation = 11;
    assert_eq!(liveness(&view_builder.build(&membership, ring, &known), "b"), Alive);
}

#[test]
fn peer_indices_are_stable() {
    let [a, b, c] = ["a", "b", "c"].map(|name| seen(name, Alive, PartitionSet::FULL));
    let mut view_builder = ViewBuilder::new(id("b"));
    let mut view = |of: &[Seen]| {
        let membership = membership(of, 2);
        view_builder.build(&membership, Arc::new(Ring::build(&membership)), &liveness_reports(of))
    };
    let number = |view: &View, name| view.find(&id(name)).map(|(ix, _)| ix);
    let before = view(&[a.clone(), b.clone(), c.clone()]);
    assert_eq!(number(&before, "b"), Some(PeerIx(0)));
    let without = view(&[b.clone(), c.clone()]);
    assert_eq!((number(&without, "a"), number(&without, "c")), (None, number(&before, "c")));
    let after = view(&[a, b, c]);
    assert_eq!(number(&after, "a"), number(&before, "a"));
}

fn any_seen(name: &'static str) -> impl Strategy<Value = Seen> {
    let liveness = prop_oneof![3 => Just(Alive), 1 => Just(Suspect), 1 => Just(Down)];
    let held = prop_oneof![
        Just(PartitionSet::FULL),
        Just(PartitionSet::EMPTY),
        any::<u64>().prop_map(|bits| Partition::all().filter(|p| bits >> (p.0 % 64) & 1 == 1).collect()),
    ];
    (liveness, held, 1..3u64).prop_map(move |(liveness, held, founding)| Seen { name, liveness, held, founding })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn routes_are_valid_and_equal_across_nodes(
        all in ["a", "b", "c", "d"].map(any_seen), copies in 1..4u16,
    ) {
        let mut all = all.to_vec();
        all[0].liveness = Alive;
        all[1].liveness = Alive;
        let view = draw("a", &all, copies);
        let other = draw("b", &all, copies);
        for partition in Partition::all() {
            let route = view.route(partition);
            let mut replicas: Vec<PeerIx> = route.replicas().collect();
            prop_assert!(route.serving.iter().all(|peer| replicas.contains(peer)));
            replicas.sort();
            replicas.dedup();
            prop_assert_eq!(replicas.len(), route.replicas().count(), "duplicate replica");
            let outside = route.holders.iter().skip_while(|peer| route.owners.contains(peer));
            prop_assert!(outside.clone().all(|peer| !route.owners.contains(peer)), "owners come first");
            let living: Peers = route.holders.iter().copied().filter(|peer| view.is_alive(*peer)).collect();
            prop_assert!(living.is_empty() || route.serving == living);
            let theirs = other.route(partition);
            prop_assert_eq!(names(&view, &route.owners), names(&other, &theirs.owners));
            let their_serving: std::collections::BTreeSet<_> = names(&other, &theirs.serving).into_iter().collect();
            prop_assert_eq!(
                names(&view, &route.serving).into_iter().collect::<std::collections::BTreeSet<_>>(),
                their_serving
            );
        }
        let places: usize = view.peers().map(|(_, peer)| usize::from(peer.partitions)).sum();
        prop_assert_eq!(places, usize::from(PARTITIONS) * usize::from(copies));
    }
}

#[test]
fn quorum_finds_write_after_data_loss() {
    let peers = |from: u32, to: u32| (from..to).map(PeerIx).collect::<Peers>();
    for copies in 1..8u32 {
        let took = Level::Quorum.required(copies as usize) as u32;
        for lost in 0..took {
            // A majority applied the write, and `lost` of them lost their data.
            let route = Route { owners: peers(0, copies), holders: peers(lost, copies), ..Route::default() };
            let asked = route.holders_required(Level::Quorum) as u32;
            let without_it = copies - took;
            assert!(asked > without_it && asked <= copies - lost, "{copies} copies, {lost} lost: {asked} asked");
        }
    }
}

/// A joiner claims a partition and misses later writes. Then a replica that acknowledged them loses its data.
#[test]
fn joiner_cannot_replace_survivor_in_quorum() {
    let peers = |from: u32, to: u32| (from..to).map(PeerIx).collect::<Peers>();
    for copies in 2..8u32 {
        let took = Level::Quorum.required(copies as usize) as u32;
        // Member 0 lost its data. The last member joined and replaced another owner.
        let owners: Peers = peers(0, copies - 1).into_iter().chain([PeerIx(copies)]).collect();
        let route = Route { owners, holders: peers(1, copies + 1), lost: 1, ..Route::default() };
        let sets = route.required(Level::Quorum).sets;
        let (keepers, asked) = sets.last().expect("the surviving owners");
        assert_eq!(keepers.len() as u32, copies - 1);
        let without_it = copies - took;
        assert!(*asked as u32 > without_it && *asked < copies as usize, "{copies} copies: {asked} asked");
    }
}

#[test]
fn loss_is_tracked_until_recovery() {
    let mut membership = membership(&["a", "b", "c"].map(|name| seen(name, Alive, PartitionSet::FULL)), 3);
    let lost = |membership: &Membership| {
        let view = view_of("a", membership, []);
        [FIRST, Partition(1)].map(|partition| (view.route(partition).lost, view.route(partition).holders.len()))
    };
    assert_eq!(lost(&membership), [(0, 3), (0, 3)]);
    membership.join(Member { incarnation: 11, ..member("b") }).unwrap();
    assert_eq!(lost(&membership), [(1, 2), (1, 2)]);
    membership.set_held(&id("b"), 11, [FIRST].into_iter().collect(), 1, &PartitionSet::FULL).unwrap();
    assert_eq!(lost(&membership), [(0, 3), (1, 2)]);
    membership.set_held(&id("b"), 11, PartitionSet::EMPTY, 1, &PartitionSet::FULL).unwrap();
    assert_eq!(lost(&membership), [(0, 2), (1, 2)], "what it gave back is not lost");
}

#[test]
fn returning_member_counts_as_down_only_during_join() {
    let peers = |all: &[u32]| all.iter().copied().map(PeerIx).collect::<Peers>();
    let needed = |owners: &[u32], holders: &[u32], returning: &[u32], level| {
        let route =
            Route { owners: peers(owners), holders: peers(holders), returning: peers(returning), ..Route::default() };
        let sets = route.required(level).sets;
        sets.iter().find(|(set, _)| *set == route.holders).map_or(0, |(_, needed)| *needed)
    };
    for (level, alone, joined) in [(Level::One, 1, 1), (Level::Quorum, 1, 2), (Level::All, 1, 2)] {
        assert_eq!(needed(&[1, 2, 3], &[3], &[1, 2], level), alone, "{level}");
        assert_eq!(needed(&[3, 4, 5], &[3], &[1, 2], level), joined, "{level}: more than hold it");
    }
    assert_eq!(needed(&[4, 5, 6], &[], &[1], Level::Quorum), 1, "no holder is available");
    assert_eq!((needed(&[4, 5, 6], &[], &[1], Level::One), needed(&[4, 5, 6], &[], &[], Level::Quorum)), (0, 0));
}

#[test]
fn claims_count_in_large_clusters() {
    let all = (0..70).map(|n| &*format!("n{n:02}").leak());
    let claim = |name| seen(name, Alive, [if name == "n69" { Partition(1) } else { FIRST }].into_iter().collect());
    let view = draw("n00", &all.map(claim).collect::<Vec<_>>(), 1);
    let holders = |partition| names(&view, &view.route(partition).holders);
    assert_eq!((holders(FIRST).len(), holders(Partition(1)), holders(Partition(2)).len()), (69, vec!["n69".into()], 0));
}

#[test]
fn a_new_member_is_awaited_until_the_failure_detector_reports_it() {
    let is_awaited = |held, report: Option<Liveness>| {
        let membership = membership(&[seen("a", Alive, PartitionSet::FULL), seen("b", Alive, held)], 3);
        view_of("a", &membership, report.map(|liveness| ("b", liveness))).may_answer_soon(PeerIx(1))
    };
    assert!(is_awaited(PartitionSet::EMPTY, None));
    assert!(!is_awaited(PartitionSet::EMPTY, Some(Liveness::Down)));
    assert!(!is_awaited(PartitionSet::FULL, None), "a member with data is not new");
}
