//! Authenticates connections and authorizes their requests. In every protocol, an unauthenticated client can only log
//! in. The permission rules are in `protocol::access`.

use std::rc::Rc;
use std::sync::Arc;

use ring::digest;

use crate::access::greeting::welcome_member;
use crate::actors::runtime::auth::{Guard, NoEntry};
use crate::base::counters::Counter;
use crate::base::limits::BATCH_OPS_MAX;
use crate::base::reply::ReplyKind;
use crate::base::user::{DEFAULT_USER, Denied, Right, User};
use crate::net::Stream;
use crate::net::tls::{MEMBER, USER, is_for};
use crate::protocol::access::{self, NOAUTH, TOO_MANY, WRONGPASS};
use crate::protocol::memcached::login::{self as items, Said};
use crate::protocol::memcached::{self, Asked};
use crate::protocol::native::frame::{self, FrameError};
use crate::protocol::native::{Ask, Forward, Message, Nonce, Proving, Welcome};
use crate::protocol::resp::decode::Decoder;
use crate::protocol::resp::login::{Barred, Login};
use crate::protocol::resp::session::SessionCommand;
use crate::protocol::resp::value::Value;

use super::resp::Talk;
use super::transaction::Incoming;
use super::{Door, Entry, pubsub};

/// Marks a new connection as unauthenticated if authentication is required.
pub(super) fn meet(door: &Door, entry: &Entry) {
    if let Some(guard) = &door.handles.identity.guard {
        entry.is_member.set(false);
        if guard.asks_clients() {
            entry.session.borrow_mut().log_in(Login::Stranger(door.now()));
        }
    }
}

/// Performs the TLS handshake if TLS is enabled. A user's client certificate logs that user in.
pub(super) async fn secure(door: &Door, entry: &Entry, stream: Stream) -> Option<Stream> {
    let Some(tls) = &door.handles.identity.tls else { return Some(stream) };
    match tls.accept(stream).await {
        Ok(stream) => {
            // List the users only if there is a certificate; most clients present none.
            if let Some(guard) = door.handles.identity.client_guard()
                && let Some(shown) = stream.shown()
            {
                let is_shown = |user: &Arc<User>| is_for(&shown, &format!("{}.{USER}", user.name()));
                let user = guard.users().into_iter().find(is_shown);
                user.into_iter().for_each(|user| entry.session.borrow_mut().log_in(Login::User(user)));
            }
            Some(stream)
        }
        Err(reason) => {
            door.count(Counter::TlsRefused);
            match &door.handles.identity.guard {
                Some(_) => note(door, entry, Some(b""), &reason),
                None => tracing::debug!(from = entry.session.borrow().address(), reason, "TLS handshake failed"),
            }
            None
        }
    }
}

/// Returns how many commands may be decoded at once. Unauthenticated clients are limited to one small command at a
/// time, because each may change the login state.
pub(super) fn ops_max(entry: &Entry, decoder: &mut Decoder) -> usize {
    let is_stranger = entry.session.borrow().login().is_stranger();
    decoder.distrust(is_stranger);
    if is_stranger { 1 } else { BATCH_OPS_MAX }
}

fn count(door: &Door, barred: Barred) {
    door.count(match barred {
        Barred::Stranger => Counter::Unauthenticated,
        Barred::Denied(_) => Counter::Denied,
    });
}

/// Records a rejection in the audit log.
fn note(door: &Door, entry: &Entry, user: Option<&[u8]>, reason: &str) {
    let Some(guard) = &door.handles.identity.guard else { return };
    let session = entry.session.borrow();
    let user = user.unwrap_or(session.login().name().as_bytes());
    guard.note_refusal(&door.handles.clock, session.address(), user, reason);
}

/// Replaces a command with an error if the user's permissions or subscriber mode forbid it.
pub(super) fn permitted(door: &Door, entry: &Entry, parsed: Incoming) -> Incoming {
    if !entry.session.borrow().is_restricted() {
        return parsed;
    }
    let (command, asked) = match &parsed {
        Ok((command, asked)) => (*command, Some(asked)),
        Err(error) => match error.command.filter(|_| error.is_late) {
            Some(command) => (command, None),
            None => return parsed,
        },
    };
    let barred = entry.session.borrow().login().bars(command, asked);
    if let Some((barred, refusal)) = barred {
        count(door, barred);
        note(door, entry, None, &String::from_utf8_lossy(&refusal.text));
        return Err(refusal);
    }
    if command.is_noted()
        && let Some(guard) = &door.handles.identity.guard
        && let Some(user) = entry.session.borrow().login().user()
    {
        guard.note_action(entry.session.borrow().address(), user.name(), command.name);
    }
    pubsub::restricted(entry, parsed)
}

/// Verifies any credentials in the command, if client authentication is enabled.
///
/// # Errors
/// Returns the error reply. The command must not be executed.
pub(super) async fn look(door: &Door, entry: &Entry, asked: &SessionCommand) -> Result<(), Value> {
    let Some(guard) = door.handles.identity.client_guard() else { return Ok(()) };
    let Some(credentials) = asked.credentials() else { return Ok(()) };
    log_in(door, entry, guard, credentials).await.map_err(Value::error)
}

/// Verifies the credentials and logs the user in, or returns the error reply.
async fn log_in(
    door: &Door,
    entry: &Entry,
    guard: &Arc<Guard>,
    credentials: (&[u8], &[u8]),
) -> Result<(), &'static str> {
    let found = guard.log_in(&door.handles.clock, entry.from, credentials).await;
    let user = found.map_err(|refused| {
        door.count(refused.counter());
        note(door, entry, Some(credentials.0), &refused.to_string());
        match refused {
            NoEntry::Wrong => WRONGPASS,
            NoEntry::TooMany => TOO_MANY,
        }
    })?;
    entry.session.borrow_mut().log_in(Login::User(user));
    Ok(())
}

/// Builds the reply to `ACL LIST`, or to `ACL USERS` if `names` is set.
pub(super) fn users(door: &Door, names: bool) -> Value {
    let Some(guard) = door.handles.identity.client_guard() else {
        return Value::Array(vec![Value::bulk(if names {
            DEFAULT_USER
        } else {
            "user default on nopass ~* &* +@all"
        })]);
    };
    let line = |user: &User| if names { user.name().to_owned() } else { access::rules(user) };
    Value::Array(guard.users().iter().map(|user| Value::Bulk(line(user).into())).collect())
}

/// Authenticates a native connection, by mutual proof for a member or by password for a client. Returns the bytes to
/// send, or the reason for closing the connection.
pub(super) async fn prove<'a>(
    door: &Door,
    entry: &Entry,
    (hello, ours): (&[u8], &Nonce),
    (answer, stream): (&[u8], &Stream),
    welcome: impl Fn() -> Welcome<'a>,
) -> Result<Vec<u8>, &'static str> {
    let guard = door.handles.identity.guard.as_ref().expect("authentication is enabled");
    let peer = match frame::decode(hello) {
        Ok(Message::Hello(hello)) => hello.peer,
        _ => None,
    };
    let is_peer = peer.is_some();
    match frame::decode(answer) {
        Ok(Message::Proving(Proving::Member { key, nonce, proof })) => {
            let welcome = welcome_member(&guard.keys(), (hello, ours), (key, &nonce, &proof), welcome());
            let welcome = welcome.ok_or_else(|| {
                door.count(Counter::MembersUnproven);
                note(door, entry, Some(b"(a member)"), "invalid cluster key");
                "cluster key mismatch: members need the same --cluster-key-file, or the same --password-file"
            })?;
            let name = peer.as_ref().map_or_else(|| MEMBER.to_owned(), |peer| format!("{}.{MEMBER}", peer.node));
            let is_mutual = door.handles.identity.tls.as_ref().is_some_and(|tls| tls.is_mutual());
            if is_mutual && !stream.shown().is_some_and(|shown| is_for(&shown, &name)) {
                door.count(Counter::MembersUnproven);
                note(door, entry, Some(b"(a member)"), &format!("no certificate for {name}"));
                return Err("no member certificate for that node ID: see --tls-cert and --node-id");
            }
            entry.is_member.set(true);
            entry.session.borrow_mut().log_in(Login::Open);
            Ok(welcome)
        }
        Ok(Message::Proving(Proving::Login { user, password })) if !is_peer => {
            // The client may already have logged in with its certificate.
            if guard.asks_clients() && !(user.is_empty() && entry.session.borrow().login().user().is_some()) {
                if user.is_empty() {
                    door.count(Counter::Unauthenticated);
                    note(door, entry, Some(b""), NOAUTH);
                    return Err(NOAUTH);
                }
                log_in(door, entry, guard, (user.as_bytes(), password)).await?;
            }
            Ok(frame::to_bytes(&Message::Welcome(welcome())).to_vec())
        }
        _ => {
            door.count(Counter::Unauthenticated);
            note(door, entry, Some(b""), NOAUTH);
            Err(if is_peer { "this cluster has a key: members need --cluster-key-file" } else { NOAUTH })
        }
    }
}

/// Authorizes a frame from a non-member. Returns the error reply if it is denied.
///
/// # Errors
/// Returns [`FrameError::PeersOnly`] if the frame type has no error response.
pub(super) fn frame_is_denied(door: &Door, entry: &Entry, message: &Message<'_>) -> Result<Option<String>, FrameError> {
    let session = entry.session.borrow();
    let login = session.login();
    let name = match message {
        Message::Forward { .. } | Message::Relay { .. } => "forward",
        Message::Ask { ask: Ask::Admin(_), .. } => "admin",
        _ => "native",
    };
    let judged = match (message, login.user()) {
        (Message::Ask { ask: Ask::Ping | Ask::Command { .. }, .. }, _) => return Ok(None),
        // The client logged in during the handshake but is no longer authenticated, for example after `RESET`.
        (Message::Forward { .. } | Message::Relay { .. } | Message::Ask { .. }, _) if login.is_stranger() => {
            Err(Barred::Stranger)
        }
        (Message::Ask { ask: Ask::Routes(_), .. }, _) => return Ok(None),
        (Message::Forward { forward, .. } | Message::Relay { forward, .. }, user) => {
            user.map_or(Ok(()), |user| forwarded(user, forward)).map_err(Barred::Denied)
        }
        (Message::Ask { ask: Ask::Admin(asked), .. }, user) => {
            user.map_or(Ok(()), |user| page(door, session.address(), user, asked)).map_err(Barred::Denied)
        }
        (Message::Ask { .. }, _) => Err(Barred::Denied(Denied::Command)),
        _ => return Err(FrameError::PeersOnly),
    };
    drop(session);
    Ok(judged.err().map(|barred| {
        count(door, barred);
        let text = match barred {
            Barred::Stranger => NOAUTH.to_owned(),
            Barred::Denied(denied) => access::text(denied, name).into_owned(),
        };
        note(door, entry, None, &text);
        text
    }))
}

/// Returns the router ID used to deduplicate a client's requests. IDs are scoped by user. Otherwise a client could read
/// the cached replies of members or other users, or make their next requests look like retries.
pub(super) fn router_of(entry: &Entry, router: u64) -> u64 {
    let session = entry.session.borrow();
    let Some(user) = session.login().user() else { return router };
    let mut digest = digest::Context::new(&digest::SHA256);
    digest.update(&router.to_le_bytes());
    digest.update(user.name().as_bytes());
    u64::from_le_bytes(*digest.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

fn forwarded(user: &User, forward: &Forward<'_>) -> Result<(), Denied> {
    forward.ops.iter().try_for_each(|(_, op)| access::key(user, op.key, op.act.writes()))
}

/// Authorizes an admin request and records changes in the audit log.
pub(super) fn page(door: &Door, from: &str, user: &User, asked: &[u8]) -> Result<(), Denied> {
    let changes = asked.starts_with(b"POST ");
    user.needs(if changes { Right::Admin } else { Right::Read })?;
    if let Some(guard) = door.handles.identity.guard.as_ref().filter(|_| changes) {
        guard.note_action(from, user.name(), &String::from_utf8_lossy(asked));
    }
    Ok(())
}

/// Authenticates a memcached client from its first storage command. Returns false if the connection must close;
/// otherwise the client has logged in or more input is needed.
pub(super) async fn greet_items(door: &Rc<Door>, entry: &Entry, talk: &mut Talk<memcached::decode::Decoder>) -> bool {
    talk.left = false;
    while entry.session.borrow().login().is_stranger() {
        if !talk.has_room() {
            talk.left = true;
            return true;
        }
        let answer = match items::take(&mut talk.buf) {
            Said::Little => return true,
            Said::Much => return false,
            Said::Strange(line) => {
                door.count(Counter::Unauthenticated);
                note(door, entry, Some(b""), line);
                line
            }
            Said::Login(user, password) => {
                let guard = door.handles.identity.guard.as_ref().expect("authentication is enabled");
                match log_in(door, entry, guard, (&user, &password)).await {
                    Ok(()) => "STORED",
                    Err(_) => "CLIENT_ERROR authentication failure",
                }
            }
        };
        memcached::dress::put_line(answer, &mut talk.out);
        talk.out.close(ReplyKind::Value);
    }
    true
}

/// Replaces memcached commands that the user may not run with errors.
pub(super) fn restrict_items(door: &Door, entry: &Entry, commands: &mut [memcached::Command]) {
    let session = entry.session.borrow();
    let Some(user) = session.login().user() else { return };
    for command in commands {
        if let Err(denied) = access::item(user, command) {
            count(door, Barred::Denied(denied));
            if let Some(guard) = &door.handles.identity.guard {
                guard.note_refusal(&door.handles.clock, session.address(), user.name().as_bytes(), command.name);
            }
            command.asked = Asked::Say("CLIENT_ERROR this user has no permission for that".into(), true);
        } else if command.name == "memcached_flush_all"
            && let Some(guard) = &door.handles.identity.guard
        {
            guard.note_action(session.address(), user.name(), command.name);
        }
    }
}
