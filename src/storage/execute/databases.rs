//! Flushes and swaps whole databases in the store of a Raft group.

use bytes::Bytes;

use crate::base::database::{self, DATABASES};
use crate::base::entry::EntryRef;
use crate::base::formats::Formats;
use crate::base::hlc::{UnixMs, Version};
use crate::base::limits::{HUGE_VALUE_BYTES, VALUE_BYTES_MAX};
use crate::base::slot::Partition;
use crate::base::system_key::{self, Kind};
use crate::protocol::delta::{Delta, DeltaChange};
use crate::storage::observers::Cause;
use crate::storage::store::{DISK_FULL, Store};
use crate::storage::table::PackedRef;
use crate::storage::write::delta_record;

const TOO_LARGE: &str = "ERR SWAPDB may move at most 512 MiB of data, nothing was done";
/// The memory of a small key's undo records and log records, as a multiple of its own.
const SWAPPED_KEY_COPIES: usize = 4;
/// A flush of at most this many keys does not interrupt a backup.
const SAVED_KEYS_MAX: usize = 100_000;

impl Store {
    /// The values of one partition in the selected databases, even expired ones.
    fn entries_in<'s>(&'s self, databases: &'s [u8], partition: Partition) -> impl Iterator<Item = PackedRef<'s>> {
        let segments = self.table(partition).segments().iter();
        let filled = segments.filter(|segment| databases.iter().any(|database| segment.count(*database).keys > 0));
        filled.flat_map(|segment| segment.iter()).filter(|entry| databases.contains(&database::split(entry.key()).0))
    }

    /// The stored keys of the selected databases.
    pub(in crate::storage) fn keys_in(&self, databases: &[u8]) -> Vec<Bytes> {
        let entries = self.partitions().flat_map(|partition| self.entries_in(databases, partition));
        entries.map(|entry| Bytes::copy_from_slice(entry.key())).collect()
    }

    /// Deletes the keys of the selected databases. The batch cannot be undone afterwards.
    pub(in crate::storage) fn flush_databases(&mut self, databases: &[u8], now: UnixMs) {
        self.save_flushed_for_copies(databases);
        for partition in Partition::all() {
            let filled = databases.iter().copied().filter(|database| self.count_in(*database, partition).keys > 0);
            let filled = Vec::from_iter(filled);
            let keys: usize = filled.iter().map(|database| self.count_in(*database, partition).keys).sum();
            if keys == 0 {
                continue;
            } else if keys == self.len_of(partition) || injected_bug!(ExtraBug::FlushOfAllDatabases) {
                self.flush(partition, now);
            } else {
                for database in filled {
                    self.flush_database(database, partition, now);
                }
            }
            self.data.forbid_undo();
        }
    }

    fn save_flushed_for_copies(&mut self, databases: &[u8]) {
        if !self.data.is_being_copied() {
            return;
        }
        if databases.iter().map(|database| self.count_all(*database).keys).sum::<usize>() > SAVED_KEYS_MAX {
            self.data.interrupt_copies();
        } else {
            let entries = self.partitions().flat_map(|partition| self.entries_in(databases, partition));
            let entries = entries.map(PackedRef::to_packed).collect();
            self.data.save_flushed(entries);
        }
    }

    /// The memory of the selected databases, or at least `bytes_max`.
    fn memory_in(&self, databases: &[u8], bytes_max: usize) -> usize {
        let mut entries = self.partitions().flat_map(|partition| self.entries_in(databases, partition));
        let add = |sum: usize, entry: PackedRef<'_>| Some(sum + entry.memory()).filter(|sum| *sum < bytes_max);
        entries.try_fold(0, add).unwrap_or(bytes_max)
    }

    /// Returns true if a swap should use [`Self::swap_partition`], and not [`Self::swap_key_by_key`].
    pub(in crate::storage) fn logs_swap_as_operation(&self, pair: [u8; 2]) -> bool {
        // Only ordinary writes let a backup continue.
        let bytes_min = if self.data.is_being_copied() {
            VALUE_BYTES_MAX.min(self.memory.spare_bytes() / SWAPPED_KEY_COPIES)
        } else {
            HUGE_VALUE_BYTES
        };
        self.policy.allowed_formats.contains(Formats::V7)
            && !self.is_disk_full
            && self.memory_in(&pair, bytes_min) == bytes_min
    }

    /// Swaps the keys of one partition. Like a flush, this cannot be undone. The journal must defer no key.
    pub(in crate::storage) fn swap_partition(&mut self, pair: [u8; 2], partition: Partition, now: UnixMs) {
        if pair.iter().all(|database| self.count_in(*database, partition).keys == 0) {
            return;
        }

        let version = self.hlc.stamp(now, Version::ZERO);
        let operation = self.data.begin_operation();
        self.apply_swap(Cause::Command, pair, partition, version);

        let delta = Delta { base: Version::ZERO, change: DeltaChange::Swap(pair) }.encode();
        let key = system_key::new(Kind::Swap, partition.first_slot(), b"");
        self.data.end_operation(operation, &key, EntryRef { version, body: delta_record(&delta, None) });
    }

    /// Swaps two databases with ordinary writes. Fails if those would not fit a log entry, the memory or the disk.
    pub(in crate::storage) fn swap_key_by_key(&mut self, pair: [u8; 2], now: UnixMs) -> Result<(), &'static str> {
        let bytes = self.memory_in(&pair, VALUE_BYTES_MAX + 1);
        if self.is_disk_full {
            return Err(DISK_FULL);
        } else if bytes > VALUE_BYTES_MAX {
            return Err(TOO_LARGE);
        }
        self.check_copies(SWAPPED_KEY_COPIES, bytes)?;
        let version = self.hlc.stamp(now, Version::ZERO);
        for partition in Partition::all() {
            self.move_keys(Cause::Command, pair, partition, version, Some(now));
        }
        Ok(())
    }

    /// Applies a swap that is logged as one operation.
    pub(in crate::storage) fn apply_swap(
        &mut self,
        cause: Cause,
        pair: [u8; 2],
        partition: Partition,
        version: Version,
    ) {
        self.data.note_logged_swap(partition);
        self.move_keys(cause, pair, partition, version, None);
    }

    /// Moves each key below `version` to the other database, which is part of the stored key. With `now`, each change
    /// gets a version of its own. Newer keys, which only a snapshot can have, stay.
    fn move_keys(&mut self, cause: Cause, pair: [u8; 2], partition: Partition, version: Version, now: Option<UnixMs>) {
        // A key has the same partition in every database.
        let keys = Vec::from_iter(self.entries_in(&pair, partition).map(|it| Bytes::copy_from_slice(it.key())));
        for key in keys {
            let keys = [swapped_key(pair, &key), key];
            let old = keys.each_ref().map(|key| self.copy_value(key).filter(|it| it.version() < version));
            for (key, old, new) in [(&keys[0], &old[0], &old[1]), (&keys[1], &old[1], &old[0])] {
                let is_current = old.is_none() && self.version(key).max(self.flush_version_for(key)) >= version;
                let version = now.map_or(version, |now| self.hlc.stamp(now, Version::ZERO));
                let write = self.write_of(cause, key);
                match new {
                    _ if is_current => {}
                    Some(new) => self.insert_versioned(write, new.0.get().content().body, version),
                    None if old.is_some() => self.data.delete(write, version, false),
                    None => {}
                }
            }
        }
    }

    /// Tells watch streams and client-side caches that any key may have changed.
    pub(in crate::storage) fn invalidate_all(&mut self) {
        self.data.invalidated.partition(Partition(0));
    }
}

/// The stored key of the same name in the other database of the pair.
pub(in crate::storage) fn swapped_key([a, b]: [u8; 2], stored: &[u8]) -> Bytes {
    let (database, key) = database::split(stored);
    database::stored_key(if database == a { b } else { a }, key)
}

/// One database, or all.
pub(in crate::storage) fn selected(database: Option<u8>) -> Vec<u8> {
    database.map_or_else(|| (0..DATABASES).collect(), |database| vec![database])
}
