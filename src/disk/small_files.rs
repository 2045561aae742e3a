//! Reads and replaces the small files of a data directory: the catalog, the wall time, and notes for the next start.
//! Every function blocks.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{FileSystem, OpenError, raft, subdirectory};
use crate::protocol::catalog::{CATALOG_BYTES_MAX, Catalog};
use crate::protocol::datagram::WallSetting;

pub(crate) const CATALOG: &str = "catalog";
pub(crate) const WALL_TIME: &str = "wall-time";
pub(crate) const JOINING: &str = "joining";
const COPIED: &str = "copied";

/// Left by a node that has emptied its directory to join an older cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Joining {
    /// The bootstrap ID of the cluster that it must not join again.
    pub(crate) abandoned: u64,
    /// Members of the older cluster.
    pub(crate) seeds: Vec<String>,
}

/// What a node needs to continue its cluster time after a restart.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredTime {
    pub(crate) wall: WallSetting,
    /// By how much this machine's system clock was ahead of cluster time, if it differed from wall time.
    pub(crate) system_ahead_ms: Option<i64>,
}

#[derive(Clone)]
pub(crate) struct SmallFiles(Arc<dyn FileSystem>);

impl SmallFiles {
    /// They are in the Raft directory, because older releases refuse unknown files in the data directory itself.
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self(subdirectory(data_dir.join(raft::DIRECTORY)))
    }

    /// Returns an empty catalog if there is no file.
    pub(crate) fn read_catalog(&self) -> Result<Catalog, OpenError> {
        let Some(bytes) = self.read(CATALOG)? else { return Ok(Catalog::default()) };
        Catalog::decode(bytes.into()).map_err(|error| self.damaged(CATALOG, &error))
    }

    pub(crate) fn write_catalog(&self, catalog: &Catalog) -> io::Result<()> {
        self.write(CATALOG, catalog.encoded())
    }

    /// Copies the stored catalog to `catalog.previous`, which only an operator reads.
    pub(crate) fn keep_catalog(&self) -> io::Result<()> {
        let stored = self.read(CATALOG).map_err(io::Error::other)?;
        stored.map_or(Ok(()), |bytes| self.write("catalog.previous", &bytes))
    }

    /// The file exists only if a system clock has ever differed from cluster time.
    pub(crate) fn read_wall_time(&self) -> Result<StoredTime, OpenError> {
        let Some(bytes) = self.read(WALL_TIME)? else { return Ok(StoredTime::default()) };
        serde_json::from_slice(&bytes).map_err(|error| self.damaged(WALL_TIME, &error))
    }

    pub(crate) fn write_wall_time(&self, time: StoredTime) -> io::Result<()> {
        self.write(WALL_TIME, &serde_json::to_vec(&time)?)
    }

    pub(crate) fn read_joining(&self) -> Result<Option<Joining>, OpenError> {
        let parse = |bytes: Vec<u8>| serde_json::from_slice(&bytes).map_err(|error| self.damaged(JOINING, &error));
        self.read(JOINING)?.map(parse).transpose()
    }

    pub(crate) fn write_joining(&self, joining: &Joining) -> io::Result<()> {
        self.write(JOINING, &serde_json::to_vec(joining)?)
    }

    /// The address of the process that the directory was copied from, if it has been refused as a copy.
    pub(crate) fn read_copied(&self) -> Result<Option<String>, OpenError> {
        Ok(self.read(COPIED)?.map(|bytes| String::from_utf8_lossy(&bytes).escape_debug().to_string()))
    }

    /// `None` lifts the refusal.
    pub(crate) fn write_copied(&self, address: Option<&str>) -> Result<(), OpenError> {
        let result = match address {
            Some(address) => self.write(COPIED, address.as_bytes()),
            None => self.0.remove(COPIED).and_then(|()| self.0.sync_names()),
        };
        result.map_err(|error| self.failed(COPIED, error))
    }

    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, OpenError> {
        let failed = |error| self.failed(name, error);
        if !self.0.names().map_err(failed)?.iter().any(|found| found == name) {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        let file = self.0.open(name).map_err(failed)?;
        file.take(CATALOG_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(failed)?;
        Ok(Some(bytes))
    }

    /// Replaces a file atomically and syncs it, regardless of `--fsync`.
    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let unfinished = format!("{name}.new");
        let write = || {
            let file = self.0.create(&unfinished)?;
            file.append(bytes)?;
            file.sync()?;
            self.0.rename(&unfinished, name)
        };
        write().inspect_err(|_| drop(self.0.remove(&unfinished)))?;
        self.0.sync_names()
    }

    fn damaged(&self, name: &str, error: &dyn std::fmt::Display) -> OpenError {
        let advice = "restore the file from a copy, or run `trellis-cli disk repair`, which says what would be lost";
        self.failed(name, io::Error::new(io::ErrorKind::InvalidData, format!("{error}: {advice}")))
    }

    fn failed(&self, name: &str, error: io::Error) -> OpenError {
        OpenError::Io { place: format!("{}/{name}", self.0.place()), error }
    }
}
