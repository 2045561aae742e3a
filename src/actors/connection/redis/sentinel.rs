//! Executes the commands of the Sentinel port. `CLIENT PAUSE` does not delay them.

use std::rc::Rc;

use crate::actors::connection::push::pubsub;
use crate::actors::connection::sentinel::{SentinelPort, confirm_master};
use crate::actors::connection::{ConnectionContext, ConnectionState, login};
use crate::base::counters::Counter;
use crate::commands::access::NOAUTH;
use crate::commands::session::login::{Login, Unauthorized};
use crate::commands::session::{self, Outcome, SessionCommand};
use crate::commands::{Command, Context, Parsed, sentinel};
use crate::protocol::resp::Args;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::value::Value;

/// Longest argument. No command of this port takes a value.
pub(super) const ARGUMENT_BYTES_MAX: usize = 64 << 10;

fn port(context: &ConnectionContext) -> &SentinelPort {
    context.handles.census.sentinel.port.get().expect("the port has accepted a connection")
}

/// Exempts a new connection from logging in, if the port is configured so.
pub(super) fn admit(context: &ConnectionContext, entry: &ConnectionState) {
    if !port(context).config.requires_auth {
        entry.session.borrow_mut().log_in(Login::Open);
    }
}

/// Executes `commands` and appends their replies. Returns false if the connection must close.
pub(super) async fn batch(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    commands: &mut Vec<Args>,
    out: &mut ReplyBuf,
) -> bool {
    let parse_context = Context { now: context.now(), value_bytes_max: ARGUMENT_BYTES_MAX };
    for mut args in commands.drain(..) {
        let parsed = sentinel::parse(&mut args, &parse_context).map_err(|error| error.reply());
        let (command, parsed) = match parsed.and_then(|parsed| check(context, entry, parsed.0).map(|()| parsed)) {
            Ok(allowed) => allowed,
            Err(refusal) => {
                out.push_value(&refusal);
                continue;
            }
        };
        entry.session.borrow_mut().note(command.name, parse_context.now);
        match parsed {
            None => {
                if command.name.starts_with("sentinel|") {
                    confirm_master(&context.handles).await;
                }
                answer(context, command, &args, out);
            }
            Some(Parsed::PubSub(action)) => pubsub::execute(context, entry, command, action, out).await,
            Some(Parsed::Session(action)) => {
                let is_quit = action == SessionCommand::Quit;
                execute_session(context, entry, action, out).await;
                if is_quit {
                    return false;
                }
            }
            Some(Parsed::Request(_) | Parsed::Transaction(_)) => unreachable!("the port has no such command"),
        }
    }
    true
}

/// Any user may run every command of this port: rights concern data, and Redis Sentinel has users of its own.
fn check(context: &ConnectionContext, entry: &ConnectionState, command: &'static Command) -> Result<(), Value> {
    if entry.session.borrow().login().needs_auth() && !command.has_flag("no_auth") {
        login::count(context, Unauthorized::Stranger);
        login::audit_rejection(context, entry, None, NOAUTH);
        return Err(Value::error(NOAUTH));
    }
    entry.session.borrow().refuses(command).map_or(Ok(()), |refusal| Err(refusal.reply()))
}

fn answer(context: &ConnectionContext, command: &Command, args: &Args, out: &mut ReplyBuf) {
    let SentinelPort { config, address, failure_timeout_ms } = port(context);
    let facts = sentinel::Facts {
        names: &config.names,
        port: address.port(),
        uptime_s: context.handles.clock.uptime().as_secs(),
        failure_timeout_ms: *failure_timeout_ms,
    };
    let topology = context.handles.census.sentinel.topology.load_full().expect("it is set before the port accepts");
    sentinel::answer(command, args, &topology, &facts, out);
}

async fn execute_session(
    context: &ConnectionContext,
    entry: &ConnectionState,
    mut action: SessionCommand,
    out: &mut ReplyBuf,
) {
    if matches!(entry.session.borrow().login(), Login::Open) {
        // Clients may still have the password of a Redis Sentinel. A port that needs none does not check it.
        match &mut action {
            SessionCommand::Auth { .. } => action = SessionCommand::Answer(Value::OK),
            SessionCommand::Hello(hello) => hello.auth = None,
            _ => {}
        }
    }
    if let Err(refusal) = login::check_credentials(context, entry, &action).await {
        context.count(Counter::CommandErrors);
        return out.push_value(&refusal);
    }
    if action == SessionCommand::Reset {
        pubsub::reset(context, entry, out).await;
    }
    let facts = session::Facts { now_us: context.handles.clock.unix_us(), config: &[] };
    let outcome = entry.session.borrow_mut().execute(action, &facts);
    let (Outcome::Reply(mut reply) | Outcome::Close(mut reply)) = outcome else {
        unreachable!("the port has only commands that the session answers")
    };
    sentinel::adapt_hello(&mut reply);
    out.set_wire(entry.session.borrow().wire());
    out.push_value(&reply);
}

/// Gives ioredis the role that Sentinel reports for this node in the main port's `INFO`. With `role: "slave"` it
/// rejects a server that calls itself a master, and without Sentinel it ignores the role. Other clients may refuse to
/// write to a replica, so they always see a master.
pub(super) fn with_role(context: &ConnectionContext, entry: &ConnectionState, info: Value) -> Value {
    let is_ioredis = entry.session.borrow().lib_name().starts_with(b"ioredis");
    let topology = context.handles.census.sentinel.topology.load_full().filter(|_| is_ioredis);
    match (topology.and_then(|topology| topology.replica_role()), info) {
        (Some(role), Value::Verbatim(text)) => {
            Value::Verbatim(String::from_utf8_lossy(&text).replacen("role:master", &role, 1).into())
        }
        (_, info) => info,
    }
}
