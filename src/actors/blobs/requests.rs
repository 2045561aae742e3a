//! Executes the requests of native clients.

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::{TryStreamExt, stream};

use super::{BlobError, Blobs};
use crate::protocol::blob_request::{Blob, PAGE_BLOBS_MAX, READ_BYTES_MAX, Request};
use crate::protocol::native::encode_payload;

impl Blobs {
    /// Returns the encoded result, or an error line.
    pub(crate) async fn serve_client(self, request: Request) -> Result<Vec<u8>, String> {
        // Boxed, so that the tasks of other native requests stay small.
        Box::pin(execute(self, request)).await.map_err(|error| error_line(&error))
    }
}

async fn execute(blobs: Blobs, request: Request) -> Result<Vec<u8>, BlobError> {
    Ok(match request {
        Request::Begin { size } => encode_payload(&blobs.begin(size).await?),
        Request::Offset { upload } => encode_payload(&blobs.offset(upload).await?),
        Request::Append { upload, offset, data } => {
            match blobs.append(upload, offset, stream::iter([Ok::<_, Infallible>(data)])).await {
                // The offset differs if the client repeats a request whose reply was lost.
                Ok(offset) | Err(BlobError::WrongOffset(offset)) => encode_payload(&offset),
                Err(error) => return Err(error),
            }
        }
        Request::Finish { upload, hash } => encode_payload(&Blob::new(blobs.finish(upload, Some(hash)).await?)),
        Request::Stat(hash) => encode_payload(&blobs.stat(hash).await?.map(|size| Blob { hash, size })),
        Request::Read { hash, offset, length } => {
            let end = offset.saturating_add(length.min(READ_BYTES_MAX as u64));
            let parts: Vec<Bytes> = blobs.read(hash, offset..end).await?.try_collect().await?;
            encode_payload(&Bytes::from(parts.concat()))
        }
        Request::List { cursor } => {
            let (page, cursor) = blobs.list(cursor, PAGE_BLOBS_MAX).await?;
            encode_payload(&(page.into_iter().map(Blob::new).collect::<Vec<_>>(), cursor))
        }
        Request::Delete(hash) => encode_payload(&blobs.delete(hash).await?),
    })
}

fn error_line(error: &BlobError) -> String {
    match error {
        BlobError::Busy | BlobError::Conflict => format!("BUSY {error}"),
        BlobError::NoSpace => format!("OOM {error}"),
        BlobError::Unavailable(_) => format!("NOQUORUM {error}, applied: unknown"),
        _ => format!("ERR {error}"),
    }
}
