//! Executes the commands of the Sentinel port. `CLIENT PAUSE` does not delay them.

use std::rc::Rc;

use crate::actors::connection::push::pubsub;
use crate::actors::connection::sentinel::confirm_master;
use crate::actors::connection::services::sentinel::SentinelPort;
use crate::actors::connection::{ConnectionContext, ConnectionState, failover, login};
use crate::base::counters::Counter;
use crate::base::user::Right;
use crate::cluster::sentinel::cannot_reach_leader;
use crate::commands::access::NOAUTH;
use crate::commands::properties::{Flag, Special};
use crate::commands::sentinel::topology::{Instance, Topology};
use crate::commands::session::login::{Login, Unauthorized};
use crate::commands::session::role::Role;
use crate::commands::session::{self, Outcome, SessionCommand};
use crate::commands::{Command, Context, Parsed, sentinel};
use crate::protocol::keyspace::Mode;
use crate::protocol::resp::Args;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::value::Value;

/// Longest argument. No command of this port takes a value.
pub(super) const ARGUMENT_BYTES_MAX: usize = 64 << 10;

/// The name and password that a client has sent to a port that needs none.
pub(super) type Unchecked = Option<Box<[Vec<u8>; 2]>>;

fn port(context: &ConnectionContext) -> &SentinelPort {
    context.handles.services().sentinel.port.get().expect("the port has accepted a connection")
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
    unchecked: &mut Unchecked,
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
            None if command.special == Special::Failover
                && port(context).config.names.iter().any(|it| args[2] == *it) =>
            {
                out.push_value(&fail_over(context, entry, unchecked).await.map_or_else(Value::error, |()| Value::OK));
            }
            None => {
                if matches!(command.special, Special::Sentinel | Special::Failover) {
                    confirm_master(&context.handles).await;
                }
                answer(context, command, &args, out);
            }
            Some(Parsed::PubSub(action)) => pubsub::execute(context, entry, command, action, out).await,
            Some(Parsed::Session(action)) => {
                let is_quit = action == SessionCommand::Quit;
                execute_session(context, entry, unchecked, action, out).await;
                if is_quit {
                    return false;
                }
            }
            Some(Parsed::Request(_) | Parsed::Transaction(_)) => unreachable!("the port has no such command"),
        }
    }
    true
}

/// Needs an admin, even on a port that needs no login. Errors are reply lines.
async fn fail_over(
    context: &ConnectionContext,
    entry: &ConnectionState,
    unchecked: &Unchecked,
) -> Result<(), &'static str> {
    if let Some(authenticator) = context.handles.identity.client_authenticator() {
        if let Some([name, password]) = unchecked.as_deref() {
            login::log_in(context, entry, authenticator, (name, password)).await?;
        }
        let user = entry.session.borrow().login().user().cloned();
        admit(context, entry);
        if let Some(user) = user.as_ref().filter(|user| user.needs(Right::Admin).is_ok()) {
            authenticator.audit_action(entry.session.borrow().address(), user.name(), "sentinel|failover");
        } else {
            let refusal = user.map_or(NOAUTH, |_| "NOPERM SENTINEL FAILOVER needs an admin");
            login::audit_rejection(context, entry, None, refusal);
            return Err(refusal);
        }
    }
    failover::fail_over(&context.handles).await
}

/// Any user may run every other command of this port: rights concern data, and Redis Sentinel has users of its own.
fn check(context: &ConnectionContext, entry: &ConnectionState, command: &'static Command) -> Result<(), Value> {
    if entry.session.borrow().login().needs_auth() && !command.has(Flag::NoAuth) {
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
    let topology = context.handles.services().sentinel.topology.load_full().expect("it is set before the port accepts");
    sentinel::answer(command, args, &topology, &facts, out);
}

async fn execute_session(
    context: &ConnectionContext,
    entry: &ConnectionState,
    unchecked: &mut Unchecked,
    mut action: SessionCommand,
    out: &mut ReplyBuf,
) {
    if matches!(entry.session.borrow().login(), Login::Open) {
        // Clients may still have the password of a Redis Sentinel. A port that needs none does not check it.
        if let Some((name, password)) = action.credentials() {
            *unchecked = Some(Box::new([name.to_vec(), password.to_vec()]));
        }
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
        *unchecked = None;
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

/// The role that a connection sees. The main port reports a master, because clients may refuse to write to a replica.
/// Without a leader in strong mode it reports a replica whose link is down, so that load balancers drop the node.
///
/// Without a replica port, ioredis sees in `INFO` the role that Sentinel reports, as in release 0.3.0. With
/// `role: "slave"` it rejects a server that calls itself a master, and without Sentinel it ignores the role.
pub(super) fn role(context: &ConnectionContext, entry: &ConnectionState, is_info: bool) -> Role {
    let handles = &context.handles;
    let session = entry.session.borrow();
    let state = &handles.services().sentinel;
    let follows_sentinel =
        is_info && state.replica_address.get().is_none() && session.lib_name().starts_with(b"ioredis");
    let is_listed = follows_sentinel && state.topology.load().as_ref().is_some_and(|it| it.master.id != it.my_id);
    let lacks_leader = handles.groups().is_some_and(|groups| groups.lacks_leader());
    let is_overdue = handles.clock.uptime() >= handles.live.failure_timeout;
    handles.update_sentinel(|statuses, view| {
        let expects_leader = is_overdue && view.expected_mode(handles.live.mode) == Mode::Strong;
        let lacks_leader =
            lacks_leader || view.roles().map_or(expects_leader, |roles| cannot_reach_leader(view, roles));
        let is_replica = session.is_replica || is_listed || lacks_leader;
        match is_replica.then(|| statuses.topology(view, handles.settings.consistency)).flatten() {
            Some(Topology { master, .. }) => {
                let master = Instance { is_up: master.is_up && !lacks_leader, ..master };
                Role::Replica { master, is_read_only: session.is_read_only }
            }
            None => statuses.master_role(view),
        }
    })
}
