//! Splits a batch of requests into single-key operations and assembles their replies in order.

use std::ops::Range;
use std::rc::Rc;

use bytes::Buf;

use crate::base::counters::Counter;
use crate::base::error::{Kind, RequestError};
use crate::base::limits::{BATCH_OPS_MAX, BATCH_REPLY_BYTES_MAX, OPS_UNDER_WAY_MAX};
use crate::base::op::Op;
use crate::base::reply::{ReplyKind, ReplyRef, ReplySink};
use crate::protocol::request::{ClusterOp, Gather, Request, Several};
use crate::protocol::resp::encode::ReplyBuf;

use super::{Desk, Ops, Terms, cluster_wide, errors, forward, lcs, several};

const TOO_LARGE: RequestError<'_> =
    Kind::Busy.error("the replies to one batch are too large, ask for fewer keys at a time, nothing was done");
const TOO_LATE: RequestError<'_> = Kind::Timeout.not_applied("earlier requests in the batch took too long");

/// Reply bytes produced or copied before yielding to other tasks.
const TURN_BYTES: usize = 4 * 1024 * 1024;
/// Minimum operations per chunk. Large values are shared rather than copied, so they are cheap.
const TURN_OPS_MIN: usize = 16;

/// Executes the requests in order, as an atomic batch if they form a transaction.
pub(super) async fn answer(desk: Rc<Desk>, requests: Vec<Request>, together: bool, terms: Terms) -> ReplyBuf {
    if !together {
        return one_by_one(desk, requests, terms).await;
    }
    let mut out = ReplyBuf::new(terms.wire);
    transaction(&desk, requests, terms, &mut out).await;
    out
}

async fn one_by_one(desk: Rc<Desk>, requests: Vec<Request>, mut terms: Terms) -> ReplyBuf {
    let mut out = ReplyBuf::new(terms.wire);
    let mut run = Vec::with_capacity(requests.len());
    for request in requests {
        let Request::Cluster(op) = request else {
            run.push(request);
            continue;
        };
        // A cluster-wide command must observe all earlier requests and no later ones.
        answer_run(&desk, std::mem::take(&mut run), terms, &mut out).await;
        if is_over(&desk, terms, &mut out) {
            continue;
        }
        let begun = desk.clock.monotonic();
        let waits = matches!(op, ClusterOp::Wait { .. });
        cluster_wide::answer(&desk, op, terms, &mut out).await;
        if waits {
            // Time spent in `WAIT` does not count against the batch deadline.
            terms.deadline += desk.clock.monotonic() - begun;
        }
    }
    answer_run(&desk, run, terms, &mut out).await;
    out
}

/// If the batch has exceeded its reply size limit or deadline, appends an error for the next request and returns true.
fn is_over(desk: &Desk, terms: Terms, out: &mut ReplyBuf) -> bool {
    let (counter, text) = if out.remaining() > BATCH_REPLY_BYTES_MAX {
        (Counter::Busy, TOO_LARGE)
    } else if desk.clock.monotonic() >= terms.deadline {
        (Counter::Timeout, TOO_LATE)
    } else {
        return false;
    };
    desk.count(counter, 1);
    out.reply(ReplyRef::Error(text.into()));
    true
}

/// Executes key requests and assembles their replies.
async fn answer_run(desk: &Rc<Desk>, requests: Vec<Request>, terms: Terms, out: &mut ReplyBuf) {
    let mut work = Work { ops: Vec::with_capacity(requests.len()), shapes: Vec::with_capacity(requests.len()) };
    for request in requests {
        if !matches!(request, Request::Many(Gather::SetAllIfAbsent, _) | Request::Several(_)) {
            work.add(request);
            continue;
        }
        // These rare commands run separately, because their reads must observe all earlier requests.
        answer_work(desk, std::mem::take(&mut work), terms, out).await;
        if is_over(desk, terms, out) {
            continue;
        }
        match request {
            request if request.partition().is_some() => transaction(desk, vec![request], terms, out).await,
            Request::Many(_, sets) => several::set_all_apart(desk, sets, terms, out).await,
            Request::Several(command) => several::apart(desk, *command, terms, out).await,
            Request::One(_) | Request::Cluster(_) => unreachable!("handled above"),
        }
    }
    answer_work(desk, work, terms, out).await;
}

async fn answer_work(desk: &Rc<Desk>, work: Work, terms: Terms, out: &mut ReplyBuf) {
    let replies = execute(desk, work.ops, terms, out.remaining()).await;
    if out.replies() == 0 && work.shapes.iter().all(|shape| matches!(shape.made, Made::Plain)) {
        // Fast path: single-key replies need no assembly.
        return out.append_all(replies);
    }
    dress(desk, &replies, &work.shapes, terms, out).await;
}

/// Answers a transaction.
async fn transaction(desk: &Rc<Desk>, requests: Vec<Request>, terms: Terms, out: &mut ReplyBuf) {
    let mut work = Work::default();
    requests.into_iter().for_each(|request| work.add(request));
    let ops = Ops { ops: work.ops, together: true, ..Ops::default() };
    dress(desk, &forward::execute(desk, ops, terms).await, &work.shapes, terms, out).await;
}

/// Executes operations in order, in chunks so that the store can serve other clients in between. Each chunk is sized
/// from the previous one to produce about [`TURN_BYTES`]. `replied_bytes` is the size of the batch's earlier replies.
pub(super) async fn execute(desk: &Rc<Desk>, ops: Vec<Op>, terms: Terms, replied_bytes: usize) -> ReplyBuf {
    let mut replies = ReplyBuf::new(terms.wire);
    let mut left = ops.into_iter();
    let mut turn = BATCH_OPS_MAX;
    while left.len() > 0 {
        if replied_bytes + replies.remaining() > BATCH_REPLY_BYTES_MAX {
            desk.count(Counter::Busy, left.len() as u64);
            replies.append_all(errors(terms.wire, left.len(), TOO_LARGE));
            break;
        }
        let ops = left.by_ref().take(turn).collect();
        let done = forward::execute(desk, Ops { ops, ..Ops::default() }, terms).await;
        turn = next_turn(turn, done.remaining());
        replies.append_all(done);
    }
    replies
}

/// Returns the next chunk size, given that `ops` operations produced `bytes` of replies.
fn next_turn(ops: usize, bytes: usize) -> usize {
    let expected = ops * TURN_BYTES / bytes.max(1);
    expected.clamp(TURN_OPS_MIN, (2 * ops).min(OPS_UNDER_WAY_MAX))
}

/// The operations of a list of requests, and how to assemble their replies.
#[derive(Default)]
struct Work {
    ops: Vec<Op>,
    shapes: Vec<Shape>,
}

impl Work {
    fn add(&mut self, request: Request) {
        let (gather, ops) = match request {
            Request::One(op) => {
                self.ops.push(op);
                return self.shapes.push(Shape { made: Made::Plain, count: 1 });
            }
            Request::Several(command) => {
                let steps = several::steps(&command);
                self.shapes.push(Shape { made: Made::Several(command), count: steps.len() });
                return self.ops.extend(steps);
            }
            Request::Many(Gather::SetAllIfAbsent, sets) => (Gather::SetAllIfAbsent, several::set_all_steps(sets)),
            Request::Many(gather, ops) => (gather, ops),
            Request::Cluster(_) => unreachable!("these requests run separately, never in a transaction"),
        };
        let writes = ops.iter().any(|op| op.act.writes());
        self.shapes.push(Shape { made: Made::Gathered { gather, writes }, count: ops.len() });
        self.ops.extend(ops);
    }
}

/// Describes how one request's reply is assembled.
struct Shape {
    made: Made,
    /// The number of operations.
    count: usize,
}

enum Made {
    /// A single operation whose reply is used unchanged.
    Plain,
    Gathered {
        gather: Gather,
        /// Whether any operation is a write.
        writes: bool,
    },
    /// The steps of a multi-key command.
    Several(Box<Several>),
}

/// Assembles one reply per request from the replies to its operations.
async fn dress(desk: &Desk, replies: &ReplyBuf, shapes: &[Shape], terms: Terms, out: &mut ReplyBuf) {
    let (mut at, mut rested_at) = (0, out.remaining());
    for Shape { made, count } in shapes {
        rest(out, &mut rested_at).await;
        let range = at..at + count;
        at = range.end;
        match made {
            Made::Plain => out.append(replies, range),
            Made::Gathered { gather, writes } => {
                gathered(replies, range, (*gather, *writes), out, &mut rested_at).await;
            }
            Made::Several(command) => match &**command {
                Several::Lcs { ask, .. } => lcs::reply(desk, replies, range, *ask, terms, out).await,
                command => several::reply(replies, range, command, out),
            },
        }
    }
}

/// Yields if enough bytes have been copied since the last yield.
async fn rest(out: &ReplyBuf, rested_at: &mut usize) {
    if out.remaining() > *rested_at + TURN_BYTES {
        tokio::task::yield_now().await;
        *rested_at = out.remaining();
    }
}

async fn gathered(
    replies: &ReplyBuf,
    range: Range<usize>,
    (gather, writes): (Gather, bool),
    out: &mut ReplyBuf,
    rested_at: &mut usize,
) {
    match (gather, failed(replies, range.clone())) {
        (Gather::SetAllIfAbsent, _) => several::set_all_reply(replies, range, out),
        // Another write succeeded, so the reply must not claim that nothing was applied.
        (_, Some(failed)) if writes && range.clone().any(|n| replies.kind(n) != Some(ReplyKind::Error)) => {
            in_part(replies, failed, out);
        }
        // As in Redis, a single error replaces the whole reply.
        (_, Some(failed)) => out.append(replies, failed..failed + 1),
        (Gather::Sum, None) => {
            let int = |n| if let Some(ReplyKind::Int(int)) = replies.kind(n) { int } else { 0 };
            out.reply(ReplyRef::Int(range.map(int).sum()));
        }
        (Gather::Array, None) => {
            out.open_array(range.len());
            for n in range {
                out.element(replies, n);
                rest(out, rested_at).await;
            }
            out.close(ReplyKind::Value);
        }
        (Gather::AllOk, None) => out.reply(ReplyRef::Ok),
    }
}

/// Returns the index of the error to report, if any. An error with an unknown outcome takes precedence.
pub(super) fn failed(replies: &ReplyBuf, mut range: Range<usize>) -> Option<usize> {
    let first = range.clone().find(|n| replies.kind(*n) == Some(ReplyKind::Error))?;
    Some(range.find(|n| replies.may_be_applied(*n)).unwrap_or(first))
}

/// Appends the error for a partially applied request. `failed` is the index of the failed operation.
pub(super) fn in_part(replies: &ReplyBuf, failed: usize, out: &mut ReplyBuf) {
    let word = replies.error(failed).map_or("", |error| error.kind.word());
    let message = format!("done for some of the keys, for another there was {word}");
    out.reply(ReplyRef::Error(Kind::NoQuorum.maybe_applied(&message).into()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::reply::{BUSY, Wire};
    use futures_util::FutureExt;

    #[test]
    fn chunk_size_adapts_to_reply_size() {
        assert_eq!(next_turn(1_024, 1_024 * 5), 2_048);
        assert_eq!(next_turn(OPS_UNDER_WAY_MAX, 1), OPS_UNDER_WAY_MAX);
        assert_eq!(next_turn(1_024, 1_024 * 30_000), 139, "4 MiB of 30 kB each");
        assert_eq!(next_turn(16, 16 * 400_000_000), TURN_OPS_MIN);
    }

    fn dressed(gather: Gather, writes: bool, parts: &[ReplyRef<'_>]) -> String {
        let (mut replies, mut out) = (ReplyBuf::new(Wire::Resp2), ReplyBuf::new(Wire::Resp2));
        parts.iter().for_each(|part| replies.reply(part.clone()));
        let mut rested_at = 0;
        let dressed = gathered(&replies, 0..parts.len(), (gather, writes), &mut out, &mut rested_at);
        dressed.now_or_never().expect("small replies do not yield");
        String::from_utf8(out.copy_to_bytes(out.remaining()).to_vec()).unwrap()
    }

    #[test]
    fn partial_writes_report_an_unknown_outcome() {
        let busy = ReplyRef::Error(BUSY.into());
        let in_part = "-NOQUORUM done for some of the keys, another failed with BUSY, applied: unknown\r\n";
        assert_eq!(dressed(Gather::AllOk, true, &[ReplyRef::Ok, busy.clone()]), in_part);
        assert_eq!(dressed(Gather::Sum, true, &[busy.clone(), ReplyRef::Int(1)]), in_part);
        assert_eq!(dressed(Gather::AllOk, true, &[busy.clone(), busy.clone()]), format!("-{BUSY}\r\n"));
        assert_eq!(dressed(Gather::Sum, false, &[ReplyRef::Int(1), busy.clone()]), format!("-{BUSY}\r\n"));
        let doubt = "TIMEOUT too late, applied: unknown";
        assert_eq!(dressed(Gather::AllOk, true, &[busy, ReplyRef::Error(doubt.into())]), format!("-{doubt}\r\n"));
    }
}
