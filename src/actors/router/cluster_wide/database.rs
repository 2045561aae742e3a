//! Turns a [`KeyQuery`] into a cluster-wide operation that every member understands.

use crate::commands::request::ClusterOp;
use crate::protocol::key_query::{Action, KeyQuery};

/// Returns the operation, and its database unless the pattern names it. Without `has_databases`, the cluster holds only
/// strings in database 0.
pub(super) fn resolve(mut op: ClusterOp, has_databases: bool) -> (ClusterOp, Option<u8>) {
    match &mut op {
        ClusterOp::Keys { pattern } => {
            let KeyQuery { database, action, .. } = KeyQuery::decode(pattern);
            let op = match action {
                Action::Count => ClusterOp::DbSize,
                Action::RandomKey => ClusterOp::RandomKey,
                Action::Flush => ClusterOp::Flush,
                Action::List | Action::ListType(_) => return (op, None),
            };
            return (op, (has_databases || database != 0).then_some(database));
        }
        ClusterOp::Scan { pattern: Some(pattern), nothing, .. } if !has_databases => {
            let query = KeyQuery::decode(pattern);
            *nothing |= !matches!(query.action, Action::List | Action::ListType("string"));
            *pattern = KeyQuery { action: Action::List, ..query }.encode();
        }
        _ => {}
    }
    (op, None)
}
