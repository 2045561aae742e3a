//! Finds the keys of immutable keyspaces, which outlast flushes and are deleted with their keyspace.

use std::sync::Arc;

use crate::base::entry::{Body, Entry};
use crate::base::hlc::{UnixMs, Version};
use crate::base::slot::Partition;
use crate::protocol::keyspace::Keyspaces;
use crate::storage::store::Store;
use crate::storage::table::{Segment, collection_of};

impl Store {
    pub(crate) fn has_immutable_value(&self, key: &[u8], now: UnixMs) -> bool {
        self.policy.keyspaces().immutable(key).is_some() && self.stored(key).is_some_and(|entry| entry.is_visible(now))
    }

    /// Returns true for a collection whose last part is still missing.
    pub(in crate::storage) fn is_being_restored(&self, key: &[u8]) -> bool {
        self.stored(key).and_then(collection_of).is_some_and(|collection| collection.is_incomplete())
    }

    /// Returns true if a flush must examine each entry of the partition.
    pub(in crate::storage) fn has_immutable_entries(&self, partition: Partition) -> bool {
        let mut entries = self.table(partition).segments().iter().flat_map(Segment::iter_all);
        self.policy.keyspaces().has_immutable()
            && entries.any(|(entry, _)| self.policy.keyspaces().immutable(entry.key()).is_some())
    }

    /// Replaces the rules of a leaderless store.
    pub(crate) fn set_keyspaces(&mut self, new: Arc<Keyspaces>, now: UnixMs) {
        let old = self.policy.keyspaces().clone();
        let dropped_rules = old.active().filter(|rule| rule.owns_keys() && rule.shards == 0 && new.is_dropped(rule.id));
        for rule in dropped_rules {
            // A write after the lock comes from a member that has already dropped the keyspace.
            let is_locked = old.iter().any(|lock| !lock.is_active && lock.name == rule.name);
            self.delete_keyspace(rule.id, is_locked.then_some(self.rules_changed_at), now);
        }
        if let Some(since) = new.iter().filter_map(|rule| rule.immutable_since).max() {
            self.stamps_above(since, now);
        }
        if !old.iter().eq(new.iter()) {
            self.rules_changed_at = self.next_stamp(now);
        }
        self.follow_conversions(&new);
        self.policy.set_keyspaces(new);
        // Protected writes would otherwise pass the memory limit until the next tick.
        self.count_protected();
    }

    /// Every replica writes the same tombstones, which lose to all later writes.
    fn delete_keyspace(&mut self, id: u64, below: Option<Version>, now: UnixMs) {
        for partition in self.partitions() {
            let values = self.table(partition).segments().iter().flat_map(Segment::iter);
            let keys: Vec<_> = values
                .filter(|entry| self.policy.keyspaces().active_of(entry.key()).is_some_and(|rule| rule.id == id))
                .filter(|entry| below.is_none_or(|below| entry.version() < below))
                .map(|entry| (entry.key().to_vec(), entry.version()))
                .collect();
            for (key, version) in keys {
                if self.policy.is_replicated() {
                    // A tombstone at the direct successor would mean an eviction, which repair does not spread.
                    self.restore(&key, &Entry { version: version.successor().successor(), body: Body::Tombstone }, now);
                } else {
                    self.delete(&key, now);
                }
            }
        }
    }
}
