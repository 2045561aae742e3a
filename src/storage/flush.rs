//! Flushes and drops partitions, and counts and flushes single databases.
//!
//! `FLUSHDB` writes an empty system key in each partition, whose version is the database's flush version. The key is
//! replicated, repaired and logged like any other, and every store that receives it deletes the older entries.

use bytes::Bytes;

use super::merge::Applied;
use super::observers::Cause;
use super::store::Store;
use super::table::{Segment, flushed_by};
use crate::base::counters::Counter;
use crate::base::database::{self, KeyCount};
use crate::base::entry::EntryRef;
use crate::base::hlc::{UnixMs, Version};
use crate::base::slot::Partition;
use crate::base::system_key::{self, Kind};

impl Store {
    /// Deletes all entries of a partition and returns the flush version. Late writes up to that version are ignored.
    pub fn flush(&mut self, partition: Partition, now: UnixMs) -> Version {
        let floor = self.hlc.stamp(now, self.flush_version(partition));
        if self.has_immutable_entries(partition) {
            self.flush_up_to(partition, floor);
            return floor;
        }
        let index = self.index(partition);
        self.data.begin_flush(index, partition, floor);
        self.data.clear(index, &mut self.memory);
        floor
    }

    /// The partition's flush version. All entries at or below it are deleted.
    pub fn flush_version(&self, partition: Partition) -> Version {
        self.data.tables[self.index(partition)].flush_version
    }

    /// Applies another replica's flush. If newer entries exist, scans the partition to delete only the older ones and
    /// returns [`Applied::Stale`], because the flushing node may not have seen the newer entries.
    pub fn apply_flush(&mut self, partition: Partition, floor: Version, now: UnixMs) -> Applied {
        if self.hlc.observe(now, floor).is_err() {
            self.counters.inc(Counter::EntriesFarFuture);
            return Applied::FarFuture;
        }
        let index = self.index(partition);
        let present = self.data.tables[index].flush_version;
        if floor <= present {
            return if floor == present { Applied::Same } else { Applied::Stale(present) };
        }
        self.flush_up_to(partition, floor)
    }

    fn flush_up_to(&mut self, partition: Partition, floor: Version) -> Applied {
        let index = self.index(partition);
        let has_immutable = self.has_immutable_entries(partition);
        self.data.begin_flush(index, partition, floor);

        let table = &self.data.tables[index];
        if table.gc.newest <= floor && !has_immutable {
            // No write is newer than the flush, so no scan is needed.
            self.data.clear(index, &mut self.memory);
            return Applied::Newer;
        }

        let dead: Vec<Vec<u8>> = table
            .segments()
            .iter()
            .flat_map(|segment| segment.iter().chain(segment.iter_tombstones()))
            .filter(|packed| packed.version() <= self.policy.keyspaces().flushed_up_to(packed.key(), floor))
            .map(|packed| packed.key().to_vec())
            .collect();
        let held: usize = table.segments().iter().map(|s| s.len() + s.tombstone_count()).sum();
        if dead.len() == held {
            self.data.clear(index, &mut self.memory);
            return Applied::Newer;
        }

        let newest = table.gc.newest;
        for key in dead {
            self.data.remove(self.write_of(Cause::Flush, &key));
        }
        if newest > floor { Applied::Stale(newest) } else { Applied::Newer }
    }

    /// Drops a partition that moved to other nodes, including its flush version.
    pub fn drop_partition(&mut self, partition: Partition) {
        self.reset_watermark(partition);
        self.data.drop_partition(self.index(partition), partition, &mut self.memory);
    }

    pub(crate) fn count_in(&self, database: u8, partition: Partition) -> KeyCount {
        self.table(partition).segments().iter().map(|segment| segment.count(database)).sum()
    }

    /// The version up to which `FLUSHALL` or `FLUSHDB` has deleted `key`.
    pub(crate) fn flush_version_for(&self, key: &[u8]) -> Version {
        self.table(Partition::of(key)).flush_version_for(key, self.policy.keyspaces())
    }

    /// Deletes a database's keys in one partition. Returns the record to replicate.
    pub(crate) fn flush_database(
        &mut self,
        database: u8,
        partition: Partition,
        now: UnixMs,
    ) -> (Bytes, EntryRef<'static>) {
        let key = system_key::new(Kind::Flush, partition.first_slot(), &[database]);
        let entry = self.put_system(&key, b"", None, now);
        (key, entry)
    }

    /// If `key` is the record of a flush that left newer keys, returns an upper bound of their versions.
    pub(crate) fn newer_than_flush(&self, key: &[u8]) -> Option<Version> {
        let (database, partition) = flushed_by(key)?;
        let newest = self.table(partition).gc.newest;
        (self.count_in(database, partition).keys > 0 && newest > self.version(key)).then_some(newest)
    }

    /// Deletes the entries that a newly stored system key covers, if it is the record of a flush.
    pub(super) fn apply_database_flush(&mut self, key: &[u8]) {
        let Some((database, partition)) = flushed_by(key) else { return };
        let version = self.version(key);
        let index = self.index(partition);
        let table = &self.data.tables[index];
        let tombstones = || table.segments().iter().flat_map(Segment::iter_tombstones);
        if table.gc.newest <= version
            && !self.has_immutable_entries(partition)
            && self.count_in(database, partition).keys == table.len()
            && tombstones().all(|tombstone| database::split(tombstone.key()).0 == database)
        {
            // Nothing remains, so the entries can be freed in the background.
            self.data.clear(index, &mut self.memory);
        }
        self.data.flush_database(index, database, version, self.policy.keyspaces());
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::SmallRng;
    use rand::seq::SliceRandom;

    use super::*;
    use crate::base::entry::{Body, Entry};
    use crate::base::eviction::Eviction;
    use crate::base::hlc::Hlc;
    use crate::storage::StoreConfig;

    #[test]
    fn writes_and_flushes_converge_in_any_order() {
        let config = StoreConfig { eviction: Eviction::Disk, ..StoreConfig::unlimited(64, 1) };
        let partition = Partition::of(b"t");
        let entry = |time, is_live| {
            let value = Body::Live { value: Bytes::new(), deadline: None, marks: Default::default() };
            Entry { version: Version { time, origin: 1 }, body: if is_live { value } else { Body::Tombstone } }
        };
        let write = |n: u8| {
            (database::stored_key(n % 3, format!("{{t}}{n}").as_bytes()), entry(n.into(), !n.is_multiple_of(2)))
        };
        let flush =
            |database, time| (system_key::new(Kind::Flush, partition.first_slot(), &[database]), entry(time, true));
        let mut records: Vec<_> = (1..=60).map(write).chain([flush(0, 12), flush(0, 30), flush(1, 48)]).collect();
        let mut first = None;
        for seed in 0..50 {
            records.shuffle(&mut SmallRng::seed_from_u64(seed));
            let mut store = Store::new(config, Hlc::new(2, 500));
            store.partition_digest(partition);
            for (key, entry) in &records {
                store.apply(key, entry, 1);
            }
            assert_eq!([0, 1, 2].map(|database| store.count_in(database, partition).keys), [5, 2, 10], "seed {seed}");
            let digest = store.partition_digest(partition);
            assert_eq!(*first.get_or_insert(digest), digest, "seed {seed}");
        }
    }
}
