//! The memcached connection loop. Sends the commands from each read to the router as one ordered batch and encodes the
//! replies. Commands are defined in `protocol::memcached`; socket I/O is shared with RESP connections.

use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use smallvec::SmallVec;

use super::flow::{drain, freeze, pause};
use super::io::{IoState, StreamDecoder, finish, wait_for_io};
use super::{ConnectionContext, ConnectionState, WaitState, multi_get};
use crate::actors::router::Batch;
use crate::actors::runtime::process;
use crate::actors::runtime::task::spawn;
use crate::base::counters::Counter;
use crate::base::database::is_reserved;
use crate::base::limits::{BATCH_INFLIGHT_OPS_MAX, OUTPUT_BYTES_CUT};
use crate::base::op::Op;
use crate::base::reply::{BUSY, ReplyKind, STOPPING, Wire};
use crate::commands::request::Request;
use crate::net::Stream;
use crate::protocol::key_query;
use crate::protocol::memcached::binary::{Decoder as BinaryDecoder, REQUEST_MAGIC};
use crate::protocol::memcached::decode::Decoder;
use crate::protocol::memcached::encode::{ReplyFormat, put_error, put_line};
use crate::protocol::memcached::stats::{Lines, Stats, StatsFacts, render_lines};
use crate::protocol::memcached::{Action, Command};
use crate::protocol::resp::encode::ReplyBuf;

mod auth;
mod binary;

impl StreamDecoder for Decoder {
    fn is_idle(&self, buf: &BytesMut) -> bool {
        Self::is_idle(self, buf)
    }

    fn put_error(out: &mut ReplyBuf, text: &str) {
        put_error(text.as_bytes(), out);
        out.close(ReplyKind::Error);
    }
}

/// A pending reply.
enum PendingReply {
    /// The reply format and the number of router results that it covers.
    Answers(ReplyFormat, usize),
    /// A literal line. An empty line produces no output.
    Line(std::borrow::Cow<'static, str>),
}

/// Commands waiting to go to the router together.
#[derive(Default)]
struct PendingBatch {
    requests: Vec<Request>,
    pending: Vec<PendingReply>,
    names: Vec<&'static str>,
    /// Bytes of keys and values.
    bytes: usize,
    expects_reply: bool,
}

impl PendingBatch {
    fn keys(&mut self, ops: SmallVec<[Op; 1]>, format: ReplyFormat) {
        self.bytes += ops.iter().map(|op| op.key.len() + op.value.len()).sum::<usize>();
        self.pending.push(PendingReply::Answers(format, ops.len()));
        self.requests.extend(ops.into_iter().map(Request::One));
    }
}

/// Serves the connection until the client disconnects, sends `quit` or violates the protocol.
pub(super) async fn serve(
    context: &Rc<ConnectionContext>,
    entry: &Rc<ConnectionState>,
    mut stream: Stream,
) -> std::io::Result<()> {
    let Some(settings) = &context.handles.settings.memcached else { return Ok(()) };
    let decoder = Decoder::new(settings.item_bytes_max);
    let mut state = IoState::new(context, entry, decoder, BytesMut::new(), ReplyBuf::new(Wire::Item)).await;
    while state.buf.is_empty() {
        if !wait_for_io(context, entry, &mut stream, &mut state).await? {
            return finish(context, entry, stream, state).await;
        }
    }
    // The first byte selects the protocol for the whole connection.
    if state.buf[0] == REQUEST_MAGIC {
        let state = state.with_decoder(BinaryDecoder::new(settings.item_bytes_max));
        return Box::pin(binary::serve(context, entry, stream, state)).await;
    }
    while execute_buffered(context, entry, &mut state).await
        && wait_for_io(context, entry, &mut stream, &mut state).await?
    {}
    finish(context, entry, stream, state).await
}

/// Executes the complete commands in the buffer. Returns false if the connection must close.
async fn execute_buffered(
    context: &Rc<ConnectionContext>,
    entry: &Rc<ConnectionState>,
    state: &mut IoState<Decoder>,
) -> bool {
    if state.has_deferred && !state.has_room() {
        return true;
    }

    if entry.session.borrow().login().needs_auth() {
        // Close if the login was revoked in mid-command: the remaining bytes could be mistaken for credentials.
        if !state.decoder.is_between_commands() || !auth::authenticate_memcached(context, entry, state).await {
            return false;
        }
        if entry.session.borrow().login().needs_auth() {
            return true;
        }
    }

    let mut commands = Vec::new();
    loop {
        let now = context.handles.clock.wall_ms();
        state.has_deferred = state.decoder.decode(&mut state.buf, now, state.batch_size.get(), &mut commands);
        if !commands.is_empty() {
            entry.wait_state.set(WaitState::Processing);
            auth::authorize_memcached(context, entry, &mut commands);
            let ops = commands.iter().map(Command::ops).sum();
            let before = state.out.remaining();
            if !execute(context, entry, &mut commands, &mut state.out).await {
                return false;
            }
            state.batch_size.adapt(ops, state.out.remaining() - before);
        }

        if !state.has_deferred || !state.has_room() {
            return true;
        }
    }
}

/// Executes `commands` and appends their replies. Returns false if the connection must close.
async fn execute(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    commands: &mut Vec<Command>,
    out: &mut ReplyBuf,
) -> bool {
    if context.handles.services().pause_state.is_set() {
        pause::wait_out(context, commands.iter().any(Command::writes)).await;
    }
    if drain::must_close(context, entry) {
        return false;
    }

    let now = context.now();
    let mut run = PendingBatch::default();
    context.counters.borrow_mut().add(Counter::Commands, commands.len() as u64);

    for command in commands.drain(..) {
        if command.is_too_large() {
            context.count(Counter::ItemsTooLarge);
        }
        entry.session.borrow_mut().note(command.name, now);
        run.names.push(command.name);
        run.expects_reply |= command.expects_reply();

        match command.asked {
            Action::Keys(ops, _) if ops.iter().any(|op| is_reserved(&op.key)) => {
                context.count(Counter::CommandErrors);
                run.pending.push(PendingReply::Line("CLIENT_ERROR the key starts with a reserved prefix".into()));
            }
            Action::Keys(ops, format) => run.keys(ops, format),
            Action::Say(line, is_refusal) => {
                if is_refusal {
                    context.count(Counter::CommandErrors);
                }
                run.pending.push(PendingReply::Line(line));
            }
            Action::Flush { after_s, quiet } => {
                Box::pin(freeze::check(context, entry, run.expects_reply)).await;
                let at_once = schedule_flush(context, entry, after_s);
                if at_once {
                    run.requests.push(Request::Cluster(key_query::Action::Flush.on(0)));
                }
                run.pending.push(PendingReply::Answers(ReplyFormat::Line { line: "OK", quiet }, usize::from(at_once)));
            }
            Action::Stats(stats) => {
                flush(context, entry, &mut run, out).await;
                put_text(&render_lines(&statistics(context, stats).await), out);
            }
            Action::Quit => {
                flush(context, entry, &mut run, out).await;
                return false;
            }
            Action::HangUp => {
                context.count(Counter::MemcachedErrors);
                flush(context, entry, &mut run, out).await;
                return false;
            }
        }
    }

    flush(context, entry, &mut run, out).await;
    !enforce_output_limit(context, out)
}

/// Executes the pending requests and appends their replies.
async fn flush(context: &Rc<ConnectionContext>, entry: &ConnectionState, run: &mut PendingBatch, out: &mut ReplyBuf) {
    let PendingBatch { requests, pending, names, bytes, expects_reply } = std::mem::take(run);
    let started = context.handles.clock.monotonic();
    let answers = answer(context, entry, requests, bytes, expects_reply).await;
    let mut at = 0;
    for pending in pending {
        match pending {
            PendingReply::Answers(format, count) => {
                format.put(&answers, at..at + count, out);
                at += count;
            }
            PendingReply::Line(line) => put_text(&line, out),
        }
    }
    record_latency(context, &names, started.elapsed());
}

/// Records the latency of a batch for each of its commands.
fn record_latency(context: &ConnectionContext, names: &[&'static str], latency: Duration) {
    let mut latencies = context.latencies.borrow_mut();
    for same in names.chunk_by(|a, b| a == b) {
        latencies.entry(same[0]).or_default().record(latency, same.len() as u64);
    }
}

/// Returns one result or error per request.
async fn answer(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    requests: Vec<Request>,
    bytes: usize,
    expects_reply: bool,
) -> ReplyBuf {
    let count = requests.len();
    if count == 0 {
        return ReplyBuf::new(Wire::Item);
    }

    let mut now = context.handles.clock.monotonic();
    if entry.freeze.is_due(&context.handles.clock, now) || entry.freeze.is_abandoned() {
        Box::pin(freeze::check(context, entry, expects_reply)).await;
        now = context.handles.clock.monotonic();
    }

    let room = if context.budget.is_overdrawn() {
        None
    } else {
        context.admission.admit(count.min(BATCH_INFLIGHT_OPS_MAX), bytes)
    };
    let Some(_permit) = room else { return context.refusals(Counter::Busy, BUSY, count, Wire::Item) };

    let level = entry.session.borrow().level();
    let batch = Batch::new(requests, Wire::Item, level, now);
    let client = super::flow::order::options(entry, false);
    let mut answers = if count > entry.part_size.borrow().get() {
        Box::pin(multi_get::in_parts(context, entry, batch, client, 0)).await
    } else {
        let answers = super::local_reads::answer(context, entry, batch, client).await;
        answers.unwrap_or_else(|_| context.refusals(Counter::Shutdown, STOPPING, count, Wire::Item))
    };
    answers.has_short_cas = context.handles.live.services.has_short_cas;
    answers
}

fn put_text(text: &str, out: &mut ReplyBuf) {
    match text.strip_suffix("\r\n") {
        Some(line) => put_line(line, out),
        None if text.is_empty() => return,
        None => put_line(text, out),
    }
    out.close(ReplyKind::Value);
}

/// Discards the output and returns true if it exceeds the memory limit. The caller must then close the connection.
fn enforce_output_limit(context: &ConnectionContext, out: &mut ReplyBuf) -> bool {
    let bytes = out.copied_bytes();
    let cut = bytes > OUTPUT_BYTES_CUT;
    if cut {
        context.count(Counter::ConnectionsOutput);
        tracing::warn!(bytes, "memcached client disconnected: output buffer limit exceeded");
        out.clear();
    }
    cut
}

/// Schedules a `flush_all`, replacing any delayed one on this node, as memcached does. Returns true if the caller must
/// flush immediately.
fn schedule_flush(context: &Rc<ConnectionContext>, entry: &ConnectionState, after_s: u64) -> bool {
    let number = context.handles.services().next_flush();
    if let Some(before) = context.flush.borrow_mut().take() {
        before.abort();
    }
    if after_s == 0 {
        return true;
    }

    let level = entry.session.borrow().level();
    let task_context = context.clone();
    let task = spawn(async move {
        tokio::time::sleep(Duration::from_secs(after_s)).await;
        if !task_context.handles.services().is_last_flush(number) || task_context.is_stopping() {
            return;
        }
        let now = task_context.handles.clock.monotonic();
        let requests = vec![Request::Cluster(key_query::Action::Flush.on(0))];
        let batch = Batch::new(requests, Wire::Item, level, now);
        let done = task_context.router.answer(batch).await;
        if !done.is_ok_and(|replies| replies.kind(0) == Some(ReplyKind::Value)) {
            tracing::warn!("delayed flush_all did not complete on all nodes");
        }
    });

    context.flush.replace(Some(task.abort_handle()));
    false
}

/// Returns the names and values of a group of statistics.
async fn statistics(context: &ConnectionContext, stats: Stats) -> Lines {
    stats.lines(&facts(context).await, context.handles.identity.client_authenticator().is_some())
}

/// Collects the values reported by `stats`.
async fn facts(context: &ConnectionContext) -> StatsFacts {
    let handles = &context.handles;
    let report = handles.report().await;
    let settings = &handles.settings;
    let count = |counter| report.counters.count(counter);
    let calls = |names: &[&str]| -> u64 {
        names.iter().filter_map(|name| report.connections.latencies.get(*name)).map(|latency| latency.count()).sum()
    };
    let memcached = settings.memcached.as_ref();
    let usage = process::usage();

    StatsFacts {
        pid: std::process::id(),
        uptime_s: report.uptime_ms / 1_000,
        now_s: handles.clock.wall_ms() / 1_000,
        trellis_version: env!("CARGO_PKG_VERSION"),
        cpu_user_s: usage.cpu_user_s,
        cpu_system_s: usage.cpu_system_s,
        connections_max: settings.connections_max as u64,
        connections: report.connections.clients as u64,
        connections_total: count(Counter::ConnectionsAccepted),
        connections_rejected: count(Counter::ConnectionsRefused),
        hits: count(Counter::Hits),
        misses: count(Counter::Misses),
        stores: calls(&[
            "memcached_set",
            "memcached_add",
            "memcached_replace",
            "memcached_append",
            "memcached_prepend",
            "memcached_cas",
            "memcached_ms",
        ]),
        flushes: calls(&["memcached_flush_all"]),
        touches: calls(&["memcached_touch", "memcached_gat", "memcached_gats"]),
        metas: calls(&["memcached_mg", "memcached_ms", "memcached_md", "memcached_ma", "memcached_mn", "memcached_me"]),
        too_large: count(Counter::ItemsTooLarge),
        out_of_memory: count(Counter::OutOfMemory),
        bytes_read: report.connections.bytes_in,
        bytes_written: report.connections.bytes_out,
        memory_bytes_max: handles.live.memory_bytes_max(),
        memory_bytes: report.store.memory_bytes as u64,
        keys: report.store.keys as u64,
        threads: handles.routers.len(),
        evictions: count(Counter::Evicted),
        expired: count(Counter::Expired),
        item_bytes_max: memcached.map_or(0, |memcached| memcached.item_bytes_max),
        port: memcached.map_or(0, |memcached| memcached.address.port()),
        host: memcached.map_or_else(String::new, |memcached| memcached.address.ip().to_string()),
        evicts: handles.live.evicts(),
        unix: settings.unix.as_ref().map(|path| path.display().to_string()),
        idle_timeout_s: handles.live.client_timeout_ms().map_or(0, |ms| ms / 1_000),
    }
}
