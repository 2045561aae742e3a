//! Validates a data directory at startup, removes incomplete writes left by a crash, and replays the contents.
//!
//! ```text
//! node            node identity and known members
//! data-N          snapshot from the start of log-N (may include later changes)
//! log-N, log-N+1  changes, replayed in order after data-N
//! cold            directory of offloaded values, see `cold`
//! lock            held by the process that uses the directory
//! ```
//!
//! A log ends at its first invalid block. If that block may never have been synced, the log is truncated there and
//! later logs are removed, leaving a consistent prefix. If the block is recorded as synced, the file is corrupt and the
//! node refuses to start rather than lose data.

use std::io::{self, Read};
use std::sync::Arc;

use super::cold::COLD;
use super::file_system::{FileSystem, LOCK};
use crate::base::hlc::UnixMs;
use crate::protocol::journal::{BLOCK_HEAD_BYTES, BadFile, BlockHead, Change, FILE_HEAD_BYTES, FileHead, NodeRecord};
use crate::protocol::native::decode_payload;

pub(super) const NODE: &str = "node";
/// Suffix of files that are still being written.
pub(super) const UNFINISHED: &str = ".new";
/// Ignored, so that the root of a file system can be a data directory.
const LOST_AND_FOUND: &str = "lost+found";

/// An error opening a data directory. The directory is unchanged, except for cleanup of incomplete writes.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process holds the lock.
    #[error("data-dir {0} is in use by another process")]
    Locked(String),
    /// The directory contains unrelated files, and none of a node.
    #[error("data-dir {place} is not a Trellis data directory: it contains `{name}`")]
    Foreign {
        /// The directory.
        place: String,
        /// An unrelated file.
        name: String,
    },
    /// A file has an unrecognised or unsupported header.
    #[error("data-dir {place}: {name}: {why}")]
    Unreadable {
        /// The directory.
        place: String,
        /// The file.
        name: String,
        /// The cause.
        why: BadFile,
    },
    /// Synced data is missing or corrupt.
    #[error(
        "data-dir {place}: {name} is damaged at byte {at}: restore the directory from a copy, or start with an empty one and let the other members fill it"
    )]
    Damaged {
        /// The directory.
        place: String,
        /// The file.
        name: String,
        /// Byte offset of the damage.
        at: u64,
    },
    /// An I/O operation failed.
    #[error("data-dir {place}: {error}")]
    Io {
        /// The directory.
        place: String,
        /// The cause.
        error: io::Error,
    },
}

/// A file to replay, and its valid length.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Part {
    name: String,
    length: u64,
}

/// A byte offset in the log with this number.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LogPosition {
    pub(super) log: u64,
    pub(super) offset: u64,
}

/// A validated data directory.
pub struct Directory {
    pub(super) fs: Arc<dyn FileSystem>,
    parts: Vec<Part>,
    /// The stored node record, if any.
    pub node: Option<NodeRecord>,
    /// The bytes that followed the node record when it was saved.
    pub(crate) node_extension: Vec<u8>,
    /// The directory has held records that older releases would misread.
    pub(crate) uses_format_4: bool,
    pub(crate) uses_format_6: bool,
    pub(super) is_strong_mode: bool,
    /// The latest timestamp in the logs and snapshot.
    pub last_ms: UnixMs,
    /// The number of the next log.
    pub(super) next: u64,
    /// The end of the last log.
    pub(super) last_log: LogPosition,
}

/// A log that has a header.
struct ScannedLog {
    number: u64,
    head: FileHead,
    extent: Extent,
}

/// The result of scanning a file.
#[derive(Default)]
struct Extent {
    head: Option<FileHead>,
    is_format_4: bool,
    uses_format_6: bool,
    is_strong_mode: bool,
    /// Length of the valid prefix.
    valid_len: u64,
    /// True if the entire file is valid.
    whole: bool,
    last_ms: UnixMs,
    /// The highest synced length that any block records.
    synced: u64,
}

impl Directory {
    /// Verifies every file to be replayed and truncates incomplete writes.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(fs: Arc<dyn FileSystem>) -> Result<Self, OpenError> {
        let place = fs.place();
        let io = |error| OpenError::Io { place: place.clone(), error };
        let mut names = fs.names().map_err(io)?;
        let others = [LOST_AND_FOUND, super::raft::DIRECTORY, super::chunks::DIRECTORY, super::set_aside::DIRECTORY];
        names.retain(|name| !others.contains(&name.as_str()));
        let unfinished = |name: &&String| name.ends_with(UNFINISHED) && is_ours(name.trim_end_matches(UNFINISHED));
        // Other files are the operator's, but without any of a node they suggest a wrong path.
        let is_in_use = names.iter().any(|name| name != LOCK && is_ours(name));
        if let Some(name) = names.iter().find(|name| !is_in_use && !is_ours(name) && !unfinished(name)) {
            return Err(OpenError::Foreign { place, name: name.clone() });
        }
        for name in names.iter().filter(unfinished) {
            fs.remove(name).map_err(io)?;
        }
        let numbered = |kind: &str| {
            let mut numbers: Vec<u64> = names.iter().filter_map(|name| number_of(name, kind)).collect();
            numbers.sort_unstable();
            numbers
        };
        let data = numbered("data").last().copied();
        let logs: Vec<u64> = numbered("log").into_iter().filter(|number| Some(*number) >= data).collect();
        let last = logs.last().copied().max(data).unwrap_or(0);
        let mut directory = Self {
            fs,
            parts: Vec::new(),
            node: None,
            node_extension: Vec::new(),
            uses_format_4: false,
            uses_format_6: false,
            is_strong_mode: false,
            last_ms: 0,
            next: last + 1,
            last_log: LogPosition::default(),
        };
        let mut needed = LogPosition::default();
        if names.iter().any(|name| name == NODE) {
            let (node, head) = directory.read_node()?;
            (directory.node, needed) = (Some(node), LogPosition { log: head.follows, offset: head.before_synced });
        }
        if let Some(number) = data {
            directory.add_snapshot(&data_name(number))?;
        }
        directory.add_logs(&logs, data)?;
        directory.check_required_log(needed, data)?;
        Ok(directory)
    }

    pub(crate) fn io(&self, error: io::Error) -> OpenError {
        OpenError::Io { place: self.fs.place(), error }
    }

    fn damaged(&self, name: &str, at: u64) -> OpenError {
        OpenError::Damaged { place: self.fs.place(), name: name.to_owned(), at }
    }

    fn unreadable(&self, name: &str, why: BadFile) -> OpenError {
        OpenError::Unreadable { place: self.fs.place(), name: name.to_owned(), why }
    }

    fn read_node(&mut self) -> Result<(NodeRecord, FileHead), OpenError> {
        let mut blocks = Vec::new();
        let extent = self.scan(NODE, |content| blocks.push(content.to_vec()))?;
        let record = blocks.pop().and_then(|last| decode_payload(&last).ok());
        (self.node_extension, self.uses_format_4) = (blocks.pop().unwrap_or_default(), extent.is_format_4);
        (self.is_strong_mode, self.uses_format_6) = (extent.is_strong_mode, extent.uses_format_6);
        // The file is renamed only after a sync, so a crash cannot leave it incomplete.
        record.zip(extent.head).filter(|_| extent.whole).ok_or_else(|| self.damaged(NODE, extent.valid_len))
    }

    /// Checks that the log has at least `offset` bytes, or that a later snapshot replaces it.
    fn check_required_log(&self, LogPosition { log, offset }: LogPosition, data: Option<u64>) -> Result<(), OpenError> {
        let name = log_name(log);
        let available = self.parts.iter().find(|part| part.name == name).map_or(0, |part| part.length);
        if available >= offset || data > Some(log) { Ok(()) } else { Err(self.damaged(&name, available)) }
    }

    fn add_snapshot(&mut self, name: &str) -> Result<(), OpenError> {
        let extent = self.scan(name, |_| {})?;
        if !extent.whole || extent.head.is_none() {
            return Err(self.damaged(name, extent.valid_len));
        }
        self.last_ms = self.last_ms.max(extent.last_ms);
        self.parts.push(Part { name: name.to_owned(), length: extent.valid_len });
        Ok(())
    }

    /// Returns the used logs in order, and the names of empty ones left behind by disk errors.
    fn scan_logs(&self, logs: &[u64]) -> Result<(Vec<ScannedLog>, Vec<String>), OpenError> {
        let (mut begun, mut others): (Vec<ScannedLog>, _) = (Vec::new(), Vec::new());
        for number in logs.iter().rev().copied() {
            let extent = self.scan(&log_name(number), |_| {})?;
            let is_empty = extent.valid_len <= FILE_HEAD_BYTES as u64;
            let skipped = begun.last().is_some_and(|next| next.head.follows != number);
            match extent.head {
                Some(head) if !(is_empty && skipped) => begun.push(ScannedLog { number, head, extent }),
                _ => others.push(log_name(number)),
            }
        }
        begun.reverse();
        Ok((begun, others))
    }

    /// Selects the contiguous sequence of logs that starts at snapshot `data`, or at the initial log if there is none.
    fn add_logs(&mut self, logs: &[u64], data: Option<u64>) -> Result<(), OpenError> {
        let (begun, mut superfluous) = self.scan_logs(logs)?;
        let mut taken = Vec::new();
        // Number and valid length of the previous log.
        let mut last: Option<(u64, u64)> = None;
        let mut contiguous = true;
        for ScannedLog { number, head, extent } in begun {
            let name = log_name(number);
            let is_first = last.is_none() && data.map_or(head.follows == 0, |data| data == number);
            let available = last.filter(|(before, _)| *before == head.follows).map_or(0, |(_, valid_len)| valid_len);
            if !is_first && head.before_synced > available {
                return Err(self.damaged(&log_name(head.follows), available));
            }
            if extent.synced > extent.valid_len {
                return Err(self.damaged(&name, extent.valid_len));
            }
            contiguous &= is_first || available > 0 && head.before <= available;
            last = Some((number, extent.valid_len));
            if contiguous {
                self.last_ms = self.last_ms.max(extent.last_ms);
                self.last_log = LogPosition { log: number, offset: extent.valid_len };
                self.parts.push(Part { name: name.clone(), length: extent.valid_len });
                taken.push((name, extent));
            } else {
                tracing::warn!(file = name, "log removed: the preceding log is incomplete");
                superfluous.push(name);
            }
        }
        if let Some(number) = data.filter(|_| taken.is_empty()) {
            // A log is created before its snapshot, so it must exist.
            return Err(self.damaged(&log_name(number), 0));
        }
        // Remove the newest first, so that a crash leaves a valid prefix.
        for name in superfluous.iter().rev() {
            self.fs.remove(name).and_then(|()| self.fs.sync_names()).map_err(|error| self.io(error))?;
        }
        for (name, extent) in &taken {
            if !extent.whole {
                tracing::warn!(file = name, at = extent.valid_len, "log truncated at an incomplete block");
            }
            // This also syncs intact logs, which the next log's header will record as synced.
            self.fs.cut(name, extent.valid_len).map_err(|error| self.io(error))?;
        }
        Ok(())
    }

    /// Reads a file's valid blocks, then searches any remainder for a higher synced length.
    fn scan(&self, name: &str, mut each: impl FnMut(&[u8])) -> Result<Extent, OpenError> {
        let mut file = self.fs.open(name).map_err(|error| self.io(error))?;
        let mut bytes = Vec::new();
        file.by_ref().take(FILE_HEAD_BYTES as u64).read_to_end(&mut bytes).map_err(|error| self.io(error))?;
        let head = match FileHead::decode(&bytes) {
            Ok(head) => head,
            Err(BadFile::Torn) => {
                // Nothing is appended before the header is on disk.
                let has_more = file.by_ref().take(1).read_to_end(&mut bytes).map_err(|error| self.io(error))? > 0;
                return if has_more { Err(self.damaged(name, 0)) } else { Ok(Extent::default()) };
            }
            Err(why) => return Err(self.unreadable(name, why)),
        };
        let mut extent = Extent { head: Some(head), valid_len: FILE_HEAD_BYTES as u64, ..Extent::default() };
        extent.is_format_4 = FileHead::is_format_4(&bytes);
        extent.uses_format_6 = FileHead::uses_format_6(&bytes);
        extent.is_strong_mode = FileHead::is_strong_mode(&bytes);
        let mut content = Vec::new();
        loop {
            let mut bytes = Vec::with_capacity(BLOCK_HEAD_BYTES);
            file.by_ref().take(BLOCK_HEAD_BYTES as u64).read_to_end(&mut bytes).map_err(|error| self.io(error))?;
            if bytes.is_empty() {
                extent.whole = true;
                return Ok(extent);
            }
            content.clear();
            let block = bytes.first_chunk().and_then(|bytes| BlockHead::decode(bytes, head.nonce));
            if let Some(block) = block {
                file.by_ref().take(block.length).read_to_end(&mut content).map_err(|error| self.io(error))?;
                if block.is_valid(&content) {
                    each(&content);
                    extent.valid_len += BLOCK_HEAD_BYTES as u64 + block.length;
                    extent.last_ms = extent.last_ms.max(block.time);
                    extent.synced = extent.synced.max(block.synced);
                    continue;
                }
            }
            bytes.extend_from_slice(&content);
            file.read_to_end(&mut bytes).map_err(|error| self.io(error))?;
            extent.synced = extent.synced.max(synced_after(&bytes, head.nonce));
            return Ok(extent);
        }
    }

    /// Replays all changes in order.
    ///
    /// # Errors
    /// See [`OpenError`]. Some changes may already have been delivered.
    pub fn replay(&self, mut each: impl FnMut(&Change<'_>)) -> Result<(), OpenError> {
        for part in &self.parts {
            let mut at = 0;
            let mut bad = None;
            let extent = self.scan(&part.name, |content| {
                let mut rest = content;
                while !rest.is_empty() && bad.is_none() {
                    match Change::take(&mut rest) {
                        Some(change) => each(&change),
                        None => bad = Some(at),
                    }
                }
                at += content.len() as u64;
            })?;
            if bad.is_some() || extent.valid_len < part.length {
                return Err(self.damaged(&part.name, bad.unwrap_or(extent.valid_len)));
            }
        }
        Ok(())
    }

    /// The error for a directory that references offloaded values but has no cold store.
    pub fn lacks_cold(&self) -> OpenError {
        self.damaged(COLD, 0)
    }

    /// Total bytes to replay.
    pub fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.length).sum()
    }

    /// Size of the snapshot, or 0 if there is none.
    pub(super) fn data_bytes(&self) -> u64 {
        self.parts.first().filter(|part| number_of(&part.name, "data").is_some()).map_or(0, |part| part.length)
    }
}

/// The highest synced length recorded by valid blocks after an invalid one. Blocks start with the file's secret nonce,
/// so client values can neither forge a block nor slow down the search.
fn synced_after(bytes: &[u8], nonce: u64) -> u64 {
    let begins = nonce.to_le_bytes();
    let blocks = memchr::memmem::find_iter(bytes, &begins).filter_map(|at| {
        let head = bytes[at..].first_chunk().and_then(|bytes| BlockHead::decode(bytes, nonce))?;
        let content = bytes[at + BLOCK_HEAD_BYTES..].get(..usize::try_from(head.length).ok()?)?;
        head.is_valid(content).then_some(head.synced)
    });
    blocks.max().unwrap_or(0)
}

pub(super) fn data_name(number: u64) -> String {
    format!("data-{number:010}")
}

pub(super) fn log_name(number: u64) -> String {
    format!("log-{number:010}")
}

/// The number of a file of this kind.
pub(super) fn number_of(name: &str, kind: &str) -> Option<u64> {
    name.strip_prefix(kind)?.strip_prefix('-').filter(|digits| digits.len() == 10)?.parse().ok()
}

fn is_ours(name: &str) -> bool {
    [NODE, LOCK, COLD].contains(&name) || number_of(name, "data").is_some() || number_of(name, "log").is_some()
}
