//! Polls a member's watch logs.

use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::actors::connection::handles::Handles;
use crate::actors::replication::CallPeer;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::cluster::view::PeerIx;
use crate::protocol::native::frame::{self, Call};
use crate::protocol::native::{Answer, Ask};
use crate::protocol::record::{decode, encode};
use crate::protocol::watch::{Page, Poll};

impl Handles {
    /// Sends one poll. Returns at least one page, or `None` if it fails.
    pub(crate) async fn poll_member(&self, peer: PeerIx, poll: &Poll) -> Option<Vec<Page>> {
        let view = self.view.load_full();
        if peer == view.me {
            return self.local.poll_watch(poll).await.ok();
        }
        if !view.may_answer(peer) {
            return None;
        }
        self.ask_peer::<Vec<Page>>(peer, Call::ask(&Ask::Watch(&encode(poll)))).await.filter(|pages| !pages.is_empty())
    }

    /// Sends a listing or watch request to a member. Returns `None` on any failure.
    pub(crate) async fn ask_peer<T: DeserializeOwned>(&self, peer: PeerIx, call: Call) -> Option<T> {
        let answer = self.local.replications[0].send(CallPeer { peer, call });
        let payload = timeout(REQUEST_TIMEOUT, answer).await.ok()?.ok()?.ok()?;
        let Some(Answer::Reply(reply)) = frame::decode_answer(&payload) else { return None };
        decode(reply)
    }
}
