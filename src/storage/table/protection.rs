//! Tells which entries eviction cannot free.

use std::sync::Arc;

use super::packed::PackedRef;
use crate::protocol::keyspace::Keyspaces;

/// The rules by which a segment counts its *protected* entries: those of keyspaces with `evict: false` and, under a
/// volatile policy, values without a TTL and the tombstones that may have replaced one. Each segment has its own copy,
/// so that new rules can be counted in the background. Only `StorePolicy` decides whether an entry may be dropped.
#[derive(Clone, Default)]
pub(in crate::storage) struct Protection {
    pub(crate) keyspaces: Option<Arc<Keyspaces>>,
    pub(crate) is_volatile: bool,
    /// New entries get the mark of [`PackedRef::is_volatile`].
    pub(crate) marks_volatile: bool,
}

impl Protection {
    #[inline]
    pub(crate) fn covers(&self, entry: PackedRef<'_>) -> bool {
        self.is_volatile && may_lack_ttl(entry) || self.keyspaces.as_ref().is_some_and(|it| it.protects(entry.key()))
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.keyspaces.is_none() && !self.is_volatile
    }
}

/// Returns true for a value without a TTL, and for a tombstone that may have replaced one.
pub(in crate::storage) fn may_lack_ttl(entry: PackedRef<'_>) -> bool {
    entry.deadline().is_none() && !entry.is_volatile()
}
