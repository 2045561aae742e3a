//! Executes operations at `quorum` or `all`: performs a quorum read if needed, executes them and waits for
//! acknowledgements. See `cluster::tally` for the quorum rules and `storage::concurrency::lease` for conflicts between
//! coordinators.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::quorum_read::{QuorumError, QuorumReadResult, ReadRequest, Reader, queries};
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
/// Initial and maximum delay between quorum read attempts. The delay doubles each time.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(40)];
/// How long to retry unresponsive replicas that are not marked down. This is enough to detect and replace a silently
/// failed link, or to mark the peer down.
const NO_RESPONSE_MAX: Duration = LINK_STALL_MAX
    .saturating_add(WATCH_EVERY)
    .saturating_add(LINK_RETRY_AFTER)
    .saturating_add(DIAL_TIMEOUT)
    .saturating_add(RETRY_DELAYS[1]);

const NO_QUORUM_AFTER: RequestError<'_> = Kind::NoQuorum.maybe_applied("too few replicas took the write");
const TIMEOUT_BEFORE: RequestError<'_> = Kind::Timeout.not_applied("replicas did not answer in time");
const TIMEOUT_AFTER: RequestError<'_> = Kind::Timeout.maybe_applied("replicas did not acknowledge the write in time");
const UNDECIDED: RequestError<'_> = Kind::NoQuorum.maybe_applied("the first write of the key was not confirmed");
const LEASE_LOST: RequestError<'_> = Kind::NoQuorum.not_applied("the lease on the key could not be confirmed");
const NOT_CONFIRMED: RequestError<'_> =
    Kind::NoQuorum.not_applied("what was read could not be confirmed by enough replicas");

/// The index of an operation, and a version that it wrote.
type Write = (u32, Version);

/// When a request stops retrying unresponsive replicas.
pub(crate) fn no_response_deadline(router: &RouterContext, deadline: Instant) -> Instant {
    router.clock.extend(deadline).min(router.clock.monotonic() + router.clock.allow(NO_RESPONSE_MAX, 7))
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
            Backoff::until_deadline(|retries| RETRY_DELAYS[1].min(RETRY_DELAYS[0] * 2_u32.saturating_pow(retries)));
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

/// Operations on one shard that this node coordinates.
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
            Ok((executed, found)) => self.await_commit(executed, found).await,
            Err(refusal) => errors(self.options.wire, self.ops.ops.len(), refusal),
        }
    }

    fn reader<'a>(&'a self, view: &'a View, above: Version) -> Reader<'a> {
        Reader { router: self.router, view, shard: self.shard, level: self.options.level, above }
    }

    /// Refuses the operations so that their sender tries again.
    fn late(&self) -> RequestError<'static> {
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
            return Err(self.late());
        }
        Ok(())
    }

    /// Performs the quorum read and executes the operations, retrying on lease conflicts and view mismatches. On error,
    /// nothing was applied.
    async fn prepare_and_execute(&self) -> Result<(Executed, QuorumReadResult), RequestError<'static>> {
        let &Self { router, ops, options, .. } = self;
        if is_behind_sender(router, ops) {
            router.clock.request_check();
            return Err(self.late());
        }
        let mut above = if ops.retry { above_first_attempt(router, ops) } else { Version::ZERO };
        // Blind writes skip the quorum read on the first attempt, unless the replicas must check a transaction's locks.
        let mut all = options.holder.is_some();
        let mut may_reuse = true;
        let mut attempts = ReadAttempts::new(router, options.deadline);
        loop {
            // Reload the view, since a mismatch may have been resolved.
            let view = router.view.load_full();
            let routes: Vec<&Route> = ops.ops.iter().map(|op| view.route(Partition::of(&op.key))).collect();
            if routes.iter().any(|route| !route.serving.contains(&view.me)) || yields_for_disk(&view, ops) {
                // Another node now coordinates the key, and the local copy may be stale.
                return Err(self.late());
            }
            if !can_meet(&view, ops, &routes, options.level, View::may_answer) {
                if !can_meet(&view, ops, &routes, options.level, View::may_answer_soon) {
                    return Err(self.refusal(&QuorumError::NoResponse));
                }
                self.wait_or_refuse(&mut attempts, &QuorumError::NoResponse).await?;
                continue;
            }
            let reader = self.reader(&view, above);
            if std::mem::take(&mut may_reuse)
                && let Some(done) = lease_reuse::try_execute(reader, ops, &routes, options).await?
            {
                return Ok(done);
            }
            let begun = router.clock.monotonic();
            // After the start deadline, the sender may have failed over to another coordinator.
            let retry = ops.retry || options.start_by.is_some_and(|start_by| start_by <= begun);
            all |= retry;
            let key_queries = self.key_queries(&view, all, retry);
            let with_quorum = !key_queries.is_empty();
            let found =
                match router.clock.timeout_at(options.deadline, immutable::read_decided(reader, key_queries)).await {
                    Ok(Ok(found)) => found,
                    Ok(Err(error)) => {
                        router.leased_reads.borrow_mut().clear();
                        self.wait_or_refuse(&mut attempts, &error).await?;
                        above = above.max(error.above());
                        continue;
                    }
                    Err(_) => return Err(self.refusal(&QuorumError::Conflict(above))),
                };
            if retry && !ops.retry && !found.resolved.is_empty() {
                // This attempt is only late. The sender knows whether it made another, and resends this one if not.
                return Err(self.late());
            }
            // A quorum read is valid only for a limited time.
            let fresh = if with_quorum { Some(begun + router.clock.allow(QUORUM_READ_AGE_MAX, 2)) } else { None };
            let start_by = if all { fresh } else { options.start_by.into_iter().chain(fresh).min() };
            let context = quorum_context(&routes, ops, &found, all);
            let batch = ops.clone().into_message(RequestOptions { start_by, ..options }, Some(context));
            let executed = immutable::send_decided(reader, batch, &found).await.ok_or(STOPPING)?;
            if !executed.late {
                if found.newest.entries.len() <= KEYS_MAX {
                    router.leased_reads.borrow_mut().remember(
                        &ops.ops,
                        &routes,
                        found.ballot,
                        router.clock.uptime_at(begun),
                    );
                }
                return Ok((executed, found));
            }
            all = true;
        }
    }

    /// Returns the keys that need a quorum read before execution.
    fn key_queries(&self, view: &View, all: bool, retry: bool) -> KeyMap<ReadRequest> {
        let ops = self.ops;
        let mut key_queries = KeyMap::<ReadRequest>::default();
        let depends_on_reads = ops.depends_on_reads();
        let needs_read = |op: &Op| op.act.reads() || depends_on_reads || all || view.keyspaces.uses_immutable(op);
        key_queries.reserve(ops.ops.iter().filter(|op| needs_read(op)).count());
        for (n, op) in ops.ops.iter().enumerate().filter(|(_, op)| needs_read(op)) {
            for key in generic::stored_keys(op) {
                let query = key_queries.get_or_default(key);
                query.requests.extend(ops.requests.get(n).copied().flatten());
                query.is_partial |= is_partial(op);
                query.lease |= op.act.writes() || depends_on_reads;
                query.begun_ms = retry.then_some(ops.begun_ms);
                query.holder = if query.lease { self.options.holder } else { None };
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
    async fn await_commit(&self, mut executed: Executed, found: QuorumReadResult) -> ReplyBuf {
        let &Self { router, ops, options, .. } = self;
        let replies = std::mem::take(&mut executed.replies);
        let mut failed: BTreeMap<u32, RequestError<'static>> = BTreeMap::new();
        let dependent = immutable::dependent_reads(&router.view.load(), &ops.ops, &executed, &found);
        if !self.confirm_reads(&executed, &found).await {
            let error = if found.is_reused { LEASE_LOST } else { NOT_CONFIRMED };
            failed.extend(executed.read.iter().map(|(n, _)| (*n, error)));
            // A write that depends on an unconfirmed read of another key stays in doubt.
            executed.written.retain(|(n, _)| failed.get_mut(n).map(|error| *error = NO_QUORUM_AFTER).is_none());
        }
        let mut again = Vec::new();
        let mut above = Version::ZERO;
        for proposal in 1..=PROPOSALS_MAX {
            if let Some(commit) = executed.commit.take() {
                let committed = router.clock.timeout_at(options.deadline, commit).await;
                let Ok(Ok(Committed { short, newer, astray })) = committed else {
                    failed.extend(executed.written.iter().map(|(n, _)| (*n, TIMEOUT_AFTER)));
                    break;
                };
                failed.extend(short.into_iter().map(|n| (n, NO_QUORUM_AFTER)));
                let refused: BTreeSet<u32> = astray.into_iter().chain(newer.iter().map(|(n, _)| *n)).collect();
                again.extend(executed.written.iter().filter(|(n, _)| refused.contains(n)));
                above = newer.iter().map(|(_, version)| *version).fold(above, Version::max);
            }
            if again.is_empty() {
                break;
            }
            router.leased_reads.borrow_mut().clear();
            failed.extend(again.iter().map(|(n, _)| (*n, TIMEOUT_AFTER)));
            if proposal < PROPOSALS_MAX {
                let proposed = router.clock.timeout_at(options.deadline, self.propose_again(&again, above)).await;
                let Ok(Some((proposed, postponed))) = proposed else { break };
                failed.retain(|n, _| proposed.written.iter().all(|(written, _)| written != n));
                executed = proposed;
                again = postponed;
            }
        }
        for (n, writer) in dependent {
            if writer.is_none_or(|writer| failed.contains_key(&writer)) {
                failed.insert(n, UNDECIDED);
            }
        }
        if failed.is_empty() {
            return replies;
        }
        router.leased_reads.borrow_mut().clear();
        let mut out = ReplyBuf::new(options.wire);
        for n in 0..replies.replies() {
            match failed.get(&(n as u32)) {
                // A script can write and then reply with an error.
                Some(error) if replies.kind(n) != Some(ReplyKind::Error) || *error != NOT_CONFIRMED => {
                    router.count(if error.kind == Kind::Timeout { Counter::Timeout } else { Counter::NoQuorum }, 1);
                    out.reply(ReplyRef::Error((*error).into()));
                }
                _ => out.append(&replies, n..n + 1),
            }
        }
        out
    }

    /// Returns true once enough replicas have every version that was read. An operation may have seen a local write newer
    /// than the quorum read, in which case the read is repeated.
    async fn confirm_reads(&self, executed: &Executed, found: &QuorumReadResult) -> bool {
        let &Self { router, ops, options, .. } = self;
        let by_op = executed.read.chunk_by(|a, b| a.0 == b.0);
        let newer: Vec<Bytes> = by_op
            .flat_map(|reads| generic::stored_keys(&ops.ops[reads[0].0 as usize]).zip(reads))
            .filter(|(key, (_, version))| found.newest.get(key).is_none_or(|with_quorum| version > with_quorum))
            .map(|(key, _)| key)
            .collect();
        if newer.is_empty() {
            return true;
        }
        let mut attempts = ReadAttempts::new(router, options.deadline);
        let reread = async {
            loop {
                let view = router.view.load_full();
                match self.reader(&view, Version::ZERO).run(queries(newer.iter().cloned(), false)).await {
                    Ok(read) if found.is_reused => {
                        // Whoever wrote after the lease ended had to exceed its versions.
                        let limit = version_limit_for(found.ballot, view.assumed_round_trip);
                        return read.newest.entries.iter().all(|(_, newest)| *newest < limit);
                    }
                    Ok(_) => return true,
                    Err(_) if yields_for_disk(&view, ops) => return false,
                    Err(error) if attempts.wait_for_retry(router, &error).await => {}
                    Err(_) => return false,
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
    async fn propose_again(&self, again: &[Write], mut above: Version) -> Option<(Executed, Vec<Write>)> {
        let &Self { router, shard, ops, options } = self;
        let by_op = || again.chunk_by(|a, b| a.0 == b.0);
        let keys_of = |writes: &[Write]| generic::stored_keys(&ops.ops[writes[0].0 as usize]);
        let mut attempts = ReadAttempts::new(router, options.deadline);
        loop {
            let view = router.view.load_full();
            match self.reader(&view, above).run(queries(by_op().flat_map(keys_of), true)).await {
                Ok(found) => {
                    let all_newest = |writes: &[Write]| -> Option<Vec<_>> {
                        let mut newest: BTreeMap<Version, Bytes> =
                            keys_of(writes).filter_map(|key| Some((*found.newest.get(&key)?, key))).collect();
                        writes.iter().map(|(n, ours)| Some((*n, newest.remove(ours)?, *ours))).collect()
                    };
                    let keys: Vec<(u32, Bytes, Version)> = by_op().filter_map(all_newest).flatten().collect();
                    let routes = keys.iter().map(|(_, key, _)| view.route(Partition::of(key)).mark).collect();
                    let leased = vec![true; keys.len()];
                    let mut postponed = Vec::from_iter(keys.iter().map(|(n, _, ours)| (*n, *ours)));
                    let quorum_context =
                        QuorumContext { routes, leased, ballot: found.ballot, settled: BTreeMap::new() };
                    let restamp = Restamp { keys, grounds: quorum_context, level: options.level };
                    let (to, proposed) = tokio::sync::oneshot::channel();
                    router.local.stores[shard].do_send(RestampFor { holder: options.holder, restamp, to });
                    let mut proposed = proposed.await.ok()?;
                    let is_complete =
                        |done: &&[Write]| by_op().any(|all| all[0].0 == done[0].0 && all.len() == done.len());
                    proposed.written =
                        proposed.written.chunk_by(|a, b| a.0 == b.0).filter(is_complete).flatten().copied().collect();
                    let done = BTreeSet::from_iter(proposed.written.iter().map(|(n, _)| *n));
                    postponed.retain(|(n, _)| !done.contains(n));
                    return Some((proposed, postponed));
                }
                Err(error) if attempts.wait_for_retry(router, &error).await => above = above.max(error.above()),
                Err(_) => return None,
            }
        }
    }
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
    let blind = ops.ops.iter().any(|op| op.act.writes() && !op.act.reads());
    let latest_ms = router.clock.unix_ms().saturating_add(2 * CLOCK_AHEAD_MAX.as_millis() as u64);
    if blind { Version::earliest_at(latest_ms) } else { Version::ZERO }
}

/// Returns false if the members that are up cannot meet the consistency level.
fn can_meet(view: &View, ops: &Ops, routes: &[&Route], level: Level, is_up: fn(&View, PeerIx) -> bool) -> bool {
    let has = |set: &[_], needed| set.iter().filter(|peer| is_up(view, **peer)).count() >= needed;
    let is_reachable = |route: &Route| match route.holders == route.owners {
        true => has(&route.owners, level.required(route.owners.len())),
        false => route.required(level).sets.iter().all(|(set, needed)| has(set, *needed)),
    };
    // The coordinator must hold the complete partition. A node that has not joined, was forgotten or is stale does
    // not, and receives requests only when it knows no live holder.
    ops.ops
        .iter()
        .zip(routes)
        .all(|(op, route)| route.holders.contains(&view.me) && (!op.act.writes() || is_reachable(route)))
}

fn quorum_context(routes: &[&Route], ops: &Ops, found: &QuorumReadResult, all: bool) -> QuorumContext {
    let depends_on_reads = ops.depends_on_reads();
    let leased = |op: &Op| {
        (op.act.writes() || depends_on_reads) && (all || op.act.reads() || found.newest.get(&op.key).is_some())
    };
    QuorumContext {
        routes: routes.iter().map(|route| route.mark).collect(),
        leased: ops.ops.iter().map(leased).collect(),
        ballot: found.ballot,
        settled: found.resolved.clone(),
    }
}
