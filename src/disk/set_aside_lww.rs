//! Keeps a node's leaderless data in `set-aside/`: its snapshot, logs, catalog, offloaded values and blob chunks. Every
//! function blocks.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::cold::{COLD, ColdStore};
use super::directory::{data_or_log_number, number_of};
use super::file_system::{FileSystem, create_dir_synced, is_simulated};
use super::small_files::SmallFiles;
use super::{chunks, set_aside};
use crate::base::hlc::UnixMs;
use crate::base::wall::format_time;
use crate::protocol::catalog::Catalog;

/// The directories whose files are never changed in place.
const IMMUTABLE: [&str; 3] = [chunks::DIRECTORY, "tables", "blobs"];

/// An event after which other members may replace data that only this node has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LwwSetAsideCause {
    /// Another bootstrap has won over the one with this ID.
    LostBootstrap(u64),
    /// The node has been forgotten for the nth time, by members that may have lost writes.
    Forgotten(u32),
}

/// A request to the log writer. Each store sends one for the same cause, and only the first counts.
pub(crate) struct SetAside {
    pub(crate) cause: LwwSetAsideCause,
    pub(crate) data_dir: PathBuf,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) wall_ms: UnixMs,
}

impl SetAside {
    /// Keeps the files up to the log `last`, which must not be written again. A repeated call uses the same folder.
    pub(super) fn keep(&self, files: &dyn FileSystem, last: u64, cold: Option<&ColdStore>) -> io::Result<()> {
        let time = format_time(self.wall_ms);
        let cause = match self.cause {
            LwwSetAsideCause::LostBootstrap(_) => "it joined a cluster that was started separately",
            LwwSetAsideCause::Forgotten(_) => {
                "it was forgotten while other members restarted, possibly with older disks"
            }
        };
        let reason = format!("this node's `lww` data as of {time}, because {cause}");
        let name = format!("lww-{}-{last}", self.wall_ms);
        let link = || set_aside::keep(&self.data_dir, &name, &current_files(files, last)?, &reason);
        // A snapshot that is being installed removes the files before it. There is at most one.
        let folder = link().or_else(|_| link())?;
        if !self.catalog.encoded().is_empty() {
            SmallFiles::new(&folder).write_catalog(&self.catalog)?;
        }
        let link_directory = |name: &str| link_tree(&self.data_dir.join(name), &folder.join(name));
        if !is_simulated() && self.data_dir.join(chunks::DIRECTORY).try_exists()? {
            link_directory(chunks::DIRECTORY)?;
        }
        cold.map_or(Ok(()), |cold| cold.while_paused(&|| link_directory(COLD)))?;
        tracing::warn!(folder = %folder.display(), reason, "data set aside");
        Ok(())
    }
}

/// The newest snapshot, and its logs up to `last`.
fn current_files(files: &dyn FileSystem, last: u64) -> io::Result<Vec<PathBuf>> {
    let names = files.names()?;
    let first = names.iter().filter_map(|name| number_of(name, "data")).max().unwrap_or(0);
    let is_current = |name: &&String| data_or_log_number(name).is_some_and(|number| (first..=last).contains(&number));
    Ok(names.iter().filter(is_current).map(PathBuf::from).collect())
}

/// Links the immutable files under `from`, and copies the others. There can be too many links to sync each.
fn link_tree(from: &Path, to: &Path) -> io::Result<()> {
    create_dir_synced(to)?;
    let is_immutable = IMMUTABLE.iter().any(|name| from.ends_with(name));
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        let source = from.join(&name);
        let target = to.join(&name);
        if source.is_dir() {
            link_tree(&source, &target)?;
            continue;
        }
        // An earlier attempt may have left a link, through which a copy would truncate the source.
        let _ = fs::remove_file(&target);
        if !is_immutable || fs::hard_link(&source, &target).is_err() {
            match fs::copy(&source, &target) {
                Ok(_) => File::open(&target)?.sync_all()?,
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    File::open(to)?.sync_all()
}
