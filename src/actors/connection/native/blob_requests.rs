//! Authorizes the blob requests of native clients.

use crate::actors::connection::{ConnectionContext, ConnectionState, login};
use crate::base::counters::Counter;
use crate::commands::{access, equivalents};
use crate::protocol::blob_request::Request;
use crate::protocol::native::decode_payload;

/// The error is a reply line.
pub(super) async fn answer(
    context: &ConnectionContext,
    entry: &ConnectionState,
    body: &[u8],
) -> Result<Vec<u8>, String> {
    let request: Request = decode_payload(body).map_err(|_| "ERR invalid blob request")?;
    let user = entry.session.borrow().login().user().cloned();
    if let Some(denied) = user.as_ref().and_then(|user| equivalents::blob(user, request.action()).err()) {
        let text = access::text(denied, "blob");
        context.count(Counter::Denied);
        login::audit_rejection(context, entry, None, &text);
        return Err(text.into_owned());
    }
    context.handles.blobs().for_user(user).serve_client(request).await
}
