//! Keeps evidence of evicted and deleted entries in bounded memory, so that a stale replica cannot bring an older value
//! back.
//!
//! Evicting a value above the GC watermark leaves a tombstone just below its version. When tombstones exceed their
//! bound, the oldest are replaced by one version per partition, the *horizon*: if a key is absent here, a copy below
//! the horizon may have been overwritten or deleted, and must be discarded.
//!
//! Under a volatile policy, the horizon applies only to copies with a TTL. It therefore replaces only the tombstones of
//! keys that always had one. The others wait for the GC watermark, as in a store that does not evict.

use crate::base::counters::Counter;
use crate::base::entry::{Body, BodyRef, Entry};
use crate::base::hlc::Version;
use crate::base::notify::Classes;
use crate::base::slot::Partition;
use crate::base::system_key::is_system;
use crate::protocol::retention::Retention;
use crate::storage::observers::Cause;
use crate::storage::state::EntryLocation;
use crate::storage::store::Store;
use crate::storage::table::{PackedRef, Segment, may_lack_ttl};
use crate::storage::write::Write;

/// Tombstones are bounded by the memory limit divided by this.
const TOMBSTONE_SHARE: usize = 8;
/// The bound for a node without a memory limit.
const TOMBSTONE_BYTES_MAX: usize = 32 << 20;
/// Tombstones dropped in one step.
const TRIMMED_MAX: usize = 1_000;

impl Store {
    /// Sets whether evictions leave tombstones. A store without replicas needs none.
    #[doc(hidden)]
    pub fn set_eviction_tombstones(&mut self, enabled: bool) {
        self.policy.has_eviction_tombstones = enabled;
    }

    /// The horizon of a partition, or [`Version::ZERO`] if every replica has the writes that were dropped here.
    #[doc(hidden)]
    pub fn horizon(&self, partition: Partition) -> Version {
        let evicts = self.policy.is_cache() && !injected_bug!(StaleAfterEviction);
        self.gc_horizon(partition).max(if evicts { self.evicted(partition) } else { Version::ZERO })
    }

    /// The GC watermark if it was set without one of the replicas, and otherwise [`Version::ZERO`].
    pub(crate) fn gc_horizon(&self, partition: Partition) -> Version {
        let watermark = self.gc_watermark(partition);
        if watermark.is_horizon() { watermark } else { Version::ZERO }
    }

    /// The horizon that applies to `key`. Evictions do not raise that of a key that is never evicted.
    pub(crate) fn horizon_for(&self, key: &[u8]) -> Version {
        let partition = Partition::of(key);
        if self.policy.keyspaces().protects(key) { self.gc_horizon(partition) } else { self.horizon(partition) }
    }

    /// Returns true if another replica's copy of `key` may be older than an entry that was dropped here.
    #[doc(hidden)]
    pub fn supersedes(&self, key: &[u8], copy: Version) -> bool {
        copy < self.horizon_for(key) && self.peek(key).is_none()
    }

    /// Like [`Self::supersedes`], given the copy. A volatile policy cannot have evicted a value without a TTL.
    pub(crate) fn supersedes_value(&self, key: &[u8], copy: &Entry) -> bool {
        let is_kept = self.policy.is_volatile_cache() && matches!(copy.body, Body::Live { deadline: None, .. });
        self.supersedes(key, copy.version) && (!is_kept || self.was_deleted(key, copy.version))
    }

    /// Returns true if a copy that this store supersedes was deleted, and not merely evicted.
    pub(crate) fn was_deleted(&self, key: &[u8], copy: Version) -> bool {
        (!self.policy.is_allkeys_cache() || self.policy.keyspaces().protects(key))
            && copy < self.gc_horizon(Partition::of(key))
    }

    /// Tells repair whether an eviction can explain that `key` differs between replicas.
    pub(crate) fn retention(&self, key: &[u8]) -> Retention {
        match self.peek(key).map(|entry| entry.body) {
            Some(BodyRef::Live { deadline: None, .. }) => Retention::HasNoTtl,
            Some(BodyRef::Tombstone) | None if !self.policy.is_allkeys_cache() => Retention::WouldKeep,
            _ => Retention::Evictable,
        }
    }

    /// Evicts `key` if it still has a version that another replica supersedes. Only a cache does so.
    #[doc(hidden)]
    pub fn discard(&mut self, key: &[u8], version: Version) {
        if is_system(key) {
            // The other replica cannot have evicted it, so it was deleted.
            self.purge_stale(key, version);
        } else if self.policy.may_evict(key) && self.version(key) == version {
            let (table, found) = self.find(key);
            let Some(entry) = self.data.tables[table].packed(found) else { return };
            if self.policy.is_volatile() && may_lack_ttl(entry) {
                return;
            }
            if self.policy.is_volatile() && !entry.is_volatile() && version > self.data.tables[table].gc.up_to {
                return self.replace_with_tombstone(table, key, version);
            }
            self.raise_horizon(Partition::of(key), version);
            self.purge_stale(key, version);
        }
    }

    /// Records that entries up to `version` may have been evicted.
    #[doc(hidden)]
    pub fn raise_horizon(&mut self, partition: Partition, version: Version) {
        if version > self.table(partition).gc.evicted {
            self.gc_mut(partition).note_evicted(version);
            self.data.log_gc_state(self.index(partition), partition);
        }
    }

    /// Replaces the value at `place` with a tombstone if a replica may still have an older one. Returns false, and
    /// changes nothing, if no tombstone is needed.
    pub(in crate::storage) fn evict_to_tombstone(&mut self, place: EntryLocation) -> bool {
        if !self.policy.has_eviction_tombstones || injected_bug!(StaleAfterEviction) {
            return false;
        }
        let table = &self.data.tables[place.table];
        let Some(entry) = table.at((place.segment, place.slot)) else { return false };
        let version = entry.version();
        let has_horizon = !self.policy.is_volatile() || entry.is_volatile();
        if version <= table.gc.up_to || has_horizon && version <= table.gc.evicted {
            return false;
        }
        let key = entry.key().to_vec();
        self.replace_with_tombstone(place.table, &key, version);
        self.data.events.record(Classes::EVICTED, "evicted", &key);
        self.counters.inc(Counter::Evicted);
        true
    }

    fn replace_with_tombstone(&mut self, table: usize, key: &[u8], evicted: Version) {
        self.data.delete(Write::new(Cause::Eviction, table, self.hash.of(key)), evicted.predecessor(), true);
    }

    pub(super) fn tombstone_bytes_max(&self) -> usize {
        match self.policy.budget() {
            _ if injected_bug!(UnboundedTombstones) => usize::MAX,
            0 => TOMBSTONE_BYTES_MAX / usize::from(self.shards),
            budget => self.memory.equal_share(budget) / TOMBSTONE_SHARE,
        }
    }

    /// The bound on a full cache's tombstones. They leave half of the evictable memory to values.
    pub(in crate::storage) fn trimmed_bytes_max(&self) -> usize {
        if injected_bug!(UnboundedTombstones) {
            return usize::MAX;
        }
        self.tombstone_bytes_max()
            .min(self.memory.equal_share(self.policy.budget().saturating_sub(self.unevictable_bytes())) / 2)
    }

    /// The partitions that have tombstones, if this store is above the bound and cannot drop them by itself.
    pub(crate) fn needing_gc(&self) -> impl Iterator<Item = Partition> + '_ {
        let segments = |partition| self.table(partition).segments().iter();
        // A cache trims the tombstones of evictable keys only.
        let bytes = |segment: &Segment| {
            let usage = segment.usage();
            let users = if self.policy.is_cache() { usage.protected_tombstone_bytes } else { usage.tombstone_bytes };
            users + segment.system.as_ref().map_or(0, |part| part.usage().tombstone_bytes)
        };
        let is_due = self.partitions().flat_map(segments).map(bytes).sum::<usize>() > self.tombstone_bytes_max();
        let has_tombstones = |segment: &Segment| {
            std::iter::once(segment).chain(segment.system.as_deref()).any(|part| part.tombstone_count() > 0)
        };
        self.partitions().filter(move |partition| is_due && segments(*partition).any(has_tombstones))
    }

    /// One tick of bounding the tombstones of a cache. They may use twice their share while no value needs the room.
    /// Returns true if there may be more to drop.
    pub(in crate::storage) fn bound_tombstones(&mut self) -> bool {
        let before = self.usage().tombstones;
        while self.policy.is_cache() && self.trim_tombstones(self.tombstone_bytes_max().saturating_mul(2)) {
            if before - self.usage().tombstones >= TRIMMED_MAX {
                return true;
            }
        }
        false
    }

    /// If tombstones use more than `bytes_max`, drops the older half of the next partition's and returns true.
    pub(in crate::storage) fn trim_tombstones(&mut self, bytes_max: usize) -> bool {
        if self.usage().evictable_tombstone_bytes() <= bytes_max {
            return false;
        }

        let is_evictable = |tombstone: &PackedRef<'_>| {
            !is_system(tombstone.key())
                && !self.policy.keyspaces().protects(tombstone.key())
                && (!self.policy.is_volatile() || tombstone.is_volatile())
        };

        for _ in 0..self.data.tables.len() {
            self.background.trim_cursor = (self.background.trim_cursor + 1) % self.data.tables.len();
            let table = &self.data.tables[self.background.trim_cursor];
            let sample = table.segments().iter().find(|segment| segment.usage().evictable_tombstone_bytes() > 0);
            let tombstones = sample.into_iter().flat_map(Segment::iter_tombstones).filter(is_evictable);
            let mut versions: Vec<Version> = tombstones.map(PackedRef::version).collect();
            let Some(last) = versions.len().checked_sub(1) else { continue };
            let median = *versions.select_nth_unstable(last / 2).1;

            let is_due = |tombstone: PackedRef<'_>| tombstone.version() <= median && is_evictable(&tombstone);
            let dropped = self.data.drop_tombstones(self.background.trim_cursor, &is_due, TRIMMED_MAX);
            self.counters.add(Counter::TombstonesCollected, dropped as u64);
            self.raise_horizon(Partition(self.background.trim_cursor as u16 * self.shards + self.shard), median);
            return true;
        }
        false
    }
}
