//! Authenticates memcached connections and authorizes their commands.

use std::rc::Rc;

use crate::actors::connection::io::IoState;
use crate::actors::connection::login::{audit_rejection, count, log_in};
use crate::actors::connection::{ConnectionContext, ConnectionState};
use crate::base::counters::Counter;
use crate::base::reply::ReplyKind;
use crate::base::user::{Denied, User};
use crate::commands::access;
use crate::commands::session::login::Unauthorized;
use crate::protocol::memcached::login::LoginInput;
use crate::protocol::memcached::{self, Action, login as items};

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
