//! Splits operations between the Raft groups of strong keyspaces and the leaderless path.

use std::collections::BTreeMap;
use std::rc::Rc;

use futures_util::future::join_all;

use super::{Ops, RequestOptions, RouterContext, STOPPING, errors, forward};
use crate::base::error::{Kind, RequestError};
use crate::protocol::keyspace::GroupId;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::strong::call::Task;

const RULES_CHANGED: RequestError<'_> =
    Kind::Timeout.not_applied("a keyspace was created or dropped during the transaction");
const UNREADABLE: RequestError<'_> = Kind::NoQuorum.maybe_applied("the leader's reply is malformed");

/// Executes operations of which some are in a keyspace, and returns one reply for each.
pub(super) async fn execute(router: &Rc<RouterContext>, ops: Ops, options: RequestOptions) -> ReplyBuf {
    let (keyspaces, total) = (router.view.load().keyspaces.clone(), ops.ops.len());
    let first = ops.ops.first().and_then(|op| keyspaces.group_of(&op.key));
    if ops.ops.iter().all(|op| keyspaces.group_of(&op.key) == first) {
        return execute_in(router, first, ops, options).await;
    } else if ops.atomic {
        return errors(options.wire, total, RULES_CHANGED);
    }
    let mut parts: BTreeMap<Option<GroupId>, (Ops, Vec<usize>)> = BTreeMap::new();
    for (n, op) in ops.ops.into_iter().enumerate() {
        let (part, indexes) = parts.entry(keyspaces.group_of(&op.key)).or_default();
        (part.retry, part.begun_ms) = (ops.retry, ops.begun_ms);
        part.ops.push(op);
        part.requests.push(ops.requests.get(n).copied().flatten());
        indexes.push(n);
    }
    let calls =
        parts.into_iter().map(async |(group, (ops, indexes))| (execute_in(router, group, ops, options).await, indexes));
    forward::in_order(join_all(calls).await, total, options)
}

async fn execute_in(router: &Rc<RouterContext>, group: Option<GroupId>, ops: Ops, options: RequestOptions) -> ReplyBuf {
    let Some(group) = group else { return Box::pin(forward::execute_leaderless(router, ops, options)).await };
    let Some(client) = router.groups.get() else { return errors(options.wire, ops.ops.len(), STOPPING) };
    if ops.atomic && !forward::fits_frame(&ops.ops) {
        return errors(options.wire, ops.ops.len(), forward::ATOMIC_TOO_LARGE);
    }
    let (mut out, mut rest, wire) = (ReplyBuf::new(options.wire), ops.ops, options.wire);
    for count in if ops.atomic { vec![rest.len()] } else { forward::call_lengths(&rest) } {
        let later = rest.split_off(count);
        let task = Task::Ops { ops: std::mem::replace(&mut rest, later), is_transaction: ops.atomic, wire };
        out.append_all(match client.call(group, task, options.deadline).await.map(|replies| replies.decode(wire)) {
            Ok(Some(replies)) if replies.replies() == count => replies,
            Ok(_) => errors(wire, count, UNREADABLE),
            Err(line) => errors(wire, count, RequestError::parse(line.as_bytes())),
        });
    }
    out
}
