//! Executes reads of many keys in parts, so that a reply counts towards the reply budget while it is being collected.

use actix::MailboxError;
use bytes::Buf;

use super::{Backlog, ConnectionContext, ConnectionState, local_reads};
use crate::actors::router::{Batch, ClientOptions};
use crate::base::counters::Counter;
use crate::base::limits::BATCH_REPLY_BYTES_MAX;
use crate::base::reply::{ReplyKind, STOPPING};
use crate::commands::request::{Gather, Request};
use crate::commands::steps::mget_element;
use crate::protocol::resp::encode::{ReplyBuf, failed_read};

const TOO_LARGE: &str = "BUSY the replies are too large, ask for fewer keys at a time, nothing was done";
/// An `MGET` of up to this many keys is never split, because parts need a lock. It copies at most 2 MiB.
const UNSPLIT_KEYS_MAX: usize = 64;
/// Array elements copied before other tasks get to run: at most 4 MiB, because large values are shared.
const ELEMENTS_PER_YIELD: usize = 128;

/// Returns true for an `MGET` that is too long for one part. Keys of a single scope are still read together.
pub(super) fn needs_parts(context: &ConnectionContext, entry: &ConnectionState, request: &Request) -> bool {
    matches!(request, Request::Many(Gather::Array, ops) if ops.len() > entry.part_size.borrow().get().max(UNSPLIT_KEYS_MAX))
        && context.handles.view.load().keyspaces.request_scope(request).is_none()
}

/// Answers a RESP batch in order, executing each long `MGET` in parts.
pub(super) async fn answer(
    context: &ConnectionContext,
    entry: &ConnectionState,
    batch: Batch,
    client: ClientOptions,
) -> Result<ReplyBuf, MailboxError> {
    let Batch { requests, wire, level, .. } = batch;
    let batch_of = |requests| Batch::new(requests, wire, level, context.handles.clock.monotonic());
    let mut out = ReplyBuf::new(wire);
    let mut requests = requests.into_iter().peekable();

    loop {
        let short: Vec<Request> =
            std::iter::from_fn(|| requests.next_if(|next| !needs_parts(context, entry, next))).collect();
        if !short.is_empty() {
            out.append_all(local_reads::answer(context, entry, batch_of(short), client).await?);
        }

        let Some(Request::Many(_, ops)) = requests.next() else { return Ok(out) };
        let reads = batch_of(ops.into_iter().map(Request::One).collect());
        let read = async |reads, client| in_parts(context, entry, reads, client, out.remaining()).await;
        match context.router.isolate_reads(reads, client, read).await {
            Ok(values) => push_array(&values, &mut out).await,
            Err(error) => out.push_error(&error.0),
        }
    }
}

/// Appends `values` as one array, or the first error among them.
async fn push_array(values: &ReplyBuf, out: &mut ReplyBuf) {
    let count = values.replies();
    if let Some(failed) = failed_read(values, 0..count) {
        return out.append(values, failed..failed + 1);
    }
    out.open_array(count);
    for start in (0..count).step_by(ELEMENTS_PER_YIELD) {
        for n in start..count.min(start + ELEMENTS_PER_YIELD) {
            mget_element(values, n, out);
        }
        tokio::task::yield_now().await;
    }
    out.close(ReplyKind::Value);
}

/// Returns one reply per request. Once the replies and the caller's `held_bytes` exceed the budget, the remaining
/// requests get `BUSY`.
pub(super) async fn in_parts(
    context: &ConnectionContext,
    entry: &ConnectionState,
    batch: Batch,
    client: ClientOptions,
    held_bytes: usize,
) -> ReplyBuf {
    let backlog = Backlog::new(context.handles.services().replies.clone());
    let mut replies = ReplyBuf::new(batch.wire);
    let mut left = batch.requests.into_iter();

    while left.len() > 0 {
        backlog.set(held_bytes + replies.remaining());
        if backlog.exceeds_hard_limit() || replies.copied_bytes() > BATCH_REPLY_BYTES_MAX {
            context.refuse(Counter::Busy, TOO_LARGE, left.len(), &mut replies);
            break;
        }

        let requests: Vec<Request> = left.by_ref().take(entry.part_size.borrow().get()).collect();
        let count = requests.len();
        let part = Batch { requests, now: context.handles.clock.monotonic(), ..batch };
        match local_reads::answer(context, entry, part, client).await {
            Ok(part) => {
                entry.part_size.borrow_mut().adapt(count, part.remaining());
                replies.append_all(part);
            }
            Err(_) => context.refuse(Counter::Shutdown, STOPPING, count, &mut replies),
        }
    }
    replies
}
