//! Authenticates native connections and authorizes their frames.

use bytes::Bytes;
use ring::digest;

use crate::access::handshake::welcome_member;
use crate::actors::connection::login::{audit_rejection, count, log_in};
use crate::actors::connection::{ConnectionContext, ConnectionState};
use crate::base::counters::Counter;
use crate::base::op::Op;
use crate::base::user::{Denied, Right, User};
use crate::commands::access::{self, NOAUTH};
use crate::commands::equivalents;
use crate::commands::session::login::{Login, Unauthorized};
use crate::jobs::endpoint::{Endpoint, split_request};
use crate::net::Stream;
use crate::net::tls::MEMBER;
use crate::protocol::native::frame::{self, FrameError};
use crate::protocol::native::{Ask, AuthMessage, Forward, Message, Nonce, PeerRequest, Welcome};

/// Authenticates a native connection, by mutual proof for a member or by password for a client. Returns the bytes to
/// send, or the reason for closing the connection.
pub(super) async fn authenticate_native<'a>(
    context: &ConnectionContext,
    entry: &ConnectionState,
    hello: &[u8],
    ours: &Nonce,
    answer: &[u8],
    stream: &Stream,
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

            if !context.handles.identity.is_certified(stream, peer.as_ref().map(|peer| peer.node)) {
                let name = peer.as_ref().map_or_else(|| MEMBER.to_owned(), |peer| format!("{}.{MEMBER}", peer.node));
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
    payload: &Bytes,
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
            user.map_or(Ok(()), |user| authorize_forward(user, payload, forward)).map_err(Unauthorized::Denied)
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

/// Authorizes an admin request and records changes in the audit log.
fn authorize_admin(context: &ConnectionContext, from: &str, user: &User, request: &[u8]) -> Result<(), Denied> {
    let is_audited = if let Some((method, target, _)) = split_request(request) {
        // The handler rejects an invalid name with a more specific error.
        let Ok(Some(endpoint)) = Endpoint::parse(target) else { return Ok(()) };
        endpoint.authorize(user, method)?;
        endpoint.is_audited(method)
    } else {
        let changes = request.starts_with(b"POST ");
        // The handlers of blob and watch requests check permissions themselves.
        if changes {
            user.needs(Right::Admin)?;
        } else if request == b"v1/settings" {
            equivalents::admin_command(user, "config|get")?;
        } else if !matches!(PeerRequest::in_admin(request, false), PeerRequest::Blob(_) | PeerRequest::Watch(_)) {
            equivalents::status(user)?;
        }
        changes
    };

    if is_audited && let Some(authenticator) = &context.handles.identity.guard {
        // The body that follows the first line can hold secrets.
        let line = request.split(|byte| *byte == b'\n').next().unwrap_or_default();
        authenticator.audit_action(from, user.name(), &String::from_utf8_lossy(line));
    }
    Ok(())
}

fn authorize_forward(user: &User, payload: &Bytes, forward: &Forward<'_>) -> Result<(), Denied> {
    forward.ops.iter().try_for_each(|(_, op)| {
        if !user.has_rules() {
            return access::key(user, op.key, op.act.writes());
        }
        let key = frame::lend(payload, op.key);
        let value = frame::lend(payload, op.value);
        equivalents::operation(user, &Op { key, act: op.act, value })
    })
}
