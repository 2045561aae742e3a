//! Batches single-key operations across connections. A *lane* collects the operations for one destination, and executes
//! them as one store message or one call to a peer. They finish together, so only similar operations share a lane.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use smallvec::SmallVec;
use tokio::sync::SetOnce;

use super::{RequestOptions, RouterContext, forward};
use crate::actors::runtime::task::spawn;
use crate::base::error::{Applied, Kind, RequestError};
use crate::base::limits::LARGE_VALUE_BYTES;
use crate::base::op::{Op, OpKind, SetReply};
use crate::cluster::view::PeerIx;
use crate::protocol::native::READ_TOO_LARGE;
use crate::protocol::resp::encode::ReplyBuf;

/// A lane with this many operations takes no further batch.
const LANE_OPS_MAX: usize = 256;
/// Initial capacity of a lane.
const LANE_OPS_USUAL: usize = 6;
/// Turns of the event loop for which a lane may stay open.
const TURNS_MAX: usize = 8;
/// How far the deadline of a batch may be from that of its lane.
const DEADLINE_SLACK: Duration = Duration::from_millis(10);

/// Where an operation is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    Shard(u16),
    Peer(PeerIx),
}

/// The operations that may share a lane. Their replies are small, or they are safe to repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    Read,
    /// May wait for another replica to send the value.
    CollectionRead,
    /// May wait for the disk.
    BlindWrite,
    /// May also wait for a write token or a quorum read.
    Update,
}

impl Class {
    fn of(op: &Op) -> Option<Self> {
        match op.act {
            _ if op.value.len() >= LARGE_VALUE_BYTES => None,
            OpKind::Command { writes: false } => Some(Self::CollectionRead),
            act if !act.writes() => Some(Self::Read),
            act if !act.reads() => Some(Self::BlindWrite),
            OpKind::Set { answer: SetReply::Done | SetReply::Flag, .. }
            | OpKind::Delete
            | OpKind::Incr { .. }
            | OpKind::Expire { .. } => Some(Self::Update),
            _ => None,
        }
    }

    /// The class of a batch. A mixed batch has none, and gets lanes of its own so that it stays in order.
    fn of_all(ops: &[Op]) -> Option<Self> {
        let (first, rest) = ops.split_first()?;
        Self::of(first).filter(|class| rest.iter().all(|op| Self::of(op) == Some(*class)))
    }
}

struct Lane {
    to: Destination,
    class: Option<Class>,
    options: RequestOptions,
    queued: RefCell<Vec<Op>>,
    /// The executed operations and their replies.
    done: SetOnce<(Vec<Op>, ReplyBuf)>,
}

impl Lane {
    fn accepts(&self, to: Destination, class: Option<Class>, options: &RequestOptions) -> bool {
        let (own, other) = (self.options.deadline, options.deadline);
        (self.to, self.class, self.options.wire, self.options.level) == (to, class, options.wire, options.level)
            && self.queued.borrow().len() < LANE_OPS_MAX
            && own.max(other) - own.min(other) <= DEADLINE_SLACK
    }
}

/// The lanes of one router that have not started yet.
#[derive(Default)]
pub(super) struct Lanes {
    open: RefCell<Vec<Rc<Lane>>>,
    /// The batches queued so far.
    batches: Cell<u64>,
    /// The size of the last shared lane, as a guess for the next.
    last_len: Cell<usize>,
    /// False if values may be on disk, where one client's read would delay the others.
    pub(super) are_shared: Cell<bool>,
}

/// The operations of one batch in one lane.
struct Part {
    lane: Rc<Lane>,
    range: Range<usize>,
}

impl Part {
    /// Waits for the lane. If another batch may have made this one fail, repeats it in a lane of its own.
    async fn wait(&mut self, router: &Rc<RouterContext>) {
        let (ops, replies) = self.lane.done.wait().await;
        if ops.len() > self.range.len() && may_succeed_alone(self.lane.class, replies, self.range.clone()) {
            let lane = lane_for(router, self.lane.to, None, self.lane.options);
            lane.queued.replace(ops[self.range.clone()].to_vec());
            lane.done.wait().await;
            *self = Self { lane, range: 0..self.range.len() };
        }
    }
}

/// Returns true if the operations failed for a reason that applies to a whole lane, and are safe to repeat.
fn may_succeed_alone(class: Option<Class>, replies: &ReplyBuf, mut range: Range<usize>) -> bool {
    let is_refused = |n| {
        replies.error(n).is_some_and(|error| {
            error.kind == Kind::NoQuorum && error.applied() == Applied::No
                || error == RequestError::parse(READ_TOO_LARGE.as_bytes())
        })
    };
    if matches!(class, Some(Class::Read | Class::CollectionRead)) {
        range.any(is_refused)
    } else {
        range.all(is_refused)
    }
}

/// Executes each operation at its destination. All are queued before the first await, so they complete even if the
/// future is dropped.
pub(super) async fn execute(
    router: &Rc<RouterContext>,
    ops: Vec<Op>,
    destinations: &[Destination],
    options: RequestOptions,
) -> ReplyBuf {
    router.lanes.batches.update(|batches| batches + 1);
    let class = Class::of_all(&ops).filter(|_| router.lanes.are_shared.get());
    let mut parts = SmallVec::<[Part; 4]>::new();
    let mut part_of = SmallVec::<[u16; 32]>::with_capacity(ops.len());
    for (op, to) in ops.into_iter().zip(destinations) {
        let at = parts.iter().position(|part| part.lane.to == *to).unwrap_or_else(|| {
            let lane = lane_for(router, *to, class, options);
            let start = lane.queued.borrow().len();
            parts.push(Part { lane, range: start..start });
            parts.len() - 1
        });
        let part = &mut parts[at];
        part.lane.queued.borrow_mut().push(op);
        part.range.end += 1;
        part_of.push(at as u16);
    }
    for part in &mut parts {
        part.wait(router).await;
    }
    let mut out = ReplyBuf::with_room(options.wire, part_of.len());
    for run in part_of.chunk_by(u16::eq) {
        let Part { lane, range } = &mut parts[usize::from(run[0])];
        out.append(&lane.done.get().expect("awaited above").1, range.start..range.start + run.len());
        range.start += run.len();
    }
    out
}

/// Finds an open lane or starts a new one.
fn lane_for(router: &Rc<RouterContext>, to: Destination, class: Option<Class>, options: RequestOptions) -> Rc<Lane> {
    let mut open = router.lanes.open.borrow_mut();
    open.iter().rev().find(|lane| lane.accepts(to, class, &options)).cloned().unwrap_or_else(|| {
        let queued =
            RefCell::new(Vec::with_capacity(LANE_OPS_USUAL + class.map_or(0, |_| router.lanes.last_len.get())));
        let lane = Rc::new(Lane { to, class, options, queued, done: SetOnce::new() });
        open.extend(class.map(|_| lane.clone()));
        // The task runs after the connections that are already ready.
        spawn(run(router.clone(), lane.clone(), router.lanes.batches.get()));
        lane
    })
}

async fn run(router: Rc<RouterContext>, lane: Rc<Lane>, mut batches_seen: u64) {
    let lanes = &router.lanes;
    if lane.class.is_some() {
        // Collect for as long as each turn brings new batches. A single client never waits.
        for _ in 0..TURNS_MAX {
            let is_quiet = std::mem::replace(&mut batches_seen, lanes.batches.get()) == lanes.batches.get();
            if is_quiet || lane.queued.borrow().len() >= LANE_OPS_MAX {
                break;
            }
            tokio::task::yield_now().await;
        }
        lanes.open.borrow_mut().retain(|open| !Rc::ptr_eq(open, &lane));
        lanes.last_len.set(lane.queued.borrow().len());
    }
    let coordinator = if let Destination::Peer(peer) = lane.to { peer } else { router.me };

    let _ = lane.done.set(forward::execute_on(&router, coordinator, lane.queued.take(), lane.options).await);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::reply::Wire;

    #[test]
    fn writes_are_repeated_only_if_none_was_applied() {
        let (refused, unknown) = ("NOQUORUM too few, applied: no", "NOQUORUM too few, applied: unknown");
        for (class, errors, expected) in [
            (Class::Update, [refused, refused], true),
            (Class::Update, [refused, unknown], false),
            (Class::BlindWrite, [refused, ""], false),
            (Class::Read, ["", READ_TOO_LARGE], true),
            (Class::Read, ["", "WRONGTYPE not a string"], false),
        ] {
            let mut replies = ReplyBuf::new(Wire::Resp2);
            for error in errors {
                if error.is_empty() { replies.push_null_array() } else { replies.push_error(error.as_bytes()) }
            }
            assert_eq!(may_succeed_alone(Some(class), &replies, 0..2), expected, "{class:?} {errors:?}");
        }
    }
}
