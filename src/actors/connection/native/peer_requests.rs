//! Passes each [`PeerRequest`] to its handler.

use super::{backup, blob_requests};
use crate::actors::connection::redis::cursors;
use crate::actors::connection::{ConnectionContext, ConnectionState, failover, sentinel};
use crate::protocol::native::{Answer, PeerRequest, encode_payload};

pub(super) async fn answer(
    context: &ConnectionContext,
    entry: &ConnectionState,
    request: PeerRequest<'_>,
    reply: &impl Fn(Answer<'_>),
) {
    let handles = &context.handles;
    let user = || entry.session.borrow().login().user().cloned();
    let encoded = |result: Result<Vec<u8>, &str>| match result {
        Ok(response) => reply(Answer::Reply(&response)),
        Err(line) => reply(Answer::Failed(line)),
    };
    let page = |(status, body): (u16, String)| reply(Answer::Admin { status, body: body.as_bytes() });
    let json = |(status, body): backup::Response| page((status, body.to_string()));
    let either = |(Ok(response) | Err(response))| json(response);

    match request {
        PeerRequest::ZoneRead(body) => {
            encoded(context.router.answer_zone(body).await.ok_or("ERR the replica cannot serve local reads"))
        }
        PeerRequest::Catalog(body) => encoded(handles.answer_catalog(body).await),
        PeerRequest::Usable(body) => encoded(handles.answer_usable(body).await),
        PeerRequest::Search(body) => encoded(Box::pin(context.router.answer_search(body)).await),
        PeerRequest::Cursor(body) => encoded(cursors::answer_peer(handles, body)),
        PeerRequest::Keyspaces(body) => encoded(handles.answer_rules(body).await),
        PeerRequest::Backup(body) => either(backup::records(context, entry, body).await),
        PeerRequest::BackupPart(body) => either(backup::part(context, entry, body).await),
        PeerRequest::BackupCatalog(body) => either(backup::catalog(context, entry, body).await),
        PeerRequest::Blob(body) => match blob_requests::answer(context, entry, body).await {
            Ok(response) => reply(Answer::Reply(&response)),
            Err(line) => reply(Answer::Failed(&line)),
        },
        PeerRequest::Watch([b'?', query @ ..] | query @ []) => page(handles.watch_batch(user(), query).await),
        // A longer path is not a watch.
        PeerRequest::Watch(_) => page(handles.admin_as(user().as_deref(), &request.encode()).await),
        PeerRequest::Sentinel(body) => encoded(sentinel::answer(handles, body)),
        PeerRequest::StepDown => encoded(Ok(encode_payload(&failover::step_down(handles).await))),
        PeerRequest::Overview(question) => json(Box::pin(handles.answer_overview(question)).await),
        PeerRequest::Page(path) => page(handles.admin_as(user().as_deref(), path).await),
    }
}
