//! The recent part of a group's log, held in memory for the Raft library.

use std::cell::Cell;
use std::collections::VecDeque;

use bytes::Bytes;
use raft::eraftpb::{self, Entry, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::protocol::native::decode_payload;
use crate::protocol::strong::log::{Checkpoint, HardState, Lineage, LogBlock, LogEntry, MemberChange};

/// Applied entries kept after a restart, so that a follower that is slightly behind needs no snapshot.
const RECOVERED_BYTES_MAX: usize = 8 << 20;

/// Identifies a log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) index: u64,
    pub(super) term: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Log {
    /// The state that was last written.
    pub(crate) state: HardState,
    /// The snapshot on disk. Its index is 0 if the replica has no data yet.
    pub(crate) snapshot: Checkpoint,
    /// A follower needs a newer snapshot.
    pub(super) wants_snapshot: Cell<bool>,
    pub(crate) applied: Checkpoint,
    /// The history up to `applied`.
    pub(crate) lineage: Lineage,
    /// The entry before `entries`.
    base: Position,
    entries: VecDeque<LogEntry>,
    /// The memory of `entries`.
    pub(super) bytes: usize,
}

fn size(entry: &LogEntry) -> usize {
    entry.data.len() + size_of::<LogEntry>()
}

impl Log {
    pub(crate) fn new(snapshot: Checkpoint) -> Self {
        let base = Position { index: snapshot.index, term: snapshot.term };
        let lineage = Lineage::starting_at(&snapshot);
        Self { base, lineage, applied: snapshot.clone(), snapshot, ..Self::default() }
    }

    /// The first block of a log file that follows a snapshot at the applied position.
    pub(crate) fn unapplied(&self) -> LogBlock {
        LogBlock { state: self.state, entries: self.after(self.applied.index).cloned().collect() }
    }

    /// Adds a block read from disk, and passes the effects that it commits to `apply`. Fails if entries are missing.
    pub(crate) fn recover(&mut self, block: LogBlock, mut apply: impl FnMut(&Bytes) -> Option<()>) -> Option<()> {
        self.state = block.state;
        let applied = self.applied.index;
        for entry in block.entries.into_iter().filter(|entry| entry.index > applied) {
            if entry.index > self.last() + 1 {
                return None;
            }
            self.append(entry);
        }

        for index in applied + 1..=self.state.commit {
            let entry = self.after(index - 1).next()?.clone();
            let member_changes = self.mark_applied(&entry);
            if member_changes.is_none() {
                apply(&entry.data)?;
            }
        }

        self.trim(0, RECOVERED_BYTES_MAX);
        Some(())
    }

    /// Advances the applied position. Returns the entry's membership changes, if it is of that type.
    pub(super) fn mark_applied(&mut self, entry: &LogEntry) -> Option<Vec<MemberChange>> {
        debug_assert_eq!(entry.index, self.applied.index + 1, "entries must be applied in order");
        self.applied.index = entry.index;
        self.applied.term = entry.term;
        self.lineage.add(entry.index, entry.term);
        if !entry.changes_members {
            return None;
        }

        let changes: Vec<MemberChange> = decode_payload(&entry.data).ok()?;
        self.lineage.count_voter_changes(&self.applied.members, &changes);
        super::members::apply(&mut self.applied.members, &changes);
        Some(changes)
    }

    pub(super) fn last(&self) -> u64 {
        self.base.index + self.entries.len() as u64
    }

    pub(super) fn after(&self, index: u64) -> impl Iterator<Item = &LogEntry> {
        self.entries.range((index - self.base.index) as usize..)
    }

    /// Adds an entry, which replaces those at its index and after it.
    pub(super) fn append(&mut self, entry: LogEntry) {
        debug_assert!(entry.index <= self.last() + 1, "the log must have no gap");
        debug_assert!(entry.index > self.applied.index, "an applied entry must not be replaced");

        let kept = (entry.index - self.base.index - 1) as usize;
        for old in self.entries.drain(kept..) {
            self.bytes -= size(&old);
        }

        self.bytes += size(&entry);
        self.entries.push_back(entry);
    }

    /// Frees the applied entries up to `index`, and further ones while there are more than `bytes_max`.
    pub(super) fn trim(&mut self, index: u64, bytes_max: usize) {
        while self.base.index < self.applied.index
            && (self.base.index < index || self.bytes > bytes_max)
            && let Some(entry) = self.entries.pop_front()
        {
            self.bytes -= size(&entry);
            self.base = Position { index: entry.index, term: entry.term };
        }

        debug_assert!(self.base.index <= self.applied.index, "only applied entries are compacted");
        debug_assert_eq!(self.bytes == 0, self.entries.is_empty(), "miscounted log bytes");
    }
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let HardState { term, vote, .. } = self.state;
        let state = eraftpb::HardState { term, vote, commit: self.applied.index, ..Default::default() };
        Ok(RaftState::new(state, self.applied.members.conf_state()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        bytes_max: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.base.index {
            return Err(StorageError::Compacted.into());
        }

        let bytes_max = bytes_max.into().unwrap_or(u64::MAX);
        let mut bytes = 0;
        let mut entries = Vec::new();
        for entry in self.after(low - 1) {
            bytes += size(entry) as u64;
            // The library needs at least one entry, whatever its size.
            let fits = entry.index == low || bytes <= bytes_max;
            if entry.index >= high || !fits {
                break;
            }
            entries.push(Entry::from(entry.clone()));
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match index.checked_sub(self.base.index).ok_or(StorageError::Compacted)? {
            0 => Ok(self.base.term),
            offset => Ok(self.entries.get(offset as usize - 1).ok_or(StorageError::Unavailable)?.term),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, _: u64, to: u64) -> raft::Result<Snapshot> {
        // The follower can use the snapshot only if it is a member in it, and all later entries are still in memory.
        if self.snapshot.index >= self.base.index && self.snapshot.members.nodes.contains_key(&to) {
            return Ok(self.snapshot.to_snapshot());
        }
        self.wants_snapshot.set(true);
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}
