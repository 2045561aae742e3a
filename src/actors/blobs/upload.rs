//! Uploads: splits a stream into chunks, stores them and records the progress.

use std::fmt::Display;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use fastcdc::v2020::FastCDC;
use futures_util::future::try_join;
use futures_util::{Stream, StreamExt};
use ring::digest::{Context, SHA256};
use tokio::time::sleep;

use super::download::PREFETCH_CHUNKS;
use super::{BLOB_BYTES_MAX, BlobError, Blobs, Hash, Result, WAIT_MAX, admit, retry, upload_id};
use crate::actors::runtime::blob_state::TransferPermits;
use crate::actors::runtime::task::try_join_all;
use crate::actors::runtime::wait::wait_until;
use crate::base::mutex::lock;
use crate::base::user::DEFAULT_USER;
use crate::protocol::blob::{Name, State, Upload, UploadId};
use crate::protocol::history::Hex;

/// Average chunk size. Chunks have between half and twice this size. A change would defeat deduplication.
const CHUNK_BYTES: usize = 1 << 20;
const SIMULATED_CHUNK_BYTES: usize = 1 << 10;
/// Average chunks per batch. One batch is stored while the next is received.
const BATCH_CHUNKS: usize = 4;
/// How often a long append records its progress.
const CHECKPOINT_MS: u64 = 1_000;
const HASHERS_MAX: usize = 4_096;
/// What an upload receives before it asks for a permit, so that an idle client holds none. This grows to a chunk as the
/// upload does, which bounds the number of chunks.
const START_BYTES_MIN: usize = 128 << 10;
const START_SHARE: usize = 64;
/// How long a permit waits for a batch while other uploads wait.
const BATCH_WAIT: Duration = Duration::from_millis(200);

/// A request body.
struct Body<S> {
    stream: S,
    /// Received bytes that are in no batch yet.
    unread: Bytes,
    /// Set when the body has ended or failed.
    end: Option<Result<()>>,
}

impl<S: Stream<Item = Result<Bytes>> + Unpin> Body<S> {
    /// Appends to `buffer` until it has `limit` bytes or the body ends. Cancelling it loses nothing.
    async fn fill(&mut self, buffer: &mut Vec<u8>, limit: usize) {
        while buffer.len() < limit && !self.is_used_up() {
            if self.unread.is_empty() {
                match tokio::time::timeout(WAIT_MAX, self.stream.next()).await {
                    Ok(Some(Ok(bytes))) => self.unread = bytes,
                    Ok(Some(Err(error))) => self.end = Some(Err(error)),
                    Ok(None) => self.end = Some(Ok(())),
                    Err(_) => self.end = Some(Err(BlobError::Interrupted(format!("no data for {WAIT_MAX:?}")))),
                }
            }
            buffer.extend_from_slice(&self.unread.split_to(self.unread.len().min(limit - buffer.len())));
        }
    }

    fn is_used_up(&self) -> bool {
        self.end.is_some() && self.unread.is_empty()
    }
}

/// Splits a request body into chunks, under one permit.
struct Splitter<'a, S> {
    body: &'a mut Body<S>,
    /// The start of the next chunk. `hasher` and `size` include it.
    tail: Bytes,
    /// The bytes that were received before the permit.
    start: Vec<u8>,
    hasher: Option<Context>,
    size: u64,
    is_over: bool,
}

impl<S: Stream<Item = Result<Bytes>> + Unpin> Splitter<'_, S> {
    /// Returns no chunks only when the permit should be released.
    async fn next_batch(&mut self, blobs: &Blobs) -> Result<Vec<Bytes>> {
        if self.is_over {
            return Ok(Vec::new());
        }

        let average = if blobs.state.is_simulated { SIMULATED_CHUNK_BYTES } else { CHUNK_BYTES };
        let limit = BATCH_CHUNKS * blobs.handles.clock.round_trip.batch_factor() * average;
        let hashed = self.tail.len();
        let buffer = self.receive(limit, &blobs.state.uploads).await;
        self.size += (buffer.len() - hashed) as u64;
        if self.size > BLOB_BYTES_MAX {
            return Err(BlobError::TooLarge);
        }

        let mut hasher = self.hasher.take();
        let split = blobs.state.run(move |_| {
            if let Some(hasher) = &mut hasher {
                hasher.update(&buffer[hashed..]);
            }
            let cuts = FastCDC::new(&buffer, average / 2, average, average * 2);
            let chunks: Vec<Bytes> = cuts.map(|cut| buffer.slice(cut.offset..cut.offset + cut.length)).collect();
            (hasher, chunks)
        });
        let (hasher, mut chunks) = split.await?;

        self.hasher = hasher;
        if !self.is_over {
            self.tail = chunks.pop().unwrap_or_default();
        }
        Ok(chunks)
    }

    /// Returns the tail and what follows it, up to `limit` bytes. A slow client loses its permit if others wait.
    async fn receive(&mut self, limit: usize, permits: &TransferPermits) -> Bytes {
        let mut buffer = Vec::with_capacity(limit);
        buffer.extend_from_slice(&self.tail);
        buffer.extend(std::mem::take(&mut self.start));
        let is_displaced = async {
            sleep(BATCH_WAIT).await;
            wait_until(BATCH_WAIT, &|| permits.is_contended()).await;
        };
        self.is_over = tokio::select! {
            biased;
            () = self.body.fill(&mut buffer, limit) => self.body.is_used_up(),
            () = is_displaced => true,
        };
        buffer.into()
    }
}

impl Blobs {
    /// Stores a whole blob, and returns its hash and size.
    pub async fn put<E: Display>(
        &self,
        body: impl Stream<Item = std::result::Result<Bytes, E>>,
    ) -> Result<(Hash, u64)> {
        let id = self.begin(None).await?;
        if let Err(error) = self.append(id, 0, body).await {
            // If this fails too, the upload expires.
            let _ = self.abort(id).await;
            return Err(error);
        }
        self.finish(id, None).await
    }

    /// Starts an upload, which any node can continue.
    pub async fn begin(&self, size: Option<u64>) -> Result<UploadId> {
        if size.is_some_and(|size| size > BLOB_BYTES_MAX) {
            return Err(BlobError::TooLarge);
        }
        let active_ms = self.handles.clock.unix_ms();
        let identity = &self.handles.identity;
        let sequence = self.state.next_upload.fetch_add(1, Ordering::Relaxed);
        let unique = Hash::of(format!("{} {} {active_ms} {sequence}", identity.node, identity.incarnation).as_bytes());
        let id = upload_id::new(active_ms, &unique, self.user.as_ref().map_or(DEFAULT_USER, |user| user.name()));
        self.swap(id, None, Some(&Upload { state: State::Open { active_ms }, chunks: Vec::new() })).await?;
        Ok(id)
    }

    /// Returns the number of bytes that an upload has stored.
    pub async fn offset(&self, id: UploadId) -> Result<u64> {
        let upload = self.own_upload(id).await?.filter(|upload| upload.state != State::Discarded);
        Ok(upload.ok_or(BlobError::UnknownUpload)?.size())
    }

    /// Reads an upload. Another user's upload counts as absent.
    async fn own_upload(&self, id: UploadId) -> Result<Option<Upload>> {
        let is_own = self.user.as_ref().is_none_or(|user| upload_id::is_accessible_to(id, user.name()));
        if is_own { self.upload(id).await } else { Ok(None) }
    }

    async fn open_upload(&self, id: UploadId) -> Result<Upload> {
        self.own_upload(id)
            .await?
            .filter(|upload| matches!(upload.state, State::Open { .. }))
            .ok_or(BlobError::UnknownUpload)
    }

    /// Adds content and returns the new offset. `NoSpace` and `TooLarge` abort the upload. After other errors, it
    /// continues at [`Self::offset`].
    pub async fn append<E: Display>(
        &self,
        id: UploadId,
        offset: u64,
        body: impl Stream<Item = std::result::Result<Bytes, E>>,
    ) -> Result<u64> {
        let body = pin!(body.map(|part| part.map_err(|error| BlobError::Interrupted(error.to_string()))));
        let result = Box::pin(self.store_body(id, offset, body)).await;
        if matches!(result, Err(BlobError::NoSpace | BlobError::TooLarge)) {
            let _ = self.abort(id).await;
        }
        result
    }

    async fn store_body(
        &self,
        id: UploadId,
        mut offset: u64,
        stream: impl Stream<Item = Result<Bytes>> + Unpin,
    ) -> Result<u64> {
        let mut body = Body { stream, unread: Bytes::new(), end: None };
        let first = offset;
        while !body.is_used_up() {
            let mut start = Vec::new();
            body.fill(&mut start, (offset as usize / START_SHARE).clamp(START_BYTES_MIN, CHUNK_BYTES)).await;
            offset = self.store_with_permit(id, offset, offset == first, start, &mut body).await?;
        }
        body.end.transpose().map(|_| offset)
    }

    /// Stores `start` and what follows it, and records the progress, so that only a permit holds memory.
    async fn store_with_permit(
        &self,
        id: UploadId,
        offset: u64,
        is_first: bool,
        start: Vec<u8>,
        body: &mut Body<impl Stream<Item = Result<Bytes>> + Unpin>,
    ) -> Result<u64> {
        let _permit = admit(&self.state.uploads).await?;
        let mut saved = self.open_upload(id).await?;
        if saved.size() != offset {
            return Err(BlobError::WrongOffset(saved.size()));
        }

        // An earlier request's last chunk is split again, so that boundaries depend only on the content. Doing so for
        // every permit would store the same bytes many times.
        let mut upload = saved.clone();
        let tail = match upload.chunks.pop_if(|_| is_first) {
            Some((hash, _)) => retry(|| self.fetch(hash)).await?,
            None => Bytes::new(),
        };
        let mut splitter =
            Splitter { body, tail, start, hasher: self.take_hasher(id, offset), size: offset, is_over: false };

        let mut batch = self.next_chunks(id, &mut splitter).await?;
        let mut saved_ms = self.handles.clock.unix_ms();
        while !batch.is_empty() {
            let copies = try_join_all(batch.iter().map(|(hash, data)| retry(|| self.replicate(*hash, data))));
            let (_, next) = try_join(copies, self.next_chunks(id, &mut splitter)).await?;
            upload.chunks.extend(batch.iter().map(|(hash, data)| (*hash, data.len() as u64)));
            batch = next;

            let active_ms = self.handles.clock.unix_ms();
            let is_due = active_ms >= saved_ms + self.handles.clock.round_trip.allow_ms(CHECKPOINT_MS, 40);
            if (batch.is_empty() || is_due) && upload.size() >= offset {
                upload.state = State::Open { active_ms };
                self.swap(id, Some(&saved), Some(&upload)).await?;
                saved = upload.clone();
                saved_ms = active_ms;
            }
        }

        if let Some(hasher) = splitter.hasher {
            let mut hashers = lock(&self.state.hashers);
            hashers.push_front((id, splitter.size, hasher));
            hashers.truncate(HASHERS_MAX);
        }
        Ok(splitter.size)
    }

    /// Receives a batch and stores its references. They come first, so that no sweep removes a copy that this upload
    /// counts.
    async fn next_chunks(
        &self,
        id: UploadId,
        splitter: &mut Splitter<'_, impl Stream<Item = Result<Bytes>> + Unpin>,
    ) -> Result<Vec<(Hash, Bytes)>> {
        let refer = async |data: Bytes| {
            let (hash, data) = self.state.run(move |_| (Hash::of(&data), data)).await?;
            self.set_reference(Name::Chunk(hash), id, true).await.map(|()| (hash, data))
        };
        try_join_all(splitter.next_batch(self).await?.into_iter().map(refer)).await
    }

    /// Returns the hash state after `size` bytes, if they all passed through this node.
    fn take_hasher(&self, id: UploadId, size: u64) -> Option<Context> {
        if size == 0 {
            return Some(Context::new(&SHA256));
        }
        let mut hashers = lock(&self.state.hashers);
        let index = hashers.iter().position(|(upload, hashed, _)| (*upload, *hashed) == (id, size))?;
        hashers.remove(index).map(|(_, _, hasher)| hasher)
    }

    async fn content_hash(&self, id: UploadId, upload: &Upload) -> Result<Hash> {
        let finish =
            |hasher: Context| -> Hash { Hex(hasher.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")) };
        if let Some(hasher) = self.take_hasher(id, upload.size()) {
            return Ok(finish(hasher));
        }
        let mut hasher = Context::new(&SHA256);
        let mut parts = self.read_chunks(upload.chunks[..].into(), 0..u64::MAX, PREFETCH_CHUNKS).await?;
        while let Some(part) = parts.next().await.transpose()? {
            let update = self.state.run(move |_| {
                hasher.update(&part);
                hasher
            });
            hasher = update.await?;
        }
        Ok(finish(hasher))
    }

    /// Makes an upload a blob, and returns its hash and size. The call can be repeated.
    pub async fn finish(&self, id: UploadId, expected: Option<Hash>) -> Result<(Hash, u64)> {
        let upload = self.own_upload(id).await?.ok_or(BlobError::UnknownUpload)?;
        let hash = match upload.state {
            State::Open { .. } => self.content_hash(id, &upload).await?,
            State::Finished(hash) => hash,
            State::Discarded => return Err(BlobError::UnknownUpload),
        };
        if expected.is_some_and(|expected| expected != hash) {
            return Err(BlobError::HashMismatch);
        }
        self.set_reference(Name::Blob(hash), id, true).await?;
        self.swap(id, Some(&upload), Some(&Upload { state: State::Finished(hash), ..upload.clone() })).await?;
        // One manifest is enough. Any that remain are removed with the blob.
        let _ = self.discard_manifests(hash, Some(id)).await;
        // Frees the chunks that were split again. For a small blob, the periodic sweep is enough.
        if upload.chunks.len() > BATCH_CHUNKS {
            self.request_sweeps().await;
        }
        Ok((hash, upload.size()))
    }

    /// Discards an unfinished upload.
    pub async fn abort(&self, id: UploadId) -> Result<()> {
        self.discard(id, &self.open_upload(id).await?).await?;
        self.request_sweeps().await;
        Ok(())
    }
}
