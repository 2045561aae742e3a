//! Estimates the data movement of a proposed or ongoing membership change, from the view and local partition sizes.

use std::collections::BTreeMap;

use super::membership::{Member, MemberState, Membership, Refused};
use super::ring::Ring;
use super::view::{PeerIx, View};
use crate::base::id::{NodeId, Zone};
use crate::base::slot::Partition;

/// A proposed membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A member joins.
    Join {
        /// Its ID, which determines its partitions.
        id: NodeId,
        /// Its weight and zone.
        share: Share,
    },
    /// A member leaves, or is forgotten.
    Go(NodeId),
    /// A member's weight or zone changes.
    Share(NodeId, Share),
}

/// A weight and zone. `None` keeps the current or default value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Share {
    /// Relative to others; 0 is a gateway.
    pub weight: Option<u16>,
    /// Failure domain; `Some(None)` selects the default zone.
    pub zone: Option<Option<Zone>>,
}

impl Share {
    /// Applies the values that are set.
    pub fn apply(&self, member: &mut Member) {
        if let Some(weight) = self.weight {
            member.weight = weight;
        }
        if let Some(zone) = &self.zone {
            member.zone = zone.clone().map(String::from);
        }
    }
}

/// Why a change can't be planned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// The member does not exist.
    #[error("no such member")]
    NoMember,
    /// The joining member already exists.
    #[error("`{0}` is a member already")]
    IsMember(NodeId),
    /// The resulting membership is invalid.
    #[error(transparent)]
    Refused(#[from] Refused),
}

/// An amount of data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Number of partitions.
    pub partitions: u64,
    /// Number of keys.
    pub keys: u64,
    /// Memory used, in bytes.
    pub bytes: u64,
}

impl Load {
    fn add(&mut self, other: Self) {
        self.partitions += other.partitions;
        self.keys += other.keys;
        self.bytes += other.bytes;
    }
}

/// Partition sizes. Remote partitions are estimated as the mean of the local ones.
#[derive(Clone, Debug, Default)]
pub struct Sizes {
    known: BTreeMap<Partition, (u64, u64)>,
    mean: (u64, u64),
}

impl Sizes {
    /// Keys and bytes of the partitions that are held here.
    pub fn new(known: BTreeMap<Partition, (u64, u64)>) -> Self {
        let count = (known.len() as u64).max(1);
        let (keys, bytes) = known.values().fold((0, 0), |(keys, bytes), (k, b)| (keys + k, bytes + b));
        Self { known, mean: (keys / count, bytes / count) }
    }

    fn of(&self, partition: Partition) -> Load {
        let (keys, bytes) = self.known.get(&partition).copied().unwrap_or(self.mean);
        Load { partitions: 1, keys, bytes }
    }
}

/// The data movement of one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moves {
    /// Replicas to receive.
    pub gets: Load,
    /// Replicas to release.
    pub gives: Load,
}

/// Data movement by member.
pub type Plan = BTreeMap<NodeId, Moves>;

/// Returns the ring that results from `change`.
///
/// # Errors
/// [`PlanError`].
pub fn ring_after(view: &View, change: &Change) -> Result<Ring, PlanError> {
    let mut membership = Membership::default();
    for (_, peer) in view.peers() {
        membership.join(peer.member.clone())?;
        if peer.member.state != MemberState::Joined {
            membership.leave(&peer.member.id)?;
        }
    }

    let named = |id: &NodeId| membership.member(id).cloned().ok_or(PlanError::NoMember);
    match change {
        Change::Join { id, .. } if membership.member(id).is_some() => return Err(PlanError::IsMember(id.clone())),
        Change::Join { id, share } => {
            // Use a unique address so that no member is superseded.
            let mut member = Member::new(id.clone(), format!("{id}.invalid:1"));
            member.replication = membership.joined().map(|member| member.replication).max().unwrap_or(1);
            share.apply(&mut member);
            membership.join(member)?;
        }
        Change::Go(id) => {
            named(id)?;
            membership.leave(id)?;
        }
        Change::Share(id, share) => {
            let mut member = named(id)?;
            share.apply(&mut member);
            membership.join(member)?;
        }
    }

    Ok(Ring::build(&membership))
}

/// The data movement between two rings.
pub fn between(before: &Ring, after: &Ring, sizes: &Sizes) -> Plan {
    let mut plan = Plan::new();
    for partition in Partition::all() {
        let owners = |ring: &Ring| ring.owners(partition).map(|owner| owner.id.clone()).collect::<Vec<_>>();
        put(&mut plan, &owners(before), &owners(after), sizes.of(partition));
    }
    plan
}

/// The outstanding movement from holders to owners.
pub fn pending(view: &View, sizes: &Sizes) -> Plan {
    let mut plan = Plan::new();
    for partition in Partition::all() {
        let route = view.route(partition);
        let names = |peers: &[PeerIx]| peers.iter().filter_map(|ix| Some(view.peer(*ix)?.member.id.clone())).collect();
        let holders: Vec<NodeId> = names(&route.holders);
        let owners: Vec<NodeId> = names(&route.owners);
        put(&mut plan, &holders, &owners, sizes.of(partition));
    }
    plan
}

fn put(plan: &mut Plan, before: &[NodeId], after: &[NodeId], load: Load) {
    for id in after.iter().filter(|id| !before.contains(id)) {
        plan.entry(id.clone()).or_default().gets.add(load);
    }
    for id in before.iter().filter(|id| !after.contains(id)) {
        plan.entry(id.clone()).or_default().gives.add(load);
    }
}

#[doc(hidden)]
pub use super::deprecated::plan::*;

#[cfg(test)]
mod tests {

    use super::*;
    use crate::cluster::fixtures::{id, member, view_of};
    use crate::cluster::partition_set::PartitionSet;

    /// The view of `a` of members that hold all they own, with two copies of each partition.
    fn view(names: &[&str]) -> View {
        let mut membership = Membership::default();
        for name in names {
            membership.join(Member { replication: 2, ..member(name) }).unwrap();
        }
        let ring = Ring::build(&membership);
        for name in names {
            let owns = |p: &Partition| ring.owners(*p).any(|owner| owner.id == id(name));
            let owned: PartitionSet = Partition::all().filter(owns).collect();
            membership.set_held(&id(name), 10, owned, 1, &owned).unwrap();
        }
        view_of("a", &membership, [])
    }

    /// Ten keys of a hundred bytes in each partition, but for the first, which has a thousand.
    fn sizes() -> Sizes {
        let size = |p: Partition| (p, if p == Partition(0) { (1_000, 100_000) } else { (10, 1_000) });
        Sizes::new(Partition::all().map(size).collect())
    }

    fn planned(view: &View, change: &Change) -> Plan {
        between(&view.ring, &ring_after(view, change).unwrap(), &sizes())
    }

    #[test]
    fn received_and_released_data_balance() {
        let view = view(&["a", "b", "c"]);
        for (change, gets, gives) in [
            (Change::Join { id: id("d"), share: Share::default() }, vec!["d"], vec!["a", "b", "c"]),
            (Change::Go(id("b")), vec!["a", "c"], vec!["b"]),
            (Change::Share(id("c"), Share { weight: Some(0), zone: None }), vec!["a", "b"], vec!["c"]),
        ] {
            let plan = planned(&view, &change);
            let sum = |of: fn(&Moves) -> Load| {
                plan.values().fold(Load::default(), |mut sum, moves| {
                    sum.add(of(moves));
                    sum
                })
            };
            assert_eq!(sum(|moves| moves.gets), sum(|moves| moves.gives), "{change:?}");
            for name in gets {
                assert!(plan[&id(name)].gets.keys > 1_000, "{change:?} {name}");
            }
            for name in gives {
                assert!(plan[&id(name)].gives.bytes > 100_000, "{change:?} {name}");
            }
        }
    }

    #[test]
    fn leaving_member_releases_everything() {
        let view = view(&["a", "b", "c"]);
        let plan = planned(&view, &Change::Go(id("b")));
        let (_, b) = view.find(&id("b")).unwrap();
        assert_eq!(plan[&id("b")].gives.partitions, u64::from(b.partitions));
        assert_eq!(plan[&id("b")].gets, Load::default());
    }

    #[test]
    fn pending_lists_outstanding_moves() {
        let mut of_three = view(&["a", "b", "c"]);
        assert_eq!(pending(&of_three, &sizes()), Plan::new());
        // The same holders, and the ring of four.
        let mut membership = Membership::default();
        for (_, peer) in of_three.peers() {
            membership.join(peer.member.clone()).unwrap();
            let held = peer.member.held;
            membership.set_held(&peer.member.id, 10, held.partitions, held.founding, &PartitionSet::FULL).unwrap();
        }
        let change = Change::Join { id: id("d"), share: Share::default() };
        let plan = planned(&of_three, &change);
        membership
            .join(Member { replication: 2, incarnation: 1, ..Member::new(id("d"), "d.invalid:1".into()) })
            .unwrap();
        of_three = view_of("a", &membership, []);
        assert_eq!(pending(&of_three, &sizes()), plan);
    }

    #[test]
    fn unknown_sizes_use_the_mean() {
        let sizes = Sizes::new(BTreeMap::from([(Partition(0), (10, 1_000)), (Partition(1), (30, 3_000))]));
        assert_eq!(sizes.of(Partition(1)), Load { partitions: 1, keys: 30, bytes: 3_000 });
        assert_eq!(sizes.of(Partition(2)), Load { partitions: 1, keys: 20, bytes: 2_000 });
        assert_eq!(Sizes::new(BTreeMap::new()).of(Partition(2)), Load { partitions: 1, keys: 0, bytes: 0 });
    }

    #[test]
    fn invalid_changes_are_rejected() {
        let view = view(&["a", "b"]);
        let refused = |change: Change| ring_after(&view, &change).unwrap_err();
        assert_eq!(refused(Change::Go(id("x"))), PlanError::NoMember);
        assert_eq!(refused(Change::Join { id: id("a"), share: Share::default() }), PlanError::IsMember(id("a")));
        assert_eq!(refused(Change::Share(id("x"), Share::default())), PlanError::NoMember);
    }
}
