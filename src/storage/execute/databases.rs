//! Flushes and swaps whole databases in the store of a Raft group.

use bytes::Bytes;

use crate::base::database::{self, DATABASES};
use crate::base::hlc::{UnixMs, Version};
use crate::base::limits::VALUE_BYTES_MAX;
use crate::base::slot::Partition;
use crate::storage::observers::Cause;
use crate::storage::store::{DISK_FULL, Store};
use crate::storage::table::PackedRef;

const TOO_LARGE: &str = "ERR SWAPDB may move at most 512 MiB of data, nothing was done";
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
                filled.into_iter().for_each(|database| drop(self.flush_database(database, partition, now)));
            }
            self.data.undo.mark_incomplete();
        }
    }

    fn save_flushed_for_copies(&mut self, databases: &[u8]) {
        if self.data.undo.copied_below == Version::ZERO {
            return;
        }
        if databases.iter().map(|database| self.count_all(*database).keys).sum::<usize>() > SAVED_KEYS_MAX {
            self.data.undo.interrupts_copies = true;
        } else {
            let entries = self.partitions().flat_map(|partition| self.entries_in(databases, partition));
            let entries = entries.map(PackedRef::to_packed).collect();
            self.data.undo.save_flushed(entries);
        }
    }

    /// Fails if a swap of two databases would not fit a log entry, or the disk.
    pub(in crate::storage) fn check_swap(&self, pair: [u8; 2]) -> Result<(), &'static str> {
        if self.is_disk_full {
            return Err(DISK_FULL);
        }
        let entries = self.partitions().flat_map(|partition| self.entries_in(&pair, partition));
        let fits =
            self.live_bytes() <= VALUE_BYTES_MAX || entries.map(PackedRef::memory).sum::<usize>() <= VALUE_BYTES_MAX;
        if fits { Ok(()) } else { Err(TOO_LARGE) }
    }

    /// Rewrites the keys of two databases, because the database is part of the stored key.
    pub(in crate::storage) fn swap_databases(&mut self, pair: [u8; 2], now: UnixMs) {
        for partition in Partition::all() {
            // A key has the same partition in every database.
            let entries = Vec::from_iter(self.entries_in(&pair, partition).map(PackedRef::to_packed));
            entries.iter().for_each(|entry| self.delete(entry.get().key(), now));
            for entry in &entries {
                let (swapped, version) = (swapped_key(pair, entry.get().key()), self.hlc.stamp(now, Version::ZERO));
                self.insert_versioned(self.write_of(Cause::Command, &swapped), entry.get().content().body, version);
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
