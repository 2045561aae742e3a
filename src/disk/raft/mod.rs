//! The files of one Raft replica. Every function blocks.
//!
//! `GROUP.N.snapshot` is followed by `GROUP.N.log` and the logs with higher numbers. A snapshot's pages end with an
//! empty block. Each file gets its name only after it has been synced, so only the end of the last log can be torn.
//! An empty file with the number 0 is a [`Marker`].

mod copy;
mod reader;
#[cfg(test)]
mod tests;
mod writer;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub(crate) use self::copy::{CopyReader, CopyWriter, NewFiles};
pub(crate) use self::reader::{BlockReader, damaged};
pub(crate) use self::writer::BlockWriter;
use super::{FileSystem, set_aside};
use crate::protocol::journal::{FileHead, Kind};
use crate::protocol::keyspace::GroupId;
use crate::protocol::strong::log::LogBlock;

/// The subdirectory of the data directory.
pub(crate) const DIRECTORY: &str = "raft";
/// Each restart adds a log file.
const LOG_FILES_MAX: u64 = 16;

/// The groups that have files.
pub(crate) fn stored_groups(files: &dyn FileSystem) -> io::Result<Vec<GroupId>> {
    Ok(files.names()?.iter().filter_map(|name| GroupId::parse(name.split_once('.')?.0)).collect())
}

/// A fact about a replica's files that the next load must know.
#[derive(Clone, Copy)]
pub(crate) enum Marker {
    /// `trellis-cli disk repair` has removed entries that the replica may have acknowledged.
    Repaired,
    /// A sync has failed. Linux keeps such pages readable, but never writes them, even after a sync that succeeds.
    Unsynced,
    /// All files are being removed, the snapshot first.
    Removing,
}

impl Marker {
    const ALL: [Self; 3] = [Self::Repaired, Self::Unsynced, Self::Removing];

    fn extension(self) -> &'static str {
        match self {
            Self::Repaired => "repaired",
            Self::Unsynced => "unsynced",
            Self::Removing => "removing",
        }
    }
}

#[derive(Clone)]
pub(crate) struct ReplicaFiles {
    files: Arc<dyn FileSystem>,
    group: String,
    /// The numbers of the snapshot, or 0, and of the last log.
    first: u64,
    last: u64,
    /// The last log, if this process has created it.
    log: Option<Arc<BlockWriter>>,
    earlier_log_bytes: u64,
    snapshot_bytes: u64,
    /// Stands in for [`Marker::Unsynced`] if that cannot be created. Shared by all clones.
    has_failed_sync: Arc<AtomicBool>,
}

impl ReplicaFiles {
    pub(crate) fn new(files: Arc<dyn FileSystem>, group: GroupId) -> Self {
        let group = group.to_string();
        let has_failed_sync = Arc::default();
        Self { files, group, first: 0, last: 0, log: None, earlier_log_bytes: 0, snapshot_bytes: 0, has_failed_sync }
    }

    fn name(&self, number: u64, extension: &str) -> String {
        format!("{}.{number}.{extension}", self.group)
    }

    fn numbers(&self, extension: &str) -> io::Result<Vec<u64>> {
        let prefix = format!("{}.", self.group);
        let suffix = format!(".{extension}");
        let number = |name: &String| name.strip_prefix(&prefix)?.strip_suffix(&suffix)?.parse().ok();
        let mut numbers: Vec<u64> = self.files.names()?.iter().filter_map(number).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    fn remove_below(&self, limit: u64, extension: &str) -> io::Result<()> {
        let old = self.numbers(extension)?.into_iter().filter(|number| *number < limit);
        for number in old {
            self.files.remove(&self.name(number, extension))?;
        }
        Ok(())
    }

    fn open(&self, number: u64, extension: &str) -> io::Result<BlockReader> {
        BlockReader::open(&*self.files, self.name(number, extension))
    }

    fn create(&self, head: FileHead) -> io::Result<BlockWriter> {
        BlockWriter::create(&*self.files, &self.group, head)
    }

    /// Finds the current files. Returns true if they are followed by the log of an interrupted [`Self::install`].
    fn locate(&mut self) -> io::Result<bool> {
        self.first = self.numbers("snapshot")?.pop().unwrap_or(0);
        self.last = self.numbers("log")?.pop().unwrap_or(0).max(self.first);
        let is_interrupted =
            self.last > self.first && self.open(self.last, "log").is_ok_and(|log| log.head.before == FileHead::GAP);
        self.last -= u64::from(is_interrupted);
        Ok(is_interrupted)
    }

    /// The names of the snapshot and of the logs after it, which may be missing. Empty without a snapshot.
    pub(crate) fn current_names(&mut self) -> io::Result<Vec<String>> {
        self.locate()?;
        let logs = (self.first..=self.last).map(|number| self.name(number, "log"));
        Ok(if self.first == 0 {
            Vec::new()
        } else {
            [self.name(self.first, "snapshot")].into_iter().chain(logs).collect()
        })
    }

    /// Finds the current files, and opens the snapshot if there is one.
    pub(crate) fn recover(&mut self) -> io::Result<Option<BlockReader>> {
        self.remove_below(u64::MAX, "tmp")?;
        if self.locate()? {
            self.files.remove(&self.name(self.last + 1, "log"))?;
        }
        (self.first > 0).then(|| self.open(self.first, "snapshot")).transpose()
    }

    pub(crate) fn has_marker(&self, marker: Marker) -> io::Result<bool> {
        let is_remembered = matches!(marker, Marker::Unsynced) && self.has_failed_sync();
        Ok(is_remembered || !self.numbers(marker.extension())?.is_empty())
    }

    /// Creates a marker, but does not sync the directory.
    pub(crate) fn add_marker(&self, marker: Marker) -> io::Result<()> {
        self.files.create(&self.name(0, marker.extension())).map(drop)
    }

    pub(crate) fn remove_marker(&self, marker: Marker) -> io::Result<()> {
        self.remove_below(u64::MAX, marker.extension())
    }

    pub(crate) fn has_failed_sync(&self) -> bool {
        self.has_failed_sync.load(Ordering::Acquire)
    }

    /// Remembers a failed sync of a log. The marker needs no sync: it is in the page cache for as long as those pages.
    fn check_sync(&self, result: io::Result<()>) -> io::Result<()> {
        result.inspect_err(|_| {
            self.has_failed_sync.store(true, Ordering::Release);
            let _ = self.add_marker(Marker::Unsynced);
        })
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.check_sync(self.log.as_ref().map_or(Ok(()), |log| log.sync()))
    }

    /// Waits for a [`Self::sync`] on another thread, if there is one.
    pub(crate) fn await_sync(&self) -> io::Result<()> {
        self.log.as_ref().map_or(Ok(()), |log| log.await_sync())
    }

    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.log.as_ref().map_or(0, |log| log.unsynced_bytes())
    }

    /// Reads the logs that follow a completely read snapshot, and cuts off a torn write.
    pub(crate) fn replay(
        &mut self,
        snapshot: &BlockReader,
        mut apply: impl FnMut(LogBlock) -> Option<()>,
    ) -> io::Result<()> {
        self.snapshot_bytes = snapshot.offset;
        for number in self.first..=self.last {
            let mut log = self.open(number, "log")?;
            let mut next = Some(log.expect_block()?);
            while let Some(block) = next {
                LogBlock::decode(block).and_then(&mut apply).ok_or_else(|| damaged(&log.name))?;
                next = log.next_block()?;
            }
            if number == self.last {
                self.check_sync(self.files.cut(&log.name, log.offset))?;
            } else if log.is_torn {
                return Err(damaged(&log.name));
            }
            self.earlier_log_bytes += log.offset;
        }
        self.files.sync_names()
    }

    pub(crate) fn append(&mut self, block: &LogBlock, sync: bool) -> io::Result<()> {
        let Some(log) = &self.log else { return self.start_log(block) };
        log.append_log(block)?;
        if sync { self.sync() } else { Ok(()) }
    }

    pub(crate) fn start_log(&mut self, block: &LogBlock) -> io::Result<()> {
        self.sync()?;
        self.earlier_log_bytes += self.log.as_ref().map_or(0, |previous| previous.len());
        let log = self.create(FileHead::of(Kind::Log, 0))?;
        log.append_log(block)?;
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

    pub(crate) fn create_snapshot(&self) -> io::Result<BlockWriter> {
        self.create(FileHead::of(Kind::Data, 0))
    }

    pub(crate) fn create_files(&self) -> io::Result<NewFiles> {
        let log = self.create(FileHead { before: FileHead::GAP, ..FileHead::of(Kind::Log, 0) })?;
        Ok(NewFiles { snapshot: self.create_snapshot()?, log })
    }

    pub(crate) fn discard_files(&self, new: &NewFiles) -> io::Result<()> {
        self.files.remove(&new.snapshot.name).and_then(|()| self.files.remove(&new.log.name))
    }

    /// Ends the new log with `block`, and makes both new files current, or neither.
    pub(crate) fn install(&mut self, new: NewFiles, block: &LogBlock) -> io::Result<()> {
        new.log.append_log(block)?;
        new.snapshot.sync()?;
        self.last += 1;
        self.publish(&new.log, "log")?;
        self.install_snapshot(&new.snapshot)?;
        self.log = Some(Arc::new(new.log));
        self.has_failed_sync.store(false, Ordering::Release);
        self.remove_marker(Marker::Unsynced)
    }

    /// Keeps the snapshots and logs, if there are any, in a folder of `set-aside/`. They also stay in place.
    pub(crate) fn set_aside(&self, data_dir: &Path, reason: &str) -> io::Result<()> {
        let mut names = Vec::new();
        for extension in ["snapshot", "log"] {
            names.extend(self.numbers(extension)?.into_iter().map(|number| self.name(number, extension)));
        }
        let Some(last) = names.last() else { return Ok(()) };
        // A repeated attempt uses the same folder.
        let nonce = BlockReader::open(&*self.files, last.clone()).map_or_else(|_| rand::random(), |it| it.head.nonce);
        let paths = Vec::from_iter(names.iter().map(|name| Path::new(DIRECTORY).join(name)));
        let folder = set_aside::keep(data_dir, &format!("{}-{:08x}", self.group, nonce as u32), &paths, reason)?;
        tracing::error!(folder = %folder.display(), "set aside {reason}");
        Ok(())
    }

    /// Removes logs that have no snapshot. They are kept unless an interrupted removal or installation has left them.
    pub(crate) fn set_aside_lone_logs(&self, data_dir: &Path, reason: &str) -> io::Result<()> {
        let logs = self.numbers("log")?;
        if !self.numbers("snapshot")?.is_empty() {
            return self.remove_marker(Marker::Removing);
        }
        let is_first_copy = logs == [1] && self.open(1, "log").is_ok_and(|log| log.head.before == FileHead::GAP);
        if !is_first_copy && !self.has_marker(Marker::Removing)? {
            self.set_aside(data_dir, reason)?;
        }
        if logs.is_empty() { Ok(()) } else { self.remove_all() }
    }

    pub(crate) fn discard_snapshot(&self, snapshot: &BlockWriter) -> io::Result<()> {
        self.files.remove(&snapshot.name)
    }

    /// Makes a snapshot the start of the last log.
    pub(crate) fn install_snapshot(&mut self, snapshot: &BlockWriter) -> io::Result<()> {
        self.publish(snapshot, "snapshot")?;
        self.first = self.last;
        self.earlier_log_bytes = 0;
        self.snapshot_bytes = snapshot.len();
        Ok(())
    }

    /// Removes the files that the snapshot replaces.
    pub(crate) fn remove_obsolete(&self) -> io::Result<()> {
        self.remove_below(self.first, "snapshot").and_then(|()| self.remove_below(self.first, "log"))
    }

    pub(crate) fn remove_all(&self) -> io::Result<()> {
        if !self.files.names()?.iter().any(|name| name.starts_with(&format!("{}.", self.group))) {
            return Ok(());
        }
        // Without the marker, an interruption leaves files that are set aside.
        let _ = self.add_marker(Marker::Removing).and_then(|()| self.files.sync_names());

        let extensions = ["snapshot", "log", "tmp"].into_iter().chain(Marker::ALL.map(Marker::extension));
        for extension in extensions {
            self.remove_below(u64::MAX, extension)?;
            self.files.sync_names()?;
        }
        Ok(())
    }
}
