//! How the write path describes a change to its observers.

use crate::storage::table::PackedRef;

/// Why an entry changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::storage) enum Cause {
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
    pub(in crate::storage) fn is_logged(self) -> bool {
        matches!(self, Self::Command | Self::Replica | Self::Eviction)
    }
}

/// The two parts of a table, which are cleared separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::storage) enum Keys {
    Users,
    System,
}

/// State that is derived from values. It sees every value that enters or leaves a table, but no tombstone. A value may
/// have expired, or be the stub of an offloaded one.
pub(in crate::storage) trait Index {
    /// Called with a value before it is edited, replaced or removed.
    fn remove(&mut self, cause: Cause, table: usize, old: PackedRef<'_>);
    /// Called with a value once it is stored or edited.
    fn insert(&mut self, cause: Cause, table: usize, new: PackedRef<'_>);
    /// Called in place of [`Self::remove`] when all of these keys are dropped.
    fn clear(&mut self, table: usize, keys: Keys);
}
