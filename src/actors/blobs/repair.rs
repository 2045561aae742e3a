//! Fetches the chunks that this node lacks, and reports which copies are missing or lost in the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::sweep::run_all;
use super::{BlobError, Blobs, Hash, Result};
use crate::actors::runtime::task::join_all;
use crate::base::counters::Counter;
use crate::base::hlc::UnixMs;
use crate::base::id::NodeId;
use crate::cluster::view::View;
use crate::disk::missing_chunks::{MissingChunk, Search};
use crate::protocol::blob::{ChunkReply, ChunkRequest, ChunkStatus, Name, State};
use crate::protocol::native::Ask;
use crate::protocol::native::frame::Call;
use crate::protocol::record::encode;

const TICK: Duration = Duration::from_millis(100);
/// An upload stores a chunk's record first. The chunk itself counts as missing once the record is this old.
const UPLOAD_MS: u64 = 2_000;
const RETRY_MS: u64 = 1_000;
const SLOW_RETRY_MS: u64 = 5_000;
const REPAIRS_PER_ROUND: usize = 256;
/// Chunks in the simulator are tiny. This is the time that real ones would take.
const SIMULATED_COPY: Duration = Duration::from_millis(400);
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// The most lost blobs that a member names.
const LOST_NAMED_MAX: usize = 1_000;

/// The state of the chunks on all live members.
pub(crate) struct ClusterChunks {
    pub(crate) own: ChunkStatus,
    /// This node has yet to ask for some of the chunks that it lacks.
    pub(crate) is_catching_up: bool,
    /// The other members, each with its answer. There are none if this node has no part in any blob.
    pub(crate) others: Vec<(NodeId, Option<ChunkStatus>)>,
}

impl ClusterChunks {
    pub(crate) fn statuses(&self) -> impl Iterator<Item = &ChunkStatus> {
        self.others.iter().filter_map(|(_, status)| status.as_ref()).chain([&self.own])
    }

    pub(crate) fn lost(&self) -> BTreeSet<Hash> {
        self.statuses().flat_map(|status| status.lost.iter().copied()).collect()
    }
}

impl Blobs {
    /// Returns true if this node should have the chunk by now.
    fn is_overdue(&self, view: &View, chunk: &MissingChunk, now: UnixMs) -> bool {
        let is_uploading = chunk.written_ms > self.state.started_ms
            && now < chunk.written_ms + self.handles.clock.round_trip.allow_ms(UPLOAD_MS, 100);
        !is_uploading && view.owned().contains(chunk.partition)
    }

    /// The state of the chunks on this node alone.
    pub(crate) fn own_chunks(&self) -> ClusterChunks {
        let view = self.handles.view.load();
        let now = self.handles.clock.unix_ms();
        let mut status = ChunkStatus::default();
        let mut has_untried = false;
        for chunk in self.state.chunks.missing().0.values().filter(|chunk| self.is_overdue(&view, chunk, now)) {
            if let Search::Absent(blobs) = &chunk.search {
                status.lost.extend(blobs.iter().take(LOST_NAMED_MAX.saturating_sub(status.lost.len())));
            } else {
                status.missing += 1;
                status.partitions.insert(chunk.partition.0);
                has_untried |= chunk.search == Search::NotTried;
            }
        }
        ClusterChunks { own: status, is_catching_up: has_untried, others: Vec::new() }
    }

    pub(crate) async fn cluster_chunks(&self) -> ClusterChunks {
        let view = self.handles.view.load_full();
        let own = self.own_chunks();
        let has_part = !self.state.chunks.is_empty() || own.own != ChunkStatus::default();
        let others = view.others().filter(|(peer, _)| has_part && view.is_alive(*peer)).map(async |(peer, details)| {
            let call = Call::ask(&Ask::Blob(&encode(&ChunkRequest::Status)));
            let status =
                match timeout(self.handles.clock.allow(STATUS_TIMEOUT, 2), self.handles.ask_peer(peer, call)).await {
                    Ok(Some(ChunkReply::Status(status))) => Some(status),
                    // Release 0.2.0 does not know the request.
                    Ok(Some(_)) => Some(ChunkStatus::default()),
                    _ => None,
                };
            (details.member.id.clone(), status)
        });
        ClusterChunks { others: join_all(others).await, ..own }
    }

    /// Runs until the node stops.
    pub(super) async fn repair_continuously(&self) {
        loop {
            let due = self.due_chunks();
            if due.is_empty() {
                sleep(TICK).await;
            }
            let _ = run_all(due.into_iter().map(async |(hash, before)| {
                self.record_search(hash, self.repair(hash, before).await);
                Ok(())
            }))
            .await;
            tokio::task::yield_now().await;
        }
    }

    fn due_chunks(&self) -> Vec<(Hash, Search)> {
        let view = self.handles.view.load();
        let now = self.handles.clock.unix_ms();
        let missing = self.state.chunks.missing();
        let due = || missing.0.iter().filter(|(_, chunk)| chunk.retry_ms <= now && self.is_overdue(&view, chunk, now));
        // Repeated searches must not keep a chunk from its first one.
        let new = due().filter(|(_, chunk)| chunk.retry_ms == 0);
        let old = due().filter(|(_, chunk)| chunk.retry_ms > 0);
        new.chain(old).take(REPAIRS_PER_ROUND).map(|(hash, chunk)| (*hash, chunk.search.clone())).collect()
    }

    /// Returns `None` if the chunk is stored now, or nothing refers to it.
    async fn repair(&self, hash: Hash, before: Search) -> Result<Option<Search>> {
        if self.state.answer(ChunkRequest::Has(hash)).await == ChunkReply::Done {
            return Ok(None);
        } else if !self.state.chunks.may_have_room() {
            return Err(BlobError::NoSpace);
        } else if self.state.is_simulated {
            sleep(SIMULATED_COPY).await;
        }
        let Some(data) = self.search(hash).await? else { return self.classify_absent(hash, before).await };
        if self.state.answer(ChunkRequest::Put(hash, data)).await != ChunkReply::Done {
            return Err(BlobError::NoSpace);
        }
        self.state.count(Counter::BlobChunksRepaired);
        Ok(None)
    }

    async fn classify_absent(&self, hash: Hash, before: Search) -> Result<Option<Search>> {
        let uploads = self.references(Name::Chunk(hash)).await?;
        let mut blobs = Vec::new();
        if uploads.is_empty() {
            return Ok(None);
        } else if matches!(before, Search::NotTried | Search::Failed) {
            return Ok(Some(Search::NotFound));
        }
        for id in uploads {
            if let Some(upload) = self.upload(id).await?
                && let State::Finished(blob) = upload.state
                && upload.chunks.iter().any(|(chunk, _)| *chunk == hash)
            {
                blobs.push(blob);
            }
        }
        let newly_affected =
            blobs.iter().filter(|blob| !matches!(&before, Search::Absent(known) if known.contains(blob)));
        for blob in newly_affected {
            tracing::error!(%blob, chunk = %hash, "a blob has lost a chunk; upload it again or delete it");
        }
        Ok(Some(Search::Absent(blobs)))
    }

    fn record_search(&self, hash: Hash, result: Result<Option<Search>>) {
        let is_persistent = matches!(result, Ok(Some(Search::Absent(_))) | Err(BlobError::NoSpace));
        let mut missing = self.state.chunks.missing();
        let delay_ms = if is_persistent { SLOW_RETRY_MS } else { RETRY_MS };
        match (result.unwrap_or(Some(Search::Failed)), missing.0.get_mut(&hash)) {
            (Some(search), Some(chunk)) => {
                chunk.search = search;
                chunk.retry_ms = self.handles.clock.unix_ms() + delay_ms;
            }
            _ => _ = missing.0.remove(&hash),
        }
    }
}
