//! Splits requests into single-key operations, and assembles one reply per request from theirs.

use std::ops::Range;

use bytes::Buf;
use tokio::time::Instant;

use super::context::RouterContext;
use super::lcs;
use crate::base::op::Op;
use crate::base::reply::{ReplyKind, ReplyRef, ReplySink};
use crate::commands::request::{Gather, MultiKeyCommand, Request};
use crate::commands::steps::{self, failed, mget_element, partial_failure};
use crate::protocol::resp::encode::{ReplyBuf, failed_read};

/// Reply bytes produced or copied before yielding to other tasks.
pub(super) const CHUNK_BYTES: usize = 4 * 1024 * 1024;

/// Builds the replies to requests from those to their operations.
#[derive(Default)]
pub(super) struct Assembly {
    /// How each request's reply is built, and from how many operations.
    pub(super) shapes: Vec<(Shape, usize)>,
}

pub(super) enum Shape {
    /// The reply of a single operation, unchanged.
    Plain,
    Gathered {
        gather: Gather,
        writes: bool,
    },
    /// The steps of a multi-key command.
    Steps(Box<MultiKeyCommand>),
}

pub(super) fn split(requests: Vec<Request>) -> (Vec<Op>, Assembly) {
    let mut all_ops = Vec::with_capacity(requests.len());
    let mut shapes = Vec::with_capacity(requests.len());

    for request in requests {
        let (ops, shape) = match request {
            Request::One(op) => {
                all_ops.push(op);
                shapes.push((Shape::Plain, 1));
                continue;
            }
            Request::Several(command) => (steps::steps(&command), Shape::Steps(command)),
            Request::Many(gather, ops) => {
                let shape = Shape::Gathered { gather, writes: ops.iter().any(|op| op.act.writes()) };
                let ops = if gather == Gather::SetAllIfAbsent { steps::set_all_steps(ops) } else { ops };
                (ops, shape)
            }
            Request::Cluster(_) => unreachable!("these requests have steps of their own"),
        };
        shapes.push((shape, ops.len()));
        all_ops.extend(ops);
    }
    (all_ops, Assembly { shapes })
}

impl Assembly {
    /// Appends one reply per request. Further `replies` are ignored.
    pub(super) async fn append(self, router: &RouterContext, replies: ReplyBuf, deadline: Instant, out: &mut ReplyBuf) {
        let is_plain = || self.shapes.iter().all(|(shape, _)| matches!(shape, Shape::Plain));
        if out.replies() == 0 && replies.replies() == self.shapes.len() && is_plain() {
            out.append_all(replies);
            return;
        }

        let mut range = 0..0;
        let mut yielded_at = out.remaining();
        for (shape, count) in self.shapes {
            maybe_yield(out, &mut yielded_at).await;
            range = range.end..range.end + count;
            match shape {
                Shape::Plain => out.append(&replies, range.clone()),
                Shape::Gathered { gather, writes } => {
                    gathered(&replies, range.clone(), gather, writes, out, &mut yielded_at).await;
                }
                Shape::Steps(command) => match *command {
                    MultiKeyCommand::Lcs { ask, .. } => {
                        Box::pin(lcs::reply(router, &replies, range.clone(), ask, deadline, out)).await;
                    }
                    command => steps::reply(&replies, range.clone(), &command, out),
                },
            }
        }
    }
}

/// Yields if enough bytes have been copied since the last yield.
async fn maybe_yield(out: &ReplyBuf, yielded_at: &mut usize) {
    if out.remaining() > *yielded_at + CHUNK_BYTES {
        tokio::task::yield_now().await;
        *yielded_at = out.remaining();
    }
}

/// Appends the reply to a request such as `MGET` or `DEL`, whose operations have the replies in `range`.
async fn gathered(
    replies: &ReplyBuf,
    range: Range<usize>,
    gather: Gather,
    writes: bool,
    out: &mut ReplyBuf,
    yielded_at: &mut usize,
) {
    let find_error = if gather == Gather::Array { failed_read } else { failed };
    match (gather, find_error(replies, range.clone())) {
        (Gather::SetAllIfAbsent, _) => steps::set_all_reply(replies, range, out),
        // Another write succeeded, so the reply must not claim that nothing was applied.
        (_, Some(failed)) if writes && range.clone().any(|index| replies.kind(index) != Some(ReplyKind::Error)) => {
            partial_failure(replies, failed, out);
        }
        // As in Redis, a single error replaces the whole reply.
        (_, Some(failed)) => out.append(replies, failed..failed + 1),
        (Gather::Sum, None) => {
            let int = |index| if let Some(ReplyKind::Int(int)) = replies.kind(index) { int } else { 0 };
            out.reply(ReplyRef::Int(range.map(int).sum()));
        }
        (Gather::Array, None) => {
            out.open_array(range.len());
            for index in range {
                mget_element(replies, index, out);
                maybe_yield(out, yielded_at).await;
            }
            out.close(ReplyKind::Value);
        }
        (Gather::AllOk, None) => out.reply(ReplyRef::Ok),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::reply::{BUSY, Wire};
    use futures_util::FutureExt;

    fn assembled(gather: Gather, writes: bool, parts: &[ReplyRef<'_>]) -> String {
        let mut replies = ReplyBuf::new(Wire::Resp2);
        let mut out = ReplyBuf::new(Wire::Resp2);
        for part in parts {
            replies.reply(part.clone());
        }
        let mut yielded_at = 0;
        let assembled = gathered(&replies, 0..parts.len(), gather, writes, &mut out, &mut yielded_at);
        assembled.now_or_never().expect("small replies do not yield");
        String::from_utf8(out.copy_to_bytes(out.remaining()).to_vec()).unwrap()
    }

    #[test]
    fn partial_writes_report_an_unknown_outcome() {
        let busy = ReplyRef::Error(BUSY.into());
        let partial_failure = "-NOQUORUM done for some of the keys, another failed with BUSY, applied: unknown\r\n";
        assert_eq!(assembled(Gather::AllOk, true, &[ReplyRef::Ok, busy.clone()]), partial_failure);
        assert_eq!(assembled(Gather::Sum, true, &[busy.clone(), ReplyRef::Int(1)]), partial_failure);
        assert_eq!(assembled(Gather::AllOk, true, &[busy.clone(), busy.clone()]), format!("-{BUSY}\r\n"));
        assert_eq!(assembled(Gather::Sum, false, &[ReplyRef::Int(1), busy.clone()]), format!("-{BUSY}\r\n"));
        let doubt = "TIMEOUT too late, applied: unknown";
        assert_eq!(assembled(Gather::AllOk, true, &[busy, ReplyRef::Error(doubt.into())]), format!("-{doubt}\r\n"));
    }
}
