//! Executes decoded RESP commands in order. Connection-level commands run here; consecutive data requests go to the
//! router as a batch.

use std::rc::Rc;

use bytes::Bytes;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::blocking::{self, Socket};
use super::database;
use super::scripts;
use super::{monitor, order, statistics, tracking};
use crate::actors::router::Batch;
use crate::base::counters::Counter;
use crate::base::level::Level;
use crate::base::limits::{BATCH_INFLIGHT_OPS_MAX, OUTPUT_BYTES_CUT, REQUEST_TIMEOUT};
use crate::base::reply::{BUSY, ReplyKind, ReplyRef, ReplySink, STOPPING};
use crate::protocol::commands::database::selected;
use crate::protocol::commands::restore;
use crate::protocol::commands::scripting::{may_write, take_deferred};
use crate::protocol::commands::tracking::arguments;
use crate::protocol::commands::{Command, Context, ParseError, Parsed, parse};
use crate::protocol::request::Request;
use crate::protocol::resp::Args;
use crate::protocol::resp::control::{ClientFilter, KillFilter, Replies};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::session::{Facts, Outcome, SessionCommand};
use crate::protocol::resp::slowlog::CapturedArgs;
use crate::protocol::resp::value::Value;

use super::topology;
use super::transaction::{self, Incoming};
use super::{ConnectionContext, ConnectionState, direct, drain, local_reads, login, multi_get, observe, pause, pubsub};

/// Requests waiting to go to the router together, and the commands they came from.
#[derive(Default)]
pub(super) struct PendingBatch {
    pub(super) requests: Vec<Request>,
    pub(super) commands: SmallVec<[&'static Command; 4]>,
    /// Total size of the arguments.
    pub(super) bytes: usize,
    /// Whether the requests form a transaction.
    pub(super) together: bool,
    /// The consistency level at arrival, or `None` for the session's level. On a native connection, a later command can
    /// change the session while this one waits.
    pub(super) level: Option<Level>,
    /// Whether the client chose `level`.
    pub(super) names_level: bool,
    /// Command summaries for the slow log.
    pub(super) told: SmallVec<[CapturedArgs; 1]>,
    /// The cached current time. Cleared before waiting.
    pub(super) now: Option<Instant>,
}

/// Maximum slow log entries per batch. All its commands have the same latency, so a sample is enough.
const SLOWLOG_SAMPLES_MAX: usize = 8;

impl PendingBatch {
    /// Creates an empty batch with capacity for `requests` requests.
    fn new(requests: usize, level: Level, now: Instant) -> Self {
        Self {
            level: Some(level),
            // Reuse the time only for a single command. The process may be paused while it parses many.
            now: (requests == 1).then_some(now),
            requests: Vec::with_capacity(requests),
            commands: SmallVec::with_capacity(requests),
            ..Self::default()
        }
    }

    /// Returns a slow log summary if one should be kept. `GET`, `SET` and short repeats of a constant-time command are
    /// common and never slow on their own, so they are recorded only at the start of a batch.
    fn summarize(&self, args: &Args) -> Option<CapturedArgs> {
        let repeats = |last: &&Command| last.is_fast && last.name.as_bytes().eq_ignore_ascii_case(&args[0]);
        let plain =
            args[0].len() == 3 && args.len() <= 3 || args.len() <= 5 && self.commands.last().is_some_and(repeats);
        (self.told.is_empty() || !plain && self.told.len() < SLOWLOG_SAMPLES_MAX).then(|| CapturedArgs::of(args))
    }

    #[inline(always)]
    fn push(&mut self, request: Request, (command, bytes): (&'static Command, usize), summary: Option<CapturedArgs>) {
        self.requests.push(request);
        self.commands.push(command);
        self.bytes += bytes;
        if let Some(summary) = summary {
            self.told.push(summary);
        }
    }

    /// Returns the number of operations that will be in flight at once.
    fn ops(&self) -> usize {
        self.requests.iter().map(Request::ops).sum::<usize>().min(BATCH_INFLIGHT_OPS_MAX)
    }
}

/// Executes `commands` and appends their replies. Returns false if the connection must close.
pub(super) async fn batch(
    context: &Rc<ConnectionContext>,
    entry: &Rc<ConnectionState>,
    commands: &mut Vec<Args>,
    out: &mut ReplyBuf,
    mut socket: Option<Socket<'_>>,
) -> bool {
    let (begun, mut now) = context.handles.clock.both();
    let parse_context = Context { now, value_bytes_max: context.handles.settings.value_bytes_max };
    let mut run = PendingBatch::new(commands.len(), entry.session.borrow().level(), begun);
    run.names_level = entry.session.borrow().names_level;
    let slowlog_enabled = context.handles.live.slower_than().is_some();
    let is_monitored = context.handles.census.monitors.any();
    let mut replies = entry.session.borrow().replies();
    // Collects the replies suppressed by `CLIENT REPLY`.
    let mut suppressed = ReplyBuf::new(out.wire());
    let mut was_replying = replies == Replies::On;
    context.counters.borrow_mut().add(Counter::Commands, commands.len() as u64);
    for mut args in commands.drain(..) {
        let bytes: usize = args.iter().map(Bytes::len).sum();
        let summary = if slowlog_enabled { run.summarize(&args) } else { None };
        let parsed = parse_allowed(context, entry, &mut args, &parse_context, is_monitored);
        if let Ok((command, Parsed::Request(_))) = parsed
            && was_replying
            && replies == Replies::On
            && is_immediate(context, entry, command)
            && let Ok((_, Parsed::Request(request))) = parsed
        {
            run.push(request, (command, bytes), summary);
            entry.session.borrow_mut().note(command.name, now);
            continue;
        }
        let is_replying = replies == Replies::On || unmutes(entry, &parsed);
        if is_replying != std::mem::replace(&mut was_replying, is_replying) {
            flush(context, entry, &mut run, if is_replying { &mut suppressed } else { &mut *out }).await;
            suppressed.clear();
        }
        if let Some((command, op)) = blocking::of(entry, &parsed) {
            flush(context, entry, &mut run, if is_replying { &mut *out } else { &mut suppressed }).await;
            run.push(Request::One(op.clone()), (command, bytes), summary);
            let client = blocking::Client { context, entry, socket: socket.as_mut(), out };
            if !Box::pin(client.execute(command, op, &mut run)).await {
                return false;
            }
            (replies, now) = (entry.session.borrow().replies(), context.now());
            continue;
        }
        let out = if is_replying { &mut *out } else { &mut suppressed };
        if let Some(writes) = paused(context, entry, &parsed) {
            flush(context, entry, &mut run, out).await;
            if !outlasts_pause(context, entry, writes).await {
                return false;
            }
        }
        match queue_or_resolve(context, entry, (parsed, bytes), &mut run, out).await {
            None => {}
            Some(Ok((command, Parsed::Request(request)))) => {
                run.push(request, (command, bytes), summary);
                entry.session.borrow_mut().note(command.name, now);
            }
            Some(other) => {
                flush(context, entry, &mut run, out).await;
                let skips = other.as_ref().is_ok_and(|(_, action)| skips_next(action, replies));
                if !answer_locally(context, entry, other, (&args, summary), out).await {
                    return false;
                }
                // The command may have changed the session's consistency level.
                (run.level, replies) = (None, entry.session.borrow().replies());
                if skips && replies == Replies::SkipNext {
                    continue;
                }
            }
        }
        end_skip(entry, &mut replies);
    }
    flush(context, entry, &mut run, if was_replying { &mut *out } else { &mut suppressed }).await;
    out.set_wire(entry.session.borrow().wire());
    true
}

/// Queues a command if a transaction is open. Otherwise returns it, with its script looked up if it has one.
async fn queue_or_resolve(
    context: &Rc<ConnectionContext>,
    entry: &Rc<ConnectionState>,
    (parsed, bytes): (Incoming, usize),
    run: &mut PendingBatch,
    out: &mut ReplyBuf,
) -> Option<Incoming> {
    let is_open = entry.transaction.borrow().is_open();
    let mut incoming = if is_open { transaction::queue(context, entry, parsed, bytes, out)? } else { parsed };
    if let Ok((command, parsed)) = &mut incoming
        && let Some(deferred) = take_deferred(parsed)
    {
        return Some(scripts::resolve_next(context, entry, (command, deferred), run, out).await);
    }
    Some(incoming)
}

/// Returns true in the common case that a request is not blocked, paused or queued in a transaction.
#[inline]
fn is_immediate(context: &ConnectionContext, entry: &ConnectionState, command: &Command) -> bool {
    !command.may_block && !context.handles.census.pause_state.is_set() && !entry.transaction.borrow().is_open()
}

/// Answers a command that does not go to the router. Returns false if the connection must close.
async fn answer_locally(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    parsed: Incoming,
    (args, summary): (&Args, Option<CapturedArgs>),
    out: &mut ReplyBuf,
) -> bool {
    let (command, action) = match parsed {
        Ok((command, _)) if command.name == "client|unblock" => (command, blocking::unblock(context, args)),
        Ok(parsed) => parsed,
        Err(error) => {
            context.count(Counter::CommandErrors);
            transaction::refused(entry, &error);
            statistics::count_parse_error(context, &error);
            tracking::after_local(entry, "");
            out.push_value(&error.reply());
            return true;
        }
    };
    let (started, now) = context.handles.clock.both();
    entry.session.borrow_mut().note(command.name, now);
    let before = out.replies();
    let open = execute_local(context, entry, command, action, out).await && !enforce_output_limit(context, entry, out);
    if out.replies() > before {
        statistics::count_failures(context, &[command], out);
    }
    tracking::after_local(entry, command.name);
    observe::record_slow(context, entry, summary.as_slice(), started.elapsed());
    open
}

/// Waits until a pause ends. Returns false if the connection must close.
async fn outlasts_pause(context: &ConnectionContext, entry: &ConnectionState, writes: bool) -> bool {
    pause::wait_out(context, writes).await;
    !drain::must_close(context, entry)
}

/// Turns replies on again after the one that `CLIENT REPLY SKIP` suppressed.
fn end_skip(entry: &ConnectionState, replies: &mut Replies) {
    if *replies == Replies::SkipNext {
        *replies = Replies::On;
        entry.session.borrow_mut().skipped();
    }
}

/// Parses a command, and rejects it if the user lacks permission or if some member could not decode it.
#[inline]
fn parse_allowed(
    context: &ConnectionContext,
    entry: &ConnectionState,
    args: &mut Args,
    parse_context: &Context,
    is_monitored: bool,
) -> Incoming {
    let database = database::take(entry, args);
    let shown = is_monitored.then(|| Box::new(CapturedArgs::of(args)));
    let mut parsed = login::permitted(context, entry, parse(args, parse_context));
    if let (Some(args), Ok((command, _))) = (shown, &parsed) {
        monitor::show(context, entry, command, database, &args);
    }
    database::apply(context, database, &mut parsed);
    if let Ok((command, _)) = parsed
        && (command.is_generic() || matches!(&parsed, Ok((_, Parsed::Request(Request::One(op)))) if restore::is_op(op)))
        && let Err(text) = direct::require_generic_commands(context)
    {
        return Err(ParseError { command: Some(command), text: text.into(), is_late: false });
    }
    parsed
}

/// Returns true if the command replies even when replies are off. A command queued in a transaction has no effect yet.
fn unmutes(entry: &ConnectionState, parsed: &Incoming) -> bool {
    match parsed {
        Ok((_, Parsed::Session(SessionCommand::Reset))) => true,
        Ok((_, Parsed::Session(action))) => action.unmutes() && !entry.transaction.borrow().is_open(),
        Ok((_, Parsed::PubSub(action))) => action.replies_with_push() && !entry.transaction.borrow().is_open(),
        _ => false,
    }
}

/// Returns true if a `CLIENT REPLY SKIP` executed by this command applies to the next reply. Within a transaction, it
/// applies to the reply after `EXEC`.
fn skips_next(action: &Parsed, before: Replies) -> bool {
    match action {
        Parsed::Session(action) => *action == SessionCommand::ClientReply(Replies::SkipNext),
        Parsed::Transaction(_) => before == Replies::On,
        Parsed::Request(_) | Parsed::PubSub(_) => false,
    }
}

/// Executes a session, transaction or pub/sub command. Returns false if the connection must close.
async fn execute_local(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    command: &'static Command,
    action: Parsed,
    out: &mut ReplyBuf,
) -> bool {
    match action {
        _ if drain::must_close(context, entry) => false,
        Parsed::Session(action) => session(context, entry, command, action, out).await,
        Parsed::Transaction(action) => transaction::execute(context, entry, command, action, out).await,
        Parsed::PubSub(action) => {
            pubsub::execute(context, entry, command, action, out).await;
            true
        }
        Parsed::Request(_) => unreachable!("the router handles these requests"),
    }
}

/// If a pause delays this command, returns whether the command writes.
fn paused(context: &ConnectionContext, entry: &ConnectionState, parsed: &Incoming) -> Option<bool> {
    let (command, _) = parsed.as_ref().ok().filter(|_| context.handles.census.pause_state.is_set())?;
    writes(entry, command).filter(|writes| pause::blocks(context, *writes))
}

/// Returns whether `CLIENT PAUSE` treats the command as a write, or `None` for `CLIENT UNPAUSE`, which is never paused.
fn writes(entry: &ConnectionState, command: &Command) -> Option<bool> {
    let writes = may_write(command) || command.name == "exec" && entry.transaction.borrow().writes();
    (command.name != "client|unpause").then_some(writes)
}

/// Sends the pending requests to the router and appends their replies.
pub(super) async fn flush(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    run: &mut PendingBatch,
    out: &mut ReplyBuf,
) {
    let now = run.now.take();
    if run.requests.is_empty() {
        return;
    }
    let ops = run.ops();
    let names_level = if run.level.is_some() { run.names_level } else { entry.session.borrow().names_level };
    let PendingBatch { requests, commands, bytes, together: atomic, level, told: summary, .. } = std::mem::take(run);
    let count = requests.len();
    // A stock client's batch began before the node stopped taking requests, and is completed.
    if context.is_stopping() && !entry.is_stock_client() {
        return refuse(context, Counter::Shutdown, STOPPING, count, out);
    }
    let room = if context.budget.is_overdrawn() { None } else { context.admission.admit(ops, bytes) };
    let Some(_permit) = room else {
        refuse(context, Counter::Busy, BUSY, count, out);
        tracking::after_local(entry, "");
        return statistics::count_failures(context, &commands, out);
    };
    let (wire, level) = {
        let session = entry.session.borrow();
        (session.wire(), level.unwrap_or(session.level()))
    };
    let started = now.unwrap_or_else(|| context.handles.clock.monotonic());
    let tracked_writes = tracking::begin(context, entry, &requests, &commands);
    let batch = Batch { requests, together: atomic, wire, level, now: started, deadline: started + REQUEST_TIMEOUT };
    let client = order::options(entry, names_level);
    let answered = if !atomic && batch.requests.iter().any(|request| multi_get::needs_parts(context, entry, request)) {
        Box::pin(multi_get::answer(context, entry, batch, client)).await
    } else {
        local_reads::answer(context, entry, batch, client).await
    };
    match answered {
        Ok(replies) => out.append_all(replies),
        Err(_) => refuse(context, Counter::Shutdown, STOPPING, count, out),
    }
    if !tracked_writes.is_empty() {
        tracking::finish(context, entry, tracked_writes, out);
    }
    statistics::count_failures(context, &commands, out);
    let took = started.elapsed();
    record(context, &commands, took);
    observe::record_slow(context, entry, &summary, took);
}

/// Discards the output and returns true if it exceeds the memory limit. The caller must then close the connection.
fn enforce_output_limit(context: &ConnectionContext, entry: &ConnectionState, out: &mut ReplyBuf) -> bool {
    let bytes = out.copied_bytes();
    let cut = bytes > OUTPUT_BYTES_CUT;
    if cut {
        context.count(Counter::ConnectionsOutput);
        tracing::warn!(
            client = entry.session.borrow().id(),
            bytes,
            "client disconnected: output buffer limit exceeded"
        );
        out.clear();
    }
    cut
}

pub(super) fn refuse(
    context: &ConnectionContext,
    counter: Counter,
    text: &'static str,
    count: usize,
    out: &mut ReplyBuf,
) {
    context.counters.borrow_mut().add(counter, count as u64);
    for _ in 0..count {
        out.reply(ReplyRef::Error(text.into()));
    }
}

/// Records the batch latency for each command, since that is the latency the client observed.
pub(super) fn record(context: &ConnectionContext, commands: &[&'static Command], latency: std::time::Duration) {
    let mut latencies = context.latencies.borrow_mut();
    for same in commands.chunk_by(|a, b| std::ptr::eq(*a, *b)) {
        latencies.entry(same[0].name).or_default().record(latency, same.len() as u64);
    }
}

/// Executes a session command. Returns false if the connection must close.
pub(super) async fn session(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    command: &'static Command,
    action: SessionCommand,
    out: &mut ReplyBuf,
) -> bool {
    let started = context.handles.clock.monotonic();
    if action == SessionCommand::Reset {
        entry.transaction.borrow_mut().reset();
        entry.session.borrow_mut().note_queued(None);
        pubsub::reset(context, entry, out).await;
        tracking::stop(context, entry);
        entry.local_reads.set(context.handles.live.read_from);
        entry.order.set(context.handles.live.pipeline_order);
        monitor::stop(context, entry);
    }
    if let Err(refusal) = login::check_credentials(context, entry, &action).await {
        context.count(Counter::CommandErrors);
        out.push_value(&refusal);
        return true;
    }
    let outcome = session_outcome(context, entry, command, action).await;
    out.set_wire(entry.session.borrow().wire());
    let mut open = true;
    let before = out.replies();
    match outcome {
        Outcome::Reply(value) => out.push_value(&value),
        Outcome::Close(value) => {
            out.push_value(&value);
            open = false;
        }
        Outcome::Info(sections) => out.push_value(&statistics::info(context, sections).await),
        Outcome::Clients(filter) => {
            let lines = clients(context, &filter).await;
            out.push_value(&Value::Verbatim(lines));
        }
        Outcome::Nothing => {}
        Outcome::Pause(pause) => {
            let pausing = &context.handles.census.pause_state;
            match pause {
                Some(pause) => _ = pausing.begin(pause, context.now()),
                None => pausing.end(),
            }
            out.push_value(&Value::OK);
        }
        Outcome::Users { names } => out.push_value(&login::users(context, names)),
        Outcome::Kill(filter) => open = kill(context, entry, &filter, out).await,
        Outcome::Change(changes) => out.push_value(&observe::change(context, &changes).await),
        Outcome::ResetStatistics => out.push_value(&observe::reset_statistics(context).await),
        Outcome::SlowLog(ask) => out.push_value(&observe::slow_log(context, ask).await),
        Outcome::Histograms(names) => out.push_value(&observe::histograms(context, &names).await),
        Outcome::Cluster(ask) => {
            let client = topology::Client::of(&entry.session.borrow());
            out.push_value(&topology::answer(&context.handles, ask, client).await);
        }
    }
    if out.kind(before) == Some(ReplyKind::Error) {
        context.count(Counter::CommandErrors);
    }
    record(context, &[command], started.elapsed());
    open
}

async fn session_outcome(
    context: &ConnectionContext,
    entry: &ConnectionState,
    command: &Command,
    action: SessionCommand,
) -> Outcome {
    if let Some(database) = selected(command, &action) {
        entry.session.borrow_mut().select(database);
        return Outcome::Reply(Value::OK);
    }
    if action.credentials().is_some()
        && let Some(mailbox) = entry.mailbox.get()
    {
        // The new user may have other rights.
        monitor::stop(context, entry);
        mailbox.post(|mail| mail.own.add_all());
    }
    let reply = match command.name {
        "client|tracking" => Box::pin(tracking::switch(context, entry, &arguments(&action))).await,
        "client|caching" | "client|getredir" | "client|trackinginfo" => {
            tracking::query(entry, command, &arguments(&action))
        }
        "trellis|readfrom" => local_reads::read_from(entry, &arguments(&action)),
        "trellis|order" => order::show_or_set(entry, &arguments(&action)),
        "monitor" => monitor::start(context, entry),
        "lastsave" => Ok(statistics::last_save(context).await),
        _ => {
            let shown = context.handles.live.shown();
            let facts = Facts { now_us: context.handles.clock.unix_us(), config: &shown };
            return entry.session.borrow_mut().execute(action, &facts);
        }
    };
    Outcome::Reply(reply.unwrap_or_else(|error| Value::error(error.0)))
}

/// Executes `CLIENT KILL`. Returns false if the calling connection is among those killed.
async fn kill(context: &ConnectionContext, entry: &ConnectionState, filter: &KillFilter, out: &mut ReplyBuf) -> bool {
    let (me, kills_self) = {
        let session = entry.session.borrow();
        (session.id(), !filter.skip_me && session.fits(filter))
    };
    let killed = context.handles.kill_clients(filter, me).await + u64::from(kills_self);
    if kills_self {
        context.count(Counter::ConnectionsKilled);
    }
    out.push_value(&match (filter.by_address, killed) {
        (true, 0) => Value::error("ERR No such client"),
        (true, _) => Value::OK,
        (false, killed) => Value::Int(i64::try_from(killed).unwrap_or(i64::MAX)),
    });
    !kills_self
}

/// The lines of `CLIENT LIST`, over all arbiters.
async fn clients(context: &ConnectionContext, filter: &ClientFilter) -> Bytes {
    let kind = if let ClientFilter::Kind(kind) = filter { Some(*kind) } else { None };
    let mut lines = context.handles.clients(kind).await;
    lines.sort_by_key(|(id, _)| *id);
    let chosen: Vec<&(u64, String)> = match filter {
        ClientFilter::All | ClientFilter::Kind(_) => lines.iter().collect(),
        ClientFilter::Ids(ids) => named(&lines, ids),
    };
    chosen.iter().flat_map(|(_, line)| [line.trim_end(), "\n"]).collect::<String>().into()
}

/// Selects lines in the order of `ids`, without duplicates. `lines` must be sorted by ID.
fn named<'a>(lines: &'a [(u64, String)], ids: &[u64]) -> Vec<&'a (u64, String)> {
    let mut left: Vec<Option<&(u64, String)>> = lines.iter().map(Some).collect();
    let place = |id: &u64| lines.binary_search_by_key(id, |(known, _)| *known).ok();
    ids.iter().filter_map(|id| left[place(id)?].take()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::op::{Op, OpKind};
    use crate::protocol::request::Gather;

    #[test]
    fn each_client_is_listed_once_in_the_order_asked_for() {
        let lines: Vec<(u64, String)> = (1..=20_000).map(|id| (id * 2, id.to_string())).collect();
        let action: Vec<u64> = [8, 3, 2, 8].into_iter().chain((0..1_000_000).map(|n| n % 9)).collect();
        let found: Vec<u64> = named(&lines, &action).iter().map(|(id, _)| *id).collect();
        assert_eq!(found, [8, 2, 4, 6]);
    }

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
