//! Decides whether a node can stop without losing data: all partitions must be fully replicated, and no write may exist
//! only on this node.

use super::membership::MemberState;
use super::view::{Liveness, View};
use crate::base::slot::Partition;

/// This node's outstanding replication work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Own {
    /// Partitions not known to be in sync with the other replicas.
    pub uneven: usize,
    /// Hints pending for live members.
    pub hints: u64,
}

/// Returns the reason why stopping could lose data, or `None` if it is safe.
pub fn not_safe_to_stop(view: &View, own: Own) -> Option<String> {
    if view.my_state() != Some(MemberState::Joined) {
        return Some("the node is leaving and will exit when done".into());
    }
    let lacking = view.under_replicated();
    if lacking > 0 {
        let away = view.peers().filter(|(_, peer)| peer.liveness != Liveness::Alive && peer.partitions > 0);
        let away: Vec<&str> = away.map(|(_, peer)| peer.member.id.as_str()).collect();
        let because = if away.is_empty() { String::new() } else { format!(", not alive: {}", away.join(", ")) };
        return Some(format!("{lacking} partitions have fewer copies than they should{because}"));
    }
    if view.ring.copies() == 0 {
        return Some("no member takes a share, so the data has no new owner".into());
    }
    let alone = Partition::all().filter(|p| view.route(*p).owners[..] == [view.me]).count();
    if alone > 0 {
        return Some(format!("{alone} partitions have their only copy here"));
    }
    if own.uneven > 0 {
        return Some(format!("{} partitions are being repaired", own.uneven));
    }
    (own.hints > 0).then(|| format!("{} writes are waiting for hinted handoff", own.hints))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::*;
    use crate::base::id::NodeId;
    use crate::cluster::fixtures::{id, member};
    use crate::cluster::membership::{Member, Membership};
    use crate::cluster::partition_set::PartitionSet;
    use crate::cluster::ring::Ring;
    use crate::cluster::view::{LivenessReport, ViewBuilder};

    /// The view of `a`, with every member holding all partitions.
    fn view(members: &[&str], away: &[&str], copies: u16, leaves: bool) -> View {
        let mut membership = Membership::default();
        let address = "10.0.0.1:5000".parse().unwrap();
        let mut seen: BTreeMap<NodeId, LivenessReport> = BTreeMap::new();
        for name in members {
            membership.join(Member { replication: copies, ..member(name) }).unwrap();
            membership.set_held(&id(name), 10, PartitionSet::FULL, 1, &PartitionSet::FULL).unwrap();
            let liveness = if away.contains(name) { Liveness::Down } else { Liveness::Alive };
            seen.insert(id(name), LivenessReport { liveness, incarnation: 10, address });
        }
        if leaves {
            membership.leave(&id("a")).unwrap();
        }
        ViewBuilder::new(id("a")).build(&membership, Arc::new(Ring::build(&membership)), &seen)
    }

    #[test]
    fn a_node_may_stop_when_all_copies_are_there_and_equal() {
        let none = Own::default();
        let why = |view: &View, own: Own| not_safe_to_stop(view, own).unwrap_or_default();
        let whole = view(&["a", "b", "c"], &[], 3, false);
        assert_eq!(why(&whole, none), "");
        assert_eq!(
            why(&view(&["a", "b", "c"], &["c"], 3, false), none),
            "1024 partitions have fewer copies than they should, not alive: c"
        );
        assert_eq!(why(&view(&["a"], &[], 3, false), none), "1024 partitions have their only copy here");
        assert!(why(&view(&["a", "b"], &[], 1, false), none).ends_with("have their only copy here"));
        assert_eq!(why(&view(&["a", "b"], &[], 2, true), none), "the node is leaving and will exit when done");
        assert!(why(&whole, Own { uneven: 3, hints: 0 }).starts_with("3 partitions are being repaired"));
        assert!(why(&whole, Own { uneven: 0, hints: 7 }).starts_with("7 writes are waiting for hinted handoff"));
    }

    #[test]
    fn members_that_hold_nothing_may_be_away() {
        let mut membership = Membership::default();
        for (name, weight) in [("a", 1), ("b", 1), ("gateway", 0)] {
            membership.join(Member { weight, ..member(name) }).unwrap();
            let held = if weight > 0 { PartitionSet::FULL } else { PartitionSet::EMPTY };
            membership.set_held(&id(name), 10, held, 1, &PartitionSet::FULL).unwrap();
        }
        let liveness_report =
            LivenessReport { liveness: Liveness::Alive, incarnation: 10, address: "10.0.0.1:5000".parse().unwrap() };
        let seen = BTreeMap::from([(id("b"), liveness_report)]);
        let view = ViewBuilder::new(id("a")).build(&membership, Arc::new(Ring::build(&membership)), &seen);
        assert_eq!(not_safe_to_stop(&view, Own::default()), None);
        for name in ["a", "b"] {
            let member = membership.member(&id(name)).unwrap().clone();
            membership.join(Member { weight: 0, ..member }).unwrap();
        }
        let view = ViewBuilder::new(id("a")).build(&membership, Arc::new(Ring::build(&membership)), &seen);
        let why = not_safe_to_stop(&view, Own::default());
        assert_eq!(why.as_deref(), Some("no member takes a share, so the data has no new owner"));
    }
}
