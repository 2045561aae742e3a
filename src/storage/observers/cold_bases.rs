//! Tracks the offloaded values that logged deltas apply to.

use std::collections::BTreeMap;

use crate::base::entry::EntryRef;
use crate::base::hlc::Version;
use crate::protocol::delta::Delta;

/// The version that an entry applies to, if it is a delta.
pub(in crate::storage) fn base_of(entry: EntryRef<'_>) -> Option<Version> {
    Delta::of(entry).map(|delta| delta.base)
}

/// Versions that the cold store must keep although they are superseded: a snapshot may refer to them, and the log has
/// only deltas for them. Their number is bounded by the size of the log.
#[derive(Debug, Default)]
pub(in crate::storage) struct ColdBases {
    /// The newest offloaded version that a snapshot refers to. Later versions can be rebuilt from the log.
    newest: Version,
    /// The latest snapshot that this store has started.
    snapshot: u64,
    /// Each version, with the latest snapshot that may refer to it.
    needed: BTreeMap<Version, u64>,
    installed: u64,
}

impl ColdBases {
    pub(crate) fn contains(&self, version: Version) -> bool {
        self.needed.contains_key(&version)
    }

    pub(crate) fn count(&self) -> usize {
        self.needed.len()
    }

    pub(crate) fn begin_snapshot(&mut self, number: u64) {
        self.snapshot = number;
    }

    /// Releases the bases that only snapshots before the installed one needed.
    pub(crate) fn release_before(&mut self, installed: u64) {
        if self.installed != installed {
            self.installed = installed;
            self.needed.retain(|_, snapshot| *snapshot >= installed);
        }
    }

    pub(crate) fn referenced(&mut self, version: Version) {
        self.newest = self.newest.max(version);
    }

    /// Keeps the base of a logged entry, if it has one that a snapshot may refer to.
    #[inline]
    pub(crate) fn keep_base_of(&mut self, entry: EntryRef<'_>) {
        if self.newest > Version::ZERO
            && let Some(base) = base_of(entry).filter(|base| *base > Version::ZERO && *base <= self.newest)
        {
            self.needed.insert(base, self.snapshot);
        }
    }
}
