//! Both sides of `Ask::Blob`: copies chunks to and from their replicas.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{BlobError, Blobs, Hash, Result};
use crate::actors::runtime::task::join_all;
use crate::base::counters::Counter;
use crate::base::level::Level;
use crate::cluster::view::PeerIx;
use crate::protocol::blob::{ChunkReply, ChunkRequest, Name};
use crate::protocol::native::Ask;
use crate::protocol::native::frame::Call;
use crate::protocol::record::{decode, encode};

impl Blobs {
    /// Handles `Ask::Blob`.
    pub(crate) async fn answer_peer(&self, request: &[u8]) -> Vec<u8> {
        encode(&match decode(request) {
            Some(ChunkRequest::Status) => ChunkReply::Status(self.own_chunks().own),
            Some(request) => self.state.answer(request).await,
            None => ChunkReply::Failed,
        })
    }

    async fn ask(&self, peer: PeerIx, request: ChunkRequest) -> ChunkReply {
        let view = self.handles.view.load_full();
        if peer == view.me {
            return self.state.answer(request).await;
        } else if !view.may_answer(peer) {
            return ChunkReply::Failed;
        }
        let call = Call::ask(&Ask::Blob(&encode(&request)));
        self.handles.transfer(peer, call).await.unwrap_or(ChunkReply::Failed)
    }

    /// A member that misses the request catches up in its periodic sweep.
    pub(super) async fn request_sweeps(&self) {
        let view = self.handles.view.load_full();
        join_all(view.peers().map(|(peer, _)| self.ask(peer, ChunkRequest::Sweep))).await;
    }

    /// Sends a chunk to a member unless it has an intact copy.
    pub(super) async fn copy_to(&self, peer: PeerIx, hash: Hash, data: &Bytes) -> ChunkReply {
        match self.ask(peer, ChunkRequest::Has(hash)).await {
            ChunkReply::Missing => self.ask(peer, ChunkRequest::Put(hash, data.clone())).await,
            ChunkReply::Done => {
                self.state.count(Counter::BlobChunksDeduplicated);
                ChunkReply::Done
            }
            failure => failure,
        }
    }

    /// Succeeds if a quorum has the chunk. Waits for all reachable replicas, so that no backlog builds up.
    pub(super) async fn replicate(&self, hash: Hash, data: &Bytes) -> Result<()> {
        let view = self.handles.view.load_full();
        let route = view.route(Name::Chunk(hash).partition());
        let replies = join_all(route.replicas().map(|peer| self.copy_to(peer, hash, data))).await;
        let stored: BTreeSet<PeerIx> = route
            .replicas()
            .zip(&replies)
            .filter(|(_, reply)| **reply == ChunkReply::Done)
            .map(|(peer, _)| peer)
            .collect();
        if !stored.is_empty() && route.required(Level::Quorum).is_met_by(&|peer| stored.contains(peer)) {
            Ok(())
        } else if replies.contains(&ChunkReply::NoSpace) {
            Err(BlobError::NoSpace)
        } else {
            Err(BlobError::Unavailable(format!("too few replicas stored chunk {hash}")))
        }
    }

    /// Returns a verified chunk.
    pub(super) async fn fetch(&self, hash: Hash) -> Result<Bytes> {
        self.search(hash)
            .await?
            .ok_or_else(|| BlobError::Unavailable(format!("no member has an intact copy of chunk {hash}")))
    }

    /// Asks the chunk's replicas, and then the other members, which may not have handed it over yet. Returns `None` if
    /// every member has answered that it has no copy.
    pub(super) async fn search(&self, hash: Hash) -> Result<Option<Bytes>> {
        let view = self.handles.view.load_full();
        let route = view.route(Name::Chunk(hash).partition());
        let mut peers: Vec<PeerIx> = view.current_members().map(|(peer, _)| peer).collect();
        peers.sort_by_key(|peer| (*peer != view.me, !route.replicas().any(|replica| replica == *peer)));
        let mut result = Ok(None);
        for peer in peers {
            match self.ask(peer, ChunkRequest::Get(hash)).await {
                ChunkReply::Missing => continue,
                ChunkReply::Data(data) => {
                    let received = data.clone();
                    if peer == view.me || self.state.run(move |_| Hash::of(&received)).await? == hash {
                        return Ok(Some(data));
                    }
                }
                _ => {}
            }
            result = Err(BlobError::Unavailable(format!("no reachable member has an intact copy of chunk {hash}")));
        }
        result
    }
}
