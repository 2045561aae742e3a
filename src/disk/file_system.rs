//! The file system interface of a data directory, which lets tests inject faults. The cold store does not use it.

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A directory of files.
pub trait FileSystem: Send + Sync {
    /// The directory's path, for messages.
    fn place(&self) -> String;
    /// Lists the file names.
    fn names(&self) -> io::Result<Vec<String>>;
    /// Opens a file for reading.
    fn open(&self, name: &str) -> io::Result<Box<dyn Read + Send>>;
    /// Creates or truncates a file for appending.
    fn create(&self, name: &str) -> io::Result<Arc<dyn Sink>>;
    /// Truncates a file to `length` bytes and syncs it.
    fn cut(&self, name: &str, length: u64) -> io::Result<()>;
    /// Renames a file, replacing any existing target.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Removes a file that nothing reads any more. Its space may be freed in steps, each followed by `pause`.
    #[doc(hidden)]
    fn remove_gradually(&self, name: &str, _pause: &mut dyn FnMut()) -> io::Result<()> {
        self.remove(name)
    }
    /// Syncs the directory entries.
    fn sync_names(&self) -> io::Result<()>;
    /// The bytes that this user can still write, and the size of the file system, if they are known.
    #[doc(hidden)]
    fn space(&self) -> Option<(u64, u64)> {
        None
    }
    /// Takes `bytes` of the free space until the result is dropped or the process ends.
    #[doc(hidden)]
    fn allocate(&self, _bytes: u64) -> io::Result<Box<dyn Send>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// An append-only file.
pub trait Sink: Send + Sync {
    /// Appends `bytes`. An error may leave a partial write.
    fn append(&self, bytes: &[u8]) -> io::Result<()>;
    /// Syncs all appended data. After an error its durability is unknown, even if a retry succeeds.
    fn sync(&self) -> io::Result<()>;
}

/// An exclusively locked directory on the real file system.
pub struct OsFileSystem {
    directory: PathBuf,
    /// `None` for a subdirectory, which its parent's lock covers.
    lock: Option<File>,
}

/// Name of the lock file.
pub(crate) const LOCK: &str = "lock";
/// Only the owner may access data files, regardless of the umask.
const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;
/// Bytes freed per step of [`FileSystem::remove_gradually`], which occupies the disk for a few milliseconds.
pub(super) const REMOVAL_STEP_BYTES: u64 = 4 * 1024 * 1024;
const COPY_STEP_BYTES: usize = 256 * 1024;

/// Creates a directory and its missing parents, and syncs their directory entries.
pub(super) fn create_dir_synced(directory: &Path) -> io::Result<()> {
    let directory = std::path::absolute(directory)?;
    let missing: Vec<&Path> = directory.ancestors().take_while(|place| !place.exists()).collect();
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(&directory)?;
    for above in missing.iter().filter_map(|made| made.parent()) {
        File::open(above)?.sync_all()?;
    }
    Ok(())
}

/// Opens a data directory. Returns `None` if another process holds its lock.
pub(crate) fn lock_directory(directory: &Path) -> io::Result<Option<Arc<dyn FileSystem>>> {
    #[cfg(any(test, feature = "sim"))]
    if let Some(files) = super::simulated::directory(directory) {
        return Ok(Some(files));
    }
    Ok(OsFileSystem::take(directory)?.map(|files| Arc::new(files) as _))
}

/// A subdirectory of a locked directory. It is created with its first file, because older releases refuse a data
/// directory with unknown entries.
pub(crate) fn subdirectory(directory: PathBuf) -> Arc<dyn FileSystem> {
    #[cfg(any(test, feature = "sim"))]
    if let Some(files) = super::simulated::directory(&directory) {
        return files;
    }
    Arc::new(OsFileSystem { directory, lock: None })
}

/// The directories in `directory`, in order. It need not exist.
pub(super) fn subdirectories(directory: &Path) -> io::Result<Vec<PathBuf>> {
    #[cfg(any(test, feature = "sim"))]
    if let Some(found) = super::simulated::subdirectories(directory) {
        return Ok(found);
    }
    let names = subdirectory(directory.to_owned()).names()?;
    let mut found = Vec::from_iter(names.iter().map(|name| directory.join(name)).filter(|path| path.is_dir()));
    found.sort();
    Ok(found)
}

/// Makes a file available under a second name, and syncs it. It is copied if the file system has no hard links.
pub(super) fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    let split = |path: &Path| {
        let (directory, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        io::Result::Ok((subdirectory(directory.to_owned()), name.to_string_lossy().into_owned()))
    };
    let (source, source_name) = split(from)?;
    let (target, name) = split(to)?;
    let mut file = source.open(&source_name)?;
    // This creates the directory. An existing target may be a link to the source, so it must not be truncated.
    let unfinished = format!("{name}.new");
    let copy = target.create(&unfinished)?;
    if is_simulated() || std::fs::hard_link(from, to).is_err() {
        let mut buffer = vec![0; COPY_STEP_BYTES];
        while let length @ 1.. = file.read(&mut buffer)? {
            copy.append(&buffer[..length])?;
        }
        copy.sync()?;
        target.rename(&unfinished, &name)?;
    } else {
        target.remove(&unfinished)?;
        File::open(to)?.sync_data()?;
    }
    target.sync_names()
}

pub(super) fn is_simulated() -> bool {
    #[cfg(any(test, feature = "sim"))]
    return super::simulated::is_mounted();
    #[cfg(not(any(test, feature = "sim")))]
    false
}

impl OsFileSystem {
    fn is_unused(&self) -> io::Result<bool> {
        Ok(self.lock.is_none() && !self.directory.try_exists()?)
    }

    /// Locks a directory, creating it if needed. Returns `None` if another process holds the lock.
    ///
    /// # Errors
    /// The directory or lock file cannot be created or locked.
    pub fn take(directory: &Path) -> io::Result<Option<Self>> {
        create_dir_synced(directory)?;
        let lock = OpenOptions::new().create(true).append(true).mode(FILE_MODE).open(directory.join(LOCK))?;
        match lock.try_lock() {
            Ok(()) => Ok(Some(Self { directory: directory.to_owned(), lock: Some(lock) })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

impl FileSystem for OsFileSystem {
    fn place(&self) -> String {
        self.directory.display().to_string()
    }

    fn names(&self) -> io::Result<Vec<String>> {
        if self.is_unused()? {
            return Ok(Vec::new());
        }
        let name = |entry: io::Result<std::fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        std::fs::read_dir(&self.directory)?.map(name).collect()
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::BufReader::with_capacity(256 * 1024, File::open(self.directory.join(name))?)))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn Sink>> {
        if self.is_unused()? {
            create_dir_synced(&self.directory)?;
        }
        let mut options = OpenOptions::new();
        options.create(true).write(true).truncate(true).mode(FILE_MODE);
        Ok(Arc::new(options.open(self.directory.join(name))?))
    }

    fn cut(&self, name: &str, length: u64) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(self.directory.join(name))?;
        file.set_len(length)?;
        file.sync_all()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.directory.join(from), self.directory.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let place = self.directory.join(name);
        if place.is_dir() { std::fs::remove_dir_all(place) } else { std::fs::remove_file(place) }
    }

    fn remove_gradually(&self, name: &str, pause: &mut dyn FnMut()) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(self.directory.join(name));
        self.remove(name)?;
        // The rest is optional: closing the file frees whatever is left.
        let Ok(file) = file else { return Ok(()) };
        // Another link, such as a user's backup, must keep the contents.
        let mut length = file.metadata().ok().filter(|found| found.nlink() == 0).map_or(0, |found| found.len());
        while length > REMOVAL_STEP_BYTES && file.set_len(length - REMOVAL_STEP_BYTES).is_ok() {
            length -= REMOVAL_STEP_BYTES;
            pause();
        }
        Ok(())
    }

    fn sync_names(&self) -> io::Result<()> {
        if self.is_unused()? { Ok(()) } else { File::open(&self.directory)?.sync_all() }
    }

    #[allow(clippy::useless_conversion, reason = "the types depend on the platform")]
    fn space(&self) -> Option<(u64, u64)> {
        let found = nix::sys::statvfs::fstatvfs(self.lock.as_ref()?).ok()?;
        let bytes = |blocks| u64::from(blocks).saturating_mul(u64::from(found.fragment_size()));
        // Some virtual file systems report no size.
        (found.blocks() > 0).then(|| (bytes(found.blocks_available()), bytes(found.blocks())))
    }

    /// The file has no name, because older releases refuse a data directory with unknown entries.
    #[cfg(target_os = "linux")]
    fn allocate(&self, bytes: u64) -> io::Result<Box<dyn Send>> {
        let file = tempfile::tempfile_in(&self.directory)?;
        let bytes = bytes.try_into().map_err(io::Error::other)?;
        nix::fcntl::fallocate(&file, nix::fcntl::FallocateFlags::empty(), 0, bytes)?;
        Ok(Box::new(file))
    }
}

impl Sink for File {
    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        let mut file = self;
        file.write_all(bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}
