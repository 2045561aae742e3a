//! Decides when a request is sent again: if its destination was unreachable, has changed, did not answer or refused to
//! start it. A retry keeps its request ID, so that the operation is applied only once.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until};

use super::attempt::{self, Destination, KEY_MOVED, Outcome, destination, not_started};
use crate::actors::router::context::{NOT_JOINED, RouterContext};
use crate::actors::router::coordinator;
use crate::actors::router::ops::{InOrder, Ops, RequestOptions, call_len, errors};
use crate::actors::runtime::wait::Backoff;
use crate::actors::store::Execute;
use crate::base::counters::Counter;
use crate::base::error::{Applied, Kind, RequestError, STOPPING};
use crate::base::hlc::UnixMs;
use crate::base::id::RequestId;
use crate::base::level::Level;
use crate::base::op::Op;
use crate::base::reply::{ReplyRef, ReplySink};
use crate::base::vec_map::VecMap;
use crate::cluster::view::View;
use crate::commands::eval::lacks_source;
use crate::protocol::resp::encode::ReplyBuf;

/// Maximum routing attempts. With their increasing delays, they outlast a replica failure and a ring change.
const ATTEMPTS_MAX: u32 = 12;
/// The retry delay, multiplied by the attempt number.
const RETRY_DELAY: Duration = Duration::from_millis(15);
const PENDING_POLL_INTERVAL: Duration = Duration::from_millis(5);

const RULES_CHANGED: RequestError<'_> =
    Kind::Timeout.not_applied("a keyspace was created or dropped during the transaction");
const PENDING: RequestError<'_> = Kind::Timeout.not_applied("the key's keyspace is being created or dropped");
const IN_DOUBT: RequestError<'_> =
    Kind::NoQuorum.maybe_applied("the link broke, and too few replicas answered a second attempt");

/// Bounds and paces the attempts of one request.
pub(crate) struct Attempts(Backoff);

impl Attempts {
    pub(crate) const FIRST: Self = Self(Backoff::new(ATTEMPTS_MAX, |retries| RETRY_DELAY * retries));

    /// Waits for the next attempt. Returns false if there is none.
    pub(crate) async fn wait(&mut self, router: &RouterContext, deadline: Instant) -> bool {
        if router.clock.is_due_within(deadline, RETRY_DELAY) {
            return false;
        }
        self.0.wait().await
    }
}

/// Executes the operations and returns one reply for each.
pub(crate) async fn send(router: &Rc<RouterContext>, ops: &Ops, options: RequestOptions) -> ReplyBuf {
    if router.awaits_join() {
        return errors(options.wire, ops.ops.len(), NOT_JOINED);
    }

    // A relayed request has begun elsewhere.
    let begun_ms = if options.start_by.is_some() { ops.begun_ms } else { router.clock.unix_ms() };
    let deliver = |indexes| Delivery::new(router, ops, begun_ms, options).run(indexes, None);
    let mut indexes = Vec::from_iter(0..ops.ops.len());

    let view = router.view.load_full();
    let mut done = InOrder::default();
    if ops.atomic || view.keyspaces.is_empty() || view.keyspaces.has_only_main_shard() {
        done = deliver(indexes).await;
    } else {
        // A Raft group without a leader must not delay the failover of other keys.
        let strong = indexes.extract_if(.., |index| view.keyspaces.group_of(&ops.ops[*index].key).is_some()).collect();
        for delivered in join_all([indexes, strong].map(deliver)).await {
            done.parts.extend(delivered.parts);
        }
    }
    done.finish(ops.ops.len(), options.wire)
}

/// Like [`send`], for operations that the caller has routed. Returns them with their replies.
pub(super) async fn send_to(
    router: &Rc<RouterContext>,
    to: Destination,
    ops: Vec<Op>,
    options: RequestOptions,
) -> (Vec<Op>, ReplyBuf) {
    let view = router.view.load_full();
    let mut ops = Ops { ops, begun_ms: router.clock.unix_ms(), ..Ops::default() };

    // The first attempt needs no routing, unless the operations must be split into several calls.
    let first = match to {
        Destination::Shard(shard) => {
            Some(Outcome::Replies(coordinator::run_on_shard(router, &view, shard.into(), ops.clone(), options).await))
        }
        _ if call_len(&ops.ops) < ops.ops.len() => None,
        Destination::Group(group) => Some(attempt::call_group(router, group, ops.clone(), options).await),
        Destination::Peer(peer) => {
            let all_writes = options.level != Level::One;
            let id_of = |op| if needs_id(op, all_writes) { Some(router.request_id()) } else { None };
            ops.requests = ops.ops.iter().map(id_of).collect();
            Some(attempt::forward(router, &view, peer, &ops, options).await)
        }
    };

    let replies = match first {
        Some(Outcome::Replies(replies)) if not_started(&replies).next().is_none() => replies,
        first => Box::pin(resume(router, &ops, first, options)).await,
    };
    (ops.ops, replies)
}

/// Like [`send_to`], for a local store and operations that need no other replica. It does not copy them.
pub(super) async fn send_to_store(
    router: &Rc<RouterContext>,
    shard: usize,
    ops: Vec<Op>,
    options: RequestOptions,
) -> (Vec<Op>, ReplyBuf) {
    let count = ops.len();
    let atomic = false;
    let batch = Execute::at_one(ops, atomic, options.wire, options.deadline);

    match coordinator::send_at_one(router, shard, batch).await {
        None => (Vec::new(), errors(options.wire, count, STOPPING)),
        Some((ops, replies)) if not_started(&replies).next().is_none() => (ops, replies),
        Some((ops, replies)) => {
            let ops = Ops { ops, begun_ms: router.clock.unix_ms(), ..Ops::default() };
            let replies = Box::pin(resume(router, &ops, Some(Outcome::Replies(replies)), options)).await;
            (ops.ops, replies)
        }
    }
}

/// Delivers the operations that the `first` attempt, if there was one, has left without a final reply.
async fn resume(router: &Rc<RouterContext>, ops: &Ops, first: Option<Outcome>, options: RequestOptions) -> ReplyBuf {
    let pending = Vec::from_iter(0..ops.ops.len());
    let done = Delivery::new(router, ops, ops.begun_ms, options).run(pending, first).await;
    done.finish(ops.ops.len(), options.wire)
}

/// Returns true if a forwarded operation needs a request ID. `all_writes` holds in a transaction, whose reads cannot be
/// repeated, and above `one`, where a repeated blind write could overwrite a later one that clients have seen.
fn needs_id(op: &Op, all_writes: bool) -> bool {
    if all_writes { op.act.writes() } else { !op.act.repeats_safely() }
}

/// The indexes of the operations for each destination. `None` has those without an available replica.
type ByDestination = VecMap<Option<Destination>, Vec<usize>>;

/// The attempts to deliver some operations, which are known by their indexes.
struct Delivery<'a> {
    router: &'a Rc<RouterContext>,
    ops: &'a Ops,
    begun_ms: UnixMs,
    options: RequestOptions,
    requests: Vec<Option<RequestId>>,
    /// Whether an attempt of this router may have applied each operation.
    unknown: Vec<bool>,
    /// Whether some key has been in a keyspace.
    had_keyspace: bool,
}

impl<'a> Delivery<'a> {
    fn new(router: &'a Rc<RouterContext>, ops: &'a Ops, begun_ms: UnixMs, options: RequestOptions) -> Self {
        let requests = (0..ops.ops.len()).map(|index| ops.request_id(index)).collect();
        Self { router, ops, begun_ms, options, requests, unknown: vec![false; ops.ops.len()], had_keyspace: false }
    }

    /// Makes attempts until each pending operation has a reply. `first` is the outcome of one that the caller has made.
    async fn run(mut self, mut pending: Vec<usize>, mut first: Option<Outcome>) -> InOrder {
        let router = self.router;
        let mut done = InOrder::default();
        let mut attempts = Attempts::FIRST;

        loop {
            let indexes = std::mem::take(&mut pending);
            let outcomes = match first.take() {
                Some(outcome) => vec![vec![(outcome, indexes)]],
                None => self.attempt(indexes).await,
            };

            let mut unanswered = Vec::new();
            let mut begins_until = None;
            for (outcome, indexes) in outcomes.into_iter().flatten() {
                match outcome {
                    // Unstarted operations stay with their coordinator, because load does not justify a failover.
                    Outcome::Replies(replies) => {
                        pending.extend(not_started(&replies).map(|position| indexes[position]));
                        let replies = mark_unknown(replies, &|position| self.unknown[indexes[position]]);
                        done.add(replies, indexes);
                    }
                    Outcome::NotApplied => unanswered.extend(indexes),
                    Outcome::Unknown { until } => {
                        begins_until = begins_until.max(Some(until));
                        for index in &indexes {
                            self.unknown[*index] = true;
                        }
                        unanswered.extend(indexes);
                    }
                }
            }

            pending.extend(&unanswered);
            if pending.is_empty() || !attempts.wait(router, self.options.deadline).await {
                // An unstarted operation already has its error in `done`.
                if !unanswered.is_empty() {
                    done.add(self.give_up(&unanswered), unanswered);
                }
                return done;
            }

            // Restore the client's order, which grouping by destination has changed.
            pending.sort_unstable();
            router.count(Counter::OpsRetried, pending.len() as u64);
            if self.options.level != Level::One
                && let Some(until) = begins_until
            {
                // The link broke, but the old coordinator may still start the earlier attempt. Wait for its start
                // deadline, after which it must check for other attempts, so that the two are not both applied.
                sleep_until(until.min(router.clock.extend(self.options.deadline))).await;
            }
        }
    }

    /// Routes operations, and sends those for different destinations concurrently.
    async fn attempt(&mut self, pending: Vec<usize>) -> Vec<Vec<(Outcome, Vec<usize>)>> {
        let router = self.router;
        let ops = self.ops;
        let wire = self.options.wire;
        let refuse =
            |error, indexes: Vec<usize>| vec![vec![(Outcome::Replies(errors(wire, indexes.len(), error)), indexes)]];

        // Wait while the keyspace of some key is being created or dropped.
        let mut view = router.view.load_full();
        self.had_keyspace |= view.keyspaces.select_any(&ops.ops);
        let is_changing =
            |view: &View, index: usize| view.keyspaces.of(&ops.ops[index].key).is_some_and(|rule| !rule.is_active);
        while self.had_keyspace && pending.iter().any(|index| is_changing(&view, *index)) {
            if router.clock.is_due_within(self.options.deadline, PENDING_POLL_INTERVAL) {
                return refuse(PENDING, pending);
            }
            sleep(PENDING_POLL_INTERVAL).await;
            view = router.view.load_full();
        }

        self.options = coordinator::raise_level(&view, &ops.ops, self.options);
        let by_destination = self.route(&view, &pending);
        if let Some(error) = self.atomic_refusal(&by_destination) {
            return refuse(error, pending);
        }

        join_all(by_destination.into_iter().map(|(to, indexes)| self.send_calls(&view, to, indexes))).await
    }

    /// Groups operations by destination, and gives request IDs to the forwarded ones that need them.
    fn route(&mut self, view: &View, pending: &[usize]) -> ByDestination {
        let all_writes = self.options.level != Level::One || self.ops.depends_on_reads();
        let mut by_destination = ByDestination::new();
        for &index in pending {
            let op = &self.ops.ops[index];
            let to = destination(self.router, view, &op.key);
            let is_forwarded = matches!(to, Some(Destination::Peer(_)));
            if is_forwarded && needs_id(op, all_writes) && self.requests[index].is_none() {
                self.requests[index] = Some(self.router.request_id());
            }
            by_destination.entry(to).or_insert_with(|| Vec::with_capacity(pending.len())).push(index);
        }
        by_destination
    }

    /// The error for an atomic batch that cannot run at these destinations.
    fn atomic_refusal(&self, by_destination: &ByDestination) -> Option<RequestError<'static>> {
        if !self.ops.atomic {
            return None;
        }

        let is_split = by_destination.len() > 1;
        let has_group = by_destination.keys().any(|to| matches!(to, Some(Destination::Group(_))));
        // Only a Raft group can find a script by its hash.
        let lacks_script = !has_group && self.had_keyspace && self.ops.ops.iter().any(lacks_source);
        if (has_group && is_split) || lacks_script {
            Some(RULES_CHANGED)
        } else if is_split && self.ops.depends_on_reads() {
            Some(KEY_MOVED)
        } else {
            None
        }
    }

    /// The receiver handles calls concurrently, so each is answered before the next is sent.
    async fn send_calls(
        &self,
        view: &View,
        mut to: Option<Destination>,
        op_indexes: Vec<usize>,
    ) -> Vec<(Outcome, Vec<usize>)> {
        let mut outcomes = Vec::with_capacity(1);
        // A local store takes any number of operations at once.
        let is_whole = self.ops.atomic || matches!(to, Some(Destination::Shard(_)));

        for indexes in self.ops.calls(&op_indexes, is_whole) {
            let call = Ops {
                ops: indexes.iter().map(|index| self.ops.ops[*index].clone()).collect(),
                requests: indexes.iter().map(|index| self.requests[*index]).collect(),
                atomic: self.ops.atomic,
                // A relayed request may have been attempted elsewhere. Its client tracks that uncertainty itself.
                retry: self.ops.retry || indexes.iter().any(|index| self.unknown[*index]),
                begun_ms: self.begun_ms,
            };

            let outcome = match to {
                Some(to) => attempt::make(self.router, view, to, call, self.options).await,
                None => Outcome::NotApplied,
            };
            if !outcome.is_final() {
                // Later calls must not overtake this one, so they wait for the next attempt too.
                to = None;
            }
            outcomes.push((outcome, indexes.to_vec()));
        }
        outcomes
    }

    /// Builds errors for operations that no coordinator answered.
    fn give_up(&self, indexes: &[usize]) -> ReplyBuf {
        let is_timed_out = self.router.clock.is_due_within(self.options.deadline, RETRY_DELAY);
        let (kind, counter) =
            if is_timed_out { (Kind::Timeout, Counter::Timeout) } else { (Kind::NoQuorum, Counter::NoQuorum) };
        self.router.count(counter, indexes.len() as u64);

        let mut replies = ReplyBuf::new(self.options.wire);
        for &index in indexes {
            let may_be_applied = self.unknown[index] && self.ops.ops[index].act.writes();
            let applied = if may_be_applied { Applied::Unknown } else { Applied::No };
            let error = kind.error("no replica of the key could be reached").with_outcome(applied);
            replies.reply(ReplyRef::Error(error.into()));
        }
        replies
    }
}

/// Changes a rejection to `applied: unknown` if an earlier attempt may have been applied.
fn mark_unknown(replies: ReplyBuf, is_in_doubt: &dyn Fn(usize) -> bool) -> ReplyBuf {
    // A retried RESTORE may find the key that its first attempt wrote.
    let is_refused = |index| {
        replies.error(index).is_some_and(|error| error.kind.is_transient() || error.kind == Kind::Command("BUSYKEY"))
    };
    if !(0..replies.replies()).any(|index| is_in_doubt(index) && is_refused(index)) {
        return replies;
    }

    let mut out = ReplyBuf::new(replies.wire());
    for index in 0..replies.replies() {
        if is_in_doubt(index) && is_refused(index) {
            out.reply(ReplyRef::Error(IN_DOUBT.into()));
        } else {
            out.append(&replies, index..index + 1);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::error::BUSY;
    use crate::base::reply::Wire;

    #[test]
    fn a_failed_retry_is_unknown_unless_the_outcome_is_certain() {
        let exists = Kind::Command("BUSYKEY").error("Target key name already exists.");
        let invalid = Kind::Command("ERR").error("not an integer");
        for (error, expected) in [(BUSY, IN_DOUBT), (exists, IN_DOUBT), (invalid, invalid)] {
            let replies = mark_unknown(errors(Wire::Resp2, 1, error), &|_| true);
            assert_eq!(replies.error(0), Some(expected));
        }
    }
}
