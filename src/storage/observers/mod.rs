//! The state that is derived from stored values or their changes. The write path (`write/`) keeps it current.

pub(super) mod digest;
pub(super) mod events;
mod expiring_sets;
pub(super) mod hooks;
mod invalidated;
mod job_index;
mod journal;
pub(super) mod trackers;
pub(super) mod watch_log;
mod watched;

pub(super) use self::digest::{Digests, PartitionDigest};
pub(super) use self::events::{EventQueue, Events, KeyspaceEvent};
pub(super) use self::expiring_sets::ExpiringSets;
pub(super) use self::hooks::{EXPIRIES_MAX, EXPIRY_TAKEOVER_MS, Expiry, Hooks, Role};
pub(super) use self::invalidated::Invalidated;
pub(super) use self::job_index::{JobIndex, JobIndexes};
pub(super) use self::journal::{Checkpoint, Journal, Mode, Operations, base_of, gc_state};
pub(super) use self::trackers::{KeysToCopy, Tracker, Trackers};
pub(super) use self::watch_log::WatchLog;
pub(super) use self::watched::Watched;

use super::table::PackedRef;

/// Why an entry changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    /// This node's own write.
    Command,
    /// An entry with a version from elsewhere, or the removal of a stale copy.
    Replica,
    /// A change from the log or a snapshot. A Raft follower has no others.
    Replay,
    Undo,
    Expiry,
    Eviction,
    Flush,
    /// A tombstone or record is no longer needed.
    Cleanup,
    /// The value changes only its form: a stub replaces it while it is on disk, or a command runs on one sibling.
    Representation,
}

impl Cause {
    /// Returns true if the log, client-side caches and conversions need the key. A flush is logged as a whole, and the
    /// other changes follow from what is logged.
    #[inline]
    pub(super) fn is_logged(self) -> bool {
        matches!(self, Self::Command | Self::Replica | Self::Eviction)
    }
}

/// The two parts of a table, which are cleared separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keys {
    Users,
    System,
}

/// State that is derived from values. It sees every value that enters or leaves a table, but no tombstone. A value may
/// have expired, or be the stub of an offloaded one.
pub(super) trait Index {
    /// Called with a value before it is edited, replaced or removed.
    fn remove(&mut self, cause: Cause, table: usize, old: PackedRef<'_>);
    /// Called with a value once it is stored or edited.
    fn insert(&mut self, cause: Cause, table: usize, new: PackedRef<'_>);
    /// Called in place of [`Self::remove`] when all of these keys are dropped.
    fn clear(&mut self, table: usize, keys: Keys);
}
