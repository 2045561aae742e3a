//! The background task that verifies, moves and collects a node's chunks, and expires abandoned uploads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join, join3};
use futures_util::stream::{self, StreamExt};
use tokio::time::sleep;

use super::{BlobError, Blobs, Hash, Result, records};
use crate::actors::runtime::task::join_all;
use crate::base::counters::Counter;
use crate::base::slot::Partition;
use crate::cluster::view::View;
use crate::jobs::list::PAGE_MAX;
use crate::protocol::blob::{ChunkReply, ChunkRequest, Name, State, Upload, UploadId};

const TICK: Duration = Duration::from_secs(1);
/// Interval of the sweeps that no event triggers.
const PERIOD: Duration = Duration::from_secs(60);
/// How long an upload may make no progress.
const IDLE_MS: u64 = 3_600_000;
const SIMULATED_IDLE_MS: u64 = 4_000;
/// Files of an earlier process that one sweep verifies.
const VERIFIED_MAX: usize = 64;
const STEPS_IN_FLIGHT: usize = 8;

impl Blobs {
    /// Runs until the node stops.
    pub(crate) async fn maintain(self) {
        join3(self.sync_periodically(), self.sweep_when_needed(), self.repair_continuously()).await;
    }

    async fn sync_periodically(&self) {
        loop {
            sleep(TICK).await;
            if !self.state.chunks.is_empty()
                && let Ok(Err(error)) = self.state.run(|state| state.chunks.sync()).await
            {
                tracing::error!(%error, "cannot sync blob chunks");
            }
        }
    }

    async fn sweep_when_needed(&self) {
        let mut swept_view = self.handles.view.load_full();
        let mut swept_at = self.handles.clock.monotonic();
        loop {
            sleep(TICK).await;
            let view = self.handles.view.load_full();
            let is_due = self.state.is_simulated || swept_at.elapsed() >= PERIOD || !Arc::ptr_eq(&view, &swept_view);
            if self.state.needs_sweep.swap(false, Ordering::Relaxed) || is_due {
                swept_view = view;
                swept_at = self.handles.clock.monotonic();
                if let Err(error) = self.sweep().await {
                    tracing::debug!(%error, "the blob sweep will be repeated");
                    self.state.needs_sweep.store(true, Ordering::Relaxed);
                }
                if !self.state.is_simulated {
                    // Leave time for requests between long sweeps.
                    sleep(swept_at.elapsed().min(PERIOD)).await;
                }
            }
        }
    }

    async fn sweep(&self) -> Result<()> {
        let mut names = Vec::new();
        loop {
            let page = self.handles.local.list_jobs(&records::query(names.last().copied(), PAGE_MAX)).await;
            let page = page.map_err(|_| BlobError::Busy)?;
            let known = names.len();
            names.extend(page.iter().filter_map(|position| Name::parse(&position.id)));
            if names.len() - known < PAGE_MAX {
                break;
            }
        }
        self.forget_unrecorded(&names);
        if names.is_empty() && self.state.chunks.is_empty() {
            return Ok(());
        }
        let (records, chunks) = join(self.sweep_records(&names), self.sweep_chunks(&names)).await;
        records.and(chunks)
    }

    /// Stops expecting the chunks of other nodes' partitions once their records are gone.
    fn forget_unrecorded(&self, names: &[Name]) {
        let view = self.handles.view.load();
        let recorded: BTreeSet<Hash> = names.iter().filter_map(|name| name.chunk()).collect();
        let is_expected = |hash: &Hash, partition| {
            recorded.contains(hash) || view.route(partition).replicas().any(|peer| peer == view.me)
        };
        self.state.chunks.missing().0.retain(|hash, chunk| is_expected(hash, chunk.partition));
    }

    /// Checks the records that this node coordinates against their uploads.
    async fn sweep_records(&self, names: &[Name]) -> Result<()> {
        let view = self.handles.view.load_full();
        let coordinated =
            names.iter().copied().filter(|name| view.route(name.partition()).serving.first() == Some(&view.me));
        let (references, read) = run_all(coordinated.map(|name| async move {
            match name {
                Name::Upload(id) => Ok((name, BTreeSet::from([id]))),
                Name::Blob(_) | Name::Chunk(_) => Ok((name, self.references(name).await?)),
            }
        }))
        .await;
        let mut by_upload = BTreeMap::<UploadId, Vec<Name>>::new();
        for (name, uploads) in references {
            for id in uploads {
                by_upload.entry(id).or_default().push(name);
            }
        }
        let (changed, swept) = run_all(by_upload.into_iter().map(|(id, names)| self.sweep_upload(id, names))).await;
        if changed.contains(&true) {
            self.request_sweeps().await;
        }
        read.and(swept)
    }

    /// Expires an upload, and removes it from those of `names` that it does not need. Returns true after a change.
    async fn sweep_upload(&self, id: UploadId, mut names: Vec<Name>) -> Result<bool> {
        let idle_ms = if self.state.is_simulated { SIMULATED_IDLE_MS } else { IDLE_MS };
        names.retain(|name| !matches!(name, Name::Upload(_)));
        let view = self.handles.view.load_full();

        match self.upload(id).await? {
            Some(Upload { state: State::Open { .. }, .. }) if injected_bug!(CollectedUpload) => {}
            Some(Upload { state: State::Open { active_ms }, .. })
                if self.handles.clock.unix_ms() < active_ms + idle_ms =>
            {
                return Ok(false);
            }
            Some(upload @ Upload { state: State::Finished(_), .. }) => {
                let needed: BTreeSet<Hash> = upload.chunks.iter().map(|(hash, _)| *hash).collect();
                names.retain(|name| matches!(name, Name::Chunk(hash) if !needed.contains(hash)));
                if names.is_empty() {
                    return Ok(false);
                }
                // The read may have returned a write that no quorum has stored.
                self.swap(id, Some(&upload), Some(&upload)).await?;
            }
            Some(upload) => self.discard(id, &upload).await?,
            None if names.is_empty() || !self.is_absence_final(&view) => return Ok(false),
            None => {}
        }

        run_all(names.into_iter().map(|name| self.set_reference(name, id, false))).await.1.map(|()| true)
    }

    /// Returns true if a record that a quorum read has not found since `view` does not exist. A member that is still
    /// joining may have the only copy, and repair brings the records of a blob one partition at a time. A later view
    /// starts another sweep.
    fn is_absence_final(&self, view: &View) -> bool {
        let is_settled = |view: &View| {
            Partition::all().map(|partition| view.route(partition)).all(|route| route.holders == route.owners)
        };
        is_settled(view) && is_settled(&self.handles.view.load())
    }

    /// Makes the stored chunks match the records that this node owns.
    async fn sweep_chunks(&self, names: &[Name]) -> Result<()> {
        let view = self.handles.view.load_full();
        let owned = names.iter().filter(|name| view.route(name.partition()).owners.contains(&view.me));
        let wanted: BTreeSet<Hash> = owned.filter_map(|name| name.chunk()).collect();
        let stored = self.state.run(|state| state.chunks.mark_all()).await?;
        // A repair that ended just as a new record arrived has stopped expecting its chunk.
        for hash in wanted.iter().filter(|hash| !stored.contains_key(hash)) {
            self.state.chunks.expect(*hash, 0);
        }
        for hash in wanted.iter().filter(|hash| stored.get(hash) == Some(&false)).take(VERIFIED_MAX) {
            self.state.answer(ChunkRequest::Has(*hash)).await;
            self.state.needs_sweep.store(true, Ordering::Relaxed);
        }
        let recorded: BTreeSet<Hash> = names.iter().filter_map(|name| name.chunk()).collect();
        let unwanted = stored.keys().filter(|hash| !wanted.contains(hash));
        run_all(unwanted.map(|hash| self.release(*hash, recorded.contains(hash)))).await.1
    }

    /// Removes a chunk if nothing refers to it, or after copying it to all its owners.
    async fn release(&self, hash: Hash, has_local_record: bool) -> Result<()> {
        let before = self.handles.view.load_full();
        let is_needed = !self.references(Name::Chunk(hash)).await?.is_empty();

        if is_needed {
            let view = self.handles.view.load_full();
            let owners = &view.route(Name::Chunk(hash).partition()).owners;
            if owners.is_empty() || owners.iter().any(|owner| *owner == view.me || !view.is_alive(*owner)) {
                return Ok(());
            }
            let data = self.fetch(hash).await?;
            self.state.run(move |state| state.chunks.mark(hash)).await?;
            let replies = join_all(owners.iter().map(|owner| self.copy_to(*owner, hash, &data))).await;
            if replies.iter().any(|reply| *reply != ChunkReply::Done) {
                return Err(BlobError::Unavailable(format!("an owner did not store chunk {hash}")));
            }
        } else if !self.is_absence_final(&before) {
            return Ok(());
        } else if has_local_record {
            // The owners may not have received the record yet. This node drops it once they have.
            return Err(BlobError::Busy);
        }

        if !self.state.run(move |state| state.chunks.remove_marked(hash)).await?? {
            return Err(BlobError::Busy);
        }
        if is_needed {
            // The node may own the partition again before it has dropped the record.
            self.state.chunks.expect(hash, 0);
        }

        self.state.count(Counter::BlobChunksCollected);
        Ok(())
    }
}

/// Runs every step even if some fail. Returns the values and the last error.
pub(super) async fn run_all<T>(steps: impl Iterator<Item = impl Future<Output = Result<T>>>) -> (Vec<T>, Result<()>) {
    let mut results = stream::iter(steps).buffer_unordered(STEPS_IN_FLIGHT);
    let mut values = Vec::new();
    let mut outcome = Ok(());
    while let Some(result) = results.next().await {
        match result {
            Ok(value) => values.push(value),
            Err(error) => outcome = Err(error),
        }
    }
    (values, outcome)
}
