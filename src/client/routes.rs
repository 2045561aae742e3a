//! The client's routing table: the members that serve each partition, in order of preference.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::base::level::Level;
use crate::base::limits::{ADDRESS_BYTES_MAX, MEMBERS_MAX, TOMBSTONES_MAX};
use crate::base::slot::{PARTITIONS, Partition};
use crate::protocol::levels::Levels;
use crate::protocol::native::Routes;

/// The `host:port` of a node, as given in the seeds or advertised by the node.
pub(super) type Address = Arc<str>;

/// A validated routing table.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Table {
    pub(super) fingerprint: u64,
    pub(super) epoch: u64,
    pub(super) level: Level,
    pub(super) keyspace_levels: Levels,
    pub(super) value_bytes_max: usize,
    members: Vec<Address>,
    serving: Vec<SmallVec<[u16; 4]>>,
}

impl Table {
    /// Builds a table from a node's untrusted response. Returns `None` if the response is invalid.
    pub(super) fn from_routes(routes: &Routes<'_>) -> Option<Self> {
        let is_address = |member: &&str| {
            let port = member.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
            member.len() <= ADDRESS_BYTES_MAX && matches!(port, Some(Ok(_)))
        };
        let is_index = |index: &u16| usize::from(*index) < routes.members.len();
        let is_valid = routes.members.len() <= MEMBERS_MAX + TOMBSTONES_MAX
            && routes.members.iter().all(is_address)
            && routes.serving.len() == usize::from(PARTITIONS)
            && routes.serving.iter().flatten().all(is_index);
        is_valid.then(|| Self {
            fingerprint: routes.mark,
            epoch: routes.epoch,
            level: routes.level,
            keyspace_levels: Levels::default(),
            value_bytes_max: usize::try_from(routes.value_bytes_max).unwrap_or(usize::MAX),
            members: routes.members.iter().map(|member| Address::from(*member)).collect(),
            serving: routes.serving.iter().map(|indices| SmallVec::from_slice(indices)).collect(),
        })
    }

    /// Removes the members, so that a seed relays every request.
    pub(super) fn forget_members(&mut self) {
        (self.members, self.serving) = Default::default();
    }

    /// All members.
    pub(super) fn members(&self) -> &[Address] {
        &self.members
    }

    /// Returns the members that serve a partition, coordinator first.
    pub(super) fn serving(&self, partition: Partition) -> impl Iterator<Item = &Address> {
        let indices = self.serving.get(partition.index()).into_iter().flatten();
        indices.filter_map(|index| self.members.get(usize::from(*index)))
    }

    /// Returns the first member that serves a partition and is not avoided.
    pub(super) fn choose(&self, partition: Partition, is_avoided: impl Fn(&str) -> bool) -> Option<&Address> {
        self.serving(partition).find(|member| !is_avoided(member))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn routes(serving: Vec<Vec<u16>>) -> Routes<'static> {
        Routes { mark: 1, epoch: 2, level: Level::One, value_bytes_max: 9, members: vec!["a:1", "b:2", "c:3"], serving }
    }

    fn everywhere(serving: &[u16]) -> Vec<Vec<u16>> {
        vec![serving.to_vec(); usize::from(PARTITIONS)]
    }

    #[test]
    fn avoided_members_are_skipped() {
        let table = Table::from_routes(&routes(everywhere(&[2, 0]))).unwrap();
        let choose = |avoided: &[&str]| table.choose(Partition(7), |member| avoided.contains(&member)).map(|a| &**a);
        assert_eq!(choose(&[]), Some("c:3"));
        assert_eq!(choose(&["c:3", "b:2"]), Some("a:1"));
        assert_eq!(choose(&["c:3", "a:1"]), None, "b does not serve it");
        assert_eq!(Table::default().choose(Partition(7), |_| false), None);
    }

    #[test]
    fn invalid_routes_are_rejected() {
        assert!(Table::from_routes(&routes(everywhere(&[0, 1, 2]))).is_some());
        assert!(Table::from_routes(&routes(everywhere(&[]))).is_some());
        assert_eq!(Table::from_routes(&routes(everywhere(&[3]))), None);
        assert_eq!(Table::from_routes(&routes(vec![vec![0]; 1023])), None);
        for member in ["", "a", "a:", "a:70000", &format!("{}:1", "x".repeat(ADDRESS_BYTES_MAX))] {
            assert_eq!(
                Table::from_routes(&Routes { members: vec![member], ..routes(everywhere(&[])) }),
                None,
                "{member}"
            );
        }
    }

    proptest! {
        #[test]
        fn the_first_available_replica_is_chosen(
            serving in prop::collection::vec(prop::collection::vec(0u16..3, 0..4), usize::from(PARTITIONS)),
            partition in 0..PARTITIONS,
            avoided in any::<[bool; 3]>(),
        ) {
            let routes = routes(serving);
            let names = ["a:1", "b:2", "c:3"];
            let table = Table::from_routes(&routes).unwrap();
            let is_avoided = |member: &str| names.iter().zip(avoided).any(|(name, avoided)| *name == member && avoided);
            let chosen = table.choose(Partition(partition), is_avoided).map(|member| member.to_string());
            let indices = &routes.serving[usize::from(partition)];
            let expected = indices.iter().find(|index| !avoided[usize::from(**index)]);
            prop_assert_eq!(chosen, expected.map(|index| names[usize::from(*index)].to_owned()));
        }
    }
}
