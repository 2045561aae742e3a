//! Authenticates connections and authorizes their requests. In every protocol, an unauthenticated client can only log
//! in. The permission rules are in `protocol::access`.

use std::rc::Rc;
use std::sync::Arc;

use ring::digest;

use crate::access::handshake::welcome_member;
use crate::actors::runtime::auth::{Authenticator, LoginError};
use crate::base::counters::Counter;
use crate::base::limits::BATCH_OPS_MAX;
use crate::base::reply::ReplyKind;
use crate::base::user::{DEFAULT_USER, Denied, Right, User};
use crate::net::Stream;
use crate::net::tls::{MEMBER, USER, is_for};
use crate::protocol::access::{self, NOAUTH, TOO_MANY, WRONGPASS};
use crate::protocol::jobs::endpoint::{Endpoint, split_request};
use crate::protocol::memcached::login::{self as items, LoginInput};
use crate::protocol::memcached::{self, Action};
use crate::protocol::native::frame::{self, FrameError};
use crate::protocol::native::{Ask, AuthMessage, Forward, Message, Nonce, Welcome};
use crate::protocol::resp::decode::Decoder;
use crate::protocol::resp::login::{Login, Unauthorized};
use crate::protocol::resp::session::SessionCommand;
use crate::protocol::resp::value::Value;

use super::resp::IoState;
use super::transaction::Incoming;
use super::{ConnectionContext, ConnectionState, pubsub};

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

fn count(context: &ConnectionContext, denial: Unauthorized) {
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
    pubsub::restricted(entry, parsed)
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

/// Authenticates a native connection, by mutual proof for a member or by password for a client. Returns the bytes to
/// send, or the reason for closing the connection.
pub(super) async fn authenticate_native<'a>(
    context: &ConnectionContext,
    entry: &ConnectionState,
    (hello, ours): (&[u8], &Nonce),
    (answer, stream): (&[u8], &Stream),
    welcome: impl Fn() -> Welcome<'a>,
) -> Result<Vec<u8>, &'static str> {
    let authenticator = context.handles.identity.guard.as_ref().expect("authentication is enabled");
    let peer = match frame::decode(hello) {
        Ok(Message::Hello(hello)) => hello.peer,
        _ => None,
    };
    let is_peer = peer.is_some();
    match frame::decode(answer) {
        Ok(Message::Proving(AuthMessage::Member { key, nonce, proof })) => {
            let welcome = welcome_member(&authenticator.keys(), (hello, ours), (key, &nonce, &proof), welcome());
            let welcome = welcome.ok_or_else(|| {
                context.count(Counter::MembersUnproven);
                audit_rejection(context, entry, Some(b"(a member)"), "invalid cluster key");
                "cluster key mismatch: members need the same --cluster-key-file, or the same --password-file"
            })?;
            let name = peer.as_ref().map_or_else(|| MEMBER.to_owned(), |peer| format!("{}.{MEMBER}", peer.node));
            let is_mutual = context.handles.identity.tls.as_ref().is_some_and(|tls| tls.is_mutual());
            if is_mutual && !stream.peer_certificate().is_some_and(|certificate| is_for(&certificate, &name)) {
                context.count(Counter::MembersUnproven);
                audit_rejection(context, entry, Some(b"(a member)"), &format!("no certificate for {name}"));
                return Err("no member certificate for that node ID: see --tls-cert and --node-id");
            }
            entry.is_member.set(true);
            entry.session.borrow_mut().log_in(Login::Open);
            Ok(welcome)
        }
        Ok(Message::Proving(AuthMessage::Login { user, password })) if !is_peer => {
            // The client may already have logged in with its certificate.
            if authenticator.requires_login() && !(user.is_empty() && entry.session.borrow().login().user().is_some()) {
                if user.is_empty() {
                    context.count(Counter::Unauthenticated);
                    audit_rejection(context, entry, Some(b""), NOAUTH);
                    return Err(NOAUTH);
                }
                log_in(context, entry, authenticator, (user.as_bytes(), password)).await?;
            }
            Ok(frame::to_bytes(&Message::Welcome(welcome())).to_vec())
        }
        _ => {
            context.count(Counter::Unauthenticated);
            audit_rejection(context, entry, Some(b""), NOAUTH);
            Err(if is_peer { "this cluster has a key: members need --cluster-key-file" } else { NOAUTH })
        }
    }
}

/// Authorizes a frame from a non-member. Returns the error reply if it is denied.
///
/// # Errors
/// Returns [`FrameError::PeersOnly`] if the frame type has no error response.
pub(super) fn frame_is_denied(
    context: &ConnectionContext,
    entry: &ConnectionState,
    message: &Message<'_>,
) -> Result<Option<String>, FrameError> {
    let session = entry.session.borrow();
    let login = session.login();
    let name = match message {
        Message::Forward { .. } | Message::Relay { .. } => "forward",
        Message::Ask { ask: Ask::Admin(_), .. } => "admin",
        _ => "native",
    };
    let decision = match (message, login.user()) {
        (Message::Ask { ask: Ask::Ping | Ask::Command { .. }, .. }, _) => return Ok(None),
        // The client logged in during the handshake but is no longer authenticated, for example after `RESET`.
        (Message::Forward { .. } | Message::Relay { .. } | Message::Ask { .. }, _) if login.needs_auth() => {
            Err(Unauthorized::Stranger)
        }
        (Message::Ask { ask: Ask::Routes(_), .. }, _) => return Ok(None),
        (Message::Forward { forward, .. } | Message::Relay { forward, .. }, user) => {
            user.map_or(Ok(()), |user| authorize_forward(user, forward)).map_err(Unauthorized::Denied)
        }
        (Message::Ask { ask: Ask::Admin(request), .. }, user) => user
            .map_or(Ok(()), |user| authorize_admin(context, session.address(), user, request))
            .map_err(Unauthorized::Denied),
        (Message::Ask { .. }, _) => Err(Unauthorized::Denied(Denied::Command)),
        _ => return Err(FrameError::PeersOnly),
    };
    drop(session);
    Ok(decision.err().map(|denial| {
        count(context, denial);
        let text = match denial {
            Unauthorized::Stranger => NOAUTH.to_owned(),
            Unauthorized::Denied(denied) => access::text(denied, name).into_owned(),
        };
        audit_rejection(context, entry, None, &text);
        text
    }))
}

/// Returns the router ID used to deduplicate a client's requests. IDs are scoped by user. Otherwise a client could read
/// the cached replies of members or other users, or make their next requests look like retries.
pub(super) fn router_of(entry: &ConnectionState, router: u64) -> u64 {
    let session = entry.session.borrow();
    let Some(user) = session.login().user() else { return router };
    let mut digest = digest::Context::new(&digest::SHA256);
    digest.update(&router.to_le_bytes());
    digest.update(user.name().as_bytes());
    u64::from_le_bytes(*digest.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

fn authorize_forward(user: &User, forward: &Forward<'_>) -> Result<(), Denied> {
    forward.ops.iter().try_for_each(|(_, op)| access::key(user, op.key, op.act.writes()))
}

/// Authorizes an admin request and records changes in the audit log.
pub(super) fn authorize_admin(
    context: &ConnectionContext,
    from: &str,
    user: &User,
    request: &[u8],
) -> Result<(), Denied> {
    let is_audited = if let Some((method, target, _)) = split_request(request) {
        // The handler rejects an invalid name with a more specific error.
        let Ok(Some(endpoint)) = Endpoint::parse(target) else { return Ok(()) };
        endpoint.authorize(user, method)?;
        endpoint.is_audited(method)
    } else {
        let changes = request.starts_with(b"POST ");
        user.needs(if changes { Right::Admin } else { Right::Read })?;
        changes
    };
    if let Some(authenticator) = context.handles.identity.guard.as_ref().filter(|_| is_audited) {
        // The body that follows the first line can hold secrets.
        let line = request.split(|byte| *byte == b'\n').next().unwrap_or_default();
        authenticator.audit_action(from, user.name(), &String::from_utf8_lossy(line));
    }
    Ok(())
}

/// Authenticates a memcached client from its first storage command. Returns false if the connection must close;
/// otherwise the client has logged in or more input is needed.
pub(super) async fn authenticate_memcached(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    state: &mut IoState<memcached::decode::Decoder>,
) -> bool {
    state.has_deferred = false;
    while entry.session.borrow().login().needs_auth() {
        if !state.has_room() {
            state.has_deferred = true;
            return true;
        }
        let answer = match items::take(&mut state.buf) {
            LoginInput::Little => return true,
            LoginInput::Much => return false,
            LoginInput::Strange(line) => {
                context.count(Counter::Unauthenticated);
                audit_rejection(context, entry, Some(b""), line);
                line
            }
            LoginInput::Login(user, password) => {
                let authenticator = context.handles.identity.guard.as_ref().expect("authentication is enabled");
                match log_in(context, entry, authenticator, (&user, &password)).await {
                    Ok(()) => "STORED",
                    Err(_) => "CLIENT_ERROR authentication failure",
                }
            }
        };
        memcached::encode::put_line(answer, &mut state.out);
        state.out.close(ReplyKind::Value);
    }
    true
}

/// Replaces memcached commands that the user may not run with errors.
pub(super) fn authorize_memcached(
    context: &ConnectionContext,
    entry: &ConnectionState,
    commands: &mut [memcached::Command],
) {
    if entry.session.borrow().login().user().is_none() {
        return;
    }
    for command in commands {
        if !permits_memcached(context, entry, command.name, |user| access::item(user, command)) {
            command.asked = Action::Say("CLIENT_ERROR this user has no permission for that".into(), true);
        }
    }
}

/// Returns false if `check` denies the connection's user a memcached command. Audits denials and flushes.
pub(super) fn permits_memcached(
    context: &ConnectionContext,
    entry: &ConnectionState,
    name: &'static str,
    check: impl FnOnce(&User) -> Result<(), Denied>,
) -> bool {
    let session = entry.session.borrow();
    let Some(user) = session.login().user() else { return true };
    if let Err(denied) = check(user) {
        count(context, Unauthorized::Denied(denied));
        audit_rejection(context, entry, None, name);
        return false;
    }
    if name == "memcached_flush_all"
        && let Some(authenticator) = &context.handles.identity.guard
    {
        authenticator.audit_action(session.address(), user.name(), name);
    }
    true
}
