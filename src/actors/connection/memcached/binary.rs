//! The connection loop of the memcached binary protocol.

use std::rc::Rc;

use bytes::{Buf, Bytes, BytesMut};

use super::{answer, auth, enforce_output_limit, record_latency, schedule_flush, statistics};
use crate::actors::connection::flow::{drain, freeze, pause};
use crate::actors::connection::io::{IoState, StreamDecoder, finish, wait_for_io};
use crate::actors::connection::{ConnectionContext, ConnectionState, WaitState, login};
use crate::base::counters::Counter;
use crate::base::database::is_reserved;
use crate::commands::access;
use crate::commands::request::Request;
use crate::net::Stream;
use crate::protocol::key_query;
use crate::protocol::memcached::binary::{Action, Command, Decoder, Responder, Status};
use crate::protocol::memcached::stats::Stats;
use crate::protocol::resp::encode::ReplyBuf;

impl StreamDecoder for Decoder {
    fn is_idle(&self, buf: &BytesMut) -> bool {
        Self::is_idle(self, buf)
    }

    fn put_error(out: &mut ReplyBuf, text: &str) {
        Responder::default().put_error(text.as_bytes(), out);
    }
}

/// The response that a command gets once its batch has run.
enum PendingReply {
    /// The next reply from the router.
    Routed,
    Success(&'static str),
    Failure(Status),
    Stats(Stats),
}

/// Serves the connection until the client disconnects, sends QUIT or violates the protocol.
pub(super) async fn serve(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    mut stream: Stream,
    mut state: IoState<Decoder>,
) -> std::io::Result<()> {
    while execute_buffered(context, entry, &mut state).await
        && wait_for_io(context, entry, &mut stream, &mut state).await?
    {}
    finish(context, entry, stream, state).await
}

/// Executes the complete commands in the buffer. Returns false if the connection must close.
async fn execute_buffered(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    state: &mut IoState<Decoder>,
) -> bool {
    while !state.has_deferred || state.has_room() {
        let commands = decode_batch(context, entry, state);
        if !commands.is_empty() {
            entry.wait_state.set(WaitState::Processing);
            let count = commands.len();
            let before = state.out.remaining();
            if !execute(context, entry, commands, &mut state.out).await {
                return false;
            }
            state.batch_size.adapt(count, state.out.remaining() - before);
        }
        if !state.has_deferred {
            break;
        }
    }
    true
}

/// Decodes and authorizes a batch. A login ends it because the rights change, and STAT because it must not see the
/// effects of later commands.
fn decode_batch(context: &ConnectionContext, entry: &ConnectionState, state: &mut IoState<Decoder>) -> Vec<Command> {
    let now = context.handles.clock.wall_ms();
    let needs_login = entry.session.borrow().login().needs_auth();
    let mut commands = Vec::new();
    state.has_deferred = false;
    while !state.has_deferred
        && let Some(mut command) = state.decoder.decode(&mut state.buf, now, needs_login)
    {
        if !auth::permits_memcached(context, entry, command.name, |user| access::binary_item(user, &command.action)) {
            command.action = Action::Refuse(Status::DENIED);
        } else if matches!(&command.action, Action::Key(op) if is_reserved(&op.key)) {
            command.action = Action::Refuse(Status::RESERVED_KEY);
        }
        let is_last = matches!(command.action, Action::LogIn(_) | Action::Stats(_) | Action::Quit | Action::HangUp(_));
        commands.push(command);
        state.has_deferred = is_last || commands.len() >= state.batch_size.get();
    }
    commands
}

/// Executes a batch and appends its responses. Returns false if the connection must close.
async fn execute(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    commands: Vec<Command>,
    out: &mut ReplyBuf,
) -> bool {
    if context.handles.services().pause_state.is_set() {
        pause::wait_out(context, commands.iter().any(Command::writes)).await;
    }
    if drain::must_close(context, entry) {
        return false;
    }

    let now = context.now();
    let started = context.handles.clock.monotonic();
    context.counters.borrow_mut().add(Counter::Commands, commands.len() as u64);
    let closes = commands.last().is_some_and(|last| matches!(last.action, Action::Quit | Action::HangUp(_)));
    let names: Vec<_> = commands.iter().map(|command| command.name).collect();

    let mut requests = Vec::with_capacity(names.len());
    let mut pending = Vec::with_capacity(names.len());
    let mut bytes = 0;
    for Command { name, action, responder } in commands {
        entry.session.borrow_mut().note(name, now);
        if responder.is_too_large {
            context.count(Counter::ItemsTooLarge);
        }
        if let Action::Key(op) = &action {
            bytes += op.key.len() + op.value.len();
        }
        if let Action::Flush { .. } = action {
            Box::pin(freeze::check(context, entry, responder.expects_reply())).await;
        }
        pending.extend(prepare(context, entry, action, &mut requests).await.map(|reply| (responder, reply)));
    }

    let expects_reply = pending.iter().any(|(responder, _)| responder.expects_reply());
    let answers = answer(context, entry, requests, bytes, expects_reply).await;
    record_latency(context, &names, started.elapsed());

    let mut at = 0;
    for (responder, reply) in pending {
        match reply {
            PendingReply::Routed => {
                responder.put_answer(&answers, at, out);
                at += 1;
            }
            PendingReply::Success(value) => responder.put_success(value, out),
            PendingReply::Failure(status) => responder.put_status(status, out),
            PendingReply::Stats(stats) => responder.put_stats(&statistics(context, stats).await, out),
        }
    }

    !enforce_output_limit(context, out) && !closes
}

/// Performs an action or adds it to `requests`. Returns `None` if it gets no response.
async fn prepare(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    action: Action,
    requests: &mut Vec<Request>,
) -> Option<PendingReply> {
    Some(match action {
        Action::Key(op) => {
            requests.push(Request::One(op));
            PendingReply::Routed
        }
        Action::Flush { after_s } => {
            if !schedule_flush(context, entry, after_s) {
                return Some(PendingReply::Success(""));
            }
            requests.push(Request::Cluster(key_query::Action::Flush.on(0)));
            PendingReply::Routed
        }
        Action::Stats(stats) => PendingReply::Stats(stats),
        Action::Reply(value) => PendingReply::Success(value),
        Action::ListMechanisms => match context.handles.identity.client_authenticator() {
            Some(_) => PendingReply::Success("PLAIN"),
            None => PendingReply::Failure(Status::UNKNOWN_COMMAND),
        },
        Action::LogIn(credentials) => log_in(context, entry, credentials).await,
        Action::Refuse(status) => {
            context.count(Counter::CommandErrors);
            PendingReply::Failure(status)
        }
        Action::Quit => PendingReply::Success(""),
        Action::HangUp(Some(Status::AUTH_FAILED)) => unauthenticated(context, entry, access::NOAUTH),
        Action::HangUp(status) => {
            context.count(Counter::MemcachedErrors);
            PendingReply::Failure(status?)
        }
    })
}

async fn log_in(
    context: &ConnectionContext,
    entry: &ConnectionState,
    credentials: Option<(Bytes, Bytes)>,
) -> PendingReply {
    // Clients take an unknown command to mean that no login is needed.
    let Some(authenticator) = context.handles.identity.client_authenticator() else {
        return PendingReply::Failure(Status::UNKNOWN_COMMAND);
    };
    let Some((user, password)) = credentials else {
        return unauthenticated(context, entry, "not a SASL PLAIN message");
    };
    match login::log_in(context, entry, authenticator, (&user, &password)).await {
        Ok(()) => PendingReply::Success("Authenticated"),
        Err(_) => PendingReply::Failure(Status::AUTH_FAILED),
    }
}

fn unauthenticated(context: &ConnectionContext, entry: &ConnectionState, reason: &str) -> PendingReply {
    context.count(Counter::Unauthenticated);
    login::audit_rejection(context, entry, Some(b""), reason);
    PendingReply::Failure(Status::AUTH_FAILED)
}
