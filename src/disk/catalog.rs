//! Reads and replaces the catalog's file. Every function blocks.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use super::{FileSystem, OpenError, raft, subdirectory};
use crate::protocol::catalog::{CATALOG_BYTES_MAX, Catalog};

const NAME: &str = "catalog";
const UNFINISHED_NAME: &str = "catalog.new";

#[derive(Clone)]
pub(crate) struct CatalogFile(Arc<dyn FileSystem>);

impl CatalogFile {
    /// The file is in the Raft directory, because release 0.2.0 refuses unknown files in the data directory itself.
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self(subdirectory(data_dir.join(raft::DIRECTORY)))
    }

    /// Returns an empty catalog if there is no file.
    pub(crate) fn read(&self) -> Result<Catalog, OpenError> {
        let failed = |error| OpenError::Io { place: format!("{}/{NAME}", self.0.place()), error };
        if !self.0.names().map_err(failed)?.iter().any(|name| name == NAME) {
            return Ok(Catalog::default());
        }
        let mut bytes = Vec::new();
        self.0
            .open(NAME)
            .and_then(|file| file.take(CATALOG_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
            .map_err(failed)?;
        Catalog::decode(bytes.into()).map_err(|error| {
            let advice = "restore the file from a copy, or remove it and let the other members supply the catalog";
            failed(io::Error::new(io::ErrorKind::InvalidData, format!("{error}: {advice}")))
        })
    }

    /// Replaces the file atomically and syncs it, regardless of `--fsync`.
    pub(crate) fn write(&self, catalog: &Catalog) -> io::Result<()> {
        let write = || {
            let file = self.0.create(UNFINISHED_NAME)?;
            file.append(catalog.encoded())?;
            file.sync()?;
            self.0.rename(UNFINISHED_NAME, NAME)
        };
        write().inspect_err(|_| drop(self.0.remove(UNFINISHED_NAME)))?;
        self.0.sync_names()
    }
}
