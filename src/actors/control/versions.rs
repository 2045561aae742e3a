//! Asks a replica for its version of a key. No value is transferred, and nothing is repaired.

use std::time::Duration;

use tokio::time::timeout;

use super::keyspaces::key_state;
use crate::actors::connection::handles::Handles;
use crate::base::hlc::Version;
use crate::cluster::view::{PeerIx, View};
use crate::storage::repair::key_state::KeyState;

/// A replica that takes longer is reported as unreachable.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Returns the state of a replica's copy and its version.
pub(super) async fn copy_on(handles: &Handles, view: &View, ix: PeerIx, key: &[u8]) -> (&'static str, Option<Version>) {
    let Some(node) = view.peer(ix).map(|peer| &peer.member.id) else { return ("unknown", None) };
    match timeout(handles.clock.allow(ANSWER_MAX, 2), key_state(handles, node, key)).await {
        Ok(Ok(Some(KeyState::Present(version)))) => ("present", Some(version)),
        Ok(Ok(Some(KeyState::Deleted(version)))) => ("deleted", Some(version)),
        Ok(Ok(Some(KeyState::Absent))) => ("absent", None),
        Ok(Ok(None)) => ("unknown", None),
        Ok(Err(_)) | Err(_) => ("unreachable", None),
    }
}
