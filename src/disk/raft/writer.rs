//! Writes files of checksummed blocks, in the format of `protocol::journal`.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use crate::base::limits::HUGE_VALUE_BYTES;
use crate::base::mutex::lock;
use crate::disk::{FileSystem, Sink};
use crate::protocol::journal::{BLOCK_HEAD_BYTES, FILE_HEAD_BYTES, FileHead, block_head, close_block, open_block};
use crate::protocol::native::{encode_payload, parts};
use crate::protocol::strong::log::{LogBlock, LogEntry};

/// One thread may sync while another appends.
pub(crate) struct BlockWriter {
    pub(super) name: String,
    file: Arc<dyn Sink>,
    nonce: u64,
    written: AtomicU64,
    synced: AtomicU64,
    /// Locked during a sync. The system reports lost pages to only one sync, so the later ones must fail too.
    has_failed: Mutex<bool>,
}

impl BlockWriter {
    /// Creates a temporary file. Its nonce replaces that of `head`.
    pub(super) fn create(files: &dyn FileSystem, prefix: &str, head: FileHead) -> io::Result<Self> {
        let nonce = rand::random();
        let name = format!("{prefix}.{nonce}.tmp");
        let file = files.create(&name)?;
        file.append(&FileHead { nonce, ..head }.encode_with(true))?;
        let written = (FILE_HEAD_BYTES as u64).into();
        Ok(Self { name, file, nonce, written, synced: 0.into(), has_failed: Mutex::default() })
    }

    pub(crate) fn append(&self, content: &[u8]) -> io::Result<()> {
        self.append_parts(&[content])
    }

    pub(super) fn append_log(&self, block: &LogBlock) -> io::Result<()> {
        match &LogEntry::large_data(&block.entries)[..] {
            [] => self.append(&encode_payload(block)),
            large => self.append_parts(&Vec::from_iter(parts::encode(block, large).iter().map(|part| &part[..]))),
        }
    }

    /// Appends one block. A huge one takes several writes, which saves a copy.
    fn append_parts(&self, parts: &[&[u8]]) -> io::Result<()> {
        let len = parts.iter().map(|part| part.len()).sum::<usize>();
        let synced = self.synced.load(Ordering::Acquire);
        if len < HUGE_VALUE_BYTES {
            let mut block = Vec::with_capacity(BLOCK_HEAD_BYTES + len);
            open_block(&mut block);
            for part in parts {
                block.extend_from_slice(part);
            }
            close_block(&mut block, self.nonce, 0, synced);
            self.file.append(&block)?;
        } else {
            self.file.append(&block_head(parts, self.nonce, 0, synced))?;
            for part in parts {
                self.file.append(part)?;
            }
        }
        self.written.fetch_add((BLOCK_HEAD_BYTES + len) as u64, Ordering::Release);
        Ok(())
    }

    pub(super) fn len(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    pub(super) fn unsynced_bytes(&self) -> u64 {
        let synced = self.synced.load(Ordering::Acquire);
        self.len() - synced
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.sync_up_to(self.len())
    }

    /// Waits for a sync on another thread, if there is one.
    pub(super) fn await_sync(&self) -> io::Result<()> {
        self.sync_up_to(0)
    }

    fn sync_up_to(&self, needed: u64) -> io::Result<()> {
        let mut has_failed = lock(&self.has_failed);
        if *has_failed {
            return Err(io::Error::other("an earlier sync has failed"));
        } else if self.synced.load(Ordering::Acquire) < needed {
            let written = self.len();
            self.file.sync().inspect_err(|_| *has_failed = true)?;
            self.synced.store(written, Ordering::Release);
        }
        Ok(())
    }
}
