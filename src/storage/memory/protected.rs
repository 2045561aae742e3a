//! Accounts for the memory of *protected* keys, those of keyspaces with `evict: false`.
//!
//! Protected keys share their tables with cached keys. Each segment counts them by its own copy of the rules, so that
//! new rules can be counted in the background. Only `Store::keyspaces` decides whether a key may be dropped.

use std::sync::Arc;

use crate::base::memory::unevictable_bytes_max;
use crate::protocol::keyspace::{Keyspaces, Mode};
use crate::storage::store::Store;
use crate::storage::table::entries::Key;

/// Entries counted per tick, rounded up to whole partitions.
const COUNTED_PER_TICK: usize = 8_000;

/// The rules by which a segment counts its protected keys.
#[derive(Clone, Default)]
pub(in crate::storage) struct Protection(Option<Arc<Keyspaces>>);

impl Protection {
    #[inline]
    pub(in crate::storage) fn covers(&self, key: &[u8]) -> bool {
        self.0.as_ref().is_some_and(|keyspaces| keyspaces.protects(key))
    }

    pub(in crate::storage) fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

impl Store {
    /// Counts the protected keys of a few partitions if the rules have changed. Returns true if work remains.
    pub(in crate::storage) fn count_protected(&mut self) -> bool {
        let is_needed = self.is_cache()
            && self.keyspaces.all().any(|rule| !rule.evict && rule.mode != Mode::Strong || rule.is_converting);
        let is_current = match &self.protection.0 {
            Some(counted) => is_needed && counted.all().eq(self.keyspaces.all()),
            None => !is_needed,
        };
        if !is_current {
            self.protection = Protection(is_needed.then(|| self.keyspaces.clone()));
            self.uncounted_tables = self.tables.len();
        }
        let mut counted = 0;
        while self.uncounted_tables > 0 && counted < COUNTED_PER_TICK {
            self.uncounted_tables -= 1;
            let table = &mut self.tables[self.uncounted_tables];
            table.protect(&self.protection, &mut self.usage);
            counted += table.len();
        }
        self.uncounted_tables > 0
    }

    /// Returns true if this store may drop `key` at its memory limit.
    pub(in crate::storage) fn may_evict(&self, key: &[u8]) -> bool {
        self.is_cache() && !self.keyspaces.protects(key)
    }

    /// The bytes by which unevictable data may still grow in a cache.
    pub(in crate::storage) fn unevictable_room(&self) -> usize {
        unevictable_bytes_max(self.budget).saturating_sub(self.unevictable_bytes())
    }

    /// Returns true if a protected key's entry may be replaced by one of `bytes`.
    pub(in crate::storage) fn has_protected_room(&self, table: usize, key: Key<'_>, bytes: usize) -> bool {
        bytes <= self.entry_bytes(table, key) + self.unevictable_room()
    }
}
