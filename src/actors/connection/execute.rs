//! Executes decoded RESP commands in order. Connection-level commands run here; consecutive data requests go to the
//! router as a batch.

use std::rc::Rc;

use bytes::Bytes;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::actors::router::Batch;
use crate::base::counters::Counter;
use crate::base::level::Level;
use crate::base::limits::{OPS_UNDER_WAY_MAX, OUTPUT_BYTES_CUT, REQUEST_TIMEOUT};
use crate::base::reply::{BUSY, ReplyKind, ReplyRef, ReplySink, STOPPING};
use crate::protocol::commands::{Command, Context, ParseError, Parsed, parse};
use crate::protocol::request::Request;
use crate::protocol::resp::control::{ClientFilter, KillFilter, Replies};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::session::{Facts, Outcome, SessionCommand};
use crate::protocol::resp::slowlog::Told;
use crate::protocol::resp::value::Value;
use crate::protocol::resp::{Args, info};

use super::topology;
use super::transaction::{self, Incoming};
use super::{Door, Entry, direct, drain, login, multi_get, observe, pause, pubsub};

/// Requests waiting to go to the router together, and the commands they came from.
#[derive(Default)]
pub(super) struct Run {
    pub(super) requests: Vec<Request>,
    pub(super) commands: SmallVec<[&'static Command; 4]>,
    /// Total size of the arguments.
    pub(super) bytes: usize,
    /// Whether the requests form a single-partition transaction.
    pub(super) together: bool,
    /// The consistency level at arrival, or `None` for the session's level. On a native connection, a later command can
    /// change the session while this one waits.
    pub(super) level: Option<Level>,
    /// Command summaries for the slow log.
    pub(super) told: SmallVec<[Told; 1]>,
    /// The cached current time. Cleared before waiting.
    pub(super) now: Option<Instant>,
}

/// Maximum slow log entries per batch. All its commands have the same latency, so a sample is enough.
const TOLD_MAX: usize = 8;

impl Run {
    /// Creates an empty batch with capacity for `requests` requests.
    fn with_room(requests: usize) -> Self {
        Self { requests: Vec::with_capacity(requests), commands: SmallVec::with_capacity(requests), ..Self::default() }
    }

    /// Returns a slow log summary if one should be kept. Simple commands such as `GET` and `SET` are common and never
    /// slow on their own, so they are recorded only at the start of a batch.
    fn tell(&self, args: &Args) -> Option<Told> {
        let plain = args[0].len() == 3 && args.len() <= 3;
        (self.told.is_empty() || !plain && self.told.len() < TOLD_MAX).then(|| Told::of(args))
    }

    fn push(&mut self, request: Request, (command, bytes): (&'static Command, usize), told: Option<Told>) {
        self.requests.push(request);
        self.commands.push(command);
        self.bytes += bytes;
        if let Some(told) = told {
            self.told.push(told);
        }
    }

    /// Returns the number of operations that will be in flight at once.
    fn ops(&self) -> usize {
        self.requests.iter().map(Request::ops).sum::<usize>().min(OPS_UNDER_WAY_MAX)
    }
}

/// Executes `commands` and appends their replies. Returns false if the connection must close.
pub(super) async fn batch(door: &Rc<Door>, entry: &Rc<Entry>, commands: &mut Vec<Args>, out: &mut ReplyBuf) -> bool {
    let (begun, now) = door.handles.clock.both();
    let context = Context { now, value_bytes_max: door.handles.settings.value_bytes_max };
    // Reuse the time only for a single command. While parsing many, the process may be suspended and its keys fail
    // over.
    let fresh = (commands.len() == 1).then_some(begun);
    let mut run = Run { level: Some(entry.session.borrow().level()), now: fresh, ..Run::with_room(commands.len()) };
    let tells = door.handles.live.slower_than().is_some();
    let mut replies = entry.session.borrow().replies();
    // Collects the replies suppressed by `CLIENT REPLY`.
    let mut unheard = ReplyBuf::new(out.wire());
    let mut hears = replies == Replies::On;
    door.counters.borrow_mut().add(Counter::Commands, commands.len() as u64);
    for mut args in commands.drain(..) {
        let bytes: usize = args.iter().map(Bytes::len).sum();
        let told = if tells { run.tell(&args) } else { None };
        let parsed = parse_allowed(door, entry, &mut args, &context);
        let heard = replies == Replies::On || unmutes(entry, &parsed);
        if heard != std::mem::replace(&mut hears, heard) {
            flush(door, entry, &mut run, if heard { &mut unheard } else { &mut *out }).await;
            unheard.clear();
        }
        let out = if heard { &mut *out } else { &mut unheard };
        if let Some(writes) = paused(door, entry, &parsed) {
            flush(door, entry, &mut run, out).await;
            pause::wait_out(door, writes).await;
            if drain::must_close(door, entry) {
                return false;
            }
        }
        let is_open = entry.transaction.borrow().is_open();
        let at_once = if is_open { transaction::queue(door, entry, parsed, bytes, out) } else { Some(parsed) };
        match at_once {
            None => {}
            Some(Ok((command, Parsed::Request(request)))) => {
                run.push(request, (command, bytes), told);
                entry.session.borrow_mut().note(command.name, now);
            }
            Some(Ok((command, asked))) => {
                flush(door, entry, &mut run, out).await;
                entry.session.borrow_mut().note(command.name, now);
                let skips = skips_next(&asked, replies);
                let started = door.handles.clock.monotonic();
                if !itself(door, entry, command, asked, out).await || is_cut(door, entry, out) {
                    return false;
                }
                observe::note_slow(door, entry, told.as_slice(), started.elapsed());
                // The command may have changed the session's consistency level.
                run.level = None;
                replies = entry.session.borrow().replies();
                if skips && replies == Replies::SkipNext {
                    continue;
                }
            }
            Some(Err(error)) => {
                flush(door, entry, &mut run, out).await;
                door.count(Counter::CommandErrors);
                transaction::refused(entry, &error);
                out.push_value(&error.reply());
            }
        }
        if replies == Replies::SkipNext {
            replies = Replies::On;
            entry.session.borrow_mut().skipped();
        }
    }
    flush(door, entry, &mut run, if hears { &mut *out } else { &mut unheard }).await;
    out.set_wire(entry.session.borrow().wire());
    true
}

/// Parses a command, and rejects it if the user lacks permission or if some member could not decode it.
#[inline]
fn parse_allowed(door: &Door, entry: &Entry, args: &mut Args, context: &Context) -> Incoming {
    let parsed = login::permitted(door, entry, parse(args, context));
    if let Ok((command, _)) = parsed
        && command.is_generic()
        && let Err(text) = direct::require_generic_commands(door)
    {
        return Err(ParseError { command: Some(command), text: text.into(), is_late: false });
    }
    parsed
}

/// Returns true if the command replies even when replies are off. A command queued in a transaction has no effect yet.
fn unmutes(entry: &Entry, parsed: &Incoming) -> bool {
    match parsed {
        Ok((_, Parsed::Session(SessionCommand::Reset))) => true,
        Ok((_, Parsed::Session(asked))) => asked.unmutes() && !entry.transaction.borrow().is_open(),
        Ok((_, Parsed::PubSub(asked))) => asked.is_heard() && !entry.transaction.borrow().is_open(),
        _ => false,
    }
}

/// Returns true if a `CLIENT REPLY SKIP` executed by this command applies to the next reply. Within a transaction, it
/// applies to the reply after `EXEC`.
fn skips_next(asked: &Parsed, before: Replies) -> bool {
    match asked {
        Parsed::Session(asked) => *asked == SessionCommand::ClientReply(Replies::SkipNext),
        Parsed::Transaction(_) => before == Replies::On,
        Parsed::Request(_) | Parsed::PubSub(_) => false,
    }
}

/// Executes a session, transaction or pub/sub command. Returns false if the connection must close.
async fn itself(door: &Rc<Door>, entry: &Entry, command: &'static Command, asked: Parsed, out: &mut ReplyBuf) -> bool {
    match asked {
        _ if drain::must_close(door, entry) => false,
        Parsed::Session(asked) => session(door, entry, command, asked, out).await,
        Parsed::Transaction(asked) => transaction::execute(door, entry, command, asked, out).await,
        Parsed::PubSub(asked) => {
            pubsub::execute(door, entry, command, asked, out).await;
            true
        }
        Parsed::Request(_) => unreachable!("the router handles these requests"),
    }
}

/// If a pause delays this command, returns whether the command writes.
fn paused(door: &Door, entry: &Entry, parsed: &Incoming) -> Option<bool> {
    let (command, _) = parsed.as_ref().ok().filter(|_| door.handles.census.pausing.is_set())?;
    writes(entry, command).filter(|writes| pause::holds(door, *writes))
}

/// Returns whether `CLIENT PAUSE` treats the command as a write, or `None` for `CLIENT UNPAUSE`, which is never paused.
fn writes(entry: &Entry, command: &Command) -> Option<bool> {
    let writes = command.writes() || command.name == "exec" && entry.transaction.borrow().writes();
    (command.name != "client|unpause").then_some(writes)
}

/// Sends the pending requests to the router and appends their replies.
pub(super) async fn flush(door: &Rc<Door>, entry: &Entry, run: &mut Run, out: &mut ReplyBuf) {
    let now = run.now.take();
    if run.requests.is_empty() {
        return;
    }
    let ops = run.ops();
    let Run { requests, commands, bytes, together, level, told, .. } = std::mem::take(run);
    let count = requests.len();
    // A stock client's batch began before the node stopped taking requests, and is completed.
    if door.is_stopping() && !entry.is_stock_client() {
        return refuse(door, Counter::Shutdown, STOPPING, count, out);
    }
    let room = if door.budget.is_overdrawn() { None } else { door.admission.admit(ops, bytes) };
    let Some(_permit) = room else {
        return refuse(door, Counter::Busy, BUSY, count, out);
    };
    let (wire, level) = {
        let session = entry.session.borrow();
        (session.wire(), level.unwrap_or(session.level()))
    };
    let started = now.unwrap_or_else(|| door.handles.clock.monotonic());
    let batch = Batch { requests, together, wire, level, now: started, deadline: started + REQUEST_TIMEOUT };
    let answered = if !together && batch.requests.iter().any(|request| multi_get::needs_parts(entry, request)) {
        Box::pin(multi_get::answer(door, entry, batch)).await
    } else {
        door.front.answer(batch).await
    };
    match answered {
        Ok(replies) => out.append_all(replies),
        Err(_) => refuse(door, Counter::Shutdown, STOPPING, count, out),
    }
    let took = started.elapsed();
    record(door, &commands, took);
    observe::note_slow(door, entry, &told, took);
}

/// Discards the output and returns true if it exceeds the memory limit. The caller must then close the connection.
fn is_cut(door: &Door, entry: &Entry, out: &mut ReplyBuf) -> bool {
    let bytes = out.copied_bytes();
    let cut = bytes > OUTPUT_BYTES_CUT;
    if cut {
        door.count(Counter::ConnectionsOutput);
        tracing::warn!(
            client = entry.session.borrow().id(),
            bytes,
            "client disconnected: output buffer limit exceeded"
        );
        out.clear();
    }
    cut
}

pub(super) fn refuse(door: &Door, counter: Counter, text: &'static str, count: usize, out: &mut ReplyBuf) {
    door.counters.borrow_mut().add(counter, count as u64);
    for _ in 0..count {
        out.reply(ReplyRef::Error(text.into()));
    }
}

/// Records the batch latency for each command, since that is the latency the client observed.
pub(super) fn record(door: &Door, commands: &[&'static Command], latency: std::time::Duration) {
    let mut latencies = door.latencies.borrow_mut();
    for same in commands.chunk_by(|a, b| std::ptr::eq(*a, *b)) {
        latencies.entry(same[0].name).or_default().record(latency, same.len() as u64);
    }
}

/// Executes a session command. Returns false if the connection must close.
pub(super) async fn session(
    door: &Rc<Door>,
    entry: &Entry,
    command: &'static Command,
    asked: SessionCommand,
    out: &mut ReplyBuf,
) -> bool {
    let started = door.handles.clock.monotonic();
    if asked == SessionCommand::Reset {
        entry.transaction.borrow_mut().reset();
        entry.session.borrow_mut().note_queued(None);
        pubsub::reset(door, entry, out).await;
    }
    if let Err(refusal) = login::look(door, entry, &asked).await {
        door.count(Counter::CommandErrors);
        out.push_value(&refusal);
        return true;
    }
    let outcome = {
        let shown = door.handles.live.shown();
        let facts = Facts { now_us: door.handles.clock.unix_us(), config: &shown };
        entry.session.borrow_mut().execute(asked, &facts)
    };
    out.set_wire(entry.session.borrow().wire());
    let mut open = true;
    let before = out.replies();
    match outcome {
        Outcome::Reply(value) => out.push_value(&value),
        Outcome::Close(value) => {
            out.push_value(&value);
            open = false;
        }
        Outcome::Info(sections) => {
            let report = door.handles.report().await;
            out.push_value(&Value::Verbatim(info::render(&report.info(&door.handles), sections).into()));
        }
        Outcome::Clients(filter) => {
            let lines = clients(door, &filter).await;
            out.push_value(&Value::Verbatim(lines));
        }
        Outcome::Nothing => {}
        Outcome::Pause(pause) => {
            let pausing = &door.handles.census.pausing;
            match pause {
                Some(pause) => _ = pausing.begin(pause, door.now()),
                None => pausing.end(),
            }
            out.push_value(&Value::OK);
        }
        Outcome::Users { names } => out.push_value(&login::users(door, names)),
        Outcome::Kill(filter) => open = kill(door, entry, &filter, out).await,
        Outcome::Change(changes) => out.push_value(&observe::change(door, &changes).await),
        Outcome::ResetStatistics => out.push_value(&observe::reset_statistics(door).await),
        Outcome::SlowLog(ask) => out.push_value(&observe::slow_log(door, ask).await),
        Outcome::Histograms(names) => out.push_value(&observe::histograms(door, &names).await),
        Outcome::Cluster(ask) => {
            let client = topology::Client::of(&entry.session.borrow());
            out.push_value(&topology::answer(&door.handles, ask, client).await);
        }
    }
    if out.kind(before) == Some(ReplyKind::Error) {
        door.count(Counter::CommandErrors);
    }
    record(door, &[command], started.elapsed());
    open
}

/// Executes `CLIENT KILL`. Returns false if the calling connection is among those killed.
async fn kill(door: &Door, entry: &Entry, filter: &KillFilter, out: &mut ReplyBuf) -> bool {
    let (me, suicide) = {
        let session = entry.session.borrow();
        (session.id(), !filter.skip_me && session.fits(filter))
    };
    let killed = door.handles.kill_clients(filter, me).await + u64::from(suicide);
    if suicide {
        door.count(Counter::ConnectionsKilled);
    }
    out.push_value(&match (filter.by_address, killed) {
        (true, 0) => Value::error("ERR No such client"),
        (true, _) => Value::OK,
        (false, killed) => Value::Int(i64::try_from(killed).unwrap_or(i64::MAX)),
    });
    !suicide
}

/// The lines of `CLIENT LIST`, over all arbiters.
async fn clients(door: &Door, filter: &ClientFilter) -> Bytes {
    let kind = if let ClientFilter::Kind(kind) = filter { Some(*kind) } else { None };
    let mut lines = door.handles.clients(kind).await;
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
    use crate::base::op::{Act, Op};
    use crate::protocol::request::Gather;

    #[test]
    fn each_client_is_listed_once_in_the_order_asked_for() {
        let lines: Vec<(u64, String)> = (1..=20_000).map(|id| (id * 2, id.to_string())).collect();
        let asked: Vec<u64> = [8, 3, 2, 8].into_iter().chain((0..1_000_000).map(|n| n % 9)).collect();
        let found: Vec<u64> = named(&lines, &asked).iter().map(|(id, _)| *id).collect();
        assert_eq!(found, [8, 2, 4, 6]);
    }

    #[test]
    fn admission_counts_operations_in_flight() {
        let op = || Op::new(Bytes::from_static(b"k"), Act::Exists);
        let run = |ops: usize| Run {
            requests: vec![Request::One(op()), Request::Many(Gather::Sum, (0..ops).map(|_| op()).collect())],
            ..Run::default()
        };
        assert_eq!((run(99).ops(), run(1_000_000).ops()), (100, OPS_UNDER_WAY_MAX));
    }
}
