//! Downloads. A download holds whole chunks only with a permit, and a client that stops reading loses it.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream, StreamExt};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{BlobError, Blobs, Hash, Result, admit, retry};
use crate::actors::runtime::task::spawn;
use crate::base::limits::READ_CHUNK_BYTES;

/// Chunks that a download fetches at once.
pub(super) const PREFETCH_CHUNKS: usize = 3;
/// How long a permit waits for its client while other downloads wait, and how many such intervals otherwise.
const STALL: Duration = Duration::from_millis(20);
const STALLS_MAX: usize = 250;
/// How long a permit lasts while other downloads wait.
const TIME_SLICE: Duration = Duration::from_millis(500);

/// The hashes and sizes of a blob's chunks.
type Chunks = Rc<[(Hash, u64)]>;

impl Blobs {
    /// Streams the part of a blob that lies in `range`.
    pub async fn read(&self, hash: Hash, range: Range<u64>) -> Result<LocalBoxStream<'static, Result<Bytes>>> {
        let manifest = self.manifest(hash).await?.ok_or(BlobError::NotFound)?;
        let range = range.start..range.end.min(manifest.size());
        let chunks = manifest.chunks.into();
        let (to, mut pieces) = mpsc::channel(1);
        let blobs = self.clone();
        spawn(async move {
            if let Err(error) = blobs.send(chunks, range, &to).await {
                // The client may have disconnected.
                let _ = to.send(Err(error)).await;
            }
        });
        Ok(stream::poll_fn(move |cx| pieces.poll_recv(cx)).boxed_local())
    }

    async fn send(&self, chunks: Chunks, mut range: Range<u64>, to: &mpsc::Sender<Result<Bytes>>) -> Result<()> {
        let permits = &self.state.downloads;
        let clock = self.handles.clock;
        let mut prefetch = PREFETCH_CHUNKS;

        'permits: while !range.is_empty() && to.reserve().await.is_ok() {
            let mut parts = self.read_chunks(chunks.clone(), range.clone(), prefetch).await?;
            let ends_at = clock.monotonic() + TIME_SLICE;
            while let Some(part) = parts.next().await.transpose()? {
                for piece in part.chunks(READ_CHUNK_BYTES) {
                    let Some(room) = self.wait_for_client(to).await else {
                        prefetch = 1;
                        continue 'permits;
                    };
                    // A slice would keep the whole chunk in memory.
                    room.send(Ok(Bytes::copy_from_slice(piece)));
                    range.start += piece.len() as u64;
                }

                if prefetch < PREFETCH_CHUNKS || permits.is_contended() && clock.monotonic() >= ends_at {
                    prefetch = PREFETCH_CHUNKS;
                    continue 'permits;
                }
            }
        }
        Ok(())
    }

    /// Returns `None` if the client is too slow to keep its permit, or has gone.
    async fn wait_for_client<'a, T>(&self, to: &'a mpsc::Sender<T>) -> Option<mpsc::Permit<'a, T>> {
        for _ in 0..STALLS_MAX {
            match timeout(STALL, to.reserve()).await {
                Ok(room) => return room.ok(),
                Err(_) if self.state.downloads.is_contended() => break,
                Err(_) => {}
            }
        }
        None
    }

    /// Takes a permit, which lasts until the stream is dropped.
    pub(super) async fn read_chunks(
        &self,
        chunks: Chunks,
        range: Range<u64>,
        prefetch: usize,
    ) -> Result<LocalBoxStream<'static, Result<Bytes>>> {
        let permit = admit(&self.state.downloads).await?;
        let blobs = self.clone();
        let mut start = 0;
        let parts = (0..chunks.len()).map(move |n| chunks[n]).filter_map(move |(hash, size)| {
            let [from, to] = [range.start, range.end].map(|offset| offset.saturating_sub(start).min(size) as usize);
            start += size;
            (from < to).then_some((hash, from..to))
        });
        let reads = stream::iter(parts).map(move |(hash, part)| {
            let _permit = &permit;
            let blobs = blobs.clone();
            async move { retry(|| blobs.fetch(hash)).await.map(|data| data.slice(part)) }
        });
        Ok(reads.buffered(prefetch).boxed_local())
    }
}
