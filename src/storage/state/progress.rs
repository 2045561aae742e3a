//! The progress of work that spans many calls: background ticks, offloading, replay, and what system keys cause.

use std::collections::BTreeMap;

use crate::base::hlc::{UnixMs, Version};
use crate::protocol::history::Hash;
use crate::storage::table::WalkCursor;
use crate::types::collection::Collection;

/// Where each kind of background work continues.
#[derive(Default)]
pub(in crate::storage) struct Background {
    /// The table at which the next expiry sweep starts.
    pub(in crate::storage) expiry_cursor: usize,
    /// The table whose tombstones were trimmed last.
    pub(in crate::storage) trim_cursor: usize,
    /// The search for the copies of converted keys.
    pub(in crate::storage) stale_copies: Option<WalkCursor>,
}

/// The offloading state of a store.
#[derive(Debug, Default)]
pub(in crate::storage) struct Cold {
    /// Cold values may exist.
    pub(in crate::storage) any: bool,
    /// Memory is well above the limit and no value can be offloaded.
    pub(in crate::storage) is_full: bool,
    /// The last search failed, so searching is paused until the next tick.
    pub(in crate::storage) search_paused: bool,
    pub(in crate::storage) rng: u64,
}

/// State that lasts until the end of a replay.
#[derive(Debug, Default)]
pub(in crate::storage) struct Recovery {
    /// When the log was replayed.
    pub(in crate::storage) replayed_at: UnixMs,
    /// Collections whose last part has not been read. They are kept out of the tables, where they could be offloaded.
    pub(in crate::storage) incomplete: BTreeMap<Box<[u8]>, Collection>,
    /// Keys that could not be rebuilt, with their latest versions. A later change may still replace them.
    pub(in crate::storage) lost: BTreeMap<Box<[u8]>, Version>,
    /// The store belongs to a Raft group, so versions rise along its log. A delta with the wrong base leaves its key as
    /// it is, and a comparison of the replicas decides which one is right.
    pub(in crate::storage) is_raft_log: bool,
}

/// The work that stored system keys have caused.
#[derive(Default)]
pub(crate) struct SystemChanges {
    /// Whether there may be done jobs, and dead ones.
    pub(in crate::storage) has_finished: [bool; 2],
    /// The table that dropped a finished job last.
    pub(in crate::storage) finished_cursor: usize,
    pub(in crate::storage) new_chunks: Vec<(Hash, UnixMs)>,
    pub(in crate::storage) new_due: Option<UnixMs>,
}

impl SystemChanges {
    /// Returns the blob chunks whose records were stored since the last call, with the times of those writes.
    #[inline]
    pub(crate) fn take_new_chunks(&mut self) -> Vec<(Hash, UnixMs)> {
        std::mem::take(&mut self.new_chunks)
    }

    /// Returns a lower bound of the due times that were stored since the last call.
    pub(crate) fn take_new_due(&mut self) -> UnixMs {
        self.new_due.take().unwrap_or(UnixMs::MAX)
    }
}
