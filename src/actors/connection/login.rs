//! Authenticates connections and authorizes Redis commands. In every protocol, an unauthenticated client can only log
//! in. The permission rules are in `commands::access` and `commands::rules`.

use std::sync::Arc;

use bytes::Bytes;

use super::{ConnectionContext, ConnectionState, Incoming, Service};
use crate::access::denial_log::Denial;
use crate::actors::runtime::auth::{Authenticator, LoginError};
use crate::base::counters::Counter;
use crate::base::limits::BATCH_OPS_MAX;
use crate::base::mutex::lock;
use crate::base::user::{DEFAULT_USER, Denied, Right, User};
use crate::commands::access::{TOO_MANY, WRONGPASS};
use crate::commands::rules::{self, Refusal};
use crate::commands::session::SessionCommand;
use crate::commands::session::login::{Login, Unauthorized};
use crate::commands::{Command, Context, ParseError, parse};
use crate::net::Stream;
use crate::protocol::native::Answer;
use crate::protocol::resp::Args;
use crate::protocol::resp::decode::Decoder;
use crate::protocol::resp::value::Value;

/// Marks a new connection as unauthenticated if authentication is required.
pub(super) fn require_authentication(context: &ConnectionContext, entry: &ConnectionState, service: Service) {
    if let Some(authenticator) = &context.handles.identity.guard {
        entry.is_member.set(false);
        if service == Service::Backup {
            let user = User::new("(backup)", Right::Admin, Vec::new()).expect("the name is valid");
            entry.session.borrow_mut().log_in(Login::User(user.into()));
        } else if authenticator.requires_login() {
            entry.session.borrow_mut().log_in(Login::Stranger(context.now()));
        }
    }
}

/// Performs the TLS handshake if TLS is enabled. A user's client certificate logs that user in.
pub(super) async fn accept_tls(
    context: &ConnectionContext,
    entry: &ConnectionState,
    stream: Stream,
    marker: Option<u8>,
) -> Option<Stream> {
    let Some(tls) = &context.handles.identity.tls else { return Some(stream) };
    match tls.accept_unless(stream, marker).await {
        Ok(stream) => {
            if let Some(user) = context.handles.user_of_certificate(&stream).await {
                entry.session.borrow_mut().log_in(Login::User(user));
            }
            Some(stream)
        }
        Err(reason) => {
            context.count(Counter::TlsRefused);
            match &context.handles.identity.guard {
                Some(_) => audit_rejection(context, entry, Some(b""), &reason),
                None => tracing::debug!(from = entry.session.borrow().address(), reason, "TLS handshake failed"),
            }
            None
        }
    }
}

/// Returns how many commands may be decoded at once. Unauthenticated clients are limited to one small command at a
/// time, because each may change the login state.
pub(super) fn ops_max(entry: &ConnectionState, decoder: &mut Decoder) -> usize {
    let is_unauthenticated = entry.session.borrow().login().needs_auth();
    decoder.set_unauthenticated(is_unauthenticated);
    if is_unauthenticated { 1 } else { BATCH_OPS_MAX }
}

pub(super) fn count(context: &ConnectionContext, denial: Unauthorized) {
    context.count(match denial {
        Unauthorized::Stranger => Counter::Unauthenticated,
        Unauthorized::Denied(_) => Counter::Denied,
    });
}

/// Records a rejection in the audit log.
pub(super) fn audit_rejection(context: &ConnectionContext, entry: &ConnectionState, user: Option<&[u8]>, reason: &str) {
    let Some(authenticator) = &context.handles.identity.guard else { return };
    let session = entry.session.borrow();
    let user = user.unwrap_or(session.login().name().as_bytes());
    authenticator.audit_refusal(&context.handles.clock, session.address(), user, reason);
}

/// Adds an entry to the log that `ACL LOG` shows. `denied` is `None` for a failed login.
fn log_denial(
    context: &ConnectionContext,
    entry: &ConnectionState,
    denied: Option<Denied>,
    object: &[u8],
    user: &[u8],
) {
    let reason = match denied {
        Some(Denied::Command) => "command",
        Some(Denied::Key) => "key",
        Some(Denied::Channel) => "channel",
        None => "auth",
    };
    let session = entry.session.borrow();
    let now = context.now();
    let denial = Denial::new(reason, session.is_in_transaction(), object, user);
    let client = session.line(now);
    lock(&context.handles.services().denials).add(denial, &client, context.handles.clock.wall_ms());
}

/// Returns true if the connection's user is a run-time user.
pub(super) fn has_rules(entry: &ConnectionState) -> bool {
    entry.session.borrow().login().user().is_some_and(|user| user.has_rules())
}

/// Checks a command against the rules of a run-time user, and records a refusal.
pub(super) fn refused_by_rules(
    context: &ConnectionContext,
    entry: &ConnectionState,
    args: &[Bytes],
) -> Option<(&'static Command, Refusal)> {
    let session = entry.session.borrow();
    let user = session.login().user().filter(|user| !user.is_revoked())?;
    let (command, refusal) = rules::refusal(&*user.rules()?, args)?;
    count(context, Unauthorized::Denied(refusal.kind()));
    audit_rejection(context, entry, None, &String::from_utf8_lossy(&refusal.text("NOPERM", user.name(), command)));
    log_denial(context, entry, Some(refusal.kind()), refusal.object(command, args), user.name().as_bytes());
    Some((command, refusal))
}

/// Like [`refused_by_rules`], but returns the error for the client.
pub(super) fn check_rules(
    context: &ConnectionContext,
    entry: &ConnectionState,
    args: &[Bytes],
) -> Result<(), ParseError> {
    let Some((command, refusal)) = refused_by_rules(context, entry, args) else { return Ok(()) };
    Err(refusal.to_error(entry.session.borrow().login().name(), command))
}

/// Parses and authorizes a command of a connection that has a user, needs one, or is subscribed.
pub(super) fn parse_restricted(
    context: &ConnectionContext,
    entry: &ConnectionState,
    args: &mut Args,
    parse_context: &Context,
) -> Incoming {
    if has_rules(entry) {
        entry.transaction.borrow_mut().keep_arguments(args);
        check_rules(context, entry, args)?;
    }
    permitted(context, entry, parse(args, parse_context))
}

/// Replaces a parsed command with an error if the user's right and prefixes, or subscriber mode, forbid it.
pub(super) fn permitted(context: &ConnectionContext, entry: &ConnectionState, parsed: Incoming) -> Incoming {
    if !entry.session.borrow().is_restricted() {
        return parsed;
    }

    let (command, request) = match &parsed {
        Ok((command, request)) => (*command, Some(request)),
        Err(error) => match error.command {
            Some(command) if error.is_late => (command, None),
            _ => return parsed,
        },
    };

    let denial = entry.session.borrow().login().check_access(command, request);
    if let Some((denial, refusal)) = denial {
        count(context, denial);
        audit_rejection(context, entry, None, &String::from_utf8_lossy(&refusal.text));
        if let Unauthorized::Denied(denied) = denial {
            let session = entry.session.borrow();
            log_denial(context, entry, Some(denied), command.name.as_bytes(), session.login().name().as_bytes());
        }
        return Err(refusal);
    }

    if command.is_audited()
        && let Some(authenticator) = &context.handles.identity.guard
        && let Some(user) = entry.session.borrow().login().user()
    {
        authenticator.audit_action(entry.session.borrow().address(), user.name(), command.name);
    }
    restricted(entry, parsed)
}

/// Verifies any credentials in the command, and changes the connection's user.
///
/// # Errors
/// Returns the error reply. The command must not be executed.
pub(super) async fn check_credentials(
    context: &ConnectionContext,
    entry: &ConnectionState,
    request: &SessionCommand,
) -> Result<(), Value> {
    let Some(credentials @ (name, password)) = request.credentials() else { return Ok(()) };
    if let Some(authenticator) = context.handles.identity.client_authenticator() {
        return log_in(context, entry, authenticator, credentials).await.map_err(Value::error);
    }
    // Any client has all rights here, so a password protects nothing and guesses are not throttled.
    let login = if matches!(request, SessionCommand::Auth { user: None, .. }) {
        return Err(Login::Open.authenticate(None));
    } else if name == DEFAULT_USER.as_bytes() {
        Login::Open
    } else if let Some(user) = context.handles.services().users.verify(name, password) {
        Login::User(user)
    } else {
        log_denial(context, entry, None, b"AUTH", name);
        // Without a user, the session refuses the login itself, after `HELLO` has set the client's name.
        return if has_rules(entry) { Err(Value::error(WRONGPASS)) } else { Ok(()) };
    };
    entry.session.borrow_mut().log_in(login);
    Ok(())
}

/// On a node without authentication, `RESET` returns to the default user.
pub(super) fn reset(context: &ConnectionContext, entry: &ConnectionState) {
    if context.handles.identity.client_authenticator().is_none() {
        entry.session.borrow_mut().log_in(Login::Open);
    }
}

/// Verifies the credentials and logs the user in, or returns the error reply.
pub(super) async fn log_in(
    context: &ConnectionContext,
    entry: &ConnectionState,
    authenticator: &Arc<Authenticator>,
    credentials: (&[u8], &[u8]),
) -> Result<(), &'static str> {
    let found = context.handles.log_in(authenticator, entry.from, credentials).await;
    let user = found.map_err(|refused| {
        context.count(refused.counter());
        audit_rejection(context, entry, Some(credentials.0), &refused.to_string());
        log_denial(context, entry, None, b"AUTH", credentials.0);
        match refused {
            LoginError::Wrong => WRONGPASS,
            LoginError::TooMany => TOO_MANY,
        }
    })?;
    entry.session.borrow_mut().log_in(Login::User(user));
    Ok(())
}

pub(super) const MEMBERS_ONLY: Answer<'static> = Answer::Failed("ERR request restricted to cluster members");

/// Replaces a command with an error if it is not allowed in subscriber mode.
pub(super) fn restricted(entry: &ConnectionState, parsed: Incoming) -> Incoming {
    let command = match &parsed {
        Ok((command, _)) => Some(*command),
        Err(error) if error.is_late => error.command,
        Err(_) => None,
    };
    match command.and_then(|command| entry.session.borrow().refuses(command)) {
        Some(refusal) => Err(refusal),
        None => parsed,
    }
}
