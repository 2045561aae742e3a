//! Demotes data that was written under a losing bootstrap, so that it cannot override the winning cluster's data.

use bytes::Bytes;

use crate::base::entry::{Body, Entry};
use crate::base::hlc::{UnixMs, Version};
use crate::base::slot::Partition;
use crate::base::system_key::{self, Kind};
use crate::protocol::causal::set::SiblingSet;
use crate::storage::store::Store;

/// A demoted entry whose value is only on disk, stored under the version it had before.
pub(crate) struct Offloaded {
    pub(crate) key: Bytes,
    pub(crate) stored_as: Version,
    /// Has a stub in place of its value.
    pub(crate) entry: Entry,
}

impl Store {
    /// Returns true if there is a key, or a record such as a job or blob. A cluster writes its catalog by itself.
    pub(crate) fn has_data(&self) -> bool {
        let is_data =
            |key: &[u8]| [Kind::Flush, Kind::Catalog].iter().all(|kind| system_key::name(*kind, key).is_none());
        let segments = self.partitions().flat_map(|partition| self.table(partition).segments());
        segments.flat_map(|segment| segment.iter_all()).any(|(entry, is_value)| is_value && is_data(entry.key()))
    }

    /// Drops a partition's tombstones and flush, and gives its values versions below those of all regular writes.
    /// Returns the entries that the caller must read from disk and merge.
    pub(crate) fn demote(&mut self, partition: Partition, now: UnixMs) -> Vec<Offloaded> {
        let stored = self.table(partition).segments().iter().flat_map(|segment| segment.iter_all());
        let keys = stored
            .filter(|(entry, is_value)| {
                *is_value && !entry.expired(now) && system_key::name(Kind::Flush, entry.key()).is_none()
            })
            .map(|(entry, _)| Bytes::copy_from_slice(entry.key()));
        let entries: Vec<_> = keys.filter_map(|key| Some((self.whole_entry(&key)?, self.is_cold(&key), key))).collect();

        self.drop_partition(partition);
        self.memory.free(entries.len());

        let mut offloaded = Vec::new();
        for (mut entry, stored_as, key) in entries {
            // A time in 1970 that keeps demoted versions in order and is the same on every replica.
            entry.version.time = entry.version.unix_ms().max(1);
            if let (Some(_), Body::Live { value, .. }) = (system_key::name(Kind::Hooks, &key), &mut entry.body) {
                self.data.hooks.demote_hooks(value);
            }
            if let Some(mut set) = SiblingSet::of(entry.as_ref()) {
                // The floor must not cover the winning cluster's writes.
                set.seen.floor = Version::ZERO;
                for dot in set.siblings.keys() {
                    set.seen.add(*dot);
                }
                entry = set.to_entry(entry.version);
            }

            match stored_as {
                Some(stored_as) => offloaded.push(Offloaded { key, stored_as, entry }),
                None => _ = self.restore(&key, &entry, now),
            }
        }
        offloaded
    }

    /// Handles a demoted key that the winning cluster lacks. Returns the entry to replicate, versioned just above the
    /// cluster's GC watermark so that any later write wins. A cache drops the key, since the peer may have evicted it.
    pub(crate) fn adopt_demoted(&mut self, key: &[u8], version: Version, now: UnixMs) -> Option<Entry> {
        let mut entry = self.whole_entry(key).filter(|entry| entry.version == version)?;
        let deadline = if let Body::Live { deadline, .. } = entry.body { deadline } else { None };
        if self.policy.may_evict_value(key, deadline) {
            self.purge_stale(key, version);
            return None;
        }
        entry.version.time = self.table(Partition::of(key)).gc.write_fence.time + 1;
        self.restore(key, &entry, now);
        Some(entry)
    }
}
