//! Member fixtures for tests, used as `Member { weight: 2, ..member("a") }`.

use super::membership::Member;
use crate::base::id::NodeId;

/// Parses a node ID.
pub(crate) fn id(name: &str) -> NodeId {
    name.parse().expect("tests use plain names")
}

/// A member with incarnation 10, weight 1, a unique address and no claim.
pub(crate) fn member(name: &str) -> Member {
    Member { incarnation: 10, ..Member::new(id(name), format!("{name}:5000")) }
}
