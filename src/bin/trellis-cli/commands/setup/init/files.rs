//! Creates the private files and directories of `trellis init` durably.

use std::fs::{DirBuilder, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use crate::failure::{Failure, file_error};
use crate::output::file::{Output, write_new};

/// Creates the directory and its missing parents, and syncs their entries.
pub(super) fn create_dir(path: &Path) -> Result<(), Failure> {
    let absolute = std::path::absolute(path).map_err(|error| file_error(path, error))?;
    let missing = absolute.ancestors().take_while(|dir| !dir.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|error| file_error(path, error))?;
    // The entry of an existing directory may be just as new.
    for ancestor in absolute.ancestors().skip(1).take(missing.max(1)) {
        sync_dir(ancestor)?;
    }
    Ok(())
}

/// Makes the directory's entries durable. Each file's content is synced when it is written.
pub(super) fn sync_dir(path: &Path) -> Result<(), Failure> {
    match File::open(path) {
        // A directory may be writable without being readable.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        opened => opened.and_then(|dir| dir.sync_all()).map_err(|error| file_error(path, error)),
    }
}

/// Returns false if the file exists.
pub(super) fn write_missing(path: &Path, content: &[u8]) -> Result<bool, Failure> {
    if path.exists() {
        return Ok(false);
    }
    write_new(path, content, 0o600).map(|()| true).map_err(|error| file_error(path, error))
}

pub(super) fn replace(path: &Path, text: &str) -> Result<(), Failure> {
    let write = |output: Output| output.file().write_all(text.as_bytes()).and_then(|()| output.commit());
    Output::open(path).and_then(write).map_err(|error| file_error(path, error))
}
