//! Runs a script again after it has reported keys that it did not declare. The coordinator has undone the script, and
//! postponed the later operations of its partition, so the order of operations is preserved.

use std::rc::Rc;

use super::{Ops, RequestOptions, RouterContext, errors, forward};
use crate::base::error::{Kind, RequestError};
use crate::base::op::Op;
use crate::base::reply::ReplyKind;
use crate::protocol::lua::script::{is_keyless, is_script, next_attempt};
use crate::protocol::resp::encode::ReplyBuf;

/// Attempts without any finished operation. Each one may find only a single offloaded key.
const ATTEMPTS_MAX: usize = 1_024;
const UNSETTLED: RequestError<'_> = Kind::Timeout.not_applied("a script kept accessing new keys; pass them in KEYS");

/// [`forward::execute`] for operations that may include scripts.
pub(super) async fn execute(router: &Rc<RouterContext>, ops: Ops, options: RequestOptions) -> ReplyBuf {
    if !ops.ops.iter().any(is_script) {
        return forward::execute(router, ops, options).await;
    }
    let mut out = ReplyBuf::new(options.wire);
    // A script without keys can turn out to belong to any partition, so it runs alone.
    for mut rest in ops.ops.chunk_by(|a, b| !is_keyless(a) && !is_keyless(b)) {
        // A coordinator postpones operations only within one call.
        for len in if ops.atomic { vec![rest.len()] } else { forward::call_lengths(rest) } {
            let part =
                Ops { ops: rest.split_off(..len).unwrap_or_default().to_vec(), atomic: ops.atomic, ..Ops::default() };
            let replies = forward::execute(router, part.clone(), options).await;
            out.append_all(finish(router, part, replies, options).await);
        }
    }
    out
}

fn again(op: &Op, replies: &ReplyBuf, n: usize) -> Option<Op> {
    replies.kind(n).filter(|kind| *kind == ReplyKind::Error)?;
    next_attempt(op, &replies.slices(n..n + 1).collect::<Vec<_>>().concat())
}

/// Given the replies to a first attempt, sends operations again until each has its final reply.
pub(super) async fn finish(
    router: &Rc<RouterContext>,
    mut ops: Ops,
    mut replies: ReplyBuf,
    options: RequestOptions,
) -> ReplyBuf {
    let total = ops.ops.len();
    let (mut indexes, mut done, mut attempts) = ((0..total).collect::<Vec<_>>(), Vec::new(), 0);
    loop {
        let pending: Vec<usize>;
        (pending, ops.ops) =
            ops.ops.iter().enumerate().filter_map(|(n, op)| Some((indexes[n], again(op, &replies, n)?))).unzip();
        attempts = if pending.len() < indexes.len() { 0 } else { attempts + 1 };
        // A later reply replaces an earlier one with the same index.
        if attempts == 0 {
            done.push((replies, indexes));
        }
        if pending.is_empty() {
            return forward::in_order(done, total, options);
        }
        indexes = pending;
        replies = if attempts < ATTEMPTS_MAX && router.clock.monotonic() < options.deadline {
            Box::pin(forward::execute(router, ops.clone(), options)).await
        } else {
            errors(options.wire, indexes.len(), UNSETTLED)
        };
    }
}
