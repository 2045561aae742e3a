//! Reads and writes files of checksummed blocks, in the format of `protocol::journal`.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::disk::{FileSystem, Sink};
use crate::protocol::journal::{BLOCK_HEAD_BYTES, BlockHead, FILE_HEAD_BYTES, FileHead, Kind, close_block, open_block};

pub(crate) fn damaged(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{name} is damaged"))
}

/// One thread may sync while another appends.
pub(crate) struct BlockWriter {
    pub(super) name: String,
    file: Arc<dyn Sink>,
    nonce: u64,
    written: AtomicU64,
    synced: AtomicU64,
}

impl BlockWriter {
    pub(super) fn create(files: &dyn FileSystem, prefix: &str, kind: Kind) -> io::Result<Self> {
        let nonce = rand::random();
        let name = format!("{prefix}.{nonce}.tmp");
        let file = files.create(&name)?;
        file.append(&FileHead::of(kind, nonce).encode_with(true))?;
        Ok(Self { name, file, nonce, written: (FILE_HEAD_BYTES as u64).into(), synced: 0.into() })
    }

    pub(crate) fn append(&self, content: &[u8]) -> io::Result<()> {
        let mut block = Vec::with_capacity(BLOCK_HEAD_BYTES + content.len());
        open_block(&mut block);
        block.extend_from_slice(content);
        close_block(&mut block, self.nonce, 0, self.synced.load(Ordering::Acquire));
        self.file.append(&block)?;
        self.written.fetch_add(block.len() as u64, Ordering::Release);
        Ok(())
    }

    pub(super) fn len(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.synced.load(Ordering::Acquire) == self.len()
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        let written = self.len();
        if !self.is_synced() {
            self.file.sync()?;
            self.synced.fetch_max(written, Ordering::Release);
        }
        Ok(())
    }
}

pub(crate) struct BlockReader {
    pub(crate) name: String,
    file: Box<dyn Read + Send>,
    nonce: u64,
    /// The end of the last valid block.
    pub(super) offset: u64,
    pub(super) is_torn: bool,
}

impl BlockReader {
    pub(super) fn open(files: &dyn FileSystem, name: String) -> io::Result<Self> {
        let (mut file, mut head) = (files.open(&name)?, Vec::new());
        file.by_ref().take(FILE_HEAD_BYTES as u64).read_to_end(&mut head)?;
        let nonce = FileHead::decode(&head).map_err(|error| io::Error::other(format!("{name}: {error}")))?.nonce;
        Ok(Self { name, file, nonce, offset: FILE_HEAD_BYTES as u64, is_torn: false })
    }

    /// Reads a block that must exist.
    pub(crate) fn expect_block(&mut self) -> io::Result<Vec<u8>> {
        self.next_block()?.ok_or_else(|| damaged(&self.name))
    }

    /// Returns `None` at the end of the file or at a torn write. Damage to data that was synced is an error.
    pub(super) fn next_block(&mut self) -> io::Result<Option<Vec<u8>>> {
        let head_at = |bytes: &[u8]| BlockHead::decode(bytes.first_chunk()?, self.nonce);
        let (mut head, mut content) = (Vec::with_capacity(BLOCK_HEAD_BYTES), Vec::new());
        self.file.by_ref().take(BLOCK_HEAD_BYTES as u64).read_to_end(&mut head)?;
        if let Some(head) = head_at(&head) {
            self.file.by_ref().take(head.length).read_to_end(&mut content)?;
            if head.is_valid(&content) {
                self.offset += BLOCK_HEAD_BYTES as u64 + head.length;
                return Ok(Some(content));
            }
        }
        self.is_torn = !head.is_empty();
        self.file.read_to_end(&mut content)?;
        let was_synced = memchr::memmem::find_iter(&content, &self.nonce.to_le_bytes())
            .any(|at| head_at(&content[at..]).is_some_and(|later| later.synced > self.offset));
        if was_synced { Err(damaged(&self.name)) } else { Ok(None) }
    }
}
