//! The file format of data directories and backups: a header followed by checksummed blocks of changes.
//!
//! ```text
//! file    "TRELLIS\n"  format 4  kind 4  follows 8  before 8  synced before 8  nonce 8  checksum 8  blocks
//! block   nonce 8  length 8  time 8  synced 8  checksum 8  changes or a node, `length` bytes
//! ```
//!
//! Numbers are little-endian and times are Unix milliseconds. A log's header records the previous log's number, length
//! and synced length. `synced` is this file's synced length when the block was written, which distinguishes corruption
//! from a torn write. The nonce is random per file, so a client cannot store a value that looks like a valid block.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_64_with_seed};

use crate::base::entry::EntryRef;
use crate::base::formats::Formats;
use crate::base::hlc::{UnixMs, Version};
use crate::base::metadata::ItemMetadata;
use crate::base::slot::{PARTITIONS, Partition};

/// The format version of new files.
pub const FORMAT: u32 = 3;
/// The highest version. Only the `node` file and a backup manifest declare one above [`FORMAT`]; see [`Formats`].
const FORMAT_MAX: u32 = 7;
/// The oldest readable version. Later versions only add change types.
const FORMAT_MIN: u32 = 2;
/// Bytes of a file's header.
pub const FILE_HEAD_BYTES: usize = 56;
/// Bytes of a block's header.
pub const BLOCK_HEAD_BYTES: usize = 40;

const FILE_MAGIC: &[u8; 8] = b"TRELLIS\n";

/// The file type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Node identity and membership.
    Node,
    /// A log of changes.
    Log,
    /// A snapshot: all data at the start of a log, plus some later changes.
    Data,
    /// The entries of a backup.
    Backup,
    /// A header-only manifest that marks a backup as complete. It has the entries file's nonce, and stores that file's
    /// entry count and size in the previous-log fields.
    Finished,
}

/// A file's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileHead {
    /// The file type.
    pub kind: Kind,
    /// The number of the log before this one; 0 if there was none, and in other files.
    pub follows: u64,
    /// Bytes of that log, or [`FileHead::GAP`].
    pub before: u64,
    /// Synced length of the previous log, in bytes.
    pub before_synced: u64,
    /// The random per-file number that starts each block.
    pub nonce: u64,
}

/// An invalid file header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadFile {
    /// The header is truncated or partly written.
    #[error("its header is damaged")]
    Torn,
    /// Not a Trellis file.
    #[error("not a Trellis data file")]
    Foreign,
    /// Unsupported format version.
    #[error("another version of Trellis wrote it (format {0}, this version reads up to {FORMAT_MAX})")]
    Other(u32),
}

fn number(bytes: &[u8], at: usize) -> u64 {
    let eight = bytes.get(at..at + 8).and_then(|bytes| bytes.try_into().ok());
    u64::from_le_bytes(eight.expect("the caller has the whole header"))
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    let four = bytes.get(at..at + 4).and_then(|bytes| bytes.try_into().ok());
    u32::from_le_bytes(four.expect("the caller has the whole header"))
}

impl FileHead {
    /// A value of `before` meaning that changes are missing since the previous log. No log has this length, so this log
    /// is replayed only after its own snapshot.
    pub const GAP: u64 = u64::MAX;

    /// Creates the header of a file with no predecessor.
    pub fn of(kind: Kind, nonce: u64) -> Self {
        Self { kind, follows: 0, before: 0, before_synced: 0, nonce }
    }

    /// Encodes the header.
    pub fn encode(self) -> [u8; FILE_HEAD_BYTES] {
        self.encode_with(false)
    }

    /// The format version of a valid encoded header.
    pub(crate) fn format(bytes: &[u8]) -> u32 {
        read_u32(bytes, 8)
    }

    /// Encodes the header of a backup that has an array.
    #[doc(hidden)]
    pub fn encode_with_format_6(self) -> [u8; FILE_HEAD_BYTES] {
        self.encode_for(Formats::V6)
    }

    /// Encodes the header, with a version that older releases refuse if `uses_format_4` is set.
    #[doc(hidden)]
    pub fn encode_with(self, uses_format_4: bool) -> [u8; FILE_HEAD_BYTES] {
        self.encode_for(if uses_format_4 { Formats::V4 } else { Formats::NONE })
    }

    pub(crate) fn encode_for(self, formats: Formats) -> [u8; FILE_HEAD_BYTES] {
        let mut head = [0; FILE_HEAD_BYTES];
        head[..8].copy_from_slice(FILE_MAGIC);
        head[8..12].copy_from_slice(&formats.number().to_le_bytes());
        head[12..16].copy_from_slice(&(self.kind as u32).to_le_bytes());
        for (at, number) in [(16, self.follows), (24, self.before), (32, self.before_synced), (40, self.nonce)] {
            head[at..at + 8].copy_from_slice(&number.to_le_bytes());
        }
        let sum = xxh3_64(&head[..48]);
        head[48..].copy_from_slice(&sum.to_le_bytes());
        head
    }

    /// Decodes a header. The version is checked first, since other versions may use a different layout.
    ///
    /// # Errors
    /// [`BadFile`].
    pub fn decode(bytes: &[u8]) -> Result<Self, BadFile> {
        let begins = bytes.len().min(FILE_MAGIC.len());
        if bytes[..begins] != FILE_MAGIC[..begins] {
            // After a power failure, any part of an unfinished file may read as zeros.
            let is_torn = bytes.iter().zip(FILE_MAGIC).all(|(byte, magic)| byte == magic || *byte == 0);
            return Err(if is_torn { BadFile::Torn } else { BadFile::Foreign });
        }
        let format = if bytes.len() < 12 { 0 } else { read_u32(bytes, 8) };
        // Format 0 indicates a torn write.
        if format != 0 && !(FORMAT_MIN..=FORMAT_MAX).contains(&format) {
            return Err(BadFile::Other(format));
        }
        if bytes.len() < FILE_HEAD_BYTES || number(bytes, 48) != xxh3_64(&bytes[..48]) {
            return Err(BadFile::Torn);
        }
        let kinds = [Kind::Node, Kind::Log, Kind::Data, Kind::Backup, Kind::Finished];
        let kind = kinds.into_iter().find(|kind| *kind as u32 == read_u32(bytes, 12)).ok_or(BadFile::Foreign)?;
        let [follows, before, before_synced, nonce] = [16, 24, 32, 40].map(|at| number(bytes, at));
        Ok(Self { kind, follows, before, before_synced, nonce })
    }
}

/// A block's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockHead {
    /// Content length in bytes.
    pub length: u64,
    /// When it was written, by the node's clock.
    pub time: UnixMs,
    /// The file's synced length at that time.
    pub synced: u64,
    seed: u64,
    sum: u64,
}

impl BlockHead {
    /// Decodes a block header. Returns `None` if the nonce does not match.
    pub fn decode(bytes: &[u8; BLOCK_HEAD_BYTES], nonce: u64) -> Option<Self> {
        (number(bytes, 0) == nonce).then(|| Self {
            length: number(bytes, 8),
            time: number(bytes, 16),
            synced: number(bytes, 24),
            seed: xxh3_64(&bytes[..32]),
            sum: number(bytes, 32),
        })
    }

    /// Verifies the length and checksum.
    pub fn is_valid(&self, content: &[u8]) -> bool {
        content.len() as u64 == self.length && self.sum == xxh3_64_with_seed(content, self.seed)
    }
}

/// Starts a block by reserving its header. Append the content, then call [`close_block`].
pub fn open_block(block: &mut Vec<u8>) {
    block.clear();
    block.resize(BLOCK_HEAD_BYTES, 0);
}

/// Writes the header of a block that [`open_block`] began, for the file with this nonce.
pub fn close_block(block: &mut [u8], nonce: u64, time: UnixMs, synced: u64) {
    let length = (block.len() - BLOCK_HEAD_BYTES) as u64;
    for (at, number) in [(0, nonce), (8, length), (16, time), (24, synced)] {
        block[at..at + 8].copy_from_slice(&number.to_le_bytes());
    }
    let sum = xxh3_64_with_seed(&block[BLOCK_HEAD_BYTES..], xxh3_64(&block[..32]));
    block[32..40].copy_from_slice(&sum.to_le_bytes());
}

/// The header of a block whose content is written in parts.
pub(crate) fn block_head(parts: &[&[u8]], nonce: u64, time: UnixMs, synced: u64) -> [u8; BLOCK_HEAD_BYTES] {
    let length = parts.iter().map(|part| part.len() as u64).sum();
    let mut head = [0; BLOCK_HEAD_BYTES];
    head[..32].copy_from_slice([nonce, length, time, synced].map(u64::to_le_bytes).as_flattened());
    let mut sum = Xxh3::with_seed(xxh3_64(&head[..32]));
    for part in parts {
        sum.update(part);
    }
    head[32..].copy_from_slice(&sum.digest().to_le_bytes());
    head
}

/// A change to a store. Append-only: variants are encoded by position.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Change<'a> {
    /// An entry was written.
    Entry {
        /// The key.
        #[serde(borrow, with = "serde_bytes")]
        key: &'a [u8],
        /// A value or a tombstone.
        #[serde(borrow)]
        entry: EntryRef<'a>,
    },
    /// An entry was removed without a tombstone.
    Gone {
        /// The key.
        #[serde(borrow, with = "serde_bytes")]
        key: &'a [u8],
        /// The removed version.
        version: Version,
        /// Whether the entry was evicted.
        evicted: bool,
    },
    /// A partition was flushed.
    Floor {
        /// The partition.
        partition: u16,
        /// Entries up to this version are deleted.
        version: Version,
    },
    /// A partition's GC state.
    Past {
        /// The partition.
        partition: u16,
        /// The GC watermark: every replica has all writes up to this version.
        up_to: Version,
        /// The write fence: late writes below this version are rejected.
        guard: Version,
        /// The newest version that was evicted.
        evicted: Version,
    },
    /// A partition was dropped with all its metadata.
    Given {
        /// The partition.
        partition: u16,
    },
    /// An offloaded value, stored separately under its key and version.
    Cold {
        /// The key.
        #[serde(borrow, with = "serde_bytes")]
        key: &'a [u8],
        /// The version.
        version: Version,
        /// When it expires.
        deadline: Option<UnixMs>,
        /// Memcached item metadata.
        marks: ItemMetadata,
        /// Bytes of the value.
        bytes: u32,
    },
    /// A part of a large collection in a snapshot. The parts of one key are in order.
    Part {
        /// The key.
        #[serde(borrow, with = "serde_bytes")]
        key: &'a [u8],
        /// The collection's entry. Its value holds the edits that append this part.
        #[serde(borrow)]
        entry: EntryRef<'a>,
        /// The checksum of the collection, in the last part only.
        checksum: Option<u64>,
    },
    /// The expiry times of an offloaded hash's fields. Follows its [`Change::Cold`].
    FieldExpiry {
        /// The key.
        #[serde(borrow, with = "serde_bytes")]
        key: &'a [u8],
        /// The version.
        version: Version,
        /// When the first field expires.
        first: UnixMs,
        /// When the last field expires, or the maximum value if one never does.
        last: UnixMs,
    },
}

impl Change<'_> {
    /// Returns the affected partition, or `None` if it is out of range.
    pub fn partition(&self) -> Option<Partition> {
        match self {
            Self::Entry { key, .. }
            | Self::Gone { key, .. }
            | Self::Cold { key, .. }
            | Self::FieldExpiry { key, .. }
            | Self::Part { key, .. } => Some(Partition::of(key)),
            Self::Floor { partition, .. } | Self::Past { partition, .. } | Self::Given { partition } => {
                (*partition < PARTITIONS).then_some(Partition(*partition))
            }
        }
    }

    /// Appends the encoded change.
    pub fn encode(&self, out: &mut Vec<u8>) {
        super::binary::append(self, out);
    }

    /// Decodes one change and advances `bytes`. Returns `None` for invalid input.
    pub fn take<'b>(bytes: &mut &'b [u8]) -> Option<Change<'b>> {
        let (change, rest) = postcard::take_from_bytes(bytes).ok()?;
        *bytes = rest;
        Some(change)
    }
}

/// The content of the `node` file: identity and membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// Its id.
    pub id: String,
    /// The name of its cluster.
    pub cluster: String,
    /// The membership, including this node, in its wire encoding.
    #[serde(with = "serde_bytes")]
    pub membership: Vec<u8>,
}

impl NodeRecord {
    /// Splits an encoded record and the extension that may follow it into the blocks of the `node` file. The extension
    /// comes first, because older releases use only the last block.
    pub(crate) fn blocks(bytes: &[u8]) -> Vec<&[u8]> {
        match postcard::take_from_bytes::<Self>(bytes) {
            Ok((_, extension)) if !extension.is_empty() => vec![extension, &bytes[..bytes.len() - extension.len()]],
            _ => vec![bytes],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::entry::BodyRef;

    const NONCE: u64 = 0x1234_5678_9abc_def0;

    fn block(content: &[u8]) -> Vec<u8> {
        let mut block = Vec::new();
        open_block(&mut block);
        block.extend_from_slice(content);
        close_block(&mut block, NONCE, 7, 9);
        block
    }

    fn is_valid(block: &[u8]) -> bool {
        let head = block.first_chunk().and_then(|head| BlockHead::decode(head, NONCE));
        head.is_some_and(|head| head.is_valid(&block[BLOCK_HEAD_BYTES..]))
    }

    #[test]
    fn corrupt_blocks_are_detected() {
        let whole = block(b"content");
        assert!(is_valid(&whole));
        for bit in 0..whole.len() * 8 {
            let mut bad = whole.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(!is_valid(&bad), "bit {bit}");
        }
        assert!((0..whole.len()).all(|end| !is_valid(&whole[..end])));
    }

    #[test]
    fn file_header_errors_are_classified() {
        let head = FileHead { kind: Kind::Log, follows: 3, before: 5, before_synced: 4, nonce: NONCE };
        let bytes = head.encode();
        assert_eq!(FileHead::decode(&bytes), Ok(head));
        for end in 0..bytes.len() {
            assert_eq!(FileHead::decode(&bytes[..end]), Err(BadFile::Torn), "{end}");
        }
        assert_eq!(FileHead::decode(b"#!/bin/sh\n"), Err(BadFile::Foreign));
        assert_eq!(FileHead::decode(&[0; 64]), Err(BadFile::Torn));
        let of_format = |format: u8| {
            let mut other = bytes;
            other[8] = format;
            FileHead::decode(&other)
        };
        assert_eq!([0, 1, 8].map(of_format), [BadFile::Torn, BadFile::Other(1), BadFile::Other(8)].map(Err));
    }

    /// Existing data directories depend on this encoding.
    #[test]
    fn change_encoding_is_stable() {
        let version = Version { time: 300, origin: 7 };
        let live = BodyRef::Live { value: b"v", deadline: Some(9), marks: ItemMetadata::of(1) };
        let golden: [(Change<'_>, &[u8]); 9] = [
            (
                Change::Entry { key: b"k", entry: EntryRef { version, body: live } },
                &[0, 1, b'k', 0xac, 2, 7, 1, 1, b'v', 1, 9, 1],
            ),
            (
                Change::Entry { key: b"k", entry: EntryRef { version, body: BodyRef::Tombstone } },
                &[0, 1, b'k', 0xac, 2, 7, 0],
            ),
            (Change::Gone { key: b"k", version, evicted: true }, &[1, 1, b'k', 0xac, 2, 7, 1]),
            (Change::Floor { partition: 5, version }, &[2, 5, 0xac, 2, 7]),
            (
                Change::Past { partition: 5, up_to: version, guard: version, evicted: Version::ZERO },
                &[3, 5, 0xac, 2, 7, 0xac, 2, 7, 0, 0],
            ),
            (Change::Given { partition: 5 }, &[4, 5]),
            (Change::FieldExpiry { key: b"k", version, first: 8, last: 9 }, &[7, 1, b'k', 0xac, 2, 7, 8, 9]),
            (
                Change::Cold { key: b"k", version, deadline: Some(9), marks: ItemMetadata::of(1), bytes: 200 },
                &[5, 1, b'k', 0xac, 2, 7, 1, 9, 1, 0xc8, 1],
            ),
            (
                Change::Part { key: b"k", entry: EntryRef { version, body: live }, checksum: Some(3) },
                &[6, 1, b'k', 0xac, 2, 7, 1, 1, b'v', 1, 9, 1, 1, 3],
            ),
        ];
        for (change, bytes) in golden {
            let mut encoded = Vec::new();
            change.encode(&mut encoded);
            assert_eq!(encoded, bytes, "{change:?}");
            let mut rest = bytes;
            assert_eq!(Change::take(&mut rest), Some(change));
            assert!(rest.is_empty());
        }
    }
}
