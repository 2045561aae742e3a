//! Blobs: large contents that are streamed, and stored under their SHA-256.
//!
//! ```no_run
//! # async fn example(client: trellis::client::Client) -> Result<(), trellis::client::blob::TransferError> {
//! let blob = client.put_blob(&b"any AsyncRead"[..]).await?;
//! let mut content = Vec::new();
//! client.get_blob(blob.hash, &mut content).await?;
//! # Ok(())
//! # }
//! ```
//!
//! The client's timeout applies to each part of up to 8 MiB, not to a whole transfer.

use std::ops::Range;
use std::pin::pin;
use std::str::FromStr;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use ring::digest::{Context, SHA256};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::{Address, Applied, Client, Error, ErrorKind, RequestOverrides, Result};
use crate::protocol::blob::UploadId;
pub use crate::protocol::blob_request::Blob;
use crate::protocol::blob_request::{READ_BYTES_MAX, Request};
use crate::protocol::history::Hex;
use crate::protocol::native::{Answer, Ask, decode_payload};

/// A SHA-256. It is displayed as, and parsed from, 64 hexadecimal digits.
pub type BlobHash = Hex<32>;

/// The error message for a node without blobs. Public only for `trellis-cli`.
#[doc(hidden)]
pub const UNSUPPORTED: &str = "ERR the node runs an older release without blobs; upgrade it";
/// Content in one upload request. The node stores the last chunk of each part twice, so parts are large.
const PART_BYTES_MAX: usize = 8 << 20;
/// Attempts of an upload request, each with the client's timeout.
const UPLOAD_ATTEMPTS_MAX: u32 = 4;
/// Parts of one download that are in flight.
const READS_IN_FLIGHT: usize = 2;

/// Why a transfer failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// A request to the cluster failed.
    #[error(transparent)]
    Request(#[from] Error),
    /// The caller's reader or writer failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The downloaded content has another hash.
    #[error("the downloaded content does not match its hash")]
    Mismatch,
}

/// Identifies an unfinished upload. Another process can resume it from its text form, `ID@HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upload {
    id: UploadId,
    /// The preferred node. Any other has to read the content again to compute its hash.
    node: Address,
}

impl fmt::Display for Upload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.id, self.node)
    }
}

impl FromStr for Upload {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (id, node) = text.split_once('@').ok_or("expected ID@HOST:PORT")?;
        Ok(Self { id: id.parse()?, node: node.into() })
    }
}

impl Client {
    /// Uploads a blob. To resume after a failure, use [`Self::begin_upload`] and [`Self::send_upload`] instead.
    ///
    /// # Errors
    /// Fails if a request or the reader fails. No partial blob is stored.
    pub async fn put_blob(&self, content: impl AsyncRead + Unpin) -> Result<Blob, TransferError> {
        self.send_upload(&self.begin_upload(None).await?, content, |_| ()).await
    }

    /// Starts a resumable upload of `size` bytes, if the size is known.
    ///
    /// # Errors
    /// Fails if the size exceeds the limit, or the request fails.
    pub async fn begin_upload(&self, size: Option<u64>) -> Result<Upload> {
        let mut node = self.upload_node()?;
        Ok(Upload { id: self.upload_request(&mut node, Request::Begin { size }).await?, node })
    }

    /// Sends the part of `content` that the upload lacks, and stores the blob. `content` always starts at the blob's
    /// first byte. `progress` receives the size of each part that was sent or skipped.
    ///
    /// # Errors
    /// Fails if a request or the reader fails; call it again to resume. Also fails if the content differs from what
    /// an earlier call sent.
    pub async fn send_upload(
        &self,
        upload: &Upload,
        mut content: impl AsyncRead + Unpin,
        mut progress: impl FnMut(u64),
    ) -> Result<Blob, TransferError> {
        let is_member = self.inner.table().members().contains(&upload.node);
        let mut node = if is_member { upload.node.clone() } else { self.upload_node()? };
        let id = upload.id;
        let mut received: u64 = self.upload_request(&mut node, Request::Offset { upload: id }).await?;

        let mut digest = Context::new(&SHA256);
        let mut start = 0;
        loop {
            let mut part = Vec::with_capacity(PART_BYTES_MAX);
            let length = (&mut content).take(PART_BYTES_MAX as u64).read_to_end(&mut part).await? as u64;
            if length == 0 {
                break;
            }
            digest.update(&part);
            let part = Bytes::from(part);

            while (start..start + length).contains(&received) {
                let data = part.slice((received - start) as usize..);
                received =
                    self.upload_request(&mut node, Request::Append { upload: id, offset: received, data }).await?;
            }
            start += length;
            progress(length);
        }

        let hash = Hex(digest.finish().as_ref().try_into().expect("SHA-256 has 32 bytes"));
        Ok(self.upload_request(&mut node, Request::Finish { upload: id, hash }).await?)
    }

    /// Writes a blob to `to` and verifies its hash. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if a request or the writer fails, or the hash differs. Part of the blob may have been written.
    pub async fn get_blob(
        &self,
        hash: BlobHash,
        mut to: impl AsyncWrite + Unpin,
    ) -> Result<Option<Blob>, TransferError> {
        let Some(blob) = self.stat_blob(hash).await? else { return Ok(None) };
        let mut digest = Context::new(&SHA256);
        let mut parts = pin!(self.read_blob(hash, 0..blob.size));
        while let Some(part) = parts.try_next().await? {
            digest.update(&part);
            to.write_all(&part).await?;
        }
        to.flush().await?;
        if digest.finish().as_ref() == hash.0 { Ok(Some(blob)) } else { Err(TransferError::Mismatch) }
    }

    /// Streams a byte range of a blob, up to the blob's end. A missing blob is an error.
    pub fn read_blob(&self, hash: BlobHash, range: Range<u64>) -> impl Stream<Item = Result<Bytes>> {
        let end = range.end;
        let reads = stream::iter(range.step_by(READ_BYTES_MAX)).map(move |offset| {
            let length = (end - offset).min(READ_BYTES_MAX as u64);
            self.blob_request::<Bytes>(None, Request::Read { hash, offset, length })
        });
        reads.buffered(READS_IN_FLIGHT).try_take_while(|part| std::future::ready(Ok(!part.is_empty())))
    }

    /// Returns a blob's size, or `None` if it does not exist.
    ///
    /// # Errors
    /// Returns an [`Error`] if the request fails.
    pub async fn stat_blob(&self, hash: BlobHash) -> Result<Option<Blob>> {
        self.blob_request(None, Request::Stat(hash)).await
    }

    /// Lists all blobs.
    pub fn list_blobs(&self) -> impl Stream<Item = Result<Blob>> {
        let pages = stream::try_unfold(Some(None), move |next| async move {
            let Some(cursor) = next else { return Ok::<_, Error>(None) };
            let (blobs, cursor): (Vec<Blob>, Option<_>) = self.blob_request(None, Request::List { cursor }).await?;
            Ok(Some((stream::iter(blobs).map(Ok), cursor.map(Some))))
        });
        pages.try_flatten()
    }

    /// Deletes a blob and returns whether it existed.
    ///
    /// # Errors
    /// Returns an [`Error`] if the request fails. [`Error::applied`] reports whether the blob may have been deleted.
    pub async fn delete_blob(&self, hash: BlobHash) -> Result<bool> {
        self.blob_request(None, Request::Delete(hash)).await
    }

    fn upload_node(&self) -> Result<Address> {
        self.inner.any_node().map(|node| node.address.clone()).ok_or_else(|| self.inner.unreachable(Applied::No))
    }

    /// Sends a request to `node`, and replaces the node if it fails.
    async fn upload_request<T: DeserializeOwned>(&self, node: &mut Address, request: Request) -> Result<T> {
        for _ in 1..UPLOAD_ATTEMPTS_MAX {
            match self.blob_request(Some(node), request.clone()).await {
                Err(error)
                    if matches!(error.kind(), ErrorKind::Unreachable | ErrorKind::Timeout | ErrorKind::Shutdown) =>
                {
                    match self.upload_node() {
                        Ok(other) => *node = other,
                        Err(_) if self.inner.is_linked() => {}
                        Err(_) => return Err(error),
                    }
                }
                result => return result,
            }
        }
        self.blob_request(Some(node), request).await
    }

    async fn blob_request<T: DeserializeOwned>(&self, node: Option<&Address>, request: Request) -> Result<T> {
        let deadline = self.deadline(RequestOverrides::default());
        let is_retryable = !matches!(request, Request::Delete(_));
        let request = request.encode();
        let _permit = self.inner.reserve(1, request.len(), deadline).await?;
        let read = |answer: Answer<'_>| match answer {
            Answer::Reply(bytes) => decode_payload(bytes).ok().map(Ok),
            Answer::Admin { .. } => Some(Err(Error::not_applied(ErrorKind::Command, UNSUPPORTED))),
            _ => None,
        };
        self.inner.ask(&Ask::Admin(&request), node, is_retryable, deadline, read).await
    }
}
