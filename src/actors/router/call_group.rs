//! Lets other actors call a Raft group through a router's session.

use actix::prelude::*;

use super::{Router, STOPPING};
use crate::base::limits::REQUEST_TIMEOUT;
use crate::protocol::keyspace::GroupId;
use crate::protocol::strong::call::{EncodedReplies, Task};

/// Runs a task on the group's leader. The error is a reply line.
#[derive(Message)]
#[rtype(result = "Result<EncodedReplies, String>")]
pub(crate) struct CallGroup(pub(crate) GroupId, pub(crate) Task);

impl Handler<CallGroup> for Router {
    type Result = ResponseFuture<Result<EncodedReplies, String>>;

    fn handle(&mut self, CallGroup(group, task): CallGroup, _: &mut Self::Context) -> Self::Result {
        let router = self.router.clone();
        Box::pin(async move {
            let client = router.groups.get().ok_or_else(|| STOPPING.to_string())?;
            client.call(group, task, router.clock.monotonic() + REQUEST_TIMEOUT).await
        })
    }
}
