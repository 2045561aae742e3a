//! Passes peers' messages and requests to this node's Raft replicas.

use std::sync::Arc;

use crate::actors::connection::handles::Handles;
use crate::actors::strong::Groups;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::protocol::native::frame::FrameError;
use crate::protocol::native::{Answer, decode_payload, encode_payload};
use crate::protocol::strong::call::GroupResponse;

impl Handles {
    /// `None` only if the handles were not created by `node::start`.
    pub(crate) fn groups(&self) -> Option<&Arc<Groups>> {
        self.services().groups.get()
    }
}

/// Handles `Ask::Raft`.
pub(in crate::actors::connection) fn deliver(handles: &Handles, message: &[u8]) -> Result<(), FrameError> {
    let (group, envelope) = decode_payload(message)?;
    if let Some(groups) = handles.groups() {
        groups.deliver(group, envelope);
    }
    Ok(())
}

/// Handles `Ask::Group`.
pub(in crate::actors::connection) async fn answer(handles: &Handles, request: &[u8], reply: &impl Fn(Answer<'_>)) {
    let (Some(groups), Ok((group, request))) = (handles.groups(), decode_payload(request)) else {
        return reply(Answer::Failed("ERR invalid group request"));
    };
    let deadline = handles.clock.monotonic() + REQUEST_TIMEOUT;
    let response = handles.clock.timeout_at(deadline, groups.ask_local(group, Arc::new(request))).await;
    reply(Answer::Reply(&encode_payload(&response.unwrap_or(GroupResponse::Unknown))));
}
