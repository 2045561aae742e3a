//! Saves and restores blobs. Each is a file named after its hash, and has a record among the backup's entries.

use std::io::{self, Read, Write};
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio_util::io::StreamReader;

use trellis::client::blob::{Blob, BlobHash, TransferError};
use trellis::client::{ErrorKind, Level};
use trellis::protocol::backup::blob_record;

use super::summary::Counts;
use crate::archive::blocking;
use crate::archive::folder::{Folder, blob_name, path_error};
use crate::archive::writer::Writer;
use crate::commands::blobs::transfer::{self, Checksum};
use crate::connection::cluster::Cluster;
use crate::connection::errors::{Reason, ServerError};
use crate::connection::retry::with_retries;
use crate::failure::{Failure, file_error};
use crate::output::progress::Progress;
use crate::output::terminal;

const READ_BYTES: usize = 64 << 10;

pub(super) async fn save(cluster: &Cluster, mut to: Writer, counts: &mut Counts) -> Result<Writer, Failure> {
    let blobs = match with_retries(|| cluster.client.list_blobs().try_collect::<Vec<_>>()).await {
        Ok(blobs) => blobs,
        Err(error) if ServerError::of(&error).reason == Reason::NoBlobs => return Ok(to),
        Err(error) if error.kind() == ErrorKind::Denied || cluster.level == Some(Level::One) => {
            terminal::report(format!("warning: this backup omits blobs: {error}"));
            counts.omitted = true;
            return Ok(to);
        }
        Err(error) => return Err(cluster.failure(&error)),
    };

    for blob in blobs {
        let folder = to.folder();
        match copy(cluster, blob, to.folder()).await {
            // The blob was deleted after it was listed.
            Err(_) if transfer::find_blob(cluster, blob.hash).await?.is_none() => {
                blocking(move || folder.remove(&blob_name(blob.hash))).await?;
                continue;
            }
            result => result?,
        }

        to = blocking(move || to.add_records(&[blob_record(blob.hash)])).await?;
        counts.blobs += 1;
    }
    Ok(to)
}

async fn copy(cluster: &Cluster, blob: Blob, to: Arc<dyn Folder>) -> Result<(), Failure> {
    let path = to.path().join(blob_name(blob.hash));
    let named = |error: io::Error| Failure::Output(path_error(&path, error));
    let mut file = blocking(move || to.create(&blob_name(blob.hash))).await.map_err(named)?;

    let progress = Progress::of_bytes("saving a blob", Some(blob.size));
    let mut checksum = Checksum::new();
    let mut parts = pin!(cluster.client.read_blob(blob.hash, 0..blob.size));
    while let Some(part) = parts.try_next().await.map_err(|error| cluster.failure(&error))? {
        checksum.update(&part);
        progress.step(part.len() as u64);
        file = blocking(move || file.write_all(&part).map(|()| file)).await.map_err(named)?;
    }
    progress.finish();

    if !checksum.matches(blob.hash) {
        return Err(Failure::Request(TransferError::Mismatch.to_string()));
    }
    blocking(move || file.finish()).await.map_err(named)
}

/// Uploads the blobs. Uploading an existing one replaces any chunks that it has lost.
pub(super) async fn restore(cluster: &Cluster, from: Arc<dyn Folder>, hashes: &[BlobHash]) -> Result<(), Failure> {
    for name in hashes.iter().copied().map(blob_name) {
        let path = from.path().join(&name);
        let from = from.clone();
        let (file, size) = blocking(move || from.open(&name)).await.map_err(|error| file_error(&path, error))?;

        let parts = stream::try_unfold(file, |mut file| {
            blocking(move || {
                let mut part = Vec::with_capacity(READ_BYTES);
                let read = Read::by_ref(&mut file).take(READ_BYTES as u64).read_to_end(&mut part)?;
                Ok((read > 0).then(|| (Bytes::from(part), file)))
            })
        });

        let upload = cluster.client.begin_upload(Some(size)).await.map_err(|error| cluster.failure(&error))?;
        let progress = Progress::of_bytes("restoring a blob", Some(size));
        let content = StreamReader::new(Box::pin(parts.fuse()));
        let sent = cluster.client.send_upload(&upload, content, |bytes| progress.step(bytes)).await;
        progress.finish();
        sent.map_err(|error| transfer::transfer_failure(cluster, &path, error))?;
    }
    Ok(())
}
