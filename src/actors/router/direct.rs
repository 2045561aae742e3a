//! Executes requests that need no locks: those whose operations can run separately, and atomic batches on one store.
//!
//! A script may turn out to use keys that it has not declared. Its coordinator then undoes it and postpones the rest of
//! the call, so the order is preserved when they are sent again or returned as [`NeedsLocks`].

use std::rc::Rc;
use std::vec::IntoIter;

use bytes::Buf;

use super::assemble::{self, CHUNK_BYTES};
use super::context::RouterContext;
use super::ops::{InOrder, Ops, RequestOptions, call_len, errors, has_errors};
use super::transport;
use crate::base::counters::Counter;
use crate::base::error::{Kind, Reason, RequestError};
use crate::base::feature::Feature;
use crate::base::limits::{BATCH_INFLIGHT_OPS_MAX, BATCH_OPS_MAX, BATCH_REPLY_BYTES_MAX};
use crate::base::op::Op;
use crate::commands::eval::{is_keyless, is_script, next_attempt};
use crate::commands::request::Request;
use crate::commands::steps::{BITOP_TOO_LARGE, bitop_lengths, exceeds_bitop_limit};
use crate::protocol::resp::encode::ReplyBuf;

/// Minimum operations per chunk. Large values are shared rather than copied, so they are cheap.
const CHUNK_OPS_MIN: usize = 16;
/// Runs of scripts without any finished operation. Each one may find only a single offloaded key.
const RUNS_MAX: usize = 1_024;

const TOO_LARGE: RequestError<'_> =
    Kind::Busy.error("the replies to one batch are too large, ask for fewer keys at a time, nothing was done");
const TIMED_OUT: RequestError<'_> = Kind::Timeout.not_applied("earlier requests in the batch took too long");
const KEPT_FINDING_KEYS: RequestError<'_> =
    Kind::Timeout.not_applied("a script kept accessing new keys; pass them in KEYS");

/// A call in which a script needs the keys of other stores.
pub(super) struct NeedsLocks {
    /// The script and the operations that must follow it, and their indexes in the call.
    pub(super) ops: Vec<Op>,
    pub(super) indexes: Vec<usize>,
    /// The replies to the whole call. Those at `indexes` are not final.
    pub(super) replies: ReplyBuf,
}

/// If a batch has exceeded its reply size or its deadline, appends errors for its next requests and returns true.
pub(super) fn refuse_if_over_limit(
    router: &RouterContext,
    requests: usize,
    options: RequestOptions,
    out: &mut ReplyBuf,
) -> bool {
    let (counter, error) = if out.remaining() > BATCH_REPLY_BYTES_MAX {
        (Counter::Busy, TOO_LARGE)
    } else if router.clock.is_past(options.deadline) {
        (Counter::Timeout, TIMED_OUT)
    } else {
        return false;
    };

    router.count(counter, requests as u64);
    out.append_all(errors(options.wire, requests, error));
    true
}

/// Executes requests for one store as an atomic batch, and appends their replies.
pub(super) async fn run_atomic(
    router: &Rc<RouterContext>,
    requests: Vec<Request>,
    options: RequestOptions,
    out: &mut ReplyBuf,
) {
    // Refuse an oversized `BITOP` before it starts. For other commands, this sends nothing.
    if let [Request::Several(command)] = &requests[..] {
        let lengths = send_all(router, bitop_lengths(command, router.value_bytes_max.get()), options).await;
        if exceeds_bitop_limit(&lengths) {
            out.push_error(BITOP_TOO_LARGE.as_bytes());
            return;
        }
    }

    let (ops, assembly) = assemble::split(requests);
    let replies = call(router, Ops::atomic(ops), options).await.unwrap_or_else(|scripts| scripts.replies);
    assembly.append(router, replies, options.deadline, out).await;
}

/// Like [`send`], for operations that are not scripts.
pub(super) async fn send_all(router: &Rc<RouterContext>, ops: Vec<Op>, options: RequestOptions) -> ReplyBuf {
    let mut replies = ReplyBuf::new(options.wire);
    let sent = Box::pin(send(router, &mut ops.into_iter(), options, 0, &mut replies)).await;
    debug_assert!(sent.is_ok(), "only scripts need locks");
    replies
}

/// Executes operations in order, in chunks so that the stores can serve other clients in between. Each chunk is sized
/// from the previous one to produce about [`CHUNK_BYTES`]. `earlier_bytes` is the size of the batch's earlier replies.
///
/// # Errors
/// Stops after a call that needs locks. The caller must finish that call, and then continue with the `rest`.
pub(super) async fn send(
    router: &Rc<RouterContext>,
    rest: &mut IntoIter<Op>,
    options: RequestOptions,
    earlier_bytes: usize,
    replies: &mut ReplyBuf,
) -> Result<(), NeedsLocks> {
    let mut chunk_size = BATCH_OPS_MAX;
    while rest.len() > 0 {
        if earlier_bytes + replies.remaining() > BATCH_REPLY_BYTES_MAX {
            router.count(Counter::Busy, rest.len() as u64);
            replies.append_all(errors(options.wire, rest.count(), TOO_LARGE));
            break;
        }

        let count = chunk_len(router, rest.as_slice(), chunk_size);
        let done = call(router, Ops::non_atomic(rest.take(count).collect()), options).await?;
        if count == chunk_size {
            chunk_size = next_chunk_size(chunk_size, done.remaining());
        }
        replies.append_all(done);
    }
    Ok(())
}

/// How many of the operations the next chunk takes. Scripts may make it shorter than `chunk_size`.
fn chunk_len(router: &RouterContext, ops: &[Op], chunk_size: usize) -> usize {
    let chunk = &ops[..chunk_size.min(ops.len())];
    if chunk.len() <= 1 || !chunk.iter().any(is_script) {
        return chunk.len();
    }

    // A script without keys can turn out to belong to any partition, so it runs alone.
    let has_one_scope = router.view.load().keyspaces.has_only_main_shard();
    let may_share_call = |a: &Op, b: &Op| has_one_scope || (!is_keyless(a) && !is_keyless(b));
    let first_run = chunk.chunk_by(may_share_call).next().unwrap_or(chunk);

    // If a script must run again, its coordinator postpones only the rest of the same call. A second call would
    // overtake the script, so the chunk must fit one.
    call_len(first_run)
}

/// Returns the next chunk size, given that `ops` operations produced `bytes` of replies.
fn next_chunk_size(ops: usize, bytes: usize) -> usize {
    let expected = ops * CHUNK_BYTES / bytes.max(1);
    expected.clamp(CHUNK_OPS_MIN, (2 * ops).min(BATCH_INFLIGHT_OPS_MAX))
}

async fn call(router: &Rc<RouterContext>, ops: Ops, options: RequestOptions) -> Result<ReplyBuf, NeedsLocks> {
    let replies = transport::send(router, &ops, options).await;
    if has_errors(&replies) && ops.ops.iter().any(is_script) {
        return Box::pin(rerun_scripts(router, ops, replies, options)).await;
    }
    Ok(replies)
}

/// Given the replies to a first run, sends operations again with the keys that scripts have found, until all are done.
pub(super) async fn rerun_scripts(
    router: &Rc<RouterContext>,
    mut ops: Ops,
    mut replies: ReplyBuf,
    options: RequestOptions,
) -> Result<ReplyBuf, NeedsLocks> {
    let total = ops.ops.len();
    let mut indexes = Vec::from_iter(0..total);
    let mut done = InOrder::default();
    let mut runs_without_progress = 0;

    loop {
        // Keep the operations that must run again, and their indexes in the original call.
        let mut pending = Vec::new();
        let mut pending_ops = Vec::new();
        let mut is_transaction = false;
        for (position, op) in ops.ops.iter().enumerate() {
            let Some(error) = replies.error(position) else { continue };
            let next = if !ops.atomic && needs_locks(router, op, error) {
                is_transaction = true;
                Some(op.clone())
            } else {
                let reply = replies.slices(position..position + 1).collect::<Vec<_>>().concat();
                next_attempt(op, &reply)
            };
            if let Some(next) = next {
                pending.push(indexes[position]);
                pending_ops.push(next);
            }
        }
        ops.ops = pending_ops;

        let has_progressed = pending.len() < indexes.len();
        runs_without_progress = if has_progressed { 0 } else { runs_without_progress + 1 };
        if has_progressed || is_transaction {
            done.add(replies, indexes);
        }
        if is_transaction {
            return Err(NeedsLocks { ops: ops.ops, indexes: pending, replies: done.finish(total, options.wire) });
        }
        if pending.is_empty() {
            return Ok(done.finish(total, options.wire));
        }

        indexes = pending;
        replies = if runs_without_progress < RUNS_MAX && !router.clock.is_past(options.deadline) {
            transport::send(router, &ops, options).await
        } else {
            errors(options.wire, indexes.len(), KEPT_FINDING_KEYS)
        };
    }
}

/// Returns true if a script needs other stores. One that started in a strong shard can still read their keys.
fn needs_locks(router: &RouterContext, op: &Op, error: RequestError<'_>) -> bool {
    let view = router.view.load();
    let has_left_group = error.reason == Reason::CrossSlot && view.keyspaces.group_of(&op.key).is_some();
    error.reason == Reason::NeedsLocks || has_left_group && is_script(op) && view.supports(Feature::Transactions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunk_size_adapts_to_reply_size() {
        assert_eq!(next_chunk_size(1_024, 1_024 * 5), 2_048);
        assert_eq!(next_chunk_size(BATCH_INFLIGHT_OPS_MAX, 1), BATCH_INFLIGHT_OPS_MAX);
        assert_eq!(next_chunk_size(1_024, 1_024 * 30_000), 139, "4 MiB of 30 kB each");
        assert_eq!(next_chunk_size(16, 16 * 400_000_000), CHUNK_OPS_MIN);
    }
}
