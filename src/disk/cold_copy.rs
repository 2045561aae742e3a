//! Reads the cold store of a stopped node. Opening a store writes to it, so this opens a copy. Every function blocks.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use bytes::Bytes;
use tempfile::TempDir;

use super::cold::COLD;
use super::tables::{TABLE_BYTES, Tables, place};
use crate::base::hlc::Version;

pub(crate) struct ColdCopy {
    /// `None` if the store is missing or too damaged to open.
    tables: Option<Tables>,
    _directory: TempDir,
}

/// Copies a directory, but not its permissions, which may forbid writing.
fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        let from = from.join(&name);
        let to = to.join(name);
        if from.is_dir() {
            copy_directory(&from, &to)?;
        } else {
            io::copy(&mut File::open(from)?, &mut File::create_new(to)?)?;
        }
    }
    Ok(())
}

/// Returns true if an error is not caused by the content of the store, which is then not known to be damaged.
fn is_external(error: &io::Error) -> bool {
    error.raw_os_error().is_some() && !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidInput)
}

impl ColdCopy {
    /// Copies the store into a temporary directory in `scratch`.
    pub(crate) fn open(data_dir: &Path, scratch: &Path) -> io::Result<Self> {
        let open = || {
            let directory = tempfile::Builder::new().prefix("trellis-cold-").tempdir_in(scratch)?;
            let original = data_dir.join(COLD);
            let copy = directory.path().join(COLD);
            let mut tables = None;
            if original.try_exists()? {
                copy_directory(&original, &copy)?;
                // Tools that copy a data directory often leave out lock files.
                File::create(copy.join("lock"))?;
                tables = match Tables::open(&copy) {
                    Err(error) if is_external(&error) => return Err(error),
                    opened => opened.ok(),
                };
            }
            Ok(Self { tables, _directory: directory })
        };
        let place = scratch.display();
        open().map_err(|error| io::Error::new(error.kind(), format!("cannot copy `{COLD}` to {place}: {error}")))
    }

    pub(crate) fn is_open(&self) -> bool {
        self.tables.is_some()
    }

    /// Returns `None` if the store lacks the value. An error of the kind `InvalidData` means that it is damaged.
    pub(crate) fn read(&self, key: &[u8], version: Version) -> io::Result<Option<Bytes>> {
        let read = self.tables.as_ref().map_or(Ok(None), |tables| tables.get(&place(key, version)));
        read.map_err(
            |error| if is_external(&error) { error } else { io::Error::new(io::ErrorKind::InvalidData, error) },
        )
    }

    /// Creates a store in `data_dir`, which must have none, with those of `values` that can be read.
    pub(crate) fn rebuild(&self, data_dir: &Path, values: &[(Bytes, Version)]) -> io::Result<()> {
        let new = Tables::open(&data_dir.join(COLD))?;
        let mut batch = Vec::new();
        let mut bytes = 0;
        for (key, version) in values {
            let Ok(Some(value)) = self.read(key, *version) else { continue };
            bytes += value.len() as u64;
            batch.push((place(key, *version), value));
            if bytes >= TABLE_BYTES {
                new.put(&std::mem::take(&mut batch))?;
                bytes = 0;
            }
        }
        new.put(&batch).map(drop)
    }
}
