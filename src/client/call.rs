//! Executes one call: groups operations by coordinator, sends them, and retries unanswered ones with the same request
//! IDs until the deadline. The retry policy is in `retry` and the choice of node in `routes`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::Instant;

use crate::base::level::Level;
use crate::base::op::{Op, OpRef};
use crate::base::reply::Wire;
use crate::base::slot::Partition;
use crate::protocol::native::frame::{self, Call, OP_BYTES_BESIDES};
use crate::protocol::native::{Forward, Message, Misdirected, Replies};

use super::clock;
use super::error::{Applied, Error, ErrorKind};
use super::inner::Inner;
use super::link::Lost;
use super::node::Node;
use super::reply::Reply;
use super::retry::{self, Verdict};
use super::routes::{Address, Table};

/// Maximum size of one request, unless a single operation is larger.
const REQUEST_BYTES_TARGET: usize = 1024 * 1024;
/// Maximum number of operations in one request.
const REQUEST_OPS_MAX: usize = 1024;

/// Options shared by all operations of a call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    /// `None` takes the cluster's default.
    pub(super) level: Option<Level>,
    pub(super) begun: Instant,
    pub(super) deadline: Instant,
}

/// An operation that has no answer yet.
#[derive(Debug)]
struct Pending {
    op: Op,
    place: usize,
    /// The sequence number of the request ID, or 0 if the operation is safe to repeat.
    sequence: u64,
    /// An earlier attempt may have applied the operation.
    is_unknown: bool,
    /// The earliest start time sent with any attempt, in Unix milliseconds. A retry must not report a later one, or
    /// the write of a coordinator with a slow clock would appear to predate the request.
    begun_ms: u64,
    /// The number of `BUSY` replies so far.
    busy: u32,
}

/// The outcome of one attempt to send a request.
enum Met {
    /// Replies, one per operation.
    Replies(Vec<Result<Reply, Error>>),
    /// Not applied. Retry on another node.
    Elsewhere,
    /// Not sent, although the node is healthy: an earlier request needs a retry, or no permit became free in time.
    Held,
    /// Possibly applied. The node may still start the request up to `until`.
    Unknown { until: Instant },
}

/// The destination of a group: a node that serves its keys, or `None` to relay through any node.
type Target = Option<Address>;

/// Executes operations and returns one result for each, in order.
pub(super) async fn execute(inner: &Inner, ops: Vec<Op>, terms: Terms) -> Vec<Result<Reply, Error>> {
    let mut results: Vec<Option<Result<Reply, Error>>> = ops.iter().map(|_| None).collect();
    let level = terms.level.unwrap_or(inner.table().level);
    let mut left = begin(inner, ops, level);
    for attempt in 0..retry::ATTEMPTS_MAX {
        let table = inner.table();
        let groups = split(inner, &table, std::mem::take(&mut left));
        let sent = groups.into_iter().map(|(to, group)| send_group(inner, &table, to, group, (level, terms)));
        let mut begins_until = clock::now();
        let (mut is_elsewhere, mut is_stale) = (false, false);
        for (met, mut group) in join_all(sent).await.into_iter().flatten() {
            match met {
                Met::Replies(replies) => {
                    for (mut pending, reply) in group.into_iter().zip(replies) {
                        match settle(&mut pending, reply) {
                            Ok(result) => results[pending.place] = Some(result),
                            Err(verdict) => {
                                is_elsewhere |= verdict == Verdict::Elsewhere;
                                left.push(pending);
                            }
                        }
                    }
                }
                Met::Elsewhere => {
                    (is_elsewhere, is_stale) = (true, true);
                    left.append(&mut group);
                }
                Met::Held => left.append(&mut group),
                Met::Unknown { until } => {
                    (is_elsewhere, is_stale) = (true, true);
                    begins_until = begins_until.max(until);
                    group.iter_mut().for_each(|pending| pending.is_unknown = true);
                    left.append(&mut group);
                }
            }
        }
        let in_doubt = left.iter().any(|pending| pending.is_unknown);
        let mut next = clock::now() + retry::pause(attempt, is_elsewhere, rand::random());
        if in_doubt && level != Level::One {
            // Wait until the first attempt can no longer start, so that the next coordinator can learn its outcome from
            // the replicas.
            next = next.max(begins_until);
        }
        if left.is_empty() || next >= terms.deadline {
            break;
        }
        if is_stale {
            inner.refresh_soon();
        }
        left.sort_unstable_by_key(|pending| pending.place);
        tokio::time::sleep_until(next).await;
    }
    for pending in left {
        results[pending.place] = Some(Err(give_up(inner, &pending, terms)));
    }
    results.into_iter().map(|result| result.expect("every operation has a result")).collect()
}

/// Assigns request IDs to operations that must not be applied twice, as a router does when it forwards.
fn begin(inner: &Inner, ops: Vec<Op>, level: Level) -> Vec<Pending> {
    let number = |(place, op): (usize, Op)| {
        // At `quorum` or `all`, repeating a blind write could undo a later write that other clients have already read.
        let repeats = if level == Level::One { op.act.repeats_safely() } else { !op.act.writes() };
        let sequence = if repeats { 0 } else { inner.next_sequence() };
        Pending { op, place, sequence, is_unknown: false, begun_ms: u64::MAX, busy: 0 }
    };
    ops.into_iter().enumerate().map(number).collect()
}

/// Groups operations by destination, keeping their order within each group.
fn split(inner: &Inner, table: &Table, ops: Vec<Pending>) -> BTreeMap<Target, Vec<Pending>> {
    let mut groups: BTreeMap<Target, Vec<Pending>> = BTreeMap::new();
    for pending in ops {
        let partition = Partition::of(&pending.op.key);
        let to = table.choose(partition, |member| inner.is_avoided(member)).cloned();
        groups.entry(to).or_default().push(pending);
    }
    groups
}

/// Sends a group as sequential requests of bounded size, so that operations on one key keep their order. For the same
/// reason, sending stops once any operation needs a retry.
async fn send_group(
    inner: &Inner,
    table: &Table,
    to: Target,
    group: Vec<Pending>,
    (level, terms): (Level, Terms),
) -> Vec<(Met, Vec<Pending>)> {
    let (is_relay, node) = match &to {
        Some(address) => (false, Some(inner.node(address))),
        None => (true, inner.any_node()),
    };
    let Some(node) = node else { return vec![(Met::Elsewhere, group)] };
    let (mut done, mut is_answered, mut group) = (Vec::new(), true, group.into_iter().peekable());
    while group.peek().is_some() {
        let (mut part, mut bytes) = (Vec::new(), 0);
        while let Some(pending) = group.next_if(|pending| has_room(part.len(), bytes, &pending.op)) {
            bytes += op_bytes(&pending.op);
            part.push(pending);
        }
        let met = match is_answered {
            true => send(inner, table, &node, &mut part, (is_relay, level, terms)).await,
            false => Met::Held,
        };
        is_answered = matches!(&met, Met::Replies(replies) if all_final(&part, replies));
        done.push((met, part));
    }
    done
}

/// Returns true if no operation needs a retry.
fn all_final(part: &[Pending], replies: &[Result<Reply, Error>]) -> bool {
    let verdict = |(pending, reply): (&Pending, &Result<Reply, Error>)| match reply {
        Ok(_) => Verdict::Final,
        Err(error) => retry::judge(error, pending.busy),
    };
    part.iter().zip(replies).map(verdict).all(|verdict| verdict == Verdict::Final)
}

/// Returns an upper bound on the encoded size of an operation.
pub(super) fn op_bytes(op: &Op) -> usize {
    op.key.len() + op.value.len() + OP_BYTES_BESIDES
}

/// Returns true if `op` fits in a request that already holds `count` operations and `bytes` bytes.
fn has_room(count: usize, bytes: usize, op: &Op) -> bool {
    count == 0 || count < REQUEST_OPS_MAX && bytes + op_bytes(op) <= REQUEST_BYTES_TARGET
}

async fn send(
    inner: &Inner,
    table: &Table,
    node: &Arc<Node>,
    part: &mut [Pending],
    (is_relay, level, terms): (bool, Level, Terms),
) -> Met {
    let link = match tokio::time::timeout_at(terms.deadline, node.link(&inner.options)).await {
        Ok(Ok(link)) => link,
        Ok(Err(_)) | Err(_) => {
            node.avoid();
            return Met::Elsewhere;
        }
    };
    let room = match tokio::time::timeout_at(terms.deadline, link.room()).await {
        Ok(Ok(room)) => room,
        Ok(Err(_)) => {
            node.avoid();
            return Met::Elsewhere;
        }
        // The node is busy but healthy, so it is not avoided.
        Err(_) => return Met::Held,
    };
    let left = terms.deadline.saturating_duration_since(clock::now());
    let begun_ms = part.iter().map(|pending| pending.begun_ms).fold(link.their_ms(terms.begun), u64::min);
    part.iter_mut().for_each(|pending| pending.begun_ms = begun_ms);
    let forward = Forward {
        epoch: table.epoch,
        timeout_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX),
        level,
        wire: Wire::Item,
        router: inner.router,
        together: false,
        retry: part.iter().any(|pending| pending.is_unknown),
        begun_ms,
        ops: part.iter().map(|pending| (pending.sequence, borrow(&pending.op))).collect(),
    };
    let call = if is_relay { Call::relay(&forward) } else { Call::forward(&forward) };
    match tokio::time::timeout_at(terms.deadline, link.ask(room, &call)).await {
        Ok(Ok(payload)) => {
            let met = read(inner, table, node, &payload, part.len());
            if let Met::Replies(replies) = &met
                && replies.iter().any(|reply| matches!(reply, Err(error) if error.kind() == ErrorKind::Shutdown))
            {
                node.avoid();
            }
            met
        }
        Ok(Err(Lost::Unsent)) => {
            node.avoid();
            Met::Elsewhere
        }
        Ok(Err(Lost::Broken { begins_until })) => {
            node.avoid();
            Met::Unknown { until: begins_until }
        }
        Err(_) => Met::Unknown { until: terms.deadline },
    }
}

fn borrow(op: &Op) -> OpRef<'_> {
    OpRef { key: &op.key, act: op.act, value: &op.value }
}

/// Decodes the replies in a response frame.
fn read(inner: &Inner, table: &Table, node: &Node, payload: &Bytes, wanted: usize) -> Met {
    match frame::decode(payload) {
        Ok(Message::Forwarded { result: Ok(Replies { marks, bytes }), .. }) if marks.len() == wanted => {
            let (mut replies, mut start) = (Vec::with_capacity(wanted), 0);
            for (end, _) in marks {
                let reply = bytes.get(start..end as usize).map(|reply| Reply::read(&payload.slice_ref(reply)));
                replies.push(reply.unwrap_or_else(|| Err(Error::strange("truncated replies"))));
                start = end as usize;
            }
            Met::Replies(replies)
        }
        Ok(Message::Forwarded { result: Err(Misdirected { epoch }), .. }) => {
            // If the node has a newer ring, a refresh finds the coordinator. Otherwise it disagrees about which members
            // are alive, so try another node.
            if epoch <= table.epoch {
                node.avoid();
            }
            inner.refresh_soon();
            Met::Elsewhere
        }
        _ => {
            let strange = || Error::new(ErrorKind::Protocol, Applied::Unknown, "unexpected response type");
            Met::Replies((0..wanted).map(|_| Err(strange())).collect())
        }
    }
}

/// Returns the final result of an operation, or how to retry it.
fn settle(pending: &mut Pending, reply: Result<Reply, Error>) -> Result<Result<Reply, Error>, Verdict> {
    let error = match reply {
        Ok(reply) => return Ok(Ok(reply)),
        Err(error) => error,
    };
    let verdict = retry::judge(&error, pending.busy);
    if verdict != Verdict::Final {
        pending.busy += u32::from(error.kind() == ErrorKind::Busy);
        return Err(verdict);
    }
    let in_doubt = pending.is_unknown && pending.op.act.writes();
    Ok(Err(if in_doubt { error.in_doubt() } else { error }))
}

/// Returns the error for an operation that ran out of time or attempts.
fn give_up(inner: &Inner, pending: &Pending, terms: Terms) -> Error {
    let applied = if pending.is_unknown && pending.op.act.writes() { Applied::Unknown } else { Applied::No };
    let told = if applied == Applied::No { "no" } else { "unknown" };
    if pending.is_unknown || inner.is_linked() {
        let within = terms.deadline.saturating_duration_since(terms.begun).as_millis();
        return Error::new(ErrorKind::Timeout, applied, format!("no answer within {within} ms, applied: {told}"));
    }
    inner.unreachable(applied)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::op::Act;
    use proptest::prelude::*;

    fn op(bytes: usize) -> Op {
        Op { key: Bytes::from_static(b"k"), act: Act::Append, value: vec![0; bytes].into() }
    }

    fn pending(act: Act, is_unknown: bool) -> Pending {
        Pending { op: Op { act, ..op(0) }, place: 0, sequence: 1, is_unknown, begun_ms: 0, busy: 0 }
    }

    #[test]
    fn a_rejected_retry_is_unknown_only_for_writes() {
        let told = |act, is_unknown| {
            let refused = Err(Error::of_line(b"NOQUORUM too few, applied: no"));
            settle(&mut pending(act, is_unknown), refused).unwrap().unwrap_err().applied()
        };
        assert_eq!(told(Act::Incr { by: 1 }, false), Applied::No);
        assert_eq!(told(Act::Incr { by: 1 }, true), Applied::Unknown);
        assert_eq!(told(Act::Get, true), Applied::No);
    }

    #[test]
    fn busy_and_shutdown_errors_are_retried() {
        let mut of = pending(Act::Get, false);
        let mut told = |line: &str| settle(&mut of, Err(Error::of_line(line.as_bytes())));
        assert_eq!(told("BUSY nothing was done").unwrap_err(), Verdict::Again);
        assert_eq!(told("SHUTDOWN nothing was done").unwrap_err(), Verdict::Elsewhere);
        assert!(told("ERR wrong").is_ok());
        assert_eq!(of.busy, 1);
    }

    proptest! {
        #[test]
        fn requests_are_bounded_and_none_is_empty(sizes in prop::collection::vec(0usize..600_000, 1..40)) {
            let (mut count, mut bytes) = (0, 0);
            for op in sizes.into_iter().map(op) {
                if !has_room(count, bytes, &op) {
                    prop_assert!(count > 0);
                    (count, bytes) = (0, 0);
                }
                prop_assert!(has_room(count, bytes, &op));
                (count, bytes) = (count + 1, bytes + op_bytes(&op));
                prop_assert!(count == 1 || count <= REQUEST_OPS_MAX && bytes <= REQUEST_BYTES_TARGET);
            }
        }
    }
}
