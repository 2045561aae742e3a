//! Appends blocks to a new backup, and completes it with its manifest.

use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use scopeguard::ScopeGuard;

use trellis::base::database::split;
use trellis::base::entry::{BodyRef, EntryRef};
use trellis::base::hlc::{UnixMs, Version};
use trellis::base::metadata::ItemMetadata;
use trellis::client::Item;
use trellis::client::blob::BlobHash;
use trellis::protocol::backup::{Record, blob_record, is_catalog};
use trellis::protocol::export;
use trellis::protocol::journal::{BLOCK_HEAD_BYTES, Change, FileHead, Kind, close_block, open_block};

use super::folder::{ENTRIES, Folder, NewFile, blob_name};
use super::reader::Reader;

/// Maximum size of an entry, excluding its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 96;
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
            for chunk in chunks {
                io::copy(&mut File::open(chunk)?, &mut file)?;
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
