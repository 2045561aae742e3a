//! Passes peers' messages and requests to this node's Raft replicas.

use std::sync::Arc;

use bytes::Bytes;

use crate::actors::connection::handles::Handles;
use crate::actors::strong::Groups;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::protocol::native::decode_payload;
use crate::protocol::native::frame::FrameError;
use crate::protocol::shared;
use crate::protocol::strong::call::GroupResponse;

impl Handles {
    /// `None` only if the handles were not created by `node::start`.
    pub(crate) fn groups(&self) -> Option<&Arc<Groups>> {
        self.services().groups.get()
    }
}

/// Handles `Ask::Raft`, whose `message` is a part of `frame`.
pub(in crate::actors::connection) fn deliver(
    handles: &Handles,
    frame: &Bytes,
    message: &[u8],
) -> Result<(), FrameError> {
    let (group, envelope) = shared::within(frame, || decode_payload(message))?;
    if let Some(groups) = handles.groups() {
        groups.deliver(group, envelope);
    }
    Ok(())
}

/// Handles `Ask::Group` in the same way. Returns `None` if the request is invalid.
pub(in crate::actors::connection) async fn answer(
    handles: &Handles,
    frame: &Bytes,
    request: &[u8],
) -> Option<GroupResponse> {
    let (group, request) = shared::within(frame, || decode_payload(request)).ok()?;
    let deadline = handles.clock.monotonic() + REQUEST_TIMEOUT;
    let response = handles.clock.timeout_at(deadline, handles.groups()?.ask_local(group, Arc::new(request))).await;
    Some(response.unwrap_or(GroupResponse::Unknown))
}
