//! Authenticates connections and authorizes Redis commands. In every protocol, an unauthenticated client can only log
//! in. The permission rules are in `commands::access`.

use std::sync::Arc;

use super::{ConnectionContext, ConnectionState, Incoming};
use crate::actors::runtime::auth::{Authenticator, LoginError};
use crate::base::counters::Counter;
use crate::base::limits::BATCH_OPS_MAX;
use crate::base::user::{DEFAULT_USER, User};
use crate::commands::access::{self, TOO_MANY, WRONGPASS};
use crate::commands::session::SessionCommand;
use crate::commands::session::login::{Login, Unauthorized};
use crate::net::Stream;
use crate::net::tls::{USER, is_for};
use crate::protocol::native::Answer;
use crate::protocol::resp::decode::Decoder;
use crate::protocol::resp::value::Value;

/// Marks a new connection as unauthenticated if authentication is required.
pub(super) fn require_authentication(context: &ConnectionContext, entry: &ConnectionState) {
    if let Some(authenticator) = &context.handles.identity.guard {
        entry.is_member.set(false);
        if authenticator.requires_login() {
            entry.session.borrow_mut().log_in(Login::Stranger(context.now()));
        }
    }
}

/// Performs the TLS handshake if TLS is enabled. A user's client certificate logs that user in.
pub(super) async fn accept_tls(context: &ConnectionContext, entry: &ConnectionState, stream: Stream) -> Option<Stream> {
    let Some(tls) = &context.handles.identity.tls else { return Some(stream) };
    match tls.accept(stream).await {
        Ok(stream) => {
            // List the users only if there is a certificate; most clients present none.
            if let Some(authenticator) = context.handles.identity.client_authenticator()
                && let Some(certificate) = stream.peer_certificate()
            {
                let matches_certificate = |user: &Arc<User>| is_for(&certificate, &format!("{}.{USER}", user.name()));
                let user = authenticator.users().into_iter().find(matches_certificate);
                user.into_iter().for_each(|user| entry.session.borrow_mut().log_in(Login::User(user)));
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

/// Replaces a command with an error if the user's permissions or subscriber mode forbid it.
pub(super) fn permitted(context: &ConnectionContext, entry: &ConnectionState, parsed: Incoming) -> Incoming {
    if !entry.session.borrow().is_restricted() {
        return parsed;
    }
    let (command, request) = match &parsed {
        Ok((command, request)) => (*command, Some(request)),
        Err(error) => match error.command.filter(|_| error.is_late) {
            Some(command) => (command, None),
            None => return parsed,
        },
    };
    let denial = entry.session.borrow().login().check_access(command, request);
    if let Some((denial, refusal)) = denial {
        count(context, denial);
        audit_rejection(context, entry, None, &String::from_utf8_lossy(&refusal.text));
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

/// Verifies any credentials in the command, if client authentication is enabled.
///
/// # Errors
/// Returns the error reply. The command must not be executed.
pub(super) async fn check_credentials(
    context: &ConnectionContext,
    entry: &ConnectionState,
    request: &SessionCommand,
) -> Result<(), Value> {
    let Some(authenticator) = context.handles.identity.client_authenticator() else { return Ok(()) };
    let Some(credentials) = request.credentials() else { return Ok(()) };
    log_in(context, entry, authenticator, credentials).await.map_err(Value::error)
}

/// Verifies the credentials and logs the user in, or returns the error reply.
pub(super) async fn log_in(
    context: &ConnectionContext,
    entry: &ConnectionState,
    authenticator: &Arc<Authenticator>,
    credentials: (&[u8], &[u8]),
) -> Result<(), &'static str> {
    let found = authenticator.log_in(&context.handles.clock, entry.from, credentials).await;
    let user = found.map_err(|refused| {
        context.count(refused.counter());
        audit_rejection(context, entry, Some(credentials.0), &refused.to_string());
        match refused {
            LoginError::Wrong => WRONGPASS,
            LoginError::TooMany => TOO_MANY,
        }
    })?;
    entry.session.borrow_mut().log_in(Login::User(user));
    Ok(())
}

/// Builds the reply to `ACL LIST`, or to `ACL USERS` if `names` is set.
pub(super) fn users(context: &ConnectionContext, names: bool) -> Value {
    let Some(authenticator) = context.handles.identity.client_authenticator() else {
        return Value::Array(vec![Value::bulk(if names {
            DEFAULT_USER
        } else {
            "user default on nopass ~* &* +@all"
        })]);
    };
    let line = |user: &User| if names { user.name().to_owned() } else { access::rules(user) };
    Value::Array(authenticator.users().iter().map(|user| Value::Bulk(line(user).into())).collect())
}

pub(super) const MEMBERS_ONLY: Answer<'static> = Answer::Failed("ERR request restricted to cluster members");

/// Replaces a command with an error if it is not allowed in subscriber mode.
pub(super) fn restricted(entry: &ConnectionState, parsed: Incoming) -> Incoming {
    let command = match &parsed {
        Ok((command, _)) => Some(*command),
        Err(error) => error.command.filter(|_| error.is_late),
    };
    match command.and_then(|command| entry.session.borrow().refuses(command)) {
        Some(refusal) => Err(refusal),
        None => parsed,
    }
}
