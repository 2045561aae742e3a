//! The files of one Raft replica. Every function blocks.
//!
//! `GROUP.N.snapshot` is followed by `GROUP.N.log` and the logs with higher numbers. A snapshot ends with an empty
//! block. Each file gets its name only after it has been synced, so only the end of the last log can be torn.

mod blocks;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;

pub(crate) use self::blocks::{BlockReader, BlockWriter, damaged};
use super::FileSystem;
use crate::protocol::journal::Kind;
use crate::protocol::keyspace::GroupId;
use crate::protocol::native::{decode_payload, encode_payload};
use crate::protocol::strong::log::LogBlock;

/// The subdirectory of the data directory.
pub(crate) const DIRECTORY: &str = "raft";
/// Each restart adds a log file.
const LOG_FILES_MAX: u64 = 16;

/// The groups that have files.
pub(crate) fn stored_groups(files: &dyn FileSystem) -> io::Result<Vec<GroupId>> {
    Ok(files.names()?.iter().filter_map(|name| GroupId::parse(name.split_once('.')?.0)).collect())
}

#[derive(Clone)]
pub(crate) struct ReplicaFiles {
    files: Arc<dyn FileSystem>,
    group: String,
    /// The numbers of the snapshot, or 0, and of the last log.
    first: u64,
    last: u64,
    /// The last log, if this process has created it.
    pub(crate) log: Option<Arc<BlockWriter>>,
    earlier_log_bytes: u64,
    snapshot_bytes: u64,
}

impl ReplicaFiles {
    pub(crate) fn new(files: Arc<dyn FileSystem>, group: GroupId) -> Self {
        Self { files, group: group.to_string(), first: 0, last: 0, log: None, earlier_log_bytes: 0, snapshot_bytes: 0 }
    }

    fn name(&self, number: u64, extension: &str) -> String {
        format!("{}.{number}.{extension}", self.group)
    }

    fn numbers(&self, extension: &str) -> io::Result<Vec<u64>> {
        let (prefix, suffix) = (format!("{}.", self.group), format!(".{extension}"));
        let number = |name: &String| name.strip_prefix(&prefix)?.strip_suffix(&suffix)?.parse().ok();
        let mut numbers: Vec<u64> = self.files.names()?.iter().filter_map(number).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    fn remove_below(&self, limit: u64, extension: &str) -> io::Result<()> {
        let mut old = self.numbers(extension)?.into_iter().filter(|number| *number < limit);
        old.try_for_each(|number| self.files.remove(&self.name(number, extension)))
    }

    /// Finds the current files, and opens the snapshot if there is one.
    pub(crate) fn recover(&mut self) -> io::Result<Option<BlockReader>> {
        self.remove_below(u64::MAX, "tmp")?;
        self.first = self.numbers("snapshot")?.pop().unwrap_or(0);
        self.last = self.numbers("log")?.pop().unwrap_or(0).max(self.first);
        (self.first > 0).then(|| self.open_snapshot()).transpose()
    }

    /// Reads the logs that follow a completely read snapshot, and cuts off a torn write.
    pub(crate) fn replay(
        &mut self,
        snapshot: &BlockReader,
        mut apply: impl FnMut(LogBlock) -> Option<()>,
    ) -> io::Result<()> {
        self.snapshot_bytes = snapshot.offset;
        for number in self.first..=self.last {
            let mut log = BlockReader::open(&*self.files, self.name(number, "log"))?;
            let mut next = Some(log.expect_block()?);
            while let Some(block) = next {
                decode_payload(&block).ok().and_then(&mut apply).ok_or_else(|| damaged(&log.name))?;
                next = log.next_block()?;
            }
            if number == self.last {
                self.files.cut(&log.name, log.offset)?;
            } else if log.is_torn {
                return Err(damaged(&log.name));
            }
            self.earlier_log_bytes += log.offset;
        }
        self.files.sync_names()
    }

    pub(crate) fn append(&mut self, block: &LogBlock, sync: bool) -> io::Result<()> {
        let Some(log) = &self.log else { return self.start_log(block) };
        log.append(&encode_payload(block))?;
        if sync { log.sync() } else { Ok(()) }
    }

    pub(crate) fn start_log(&mut self, block: &LogBlock) -> io::Result<()> {
        if let Some(previous) = &self.log {
            previous.sync()?;
            self.earlier_log_bytes += previous.len();
        }
        let log = BlockWriter::create(&*self.files, &self.group, Kind::Log)?;
        log.append(&encode_payload(block))?;
        self.last += 1;
        self.publish(&log, "log")?;
        self.log = Some(Arc::new(log));
        Ok(())
    }

    fn publish(&self, file: &BlockWriter, extension: &str) -> io::Result<()> {
        file.sync()?;
        self.files.rename(&file.name, &self.name(self.last, extension))?;
        self.files.sync_names()
    }

    /// The bytes of the snapshot, and of the logs after it.
    pub(crate) fn sizes(&self) -> (u64, u64) {
        (self.snapshot_bytes, self.earlier_log_bytes + self.log.as_ref().map_or(0, |log| log.len()))
    }

    /// Returns true if the logs are larger than both the snapshot and `bytes_min`.
    pub(crate) fn needs_compaction(&self, bytes_min: u64) -> bool {
        let (snapshot, logs) = self.sizes();
        self.first > 0 && (logs > snapshot.max(bytes_min) || self.last - self.first >= LOG_FILES_MAX)
    }

    pub(crate) fn open_snapshot(&self) -> io::Result<BlockReader> {
        BlockReader::open(&*self.files, self.name(self.first, "snapshot"))
    }

    pub(crate) fn create_snapshot(&self) -> io::Result<Arc<BlockWriter>> {
        BlockWriter::create(&*self.files, &self.group, Kind::Data).map(Arc::new)
    }

    pub(crate) fn discard_snapshot(&self, snapshot: &BlockWriter) -> io::Result<()> {
        self.files.remove(&snapshot.name)
    }

    /// Makes a snapshot the start of the last log.
    pub(crate) fn install_snapshot(&mut self, snapshot: &BlockWriter) -> io::Result<()> {
        self.publish(snapshot, "snapshot")?;
        (self.first, self.earlier_log_bytes, self.snapshot_bytes) = (self.last, 0, snapshot.len());
        Ok(())
    }

    /// Removes the files that the snapshot replaces.
    pub(crate) fn remove_obsolete(&self) -> io::Result<()> {
        self.remove_below(self.first, "snapshot").and_then(|()| self.remove_below(self.first, "log"))
    }

    pub(crate) fn remove_all(&self) -> io::Result<()> {
        // Logs without a snapshot are ignored.
        ["snapshot", "log", "tmp"].into_iter().try_for_each(|extension| {
            self.remove_below(u64::MAX, extension)?;
            self.files.sync_names()
        })
    }
}
