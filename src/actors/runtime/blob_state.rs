//! The state that a node's blob transfers share, and access to its chunks without blocking an arbiter.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use ring::digest::Context;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::clock::Clock;
use super::task::spawn_blocking;
use crate::base::counters::{Counter, Counters};
use crate::base::hlc::UnixMs;
use crate::base::memory::NodeMemory;
use crate::base::mutex::lock;
use crate::config::Config;
use crate::disk::chunks::{self, ChunkStore};
use crate::disk::{Disk, OpenError, subdirectory};
use crate::net::Net;
use crate::protocol::blob::{ChunkReply, ChunkRequest, UploadId};

/// The least and most permits for transfers, and the memory that one permit buffers.
const UPLOADS: (usize, usize, usize) = (4, 16, 8 << 20);
const DOWNLOADS: (usize, usize, usize) = (8, 64, 4 << 20);
/// Within those bounds, each direction may use the memory limit divided by this.
const TRANSFER_SHARE: usize = 4;
/// Concurrent blocking tasks. The allocator retains memory for each thread that runs one.
const WORKERS_MAX: usize = 4;
/// Fits the largest chunk.
const READ_BUFFER_BYTES: usize = 2 << 20;

/// Bounds the transfers that buffer whole chunks. A slow transfer releases its permit if others wait.
pub(crate) struct TransferPermits {
    permits: Arc<Semaphore>,
    /// Each waiting transfer holds a clone.
    waiting: Arc<()>,
}

impl TransferPermits {
    /// Each permit buffers `factor` times as much as usual.
    fn new(memory: &NodeMemory, (min, max, bytes): (usize, usize, usize), factor: usize) -> Self {
        Self {
            permits: Arc::new(Semaphore::new(memory.share(TRANSFER_SHARE * bytes * factor, min.div_ceil(factor), max))),
            waiting: Arc::default(),
        }
    }

    pub(crate) async fn take(&self) -> Option<OwnedSemaphorePermit> {
        let _waiting = self.waiting.clone();
        self.permits.clone().acquire_owned().await.ok()
    }

    pub(crate) fn is_contended(&self) -> bool {
        Arc::strong_count(&self.waiting) > 1
    }
}

pub(crate) struct BlobState {
    pub(crate) chunks: Arc<ChunkStore>,
    pub(crate) started_ms: UnixMs,
    /// The node has tried to copy every chunk that it lacked when it started.
    pub(crate) has_caught_up: AtomicBool,
    pub(crate) is_simulated: bool,
    pub(crate) next_upload: AtomicU64,
    pub(crate) uploads: TransferPermits,
    pub(crate) downloads: TransferPermits,
    /// The hash states of recent uploads, each with the number of bytes that it covers.
    pub(crate) hashers: Mutex<VecDeque<(UploadId, u64, Context)>>,
    pub(crate) needs_sweep: AtomicBool,
    counters: Mutex<Counters>,
    workers: Arc<Semaphore>,
}

impl std::fmt::Debug for BlobState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BlobState").finish_non_exhaustive()
    }
}

impl BlobState {
    pub(crate) fn open(
        config: &Config,
        net: Net,
        clock: Clock,
        seed: u64,
        memory: &Arc<NodeMemory>,
        disk: Option<&Disk>,
    ) -> Result<Arc<Self>, OpenError> {
        let files = config.data_dir.as_ref().map(|path| subdirectory(path.join(chunks::DIRECTORY)));
        let place = files.as_ref().map(|files| files.place()).unwrap_or_default();
        let chunks = ChunkStore::open(files, config.fsync, disk.map(|disk| disk.space().clone()), memory.clone());

        Ok(Arc::new(Self {
            chunks: Arc::new(chunks.map_err(|error| OpenError::Io { place, error })?),
            started_ms: clock.unix_ms(),
            has_caught_up: false.into(),
            is_simulated: !matches!(net, Net::Os),
            next_upload: seed.into(),
            uploads: TransferPermits::new(memory, UPLOADS, clock.round_trip.batch_factor()),
            downloads: TransferPermits::new(memory, DOWNLOADS, 1),
            hashers: Mutex::default(),
            needs_sweep: false.into(),
            counters: Mutex::default(),
            workers: Arc::new(Semaphore::new(WORKERS_MAX)),
        }))
    }

    pub(crate) fn count(&self, counter: Counter) {
        lock(&self.counters).inc(counter);
    }

    pub(crate) fn counters(&self) -> Counters {
        lock(&self.counters).clone()
    }

    /// Runs `work` on the blocking thread pool, or inline in the simulator.
    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> io::Result<T> {
        if self.is_simulated {
            return Ok(work(self));
        }
        let state = self.clone();
        let (to, result) = oneshot::channel();
        self.queue(Box::new(move || {
            if !to.is_closed() {
                let _ = to.send(work(&state));
            }
        }));
        result.await.map_err(|_| io::Error::other("a blob task panicked or was cancelled"))
    }

    /// Waits for a worker in a task of its own. The caller may not be polled for seconds, as when it prefetches for a
    /// stalled client, and must not hold a worker meanwhile.
    fn queue(&self, task: Box<dyn FnOnce() + Send>) {
        let workers = self.workers.clone();
        tokio::spawn(async move {
            let _permit = workers.acquire().await;
            let _ = spawn_blocking(task).await;
        });
    }

    pub(crate) async fn answer(self: &Arc<Self>, request: ChunkRequest) -> ChunkReply {
        // The allocator is slow to reuse memory that another thread frees, so the reply is allocated here.
        let is_read = matches!(request, ChunkRequest::Get(_)) && !self.is_simulated;
        let buffer = Vec::with_capacity(if is_read { READ_BUFFER_BYTES } else { 0 });
        let error = match self.run(|state| state.execute(request, buffer)).await {
            Ok(Ok(reply)) => return reply,
            Ok(Err(error)) | Err(error) => error,
        };
        // A full disk is reported once, not for each chunk.
        if error.kind() != ErrorKind::StorageFull {
            tracing::warn!(%error, "cannot access a blob chunk");
        }
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => ChunkReply::NoSpace,
            ErrorKind::InvalidData => {
                self.count(Counter::BlobChunksCorrupt);
                ChunkReply::Missing
            }
            _ => ChunkReply::Failed,
        }
    }

    fn execute(&self, request: ChunkRequest, buffer: Vec<u8>) -> io::Result<ChunkReply> {
        match request {
            ChunkRequest::Has(hash) => {
                return Ok(self.chunks.get(hash)?.map_or(ChunkReply::Missing, |_| ChunkReply::Done));
            }
            ChunkRequest::Get(hash) => {
                return Ok(self.chunks.get_into(hash, buffer)?.map_or(ChunkReply::Missing, ChunkReply::Data));
            }
            ChunkRequest::Put(hash, data) => {
                self.chunks.put(hash, &data)?;
                self.count(Counter::BlobChunksStored);
            }
            ChunkRequest::Sweep => self.needs_sweep.store(true, Ordering::Relaxed),
            ChunkRequest::Status => return Ok(ChunkReply::Failed),
        }
        Ok(ChunkReply::Done)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn callers_that_are_not_polled_hold_no_worker() {
        let state = BlobState::open(&Config::on_port(0), Net::Os, Clock::os(), 0, &Arc::default(), None).unwrap();
        let busy = state.workers.acquire_many(WORKERS_MAX as u32).await.unwrap();
        let mut stalled: Vec<_> = (0..WORKERS_MAX).map(|_| Box::pin(state.run(|_| ()))).collect();
        assert!(stalled.iter_mut().all(|run| run.now_or_never().is_none()));
        drop(busy);
        let result = tokio::time::timeout(crate::base::test_cases::HANG_DEADLINE, state.run(|_| 7)).await;
        assert_eq!(result.unwrap().unwrap(), 7);
    }
}
