//! Computes the reply to `LCS` with the algorithm in `storage::values::lcs`. Fills the table in steps, so that other
//! tasks can run.

use std::ops::Range;

use bytes::Bytes;
use tokio::time::Instant;

use super::context::RouterContext;
use crate::base::counters::Counter;
use crate::base::error::{Kind, RequestError};
use crate::base::memory::check_copies;
use crate::base::reply::{ReplyKind, ReplyRef, ReplySink};
use crate::commands::request::LcsOptions;
use crate::commands::steps::{LCS_WRONG_TYPE, bulk};
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::Lcs;

/// Byte pairs compared between yields, about half a millisecond of work.
const PAIRS_PER_YIELD: usize = 512 * 1024;

const TABLE_TOO_LARGE: &str = "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len";
const TIMED_OUT: RequestError<'_> = Kind::Timeout.not_applied("other comparisons took too long");

/// Appends the `LCS` reply for the two values in `range`.
pub(super) async fn reply(
    router: &RouterContext,
    replies: &ReplyBuf,
    mut range: Range<usize>,
    ask: LcsOptions,
    deadline: Instant,
    out: &mut ReplyBuf,
) {
    if range.clone().any(|index| replies.is_wrong_type(index)) {
        out.reply(ReplyRef::Error(LCS_WRONG_TYPE.into()));
        return;
    }

    let values: Vec<Bytes> = range.clone().map(|index| bulk(replies, index).unwrap_or_default()).collect();
    if let Some(index) = range.find(|index| replies.kind(*index) == Some(ReplyKind::Error)) {
        out.append(replies, index..index + 1);
        return;
    }
    let [a, b] = &values[..] else { unreachable!("two values are compared") };

    let memory_check = match Lcs::table_bytes(a.len(), b.len()) {
        Some(bytes) if bytes <= ask.table_bytes_max => check_copies(1, bytes, router.spare_bytes()),
        _ => Err(TABLE_TOO_LARGE),
    };
    if let Err(error) = memory_check {
        out.reply(ReplyRef::Error(error.into()));
        return;
    }

    // A router runs one comparison at a time, to bound the memory for tables.
    let Ok(Ok(_permit)) = router.clock.timeout_at(deadline, router.lcs_permit.acquire()).await else {
        router.count(Counter::Timeout, 1);
        out.reply(ReplyRef::Error(TIMED_OUT.into()));
        return;
    };

    let mut lcs = Lcs::new(a, b);
    while lcs.fill(PAIRS_PER_YIELD) {
        tokio::task::yield_now().await;
    }
    out.push_value(&lcs.reply(ask.want));
}
