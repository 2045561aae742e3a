//! Executes decoded RESP commands in order. Connection-level commands run here; consecutive data requests go to the
//! router as a batch.

use std::rc::Rc;

use bytes::Bytes;
use tokio::time::Instant;

use super::batch::{PendingBatch, flush};
use super::blocking::{self, Socket};
use super::session::session;
use super::{database, observe, scripts, statistics, sync, topology, transaction};
use crate::actors::connection::flow::{drain, freeze, pause};
use crate::actors::connection::push::{monitor, pubsub, tracking};
use crate::actors::connection::{ConnectionContext, ConnectionState, Incoming, login};
use crate::base::counters::Counter;
use crate::base::hlc::UnixMs;
use crate::base::limits::{HUGE_VALUE_BYTES, OUTPUT_BYTES_CUT};
use crate::base::memory::{ARGUMENT_COPIES, PLAIN_COPIES, check_copies};
use crate::commands::properties::{Flag, Special};
use crate::commands::request::Request;
use crate::commands::scripting::{may_write, take_deferred};
use crate::commands::session::SessionCommand;
use crate::commands::session::control::Replies;
use crate::commands::session::slowlog::CapturedArgs;
use crate::commands::{Command, Context, ParseError, Parsed, lookup, parse};
use crate::protocol::resp::Args;
use crate::protocol::resp::encode::ReplyBuf;

/// Executes `commands` after the `leading` requests, and appends the replies. Returns false if the connection must close.
pub(in crate::actors::connection) async fn batch(
    context: &Rc<ConnectionContext>,
    entry: &Rc<ConnectionState>,
    leading: Option<PendingBatch>,
    commands: &mut Vec<Args>,
    out: &mut ReplyBuf,
    mut socket: Option<Socket<'_>>,
) -> bool {
    let (begun, mut now) = start(context, entry, leading.as_ref(), socket.is_some()).await;
    let parse_context = Context { now, value_bytes_max: context.handles.settings.value_bytes_max };
    let mut run = leading.unwrap_or_else(|| PendingBatch::new(commands.len(), entry, begun));
    let slowlog_enabled = context.handles.live.slower_than().is_some();
    let is_monitored = context.handles.services().monitors.any();
    let mut replies = entry.session.borrow().replies();
    // Collects the replies suppressed by `CLIENT REPLY`.
    let mut suppressed = ReplyBuf::new(out.wire());
    let mut was_replying = replies == Replies::On;
    context.counters.borrow_mut().add(Counter::Commands, commands.len() as u64);

    for mut args in commands.drain(..) {
        let bytes: usize = args.iter().map(Bytes::len).sum();
        let summary = if slowlog_enabled { capture(&run, &args) } else { None };
        let parsed = parse_allowed(context, entry, &mut args, bytes, &parse_context, is_monitored);
        if !entry.subscriber.unconfirmed.is_empty() && needs_confirmed_subscriptions(&parsed) {
            run.now = None;
            entry.subscriber.unconfirmed.wait().await;
        }

        if let Ok((command, Parsed::Request(_))) = parsed
            && was_replying
            && replies == Replies::On
            && is_immediate(context, entry, command)
            && let Ok((_, Parsed::Request(request))) = parsed
        {
            run.push(request, command, bytes, summary);
            entry.session.borrow_mut().note(command.name, now);
            continue;
        }

        let is_replying = replies == Replies::On || unmutes(entry, &parsed);
        if is_replying != std::mem::replace(&mut was_replying, is_replying) {
            flush(context, entry, &mut run, if is_replying { &mut suppressed } else { &mut *out }).await;
            suppressed.clear();
        }
        if is_replying && entry.freeze.is_abandoned() && !is_setup(&parsed) {
            Box::pin(freeze::check(context, entry, true)).await;
        }

        if let Some((command, op)) = blocking::of(entry, &parsed) {
            flush(context, entry, &mut run, if is_replying { &mut *out } else { &mut suppressed }).await;
            run.push(Request::One(op.clone()), command, bytes, summary);
            let client = blocking::Client { context, entry, socket: socket.as_mut(), out };
            if !Box::pin(client.execute(command, op, &mut run)).await {
                return false;
            }
            replies = entry.session.borrow().replies();
            now = context.now();
            continue;
        }

        let out = if is_replying { &mut *out } else { &mut suppressed };
        if let Some(writes) = paused(context, entry, &parsed)
            && !Box::pin(outlasts_pause(context, entry, writes, &mut run, out)).await
        {
            return false;
        }

        match queue_or_resolve(context, entry, parsed, bytes, &mut run, out).await {
            None => {}
            Some(Ok((command, Parsed::Request(request)))) => {
                run.push(request, command, bytes, summary);
                entry.session.borrow_mut().note(command.name, now);
            }
            Some(other) => {
                flush(context, entry, &mut run, out).await;
                let skips = other.as_ref().is_ok_and(|(_, action)| skips_next(action, replies));
                if !answer_locally(context, entry, other, &args, summary, socket.as_mut(), out).await {
                    return false;
                }
                // The command may have changed the session's consistency level.
                run.level = None;
                replies = entry.session.borrow().replies();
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
    parsed: Incoming,
    bytes: usize,
    run: &mut PendingBatch,
    out: &mut ReplyBuf,
) -> Option<Incoming> {
    let is_open = entry.transaction.borrow().is_open();
    let mut incoming = if is_open { transaction::queue(context, entry, parsed, bytes, out)? } else { parsed };
    if let Ok((command, parsed)) = &mut incoming
        && let Some(deferred) = take_deferred(parsed)
    {
        return Some(scripts::resolve_next(context, entry, command, deferred, run, out).await);
    }
    Some(incoming)
}

/// Returns the time at which a batch starts, once no freeze stands in its way.
#[inline]
async fn start(
    context: &ConnectionContext,
    entry: &ConnectionState,
    leading: Option<&PendingBatch>,
    has_socket: bool,
) -> (Instant, UnixMs) {
    let clock = &context.handles.clock;
    let now = clock.both();
    if !has_socket || !entry.freeze.is_due(clock, now.0) {
        return now;
    }
    Box::pin(freeze::check(context, entry, leading.is_some_and(|run| !run.requests.is_empty()))).await;
    clock.both()
}

/// Copies the arguments if the slow log may need them.
#[inline]
fn capture(run: &PendingBatch, args: &Args) -> Option<CapturedArgs> {
    let is_next = |command: &Command| command.name.as_bytes().eq_ignore_ascii_case(&args[0]);
    run.needs_summary(&args[0], args.len(), is_next).then(|| CapturedArgs::of(args))
}

/// Returns true in the common case that a request is not blocked, paused or queued in a transaction.
#[inline]
fn is_immediate(context: &ConnectionContext, entry: &ConnectionState, command: &Command) -> bool {
    let is_held = context.handles.services().pause_state.is_set() || entry.freeze.is_abandoned();
    !command.may_block && !is_held && !entry.transaction.borrow().is_open()
}

/// Returns true if a command might lead to a message on another node, which must then know the earlier subscriptions.
fn needs_confirmed_subscriptions(parsed: &Incoming) -> bool {
    match parsed {
        Ok((_, Parsed::PubSub(action))) => !action.replies_with_push(),
        Ok((command, _)) => !command.name.eq_ignore_ascii_case("ping"),
        Err(_) => false,
    }
}

/// Returns true for a command that a client may send before it turns replies off.
fn is_setup(parsed: &Incoming) -> bool {
    parsed.as_ref().is_ok_and(|(command, _)| command.has(Flag::Setup))
}

/// Answers a command that does not go to the router. Returns false if the connection must close.
async fn answer_locally(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    parsed: Incoming,
    args: &Args,
    summary: Option<CapturedArgs>,
    socket: Option<&mut Socket<'_>>,
    out: &mut ReplyBuf,
) -> bool {
    if let Some(socket) = socket
        && sync::is_requested(entry, &parsed)
    {
        Box::pin(sync::send(context, entry, socket, out)).await;
        return false;
    }

    let (command, action) = match parsed {
        Ok((command, _)) if command.special == Special::Unblock => (command, blocking::unblock(context, args)),
        Ok(parsed) => parsed,
        Err(error) => {
            context.count(Counter::CommandErrors);
            transaction::refused(entry, &error);
            statistics::count_parse_error(context, &error);
            tracking::after_local(entry, None);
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
    tracking::after_local(entry, Some(command));
    observe::record_slow(context, entry, summary.as_slice(), started.elapsed());
    open
}

/// Executes the earlier requests, and waits until a pause ends. Returns false if the connection must close.
async fn outlasts_pause(
    context: &Rc<ConnectionContext>,
    entry: &Rc<ConnectionState>,
    writes: bool,
    run: &mut PendingBatch,
    out: &mut ReplyBuf,
) -> bool {
    flush(context, entry, run, out).await;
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
    bytes: usize,
    parse_context: &Context,
    is_monitored: bool,
) -> Incoming {
    let database = database::take(entry, args);
    if bytes >= HUGE_VALUE_BYTES {
        check_memory(context, &args[0], bytes)?;
    }

    let shown = is_monitored.then(|| Box::new(CapturedArgs::of(args)));
    let mut parsed = if entry.session.borrow().is_restricted() {
        login::parse_restricted(context, entry, args, parse_context)
    } else {
        parse(args, parse_context)
    };

    if let Ok((command, _)) | Err(ParseError { command: Some(command), is_late: true, .. }) = parsed
        && matches!(command.special, Special::Cluster | Special::ClusterSlots)
    {
        topology::admit(&context.handles, command, &mut parsed);
    }
    if let (Some(args), Ok((command, _))) = (shown, &parsed) {
        monitor::show(context, entry, command, database, &args);
    }
    database::apply(database, &mut parsed);
    parsed
}

/// Refuses a huge write that this node cannot even parse and forward.
#[cold]
fn check_memory(context: &ConnectionContext, name: &[u8], bytes: usize) -> Result<(), ParseError> {
    let Some(command) = lookup(name).filter(|command| command.needs_memory) else { return Ok(()) };
    let copies = if command.has(Flag::Converts) { ARGUMENT_COPIES } else { PLAIN_COPIES };
    check_copies(copies, bytes, context.handles.live.memory.spare_bytes()).map_err(|error| {
        context.count(Counter::OutOfMemory);
        ParseError { command: Some(command), text: error.into(), is_late: false }
    })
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
    let (command, action) = parsed.as_ref().ok()?;
    if !context.handles.services().pause_state.is_set()
        || matches!(action, Parsed::Session(SessionCommand::ClientUnpause))
    {
        return None;
    }
    let writes = may_write(command) || command.special == Special::Exec && entry.transaction.borrow().writes();
    if pause::blocks(context, writes) { Some(writes) } else { None }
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
