//! Output files that only their owner can read and that appear under their name only when complete.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// Symbolic links followed for one path, as on Linux.
const LINKS_MAX: usize = 40;

/// The destination of an export.
pub(crate) enum Output {
    /// A pipe, a device or an inherited descriptor, written directly.
    Stream(File),
    /// A temporary file that replaces `target` on commit and is deleted otherwise.
    Staged { file: NamedTempFile, target: PathBuf },
}

impl Output {
    /// Opens the destination without changing an existing file.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        if is_stdout(path) {
            return Ok(Self::Stream(io::stdout().as_fd().try_clone_to_owned()?.into()));
        }
        // Opening the target also refuses a read-only file, which a rename would replace.
        match (File::options().append(true).open(path), resolve(path)?) {
            (Ok(file), _) if !file.metadata()?.is_file() => Ok(Self::Stream(file)),
            (Err(error), _) if error.kind() != ErrorKind::NotFound => Err(error),
            (opened, None) => opened.map(Self::Stream),
            (_, Some(target)) => Ok(Self::Staged { file: stage(&target)?, target }),
        }
    }

    /// The file to write to.
    pub(crate) fn file(&self) -> &File {
        match self {
            Self::Stream(file) => file,
            Self::Staged { file, .. } => file.as_file(),
        }
    }

    /// Syncs a staged file and moves it into place.
    pub(crate) fn commit(self) -> io::Result<()> {
        let Self::Staged { file, target } = self else { return Ok(()) };
        file.as_file().sync_all()?;
        file.persist(&target)?;
        // A directory may be writable without being readable.
        File::open(directory(&target)).map_or(Ok(()), |dir| dir.sync_all())
    }
}

/// Returns true if the path names standard output.
pub(crate) fn is_stdout(path: &Path) -> bool {
    ["-", "/dev/stdout", "/dev/fd/1"].iter().any(|name| path.as_os_str() == *name)
}

/// Creates a temporary file with mode 0600 in the directory of `target`.
pub(crate) fn stage(target: &Path) -> io::Result<NamedTempFile> {
    tempfile::Builder::new().prefix("trellis-").suffix(".partial").tempfile_in(directory(target))
}

fn directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Follows symbolic links to the name to replace. Returns `None` if they lead to an open descriptor.
fn resolve(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let dir = directory(&path).canonicalize()?;
        if dir.starts_with("/proc") || dir.starts_with("/dev/fd") {
            return Ok(None);
        }
        let Ok(link) = fs::read_link(&path) else { return Ok(Some(path)) };
        path = dir.join(link);
    }
    Err(io::Error::other("too many levels of symbolic links"))
}

pub(crate) fn write_new(path: &Path, content: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    let mut file = stage(path)?;
    file.write_all(content.as_ref())?;
    file.as_file().set_permissions(Permissions::from_mode(mode))?;
    file.as_file().sync_all()?;
    file.persist_noclobber(path)?;
    Ok(())
}
