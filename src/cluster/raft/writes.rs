//! Batches a replica's log writes, and holds back the messages that depend on them. One write is in flight at a time.

use raft::eraftpb::{Message, MessageType};
use raft::{Ready, StateRole, Storage};

use super::Replica;
use crate::protocol::strong::log::{Checkpoint, HardState, Lineage, LogBlock, LogEntry};

/// A leader whose write takes longer hands its leadership over. A large write gets a further tick per this many bytes.
const SLOW_WRITE_TICKS: u64 = 40;
const SLOW_BYTES_PER_TICK: usize = 1 << 20;
/// Bounds of the bytes waiting for the disk, or to be applied, at which a replica takes no more entries.
const BACKLOG_BYTES_MIN: usize = 4 << 20;
const BACKLOG_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Default)]
pub(crate) struct LogWrite {
    pub(crate) block: LogBlock,
    /// The block must be synced whatever `--fsync` says.
    pub(crate) must_sync: bool,
    /// The block starts the log file that follows a new snapshot.
    pub(crate) starts_file: bool,
}

/// What waits for one write.
#[derive(Default)]
struct Waiting {
    /// The number of the library's last `Ready` that the write covers.
    ready: u64,
    messages: Vec<Message>,
    bytes: usize,
    must_sync: bool,
    started_at: u64,
}

#[derive(Default)]
pub(super) struct Writes {
    next: Option<LogWrite>,
    waiting: Waiting,
    in_flight: Option<Waiting>,
    /// The commit index in the last write.
    stored_commit: u64,
}

impl Writes {
    pub(super) fn new(stored_commit: u64) -> Self {
        Self { stored_commit, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.next.is_none() && self.in_flight.is_none()
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.waiting.bytes
    }

    /// The messages that wait for the disk.
    pub(super) fn messages(&self) -> impl Iterator<Item = &Message> {
        self.in_flight.iter().chain([&self.waiting]).flat_map(|write| &write.messages)
    }

    pub(super) fn awaits_sync(&self) -> bool {
        self.waiting.must_sync || self.in_flight.as_ref().is_some_and(|write| write.must_sync)
    }
}

impl Replica {
    pub(super) fn may_lead(&self) -> bool {
        let is_slow = |write: &Waiting| {
            self.ticks >= write.started_at + SLOW_WRITE_TICKS + (write.bytes / SLOW_BYTES_PER_TICK) as u64
        };
        let has_slow_write = self.writes.in_flight.as_ref().is_some_and(is_slow);
        !self.is_stopping && !self.limits.is_disk_full && !has_slow_write && self.doubt().is_none()
    }

    pub(crate) fn is_backlogged(&self) -> bool {
        let backlog_bytes = self.writes.waiting.bytes.max(self.update_bytes);
        backlog_bytes >= self.limits.log_bytes_max.clamp(BACKLOG_BYTES_MIN, BACKLOG_BYTES_MAX)
    }

    /// Returns true until the replica has its first snapshot. It has no files and no vote until then.
    pub(crate) fn is_empty(&self) -> bool {
        self.applied().index == 0
    }

    pub(crate) fn hard_state(&self) -> HardState {
        let raft = &self.node.raft;
        HardState { replica: raft.id, term: raft.term, vote: raft.vote, commit: raft.raft_log.committed }
    }

    pub(crate) fn request_sync(&mut self) {
        if !self.is_empty() {
            self.writes.next.get_or_insert_default();
            self.writes.waiting.must_sync = true;
        }
    }

    /// Writes the commit index if no entry has carried it. After a restart, it shows which entries were acknowledged.
    pub(crate) fn store_commit(&mut self) {
        if self.has_commit_to_store() {
            self.writes.next.get_or_insert_default();
        }
    }

    /// Like [`Self::store_commit`], for a replica that stops after its write in flight.
    pub(crate) fn closing_block(&self) -> Option<LogBlock> {
        let state = self.node.store().state;
        (self.writes.next.is_none() && self.has_commit_to_store()).then_some(LogBlock { state, entries: Vec::new() })
    }

    fn has_commit_to_store(&self) -> bool {
        self.writes.stored_commit < self.node.store().state.commit && !self.limits.is_disk_exhausted
    }

    /// The writes that must finish before the log file has everything that the replica has now.
    pub(crate) fn unfinished_writes(&self) -> u64 {
        u64::from(self.writes.in_flight.is_some()) + u64::from(self.writes.next.is_some())
    }

    /// Adds the library's new entries and state to the next write.
    pub(super) fn queue_write(&mut self, ready: &mut Ready) {
        let is_log_stored = self.writes.is_empty() && ready.entries().is_empty();
        let new = self.hard_state();
        let log = self.node.mut_store();
        let old = std::mem::replace(&mut log.state, new);
        debug_assert!(new.term >= old.term, "the term must not decrease");
        debug_assert!(new.commit >= old.commit, "the commit index must not decrease");
        debug_assert!(
            new.term != old.term || old.vote == raft::INVALID_ID || new.vote == old.vote,
            "a replica votes once in a term"
        );

        // With truncations synced, a power failure can only shorten the log.
        let truncates = ready.entries().first().is_some_and(|entry| entry.index <= log.last());
        for entry in ready.take_entries().into_iter().map(LogEntry::from) {
            debug_assert!(entry.index > old.commit, "a committed entry must not be replaced");
            debug_assert!(entry.term <= new.term, "an entry must not be ahead of the current term");
            debug_assert!(
                log.term(entry.index - 1).is_ok_and(|previous| previous <= entry.term),
                "terms must not decrease along the log"
            );

            log.append(entry.clone());
            self.writes.waiting.bytes += entry.data.len();
            self.writes.waiting.must_sync |= entry.changes_members;
            self.writes.next.get_or_insert_default().block.entries.push(entry);
        }

        self.election.terms_without_entry += u64::from(old.term != new.term);
        if truncates || (old.term, old.vote) != (new.term, new.vote) {
            self.request_sync();
        }

        self.writes.waiting.ready = ready.number();
        self.send_or_hold_messages(ready, is_log_stored);
    }

    /// Sends the messages that may precede the next write, and holds the others until it has finished.
    fn send_or_hold_messages(&mut self, ready: &mut Ready, is_log_stored: bool) {
        // A sole voter leads before its term is on disk.
        let term_is_stored = self.applied().term == self.term() || !self.writes.awaits_sync();
        for message in ready.take_messages() {
            if term_is_stored { self.send_raft(message) } else { self.writes.waiting.messages.push(message) }
        }

        let is_candidate = self.node.raft.state == StateRole::Candidate;
        for message in ready.take_persisted_messages() {
            match message.msg_type {
                // This promises nothing about the disk, and a delay would depose the leader.
                MessageType::MsgHeartbeatResponse => self.send_raft(message),
                // The voters sync while the candidate does. It counts their votes only afterwards.
                MessageType::MsgRequestVote if is_log_stored => self.send_raft(message),
                // Drop the answer to a rival's pre-vote. It would leave after the sync, just as this replica wins, and
                // let the rival start a higher term.
                MessageType::MsgRequestPreVoteResponse if is_candidate && self.writes.awaits_sync() => {}
                _ => self.writes.waiting.messages.push(message),
            }
        }
    }

    /// Returns the next write, unless one is in flight. Report its completion to [`Self::finish_write`].
    pub(crate) fn take_write(&mut self) -> Option<LogWrite> {
        if self.writes.in_flight.is_some() {
            return None;
        }

        let mut write = self.writes.next.take()?;
        write.block.state = self.node.store().state;
        write.must_sync = self.writes.waiting.must_sync;
        debug_assert!(write.block.state.commit <= self.node.store().last(), "the log must have every committed entry");

        self.writes.stored_commit = write.block.state.commit;
        self.writes.in_flight = Some(Waiting { started_at: self.ticks, ..std::mem::take(&mut self.writes.waiting) });
        Some(write)
    }

    pub(crate) fn finish_write(&mut self) {
        debug_assert!(self.writes.in_flight.is_some(), "no write is in flight");
        if let Some(waiting) = self.writes.in_flight.take() {
            self.resume(waiting);
        }
        self.finish_empty_write();
        self.count_early_votes();
    }

    /// Releases the held messages if there is no write for them to wait for.
    pub(super) fn finish_empty_write(&mut self) {
        if self.writes.is_empty() {
            let waiting = std::mem::take(&mut self.writes.waiting);
            debug_assert!(waiting.bytes == 0 && !waiting.must_sync, "entries or a sync were never written");
            self.resume(waiting);
        }
    }

    fn resume(&mut self, waiting: Waiting) {
        self.node.on_persist_ready(waiting.ready);
        for message in waiting.messages {
            self.send_raft(message);
        }
    }

    /// Returns true if a follower waits for a snapshot that is newer than the one on disk.
    pub(crate) fn wants_snapshot(&self) -> bool {
        self.node.store().wants_snapshot.get()
    }

    pub(crate) fn request_snapshot(&self) {
        self.node.store().wants_snapshot.set(!self.is_empty());
    }

    pub(crate) fn unapplied_bytes(&self) -> u64 {
        self.node.store().after(self.applied().index).map(|entry| entry.data.len() as u64).sum()
    }

    /// Returns the position of a new snapshot, and starts a log file with the entries after it.
    pub(crate) fn begin_snapshot(&mut self) -> (Checkpoint, Lineage) {
        let log = self.node.store();
        let write = self.writes.next.get_or_insert_default();
        write.block = log.unapplied();
        write.starts_file = true;
        (log.applied.clone(), log.lineage.clone())
    }

    pub(crate) fn finish_snapshot(&mut self, snapshot: Checkpoint) {
        debug_assert!(snapshot.index <= self.applied().index, "a snapshot covers only applied entries");
        debug_assert!(snapshot.index >= self.node.store().snapshot.index, "a snapshot must not replace a later one");

        self.node.mut_store().snapshot = snapshot;
        self.node.store().wants_snapshot.set(false);
    }
}
