//! The state machine of a Raft group: a store of its own, and the replies to recent calls.
//!
//! The leader executes commands and logs their effects. Followers apply the effects and never read the clock.
//!
//! A *call* is one request from a router. A *batch* is the calls that share a log entry. Its *effects* are the changes
//! of keys, in the journal's encoding, and the replies that a retry must get.

mod backup;
mod copies;
pub(crate) mod events;
mod eviction;
mod execute;
mod hooks;
pub(super) mod image;
mod image_keys;
mod image_parts;
mod listing;
mod memory;
mod reads;
mod sessions;
#[cfg(test)]
mod tests;
mod undo;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

pub(crate) use self::execute::Thread;
use self::sessions::Sessions;
use super::concurrency::waiters::WaitQueues;
use super::execute::slow;
use super::persistence::snapshot::SnapshotCursor;
use super::store::{Store, StoreConfig};
use crate::base::hlc::{Hlc, UnixMs, Version};
use crate::base::id::RequestId;
use crate::base::slot::Partition;
use crate::base::system_key::{self, Kind};
use crate::commands::eval::Sources;
use crate::protocol::journal::Change;
use crate::protocol::keyspace::GroupId;
use crate::protocol::native::{decode_payload, encode_payload};
use crate::protocol::shared;
use crate::protocol::strong::log::{Effects, FinishedCall};

/// Entries of flushed partitions that are freed per step.
const FREED_PER_STEP: usize = 10_000;

pub(crate) struct StateMachine {
    pub(crate) store: Store,
    /// What the node's memory limit leaves for `store`.
    pub(crate) memory_bytes_max: Option<usize>,
    /// The blocked clients, by the peer index of their node. They are not part of the log.
    pub(crate) blocked: WaitQueues<u32>,
    group: GroupId,
    sessions: Sessions,
    copies: copies::Copies,
    listeners: Arc<events::Listeners>,
    /// The scripts that calls have had, so that later ones need only their hashes, and their size.
    sources: Sources,
    sources_bytes: usize,
    /// The effects of the batch that is being executed.
    calls: Vec<FinishedCall>,
    changes: Vec<u8>,
    /// Some changes of the current call are in `changes` already.
    has_collected: bool,
    /// `changes` has been moved to the batch's log entry.
    has_entry: bool,
    /// The next partition of a swap that the current call has begun.
    swap_at: Option<Partition>,
    /// The call that is continued on another thread.
    progress: Option<execute::Progress>,
    /// A call that has failed after some of its changes, and its error. Its batch must be discarded, and the call then
    /// gets the error without being executed again.
    aborted: Option<(RequestId, String)>,
    uncommitted: VecDeque<undo::Uncommitted>,
}

impl StateMachine {
    pub(crate) fn new(group: GroupId, value_bytes_max: usize, hash_seed: u64, origin: u32) -> Self {
        // Versions must rise along the log, however far ahead the clock of an earlier leader was.
        let mut store = Store::new(StoreConfig::unlimited(value_bytes_max, hash_seed), Hlc::new(origin, u64::MAX));
        store.enable_journal();
        store.policy.has_string_deltas = true;
        store.data.hooks.unlogged_expiries = Some(Vec::new());
        store.recovery.is_raft_log = true;

        // An empty table's digest is built at no cost, and is then kept up to date.
        for table in 0..store.data.tables.len() {
            store.data.digests.of_users(&store.data.tables, table);
        }

        Self {
            store,
            group,
            memory_bytes_max: None,
            sessions: Sessions::default(),
            copies: copies::Copies::default(),
            blocked: WaitQueues::new(),
            listeners: Arc::default(),
            sources: Sources::default(),
            sources_bytes: 0,
            calls: Vec::new(),
            changes: Vec::new(),
            has_collected: false,
            has_entry: false,
            swap_at: None,
            progress: None,
            aborted: None,
            uncommitted: VecDeque::new(),
        }
    }

    /// Removes expired keys and hash fields on the leader, and evicts above the limit. Returns when to call it again.
    pub(crate) fn expire(&mut self, now: UnixMs) -> Option<UnixMs> {
        let next_key = if self.store.with_deadline() > 0 { self.store.tick(now).next } else { None };
        let next_field = self.purge_fields(now);
        self.evict_excess();
        self.collect_changes();

        next_key.into_iter().chain(next_field).min()
    }

    /// A hash of the users' keys and their versions. It omits system keys, which the leader sweeps without a log entry.
    pub(crate) fn digest(&mut self) -> u64 {
        let data = &mut self.store.data;
        let mut sum = 0u64;
        for table in 0..data.tables.len() {
            let root = data.digests.of_users(&data.tables, table).root(Version::ZERO);
            sum = sum.wrapping_add(root.sum);
        }
        sum
    }

    /// Returns true even if everything that was written has been deleted since.
    pub(crate) fn has_stored_write(&self) -> bool {
        // With a time of 0, the next version depends only on the versions that the store has seen.
        self.store.next_stamp(0) >= Version::earliest_at(1)
    }

    /// Frees part of the flushed data. Returns true if it freed any.
    pub(crate) fn free_flushed(&mut self) -> bool {
        self.store.memory.free(FREED_PER_STEP) > 0
    }

    /// Frees old replies. Call it about once a second.
    pub(crate) fn sweep(&mut self, now: UnixMs) {
        self.sessions.sweep();
        self.copies.sweep(now);
        self.store.data.watched.tick(now);
    }

    /// Moves the store's changes to the batch. Returns true if there were any.
    fn collect_changes(&mut self) -> bool {
        let before = self.changes.len();
        self.store.complete_history();
        self.store.append_journal(&mut self.changes);

        if let Some(expiries) = &mut self.store.data.hooks.unlogged_expiries {
            for (key, version) in expiries.drain(..) {
                Change::Gone { key: &key, version, evicted: false }.encode(&mut self.changes);
            }
        }
        self.changes.len() > before
    }

    pub(crate) fn batch_bytes(&self) -> usize {
        self.changes.len()
    }

    /// Takes the batch's log entry, if it has effects.
    pub(crate) fn take_effects(&mut self) -> Option<Vec<u8>> {
        self.has_entry = !self.calls.is_empty() || !self.changes.is_empty();
        if !self.has_entry {
            return None;
        }
        Some(Effects::encode(&self.calls, std::mem::take(&mut self.changes)))
    }

    /// Returns true if a log entry may flush one database of many keys, which takes a scan.
    pub(crate) fn is_slow_to_apply(&self, entry: &[u8]) -> bool {
        self.store.len() > slow::SCANNED_KEYS_MAX && system_key::occurs_in(Kind::Flush, entry)
    }

    /// Returns true if a log entry may swap databases, which takes far longer than its size suggests.
    pub(crate) fn may_swap(entry: &[u8]) -> bool {
        system_key::occurs_in(Kind::Swap, entry)
    }

    /// Applies a committed log entry. Returns `None` if it is malformed.
    pub(crate) fn apply(&mut self, entry: &Bytes) -> Option<()> {
        let start = self.begin_apply(entry)?;
        // `within` lets a huge value share the memory of the log entry instead of being copied.
        shared::within(entry, || self.store.replay_committed(&entry[start..]))
    }

    /// Like [`Self::apply`], but returns where the entry's changes start. Pass them all to [`Self::apply_some`].
    pub(crate) fn begin_apply(&mut self, entry: &[u8]) -> Option<usize> {
        if entry.is_empty() {
            return Some(0);
        }

        self.copies.clear();
        let Effects { calls, changes } = decode_payload(entry).ok()?;
        for call in calls {
            self.sessions.record(call);
        }
        Some(entry.len() - changes.len())
    }

    /// Applies changes from `start`, until they have used up a budget of bytes. Returns where to continue.
    pub(crate) fn apply_some(&mut self, entry: &Bytes, start: usize, budget: &mut usize) -> Option<usize> {
        let mut rest = &entry[start..];
        while *budget > 0 && !rest.is_empty() {
            let before = rest.len();
            let change = Change::take(&mut rest)?;
            let is_swap = matches!(change, Change::Entry { key, .. } if Self::may_swap(key));
            *budget = if is_swap { 0 } else { budget.saturating_sub(before - rest.len()) };
        }

        let end = entry.len() - rest.len();
        shared::within(entry, || self.store.replay_committed(&entry[start..end]))?;
        Some(end)
    }

    /// Returns the first block of a snapshot. The store's pages follow it, and may include later changes, which
    /// replay then skips. See `storage/persistence/snapshot.rs`.
    pub(crate) fn begin_snapshot(&mut self) -> (Vec<u8>, SnapshotCursor) {
        let first_block = encode_payload(&(self.store.next_stamp(0), &self.sessions));
        let cursor = self.store.begin_snapshot(0);
        (first_block, cursor)
    }

    /// Loads the first block of a snapshot.
    pub(crate) fn restore(&mut self, block: &[u8]) -> Option<()> {
        let (newest, sessions): (Version, Sessions) = decode_payload(block).ok()?;
        self.sessions = sessions;
        self.store.hlc.observe(0, newest).ok()
    }
}
