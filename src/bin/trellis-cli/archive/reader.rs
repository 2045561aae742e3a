//! Verifies a backup and reads its blocks.

use std::io::{self, Read, Seek, SeekFrom};
use std::sync::Arc;

use bytes::Bytes;
use ring::digest::{Context, SHA256};

use trellis::base::entry::BodyRef;
use trellis::base::hlc::UnixMs;
use trellis::base::metadata::ItemMetadata;
use trellis::client::blob::BlobHash;
use trellis::protocol::backup::{Record, Section, is_catalog};
use trellis::protocol::dump;
use trellis::protocol::journal::{BLOCK_HEAD_BYTES, BlockHead, Change, FILE_HEAD_BYTES, FileHead, Kind};

use super::folder::{Content, ENTRIES, Folder, MANIFEST, blob_name};

const HASH_BUFFER_BYTES: usize = 64 << 10;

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
    offset: u64,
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

    pub(super) fn verify(folder: Arc<dyn Folder>, summary: FileHead) -> io::Result<Self> {
        let mut reader = Self::open_entries(folder, summary)?;

        let mut entry_count = 0;
        while let Some(block) = reader.next_block()? {
            let offset = reader.offset;
            let entries = reader.read(&block)?;
            entry_count += entries.len() as u64;
            match entries.first().and_then(|entry| Section::of(&entry.key)) {
                Some(section) => reader.record_blocks.push((section, offset)),
                None if entries.first().is_some_and(|entry| is_catalog(&entry.key)) => {
                    reader.catalog_block = Some(offset)
                }
                None if is_last_part(&entries) == Some(false) => {}
                None => reader.keys += entries.len() as u64,
            }
        }

        if entry_count == summary.follows {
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
        self.offset = self.entries.seek(SeekFrom::Start(offset)).map_err(|error| self.folder.error(ENTRIES, &error))?;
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
            offset: FILE_HEAD_BYTES as u64,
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
        self.folder.error(ENTRIES, &format!("is damaged at byte {}", self.offset))
    }

    fn fill(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.entries.read_exact(buffer).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.damaged(),
            _ => self.folder.error(ENTRIES, &format!("cannot be read at byte {}: {error}", self.offset)),
        })
    }

    /// Returns the next block header, to be passed to [`read`](Self::read), or `None` at the end.
    pub(crate) fn next_block(&mut self) -> io::Result<Option<BlockHead>> {
        let left = self.summary.before - self.offset;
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

        if !block.is_valid(&content) {
            return Err(self.damaged());
        }
        let entries = entries(&content.into()).ok_or_else(|| self.damaged())?;

        self.offset += BLOCK_HEAD_BYTES as u64 + block.length;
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
