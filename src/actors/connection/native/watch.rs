//! Asks members for records, such as the pages of their watch logs.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use serde::de::DeserializeOwned;

use crate::actors::connection::handles::Handles;
use crate::actors::replication::call_peer_within;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::cluster::view::PeerIx;
use crate::protocol::native::Ask;
use crate::protocol::native::frame::{self, Call};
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
        decode(&self.call_peer(peer, call, REQUEST_TIMEOUT).await?)
    }

    /// Sends a request at once, and returns the bytes of its `Answer::Reply`. Returns `None` on any failure.
    pub(crate) fn call_peer(
        &self,
        peer: PeerIx,
        call: Call,
        wait: Duration,
    ) -> impl Future<Output = Option<Bytes>> + use<> {
        call_peer_within(&self.local.replications[0], peer, call, wait).map(|answer| {
            let payload = answer.ok()?;
            Some(payload.slice_ref(frame::decode_reply(&payload)?))
        })
    }

    /// Like [`Self::ask_peer`], for a large request or answer.
    pub(crate) async fn transfer<T: DeserializeOwned>(&self, peer: PeerIx, call: Call) -> Option<T> {
        let links = self.groups().map_or(&self.local.replications[0], |groups| &groups.bulk_links);
        // It may queue behind a whole batch of chunks.
        let payload = call_peer_within(links, peer, call, self.clock.allow(REQUEST_TIMEOUT, 100)).await.ok()?;
        decode(frame::decode_reply(&payload)?)
    }
}
