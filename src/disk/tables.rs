//! The cold store's tables and blob files. Blocking. Tested here and in `cold`.
//!
//! The directory is a `fjall` database, but `fjall` only creates and recovers it. After that its tree is used directly
//! through `lsm-tree`: the node's log makes a second journal unnecessary, and `fjall` can neither turn its journal off
//! nor change the blob garbage collection settings of an existing database.

use std::fs::{DirEntry, File, Permissions, read_dir, set_permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use fjall::{Database, KeyspaceCreateOptions};
use lsm_tree::compaction::Leveled;
use lsm_tree::{AbstractTree, AnyTree, Cache, Config, Guard, KvSeparationOptions, SeqNo, SequenceNumberCounter};

use super::directory::UNFINISHED;
use crate::base::hlc::Version;
use crate::base::slot::Partition;

/// Values of at least this size go to blob files, so that table compaction does not copy them.
const BLOB_BYTES_MIN: u32 = 256;
/// Size of the block cache.
const CACHE_BYTES: u64 = 16 * 1024 * 1024;
/// Target size of a table or blob file.
pub(super) const TABLE_BYTES: u64 = 16 * 1024 * 1024;
/// A blob file is stale once this share of it has been removed.
const STALE_SHARE: f32 = 0.3;
/// Share of the stale files that one compaction rewrites, which bounds the extra space it needs.
const REWRITTEN_SHARE: f32 = 0.5;
/// Reads see the latest state and use no snapshots, so replaced files can be deleted as soon as no read uses them.
const LATEST: SeqNo = SeqNo::MAX;

/// Encodes a storage key: partition, key and version, in that order.
pub(super) fn place(key: &[u8], version: Version) -> Vec<u8> {
    let mut place = Vec::with_capacity(2 + key.len() + VERSION_BYTES);
    place.extend_from_slice(&Partition::of(key).0.to_be_bytes());
    place.extend_from_slice(key);
    place.extend_from_slice(&version.time.to_be_bytes());
    place.extend_from_slice(&version.origin.to_be_bytes());
    place
}

const VERSION_BYTES: usize = 12;

/// Decodes a storage key.
pub(super) fn decode_storage_key(place: &[u8]) -> Option<(&[u8], Version)> {
    let (key, version) = place.get(2..)?.split_last_chunk::<VERSION_BYTES>()?;
    let (time, origin) = version.split_first_chunk::<8>()?;
    Some((key, Version { time: u64::from_be_bytes(*time), origin: u32::from_be_bytes(origin.try_into().ok()?) }))
}

/// An open store. A failed write or compaction leaves partial files, which reopening the store removes.
pub(super) struct Tables {
    tree: AnyTree,
    seqno: SequenceNumberCounter,
    _lock: File,
}

fn to_io_error(error: impl Into<fjall::Error>) -> io::Error {
    match error.into() {
        fjall::Error::Io(error) | fjall::Error::Storage(lsm_tree::Error::Io(error)) => error,
        error => io::Error::other(error),
    }
}

fn blob_options() -> KvSeparationOptions {
    KvSeparationOptions::default()
        .separation_threshold(BLOB_BYTES_MIN)
        .file_target_size(TABLE_BYTES)
        .staleness_threshold(STALE_SHARE)
        .age_cutoff(REWRITTEN_SHARE)
}

/// Creates or recovers the database and flushes its journal to tables. Returns the directory of its tree.
fn recover(place: &Path) -> fjall::Result<PathBuf> {
    let database = Database::builder(place).worker_threads_unchecked(0).open()?;
    // These options are stored. Version 0.1.0 writes through `fjall` and relies on the memtable size after a rollback.
    let options = KeyspaceCreateOptions::default().max_memtable_size(u64::MAX).with_kv_separation(Some(blob_options()));
    let values = database.keyspace("values", || options)?;
    values.tree.flush_active_memtable(LATEST)?;
    Ok(values.path().to_owned())
}

/// Truncates the journals. Without a journal file `fjall` would not restore its sequence number.
fn clear_journals(place: &Path) -> io::Result<()> {
    for file in read_dir(place)? {
        let path = file?.path();
        if path.extension().is_some_and(|kind| kind == "jnl") {
            let journal = File::options().write(true).open(path)?;
            journal.set_len(0)?;
            journal.sync_all()?;
        }
    }
    Ok(())
}

/// Total size of the files under `path`. Files that disappear meanwhile are skipped.
pub(super) fn directory_bytes(path: &Path) -> u64 {
    let size = |entry: DirEntry| {
        entry.metadata().map_or(0, |found| if found.is_dir() { directory_bytes(&entry.path()) } else { found.len() })
    };
    read_dir(path).map_or(0, |entries| entries.flatten().map(size).sum())
}

impl Tables {
    /// Opens or creates the store. Discards a journal torn by a power failure.
    ///
    /// # Errors
    /// An I/O error, or the store is corrupt.
    pub(super) fn open(place: &Path) -> io::Result<Self> {
        if !place.try_exists()? {
            // Create it atomically, because `fjall` cannot open a partially created database.
            let temporary = place.with_extension(&UNFINISHED[1..]);
            recover(&temporary).map_err(to_io_error)?;
            std::fs::rename(&temporary, place)?;
            place.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())?;
        }

        // `fjall` leaves permissions to the umask.
        set_permissions(place, Permissions::from_mode(0o700))?;
        let recovered = match recover(place) {
            Err(fjall::Error::JournalRecovery(error)) => {
                tracing::warn!(%error, "cold store journal is torn; recovering values from the log");
                clear_journals(place)?;
                recover(place)
            }
            recovered => recovered,
        };
        let path = recovered.map_err(to_io_error)?;

        let lock = File::options().write(true).open(place.join("lock"))?;
        lock.try_lock()?;
        clear_journals(place)?;

        let seqno = SequenceNumberCounter::default();
        let tree = Config::new(path, seqno.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::new(Cache::with_capacity_bytes(CACHE_BYTES)))
            .with_kv_separation(Some(blob_options()))
            .open()
            .map_err(to_io_error)?;
        seqno.set(tree.get_highest_seqno().map_or(0, |highest| highest + 1));
        Ok(Self { tree, seqno, _lock: lock })
    }

    /// Writes values and syncs them. Returns the bytes added.
    pub(super) fn put(&self, values: &[(Vec<u8>, Bytes)]) -> io::Result<u64> {
        let mut bytes = 0;
        for (place, value) in values {
            // A value that was read back into memory, or replayed from the log, is usually stored already.
            if !matches!(self.tree.get(place, LATEST), Ok(Some(stored)) if stored[..] == value[..]) {
                bytes += self.tree.insert(&place[..], &value[..], self.seqno.next()).0;
            }
        }
        self.tree.flush_active_memtable(LATEST).map_err(to_io_error)?;
        Ok(bytes)
    }

    /// Removes values. Returns their size, which stays in use until [`Self::reclaim`].
    pub(super) fn remove(&self, storage_keys: &[Vec<u8>]) -> io::Result<u64> {
        let mut bytes = 0;
        for place in storage_keys {
            if let Some(size) = self.tree.size_of(place, LATEST).map_err(to_io_error)? {
                bytes += u64::from(size) + self.tree.remove(&place[..], self.seqno.next()).0;
            }
        }
        self.tree.flush_active_memtable(LATEST).map_err(to_io_error)?;
        Ok(bytes)
    }

    /// Runs the leveled compactions that are due, at most as many as there are levels.
    pub(super) fn compact(&self) -> io::Result<()> {
        for _ in 0..self.tree.tree_config().level_count {
            self.tree.compact(Arc::new(Leveled::default()), LATEST).map_err(to_io_error)?;
        }
        Ok(())
    }

    /// Merges all tables, which finds the removed blobs, and deletes or rewrites blob files that earlier calls found
    /// stale. Returns the bytes of removed blobs that remain.
    ///
    /// Leveled compaction alone rarely frees blobs: it is driven by the size of the tables, which only point to them.
    pub(super) fn reclaim(&self) -> io::Result<u64> {
        self.tree.major_compact(TABLE_BYTES, LATEST).map_err(to_io_error)?;
        Ok(self.tree.stale_blob_bytes())
    }

    pub(super) fn get(&self, place: &[u8]) -> io::Result<Option<Bytes>> {
        let found = self.tree.get(place, LATEST).map_err(to_io_error)?;
        Ok(found.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// The storage keys in `first..end`, in order.
    pub(super) fn storage_keys(
        &self,
        first: Vec<u8>,
        end: Vec<u8>,
    ) -> impl Iterator<Item = io::Result<Vec<u8>>> + use<> {
        self.tree
            .range(first..end, LATEST, None)
            .map(|found| found.key().map(|place| place.to_vec()).map_err(to_io_error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(tables: &Tables, place: &str, value: &[u8]) {
        tables.put(&[(place.into(), Bytes::copy_from_slice(value))]).expect("the disk works");
    }

    /// Writes through the journal, as version 0.1.0 does.
    fn put_journaled(path: &Path, values: &[(&str, &[u8])]) {
        let database = Database::builder(path).open().expect("open store");
        let keyspace = database.keyspace("values", || unreachable!("it exists")).expect("open store");
        for (place, value) in values {
            keyspace.insert(*place, *value).expect("the disk works");
        }
    }

    #[test]
    fn the_latest_write_wins_across_upgrades_and_rollbacks() {
        let dir = tempfile::tempdir().expect("a directory");
        for round in 0..3 {
            put(&Tables::open(dir.path()).expect("open store"), "key", b"direct");
            put_journaled(dir.path(), &[("key", &[round; 300])]);
            let tables = Tables::open(dir.path()).expect("open store");
            tables.reclaim().expect("the disk works");
            assert_eq!(tables.get(b"key").expect("the disk works").as_deref(), Some(&[round; 300][..]));
        }
    }

    #[test]
    fn tables_survive_torn_journal() {
        let dir = tempfile::tempdir().expect("a directory");
        let tables = Tables::open(dir.path()).expect("open store");
        put(&tables, "sorted", b"one");
        drop(tables);
        put_journaled(dir.path(), &[("torn", &[b'T'; 9_000]), ("later", b"three")]);
        // Simulate one lost page followed by intact ones.
        let mut torn = 0;
        for file in read_dir(dir.path()).expect("it is there") {
            let path = file.expect("a file").path();
            if path.extension().is_some_and(|kind| kind == "jnl") {
                let mut bytes = std::fs::read(&path).expect("it can be read");
                let found = bytes.windows(4_096).position(|page| page.iter().all(|byte| *byte == b'T'));
                if let Some(at) = found {
                    bytes[at..at + 4_096].fill(0);
                    torn += 1;
                }
                std::fs::write(&path, bytes).expect("it can be written");
            }
        }
        assert_eq!(torn, 1);
        assert!(recover(dir.path()).is_err(), "`fjall` cuts torn ends off itself by now");
        let tables = Tables::open(dir.path()).expect("open store");
        let value = |place: &str| tables.get(place.as_bytes()).expect("the disk works");
        assert_eq!((value("sorted").as_deref(), value("torn")), (Some(&b"one"[..]), None));
        put(&tables, "torn", b"two");
        assert_eq!(value("torn").as_deref(), Some(&b"two"[..]), "a write after recovery must win");
    }
}
