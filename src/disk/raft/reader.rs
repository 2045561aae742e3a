//! Reads files of checksummed blocks, in the format of `protocol::journal`.

use std::io::{self, Read};

use crate::disk::FileSystem;
use crate::protocol::journal::{BLOCK_HEAD_BYTES, BadFile, BlockHead, FILE_HEAD_BYTES, FileHead};

pub(crate) fn damaged(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{name} is damaged; see `trellis-cli disk check`"))
}

pub(crate) struct BlockReader {
    pub(crate) name: String,
    file: Box<dyn Read + Send>,
    pub(super) head: FileHead,
    /// The end of the last valid block.
    pub(crate) offset: u64,
    pub(crate) is_torn: bool,
}

impl BlockReader {
    pub(crate) fn open(files: &dyn FileSystem, name: String) -> io::Result<Self> {
        let mut file = files.open(&name)?;
        let mut head = Vec::new();
        file.by_ref().take(FILE_HEAD_BYTES as u64).read_to_end(&mut head)?;
        let head = FileHead::decode(&head).map_err(|error| match error {
            BadFile::Torn | BadFile::Foreign => damaged(&name),
            BadFile::Other(_) => io::Error::other(format!("{name}: {error}")),
        })?;
        Ok(Self { name, file, head, offset: FILE_HEAD_BYTES as u64, is_torn: false })
    }

    /// Reads a block that must exist.
    pub(crate) fn expect_block(&mut self) -> io::Result<Vec<u8>> {
        self.next_block()?.ok_or_else(|| damaged(&self.name))
    }

    /// Reads the block that follows a snapshot's pages. Release 0.4.0 wrote none.
    pub(crate) fn trailer(&mut self) -> io::Result<Option<Vec<u8>>> {
        let block = self.next_block()?;
        if self.is_torn { Err(damaged(&self.name)) } else { Ok(block) }
    }

    /// Returns `None` at the end of the file or at a torn write. Damage to data that was synced is an error.
    pub(crate) fn next_block(&mut self) -> io::Result<Option<Vec<u8>>> {
        let head_at = |bytes: &[u8]| BlockHead::decode(bytes.first_chunk()?, self.head.nonce);
        let mut head = Vec::with_capacity(BLOCK_HEAD_BYTES);
        let mut content = Vec::new();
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
        let was_synced = memchr::memmem::find_iter(&content, &self.head.nonce.to_le_bytes())
            .any(|at| head_at(&content[at..]).is_some_and(|later| later.synced > self.offset));
        if was_synced { Err(damaged(&self.name)) } else { Ok(None) }
    }
}
