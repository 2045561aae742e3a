//! In-memory data directories for the simulator, which runs a whole cluster on one thread.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::Read;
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

/// A copy of a data directory and its subdirectories.
pub struct SavedDisk(Vec<(PathBuf, FaultyFileSystem)>);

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
        let names = directory(&data_dir.join(super::chunks::DIRECTORY)).and_then(|files| files.names().ok());
        names.into_iter().flatten().filter(|name| !name.ends_with(super::chunks::CORRUPT)).collect()
    }

    /// Deletes all data of a stopped node.
    pub fn erase(&self, data_dir: &Path) {
        change(data_dir, |files| *files = FaultyFileSystem::default());
    }

    /// Copies a data directory at one instant, including its unsynced data. The node may be running.
    pub fn save(&self, data_dir: &Path) -> SavedDisk {
        SavedDisk(below(data_dir).into_iter().map(|(path, files)| (path, files.after_crash())).collect())
    }

    /// Replaces all data of a stopped node.
    pub fn restore(&self, data_dir: &Path, saved: &SavedDisk) {
        self.erase(data_dir);
        let copies = saved.0.iter().map(|(path, files)| (data_dir.join(path), files.after_crash()));
        DIRECTORIES.with_borrow_mut(|all| all.as_mut().expect("the disks are mounted").extend(copies));
    }

    /// Fails the next sync of a Raft log. Its pages stay readable, but are never written.
    pub fn fail_raft_sync(&self, data_dir: &Path) {
        change(&data_dir.join(super::raft::DIRECTORY), |files| files.fail_sync_of(".log"));
    }

    /// The paths of all files in a directory and its subdirectories.
    pub fn files(&self, directory: &Path) -> Vec<PathBuf> {
        let paths = |(path, files): (PathBuf, FaultyFileSystem)| {
            files.names().into_iter().flatten().map(move |name| directory.join(&path).join(name))
        };
        below(directory).into_iter().flat_map(paths).collect()
    }

    /// The contents of a file, which must exist.
    pub fn read(&self, file: &Path) -> Vec<u8> {
        let (files, name) = locate(file);
        let mut bytes = Vec::new();
        files.open(name).and_then(|mut file| file.read_to_end(&mut bytes)).expect("the file exists");
        bytes
    }

    /// Replaces a file of a stopped node, and syncs it.
    pub fn write(&self, file: &Path, bytes: &[u8]) {
        let (files, name) = locate(file);
        let written = files.create(name).and_then(|file| file.append(bytes).and_then(|()| file.sync()));
        written.and_then(|()| files.sync_names()).expect("the disk has no fault");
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

/// `top` and its subdirectories, with paths relative to it.
fn below(top: &Path) -> Vec<(PathBuf, FaultyFileSystem)> {
    DIRECTORIES.with_borrow(|all| {
        let all = all.iter().flatten();
        all.filter_map(|(path, files)| Some((path.strip_prefix(top).ok()?.to_owned(), files.clone()))).collect()
    })
}

/// A file's directory and name.
fn locate(file: &Path) -> (Arc<dyn FileSystem>, &str) {
    let name = file.file_name().and_then(|name| name.to_str());
    file.parent().and_then(directory).zip(name).expect("the path names a file on a mounted disk")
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
