//! Tracks which features each member supports, and decides whether a feature may be used.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::membership::{Member, Membership};
use crate::base::feature::{Feature, Features};
use crate::base::formats::Formats;
use crate::base::id::NodeId;

/// Why a node of release 0.1.0 is refused.
pub(crate) const UPGRADE_PATH: &str =
    "release 0.1.0 cannot share a cluster with this release; upgrade the cluster node by node to 0.2.0 first";

/// The incarnation and features of each member. An entry holds for one incarnation, because a restart may be a
/// rollback. The table is exchanged and persisted with the membership, so an entry arrives with its member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FeatureTable(BTreeMap<NodeId, (u64, Features)>);

/// A feature is disabled because of this member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unsupported {
    #[error("member `{0}` runs an older release; upgrade it")]
    OlderRelease(NodeId),
    #[error("member `{0}` has not reported its features; start it or forget it")]
    Unknown(NodeId),
}

impl FeatureTable {
    /// A table with one entry.
    pub(crate) fn of(id: NodeId, incarnation: u64, features: Features) -> Self {
        Self(BTreeMap::from([(id, (incarnation, features))]))
    }

    /// The features of the member's current incarnation, if known.
    pub(crate) fn get(&self, member: &Member) -> Option<Features> {
        self.of_incarnation(&member.id, member.incarnation)
    }

    fn of_incarnation(&self, id: &NodeId, incarnation: u64) -> Option<Features> {
        self.0.get(id).filter(|entry| entry.0 == incarnation).map(|entry| entry.1)
    }

    /// The formats that any member reports the cluster to have stored.
    pub(crate) fn formats_in_use(&self) -> Formats {
        self.0.values().fold(Features::default(), |all, (_, features)| all.union(*features)).formats_in_use()
    }

    /// Returns true if this incarnation is known to run release 0.2.0 or later.
    pub(crate) fn admits(&self, id: &NodeId, incarnation: u64) -> bool {
        self.of_incarnation(id, incarnation).is_some_and(Features::contains_required)
    }

    /// Returns true if the member with this ID is known to lack a feature.
    pub(crate) fn lacks(&self, id: &str, feature: Feature) -> bool {
        self.0.iter().any(|(known, (_, features))| known.as_str() == id && !features.contains(feature))
    }

    pub(crate) fn has_member(&self, id: &NodeId) -> bool {
        self.0.contains_key(id)
    }

    /// A member that is known to run release 0.1.0.
    pub(crate) fn member_of_0_1_0(&self) -> Option<&NodeId> {
        self.0.iter().find(|(_, (_, features))| !features.contains_required()).map(|(id, _)| id)
    }

    /// Returns true if the cluster stores format 4, or has a member that is newer than release 0.2.0.
    pub(crate) fn excludes_0_1_0(&self) -> bool {
        self.formats_in_use().contains(Formats::V4)
            || self.0.values().any(|(_, features)| features.contains(Feature::Transactions))
    }

    /// The entries of both tables that describe a current member.
    pub(crate) fn merged(&self, other: &Self, membership: &Membership) -> Self {
        let entry = |member: &Member| {
            let features = self.get(member).into_iter().chain(other.get(member)).reduce(Features::union)?;
            Some((member.id.clone(), (member.incarnation, features)))
        };
        Self(membership.iter().filter_map(entry).collect())
    }

    /// Checks that a member supports a feature.
    pub(crate) fn check(&self, member: &Member, feature: Feature) -> Result<(), Unsupported> {
        match self.get(member) {
            Some(features) if features.contains(feature) => Ok(()),
            Some(_) => Err(Unsupported::OlderRelease(member.id.clone())),
            None => Err(Unsupported::Unknown(member.id.clone())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feature_follows_upgrade_and_rollback() {
        let id: NodeId = "a".parse().unwrap();
        let mut membership = Membership::default();
        let mut table = FeatureTable::default();
        for (incarnation, upgraded) in [(1, false), (2, true), (3, false)] {
            let member = Member { incarnation, ..Member::new(id.clone(), "a:1".into()) };
            membership.join(member.clone()).unwrap();
            assert_eq!(table.check(&member, Feature::Transactions), Err(Unsupported::Unknown(id.clone())));

            let features = if upgraded { Features::supported() } else { Features::default() };
            let outdated = table.clone();
            table = table.merged(&FeatureTable::of(id.clone(), incarnation, features), &membership);
            table = table.merged(&outdated, &membership);
            let expected = if upgraded { Ok(()) } else { Err(Unsupported::OlderRelease(id.clone())) };
            assert_eq!(table.check(&member, Feature::Transactions), expected);
        }
    }

    #[test]
    fn the_wire_format_preserves_unknown_features() {
        let json = r#"{"a":[7,1099511627777]}"#;
        let table: FeatureTable = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&table).unwrap(), json);
    }
}
