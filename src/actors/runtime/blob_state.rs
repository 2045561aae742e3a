//! The state that a node's blob transfers share, and access to its chunks without blocking an arbiter.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use ring::digest::Context;
use tokio::sync::Semaphore;

use crate::base::counters::{Counter, Counters};
use crate::config::Config;
use crate::disk::chunks::{self, ChunkStore, lock};
use crate::disk::{OpenError, subdirectory};
use crate::protocol::blob::{ChunkReply, ChunkRequest, UploadId};

/// Concurrent transfers. Each buffers a few chunks, so these limits bound the memory of all transfers.
const UPLOADS_MAX: usize = 16;
const DOWNLOADS_MAX: usize = 64;
/// Concurrent blocking tasks. The allocator retains memory for each thread that runs one.
const WORKERS_MAX: usize = 4;
/// Fits the largest chunk.
const READ_BUFFER_BYTES: usize = 2 << 20;
/// Space for chunks on a node that has neither a data directory nor a memory limit.
const MEMORY_BYTES_DEFAULT: u64 = 1 << 30;

pub(crate) struct BlobState {
    pub(crate) chunks: ChunkStore,
    pub(crate) is_simulated: bool,
    pub(crate) next_upload: AtomicU64,
    pub(crate) uploads: Arc<Semaphore>,
    pub(crate) downloads: Arc<Semaphore>,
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
    pub(crate) fn open(config: &Config, is_simulated: bool, seed: u64) -> Result<Arc<Self>, OpenError> {
        let files = config.data_dir.as_ref().map(|path| subdirectory(path.join(chunks::DIRECTORY)));
        let place = files.as_ref().map(|files| files.place()).unwrap_or_default();
        let memory = config.memory_bytes_max.unwrap_or(MEMORY_BYTES_DEFAULT);
        Ok(Arc::new(Self {
            chunks: ChunkStore::open(files, config.fsync, memory).map_err(|error| OpenError::Io { place, error })?,
            is_simulated,
            next_upload: seed.into(),
            uploads: Arc::new(Semaphore::new(UPLOADS_MAX)),
            downloads: Arc::new(Semaphore::new(DOWNLOADS_MAX)),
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
        let (state, permit) = (self.clone(), self.workers.clone().acquire_owned().await);
        let task = move || {
            let _permit = permit;
            work(&state)
        };
        Ok(tokio::task::spawn_blocking(task).await?)
    }

    pub(crate) async fn answer(self: &Arc<Self>, request: ChunkRequest) -> ChunkReply {
        // The allocator is slow to reuse memory that another thread frees, so the reply is allocated here.
        let is_read = matches!(request, ChunkRequest::Get(_)) && !self.is_simulated;
        let buffer = Vec::with_capacity(if is_read { READ_BUFFER_BYTES } else { 0 });
        let error = match self.run(|state| state.execute(request, buffer)).await {
            Ok(Ok(reply)) => return reply,
            Ok(Err(error)) | Err(error) => error,
        };
        tracing::warn!(%error, "cannot access a blob chunk");
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => ChunkReply::NoSpace,
            ErrorKind::InvalidData => {
                self.count(Counter::BlobChunksCorrupt);
                self.needs_sweep.store(true, Ordering::Relaxed);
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
        }
        Ok(ChunkReply::Done)
    }
}
