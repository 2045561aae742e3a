//! A store: its parts, and the lookup of single keys.
//!
//! In the names here, `shard` means a data thread's store or its index, not a Raft shard.

use bytes::Bytes;

use super::observers::Cause;
use super::state::{
    AGE_MAX, Background, Cold, EvictionGuard, Evictor, Execution, ExpiredKeys, Frequencies, Memory, ReadLog, Recovery,
    Scripts, SearchSetup, StorePolicy, SystemChanges,
};
use super::table::{AccessClock, At, ContentBody, GcState, Key, KeyHash, KeyLocation, PackedRef, Table, Usage, Value};
use super::write::{Data, Savepoint, Write};
use crate::base::counters::{Counter, Counters};
use crate::base::entry::{Body, Entry, EntryRef};
use crate::base::eviction::Eviction;
use crate::base::hlc::{Hlc, UnixMs, Version};
use crate::base::limits::CLOCK_AHEAD_MAX;
pub(crate) use crate::base::reply::DISK_FULL;
use crate::base::slot::{PARTITIONS, Partition};
use crate::base::wall::WallOffset;

pub(crate) const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";
/// The access clock runs faster when few keys have a TTL, up to this factor, because each tick visits some of all keys.
const CLOCK_SPEEDUP_MAX: usize = 32;

/// Configuration of a [`Store`].
#[derive(Clone, Copy, Debug)]
pub struct StoreConfig {
    /// Index of this store, below `shards`.
    pub shard: u16,
    /// Number of stores on the node. This store holds each partition `p` with `p % shards == shard`.
    pub shards: u16,
    /// Memory limit for entries, tombstones and hash tables; 0 for none. Excludes a fixed overhead of about 300 bytes
    /// per partition and 512 bytes per digest.
    pub memory_bytes_max: usize,
    /// The policy at the memory limit.
    pub eviction: Eviction,
    /// Longest value `APPEND` and `SETRANGE` may make.
    pub value_bytes_max: usize,
    /// Seed of the tables' hash, unknown to clients so that they cannot make keys collide.
    pub hash_seed: u64,
}

impl StoreConfig {
    /// A store of all partitions, without a memory limit.
    pub(crate) fn unlimited(value_bytes_max: usize, hash_seed: u64) -> Self {
        Self { shard: 0, shards: 1, memory_bytes_max: 0, eviction: Eviction::Refuse, value_bytes_max, hash_seed }
    }
}

/// One store's partitions, with their memory accounting and version clock.
pub struct Store {
    pub(super) shard: u16,
    pub(super) shards: u16,
    pub(super) value_bytes_max: usize,
    pub(super) hlc: Hlc,
    pub(super) data: Data,
    pub(super) counters: Counters,
    pub(super) hash: KeyHash,

    pub(crate) policy: StorePolicy,
    pub(super) memory: Memory,
    pub(super) execution: Execution,

    pub(crate) frequencies: Frequencies,
    pub(super) evictor: Evictor,
    pub(super) guard: EvictionGuard,
    pub(crate) reads: ReadLog,
    pub(super) cold: Cold,
    pub(super) recovery: Recovery,
    pub(crate) system: SystemChanges,
    pub(crate) scripts: Scripts,
    pub(super) background: Background,
    /// Without it, the store has no search indexes.
    pub(crate) search_setup: Option<SearchSetup>,
    /// Its owner keeps this current.
    pub(crate) wall: WallOffset,
    /// Scripts that add data are undone.
    pub(crate) is_disk_full: bool,
    /// The clock's value when the keyspaces last changed.
    pub(super) rules_changed_at: Version,
}

/// The table, key and time of the running operation.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) table: usize,
    pub(super) key: Key<'a>,
    pub(super) now: UnixMs,
}

impl<'a> Target<'a> {
    #[inline]
    pub(super) fn at(location: KeyLocation, bytes: &'a [u8], now: UnixMs) -> Self {
        Self { table: location.table as usize, key: Key { bytes, hash: location.hash }, now }
    }
}

/// A write that did not fit the memory budget. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OutOfMemory;

impl Store {
    /// An empty store, not replicated.
    ///
    /// # Panics
    /// If `shard` is not below `shards`, or `shards` is above the number of partitions.
    pub fn new(config: StoreConfig, hlc: Hlc) -> Self {
        assert!(config.shard < config.shards && config.shards <= PARTITIONS, "every shard holds a partition");
        let hash = KeyHash::new(config.hash_seed);
        let origin = hlc.origin();
        let held = (config.shard..PARTITIONS).step_by(usize::from(config.shards)).count();

        Self {
            shard: config.shard,
            shards: config.shards,
            value_bytes_max: config.value_bytes_max,
            hlc,
            data: Data::new(held, &hash, AccessClock::new(config.eviction)),
            counters: Counters::default(),
            hash,
            policy: StorePolicy::new(config.memory_bytes_max, config.eviction),
            memory: Memory::new(config.memory_bytes_max),
            execution: Execution::new(u64::from(origin)),
            frequencies: Frequencies::new(config.eviction == Eviction::Lfu),
            evictor: Evictor::new(config.hash_seed),
            guard: EvictionGuard::default(),
            reads: ReadLog::default(),
            cold: Cold::default(),
            recovery: Recovery::default(),
            system: SystemChanges::default(),
            scripts: Scripts::default(),
            background: Background::default(),
            search_setup: None,
            wall: WallOffset::default(),
            is_disk_full: false,
            rules_changed_at: Version::ZERO,
        }
    }

    /// The partitions of this store.
    pub fn partitions(&self) -> impl Iterator<Item = Partition> + use<> {
        (self.shard..PARTITIONS).step_by(usize::from(self.shards)).map(Partition)
    }

    /// Returns true if this store is the only one in the cluster.
    pub(crate) fn has_all_keys(&self) -> bool {
        !self.policy.is_replicated() && self.shards == 1
    }

    pub(super) fn index(&self, partition: Partition) -> usize {
        assert_eq!(partition.0 % self.shards, self.shard, "the router sends each partition to its shard");
        usize::from(partition.0 / self.shards)
    }

    /// The table of `key`, and the key with its hash.
    pub(super) fn find<'k>(&self, key: &'k [u8]) -> (usize, Key<'k>) {
        (self.index(Partition::of(key)), self.hash.of(key))
    }

    pub(super) fn target<'k>(&self, key: &'k [u8], now: UnixMs) -> Target<'k> {
        let (table, key) = self.find(key);
        Target { table, key, now }
    }

    pub(super) fn table(&self, partition: Partition) -> &Table {
        &self.data.tables[self.index(partition)]
    }

    pub(super) fn gc_mut(&mut self, partition: Partition) -> &mut GcState {
        let index = self.index(partition);
        self.data.tables.gc_mut(index)
    }

    #[inline]
    pub(super) fn usage(&self) -> &Usage {
        self.data.tables.usage()
    }

    /// Describes a change of `key`.
    pub(super) fn write_of<'k>(&self, cause: Cause, key: &'k [u8]) -> Write<'k> {
        let (table, key) = self.find(key);
        Write::new(cause, table, key)
    }

    /// Starts recording writes, so that they can be undone. Eviction waits until the savepoint has ended.
    pub(super) fn savepoint(&mut self) -> Savepoint {
        self.data.savepoint(self.hlc.next(0))
    }

    /// Returns true if accesses must be tracked for eviction or offloading.
    pub(super) fn evicting(&self) -> bool {
        self.memory.limit() > 0 && self.policy.mode().has_order() || self.policy.is_evicted_by_leader
    }

    /// Returns the entry of `key`, even a tombstone or expired value, without recording an access.
    pub fn peek(&self, key: &[u8]) -> Option<EntryRef<'_>> {
        let (table, key) = self.find(key);
        self.data.tables[table].entry(key)
    }

    /// Returns the value of `key` as its table holds it, even if it has expired.
    #[inline]
    pub(super) fn stored(&self, key: &[u8]) -> Option<PackedRef<'_>> {
        let (table, key) = self.find(key);
        self.data.tables[table].peek(key)
    }

    /// Returns the entry of `key` as of `now`. An expired value is returned as a tombstone.
    pub fn entry_at(&self, key: &[u8], now: UnixMs) -> Option<Entry> {
        Some(self.peek_owned(key)?.as_of(now))
    }

    /// As [`Store::peek`], owned; a large value is shared, not copied.
    pub fn peek_owned(&self, key: &[u8]) -> Option<Entry> {
        let (table, key) = self.find(key);
        self.peek_with(table, key, Bytes::copy_from_slice)
    }

    #[inline]
    pub(super) fn peek_with(&self, table: usize, key: Key<'_>, copy: impl FnOnce(&[u8]) -> Bytes) -> Option<Entry> {
        let table = &self.data.tables[table];
        let Some(live) = table.peek(key) else { return table.entry(key).map(EntryRef::to_entry) };
        let content = live.content();
        let ContentBody::Live { value, deadline, marks } = content.body else { return None };
        let value = match value {
            Value::Collection(_) => return Some(content.entry().to_entry()),
            Value::Owned(bytes) => bytes.clone(),
            Value::Copied(bytes) | Value::Cold(bytes) => copy(bytes),
        };
        Some(Entry { version: content.version, body: Body::Live { value, deadline, marks } })
    }

    /// Looks up a live value, removing it if it has expired.
    #[inline]
    pub(super) fn read(&mut self, table: usize, key: Key<'_>, now: UnixMs, is_use: bool) -> Option<PackedRef<'_>> {
        let at = self.locate(table, key, now, is_use)?;
        self.data.tables[table].at(at)
    }

    /// Like [`Store::read`], but returns the segment and slot index.
    #[inline]
    pub(super) fn locate(&mut self, table: usize, key: Key<'_>, now: UnixMs, is_use: bool) -> Option<At> {
        let at = self.data.tables[table].locate(key)?;
        let entry = self.data.tables[table].at(at)?;
        if entry.expired(now) {
            self.expire(table, key);
            return None;
        }
        if entry.all_fields_expired(now) {
            return None;
        }
        let is_use = is_use && !self.reads.is_untouched;
        if is_use {
            self.frequencies.record(key.hash, now);
        }
        if is_use && self.evicting() {
            if self.reads.is_open {
                self.log_read(table, at, key.bytes);
            }
            self.touch(table, at);
        }
        Some(at)
    }

    /// Marks an entry as recently used.
    #[inline(always)]
    pub(super) fn touch(&mut self, table: usize, at: At) {
        let stamp_changed = self.data.tables.touch(table, at, self.data.uses.repeat_access());
        self.count_use(stamp_changed);
    }

    /// Restores memcached's hit flag after a change that preserves it.
    pub(super) fn keep_hit(&mut self, table: usize, key: Key<'_>, was_hit: bool) {
        if was_hit && let Some(at) = self.data.tables[table].locate(key) {
            self.data.tables.mark_hit(table, at);
        }
    }

    /// Advances the access clock if a stamp changed.
    pub(super) fn count_use(&mut self, stamp_changed: bool) {
        if stamp_changed && self.evicting() && self.data.uses.count(self.turnover_keys()) {
            for _ in 0..self.evictor.clamped_per_tick() {
                let (table, segment) = self.evictor.next_to_clamp(&self.data.tables);
                self.data.tables.bound_age(table, segment, self.data.uses.youngest(), AGE_MAX);
            }
        }
    }

    /// The number of keys whose ages the access clock must tell apart.
    fn turnover_keys(&self) -> usize {
        let Usage { live, with_deadline, .. } = *self.usage();
        if self.policy.is_volatile() { with_deadline.max(live / CLOCK_SPEEDUP_MAX) } else { live }
    }

    /// Removes an expired value, leaving a tombstone if another replica may still need it.
    #[inline(never)]
    pub(super) fn expire(&mut self, table: usize, key: Key<'_>) {
        if self.reads.expired != ExpiredKeys::Remove {
            self.reads.expired = ExpiredKeys::Kept;
            return;
        }
        self.counters.inc(Counter::Expired);
        self.data.remove_value(Write::new(Cause::Expiry, table, key), self.policy.is_replicated());
    }

    /// The version of the key's value or tombstone, or [`Version::ZERO`].
    pub fn version(&self, key: &[u8]) -> Version {
        let (table, key) = self.find(key);
        self.data.tables[table].version(key).unwrap_or(Version::ZERO)
    }

    /// Issues a ballot greater than `above` and every version seen here. Later local writes have higher versions.
    /// Returns `None` if `above` is so far ahead that peers with slower clocks might reject those writes.
    pub fn ballot(&mut self, above: Version, now: UnixMs) -> Option<Version> {
        let allowed = above.unix_ms() <= now + CLOCK_AHEAD_MAX.as_millis() as u64 / 2;
        allowed.then(|| self.hlc.observe(now, above).ok())??;
        Some(self.hlc.stamp(now, above))
    }

    /// Lower bound of the next write's version.
    pub fn next_stamp(&self, now: UnixMs) -> Version {
        self.hlc.next(now)
    }

    /// The [`Version::origin`] of this store's writes.
    pub fn origin(&self) -> u32 {
        self.hlc.origin()
    }

    /// Memory used by entries, tombstones, hash tables and segments waiting to be freed.
    pub fn memory_bytes(&self) -> usize {
        self.memory.own_bytes(self.usage())
    }

    /// Like [`Self::memory_bytes`], without the segments waiting to be freed.
    pub(crate) fn live_bytes(&self) -> usize {
        self.usage().bytes()
    }

    /// Live keys, expired ones included until they are swept.
    pub fn len(&self) -> usize {
        self.usage().live
    }

    /// Whether there is no live key.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Live keys of one partition.
    pub fn len_of(&self, partition: Partition) -> usize {
        self.table(partition).len()
    }

    /// A partition's number of live keys, and its memory usage including tombstones.
    pub fn size_of(&self, partition: Partition) -> (usize, usize) {
        let segments = self.table(partition).segments().iter();
        segments.fold((0, 0), |(keys, bytes), s| (keys + s.len(), bytes + s.usage().bytes() + s.system_bytes()))
    }

    /// Returns true if the partition has any value or tombstone.
    pub fn is_filled(&self, partition: Partition) -> bool {
        self.table(partition).segments().iter().any(|segment| segment.len_all() > 0)
    }

    /// Number of tombstones.
    pub fn tombstones(&self) -> usize {
        self.usage().tombstones
    }

    /// Number of live keys with an expiry time.
    pub fn with_deadline(&self) -> usize {
        self.usage().with_deadline
    }

    /// The store's event counters.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }
}
