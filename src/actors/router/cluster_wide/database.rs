//! Turns a [`KeyQuery`] into a cluster-wide operation that every member understands.

use crate::commands::request::ClusterOp;
use crate::protocol::key_query::{Action, KeyQuery};

/// Returns the operation, and its database unless the pattern names it.
pub(super) fn resolve(op: ClusterOp) -> (ClusterOp, Option<u8>) {
    let ClusterOp::Keys { pattern } = &op else { return (op, None) };
    let KeyQuery { database, action, .. } = KeyQuery::decode(pattern);
    match action {
        Action::Count => (ClusterOp::DbSize, Some(database)),
        Action::RandomKey => (ClusterOp::RandomKey, Some(database)),
        Action::Flush => (ClusterOp::Flush, Some(database)),
        Action::List | Action::ListType(_) => (op, None),
    }
}
