//! Runs one command of a transaction or script on a draft.
//!
//! A [`Draft`] is a trial run on copies of the values, which logs its writes for the commit.

use super::abort::Abort;
use super::draft::Draft;
use super::listing;
use crate::actors::router::ops::RequestOptions;
use crate::actors::router::spanning::{self, Executor};
use crate::commands::ErrorText;
use crate::commands::request::Request;
use crate::protocol::resp::encode::ReplyBuf;

/// Executes any request but a script, and appends its reply.
pub(super) async fn run(draft: &mut Draft<'_, '_>, request: Request, out: &mut ReplyBuf) -> Result<(), Abort> {
    let locks = draft.values.locks;
    let earlier_writes = draft.log.growth.len();
    let options = RequestOptions { wire: out.wire(), ..locks.options };

    match request {
        // A scope is a partition or Raft group. The workspace holds the draft's copies, whatever their scopes.
        Request::One(op) if !draft.keyspaces.spans_scopes(&op) || draft.can_read_in_workspace(&op).await? => {
            return draft.apply(op, out).await;
        }
        Request::Cluster(op) => return Box::pin(listing::run(draft, op, options, out)).await,
        request => {
            let executor = Executor { router: locks.router, options, draft: Some(draft) };
            Box::pin(spanning::run(executor, request, out)).await;
        }
    }

    if let Some(abort) = draft.abort.take() {
        return Err(abort);
    }
    match out.error(out.replies() - 1) {
        // The command failed after some of its writes were logged. A commit would apply half of it, so the whole
        // transaction fails.
        Some(error) if draft.log.growth.len() > earlier_writes => {
            Err(ErrorText::from(format!("{} {}, nothing was done", error.kind.word(), error.message)).into())
        }
        _ => Ok(()),
    }
}
