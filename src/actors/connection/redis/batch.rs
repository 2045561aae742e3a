//! Collects consecutive data requests, and sends them to the router together.

use std::rc::Rc;

use smallvec::SmallVec;
use tokio::time::Instant;

use super::{observe, statistics};
use crate::actors::connection::flow::{freeze, order};
use crate::actors::connection::push::tracking;
use crate::actors::connection::{ConnectionContext, ConnectionState, local_reads, multi_get};
use crate::actors::router::Batch;
use crate::base::counters::Counter;
use crate::base::feature::Feature;
use crate::base::level::Level;
use crate::base::limits::{BATCH_INFLIGHT_OPS_MAX, REQUEST_TIMEOUT};
use crate::base::reply::{BUSY, ReplyKind, STOPPING};
use crate::commands::eval::Sources;
use crate::commands::request::Request;
use crate::commands::session::control::Replies;
use crate::commands::session::slowlog::CapturedArgs;
use crate::commands::{Command, database_op, untouched};
use crate::protocol::resp::encode::ReplyBuf;

/// Requests waiting to go to the router together, and the commands they came from.
#[derive(Default)]
pub(in crate::actors::connection) struct PendingBatch {
    pub(in crate::actors::connection) requests: Vec<Request>,
    pub(in crate::actors::connection) commands: SmallVec<[&'static Command; 4]>,
    /// Total size of the arguments.
    pub(in crate::actors::connection) bytes: usize,
    /// Whether the requests form a transaction.
    pub(in crate::actors::connection) is_atomic: bool,
    /// The consistency level at arrival, or `None` for the session's level. On a native connection, a later command can
    /// change the session while this one waits.
    pub(in crate::actors::connection) level: Option<Level>,
    /// Whether the client chose `level`.
    pub(in crate::actors::connection) names_level: bool,
    /// Command summaries for the slow log.
    pub(super) summaries: SmallVec<[CapturedArgs; 1]>,
    /// The sources that the scripts among the requests omit.
    pub(super) sources: Sources,
    /// The cached current time. Cleared before waiting.
    pub(in crate::actors::connection) now: Option<Instant>,
}

/// Maximum slow log entries per batch. All its commands have the same latency, so a sample is enough.
const SLOWLOG_SAMPLES_MAX: usize = 8;

impl PendingBatch {
    /// Creates an empty batch with capacity for `requests` requests.
    pub(super) fn new(requests: usize, entry: &ConnectionState, now: Instant) -> Self {
        let session = entry.session.borrow();
        Self {
            level: Some(session.level()),
            names_level: session.names_level,
            // Reuse the time only for a single command. The process may be paused while it parses many.
            now: (requests == 1).then_some(now),
            requests: Vec::with_capacity(requests),
            commands: SmallVec::with_capacity(requests),
            ..Self::default()
        }
    }

    /// Returns true if the slow log should get a summary of the next command. `GET`, `SET` and short repeats of a
    /// constant-time command are common and never slow on their own, so they are recorded only at the start of a batch.
    /// `is` compares a command with the next one.
    #[inline]
    pub(super) fn needs_summary(&self, name: &[u8], count: usize, is: impl FnOnce(&Command) -> bool) -> bool {
        let repeats = || self.commands.last().is_some_and(|last| last.is_fast && is(last));
        let is_plain = || name.len() == 3 && count <= 3 || count <= 5 && repeats();
        self.summaries.is_empty() || self.summaries.len() < SLOWLOG_SAMPLES_MAX && !is_plain()
    }

    #[inline(always)]
    pub(super) fn push(
        &mut self,
        request: Request,
        command: &'static Command,
        bytes: usize,
        summary: Option<CapturedArgs>,
    ) {
        self.requests.push(request);
        self.commands.push(command);
        self.bytes += bytes;
        if let Some(summary) = summary {
            self.summaries.push(summary);
        }
    }

    /// Returns the number of operations that will be in flight at once.
    fn ops(&self) -> usize {
        self.requests.iter().map(Request::ops).sum::<usize>().min(BATCH_INFLIGHT_OPS_MAX)
    }
}

/// As in Redis, a flush of database 0 drops the search indexes.
#[inline]
fn flushes_indexes(request: &Request) -> bool {
    matches!(request, Request::Cluster(op) if op.is_flush() && database_op::query(op).is_none_or(|it| it.database == 0))
}

/// Sends the pending requests to the router and appends their replies.
pub(in crate::actors::connection) async fn flush(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    run: &mut PendingBatch,
    out: &mut ReplyBuf,
) {
    let now = run.now.take();
    if run.requests.is_empty() {
        return;
    }

    let mut started = now.unwrap_or_else(|| context.handles.clock.monotonic());
    if entry.freeze.is_due(&context.handles.clock, started) && entry.is_stock_client() {
        let expects_reply = entry.session.borrow().replies() != Replies::Off;
        Box::pin(freeze::check(context, entry, expects_reply)).await;
        started = context.handles.clock.monotonic();
    }

    let ops = run.ops();
    let names_level = if run.level.is_some() { run.names_level } else { entry.session.borrow().names_level };
    let PendingBatch { requests, commands, bytes, is_atomic, level, summaries, sources, .. } = std::mem::take(run);
    let count = requests.len();

    // A stock client's batch began before the node stopped taking requests, and is completed.
    if context.is_stopping() && !entry.is_stock_client() {
        return context.refuse(Counter::Shutdown, STOPPING, count, out);
    }
    let room = if context.budget.is_overdrawn() { None } else { context.admission.admit(ops, bytes) };
    let Some(_permit) = room else {
        context.refuse(Counter::Busy, BUSY, count, out);
        tracking::after_local(entry, None);
        return statistics::count_failures(context, &commands, out);
    };

    let (wire, level, is_untouched) = {
        let session = entry.session.borrow();
        (session.wire(), level.unwrap_or(session.level()), session.is_untouched)
    };
    let tracked_writes = tracking::begin(context, entry, &requests, &commands);
    let mut batch =
        Batch { requests, together: is_atomic, wire, level, now: started, deadline: started + REQUEST_TIMEOUT };
    if is_untouched
        && let view = context.handles.view.load()
        && view.supports(Feature::ExtendedCommands)
    {
        untouched::wrap_reads(&mut batch.requests, &view.keyspaces);
    }

    let flush_at = batch.requests.iter().rposition(flushes_indexes).map(|at| out.replies() + at);
    let client = order::options(entry, names_level);
    let shard = if sources.is_empty() { None } else { context.router.shard_or_restore(&mut batch, client, &sources) };
    let answered = if let Some(shard) = shard {
        entry.local_reads.suspend();
        Box::pin(context.router.execute_scripts(shard, batch, client, &sources)).await
    } else if !is_atomic && batch.requests.iter().any(|request| multi_get::needs_parts(context, entry, request)) {
        Box::pin(multi_get::answer(context, entry, batch, client)).await
    } else {
        local_reads::answer(context, entry, batch, client).await
    };
    match answered {
        Ok(replies) => out.append_all(replies),
        Err(_) => context.refuse(Counter::Shutdown, STOPPING, count, out),
    }

    if flush_at.is_some_and(|at| out.kind(at) == Some(ReplyKind::Value)) {
        Box::pin(context.handles.drop_indexes()).await;
    }
    if !tracked_writes.is_empty() {
        tracking::finish(context, entry, tracked_writes, out);
    }

    statistics::count_failures(context, &commands, out);
    let took = started.elapsed();
    context.record(&commands, took);
    observe::record_slow(context, entry, &summaries, took);
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::base::op::{Op, OpKind};
    use crate::commands::request::Gather;

    #[test]
    fn admission_counts_operations_in_flight() {
        let op = || Op::new(Bytes::from_static(b"k"), OpKind::Exists);
        let run = |ops: usize| PendingBatch {
            requests: vec![Request::One(op()), Request::Many(Gather::Sum, (0..ops).map(|_| op()).collect())],
            ..PendingBatch::default()
        };
        assert_eq!((run(99).ops(), run(1_000_000).ops()), (100, BATCH_INFLIGHT_OPS_MAX));
    }
}
