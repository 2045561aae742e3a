//! Reads a replica's files as a sequence of blocks, and writes such a sequence as the files of another replica.
//!
//! The sequence is the snapshot up to its empty block, the snapshot's trailer, the log, and another empty block. The
//! pages of a snapshot may hold the effects of later entries, so the copy is consistent only together with that log.
//! Release 0.4.0 sends and reads only the first part.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;

use super::{BlockReader, BlockWriter, ReplicaFiles, damaged};
use crate::protocol::native::encode_payload;
use crate::protocol::strong::log::{HardState, LogBlock, LogEntry};

/// The log is sent in blocks of about this size, however it was written.
const LOG_BLOCK_BYTES: usize = 128 << 10;
/// The last sync of a copy must be short, because the leader's log in memory has to outlast it.
const UNSYNCED_BYTES_MAX: u64 = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Pages,
    Trailer,
    Log,
    End,
}

/// The files stay readable when a newer snapshot replaces them.
pub(crate) struct CopyReader {
    part: Part,
    snapshot: BlockReader,
    logs: VecDeque<BlockReader>,
    /// The state that holds for the entries sent so far, and the rest of the block that is being sent.
    state: HardState,
    next_state: HardState,
    entries: VecDeque<LogEntry>,
    /// The copy ends once this entry is committed in it, or with the log.
    pub(crate) last_index: u64,
}

impl CopyReader {
    pub(crate) fn open(files: &ReplicaFiles, last_index: u64) -> io::Result<Self> {
        let logs = (files.first..=files.last).map(|number| files.open(number, "log")).collect::<io::Result<_>>()?;
        let snapshot = files.open(files.first, "snapshot")?;
        let state = HardState::default();
        Ok(Self { part: Part::Pages, snapshot, logs, state, next_state: state, entries: VecDeque::new(), last_index })
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.part == Part::End
    }

    pub(crate) fn next_block(&mut self) -> io::Result<Vec<u8>> {
        let block = match self.part {
            Part::Pages => self.snapshot.expect_block()?,
            Part::Trailer => self.snapshot.trailer()?.unwrap_or_default(),
            Part::Log => self.next_log_block()?,
            Part::End => Vec::new(),
        };
        self.part = self.part.after(&block);
        Ok(block)
    }

    fn next_log_block(&mut self) -> io::Result<Vec<u8>> {
        let before = self.state;
        let mut entries = Vec::new();
        let mut bytes = 0;
        while bytes < LOG_BLOCK_BYTES {
            if let Some(entry) = self.entries.pop_front() {
                bytes += size_of::<LogEntry>() + entry.data.len();
                entries.push(entry);
                continue;
            }
            self.state = self.next_state;
            if self.state.commit >= self.last_index || !self.read_log()? {
                break;
            }
        }
        let is_empty = entries.is_empty() && self.state == before;
        Ok(if is_empty { Vec::new() } else { encode_payload(&LogBlock { state: self.state, entries }) })
    }

    /// Returns false at the end of the last log, which may be in the middle of an append.
    fn read_log(&mut self) -> io::Result<bool> {
        while let Some(log) = self.logs.front_mut() {
            if let Some(block) = log.next_block()? {
                let LogBlock { state, entries } = LogBlock::decode(block).ok_or_else(|| damaged(&log.name))?;
                self.next_state = state;
                self.entries = entries.into();
                return Ok(true);
            }
            if let Some(log) = self.logs.pop_front().filter(|log| log.is_torn && !self.logs.is_empty()) {
                return Err(damaged(&log.name));
            }
        }
        Ok(false)
    }
}

impl Part {
    fn after(self, block: &[u8]) -> Self {
        match (self, block) {
            (Self::Pages, []) => Self::Trailer,
            (Self::Trailer, _) => Self::Log,
            (Self::Log, []) => Self::End,
            _ => self,
        }
    }
}

/// A snapshot and the log that follows it. [`ReplicaFiles::install`] makes both current at once.
pub(crate) struct NewFiles {
    pub(crate) snapshot: BlockWriter,
    pub(super) log: BlockWriter,
}

pub(crate) struct CopyWriter {
    pub(crate) files: NewFiles,
    part: Part,
    sends_log: bool,
    /// The receiver's state. The sender's log must be of no later term.
    state: HardState,
}

impl CopyWriter {
    pub(crate) fn new(files: NewFiles, state: HardState, sends_log: bool) -> Self {
        Self { files, part: Part::Pages, sends_log, state }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.part == Part::End
    }

    /// Syncs the files after the last block. Returns false if the block does not belong to the copy.
    pub(crate) fn append(&mut self, block: &Bytes) -> io::Result<bool> {
        match (self.part, &block[..]) {
            (Part::Pages, _) | (Part::Trailer, [_, ..]) => self.files.snapshot.append(block)?,
            (Part::Log, [_, ..]) => match LogBlock::decode(block.clone()) {
                Some(LogBlock { state, entries }) if state.term <= self.state.term => {
                    let state = HardState { commit: state.commit, ..self.state };
                    self.files.log.append_log(&LogBlock { state, entries })?;
                }
                _ => return Ok(false),
            },
            _ => {}
        }
        self.part = self.part.after(block);
        if self.part == Part::Trailer && !self.sends_log {
            self.part = Part::End;
        }
        for file in [&self.files.snapshot, &self.files.log] {
            if self.is_complete() || file.unsynced_bytes() > UNSYNCED_BYTES_MAX {
                file.sync()?;
            }
        }
        Ok(true)
    }
}
