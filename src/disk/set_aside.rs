//! Keeps files that a node no longer uses, but that may have the only copy of some writes. Every function blocks.
//!
//! Each folder in `set-aside/` is laid out like a data directory, with the node record and a file that gives the reason.
//! Only the operator removes it.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::directory::NODE;
use super::file_system::{link_or_copy, subdirectories, subdirectory};

/// The subdirectory of the data directory.
pub(crate) const DIRECTORY: &str = "set-aside";
/// One line that says what a folder holds, and why.
pub(crate) const REASON: &str = "reason.txt";
const REASON_BYTES_MAX: u64 = 1_024;

/// Puts `files`, which are relative to the data directory, into the folder `name`, and returns its path. They are
/// linked where possible, so the caller may then remove or replace them, but must not change them in place.
pub(crate) fn keep(data_dir: &Path, name: &str, files: &[PathBuf], reason: &str) -> io::Result<PathBuf> {
    let folder = data_dir.join(DIRECTORY).join(name);
    let file = subdirectory(folder.clone()).create(REASON)?;
    file.append(format!("{reason}\n").as_bytes())?;
    file.sync()?;
    for file in files.iter().map(PathBuf::as_path).chain([Path::new(NODE)]) {
        link_or_copy(&data_dir.join(file), &folder.join(file))?;
    }
    Ok(folder)
}

/// The path and reason of each folder.
pub(crate) fn list(data_dir: &Path) -> io::Result<Vec<(PathBuf, String)>> {
    let with_reason = |folder: PathBuf| {
        let mut bytes = Vec::new();
        // A folder is listed even if its reason is unreadable.
        if let Ok(file) = subdirectory(folder.clone()).open(REASON) {
            let _ = file.take(REASON_BYTES_MAX).read_to_end(&mut bytes);
        }
        (folder, String::from_utf8_lossy(&bytes).trim().replace(char::is_control, " "))
    };
    Ok(subdirectories(&data_dir.join(DIRECTORY))?.into_iter().map(with_reason).collect())
}
