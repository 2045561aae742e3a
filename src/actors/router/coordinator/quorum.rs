//! Executes operations at `quorum` or `all`: performs a quorum read if needed, executes them and waits for
//! acknowledgements. See `cluster::tally` for the quorum rules and `storage::concurrency::lease` for conflicts between
//! coordinators.
//!
//! A *blind write* does not depend on the key's value. The *start deadline* (`start_by`) is the time after which the
//! sender may try another coordinator. A partition's *owners* are the members that the ring assigns to it, and its
//! *holders* are those that have all of it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::quorum_read::{QuorumError, QuorumReadResult, ReadMode, ReadRequest, Reader, queries};
use super::{immutable, lease_reuse};
use crate::actors::replication::{Committed, WATCH_EVERY};
use crate::actors::router::context::{NO_QUORUM_BEFORE, RouterContext};
use crate::actors::router::ops::{Ops, RequestOptions, errors};
use crate::actors::runtime::wait::Backoff;
use crate::actors::store::{Executed, QuorumContext, Restamp, RestampFor, is_partial};
use crate::base::counters::Counter;
use crate::base::error::{Kind, LATE, Reason, RequestError, STOPPING};
use crate::base::hlc::Version;
use crate::base::key_map::KeyMap;
use crate::base::level::Level;
use crate::base::limits::{CLOCK_AHEAD_MAX, DIAL_TIMEOUT, LINK_RETRY_AFTER, LINK_STALL_MAX, QUORUM_READ_AGE_MAX};
use crate::base::op::Op;
use crate::base::reply::{ReplyKind, ReplyRef, ReplySink};
use crate::base::slot::Partition;
use crate::cluster::leased_reads::KEYS_MAX;
use crate::cluster::view::{PeerIx, Route, View};
use crate::commands::generic;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::version_limit_for;

/// Maximum proposals of a write before its outcome is reported as unknown. Each member that joins changes a route
/// several times.
const PROPOSALS_MAX: usize = 16;
/// The delay before the first retry of a quorum read. It doubles with each further retry.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(5);
/// The longest delay between two attempts at a quorum read.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(40);
/// How long to retry unresponsive replicas that are not marked down. This is enough to detect and replace a silently
/// failed link, or to mark the peer down.
const NO_RESPONSE_MAX: Duration = LINK_STALL_MAX
    .saturating_add(WATCH_EVERY)
    .saturating_add(LINK_RETRY_AFTER)
    .saturating_add(DIAL_TIMEOUT)
    .saturating_add(RETRY_DELAY_MAX);
/// The round trips to another member that [`NO_RESPONSE_MAX`] has to cover.
const NO_RESPONSE_ROUND_TRIPS: u64 = 7;
/// The round trips to another member that [`QUORUM_READ_AGE_MAX`] has to cover.
const READ_AGE_ROUND_TRIPS: u64 = 2;

/// As the version that a ballot must exceed, this sets no bound.
const ANY_BALLOT: Version = Version::ZERO;

const NO_QUORUM_AFTER: RequestError<'_> = Kind::NoQuorum.maybe_applied("too few replicas took the write");
const TIMEOUT_BEFORE: RequestError<'_> = Kind::Timeout.not_applied("replicas did not answer in time");
const TIMEOUT_AFTER: RequestError<'_> = Kind::Timeout.maybe_applied("replicas did not acknowledge the write in time");
const UNDECIDED: RequestError<'_> = Kind::NoQuorum.maybe_applied("the first write of the key was not confirmed");
const LEASE_LOST: RequestError<'_> = Kind::NoQuorum.not_applied("the lease on the key could not be confirmed");
const NOT_CONFIRMED: RequestError<'_> =
    Kind::NoQuorum.not_applied("what was read could not be confirmed by enough replicas");

/// The index of an operation, and a version that it wrote.
type Write = (u32, Version);
/// The errors that replace the replies of operations, by the index of the operation.
type Failures = BTreeMap<u32, RequestError<'static>>;

/// When a request stops retrying unresponsive replicas.
pub(crate) fn no_response_deadline(router: &RouterContext, deadline: Instant) -> Instant {
    let deadline = router.clock.extend(deadline);
    let retry_period = router.clock.allow(NO_RESPONSE_MAX, NO_RESPONSE_ROUND_TRIPS);
    deadline.min(router.clock.monotonic() + retry_period)
}

/// The retry delay and deadlines of one request.
struct ReadAttempts {
    backoff: Backoff,
    response_deadline: Instant,
    deadline: Instant,
}

impl ReadAttempts {
    fn new(router: &RouterContext, deadline: Instant) -> Self {
        let backoff =
            Backoff::until_deadline(|retries| RETRY_DELAY_MAX.min(RETRY_DELAY_MIN * 2_u32.saturating_pow(retries)));
        Self { backoff, response_deadline: no_response_deadline(router, deadline), deadline }
    }

    /// Sleeps before the next attempt. Returns false if the error is permanent or no time remains.
    async fn wait_for_retry(&mut self, router: &RouterContext, error: &QuorumError) -> bool {
        let until = match error {
            QuorumError::Conflict(_) => router.clock.extend(self.deadline),
            QuorumError::NoResponse => self.response_deadline,
            QuorumError::Rejected(_) => return false,
        };
        if router.clock.monotonic() + self.backoff.next_delay() >= until {
            return false;
        }

        router.count(Counter::SurveysRepeated, 1);
        self.backoff.wait().await
    }
}

/// Operations on one store that this node coordinates.
#[derive(Clone, Copy)]
pub(super) struct Quorum<'a> {
    pub(super) router: &'a RouterContext,
    pub(super) shard: usize,
    pub(super) ops: &'a Ops,
    pub(super) options: RequestOptions,
}

impl Quorum<'_> {
    pub(super) async fn run(&self) -> ReplyBuf {
        match self.prepare_and_execute().await {
            Ok((executed, read)) => self.await_commit(executed, read).await,
            Err(refusal) => errors(self.options.wire, self.ops.ops.len(), refusal),
        }
    }

    fn reader<'a>(&'a self, view: &'a View, above: Version) -> Reader<'a> {
        Reader { router: self.router, view, shard: self.shard, level: self.options.level, above }
    }

    /// Refuses the operations so that their sender tries again. The error is [`LATE`] whatever the cause: a missed
    /// start deadline, another coordinator or clock skew.
    fn refuse_for_resend(&self) -> RequestError<'static> {
        self.router.count(Counter::OpsLate, self.ops.ops.len() as u64);
        LATE
    }

    /// Counts a final quorum read failure and returns its error reply.
    fn refusal(&self, error: &QuorumError) -> RequestError<'static> {
        let (counter, refusal) = match error {
            QuorumError::Conflict(_) => (Counter::Timeout, TIMEOUT_BEFORE),
            QuorumError::NoResponse => (Counter::NoQuorum, NO_QUORUM_BEFORE),
            QuorumError::Rejected(error) if error.reason == Reason::Overloaded => (Counter::Busy, *error),
            QuorumError::Rejected(error) if error.reason == Reason::Stopping => (Counter::Shutdown, *error),
            QuorumError::Rejected(error) => (Counter::NoQuorum, *error),
        };
        self.router.count(counter, 1);
        refusal
    }

    /// Sleeps before the next attempt, or returns the reply if there must be none.
    async fn wait_or_refuse(
        &self,
        attempts: &mut ReadAttempts,
        error: &QuorumError,
    ) -> Result<(), RequestError<'static>> {
        let &Self { router, ops, options, .. } = self;
        if !attempts.wait_for_retry(router, error).await {
            return Err(self.refusal(error));
        }

        // Let the sender resend this as a first attempt. Starting now could create two indistinguishable attempts.
        if !ops.retry && options.start_by.is_some_and(|start_by| start_by <= router.clock.monotonic()) {
            return Err(self.refuse_for_resend());
        }
        Ok(())
    }

    /// Performs the quorum read and executes the operations, retrying on lease conflicts and view mismatches. On error,
    /// nothing was applied.
    async fn prepare_and_execute(&self) -> Result<(Executed, QuorumReadResult), RequestError<'static>> {
        let &Self { router, ops, options, .. } = self;
        if is_behind_sender(router, ops) {
            router.clock.request_check();
            return Err(self.refuse_for_resend());
        }

        // The *ballot*, the version that identifies the leases of the quorum read, must exceed this.
        let mut above = if ops.retry { above_first_attempt(router, ops) } else { ANY_BALLOT };
        // Blind writes skip the quorum read on the first attempt, unless the replicas must check a transaction's locks.
        let mut reads_all_keys = options.holder.is_some();
        let mut may_reuse = true;
        let mut attempts = ReadAttempts::new(router, options.deadline);
        loop {
            // Reload the view, since a mismatch may have been resolved.
            let view = router.view.load_full();
            let routes: Vec<&Route> = ops.ops.iter().map(|op| view.route(Partition::of(&op.key))).collect();
            if routes.iter().any(|route| !route.serving.contains(&view.me)) || yields_for_disk(&view, ops) {
                // Another node now coordinates the key, and the local copy may be stale.
                return Err(self.refuse_for_resend());
            }
            if !can_meet(&view, ops, &routes, options.level, View::may_answer) {
                if !can_meet(&view, ops, &routes, options.level, View::may_answer_soon) {
                    return Err(self.refusal(&QuorumError::NoResponse));
                }
                self.wait_or_refuse(&mut attempts, &QuorumError::NoResponse).await?;
                continue;
            }

            let reader = self.reader(&view, above);
            if may_reuse {
                may_reuse = false;
                if let Some(done) = lease_reuse::try_execute(reader, ops, &routes, options).await? {
                    return Ok(done);
                }
            }

            let begun = router.clock.monotonic();
            // After the start deadline, the sender may have failed over to another coordinator.
            let is_retry = ops.retry || options.start_by.is_some_and(|start_by| start_by <= begun);
            reads_all_keys |= is_retry;
            let key_queries = self.key_queries(&view, reads_all_keys, is_retry);
            let has_quorum_read = !key_queries.is_empty();

            let read =
                match router.clock.timeout_at(options.deadline, immutable::read_decided(reader, key_queries)).await {
                    Ok(Ok(read)) => read,
                    Ok(Err(error)) => {
                        router.leased_reads.borrow_mut().clear();
                        self.wait_or_refuse(&mut attempts, &error).await?;
                        above = above.max(error.above());
                        continue;
                    }
                    Err(_) => return Err(self.refusal(&QuorumError::Conflict(above))),
                };
            if is_retry && !ops.retry && !read.resolved.is_empty() {
                // This first attempt missed its start deadline, and the read cannot rule out a second one elsewhere.
                // The sender knows whether it made another, and resends this one if not.
                return Err(self.refuse_for_resend());
            }

            // A quorum read is valid only for a limited time.
            let read_expires = if has_quorum_read {
                Some(begun + router.clock.allow(QUORUM_READ_AGE_MAX, READ_AGE_ROUND_TRIPS))
            } else {
                None
            };
            let start_by =
                if reads_all_keys { read_expires } else { options.start_by.into_iter().chain(read_expires).min() };
            let context = quorum_context(&routes, ops, &read, reads_all_keys);
            let batch = ops.clone().into_message(RequestOptions { start_by, ..options }, Some(context));
            let executed = immutable::send_decided(reader, batch, &read).await.ok_or(STOPPING)?;
            if !executed.late {
                self.remember_leases(&routes, &read, begun);
                return Ok((executed, read));
            }

            // The store executed nothing, because the start deadline had passed or the read was no longer valid.
            reads_all_keys = true;
        }
    }

    /// Lets later batches reuse the leases of a quorum read that started at `begun`.
    fn remember_leases(&self, routes: &[&Route], read: &QuorumReadResult, begun: Instant) {
        if read.newest.entries.len() <= KEYS_MAX {
            let begun = self.router.clock.uptime_at(begun);
            self.router.leased_reads.borrow_mut().remember(&self.ops.ops, routes, read.ballot, begun);
        }
    }

    /// Returns the keys that need a quorum read before execution.
    fn key_queries(&self, view: &View, reads_all_keys: bool, is_retry: bool) -> KeyMap<ReadRequest> {
        let ops = self.ops;
        let depends_on_reads = ops.depends_on_reads();
        let needs_read =
            |op: &Op| op.act.reads() || depends_on_reads || reads_all_keys || view.keyspaces.uses_immutable(op);

        let mut key_queries = KeyMap::<ReadRequest>::default();
        key_queries.reserve(ops.ops.iter().filter(|op| needs_read(op)).count());
        for (index, op) in ops.ops.iter().enumerate() {
            if !needs_read(op) {
                continue;
            }
            for key in generic::stored_keys(op) {
                let query = key_queries.get_or_default(key);
                if let Some(request) = ops.request_id(index) {
                    query.requests.push(request);
                }
                query.is_partial |= is_partial(op);
                query.lease |= op.act.writes() || depends_on_reads;
                query.begun_ms = is_retry.then_some(ops.begun_ms);
                query.lock_owner = if query.lease { self.options.holder } else { None };
            }
        }

        // A blind write needs the lease only if its key is read.
        for op in ops.ops.iter().filter(|op| !needs_read(op)) {
            if let Some(query) = key_queries.get_mut(&op.key) {
                query.lease |= op.act.writes();
            }
        }
        key_queries
    }

    /// Confirms reads and waits for write acknowledgements. Replaces the replies of failed operations with errors.
    async fn await_commit(&self, mut executed: Executed, read: QuorumReadResult) -> ReplyBuf {
        let &Self { router, ops, .. } = self;
        let replies = std::mem::take(&mut executed.replies);
        let mut failed = Failures::new();
        // A read that saw a new write to an immutable key is valid only if this batch made that write and it succeeds.
        let dependent = immutable::dependent_reads(&router.view.load(), &ops.ops, &executed, &read);

        if !self.confirm_reads(&executed, &read).await {
            let error = if read.is_reused { LEASE_LOST } else { NOT_CONFIRMED };
            failed.extend(executed.read.iter().map(|(index, _)| (*index, error)));

            // A write that depends on an unconfirmed read of another key stays in doubt.
            for (index, _) in &executed.written {
                if let Some(error) = failed.get_mut(index) {
                    *error = NO_QUORUM_AFTER;
                }
            }
            executed.written.retain(|(index, _)| !failed.contains_key(index));
        }

        self.await_writes(&mut executed, &mut failed).await;
        for (reader, writer) in dependent {
            if writer.is_none_or(|writer| failed.contains_key(&writer)) {
                failed.insert(reader, UNDECIDED);
            }
        }

        if failed.is_empty() {
            return replies;
        }
        router.leased_reads.borrow_mut().clear();
        self.replace_failed(&replies, &failed)
    }

    /// Waits for the acknowledgements of the writes, and proposes those again that the replicas refused. Adds the
    /// writes that do not succeed to `failed`.
    async fn await_writes(&self, executed: &mut Executed, failed: &mut Failures) {
        let router = self.router;
        let mut to_propose: Vec<Write> = Vec::new();
        let mut above = ANY_BALLOT;

        for proposal in 1..=PROPOSALS_MAX {
            if let Some(commit) = executed.commit.take() {
                let committed = router.clock.timeout_at(self.options.deadline, commit).await;
                let Ok(Ok(Committed { short: lacking_quorum, newer, astray: mismatched })) = committed else {
                    failed.extend(executed.written.iter().map(|(index, _)| (*index, TIMEOUT_AFTER)));
                    return;
                };
                failed.extend(lacking_quorum.into_iter().map(|index| (index, NO_QUORUM_AFTER)));

                // A write that met another route or a higher version can succeed under a new lease.
                let superseded = newer.iter().map(|(index, _)| *index);
                let refused: BTreeSet<u32> = mismatched.into_iter().chain(superseded).collect();
                to_propose.extend(executed.written.iter().filter(|(index, _)| refused.contains(index)));
                above = newer.iter().map(|(_, version)| *version).fold(above, Version::max);
            }
            if to_propose.is_empty() {
                return;
            }

            router.leased_reads.borrow_mut().clear();
            // These writes count as failed until the store has proposed them again.
            failed.extend(to_propose.iter().map(|(index, _)| (*index, TIMEOUT_AFTER)));
            if proposal == PROPOSALS_MAX {
                return;
            }

            let proposed = router.clock.timeout_at(self.options.deadline, self.propose_again(&to_propose, above)).await;
            let Ok(Some((proposed, postponed))) = proposed else { return };
            for (index, _) in &proposed.written {
                failed.remove(index);
            }
            *executed = proposed;
            to_propose = postponed;
        }
    }

    /// Copies the replies, with errors in place of those of the failed operations.
    fn replace_failed(&self, replies: &ReplyBuf, failed: &Failures) -> ReplyBuf {
        let mut out = ReplyBuf::new(self.options.wire);
        for index in 0..replies.replies() {
            match failed.get(&(index as u32)) {
                // A command's own error is kept only if the failure is an unconfirmed read. A script can write and then
                // reply with an error, and its client must learn that the write is in doubt.
                Some(error) if replies.kind(index) != Some(ReplyKind::Error) || *error != NOT_CONFIRMED => {
                    let counter = if error.kind == Kind::Timeout { Counter::Timeout } else { Counter::NoQuorum };
                    self.router.count(counter, 1);
                    out.reply(ReplyRef::Error((*error).into()));
                }
                _ => out.append(replies, index..index + 1),
            }
        }
        out
    }

    /// Returns true once enough replicas have every version that was read. An operation may have seen a local write
    /// newer than the quorum read, in which case the read is repeated.
    async fn confirm_reads(&self, executed: &Executed, read: &QuorumReadResult) -> bool {
        let &Self { router, ops, options, .. } = self;
        let newer: Vec<Bytes> = immutable::keys_read(&ops.ops, executed)
            .filter(|(key, (_, version))| read.newest.get(key).is_none_or(|confirmed| version > confirmed))
            .map(|(key, _)| key)
            .collect();
        if newer.is_empty() {
            return true;
        }

        let mut attempts = ReadAttempts::new(router, options.deadline);
        let reread = async {
            loop {
                let view = router.view.load_full();
                match self.reader(&view, ANY_BALLOT).run(queries(newer.iter().cloned(), ReadMode::ReadOnly)).await {
                    Ok(current) if read.is_reused => {
                        // No replica was asked before the execution, so another coordinator may have taken over the
                        // lease and written. Its versions would be at least `limit`.
                        let limit = version_limit_for(read.ballot, view.assumed_round_trip);
                        return current.newest.entries.iter().all(|(_, newest)| *newest < limit);
                    }
                    Ok(_) => return true,
                    Err(_) if yields_for_disk(&view, ops) => return false,
                    Err(error) => {
                        if !attempts.wait_for_retry(router, &error).await {
                            return false;
                        }
                    }
                }
            }
        };
        router.clock.timeout_at(options.deadline, reread).await.unwrap_or(false)
    }

    /// Proposes writes again, under a lease, if their version was too low or their route changed. Only writes that are
    /// still the newest qualify: raising the version of a superseded write would undo its successor. An operation
    /// that wrote several keys counts as written only if all of them were proposed.
    ///
    /// Also returns the writes that qualified but that the store did not propose, for example after a route change.
    async fn propose_again(&self, writes: &[Write], mut above: Version) -> Option<(Executed, Vec<Write>)> {
        let &Self { router, shard, options, .. } = self;
        let mut attempts = ReadAttempts::new(router, options.deadline);
        let restamp = loop {
            let view = router.view.load_full();
            let keys = by_op(writes).flat_map(|op_writes| self.keys_of(op_writes));
            let error = match self.reader(&view, above).run(queries(keys, ReadMode::Lease)).await {
                Ok(read) => break self.restamp(&view, writes, &read),
                Err(error) => error,
            };
            if !attempts.wait_for_retry(router, &error).await {
                return None;
            }
            above = above.max(error.above());
        };

        let mut postponed = Vec::from_iter(restamp.keys.iter().map(|(index, _, version)| (*index, *version)));
        let (to, proposed) = tokio::sync::oneshot::channel();
        router.local.stores[shard].do_send(RestampFor { holder: options.holder, restamp, to });
        let mut proposed = proposed.await.ok()?;

        let is_complete = |done: &&[Write]| {
            by_op(writes).any(|wanted| op_index(wanted) == op_index(done) && wanted.len() == done.len())
        };
        proposed.written = by_op(&proposed.written).filter(is_complete).flatten().copied().collect();
        let complete = BTreeSet::from_iter(proposed.written.iter().map(|(index, _)| *index));
        postponed.retain(|(index, _)| !complete.contains(index));
        Some((proposed, postponed))
    }

    /// Builds the new proposal, for the operations whose writes are all still the newest in `read`.
    fn restamp(&self, view: &View, writes: &[Write], read: &QuorumReadResult) -> Restamp {
        let if_all_newest = |op_writes: &[Write]| -> Option<Vec<_>> {
            // A write does not name its key, so find the key whose newest version it is.
            let mut key_by_version: BTreeMap<Version, Bytes> =
                self.keys_of(op_writes).filter_map(|key| Some((*read.newest.get(&key)?, key))).collect();
            let mut keys = Vec::new();
            for &(index, version) in op_writes {
                let key = key_by_version.remove(&version)?;
                keys.push((index, key, version));
            }
            Some(keys)
        };
        let keys: Vec<(u32, Bytes, Version)> = by_op(writes).filter_map(if_all_newest).flatten().collect();

        let routes = keys.iter().map(|(_, key, _)| view.route(Partition::of(key)).mark).collect();
        let leased = vec![true; keys.len()];
        let context = QuorumContext { routes, leased, ballot: read.ballot, settled: BTreeMap::new() };
        Restamp { keys, grounds: context, level: self.options.level }
    }

    /// The keys of the operation that made these writes.
    fn keys_of(&self, op_writes: &[Write]) -> impl Iterator<Item = Bytes> {
        generic::stored_keys(&self.ops.ops[op_index(op_writes)])
    }
}

/// Splits writes into those of each operation.
fn by_op(writes: &[Write]) -> impl Iterator<Item = &[Write]> {
    writes.chunk_by(|(a, _), (b, _)| a == b)
}

/// The index of the operation to which an element of [`by_op`] belongs.
fn op_index(op_writes: &[Write]) -> usize {
    let (index, _) = op_writes[0];
    index as usize
}

/// Returns true if the disk is stalled, full or failed, and another replica has taken over one of the keys.
fn yields_for_disk(view: &View, ops: &Ops) -> bool {
    view.standby.is_held() && ops.ops.iter().any(|op| view.standby.yields(view.me, view.route(Partition::of(&op.key))))
}

/// Returns true if this node's clock is too far behind the sender's to execute requests that may be retried. A retry
/// assumes that a version older than the request cannot contain its effect, and would apply it a second time.
fn is_behind_sender(router: &RouterContext, ops: &Ops) -> bool {
    ops.requests.iter().any(Option::is_some)
        && ops.begun_ms > router.clock.unix_ms() + CLOCK_AHEAD_MAX.as_millis() as u64
}

/// Returns an upper bound on the version of an earlier attempt at a blind write.
///
/// A quorum read may miss that attempt. If it surfaces later, it must lose to writes acknowledged after this retry. A
/// retry is sent only after the first attempt's start deadline, so that version was assigned in the past. The bound
/// allows for skew twice: the other clock may be ahead of this one, and its versions ahead of that clock. For other
/// operations, leases bound the version.
fn above_first_attempt(router: &RouterContext, ops: &Ops) -> Version {
    let has_blind_write = ops.ops.iter().any(|op| op.act.writes() && !op.act.reads());
    let latest_ms = router.clock.unix_ms().saturating_add(2 * CLOCK_AHEAD_MAX.as_millis() as u64);
    if has_blind_write { Version::earliest_at(latest_ms) } else { ANY_BALLOT }
}

/// Returns false if the members that are up cannot meet the consistency level.
fn can_meet(view: &View, ops: &Ops, routes: &[&Route], level: Level, is_up: fn(&View, PeerIx) -> bool) -> bool {
    let has_enough = |set: &[_], needed| set.iter().filter(|peer| is_up(view, **peer)).count() >= needed;
    let is_reachable = |route: &Route| {
        if route.holders == route.owners {
            has_enough(&route.owners, level.required(route.owners.len()))
        } else {
            route.required(level).sets.iter().all(|(set, needed)| has_enough(set, *needed))
        }
    };

    // The coordinator must hold the complete partition. A node that has not joined, was forgotten or is stale does
    // not, and receives requests only when it knows no live holder.
    ops.ops
        .iter()
        .zip(routes)
        .all(|(op, route)| route.holders.contains(&view.me) && (!op.act.writes() || is_reachable(route)))
}

fn quorum_context(routes: &[&Route], ops: &Ops, read: &QuorumReadResult, reads_all_keys: bool) -> QuorumContext {
    let depends_on_reads = ops.depends_on_reads();
    let leased = |op: &Op| {
        let needs_lease = op.act.writes() || depends_on_reads;
        needs_lease && (reads_all_keys || op.act.reads() || read.newest.get(&op.key).is_some())
    };

    QuorumContext {
        routes: routes.iter().map(|route| route.mark).collect(),
        leased: ops.ops.iter().map(leased).collect(),
        ballot: read.ballot,
        settled: read.resolved.clone(),
    }
}
