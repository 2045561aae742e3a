//! Copies of values for transactions: the store describes and copies its keys, and a workspace executes on the copies.

use std::sync::Arc;

use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::base::eviction::Eviction;
use crate::base::formats::Formats;
use crate::base::hlc::{Hlc, UnixMs, Version};
use crate::base::limits::{REQUEST_TIMEOUT, SCRIPT_TIME_MAX};
use crate::base::wall::WallOffset;
use crate::commands::generic;
use crate::commands::replay::Step;
use crate::protocol::keyspace::Keyspaces;
use crate::protocol::locks::Capacity;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::observers::Cause;
use crate::storage::store::{Store, StoreConfig};
use crate::storage::table::{PackedRef, ValueCopy};
use crate::storage::write::Mutated;

/// A transaction has one request timeout to prepare and another to commit, and may run a long script.
const TRANSACTION_MS_MAX: u64 = (2 * REQUEST_TIMEOUT.as_millis() + SCRIPT_TIME_MAX.as_millis()) as u64;

impl Store {
    /// Returns the version of the key's value, if it has one, and marks it as recently used.
    pub(crate) fn live_version(&mut self, key: &[u8], now: UnixMs) -> Option<Version> {
        let (table, key) = self.find(key);
        self.read(table, key, now, true).map(PackedRef::version)
    }

    /// Returns `None` if the value is absent or on disk.
    pub(crate) fn copy_value(&self, key: &[u8]) -> Option<ValueCopy> {
        self.stored(key).filter(|entry| !entry.is_cold()).map(|entry| ValueCopy(entry.to_packed()))
    }

    /// The memory of a key and its value, or 0 if it is absent.
    pub(crate) fn memory_of(&self, key: &[u8]) -> usize {
        let (table, key) = self.find(key);
        self.entry_bytes(table, key)
    }

    /// Like [`Self::memory_of`], but counts a value on disk too.
    pub(in crate::storage) fn stored_bytes(&self, key: &[u8]) -> usize {
        self.memory_of(key).max(self.value_bytes(key))
    }

    pub(in crate::storage) fn insert_copy(&mut self, copy: &ValueCopy) {
        let entry = copy.0.get();
        self.insert_versioned(self.write_of(Cause::Replica, entry.key()), entry.content().body, entry.version());
    }

    /// Keeps a copy of a locked value that may expire or be evicted before its transaction commits. Returns true if it
    /// did, in which case the caller must call [`Self::drop_kept`]. An offloaded value is copied on its next read.
    pub(crate) fn keep_for_commit(&mut self, key: &Bytes, now: UnixMs) -> bool {
        let may_vanish = |entry: &PackedRef<'_>| {
            self.policy.may_evict_value(key, entry.deadline()) || entry.expired(now + TRANSACTION_MS_MAX)
        };
        let keeps = self.stored(key).as_ref().is_some_and(may_vanish);
        if keeps {
            self.execution.kept.insert(key.clone(), self.copy_value(key));
        }
        keeps
    }

    pub(crate) fn drop_kept(&mut self, key: &[u8]) {
        self.execution.kept.remove(key);
    }

    /// The growth that the memory limit and the disk allow.
    pub(crate) fn capacity(&self, has_failed_disk: bool) -> Capacity {
        let max = self.memory.limit();
        let [bytes, protected_bytes] = match self.policy.mode() {
            _ if self.is_disk_full => [0; 2],
            _ if max == 0 => [usize::MAX; 2],
            Eviction::Disk => [if self.cold.is_full { 0 } else { usize::MAX }; 2],
            policy if policy.evicts() => [max.saturating_sub(self.unevictable_bytes()), self.unevictable_room()],
            _ => [max.saturating_sub(self.node_bytes()); 2],
        }
        .map(|bytes| bytes as u64);
        // Keys without a TTL do not make room for each other.
        let evicts = self.policy.mode().evicts() && !self.policy.is_volatile();
        let has_full_disk = self.is_disk_full;
        Capacity { bytes, protected_bytes, evicts, has_failed_disk, has_full_disk }
    }

    /// Executes a step with its own time and random numbers.
    pub(in crate::storage) fn execute_step(&mut self, step: &Step, replies: &mut ReplyBuf, mutated: Mutated<'_>) {
        let rng = std::mem::replace(self.execution.rng(), SmallRng::seed_from_u64(step.seed));
        // The router has checked the members' features. This store's view may be older, and a commit must not fail.
        let allowed_formats = self.policy.allowed_formats;
        self.policy.allowed_formats.insert(Formats::V6);
        self.execute_nested(&step.op, step.now, replies, mutated);
        self.policy.allowed_formats = allowed_formats;
        *self.execution.rng() = rng;
    }
}

/// A private store in which one transaction at a time executes commands on copies of keys from any partition.
pub(crate) struct Workspace(Box<Store>);

impl Workspace {
    pub(crate) fn new(value_bytes_max: usize, hash_seed: u64) -> Self {
        Self(Box::new(Store::new(StoreConfig::unlimited(value_bytes_max, hash_seed), Hlc::new(1, 0))))
    }

    /// Prepares the empty workspace for a transaction.
    pub(crate) fn begin(&mut self, keyspaces: Arc<Keyspaces>, wall: WallOffset, spare_bytes: usize) {
        self.0.memory.given_spare_bytes = Some(spare_bytes);
        self.0.policy.set_keyspaces(keyspaces);
        self.0.hlc = Hlc::new(1, 0);
        self.0.wall = wall;
    }

    pub(crate) fn insert(&mut self, copy: &ValueCopy) {
        self.0.insert_copy(copy);
    }

    /// The version and memory of a key's value, unless it is absent at `now`.
    pub(crate) fn describe(&self, key: &[u8], now: UnixMs) -> Option<(Version, usize)> {
        self.0.stored(key).filter(|it| it.is_visible(now)).map(|it| (it.version(), it.memory()))
    }

    pub(crate) fn remove(&mut self, key: &[u8]) {
        self.0.data.remove(self.0.write_of(Cause::Cleanup, key));
    }

    /// Appends the reply. If the step wrote, returns the bytes by which its keys grew.
    pub(crate) fn execute(&mut self, step: &Step, replies: &mut ReplyBuf) -> Option<i64> {
        let size = |store: &Store| -> i64 {
            let keys = generic::stored_keys(&step.op).take_while(|_| step.op.act.writes());
            keys.map(|key| store.memory_of(&key) as i64).sum()
        };
        let before = size(&self.0);
        let mut wrote = false;
        self.0.execute_step(step, replies, &mut |_, _| wrote = true);
        wrote.then(|| size(&self.0) - before)
    }
}
