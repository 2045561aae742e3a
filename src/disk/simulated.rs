//! In-memory data directories for the simulator, which runs a whole cluster on one thread.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::FileSystem;
use super::faulty_fs::{Fault, FaultyFileSystem};

thread_local! {
    static DIRECTORIES: RefCell<Option<BTreeMap<PathBuf, FaultyFileSystem>>> = const { RefCell::new(None) };
}

/// While this exists, nodes that start on this thread keep their data directories in memory, and start no disk threads.
#[non_exhaustive]
pub struct SimulatedDisks;

impl SimulatedDisks {
    /// Starts with all directories empty.
    pub fn mount() -> Self {
        DIRECTORIES.set(Some(BTreeMap::new()));
        Self
    }

    /// Loses unsynced data of a stopped node. `draw` selects which part of it survives.
    pub fn cut_power(&self, data_dir: &Path, draw: u64) {
        change(data_dir, |files| *files = files.after_power_cut(draw));
    }

    /// Makes a disk report no free space. With `fails`, its writes fail too.
    pub fn fill(&self, data_dir: &Path, fails: bool) {
        change(data_dir, |files| {
            files.set_space(Some((0, 1 << 30)));
            files.fail(Fault::Full, 0, if fails { u64::MAX / 2 } else { 0 });
        });
    }

    /// Undoes [`Self::fill`].
    pub fn free(&self, data_dir: &Path) {
        change(data_dir, |files| {
            files.set_space(None);
            files.fail(Fault::Full, 0, 0);
        });
    }

    /// The names of the blob chunks on a disk.
    pub fn chunks(&self, data_dir: &Path) -> Vec<String> {
        directory(&data_dir.join(super::chunks::DIRECTORY)).and_then(|files| files.names().ok()).unwrap_or_default()
    }

    /// Deletes all data of a stopped node.
    pub fn erase(&self, data_dir: &Path) {
        change(data_dir, |files| *files = FaultyFileSystem::default());
    }
}

impl Drop for SimulatedDisks {
    fn drop(&mut self) {
        DIRECTORIES.take();
    }
}

fn change(data_dir: &Path, how: impl Fn(&mut FaultyFileSystem)) {
    DIRECTORIES.with_borrow_mut(|directories| {
        for (_, files) in directories.iter_mut().flatten().filter(|(path, _)| path.starts_with(data_dir)) {
            how(files);
        }
    });
}

pub(super) fn is_mounted() -> bool {
    DIRECTORIES.with_borrow(Option::is_some)
}

pub(super) fn directory(path: &Path) -> Option<Arc<dyn FileSystem>> {
    let files = DIRECTORIES.with_borrow_mut(|all| Some(all.as_mut()?.entry(path.to_owned()).or_default().clone()))?;
    Some(Arc::new(files))
}

/// The directories in `path` that have files.
pub(super) fn subdirectories(path: &Path) -> Option<Vec<PathBuf>> {
    DIRECTORIES.with_borrow(|all| {
        let used = all.as_ref()?.iter().filter(|(_, files)| files.names().is_ok_and(|names| !names.is_empty()));
        Some(used.map(|(found, _)| found).filter(|found| found.parent() == Some(path)).cloned().collect())
    })
}
