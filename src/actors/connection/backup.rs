//! Authorizes and audits the requests that save and restore routes, jobs, hooks and strong data.

use serde_json::{Value as Json, json};

use super::{ConnectionContext, ConnectionState};
use crate::base::counters::Counter;
use crate::base::user::{Right, User};
use crate::protocol::backup::{Request, ShardTask};
use crate::protocol::native::Answer;

pub(super) async fn answer(
    context: &ConnectionContext,
    entry: &ConnectionState,
    request: &[u8],
    reply: &impl Fn(Answer<'_>),
) {
    let (status, body) = match authorize(context, entry, request) {
        Ok(request) => context.handles.backup(request).await,
        Err(refusal) => refusal,
    };
    reply(Answer::Admin { status, body: body.to_string().as_bytes() });
}

fn authorize(context: &ConnectionContext, entry: &ConnectionState, request: &[u8]) -> Result<Request, (u16, Json)> {
    let error = |status, message: &str| (status, json!({ "error": { "message": message } }));
    let session = entry.session.borrow();
    let login = session.login();
    let is_admin = |user: &User| user.needs(Right::Admin).and(user.needs_all_keys()).is_ok();
    if login.needs_auth() || login.user().is_some_and(|user| !is_admin(user)) {
        context.count(Counter::Denied);
        return Err(error(403, "they need an admin with access to all keys"));
    }
    let request = Request::decode(request).ok_or_else(|| error(400, "invalid backup request"))?;
    if let Some(authenticator) = &context.handles.identity.guard {
        let action = match request {
            Request::Shard(_, ShardTask::Read { page: 1.., .. }) => return Ok(request),
            Request::Read(..) | Request::Shard(_, ShardTask::Read { .. }) => "backup",
            Request::Write { .. } | Request::Shard(..) => "restore",
        };
        authenticator.audit_action(session.address(), login.name(), action);
    }
    Ok(request)
}
