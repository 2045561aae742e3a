//! Chooses where an operation goes, and makes one attempt there: on a local store, a peer or a Raft group.

use std::rc::Rc;

use bytes::Bytes;
use tokio::time::Instant;

use crate::actors::replication::{ClockDrifted, LinkError};
use crate::actors::router::context::RouterContext;
use crate::actors::router::coordinator;
use crate::actors::router::ops::{Ops, RequestOptions, errors};
use crate::actors::strong::CallError;
use crate::base::counters::Counter;
use crate::base::error::{BUSY, FROZEN, Kind, Reason, RequestError, STOPPING};
use crate::base::id::RequestId;
use crate::base::limits::{FRAME_BYTES_MAX, HUGE_VALUE_BYTES};
use crate::base::reply::Wire;
use crate::base::slot::Partition;
use crate::cluster::view::{PeerIx, View};
use crate::commands::generic;
use crate::protocol::keyspace::GroupId;
use crate::protocol::native::frame::{self, Call, op_bytes};
use crate::protocol::native::{Forward, Message as Native, Replies};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::strong::call::Task;

/// Maximum size of an atomic batch: one frame, less space for its header.
const ATOMIC_BYTES_MAX: usize = FRAME_BYTES_MAX - 4 * 1024;
const ATOMIC_TOO_LARGE: RequestError<'_> =
    Kind::Command("ERR").error("the keys and values exceed the size limit of an atomic batch, nothing was done");
pub(super) const KEY_MOVED: RequestError<'_> =
    Kind::Timeout.not_applied("another node took over the key during the request");
const IN_DOUBT: RequestError<'_> = Kind::NoQuorum.maybe_applied("an attempt through another node was not answered");
const UNREADABLE: RequestError<'_> = Kind::NoQuorum.maybe_applied("the leader's reply is malformed");

/// Where an operation is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Destination {
    Shard(u16),
    Peer(PeerIx),
    /// The leader of a Raft group, which `strong::GroupClient` finds.
    Group(GroupId),
}

/// Returns the Raft group of a strong key, and the coordinator of any other. `None` if no replica is available.
#[inline]
pub(crate) fn destination(router: &RouterContext, view: &View, key: &[u8]) -> Option<Destination> {
    if let Some(group) = view.keyspaces.group_of(key) {
        return Some(Destination::Group(group));
    }

    let partition = Partition::of(key);
    Some(match router.coordinator(view.route(partition))? {
        peer if peer == view.me => Destination::Shard(router.local.shard_of(partition) as u16),
        peer => Destination::Peer(peer),
    })
}

pub(super) enum Outcome {
    /// One reply per operation.
    Replies(ReplyBuf),
    /// Nothing was applied, because the destination is unreachable or the keys have moved.
    NotApplied,
    /// No response arrived. The operations may have been applied, or may still start before `until`.
    Unknown { until: Instant },
}

/// The positions of the operations that the coordinator refused to start, and that can be sent again. An atomic batch
/// is refused as a whole. [`Reason::Late`] covers a missed start deadline, but also other causes, such as a new route.
pub(super) fn not_started(replies: &ReplyBuf) -> impl Iterator<Item = usize> {
    (0..replies.replies()).filter(|index| replies.reason(*index) == Some(Reason::Late))
}

impl Outcome {
    pub(super) fn is_final(&self) -> bool {
        matches!(self, Self::Replies(replies) if not_started(replies).next().is_none())
    }
}

/// Unless they are atomic or local, the operations must fit one call.
pub(super) async fn make(
    router: &Rc<RouterContext>,
    view: &View,
    to: Destination,
    ops: Ops,
    options: RequestOptions,
) -> Outcome {
    let count = ops.ops.len();
    let wire = options.wire;
    let refuse = |error: RequestError<'_>| Outcome::Replies(errors(wire, count, error));

    match to {
        Destination::Shard(shard) => {
            Outcome::Replies(coordinator::run_on_shard(router, view, shard.into(), ops, options).await)
        }
        // Only the store of a single node accepts such an operation.
        Destination::Peer(_) if ops.ops.iter().any(generic::spans_partitions) => refuse(KEY_MOVED),
        _ if ops.atomic && ops.ops.iter().map(op_bytes).sum::<usize>() > ATOMIC_BYTES_MAX => refuse(ATOMIC_TOO_LARGE),
        Destination::Peer(peer) => forward(router, view, peer, &ops, options).await,
        // A group recognises an earlier attempt only by the ID of the router that sent it. That may have been another
        // router, so the group could apply the write twice.
        Destination::Group(_) if ops.retry && ops.ops.iter().any(|op| op.act.writes()) => refuse(IN_DOUBT),
        Destination::Group(group) => call_group(router, group, ops, options).await,
    }
}

pub(super) async fn call_group(router: &RouterContext, group: GroupId, ops: Ops, options: RequestOptions) -> Outcome {
    let count = ops.ops.len();
    let wire = options.wire;
    let Some(client) = router.groups.get() else { return Outcome::Replies(errors(wire, count, STOPPING)) };

    let task = Task::Ops { ops: ops.ops, is_transaction: ops.atomic, wire };
    let result = if options.is_on_replica_port
        && let Some(result) = Box::pin(client.read_here(group, &task, options.deadline)).await
    {
        result.map_err(CallError::Failed)
    } else {
        client.try_call(group, task, options.deadline).await
    };

    Outcome::Replies(match result.map(|replies| replies.decode(wire)) {
        Ok(Some(replies)) if replies.replies() == count => replies,
        Ok(_) => errors(wire, count, UNREADABLE),
        Err(CallError::Moved) => return Outcome::NotApplied,
        Err(CallError::Failed(error)) => errors(wire, count, error.get()),
    })
}

/// Every operation must have an entry in `ops.requests`.
pub(super) async fn forward(
    router: &RouterContext,
    view: &View,
    peer: PeerIx,
    ops: &Ops,
    options: RequestOptions,
) -> Outcome {
    // The client may have given up while this process was suspended, so its request must not take effect now.
    if router.was_frozen(&options) {
        return Outcome::Replies(errors(options.wire, ops.ops.len(), FROZEN));
    }

    let time_left = router.clock.extend(options.deadline).saturating_duration_since(router.clock.monotonic());
    // On the wire, sequence 0 means that the operation has no request ID.
    let sequence = |request: &Option<RequestId>| request.map_or(0, |request| request.sequence);
    let mut forward = Forward {
        epoch: view.epoch,
        timeout_ms: u32::try_from(time_left.as_millis()).unwrap_or(u32::MAX),
        level: options.level,
        wire: options.wire,
        router: ops.requests.iter().flatten().next().map_or(router.id, |request| request.router),
        together: ops.atomic,
        retry: ops.retry,
        begun_ms: ops.begun_ms,
        ops: ops.ops.iter().zip(&ops.requests).map(|(op, request)| (sequence(request), op.borrowed())).collect(),
    };
    forward.push_holder(options.holder);
    router.count(Counter::OpsForwarded, ops.ops.len() as u64);

    let sent = router.clock.monotonic();
    // Preserve a relayed request's start deadline, after which its sender may try another node.
    let wait = |start_by: Instant| start_by.saturating_duration_since(router.clock.monotonic());
    let begun_before = options.start_by.map(|start_by| router.clock.uptime() + wait(start_by));
    let answer = router.call(peer, Call::forward(&forward).begun_before(begun_before));

    match router.clock.timeout_at(options.deadline, answer).await {
        Ok(Ok(payload)) => {
            let outcome = read(router, view, peer, &payload, ops.ops.len(), options.wire);
            let was_refused = matches!(&outcome, Outcome::Replies(replies) if not_started(replies).next().is_some());
            let begins_until = sent + router.clock.round_trip.call_begins();
            if was_refused && options.start_by.is_none() && router.clock.monotonic() < begins_until {
                // The call arrived in time, so the estimate of the peer's clock may be wrong.
                router.replication.do_send(ClockDrifted(Some(peer)));
            }
            outcome
        }
        Ok(Err(LinkError::Broken { within })) => {
            router.avoid(peer);
            Outcome::Unknown { until: router.clock.monotonic() + within }
        }
        Ok(Err(LinkError::Unreachable)) => {
            router.avoid(peer);
            Outcome::NotApplied
        }
        // Congestion does not justify failing over to a second coordinator.
        Ok(Err(LinkError::Busy)) => {
            router.count(Counter::Busy, ops.ops.len() as u64);
            Outcome::Replies(errors(options.wire, ops.ops.len(), BUSY))
        }
        Err(_) => Outcome::Unknown { until: options.deadline },
    }
}

/// Decodes the replies from a response frame.
fn read(router: &RouterContext, view: &View, peer: PeerIx, payload: &Bytes, wanted: usize, wire: Wire) -> Outcome {
    // The attempt has finished, but its outcome is unknown.
    let unreadable = || Outcome::Unknown { until: router.clock.monotonic() };
    match frame::decode(payload) {
        Ok(Native::Forwarded { result: Ok(Replies { marks, bytes }), .. }) if marks.len() == wanted => {
            let share = |large: &[u8]| match large.len() {
                HUGE_VALUE_BYTES.. => payload.slice_ref(large),
                _ => frame::share(payload, large),
            };
            ReplyBuf::from_encoded(wire, &marks, bytes, share).map_or_else(unreadable, Outcome::Replies)
        }
        Ok(Native::Forwarded { result: Err(misdirected), .. }) => {
            if misdirected.epoch >= view.epoch {
                router.pull_from(peer);
            }
            // A newer ring will correct the route. Otherwise the peer disagrees about liveness or is behind.
            if misdirected.epoch <= view.epoch {
                router.avoid(peer);
            }
            Outcome::NotApplied
        }
        _ => unreadable(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::error::LATE;
    use crate::base::level::Level;
    use crate::base::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
    use crate::base::op::{Comparison, Expiry, ExpiryTime, Op, OpKind, SetReply, When};
    use crate::base::reply::{ReplyRef, ReplySink};

    const EMPTY: Forward<'_> = Forward {
        epoch: 1,
        timeout_ms: 1,
        level: Level::One,
        wire: Wire::Resp2,
        router: 1,
        together: false,
        retry: false,
        begun_ms: 1,
        ops: Vec::new(),
    };

    fn set(value_bytes: usize) -> Op {
        let act = OpKind::Set { expiry: Expiry::Clear, when: When::Always, answer: SetReply::Done, flags: 0 };
        Op { key: Bytes::from_static(b"key"), act, value: vec![0; value_bytes].into() }
    }

    #[test]
    fn the_largest_single_operation_fits_a_frame() {
        let op = Op { key: vec![0; KEY_BYTES_MAX].into(), ..set(0) };
        assert!(op_bytes(&op) + VALUE_BYTES_MAX <= ATOMIC_BYTES_MAX);
    }

    #[test]
    fn op_bytes_is_an_upper_bound() {
        let at = ExpiryTime::At(i64::MIN);
        let until =
            OpKind::Set { expiry: Expiry::Until(at), when: When::Present, answer: SetReply::Old, flags: u32::MAX };
        let compared = OpKind::SetIf {
            expiry: Expiry::Until(at),
            comparison: Comparison::DigestDiffers,
            answer: SetReply::Old,
            operand_bytes: u32::MAX,
        };
        for act in [until, compared, OpKind::IncrFloat, OpKind::GetRange { start: i64::MIN, end: i64::MIN }] {
            let op = Op { act, ..set(300) };
            let call = |ops| Call::forward(&Forward { ops, ..EMPTY }).bytes();
            assert!(call(vec![(u64::MAX, op.borrowed())]) - call(Vec::new()) <= op_bytes(&op));
        }
    }

    #[test]
    fn only_late_operations_are_retried() {
        let mut replies = ReplyBuf::new(Wire::Resp2);
        let value = format!("-{LATE}");
        for reply in [ReplyRef::Bulk(value.as_bytes()), ReplyRef::Error(LATE.into()), ReplyRef::Error(BUSY.into())] {
            replies.reply(reply);
        }
        assert_eq!(Vec::from_iter(not_started(&replies)), [1]);
    }
}
