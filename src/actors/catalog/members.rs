//! Both sides of the requests with which members compare, fetch and store the catalog.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::actors::connection::handles::Handles;
use crate::actors::replication::{PeerError, call_peer};
use crate::actors::runtime::task::join_all;
use crate::base::feature::Feature;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::cluster::view::PeerIx;
use crate::protocol::catalog::{Catalog, Request, Status};
use crate::protocol::native::frame::{self, Call};
use crate::protocol::native::{PeerRequest, decode_payload, encode_payload};

const RETRY_DELAY: Duration = Duration::from_millis(25);
/// Maximum wait for the disk. It is below the sender's timeout.
const PERSIST_MAX: Duration = Duration::from_secs(4);

impl Handles {
    /// Handles a member's [`Request`], without its prefix. The error is a reply line.
    pub(crate) async fn answer_catalog(&self, request: &[u8]) -> Result<Vec<u8>, &'static str> {
        const INVALID: &str = "ERR invalid catalog request";
        let request = decode_payload(request).map_err(|_| INVALID)?;
        if let Request::Store(encoded) = &request {
            install(self, Catalog::decode(encoded.clone()).map_err(|_| INVALID)?.into());
            persist(self).await;
            return Ok(encode_payload(&stored_status(self)));
        }
        Ok(encode_payload(&own_status(self, request == Request::Fetch)))
    }
}

/// Installs a catalog in memory, and applies its settings.
pub(super) fn install(handles: &Handles, catalog: Arc<Catalog>) {
    handles.catalog().install(catalog, handles.view.load().bootstrap());
    drop(handles.change_settings(&|setting| handles.live.follow_catalog(setting)));
}

/// The version on disk. The current one may be a concurrent change that is still being written.
pub(super) fn stored_status(handles: &Handles) -> Status {
    Status { version: handles.catalog().stored_version(), is_stored: true, encoded: None }
}

fn own_status(handles: &Handles, includes_catalog: bool) -> Status {
    let catalog = handles.catalog().load();
    let version = catalog.version();
    let encoded = if includes_catalog { Some(catalog.encoded().clone()) } else { None };
    Status { version, is_stored: handles.catalog().is_stored(version), encoded }
}

/// Writes the catalog to the data directory, unless the disk has failed.
pub(super) async fn persist(handles: &Handles) {
    if !handles.disk.as_ref().is_some_and(|disk| disk.is_failed()) {
        let _ = timeout(PERSIST_MAX, handles.catalog().persist()).await;
    }
}

/// Sends a request to each member, and returns the answers.
pub(super) async fn ask_all(handles: &Handles, peers: &[PeerIx], request: &Request) -> Vec<(PeerIx, Status)> {
    let call = PeerRequest::Catalog(&encode_payload(request)).to_call();
    let calls =
        peers.iter().map(async |peer| Some((*peer, timeout(REQUEST_TIMEOUT, ask(handles, *peer, &call)).await.ok()??)));
    join_all(calls).await.into_iter().flatten().collect()
}

/// Repeats the request while the member is alive.
async fn ask(handles: &Handles, peer: PeerIx, call: &Call) -> Option<Status> {
    while handles.view.load().peer_supports(peer, Feature::Catalog) {
        match call_peer(&handles.local.replications[0], peer, call.clone()).await.as_deref().map(frame::decode_reply) {
            Ok(Some(reply)) => return decode_payload(reply).ok(),
            Err(PeerError::NoAnswer) => break,
            _ if !handles.view.load().is_alive(peer) => break,
            _ => sleep(RETRY_DELAY).await,
        }
    }
    None
}

/// Compares the catalog with these members and installs the newest in memory. Returns the answers, except those of
/// members whose newer catalog could not be fetched.
pub(super) async fn pull(handles: &Handles, peers: &[PeerIx]) -> Vec<(PeerIx, Status)> {
    let mut answers = Vec::new();
    for (peer, status) in ask_all(handles, peers, &Request::Compare).await {
        if status.version.supersedes(handles.catalog().load().version(), handles.view.load().bootstrap()) {
            let fetched = ask_all(handles, &[peer], &Request::Fetch).await.pop();
            let Some(catalog) = fetched.and_then(|(_, status)| Catalog::decode(status.encoded?).ok()) else { continue };
            install(handles, catalog.into());
        }
        answers.push((peer, status));
    }
    answers
}
