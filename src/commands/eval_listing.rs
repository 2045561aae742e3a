//! Wraps a command that lists keys in a script, which can be part of a Raft group's atomic batch.

use bytes::Bytes;

use super::eval::{Invocation, Script, sha1_hex};
use super::request::ClusterOp;
use crate::base::arena::Arena;
use crate::base::database::stored_key;
use crate::base::op::Op;
use crate::protocol::key_query::{Action, KeyQuery};
use crate::protocol::keyspace::{Keyspaces, Scope};

const SOURCE: &[u8] = b"return redis.call(unpack(ARGV))";

/// Returns a script without keys, if `scope` holds every key that can match. The caller has checked permissions.
pub(crate) fn as_script(op: &ClusterOp, keyspaces: &Keyspaces, scope: Scope) -> Option<Op> {
    let query = KeyQuery::of_read(op)?;
    keyspaces.group_of_prefix(query.database, &query.literal_prefix()).filter(|group| Scope::Group(*group) == scope)?;
    let glob = Bytes::copy_from_slice(query.glob);
    let args: Vec<Bytes> = match (op, query.action) {
        (ClusterOp::Scan { cursor, count, nothing, .. }, action) => {
            let kind = if let Action::ListType(name) = action { Some(name) } else { nothing.then_some("none") };
            let filter = kind.map(|name| format!(" type {name}")).unwrap_or_default();
            let words = format!("scan {cursor} count {count}{filter} match");
            words.split(' ').map(|word| word.to_owned().into()).chain([glob]).collect()
        }
        (_, Action::Count) => vec!["dbsize".into()],
        (_, Action::RandomKey) => vec!["randomkey".into()],
        _ => vec!["keys".into(), glob],
    };
    let script = Script { sha: sha1_hex(SOURCE), source: SOURCE.into(), function: None, declares_writes: None };
    let args: Vec<&[u8]> = args.iter().map(|arg| &arg[..]).collect();
    Some(Op {
        key: stored_key(query.database, b""),
        ..Invocation::new(&script, &args).to_op(&[], &mut Arena::default())
    })
}
