//! Executes `MULTI`, `EXEC` and `WATCH` for one connection. The router isolates a transaction's key commands, and the
//! connection answers the others afterwards. The queueing rules are in `commands::session::transaction`.

use std::rc::Rc;

use bytes::{Buf, Bytes};

use super::batch::{self, PendingBatch};
use super::session;
use crate::actors::connection::push::{pubsub, tracking};
use crate::actors::connection::{ConnectionContext, ConnectionState, Incoming, login};
use crate::actors::runtime::admission::Share;
use crate::base::counters::Counter;
use crate::base::feature::Feature;
use crate::base::limits::{BATCH_OPS_MAX, BATCH_REPLY_BYTES_MAX};
use crate::base::op::{Op, OpKind};
use crate::base::reply::{BUSY, ReplyKind, ReplyRef, ReplySink};
use crate::base::watch::WatchedVersion;
use crate::commands::properties::Special;
use crate::commands::request::{ClusterOp, Request};
use crate::commands::session::SessionCommand;
use crate::commands::session::transaction::{Queued, ReadyTransaction, TransactionCommand};
use crate::commands::{Command, ErrorText, ParseError, Parsed};
use crate::protocol::keyspace::Scope;
use crate::protocol::resp::encode::ReplyBuf;

const WATCH_FAILED: &str = "ERR a key could not be watched";
const TOO_LARGE: &str = "BUSY the replies to the transaction are too large, nothing was done with this command";

/// Queues a command in the open transaction and replies, or returns the command if it must run immediately.
pub(in crate::actors::connection) fn queue(
    context: &ConnectionContext,
    entry: &ConnectionState,
    parsed: Incoming,
    bytes: usize,
    out: &mut ReplyBuf,
) -> Option<Incoming> {
    let mut transaction = entry.transaction.borrow_mut();
    let counted = transaction.count(bytes);
    let queued = match parsed {
        Ok((_, Parsed::Session(SessionCommand::Quit | SessionCommand::Reset))) => return Some(parsed),
        Ok((_, Parsed::Transaction(ref action))) if *action != TransactionCommand::Unwatch => return Some(parsed),
        Ok((command, parsed)) => Queued { command, parsed: Ok(parsed) },
        Err(error @ ParseError { command: Some(command), is_late: true, .. }) => Queued { command, parsed: Err(error) },
        Err(_) => return Some(parsed),
    };
    tracking::after_local(entry, Some(queued.command));

    // Small transactions are exempt from the shared budget.
    let has_room = transaction.held_bytes() <= Share::FREE_BYTES || !context.budget.is_used_up();
    let mut session = entry.session.borrow_mut();
    session.note(queued.command.name, context.now());

    match counted.and_then(|()| transaction.queue(queued)) {
        Ok(()) if has_room => out.reply(ReplyRef::Simple("QUEUED".into())),
        Ok(()) => {
            transaction.mark_aborted();
            context.refuse(Counter::Busy, BUSY, 1, out);
        }
        Err(text) => {
            context.count(Counter::TransactionsRefused);
            out.push_error(text.as_bytes());
        }
    }
    session.note_queued(transaction.queued());
    None
}

/// Notes that a command was refused before it could be queued.
pub(in crate::actors::connection) fn refused(entry: &ConnectionState, error: &ParseError) {
    let mut transaction = entry.transaction.borrow_mut();
    if error.command.is_some_and(|command| command.special == Special::Exec) {
        transaction.reset();
        entry.session.borrow_mut().note_queued(None);
    } else if transaction.is_open() {
        transaction.mark_aborted();
    }
}

/// Executes a transaction command. Returns false if the connection must close.
pub(in crate::actors::connection) async fn execute(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    command: &'static Command,
    action: TransactionCommand,
    out: &mut ReplyBuf,
) -> bool {
    let started = context.handles.clock.monotonic();
    let open = dispatch(context, entry, action, out).await.unwrap_or_else(|text| {
        context.count(Counter::CommandErrors);
        out.push_error(&text.0);
        true
    });
    entry.session.borrow_mut().note_queued(entry.transaction.borrow().queued());
    context.record(&[command], started.elapsed());
    open
}

/// Dispatches a transaction command. On failure, returns the error reply.
async fn dispatch(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    action: TransactionCommand,
    out: &mut ReplyBuf,
) -> Result<bool, ErrorText> {
    match action {
        TransactionCommand::Multi => entry.transaction.borrow_mut().open()?,
        TransactionCommand::Discard => entry.transaction.borrow_mut().discard()?,
        TransactionCommand::Unwatch => entry.transaction.borrow_mut().unwatch(),
        TransactionCommand::Watch(keys) => {
            let (allowed, inside) = {
                let transaction = entry.transaction.borrow();
                (transaction.may_watch(&keys), transaction.is_open())
            };
            if allowed.is_err() && !inside {
                context.count(Counter::TransactionsRefused);
            }
            allowed?;
            watch(context, entry, keys, out).await;
            return Ok(true);
        }
        TransactionCommand::Exec => {
            let arguments = std::mem::take(&mut entry.transaction.borrow_mut().arguments);
            let mut taken = entry.transaction.borrow_mut().take()?;
            // The user's rules may have changed since a command was queued.
            let valid_commands = taken.queue.iter_mut().zip(&arguments).filter(|(queued, _)| queued.parsed.is_ok());
            for (queued, args) in valid_commands {
                if let Some((command, refusal)) = login::refused_by_rules(context, entry, args) {
                    queued.parsed = Err(refusal.to_error_at_exec(command));
                }
            }

            super::scripts::resolve_queued(context, entry, &mut taken).await?;
            if taken.queue.iter().any(|queued| queued.command.special == Special::Search) {
                Box::pin(super::search::resolve_queued(context, entry, &mut taken)).await?;
            }
            if taken.queue.iter().any(|queued| matches!(queued.command.special, Special::Wait | Special::WaitAof))
                && context.handles.view.load().keyspaces.main_shard().is_some()
            {
                Box::pin(super::wait::resolve_queued(context, entry, &mut taken)).await;
            }

            taken
                .confine_to_group(&context.handles.view.load().keyspaces)
                .inspect_err(|_| context.count(Counter::TransactionsRefused))?;
            return Ok(exec(context, entry, taken, out).await);
        }
    }
    out.reply(ReplyRef::Ok);
    Ok(true)
}

/// Records the current versions of `keys`. If any read fails, replies with an error and watches none of them.
async fn watch(context: &Rc<ConnectionContext>, entry: &ConnectionState, keys: Vec<Bytes>, out: &mut ReplyBuf) {
    let reads = keys.iter().map(|key| Op::new(key.clone(), OpKind::Look)).collect();
    if !entry.transaction.borrow().is_watching() {
        entry.watched_in.set(Some(context.handles.view.load().keyspaces.clone()));
    }
    // Later reads must not be older than the watched versions.
    entry.local_reads.suspend();
    let replies = read_watched(context, entry, reads).await;
    let error = (0..replies.replies()).find(|n| replies.kind(*n) == Some(ReplyKind::Error));
    if let Some(n) = error {
        return out.append(&replies, n..n + 1);
    }
    let Some(seen) = (0..keys.len()).map(|n| seen(&replies, n)).collect::<Option<Vec<WatchedVersion>>>() else {
        return out.push_error(WATCH_FAILED.as_bytes());
    };
    let mut transaction = entry.transaction.borrow_mut();
    for (key, seen) in keys.iter().zip(seen) {
        transaction.watch(key, seen);
    }
    out.reply(ReplyRef::Ok);
}

/// Parses the watched version from bulk reply `n`.
fn seen(replies: &ReplyBuf, n: usize) -> Option<WatchedVersion> {
    let reply = replies.slices(n..n + 1).collect::<Vec<_>>().concat();
    let (_, text) = reply.strip_suffix(b"\r\n")?.split_at_checked(reply.iter().position(|byte| *byte == b'\n')? + 1)?;
    WatchedVersion::from_text(text)
}

/// Executes independent operations on watched keys.
async fn read_watched(context: &Rc<ConnectionContext>, entry: &ConnectionState, ops: Vec<Op>) -> ReplyBuf {
    let mut replies = ReplyBuf::new(entry.session.borrow().wire());
    let bytes = ops.iter().map(|op| op.key.len()).sum();
    let requests = ops.into_iter().map(Request::One).collect();
    batch::flush(context, entry, &mut PendingBatch { requests, bytes, ..PendingBatch::default() }, &mut replies).await;
    replies
}

/// The combined result of checking watched keys.
enum WatchResult {
    Unchanged,
    Changed,
    /// The check at this index returned an error.
    Unsure(usize),
}

fn verdict(replies: &ReplyBuf, count: usize) -> WatchResult {
    let find = |kind| (0..count).find(|n| replies.kind(*n) == Some(kind));
    match (find(ReplyKind::Int(0)), find(ReplyKind::Error)) {
        (Some(_), _) => WatchResult::Changed,
        (None, Some(n)) => WatchResult::Unsure(n),
        (None, None) => WatchResult::Unchanged,
    }
}

/// Executes `EXEC`. Returns false if the connection must close.
async fn exec(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    taken: ReadyTransaction,
    out: &mut ReplyBuf,
) -> bool {
    let view = context.handles.view.load_full();
    // A key that has moved to another store has left the record of its writes behind.
    if let Some(old) = entry.watched_in.take()
        && taken.watched.keys().any(|key| old.group_of(key) != view.keyspaces.group_of(key))
    {
        return failed(context, out);
    }

    let scope = taken.scope(&view.keyspaces);
    let may_lock =
        view.supports(Feature::Transactions) && !matches!(scope, Some(Scope::Group(_))) && !taken.changes_session();
    if let Err(text) = taken.check_atomic_size()
        && scope.is_some()
    {
        context.count(Counter::TransactionsRefused);
        out.push_error(text.as_bytes());
        return true;
    }

    let (mut inside, mut before) = taken.conditions_in(scope, &view.keyspaces);
    if may_lock {
        inside.append(&mut before);
    }
    let checks = read_watched(context, entry, before).await;
    match verdict(&checks, checks.replies()) {
        WatchResult::Unchanged => {}
        WatchResult::Changed => return failed(context, out),
        WatchResult::Unsure(n) => {
            out.append(&checks, n..n + 1);
            return true;
        }
    }

    let mut answers = ReplyBuf::new(entry.session.borrow().wire());
    let (open, first) = if scope.is_some() || may_lock {
        let conditions = inside.len();
        let (replies, local_commands) = execute_atomic(context, entry, taken, inside).await;
        if (may_lock || matches!(scope, Some(Scope::Group(_)))) && has_failed_as_a_whole(&replies) {
            out.append(&replies, 0..1);
            return true;
        }

        let done =
            |n| replies.may_be_applied(n) || !matches!(replies.kind(n), Some(ReplyKind::Error | ReplyKind::Null));
        match verdict(&replies, conditions) {
            WatchResult::Changed => return failed(context, out),
            // Reply with a single error only if no command can have been applied.
            WatchResult::Unsure(n) if !(conditions..replies.replies()).any(done) => {
                out.append(&replies, n..n + 1);
                return true;
            }
            WatchResult::Unsure(_) | WatchResult::Unchanged => {}
        }
        interleave(context, entry, replies, conditions, local_commands, &mut answers).await
    } else {
        (in_order(context, entry, taken, &mut answers).await, 0)
    };

    out.set_wire(entry.session.borrow().wire());
    out.open_array(answers.replies() - first);
    out.elements(&answers, first..answers.replies());
    out.close(ReplyKind::Value);
    open
}

/// Returns true if the batch itself failed, as opposed to its commands.
fn has_failed_as_a_whole(replies: &ReplyBuf) -> bool {
    let has_failed = |n| replies.error(n).is_some_and(|error| error.kind.is_transient() || error.was_undone());
    replies.replies() > 0 && (0..replies.replies()).all(has_failed)
}

/// Replies to a transaction that was aborted because a watched key changed.
fn failed(context: &ConnectionContext, out: &mut ReplyBuf) -> bool {
    context.count(Counter::TransactionsFailed);
    out.push_null_array();
    true
}

/// Executes the conditions and commands as one batch. Also returns the connection-level commands, each with the
/// index of the reply that it precedes.
async fn execute_atomic(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    taken: ReadyTransaction,
    conditions: Vec<Op>,
) -> (ReplyBuf, Vec<(usize, Queued)>) {
    let requests = conditions.into_iter().map(Request::One).collect();
    let mut run = PendingBatch { requests, bytes: taken.bytes, is_atomic: true, ..PendingBatch::default() };
    let mut local_commands = Vec::new();
    for queued in taken.queue {
        if let Queued { command, parsed: Ok(Parsed::Request(request)) } = queued {
            run.requests.push(non_blocking(request));
            run.commands.push(command);
        } else {
            local_commands.push((run.requests.len(), queued));
        }
    }

    let mut replies = ReplyBuf::new(entry.session.borrow().wire());
    // In a Raft group, the batch cannot tell a flush from other operations.
    let is_flush = |it: &&crate::commands::Command| {
        it.name == "flushall" || it.name == "flushdb" && entry.session.borrow().database() == 0
    };
    let flush_at = run.commands.iter().rev().position(is_flush).map(|later| run.requests.len() - 1 - later);

    batch::flush(context, entry, &mut run, &mut replies).await;
    if flush_at.is_some_and(|at| replies.kind(at) == Some(ReplyKind::Value)) {
        Box::pin(context.handles.drop_indexes()).await;
    }
    (replies, local_commands)
}

/// Merges the router's replies, starting at `first`, with those of connection-level commands. Returns whether the
/// connection stays open and the index of the first reply in `answers`.
async fn interleave(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    replies: ReplyBuf,
    first: usize,
    local_commands: Vec<(usize, Queued)>,
    answers: &mut ReplyBuf,
) -> (bool, usize) {
    if local_commands.is_empty() {
        *answers = replies;
        return (true, first);
    }
    let mut open = true;
    let mut at = first;
    for (upto, queued) in local_commands {
        answers.append(&replies, at..upto);
        at = upto;
        open &= answer(context, entry, queued, answers).await;
    }
    answers.append(&replies, at..replies.replies());
    (open, 0)
}

/// Executes commands in order without isolation, because one changes the session or a member lacks the
/// `transactions` feature. Returns false if the connection must close.
async fn in_order(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    taken: ReadyTransaction,
    answers: &mut ReplyBuf,
) -> bool {
    let mut open = true;
    let mut run = PendingBatch::default();
    for queued in taken.queue {
        match queued {
            Queued { command, parsed: Ok(Parsed::Request(request)) } => {
                run.requests.push(non_blocking(request));
                run.commands.push(command);
                run.bytes = taken.bytes;
                if run.requests.len() == BATCH_OPS_MAX {
                    flush(context, entry, &mut run, answers).await;
                }
            }
            other => {
                flush(context, entry, &mut run, answers).await;
                open &= answer(context, entry, other, answers).await;
            }
        }
    }

    flush(context, entry, &mut run, answers).await;
    open
}

async fn flush(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    run: &mut PendingBatch,
    answers: &mut ReplyBuf,
) {
    if answers.remaining() > BATCH_REPLY_BYTES_MAX {
        let count = std::mem::take(run).requests.len();
        context.refuse(Counter::Busy, TOO_LARGE, count, answers);
    } else {
        batch::flush(context, entry, run, answers).await;
    }
}

/// Makes `WAIT` return the current count without blocking, as it does in a Redis transaction.
fn non_blocking(request: Request) -> Request {
    match request {
        Request::Cluster(ClusterOp::Wait { replicas, .. }) => {
            Request::Cluster(ClusterOp::Wait { replicas, timeout_ms: 1 })
        }
        other => other,
    }
}

/// Executes a queued connection-level command. Returns false if the connection must close.
async fn answer(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    mut queued: Queued,
    answers: &mut ReplyBuf,
) -> bool {
    super::scripts::resolve_change(context, entry, &mut queued).await;
    match queued.parsed {
        Ok(Parsed::Session(action)) => return session::session(context, entry, queued.command, action, answers).await,
        Ok(Parsed::PubSub(action)) => {
            pubsub::execute(context, entry, queued.command, action, answers).await;
            entry.subscriber.unconfirmed.wait().await;
        }
        // A queued `UNWATCH` has no effect: `EXEC` has already cleared the watched keys.
        Ok(Parsed::Transaction(_)) => answers.reply(ReplyRef::Ok),
        Ok(Parsed::Request(_)) => unreachable!("the router handles these requests"),
        Err(error) => {
            context.count(Counter::CommandErrors);
            super::statistics::count_parse_error(context, &error);
            answers.push_value(&error.reply());
        }
    }
    true
}
