//! Executes one call: groups operations by coordinator, sends them, and retries unanswered ones with the same request
//! IDs until the deadline. The retry policy is in `retry` and the choice of node in `routes`.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::clock;
use super::error::{Applied, Error, ErrorKind};
use super::inner::Inner;
use super::link::Lost;
use super::node::Node;
use super::reply::Reply;
use super::retry::{self, RetryDecision};
use super::routes::{Address, Table};
use crate::base::level::Level;
use crate::base::op::Op;
use crate::base::reply::Wire;
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;
use crate::protocol::native::frame::{self, Call, op_bytes};
use crate::protocol::native::{Forward, Message, Misdirected, Replies};

/// Maximum size of one request, unless a single operation is larger.
const REQUEST_BYTES_TARGET: usize = 1024 * 1024;
/// Maximum number of operations in one request.
const REQUEST_OPS_MAX: usize = 1024;

/// Options shared by all operations of a call.
#[derive(Clone, Copy, Debug)]
pub(super) struct CallOptions {
    /// `None` takes the cluster's default.
    pub(super) level: Option<Level>,
    pub(super) begun: Instant,
    pub(super) deadline: Instant,
}

/// An operation that has no answer yet.
#[derive(Debug)]
struct Pending {
    op: Op,
    index: usize,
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
enum AttemptOutcome {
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
pub(super) async fn execute(inner: &Inner, ops: Vec<Op>, options: CallOptions) -> Vec<Result<Reply, Error>> {
    let table = inner.table();
    if options.level.is_some() || table.keyspace_levels.is_empty() {
        return execute_at(inner, ops, options.level.unwrap_or(table.level), options).await;
    }
    let mut parts = [Level::One, Level::Quorum, Level::All].map(|level| (level, Vec::new()));
    let part_of = |op: &Op| table.keyspace_levels.of(&op.key).unwrap_or(table.level) as usize;
    let order: Vec<usize> = ops.iter().map(part_of).collect();
    for (op, part) in ops.into_iter().zip(&order) {
        parts[*part].1.push(op);
    }
    let results = join_all(parts.map(|(level, ops)| execute_at(inner, ops, level, options))).await;
    let mut results: Vec<_> = results.into_iter().map(Vec::into_iter).collect();
    order.into_iter().filter_map(|part| results[part].next()).collect()
}

async fn execute_at(inner: &Inner, ops: Vec<Op>, level: Level, options: CallOptions) -> Vec<Result<Reply, Error>> {
    let mut results: Vec<Option<Result<Reply, Error>>> = ops.iter().map(|_| None).collect();
    let mut left = begin(inner, ops, level);
    for attempt in 0..retry::ATTEMPTS_MAX {
        let table = inner.table();
        let groups = split(inner, &table, std::mem::take(&mut left));
        let sent = groups.into_iter().map(|(to, group)| send_group(inner, &table, to, group, level, options));

        let mut begins_until = clock::now();
        let mut is_elsewhere = false;
        let mut is_stale = false;
        for (attempt_outcome, mut group) in join_all(sent).await.into_iter().flatten() {
            match attempt_outcome {
                AttemptOutcome::Replies(replies) => {
                    for (mut pending, reply) in group.into_iter().zip(replies) {
                        match resolve(&mut pending, reply) {
                            Ok(result) => results[pending.index] = Some(result),
                            Err(verdict) => {
                                is_elsewhere |= verdict == RetryDecision::Elsewhere;
                                left.push(pending);
                            }
                        }
                    }
                }
                AttemptOutcome::Elsewhere => {
                    is_elsewhere = true;
                    is_stale = true;
                    left.append(&mut group);
                }
                AttemptOutcome::Held => left.append(&mut group),
                AttemptOutcome::Unknown { until } => {
                    is_elsewhere = true;
                    is_stale = true;
                    begins_until = begins_until.max(until);
                    for pending in &mut group {
                        pending.is_unknown = true;
                    }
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
        if left.is_empty() || next >= options.deadline {
            break;
        }

        if is_stale {
            inner.refresh_soon();
        }
        left.sort_unstable_by_key(|pending| pending.index);
        tokio::time::sleep_until(next).await;
    }

    for pending in left {
        results[pending.index] = Some(Err(give_up(inner, &pending, options)));
    }
    results.into_iter().map(|result| result.expect("every operation has a result")).collect()
}

/// Assigns request IDs to operations that must not be applied twice, as a router does when it forwards.
fn begin(inner: &Inner, ops: Vec<Op>, level: Level) -> Vec<Pending> {
    let number = |(index, op): (usize, Op)| {
        // At `quorum` or `all`, repeating a blind write could undo a later write that other clients have already read.
        let is_retryable = if level == Level::One { op.act.repeats_safely() } else { !op.act.writes() };
        let sequence = if is_retryable { 0 } else { inner.next_sequence() };
        Pending { op, index, sequence, is_unknown: false, begun_ms: u64::MAX, busy: 0 }
    };
    ops.into_iter().enumerate().map(number).collect()
}

/// Groups operations by destination, keeping their order within each group.
fn split(inner: &Inner, table: &Table, ops: Vec<Pending>) -> VecMap<Target, Vec<Pending>> {
    let mut groups: VecMap<Target, Vec<Pending>> = VecMap::new();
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
    level: Level,
    options: CallOptions,
) -> Vec<(AttemptOutcome, Vec<Pending>)> {
    let (is_relay, node) = match &to {
        Some(address) => (false, Some(inner.node(address))),
        None => (true, inner.any_node()),
    };
    let Some(node) = node else { return vec![(AttemptOutcome::Elsewhere, group)] };

    let mut done = Vec::new();
    let mut is_answered = true;
    let mut group = group.into_iter().peekable();
    while group.peek().is_some() {
        let mut part = Vec::new();
        let mut bytes = 0;
        while let Some(pending) = group.next_if(|pending| fits(part.len(), bytes, &pending.op)) {
            bytes += op_bytes(&pending.op);
            part.push(pending);
        }

        let attempt_outcome = match is_answered {
            true => send(inner, table, &node, &mut part, is_relay, level, options).await,
            false => AttemptOutcome::Held,
        };
        is_answered = matches!(&attempt_outcome, AttemptOutcome::Replies(replies) if all_final(&part, replies));
        done.push((attempt_outcome, part));
    }
    done
}

/// Returns true if no operation needs a retry.
fn all_final(part: &[Pending], replies: &[Result<Reply, Error>]) -> bool {
    let verdict = |(pending, reply): (&Pending, &Result<Reply, Error>)| match reply {
        Ok(_) => RetryDecision::Final,
        Err(error) => retry::classify(error, pending.busy),
    };
    part.iter().zip(replies).map(verdict).all(|verdict| verdict == RetryDecision::Final)
}

/// Returns true if `op` fits in a request that already holds `count` operations and `bytes` bytes.
fn fits(count: usize, bytes: usize, op: &Op) -> bool {
    count == 0 || count < REQUEST_OPS_MAX && bytes + op_bytes(op) <= REQUEST_BYTES_TARGET
}

async fn send(
    inner: &Inner,
    table: &Table,
    node: &Arc<Node>,
    part: &mut [Pending],
    is_relay: bool,
    level: Level,
    options: CallOptions,
) -> AttemptOutcome {
    let link = match tokio::time::timeout_at(options.deadline, node.link(&inner.options)).await {
        Ok(Ok(link)) => link,
        Ok(Err(_)) | Err(_) => {
            node.avoid();
            return AttemptOutcome::Elsewhere;
        }
    };

    let permit = match tokio::time::timeout_at(options.deadline, link.reserve()).await {
        Ok(Ok(permit)) => permit,
        Ok(Err(_)) => {
            node.avoid();
            return AttemptOutcome::Elsewhere;
        }
        // The node is busy but healthy, so it is not avoided.
        Err(_) => return AttemptOutcome::Held,
    };

    let left = options.deadline.saturating_duration_since(clock::now());
    let begun_ms = part.iter().map(|pending| pending.begun_ms).fold(link.node_time_ms(options.begun), u64::min);
    for pending in part.iter_mut() {
        pending.begun_ms = begun_ms;
    }
    let forward = Forward {
        epoch: table.epoch,
        timeout_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX),
        level,
        wire: Wire::Item,
        router: inner.router,
        together: false,
        retry: part.iter().any(|pending| pending.is_unknown),
        begun_ms,
        ops: part.iter().map(|pending| (pending.sequence, pending.op.borrowed())).collect(),
    };
    let call = if is_relay { Call::relay(&forward) } else { Call::forward(&forward) };

    match tokio::time::timeout_at(options.deadline, link.ask(permit, &call)).await {
        Ok(Ok(payload)) => {
            let attempt_outcome = read(inner, table, node, &payload, part.len());
            if let AttemptOutcome::Replies(replies) = &attempt_outcome
                && replies.iter().any(|reply| matches!(reply, Err(error) if error.kind() == ErrorKind::Shutdown))
            {
                node.avoid();
            }
            attempt_outcome
        }
        Ok(Err(Lost::Unsent)) => {
            node.avoid();
            AttemptOutcome::Elsewhere
        }
        Ok(Err(Lost::Broken { begins_until })) => {
            node.avoid();
            AttemptOutcome::Unknown { until: begins_until }
        }
        Err(_) => AttemptOutcome::Unknown { until: options.deadline },
    }
}

/// Decodes the replies in a response frame.
fn read(inner: &Inner, table: &Table, node: &Node, payload: &Bytes, wanted: usize) -> AttemptOutcome {
    match frame::decode(payload) {
        Ok(Message::Forwarded { result: Ok(Replies { marks, bytes }), .. }) if marks.len() == wanted => {
            let mut replies = Vec::with_capacity(wanted);
            let mut start = 0;
            for (end, _) in marks {
                let reply = bytes.get(start..end as usize).map(|reply| Reply::read(&payload.slice_ref(reply)));
                replies.push(reply.unwrap_or_else(|| Err(Error::unexpected("truncated replies"))));
                start = end as usize;
            }
            AttemptOutcome::Replies(replies)
        }
        Ok(Message::Forwarded { result: Err(Misdirected { epoch }), .. }) => {
            // If the node has a newer ring, a refresh finds the coordinator. Otherwise it disagrees about which members
            // are alive, so try another node.
            if epoch <= table.epoch {
                node.avoid();
            }
            inner.refresh_soon();
            AttemptOutcome::Elsewhere
        }
        _ => {
            let unexpected = || Error::new(ErrorKind::Protocol, Applied::Unknown, "unexpected response type");
            AttemptOutcome::Replies((0..wanted).map(|_| Err(unexpected())).collect())
        }
    }
}

/// Returns the final result of an operation, or how to retry it.
fn resolve(pending: &mut Pending, reply: Result<Reply, Error>) -> Result<Result<Reply, Error>, RetryDecision> {
    let error = match reply {
        Ok(reply) => return Ok(Ok(reply)),
        Err(error) => error,
    };
    let verdict = retry::classify(&error, pending.busy);
    if verdict != RetryDecision::Final {
        pending.busy += u32::from(error.kind() == ErrorKind::Busy);
        return Err(verdict);
    }
    let in_doubt = pending.is_unknown && pending.op.act.writes();
    Ok(Err(if in_doubt { error.in_doubt() } else { error }))
}

/// Returns the error for an operation that ran out of time or attempts.
fn give_up(inner: &Inner, pending: &Pending, options: CallOptions) -> Error {
    let applied = if pending.is_unknown && pending.op.act.writes() { Applied::Unknown } else { Applied::No };
    let outcome = if applied == Applied::No { "no" } else { "unknown" };
    if pending.is_unknown || inner.is_linked() {
        let within = options.deadline.saturating_duration_since(options.begun).as_millis();
        return Error::new(ErrorKind::Timeout, applied, format!("no answer within {within} ms, applied: {outcome}"));
    }
    inner.unreachable(applied)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::op::OpKind;
    use proptest::prelude::*;

    fn op(bytes: usize) -> Op {
        Op { key: Bytes::from_static(b"k"), act: OpKind::Append, value: vec![0; bytes].into() }
    }

    fn pending(act: OpKind, is_unknown: bool) -> Pending {
        Pending { op: Op { act, ..op(0) }, index: 0, sequence: 1, is_unknown, begun_ms: 0, busy: 0 }
    }

    #[test]
    fn a_rejected_retry_is_unknown_only_for_writes() {
        let outcome = |act, is_unknown| {
            let refused = Err(Error::from_line(b"NOQUORUM too few, applied: no"));
            resolve(&mut pending(act, is_unknown), refused).unwrap().unwrap_err().applied()
        };
        assert_eq!(outcome(OpKind::Incr { by: 1 }, false), Applied::No);
        assert_eq!(outcome(OpKind::Incr { by: 1 }, true), Applied::Unknown);
        assert_eq!(outcome(OpKind::Get, true), Applied::No);
    }

    #[test]
    fn busy_and_shutdown_errors_are_retried() {
        let mut of = pending(OpKind::Get, false);
        let mut outcome = |line: &str| resolve(&mut of, Err(Error::from_line(line.as_bytes())));
        assert_eq!(outcome("BUSY nothing was done").unwrap_err(), RetryDecision::Again);
        assert_eq!(outcome("SHUTDOWN nothing was done").unwrap_err(), RetryDecision::Elsewhere);
        assert!(outcome("ERR wrong").is_ok());
        assert_eq!(of.busy, 1);
    }

    proptest! {
        #[test]
        fn requests_are_bounded_and_none_is_empty(sizes in prop::collection::vec(0usize..600_000, 1..40)) {
            let mut count = 0;
            let mut bytes = 0;
            for op in sizes.into_iter().map(op) {
                if !fits(count, bytes, &op) {
                    prop_assert!(count > 0);
                    count = 0;
                    bytes = 0;
                }
                prop_assert!(fits(count, bytes, &op));
                count += 1;
                bytes += op_bytes(&op);
                prop_assert!(count == 1 || count <= REQUEST_OPS_MAX && bytes <= REQUEST_BYTES_TARGET);
            }
        }
    }
}
