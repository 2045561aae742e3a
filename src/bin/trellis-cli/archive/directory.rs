//! Keeps a backup in a local directory.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::folder::{BLOBS, Content, ENTRIES, Folder, MANIFEST, NewFile, path_error};

const UNFINISHED: &str = "manifest.new";
/// A local directory that only its owner can read.
pub(crate) struct Directory(pub(crate) PathBuf);

impl Folder for Directory {
    fn path(&self) -> &Path {
        &self.0
    }

    fn is_remote(&self) -> bool {
        false
    }

    fn begin(&self) -> io::Result<Box<dyn NewFile>> {
        let dir = self.path();
        let named = |error: io::Error| path_error(dir, error);
        match DirBuilder::new().mode(0o700).create(dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                if fs::read_dir(dir).map_err(named)?.next().is_some() {
                    return Err(path_error(dir, "is not empty, and a backup needs a directory of its own"));
                }
                fs::set_permissions(dir, Permissions::from_mode(0o700)).map_err(named)?;
            }
            made => made.map_err(named)?,
        }

        self.create(ENTRIES).map_err(|error| self.error(ENTRIES, &error))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>> {
        if name.starts_with(BLOBS) {
            fs::create_dir_all(self.0.join(BLOBS))?;
        }
        Ok(Box::new(OpenOptions::new().write(true).create_new(true).mode(0o600).open(self.0.join(name))?))
    }

    fn open(&self, name: &str) -> io::Result<(Box<dyn Content>, u64)> {
        let file = File::open(self.0.join(name))?;
        let bytes = file.metadata()?.len();
        Ok((Box::new(file), bytes))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(name))
    }

    fn commit(&self, manifest: &[u8]) -> io::Result<()> {
        let blobs = self.0.join(BLOBS);
        if blobs.exists() {
            File::open(&blobs).and_then(|dir| dir.sync_all()).map_err(|error| path_error(&blobs, error))?;
        }

        let written = self.create(UNFINISHED).and_then(|mut file| {
            file.write_all(manifest)?;
            file.finish()?;
            fs::rename(self.0.join(UNFINISHED), self.0.join(MANIFEST))
        });
        written.map_err(|error| self.error(MANIFEST, &error))?;

        File::open(&self.0).and_then(|dir| dir.sync_all()).map_err(|error| path_error(&self.0, error))?;
        // The directory may be new. Its parent may be writable without being readable.
        File::open(self.0.join("..")).map_or(Ok(()), |dir| dir.sync_all()).map_err(|error| self.error("..", &error))
    }

    fn discard(&self) {
        if !self.0.join(MANIFEST).exists() {
            let _ = self.remove(UNFINISHED);
            let _ = self.remove(ENTRIES);
            let _ = fs::remove_dir_all(self.0.join(BLOBS));
        }
    }
}

impl NewFile for File {
    fn truncate(&mut self, length: u64) -> io::Result<()> {
        self.set_len(length)?;
        self.seek(SeekFrom::Start(length)).map(drop)
    }

    fn finish(self: Box<Self>) -> io::Result<()> {
        self.sync_all()
    }
}
