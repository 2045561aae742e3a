//! Names damage, and finds the intact blocks around it. Every function blocks.

use std::fmt;
use std::io::{self, Read};

use super::FileSystem;
use crate::protocol::journal::{BLOCK_HEAD_BYTES, BlockHead, FileHead};

/// The place where a file stops being valid.
#[derive(Clone, Debug)]
pub(crate) struct Damage {
    /// Relative to the data directory.
    pub(crate) file: String,
    /// A byte offset.
    pub(crate) at: u64,
    /// The file does not begin like one of ours.
    pub(super) is_foreign: bool,
}

impl Damage {
    pub(crate) fn new(file: &str, at: u64) -> Self {
        Self { file: file.to_owned(), at, is_foreign: false }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is damaged at byte {}", self.file, self.at)
    }
}

pub(crate) struct IntactBlock<'a> {
    pub(crate) offset: usize,
    pub(crate) head: BlockHead,
    pub(crate) content: &'a [u8],
}

impl IntactBlock<'_> {
    pub(crate) fn end(&self) -> usize {
        self.offset + BLOCK_HEAD_BYTES + self.content.len()
    }
}

/// The bytes of a file that may be damaged. A missing file is empty.
pub(crate) struct DamagedFile(Vec<u8>);

impl DamagedFile {
    pub(crate) fn read(files: &dyn FileSystem, name: &str) -> io::Result<Self> {
        let mut bytes = Vec::new();
        match files.open(name).and_then(|mut file| file.read_to_end(&mut bytes)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(io::Error::new(error.kind(), format!("{}/{name}: {error}", files.place())))
            }
            _ => Ok(Self(bytes)),
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn head(&self) -> Option<FileHead> {
        FileHead::decode(&self.0).ok()
    }

    /// The block at `offset`, before its checksum is verified.
    fn candidate(&self, offset: usize, nonce: u64) -> Option<IntactBlock<'_>> {
        let (head, rest) = self.0[offset..].split_first_chunk()?;
        let head = BlockHead::decode(head, nonce)?;
        Some(IntactBlock { offset, head, content: rest.get(..usize::try_from(head.length).ok()?)? })
    }

    /// Without a header, the nonce is that of the block that ends the file.
    fn nonce(&self) -> Option<u64> {
        let of_last_block = |offset: usize| {
            let nonce = u64::from_le_bytes(*self.0[offset..].first_chunk()?);
            let block = self.candidate(offset, nonce)?;
            (block.end() == self.len() && block.head.is_valid(block.content)).then_some(nonce)
        };
        self.head().map(|head| head.nonce).or_else(|| (0..self.len()).find_map(of_last_block))
    }

    /// Every block with a valid checksum, in order.
    pub(crate) fn intact_blocks(&self) -> Vec<IntactBlock<'_>> {
        let (Some(nonce), mut blocks, mut from) = (self.nonce(), Vec::new(), 0) else { return Vec::new() };
        while let Some(skipped) = memchr::memmem::find(&self.0[from..], &nonce.to_le_bytes()) {
            let block = self.candidate(from + skipped, nonce).filter(|block| block.head.is_valid(block.content));
            from = block.as_ref().map_or(from + skipped + 1, IntactBlock::end);
            blocks.extend(block);
        }
        blocks
    }
}
