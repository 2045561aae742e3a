//! A store's rules: its memory budget, the keys that it may evict, its keyspaces, and what replicas need.

use std::sync::Arc;

use crate::base::eviction::{Eviction, Policy};
use crate::base::formats::Formats;
use crate::base::hlc::UnixMs;
use crate::protocol::keyspace::{Keyspaces, Mode};
use crate::storage::table::Protection;

pub(crate) struct StorePolicy {
    budget: usize,
    eviction: Policy,
    /// The store has no budget of its own, but its Raft leader evicts by `eviction`.
    pub(in crate::storage) is_evicted_by_leader: bool,
    /// Every member understands a horizon that applies only to values with a TTL.
    pub(crate) has_volatile_horizons: bool,
    /// Commands may use no other format, because a member could not store it.
    pub(crate) allowed_formats: Formats,
    is_replicated: bool,
    /// Changes to strings may be recorded as deltas.
    pub(crate) has_string_deltas: bool,
    pub(crate) has_eviction_tombstones: bool,
    keyspaces: Arc<Keyspaces>,
}

impl StorePolicy {
    pub(crate) fn new(budget: usize, eviction: Eviction) -> Self {
        Self {
            budget,
            eviction: eviction.into(),
            is_evicted_by_leader: false,
            has_volatile_horizons: false,
            allowed_formats: Formats::ALL,
            is_replicated: false,
            has_string_deltas: false,
            has_eviction_tombstones: false,
            keyspaces: Arc::default(),
        }
    }

    pub(in crate::storage) fn set_budget(&mut self, budget: usize, eviction: Policy) {
        self.budget = budget;
        self.eviction = self.eviction.changed_to(eviction);
    }

    pub(in crate::storage) fn set_replicated(&mut self, enabled: bool) {
        self.is_replicated = enabled;
    }

    /// A leaderless store that has data needs `Store::set_keyspaces` instead.
    pub(crate) fn set_keyspaces(&mut self, keyspaces: Arc<Keyspaces>) {
        self.keyspaces = keyspaces;
    }

    #[inline]
    pub(crate) fn keyspaces(&self) -> &Arc<Keyspaces> {
        &self.keyspaces
    }

    /// The configured memory limit in bytes, or 0 for none.
    #[inline]
    pub(crate) fn budget(&self) -> usize {
        self.budget
    }

    #[inline]
    pub(crate) fn eviction(&self) -> Policy {
        self.eviction
    }

    /// Returns true if other nodes may hold copies: then deletes leave tombstones, and digests are kept.
    #[inline]
    pub(crate) fn is_replicated(&self) -> bool {
        self.is_replicated
    }

    /// Returns true if this store drops entries at its memory limit.
    #[inline]
    pub(crate) fn is_cache(&self) -> bool {
        self.budget > 0 && self.mode().evicts()
    }

    /// What the store does at its limit.
    #[inline]
    pub(crate) fn mode(&self) -> Eviction {
        self.eviction.eviction
    }

    #[inline]
    pub(crate) fn is_volatile(&self) -> bool {
        self.eviction.is_volatile
    }

    /// Returns true if this store evicts only keys with a TTL.
    pub(crate) fn is_volatile_cache(&self) -> bool {
        self.is_volatile() && self.is_cache()
    }

    /// Returns true if this store evicts keys whether or not they have a TTL.
    pub(crate) fn is_allkeys_cache(&self) -> bool {
        !self.is_volatile() && self.is_cache()
    }

    /// Returns true if this store may drop a value of `key` that has this expiry time.
    pub(crate) fn may_evict_value(&self, key: &[u8], deadline: Option<UnixMs>) -> bool {
        self.may_evict(key) && (deadline.is_some() || !self.is_volatile())
    }

    /// Returns true if this store may drop some values of `key` at its memory limit.
    pub(crate) fn may_evict(&self, key: &[u8]) -> bool {
        self.is_cache() && !self.keyspaces.protects(key)
    }

    /// The rules by which segments must count their entries, if they differ from `old`.
    pub(super) fn changed_protection(&self, old: &Protection) -> Option<Protection> {
        let is_needed = self.is_cache()
            && self.keyspaces.all().any(|rule| !rule.evict && rule.mode != Mode::Strong || rule.is_converting);
        let is_current = old.keyspaces.as_ref().map_or(!is_needed, |it| is_needed && it.all().eq(self.keyspaces.all()));
        let is_volatile = self.is_volatile() && (self.is_cache() || self.is_evicted_by_leader);
        let marks_volatile = is_volatile && self.has_volatile_horizons;
        (!is_current || (is_volatile, marks_volatile) != (old.is_volatile, old.marks_volatile)).then(|| Protection {
            keyspaces: is_needed.then(|| self.keyspaces.clone()),
            is_volatile,
            marks_volatile,
        })
    }
}
