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
//! node refuses to start rather than lose data. It then changes nothing.

use std::io::{self, Read};
use std::sync::Arc;

use super::cold::COLD;
use super::damage::Damage;
use super::file_system::{FileSystem, LOCK};
use crate::base::formats::Formats;
use crate::base::hlc::UnixMs;
use crate::protocol::journal::{
    BLOCK_HEAD_BYTES, BadFile, BlockHead, Change, FILE_HEAD_BYTES, FileHead, Kind, NodeRecord,
};
use crate::protocol::native::decode_payload;

pub(crate) const NODE: &str = "node";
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
        "data-dir {place}: {name} is damaged at byte {at}: keep the directory and run `trellis-cli disk check` on it; start with an empty one only if the other members have all data"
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
pub(crate) struct Part {
    pub(crate) name: String,
    pub(crate) length: u64,
    /// Nothing follows the valid length.
    pub(crate) is_whole: bool,
    /// The latest timestamp in it.
    pub(crate) last_ms: UnixMs,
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
    /// The snapshot, unless it is damaged, and the logs up to the first damage.
    pub(crate) parts: Vec<Part>,
    /// The number of the snapshot.
    pub(super) data: Option<u64>,
    /// Empty unless the directory was only inspected.
    pub(crate) damage: Damages,
    /// Unfinished files, and logs without changes.
    leftovers: Vec<String>,
    /// Logs that follow an incomplete one.
    unreachable_logs: Vec<String>,
    /// The position that the node record requires.
    pub(super) required: LogPosition,
    /// The stored node record, if any.
    pub node: Option<NodeRecord>,
    /// The bytes that followed the node record when it was saved.
    pub(crate) node_extension: Vec<u8>,
    /// The formats of everything that the directory has held.
    pub(crate) formats: Formats,
    /// The format of the node record, which covers all files, or 0.
    pub(crate) format: u32,
    /// The latest timestamp in the logs and snapshot.
    pub last_ms: UnixMs,
    /// The number of the next log.
    pub(super) next: u64,
    /// The end of the last log.
    pub(super) last_log: LogPosition,
}

/// The first damage in each kind of file.
#[derive(Default)]
pub(crate) struct Damages {
    pub(crate) node: Option<Damage>,
    pub(crate) snapshot: Option<Damage>,
    pub(crate) log: Option<Damage>,
}

impl Damages {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Damage> {
        [&self.node, &self.snapshot, &self.log].into_iter().flatten()
    }
}

/// A log that has a header, which may be damaged.
struct ScannedLog {
    number: u64,
    head: FileHead,
    extent: Extent,
}

/// The result of scanning a file.
#[derive(Default)]
struct Extent {
    head: Option<FileHead>,
    bad_head: Option<Damage>,
    format: u32,
    /// Length of the valid prefix.
    valid_len: u64,
    /// True if the entire file is valid.
    whole: bool,
    last_ms: UnixMs,
    /// The highest synced length that any block records.
    synced: u64,
}

impl Extent {
    fn damage(&self, name: &str) -> Damage {
        self.bad_head.clone().unwrap_or_else(|| Damage::new(name, self.valid_len))
    }
}

impl Directory {
    /// Verifies every file to be replayed and truncates incomplete writes.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(fs: Arc<dyn FileSystem>) -> Result<Self, OpenError> {
        let directory = Self::inspect(fs)?;
        match directory.damage.iter().next() {
            Some(damage) if damage.is_foreign => return Err(directory.unreadable(&damage.file, BadFile::Foreign)),
            Some(damage) => return Err(directory.damaged(&damage.file, damage.at)),
            None => directory.clean_up().map_err(|error| directory.io(error))?,
        }
        Ok(directory)
    }

    /// Verifies every file to be replayed, and changes nothing. Damage is recorded, and is not an error.
    pub(crate) fn inspect(fs: Arc<dyn FileSystem>) -> Result<Self, OpenError> {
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
            data,
            damage: Damages::default(),
            leftovers: names.iter().filter(unfinished).cloned().collect(),
            unreachable_logs: Vec::new(),
            required: LogPosition::default(),
            node: None,
            node_extension: Vec::new(),
            formats: Formats::NONE,
            format: 0,
            last_ms: 0,
            next: last + 1,
            last_log: LogPosition::default(),
        };

        if names.iter().any(|name| name == NODE) {
            directory.read_node()?;
        }
        if let Some(number) = data {
            directory.add_snapshot(&data_name(number))?;
        }
        directory.damage.log = directory.add_logs(&logs)?.or_else(|| directory.check_required_log());
        Ok(directory)
    }

    /// Removes what a crash has left incomplete.
    fn clean_up(&self) -> io::Result<()> {
        // Remove the newest first, so that a crash leaves a valid prefix.
        for name in self.unreachable_logs.iter().rev() {
            tracing::warn!(file = name, "log removed: the preceding log is incomplete");
            self.fs.remove(name).and_then(|()| self.fs.sync_names())?;
        }
        for name in &self.leftovers {
            self.fs.remove(name).and_then(|()| self.fs.sync_names())?;
        }
        for Part { name, length, is_whole, .. } in self.logs() {
            if !is_whole {
                tracing::warn!(file = name, at = length, "log truncated at an incomplete block");
            }
            // This also syncs intact logs, which the next log's header will record as synced.
            self.fs.cut(name, *length)?;
        }
        Ok(())
    }

    /// The logs to replay.
    pub(crate) fn logs(&self) -> &[Part] {
        &self.parts[usize::from(self.data_bytes() > 0)..]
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

    fn read_node(&mut self) -> Result<(), OpenError> {
        let mut blocks = Vec::new();
        let extent = self.scan(NODE, |content| blocks.push(content.to_vec()))?;
        let record = blocks.pop().and_then(|last| decode_payload(&last).ok());
        // The file is renamed only after a sync, so a crash cannot leave it incomplete.
        let Some((record, head)) = record.zip(extent.head).filter(|_| extent.whole) else {
            self.damage.node = Some(extent.damage(NODE));
            return Ok(());
        };
        self.node = Some(record);
        self.required = LogPosition { log: head.follows, offset: head.before_synced };
        self.node_extension = blocks.pop().unwrap_or_default();
        self.formats = Formats::of_number(extent.format);
        self.format = extent.format;
        Ok(())
    }

    /// Checks that the logs reach the position in the node record, or that a later snapshot replaces it.
    fn check_required_log(&self) -> Option<Damage> {
        let name = log_name(self.required.log);
        let LogPosition { log, offset } = self.required;
        let available = self.parts.iter().find(|part| part.name == name).map_or(0, |part| part.length);
        (available < offset && self.data <= Some(log)).then(|| Damage::new(&name, available))
    }

    fn add_part(&mut self, name: &str, extent: &Extent) {
        self.last_ms = self.last_ms.max(extent.last_ms);
        let &Extent { valid_len: length, whole: is_whole, last_ms, .. } = extent;
        self.parts.push(Part { name: name.to_owned(), length, is_whole, last_ms });
    }

    fn add_snapshot(&mut self, name: &str) -> Result<(), OpenError> {
        let extent = self.scan(name, |_| {})?;
        if extent.whole {
            self.add_part(name, &extent);
        } else {
            self.damage.snapshot = Some(extent.damage(name));
        }
        Ok(())
    }

    /// Returns the used logs in order, and the names of empty ones left behind by disk errors.
    fn scan_logs(&self, logs: &[u64]) -> Result<(Vec<ScannedLog>, Vec<String>), OpenError> {
        let mut begun: Vec<ScannedLog> = Vec::new();
        let mut others = Vec::new();
        for number in logs.iter().rev().copied() {
            let extent = self.scan(&log_name(number), |_| {})?;
            let is_empty = extent.valid_len <= FILE_HEAD_BYTES as u64;
            let skipped = begun.last().is_some_and(|next| next.head.follows != number);
            match extent.head {
                None if extent.bad_head.is_some() => {
                    begun.push(ScannedLog { number, head: FileHead::of(Kind::Log, 0), extent });
                }
                Some(head) if !(is_empty && skipped) => begun.push(ScannedLog { number, head, extent }),
                _ => others.push(log_name(number)),
            }
        }
        begun.reverse();
        Ok((begun, others))
    }

    /// Selects the contiguous sequence of logs that starts at the snapshot, or at the initial log if there is none.
    /// Returns the damage that ends it, if any.
    fn add_logs(&mut self, logs: &[u64]) -> Result<Option<Damage>, OpenError> {
        let (begun, empty) = self.scan_logs(logs)?;
        self.leftovers.extend(empty);

        // Number and valid length of the previous log.
        let mut last: Option<(u64, u64)> = None;
        // The end of the first incomplete log, and whether a header has declared that changes are missing.
        let mut incomplete = None;
        let mut has_gap = false;
        for ScannedLog { number, head, extent } in begun {
            if extent.bad_head.is_some() {
                return Ok(extent.bad_head);
            }

            let name = log_name(number);
            let is_first = last.is_none() && self.data.map_or(head.follows == 0, |data| data == number);
            let available = last.filter(|(before, _)| *before == head.follows).map_or(0, |(_, valid_len)| valid_len);
            let previous_end = || Damage::new(&log_name(head.follows), available);
            if !is_first && head.before_synced > available {
                return Ok(Some(previous_end()));
            } else if !is_first && (available == 0 || head.before > available) {
                incomplete.get_or_insert_with(previous_end);
                has_gap |= head.before == FileHead::GAP;
            }

            last = Some((number, extent.valid_len));
            if incomplete.is_none() {
                self.last_log = LogPosition { log: number, offset: extent.valid_len };
                self.add_part(&name, &extent);
            } else if !has_gap && extent.synced > FILE_HEAD_BYTES as u64 {
                // A log is synced only after the earlier ones, so those were complete.
                return Ok(incomplete);
            } else {
                self.unreachable_logs.push(name.clone());
            }
            if extent.synced > extent.valid_len {
                return Ok(Some(extent.damage(&name)));
            }
        }

        // A log is created before its snapshot, so it must exist.
        Ok(self.data.filter(|_| self.logs().is_empty()).map(|number| Damage::new(&log_name(number), 0)))
    }

    /// Reads a file's valid blocks, then searches any remainder for a higher synced length.
    fn scan(&self, name: &str, mut each: impl FnMut(&[u8])) -> Result<Extent, OpenError> {
        let failed = |error: io::Error| self.io(io::Error::new(error.kind(), format!("{name}: {error}")));
        let bad_head =
            |is_foreign| Extent { bad_head: Some(Damage { is_foreign, ..Damage::new(name, 0) }), ..Extent::default() };

        let mut file = self.fs.open(name).map_err(failed)?;
        let mut bytes = Vec::new();
        file.by_ref().take(FILE_HEAD_BYTES as u64).read_to_end(&mut bytes).map_err(failed)?;
        let head = match FileHead::decode(&bytes) {
            Ok(head) => head,
            Err(BadFile::Torn) => {
                // Nothing is appended before the header is on disk.
                let has_more = file.by_ref().take(1).read_to_end(&mut bytes).map_err(failed)? > 0;
                return Ok(if has_more { bad_head(false) } else { Extent::default() });
            }
            Err(BadFile::Foreign) => return Ok(bad_head(true)),
            Err(why) => return Err(self.unreadable(name, why)),
        };

        let mut extent = Extent { head: Some(head), valid_len: FILE_HEAD_BYTES as u64, ..Extent::default() };
        extent.format = FileHead::format(&bytes);
        let mut content = Vec::new();
        loop {
            let mut bytes = Vec::with_capacity(BLOCK_HEAD_BYTES);
            file.by_ref().take(BLOCK_HEAD_BYTES as u64).read_to_end(&mut bytes).map_err(failed)?;
            if bytes.is_empty() {
                extent.whole = true;
                return Ok(extent);
            }

            content.clear();
            let block = bytes.first_chunk().and_then(|bytes| BlockHead::decode(bytes, head.nonce));
            if let Some(block) = block {
                file.by_ref().take(block.length).read_to_end(&mut content).map_err(failed)?;
                if block.is_valid(&content) {
                    each(&content);
                    extent.valid_len += BLOCK_HEAD_BYTES as u64 + block.length;
                    extent.last_ms = extent.last_ms.max(block.time);
                    extent.synced = extent.synced.max(block.synced);
                    continue;
                }
            }

            bytes.extend_from_slice(&content);
            file.read_to_end(&mut bytes).map_err(failed)?;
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

/// The number of a snapshot or log.
pub(super) fn data_or_log_number(name: &str) -> Option<u64> {
    number_of(name, "data").or_else(|| number_of(name, "log"))
}

fn is_ours(name: &str) -> bool {
    [NODE, LOCK, COLD].contains(&name) || data_or_log_number(name).is_some()
}
