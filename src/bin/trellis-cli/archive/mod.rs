//! Reads and writes the files of a backup.
//!
//! ```text
//! entries   keyspaces, keys and values, then jobs, hooks, routes and the catalog, in checksummed blocks of one kind each
//! blobs/    one file for each blob, named after its SHA-256
//! manifest  written last: the size and entry count of `entries`
//! ```
//!
//! `entries` and `manifest` use the data directory's format, `protocol::journal`. Keys are never used as file names.
//! The value of a collection is its Trellis payload. A large one is in parts instead, with one entry in each block.

pub(crate) mod directory;
pub(crate) mod folder;
pub(crate) mod reader;
pub(crate) mod s3;
#[cfg(test)]
mod tests;
pub(crate) mod writer;

use std::io;
use std::path::Path;
use std::sync::Arc;

use self::directory::Directory;
use self::folder::Folder;
use self::s3::Prefix;

/// The folder that a path or `s3://` URL names.
pub(crate) fn folder_at(path: &Path) -> io::Result<Arc<dyn Folder>> {
    Ok(match Prefix::parse(path)? {
        Some(prefix) => Arc::new(prefix),
        None => Arc::new(Directory(path.to_owned())),
    })
}

/// Runs disk or S3 I/O on a blocking thread, so that it does not stall connections.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}
