//! Computes the reply to `LCS` with the algorithm in `storage::lcs`. Fills the table in steps, so that other tasks can
//! run.

use std::ops::Range;

use bytes::Bytes;

use crate::base::counters::Counter;
use crate::base::error::{Kind, RequestError};
use crate::base::reply::{ReplyKind, ReplyRef, ReplySink};
use crate::protocol::request::{LcsOptions, LcsOutput};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::value::Value;
use crate::storage::{Lcs, Match};

use super::{RequestOptions, RouterContext};

/// Byte pairs compared between yields, about half a millisecond of work.
const PAIRS_PER_YIELD: usize = 512 * 1024;

const TABLE_TOO_LARGE: &str = "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len";
const LATE: RequestError<'_> = Kind::Timeout.not_applied("other comparisons took too long");

/// Appends the `LCS` reply for the two values in `range`.
pub(super) async fn reply(
    router: &RouterContext,
    replies: &ReplyBuf,
    mut range: Range<usize>,
    ask: LcsOptions,
    options: RequestOptions,
    out: &mut ReplyBuf,
) {
    let values: Vec<Bytes> = range.clone().map(|n| bulk(replies, n).unwrap_or_default()).collect();
    if let Some(n) = range.find(|n| replies.kind(*n) == Some(ReplyKind::Error)) {
        return out.append(replies, n..n + 1);
    }
    let [a, b] = &values[..] else { unreachable!("two values are compared") };
    if Lcs::table_bytes(a.len(), b.len()).is_none_or(|bytes| bytes > ask.table_bytes_max) {
        return out.reply(ReplyRef::Error(TABLE_TOO_LARGE.into()));
    }
    let Ok(Ok(_permit)) = tokio::time::timeout_at(options.deadline, router.lcs_permit.acquire()).await else {
        router.count(Counter::Timeout, 1);
        return out.reply(ReplyRef::Error(LATE.into()));
    };
    let mut lcs = Lcs::new(a, b);
    while lcs.fill(PAIRS_PER_YIELD) {
        tokio::task::yield_now().await;
    }
    out.push_value(&match ask.want {
        LcsOutput::Length => int(lcs.bytes()),
        LcsOutput::Text => Value::Bulk(lcs.trace().0.into()),
        LcsOutput::Matches { shortest, with_length } => {
            let (_, matches) = lcs.trace();
            let long = matches.iter().filter(|found| found.bytes() >= shortest);
            let matches = long.map(|found| encode_match(found, with_length)).collect();
            Value::Map(vec![(Value::bulk("matches"), Value::Array(matches)), (Value::bulk("len"), int(lcs.bytes()))])
        }
    });
}

fn encode_match(found: &Match, with_length: bool) -> Value {
    let span = |(first, last)| Value::Array(vec![int(first), int(last)]);
    let mut parts = vec![span(found.a), span(found.b)];
    if with_length {
        parts.push(int(found.bytes()));
    }
    Value::Array(parts)
}

fn int(number: usize) -> Value {
    Value::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

/// The bytes of a bulk reply.
pub(super) fn bulk(replies: &ReplyBuf, n: usize) -> Option<Bytes> {
    if replies.kind(n) != Some(ReplyKind::Value) {
        return None;
    }
    let encoded = Bytes::from(replies.slices(n..n + 1).collect::<Vec<_>>().concat());
    let head = memchr::memchr(b'\n', &encoded)? + 1;
    (encoded.first() == Some(&b'$') && encoded.len() >= head + 2).then(|| encoded.slice(head..encoded.len() - 2))
}
