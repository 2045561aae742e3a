//! Batches single-key operations across connections. A *lane* collects the operations for one destination, and executes
//! them as one store message, one call to a peer or one call to a Raft group. They finish together, so only similar
//! operations share a lane.

use std::cell::{Cell, OnceCell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use smallvec::SmallVec;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::attempt::Destination;
use super::retry;
use crate::actors::router::context::RouterContext;
use crate::actors::router::ops::RequestOptions;
use crate::actors::runtime::task::spawn;
use crate::base::error::{Applied, Kind, Reason};
use crate::base::level::Level;
use crate::base::limits::LARGE_VALUE_BYTES;
use crate::base::op::{Op, OpKind, SetReply};
use crate::commands::{generic, lookup};
use crate::protocol::resp::encode::ReplyBuf;

/// A lane with this many operations takes no further batch.
const LANE_OPS_MAX: usize = 256;
/// Initial capacity of a lane.
const LANE_OPS_USUAL: usize = 6;
/// Turns of the event loop for which lanes may stay open.
const TURNS_MAX: usize = 8;
/// How far the deadline of a batch may be from that of its lane.
const DEADLINE_SLACK: Duration = Duration::from_millis(10);

/// The operations that may share a lane. Their replies are small, or they are safe to repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    Read,
    /// May wait for another replica to send the value.
    CollectionRead,
    /// May wait for the disk.
    BlindWrite,
    /// May also wait for a quorum read, or for a write token: the exclusive right to modify a partition (ADR 0028).
    Update,
    /// May wait for a value, the disk, a write token or a quorum read.
    CollectionWrite,
}

impl Class {
    fn of(op: &Op) -> Option<Self> {
        match op.act {
            _ if op.value.len() >= LARGE_VALUE_BYTES => None,
            OpKind::Command { writes: false } => Some(Self::CollectionRead),
            OpKind::Command { writes: true } => {
                // These add elements, and reply with a number or an ID.
                let command = generic::name(op).and_then(lookup)?;
                (command.is_fast && command.needs_memory).then_some(Self::CollectionWrite)
            }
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
        let class = Self::of(first)?;
        let is_uniform = rest.iter().all(|op| Self::of(op) == Some(class));
        is_uniform.then_some(class)
    }
}

struct Lane {
    to: Destination,
    class: Option<Class>,
    options: RequestOptions,
    /// The deadlines of the batches that may join.
    deadlines: Range<Instant>,
    queued: RefCell<Vec<Op>>,
    /// The executed operations and their replies.
    done: OnceCell<(Vec<Op>, ReplyBuf)>,
    /// One sender per batch. A batch resumes when all its lanes have dropped its sender.
    waiters: RefCell<SmallVec<[Rc<oneshot::Sender<()>>; 4]>>,
}

impl Lane {
    fn accepts(&self, to: Destination, class: Option<Class>, options: &RequestOptions) -> bool {
        self.to == to
            && self.class == class
            && self.options.wire == options.wire
            && self.options.level == options.level
            && self.options.is_on_replica_port == options.is_on_replica_port
            && !self.is_full()
            && self.deadlines.contains(&options.deadline)
    }

    fn is_full(&self) -> bool {
        self.queued.borrow().len() >= LANE_OPS_MAX
    }

    async fn run(self: Rc<Self>, router: &Rc<RouterContext>) {
        let ops = self.queued.take();
        let options = self.options;
        let done = match self.to {
            Destination::Shard(shard) if options.level == Level::One => {
                retry::send_to_store(router, shard.into(), ops, options).await
            }
            to => Box::pin(retry::send_to(router, to, ops, options)).await,
        };

        let _ = self.done.set(done);
        // Dropping the senders wakes the batches.
        drop(self.waiters.take());
    }
}

/// The lanes of one router that have not started yet.
pub(crate) struct Lanes {
    router: Rc<RouterContext>,
    open: RefCell<Vec<Rc<Lane>>>,
    /// The batches queued so far.
    batches: Cell<u64>,
    /// The size of the last shared lane, as a guess for the next.
    last_len: Cell<usize>,
    /// False if values may be on disk, where one client's read would delay the others.
    are_shared: bool,
}

/// The operations of one batch in one lane.
struct LaneShare {
    to: Destination,
    lane: Rc<Lane>,
    range: Range<usize>,
}

impl LaneShare {
    fn done(&self) -> &(Vec<Op>, ReplyBuf) {
        self.lane.done.get().expect("the batch resumes after its lanes")
    }

    /// Returns true if another batch in the lane may have made this one fail.
    fn needs_own_lane(&self) -> bool {
        let (ops, replies) = self.done();
        let is_shared = ops.len() > self.range.len();
        is_shared && may_succeed_alone(self.to, self.lane.class, replies, self.range.clone())
    }

    async fn repeat_alone(&mut self, lanes: &Rc<Lanes>) {
        let lane = lanes.lane_for(self.to, None, self.lane.options);
        let (waiter, finished) = oneshot::channel();
        let (ops, _) = self.done();
        lane.queued.replace(ops[self.range.clone()].to_vec());
        lane.waiters.borrow_mut().push(Rc::new(waiter));

        let _ = finished.await;
        self.lane = lane;
        self.range = 0..self.range.len();
    }
}

/// Returns true if the operations failed for a reason that applies to a whole lane, and are safe to repeat.
fn may_succeed_alone(to: Destination, class: Option<Class>, replies: &ReplyBuf, mut range: Range<usize>) -> bool {
    let is_read = matches!(class, Some(Class::Read | Class::CollectionRead));
    let is_refused = |index| {
        replies.error(index).is_some_and(|error| match to {
            // A group's quorum is the same for all its keys.
            Destination::Group(_) => {
                is_read && matches!(error.reason, Reason::RepliesTooLarge | Reason::RepliesDropped)
            }
            Destination::Shard(_) | Destination::Peer(_) => {
                let lacked_quorum = error.kind == Kind::NoQuorum && error.applied() == Applied::No;
                lacked_quorum || error.reason == Reason::ReadTooLarge
            }
        })
    };

    // The whole range is repeated, so none of its writes may have been applied.
    if is_read { range.any(is_refused) } else { range.all(is_refused) }
}

impl Lanes {
    pub(crate) fn new(router: Rc<RouterContext>, are_shared: bool) -> Rc<Self> {
        Rc::new(Self { router, open: RefCell::default(), batches: Cell::new(0), last_len: Cell::new(0), are_shared })
    }

    /// Executes each operation at its destination. All are queued before the first await, so they complete even if the
    /// future is dropped.
    pub(crate) async fn send(
        self: &Rc<Self>,
        ops: Vec<Op>,
        destinations: &[Destination],
        options: RequestOptions,
    ) -> ReplyBuf {
        self.batches.update(|batches| batches + 1);
        let class = if self.are_shared { Class::of_all(&ops) } else { None };
        let (waiter, finished) = oneshot::channel();
        let waiter = Rc::new(waiter);

        let mut shares = SmallVec::<[LaneShare; 3]>::new();
        // For each operation, its index in `shares`.
        let mut share_of = SmallVec::<[u16; 32]>::with_capacity(ops.len());
        for (op, &to) in ops.into_iter().zip(destinations) {
            let share_index = match shares.iter().position(|share| share.to == to) {
                Some(index) => index,
                None => {
                    let lane = self.lane_for(to, class, options);
                    let start = lane.queued.borrow().len();
                    lane.waiters.borrow_mut().push(waiter.clone());
                    shares.push(LaneShare { to, lane, range: start..start });
                    shares.len() - 1
                }
            };
            let share = &mut shares[share_index];
            share.lane.queued.borrow_mut().push(op);
            share.range.end += 1;
            share_of.push(share_index as u16);
        }

        // Nothing is sent on the channel. It closes when the last lane drops its clone of the sender.
        drop(waiter);
        let _ = finished.await;
        for share in &mut shares {
            if share.needs_own_lane() {
                Box::pin(share.repeat_alone(self)).await;
            }
        }

        // Restore the order of the batch, with one copy for each run of operations that shared a lane.
        let mut out = ReplyBuf::with_room(options.wire, share_of.len());
        for run in share_of.chunk_by(u16::eq) {
            let share = &mut shares[usize::from(run[0])];
            let (_, replies) = share.done();
            out.append(replies, share.range.start..share.range.start + run.len());
            share.range.start += run.len();
        }
        out
    }

    /// Finds an open lane or starts a new one. Its task runs after the connections that are already ready.
    fn lane_for(self: &Rc<Self>, to: Destination, class: Option<Class>, options: RequestOptions) -> Rc<Lane> {
        let mut open = self.open.borrow_mut();
        if let Some(lane) = open.iter().rev().find(|lane| lane.accepts(to, class, &options)) {
            return lane.clone();
        }

        let expected_ops = if class.is_some() { self.last_len.get() } else { 0 };
        let queued = RefCell::new(Vec::with_capacity(LANE_OPS_USUAL + expected_ops));
        let deadlines = options.deadline - DEADLINE_SLACK..options.deadline + DEADLINE_SLACK;
        let lane =
            Rc::new(Lane { to, class, options, deadlines, queued, done: OnceCell::new(), waiters: RefCell::default() });

        if class.is_none() {
            // No other batch can join this lane, so it does not stay open.
            let router = self.router.clone();
            let lane = lane.clone();
            spawn(async move { lane.run(&router).await });
        } else {
            if open.is_empty() {
                spawn(self.clone().run_open(self.batches.get()));
            }
            open.push(lane.clone());
        }
        lane
    }

    /// Keeps the shared lanes open for as long as each turn brings new batches, and then runs them. A single client
    /// never waits.
    async fn run_open(self: Rc<Self>, mut batches_seen: u64) {
        for _ in 0..TURNS_MAX {
            let is_quiet = self.batches.get() == batches_seen;
            if is_quiet || self.open.borrow().iter().any(|lane| lane.is_full()) {
                break;
            }
            batches_seen = self.batches.get();
            tokio::task::yield_now().await;
        }

        let open = self.open.take();
        let longest = open.iter().map(|lane| lane.queued.borrow().len()).max();
        self.last_len.set(longest.unwrap_or(0));

        let mut running: FuturesUnordered<_> = open.into_iter().map(|lane| lane.run(&self.router)).collect();
        while running.next().await.is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::reply::{READ_TOO_LARGE, Wire};

    #[test]
    fn writes_are_repeated_only_if_none_was_applied() {
        let refused = "NOQUORUM too few, applied: no";
        let unknown = "NOQUORUM too few, applied: unknown";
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
            assert_eq!(
                may_succeed_alone(Destination::Shard(0), Some(class), &replies, 0..2),
                expected,
                "{class:?} {errors:?}"
            );
        }
    }
}
