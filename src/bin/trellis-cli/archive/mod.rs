//! Reads and writes the files of a backup.
//!
//! ```text
//! entries   keyspaces, keys and values, then jobs, hooks, routes and the catalog, in checksummed blocks of one kind each
//! blobs/    one file for each blob, named after its SHA-256
//! manifest  written last: the size and entry count of `entries`
//! ```
//!
//! `entries` and `manifest` use the data directory's format, `protocol::journal`. Keys are never used as file names.
//! The value of a collection is its Trellis payload. A large one is in parts instead, with one entry in each block.

pub(crate) mod s3;

use std::fmt::Display;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ring::digest::{Context, SHA256};
use scopeguard::ScopeGuard;

use trellis::base::database::split;
use trellis::base::entry::{BodyRef, EntryRef};
use trellis::base::hlc::{UnixMs, Version};
use trellis::base::metadata::ItemMetadata;
use trellis::client::Item;
use trellis::client::blob::BlobHash;
use trellis::protocol::backup::{Record, Section, blob_record, is_catalog};
use trellis::protocol::journal::{
    BLOCK_HEAD_BYTES, BlockHead, Change, FILE_HEAD_BYTES, FileHead, Kind, close_block, open_block,
};
use trellis::protocol::{dump, export};

pub(crate) const BLOBS: &str = "blobs";
pub(crate) const ENTRIES: &str = "entries";
pub(crate) const MANIFEST: &str = "manifest";
const UNFINISHED: &str = "manifest.new";
/// Maximum size of an entry, excluding its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 96;
const HASH_BUFFER_BYTES: usize = 64 << 10;

/// Prefixes an error with a path.
pub(crate) fn path_error(path: &Path, reason: impl Display) -> io::Error {
    io::Error::other(format!("{}: {reason}", path.display()))
}

/// The place of one backup: a directory, or a prefix in a bucket. All methods block.
pub(crate) trait Folder: Send + Sync {
    /// The path or URL, for messages.
    fn path(&self) -> &Path;

    fn is_remote(&self) -> bool;

    /// Creates `entries` if the folder is new or empty. An error includes the path.
    fn begin(&self) -> io::Result<Box<dyn NewFile>>;

    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>>;

    /// Returns a file and its size.
    fn open(&self, name: &str) -> io::Result<(Box<dyn Content>, u64)>;

    fn remove(&self, name: &str) -> io::Result<()>;

    /// Writes the manifest atomically and durably. An error includes the path.
    fn commit(&self, manifest: &[u8]) -> io::Result<()>;

    /// Empties the folder for a retry, unless it has a manifest. If this fails, a restore still rejects the backup.
    fn discard(&self);

    /// Prefixes an error with the path of a file.
    fn error(&self, name: &str, reason: &dyn Display) -> io::Error {
        path_error(&self.path().join(name), reason)
    }
}

/// A file that is being written.
pub(crate) trait NewFile: Write + Send {
    /// Prepares for [`Self::truncate`] to the current length.
    fn mark(&mut self) {}

    /// Returns to the last mark, at which the file had this length.
    fn truncate(&mut self, length: u64) -> io::Result<()>;

    /// Makes the content durable.
    fn finish(self: Box<Self>) -> io::Result<()>;
}

/// A file that is being read.
pub(crate) trait Content: Read + Seek + Send {}

impl<T: Read + Seek + Send> Content for T {}

impl NewFile for File {
    fn truncate(&mut self, length: u64) -> io::Result<()> {
        self.set_len(length)?;
        self.seek(SeekFrom::Start(length)).map(drop)
    }

    fn finish(self: Box<Self>) -> io::Result<()> {
        self.sync_all()
    }
}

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

/// The name of a blob's file within a backup.
pub(crate) fn blob_name(hash: BlobHash) -> String {
    format!("{BLOBS}/{hash}")
}

/// Discards a backup when it is dropped.
type Unfinished = ScopeGuard<Arc<dyn Folder>, fn(Arc<dyn Folder>)>;

/// Writes a backup. Dropping it unfinished leaves an empty folder. Errors include the path.
pub(crate) struct Writer {
    /// Declared first, so that its upload is aborted before the backup is discarded.
    entries: Box<dyn NewFile>,
    folder: Unfinished,
    /// The manifest so far: `before` counts bytes and `follows` counts entries.
    summary: FileHead,
    /// Older releases would misread an entry.
    uses_format_4: bool,
    uses_format_6: bool,
}

impl Writer {
    /// Starts a backup in a new or empty folder.
    pub(crate) fn create(folder: Arc<dyn Folder>) -> io::Result<Self> {
        let nonce = rand::random();
        let discard: fn(Arc<dyn Folder>) = |folder| folder.discard();
        let mut writer = Self {
            entries: folder.begin()?,
            folder: scopeguard::guard(folder, discard),
            summary: FileHead::of(Kind::Finished, nonce),
            uses_format_4: false,
            uses_format_6: false,
        };

        writer.append(&FileHead::of(Kind::Backup, nonce).encode())?;
        Ok(writer)
    }

    pub(crate) fn folder(&self) -> Arc<dyn Folder> {
        Arc::clone(&self.folder)
    }

    /// The position for [`Self::rewind`]. It replaces any earlier one.
    pub(crate) fn mark(&mut self) -> FileHead {
        self.entries.mark();
        self.summary
    }

    /// Removes the blocks after the last mark. An error discards the backup.
    pub(crate) fn rewind(mut self, to: FileHead) -> io::Result<Self> {
        self.summary = to;
        self.entries.truncate(to.before).map_err(|error| self.folder.error(ENTRIES, &error))?;
        Ok(self)
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.entries.write_all(bytes).map_err(|error| self.folder.error(ENTRIES, &error))?;
        self.summary.before += bytes.len() as u64;
        Ok(())
    }

    /// Appends a block of items that were read at time `at`. An error discards the backup.
    pub(crate) fn add(self, items: &[(Bytes, Item)], at: UnixMs) -> io::Result<Self> {
        self.add_with(items, at, |&Item { flags, is_stale, is_promised, .. }| ItemMetadata {
            flags,
            is_stale,
            is_promised,
            cas: None,
        })
    }

    /// Like [`Self::add`], for the Trellis payloads of collections.
    pub(crate) fn add_collections(mut self, items: &[(Bytes, Item)], at: UnixMs) -> io::Result<Self> {
        if items.is_empty() {
            return Ok(self);
        }
        self.uses_format_4 = true;
        self.add_with(items, at, |item| export::metadata(&item.value))
    }

    fn add_with(
        mut self,
        items: &[(Bytes, Item)],
        at: UnixMs,
        metadata: fn(&Item) -> ItemMetadata,
    ) -> io::Result<Self> {
        self.uses_format_4 |= items.iter().any(|(key, _)| split(key).0 != 0);

        let bytes = items.iter().map(|(key, item)| key.len() + item.value.len() + ENTRY_OVERHEAD_BYTES).sum::<usize>();
        let mut block = Vec::with_capacity(BLOCK_HEAD_BYTES + bytes);
        open_block(&mut block);
        for (key, item) in items {
            let left = item.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
            let deadline = left.map(|ms| at.saturating_add(ms));
            let body = BodyRef::Live { value: &item.value, deadline, marks: metadata(item) };
            Change::Entry { key, entry: EntryRef { version: item.version, body } }.encode(&mut block);
        }

        self.append_block(block, items.len(), at)
    }

    /// Appends a block of records from one section. An error discards the backup.
    pub(crate) fn add_records(mut self, records: &[Record]) -> io::Result<Self> {
        if records.is_empty() {
            return Ok(self);
        }
        self.uses_format_4 = true;

        let mut block = Vec::new();
        open_block(&mut block);
        for (key, value) in records {
            // The record of a shard holds encoded entries.
            self.uses_format_6 |= export::needs_format_6(value);
            // Release 0.2.0 takes the catalog for a key, and skips it if it has expired.
            let body = BodyRef::Live { value, deadline: is_catalog(key).then_some(1), marks: ItemMetadata::default() };
            Change::Entry { key, entry: EntryRef { version: Version::ZERO, body } }.encode(&mut block);
        }

        self.append_block(block, records.len(), 0)
    }

    /// Appends a blob that consists of these files. An error discards the backup.
    pub(crate) fn add_blob(self, hash: BlobHash, chunks: &[PathBuf]) -> io::Result<Self> {
        let name = blob_name(hash);
        let copied = self.folder.create(&name).and_then(|mut file| {
            for chunk in chunks.iter() {
                io::copy(&mut File::open(chunk)?, &mut file).map(drop)?;
            }
            file.finish()
        });
        copied.map_err(|error| self.folder.error(&name, &error))?;

        self.add_records(&[blob_record(hash)])
    }

    /// Appends a block of `count` encoded entries. An error discards the backup.
    pub(crate) fn add_encoded(mut self, entries: &[u8], count: usize) -> io::Result<Self> {
        self.uses_format_4 = true;
        let mut block = Vec::new();
        open_block(&mut block);
        block.extend_from_slice(entries);
        self.append_block(block, count, 0)
    }

    fn append_block(mut self, mut block: Vec<u8>, entries: usize, at: UnixMs) -> io::Result<Self> {
        self.uses_format_6 = self.uses_format_6 || export::needs_format_6(&block[BLOCK_HEAD_BYTES..]);
        close_block(&mut block, self.summary.nonce, at, 0);
        self.append(&block)?;
        self.summary.follows += entries as u64;
        Ok(self)
    }

    /// Stores the entries, then completes the backup by writing the manifest. A remote backup is verified first.
    pub(crate) fn finish(self) -> io::Result<()> {
        let verifies = self.folder.is_remote();
        self.commit(verifies)
    }

    /// Like [`Self::finish`], but verifies a local backup too.
    pub(crate) fn verify_and_finish(self) -> io::Result<()> {
        self.commit(true)
    }

    fn commit(self, verifies: bool) -> io::Result<()> {
        let Self { entries, folder, summary, uses_format_4, uses_format_6 } = self;
        entries.finish().map_err(|error| folder.error(ENTRIES, &error))?;
        if verifies {
            Reader::verify(Arc::clone(&folder), summary)?.verify_blobs()?;
        }

        let head = if uses_format_6 { summary.encode_with_format_6() } else { summary.encode_with(uses_format_4) };
        folder.commit(&head)?;
        ScopeGuard::into_inner(folder);
        Ok(())
    }
}

/// One key in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    pub(crate) deadline: Option<UnixMs>,
    pub(crate) marks: ItemMetadata,
}

/// Returns `None` unless the block is a part of a collection, and otherwise whether it is the last.
pub(crate) fn is_last_part(block: &[Entry]) -> Option<bool> {
    block.first().filter(|entry| entry.marks.cas.is_some()).and_then(|entry| dump::is_last_part(&entry.value))
}

/// Reads a verified backup.
pub(crate) struct Reader {
    folder: Arc<dyn Folder>,
    entries: Box<dyn Content>,
    summary: FileHead,
    at: u64,
    keys: u64,
    /// The offsets of the blocks that hold records.
    record_blocks: Vec<(Section, u64)>,
    catalog_block: Option<u64>,
}

impl Reader {
    /// Opens a backup and verifies its entries. An error names the missing or damaged file.
    pub(crate) fn open(folder: Arc<dyn Folder>) -> io::Result<Self> {
        let (summary, _, bytes) = read_header(&*folder, MANIFEST, Kind::Finished)?;
        if bytes != FILE_HEAD_BYTES as u64 {
            return Err(folder.error(MANIFEST, &"is damaged"));
        }
        Self::verify(folder, summary)
    }

    fn verify(folder: Arc<dyn Folder>, summary: FileHead) -> io::Result<Self> {
        let mut reader = Self::open_entries(folder, summary)?;

        let mut found = 0;
        while let Some(block) = reader.next_block()? {
            let at = reader.at;
            let entries = reader.read(&block)?;
            found += entries.len() as u64;
            match entries.first().and_then(|entry| Section::of(&entry.key)) {
                Some(section) => reader.record_blocks.push((section, at)),
                None if entries.first().is_some_and(|entry| is_catalog(&entry.key)) => reader.catalog_block = Some(at),
                None if is_last_part(&entries) == Some(false) => {}
                None => reader.keys += entries.len() as u64,
            }
        }

        if found == summary.follows {
            reader.seek(FILE_HEAD_BYTES as u64).map(|()| reader)
        } else {
            Err(reader.damaged())
        }
    }

    /// Returns the blobs, after checking each file against its hash.
    pub(crate) fn verify_blobs(&mut self) -> io::Result<Vec<BlobHash>> {
        let mut hashes = Vec::new();
        let mut buffer = vec![0; HASH_BUFFER_BYTES];
        for offset in self.blocks_of(Section::Blobs) {
            for (_, value) in self.read_records(offset)? {
                let hash: BlobHash = String::from_utf8_lossy(&value).parse().map_err(|_| self.damaged())?;
                let name = blob_name(hash);
                let mut digest = Context::new(&SHA256);
                let named = |error: io::Error| self.folder.error(&name, &error);
                let (mut file, _) = self.folder.open(&name).map_err(named)?;

                while let read @ 1.. = file.read(&mut buffer).map_err(named)? {
                    digest.update(&buffer[..read]);
                }
                if digest.finish().as_ref() != hash.0 {
                    return Err(self.folder.error(&name, &"is damaged"));
                }
                hashes.push(hash);
            }
        }
        Ok(hashes)
    }

    pub(crate) fn folder(&self) -> Arc<dyn Folder> {
        Arc::clone(&self.folder)
    }

    fn seek(&mut self, offset: u64) -> io::Result<()> {
        self.at = self.entries.seek(SeekFrom::Start(offset)).map_err(|error| self.folder.error(ENTRIES, &error))?;
        Ok(())
    }

    /// Opens a second reader, without verifying the backup again.
    pub(crate) fn reopen(&self) -> io::Result<Self> {
        Self::open_entries(self.folder(), self.summary)
    }

    /// The offsets of a section's blocks, for [`Self::read_records`].
    pub(crate) fn blocks_of(&self, section: Section) -> Vec<u64> {
        self.record_blocks.iter().filter(|(of, _)| *of == section).map(|(_, offset)| *offset).collect()
    }

    pub(crate) fn read_records(&mut self, offset: u64) -> io::Result<Vec<Record>> {
        self.seek(offset)?;
        let block = self.next_block()?.ok_or_else(|| self.damaged())?;
        Ok(self.read(&block)?.into_iter().map(|entry| (entry.key, entry.value)).collect())
    }

    /// The encoded users and function libraries, if the backup has any.
    pub(crate) fn read_catalog(&mut self) -> io::Result<Option<Bytes>> {
        let Some(offset) = self.catalog_block else { return Ok(None) };
        Ok(self.read_records(offset)?.pop().map(|(_, catalog)| catalog))
    }

    fn open_entries(folder: Arc<dyn Folder>, summary: FileHead) -> io::Result<Self> {
        let (head, entries, bytes) = read_header(&*folder, ENTRIES, Kind::Backup)?;
        if head.nonce != summary.nonce || bytes != summary.before {
            let reason =
                format!("is damaged: it is not the file of {} bytes that the manifest describes", summary.before);
            return Err(folder.error(ENTRIES, &reason));
        }

        Ok(Self {
            folder,
            entries,
            summary,
            at: FILE_HEAD_BYTES as u64,
            keys: 0,
            record_blocks: Vec::new(),
            catalog_block: None,
        })
    }

    /// Returns the number of users' keys.
    pub(crate) fn count(&self) -> u64 {
        self.keys
    }

    fn damaged(&self) -> io::Error {
        self.folder.error(ENTRIES, &format!("is damaged at byte {}", self.at))
    }

    fn fill(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.entries.read_exact(buffer).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.damaged(),
            _ => self.folder.error(ENTRIES, &format!("cannot be read at byte {}: {error}", self.at)),
        })
    }

    /// Returns the next block header, to be passed to [`read`](Self::read), or `None` at the end.
    pub(crate) fn next_block(&mut self) -> io::Result<Option<BlockHead>> {
        let left = self.summary.before - self.at;
        if left == 0 {
            return Ok(None);
        }

        let mut bytes = [0; BLOCK_HEAD_BYTES];
        self.fill(&mut bytes)?;

        let block = BlockHead::decode(&bytes, self.summary.nonce);
        // Reject a length that extends past the end of the file.
        let block = block.filter(|block| block.length.saturating_add(BLOCK_HEAD_BYTES as u64) <= left);
        block.map(Some).ok_or_else(|| self.damaged())
    }

    /// Reads and verifies the entries of `block`.
    pub(crate) fn read(&mut self, block: &BlockHead) -> io::Result<Vec<Entry>> {
        let mut content = vec![0; usize::try_from(block.length).map_err(|_| self.damaged())?];
        self.fill(&mut content)?;

        let entries =
            Some(content).filter(|content| block.is_valid(content)).and_then(|content| entries(&content.into()));
        let entries = entries.ok_or_else(|| self.damaged())?;

        self.at += BLOCK_HEAD_BYTES as u64 + block.length;
        Ok(entries)
    }
}

/// Opens a file of the given kind. Returns its header, the file positioned after the header, and its size.
fn read_header(folder: &dyn Folder, name: &str, kind: Kind) -> io::Result<(FileHead, Box<dyn Content>, u64)> {
    let named = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory if name == MANIFEST => {
            let reason = folder.error(name, &"not found: this is not a backup, or it was never finished");
            io::Error::new(io::ErrorKind::NotFound, reason)
        }
        _ => folder.error(name, &error),
    };

    let (mut file, bytes) = folder.open(name).map_err(named)?;
    let mut head = Vec::new();
    Read::by_ref(&mut file).take(FILE_HEAD_BYTES as u64).read_to_end(&mut head).map_err(named)?;

    let head = FileHead::decode(&head).map_err(|reason| folder.error(name, &reason))?;
    if head.kind == kind {
        Ok((head, file, bytes))
    } else {
        Err(folder.error(name, &"is a Trellis file of the wrong type"))
    }
}

/// Decodes a block's entries without copying keys or values.
pub(crate) fn entries(content: &Bytes) -> Option<Vec<Entry>> {
    let mut rest = &content[..];
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let Change::Entry { key, entry } = Change::take(&mut rest)? else { return None };
        let BodyRef::Live { value, deadline, marks } = entry.body else { return None };
        let key = content.slice_ref(key);
        let value = content.slice_ref(value);
        entries.push(Entry { key, value, deadline, marks });
    }
    Some(entries)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::time::Duration;
    use trellis::client::Version;

    type TestEntry = (Vec<u8>, Vec<u8>, Option<u32>, (u32, bool, bool));

    fn folder(dir: &Path) -> Arc<dyn Folder> {
        Arc::new(Directory(dir.to_owned()))
    }

    fn write(dir: &Path, blocks: &[Vec<TestEntry>]) -> Vec<Entry> {
        let mut writer = Writer::create(folder(dir)).unwrap();
        for block in blocks {
            let item = |&(ref key, ref value, ttl, (flags, is_stale, is_promised)): &TestEntry| {
                let ttl = ttl.map(|ms| Duration::from_millis(ms.into()));
                let item =
                    Item { value: value.clone().into(), version: Version::ZERO, ttl, flags, is_stale, is_promised };
                (Bytes::from(key.clone()), item)
            };
            writer = writer.add(&block.iter().map(item).collect::<Vec<_>>(), 1000).unwrap();
        }
        writer.finish().unwrap();
        let entry = |&(ref key, ref value, ttl, (flags, is_stale, is_promised)): &TestEntry| {
            let marks = ItemMetadata { flags, is_stale, is_promised, cas: None };
            let deadline = ttl.map(|ms| 1000 + u64::from(ms));
            Entry { key: key.clone().into(), value: value.clone().into(), deadline, marks }
        };
        blocks.iter().flatten().map(entry).collect()
    }

    fn read(dir: &Path) -> io::Result<Vec<Entry>> {
        let mut reader = Reader::open(folder(dir))?;
        let mut entries = Vec::new();
        while let Some(block) = reader.next_block()? {
            entries.extend(reader.read(&block)?);
        }
        assert_eq!(reader.count(), entries.len() as u64);
        Ok(entries)
    }

    /// Returns the error for a backup, and asserts that it is one line and names the file.
    fn read_error(dir: &Path, file: &str) -> String {
        let summary = read(dir).unwrap_err().to_string();
        assert!(summary.starts_with(dir.join(file).to_str().unwrap()) && !summary.contains('\n'), "{summary}");
        summary
    }

    fn blocks() -> impl Strategy<Value = Vec<Vec<TestEntry>>> {
        prop::collection::vec(prop::collection::vec(any::<TestEntry>(), 0..4), 0..4)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn round_trips_and_detects_corruption(
            blocks in blocks(),
            (at, bit) in (any::<prop::sample::Index>(), 0u8..8),
            more: u8,
        ) {
            let temp_dir = tempfile::tempdir().unwrap();
            let dir = temp_dir.path().join("backup");
            let written = write(&dir, &blocks);
            prop_assert_eq!(read(&dir).unwrap(), written);
            for file in [ENTRIES, MANIFEST] {
                let path = dir.join(file);
                let whole = fs::read(&path).unwrap();
                let at = at.index(whole.len());
                let mut changed = whole.clone();
                changed[at] ^= 1 << bit;
                for bad in [changed, whole[..at].to_vec(), [&whole[..], &[more]].concat()] {
                    fs::write(&path, bad).unwrap();
                    read_error(&dir, file);
                }
                fs::write(&path, whole).unwrap();
            }
            prop_assert!(read(&dir).is_ok());
        }
    }

    #[test]
    fn detects_every_bit_flip() {
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = temp_dir.path().join("backup");
        write(&dir, &[vec![(b"key".to_vec(), b"value".to_vec(), Some(5), (7, true, false))]]);
        for file in [ENTRIES, MANIFEST] {
            let whole = fs::read(dir.join(file)).unwrap();
            for bit in 0..whole.len() * 8 {
                let mut changed = whole.clone();
                changed[bit / 8] ^= 1 << (bit % 8);
                fs::write(dir.join(file), changed).unwrap();
                read_error(&dir, file);
            }
            fs::write(dir.join(file), whole).unwrap();
        }
    }

    #[test]
    fn backup_is_private_and_never_overwritten() {
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = temp_dir.path().join("backup");
        fs::create_dir(&dir).unwrap();
        write(&dir, &[]);
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!([mode(&dir), mode(&dir.join(ENTRIES)), mode(&dir.join(MANIFEST))], [0o700, 0o600, 0o600]);
        let summary = Writer::create(folder(&dir)).err().unwrap().to_string();
        assert!(summary.contains("is not empty"), "{summary}");
        assert_eq!(read(&dir).unwrap(), []);
    }

    #[test]
    fn unfinished_backup_is_rejected_and_removed() {
        let temp_dir = tempfile::tempdir().unwrap();
        let writer = Writer::create(folder(temp_dir.path())).unwrap();
        assert!(read_error(temp_dir.path(), MANIFEST).contains("never finished"));
        drop(writer);
        assert!(Writer::create(folder(temp_dir.path())).is_ok());
    }
}
