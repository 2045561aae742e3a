//! Authorizes the blob requests of native clients.

use crate::actors::connection::{ConnectionContext, ConnectionState, login};
use crate::base::counters::Counter;
use crate::commands::access;
use crate::protocol::blob_request::Request;
use crate::protocol::native::Answer;

pub(in crate::actors::connection) async fn answer(
    context: &ConnectionContext,
    entry: &ConnectionState,
    request: &[u8],
    reply: &impl Fn(Answer<'_>),
) {
    let Some(request) = Request::decode(request) else { return reply(Answer::Failed("ERR invalid blob request")) };
    let denied = entry.session.borrow().login().user().and_then(|user| request.action().authorize(user).err());
    if let Some(denied) = denied {
        let text = access::text(denied, "blob");
        context.count(Counter::Denied);
        login::audit_rejection(context, entry, None, &text);
        return reply(Answer::Failed(&text));
    }
    match context.handles.blobs().serve_client(request).await {
        Ok(result) => reply(Answer::Reply(&result)),
        Err(line) => reply(Answer::Failed(&line)),
    }
}
