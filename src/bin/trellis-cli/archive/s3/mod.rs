//! Keeps a backup under a prefix in S3 or a compatible store, with one object for each file. All functions block.

mod bucket;
mod credentials;
mod http;
mod object;
mod settings;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use trellis::config::{redact, split_s3_url};

use self::bucket::{Bucket, Depth};
use self::object::{Download, Upload};
use super::folder::{BLOBS, Content, ENTRIES, Folder, MANIFEST, NewFile, path_error};
use crate::output::terminal;

/// An empty object that marks a backup of a cluster without keys.
const NO_KEYS: &str = "no-keys";

/// What a prefix holds.
pub(crate) enum State {
    /// No backup, or one that is being written or removed.
    Unfinished,
    WithKeys,
    WithoutKeys,
}

/// The objects under `s3://BUCKET/PREFIX/`.
#[derive(Clone)]
pub(crate) struct Prefix {
    bucket: Arc<Bucket>,
    /// Empty, or ends with a slash.
    key: String,
    url: PathBuf,
}

impl Prefix {
    /// Returns `None` for a local path. Sends no request. An error includes the URL.
    pub(crate) fn parse(url: &Path) -> io::Result<Option<Self>> {
        let Some(text) = url.to_str().filter(|text| text.contains("://")) else { return Ok(None) };
        let invalid = || format!("{}: expected a directory or s3://BUCKET/PREFIX", redact::message(text));
        let (name, key) = split_s3_url(text).ok_or_else(|| io::Error::other(invalid()))?;
        let key = if key.is_empty() || key.ends_with('/') { key.to_owned() } else { format!("{key}/") };
        let bucket = Bucket::from_environment(name).map_err(|error| path_error(url, error))?;
        Ok(Some(Self { bucket: Arc::new(bucket), key, url: url.to_owned() }))
    }

    pub(crate) fn child(&self, name: &str) -> Self {
        Self { bucket: self.bucket.clone(), key: format!("{}{name}/", self.key), url: self.url.join(name) }
    }

    fn key_of(&self, name: &str) -> String {
        format!("{}{name}", self.key)
    }

    /// The names of the prefixes directly below this one, sorted.
    pub(crate) fn children(&self) -> io::Result<Vec<String>> {
        let names = self.bucket.list(&self.key, Depth::One, usize::MAX)?;
        let mut names = Vec::from_iter(names.iter().filter_map(|name| name.strip_suffix('/')).map(str::to_owned));
        names.sort();
        Ok(names)
    }

    pub(crate) fn state(&self) -> io::Result<State> {
        let names = self.bucket.list(&self.key, Depth::One, bucket::PAGE_NAMES)?;
        let has = |name| names.iter().any(|found| found == name);
        Ok(match (has(MANIFEST) && has(ENTRIES), has(NO_KEYS)) {
            (false, _) => State::Unfinished,
            (true, false) => State::WithKeys,
            (true, true) => State::WithoutKeys,
        })
    }

    pub(crate) fn mark_without_keys(&self) -> io::Result<()> {
        self.bucket.put(&self.key_of(NO_KEYS), Bytes::new())
    }

    /// Removes the objects of a backup, and no others. The manifest goes first, so that no part of it looks complete.
    pub(crate) fn remove_backup(&self) -> io::Result<()> {
        // A writer that is still running may add the manifest again, as long as it finds the entries. See `commit`.
        for name in [MANIFEST, ENTRIES, MANIFEST, NO_KEYS] {
            self.remove(name)?;
        }

        let blobs = self.child(BLOBS);
        for name in &self.bucket.list(&blobs.key, Depth::All, usize::MAX)? {
            blobs.remove(name)?;
        }
        Ok(())
    }

    /// Aborts the unfinished uploads with the selected names. They take space, but are not listed among the objects.
    pub(crate) fn abort_uploads(&self, selects: &dyn Fn(&str) -> bool) {
        self.abort_others(selects, None);
    }

    fn abort_others(&self, selects: &dyn Fn(&str) -> bool, own_id: Option<&str>) {
        let aborted = self.bucket.list_uploads(&self.key).and_then(|uploads| {
            for (name, id) in &uploads {
                if selects(name) && Some(id.as_str()) != own_id {
                    self.bucket.abort_upload(&self.key_of(name), id)?;
                }
            }
            Ok(())
        });
        if let Err(error) = aborted {
            terminal::report(format!("warning: cannot abort unfinished uploads in {}: {error}", self.url.display()));
        }
    }
}

impl Folder for Prefix {
    fn path(&self) -> &Path {
        &self.url
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn begin(&self) -> io::Result<Box<dyn NewFile>> {
        let named = |error| path_error(&self.url, error);
        // Each writer starts its upload, aborts the others, and then checks for objects. Of several that start at once,
        // at most one completes.
        let mut entries = Upload::new(self.bucket.clone(), self.key_of(ENTRIES));
        let id = entries.start().map_err(named)?;
        let is_ours = |name: &str| name == ENTRIES || name.split_once('/').is_some_and(|(first, _)| first == BLOBS);
        self.abort_others(&is_ours, Some(&id));

        // Consoles create an empty object that stands for a folder.
        let names = self.bucket.list(&self.key, Depth::All, bucket::PAGE_NAMES).map_err(named)?;
        if names.iter().any(|name| !name.is_empty() && !name.ends_with('/')) {
            return Err(path_error(&self.url, "is not empty, and a backup needs a prefix of its own"));
        }
        Ok(Box::new(entries))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>> {
        Ok(Box::new(Upload::new(self.bucket.clone(), self.key_of(name))))
    }

    fn open(&self, name: &str) -> io::Result<(Box<dyn Content>, u64)> {
        let (download, size) = Download::open(self.bucket.clone(), self.key_of(name))?;
        Ok((Box::new(download), size))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.bucket.delete(&self.key_of(name))
    }

    fn commit(&self, manifest: &[u8]) -> io::Result<()> {
        let named = |error: io::Error| self.error(MANIFEST, &error);
        self.bucket.put(&self.key_of(MANIFEST), Bytes::copy_from_slice(manifest)).map_err(named)?;

        // A later backup of the series may have taken this one for abandoned.
        if !self.bucket.exists(&self.key_of(ENTRIES)).map_err(named)? {
            self.remove(MANIFEST).map_err(named)?;
            return Err(path_error(&self.url, "was removed while it was written"));
        }
        Ok(())
    }

    fn discard(&self) {
        // If another writer has taken the prefix over, the objects may be its own.
        let uploads = self.bucket.list_uploads(&self.key).unwrap_or_default();
        let is_taken = uploads.iter().any(|(name, _)| name == ENTRIES);
        if !is_taken && matches!(self.bucket.exists(&self.key_of(MANIFEST)), Ok(false)) {
            let _ = self.remove_backup();
        }
    }
}
