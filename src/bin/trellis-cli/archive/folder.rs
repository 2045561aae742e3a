//! The names of the files in a backup, and the interface of the places that store them.

use std::fmt::Display;
use std::io::{self, Read, Seek, Write};
use std::path::Path;

use trellis::client::blob::BlobHash;

pub(crate) const BLOBS: &str = "blobs";
pub(crate) const ENTRIES: &str = "entries";
pub(crate) const MANIFEST: &str = "manifest";
/// The name of a blob's file within a backup.
pub(crate) fn blob_name(hash: BlobHash) -> String {
    format!("{BLOBS}/{hash}")
}

/// Prefixes an error with a path.
pub(crate) fn path_error(path: &Path, reason: impl Display) -> io::Error {
    io::Error::other(format!("{}: {reason}", path.display()))
}

/// The place of one backup: a directory, or a prefix in a bucket. All methods block.
pub(crate) trait Folder: Send + Sync {
    /// The path or URL, for messages.
    fn path(&self) -> &Path;

    fn is_remote(&self) -> bool;

    /// Creates `entries` if the folder is new or empty. An error includes the path.
    fn begin(&self) -> io::Result<Box<dyn NewFile>>;

    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>>;

    /// Returns a file and its size.
    fn open(&self, name: &str) -> io::Result<(Box<dyn Content>, u64)>;

    fn remove(&self, name: &str) -> io::Result<()>;

    /// Writes the manifest atomically and durably. An error includes the path.
    fn commit(&self, manifest: &[u8]) -> io::Result<()>;

    /// Empties the folder for a retry, unless it has a manifest. If this fails, a restore still rejects the backup.
    fn discard(&self);

    /// Prefixes an error with the path of a file.
    fn error(&self, name: &str, reason: &dyn Display) -> io::Error {
        path_error(&self.path().join(name), reason)
    }
}

/// A file that is being written.
pub(crate) trait NewFile: Write + Send {
    /// Prepares for [`Self::truncate`] to the current length.
    fn mark(&mut self) {}

    /// Returns to the last mark, at which the file had this length.
    fn truncate(&mut self, length: u64) -> io::Result<()>;

    /// Makes the content durable.
    fn finish(self: Box<Self>) -> io::Result<()>;
}

/// A file that is being read.
pub(crate) trait Content: Read + Seek + Send {}

impl<T: Read + Seek + Send> Content for T {}
