//! The cold store: offloaded values on disk, indexed by key and version. Its I/O runs on dedicated threads.
//!
//! A value is readable as soon as it is queued. It may be deleted only once the log record that supersedes it is
//! synced, since recovery may need it until then. A write error invalidates the open tables, so they are reopened until
//! the disk recovers. No data is lost in the process.

mod compactor;

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;

use super::tables::{TABLE_BYTES, Tables, decode_storage_key, directory_bytes, place};
use crate::base::hlc::Version;
use crate::base::mutex::lock;
use crate::base::slot::Partition;

/// Name of the cold store's subdirectory.
pub(crate) const COLD: &str = "cold";
/// A batch is written when this many values, or [`TABLE_BYTES`], are queued. Until then the log makes them durable.
const BATCH_VALUES: usize = 32 * 1_024;
/// The writer slows down when it has added this share of the store during one compaction.
const UNCOMPACTED_PERCENT: u64 = 12;
/// It then waits at most this many pauses before each batch.
const THROTTLE_PAUSES_MAX: usize = 200;
const THROTTLE_PAUSE: Duration = Duration::from_millis(5);
const READERS: usize = 4;
/// Retry interval after a disk error.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Keys per page of [`ColdStore::page`].
const PAGE_KEYS: usize = 1_024;
/// Queued bytes above which client writes are delayed.
const WAITING_BYTES_MAX: usize = 32 * 1024 * 1024;

enum Task {
    /// Write these values.
    Put(Vec<(Vec<u8>, Bytes)>),
    /// Delete these values.
    Delete(Vec<(Bytes, Version)>),
    /// Run this callback once all earlier tasks have been processed.
    Notify(Box<dyn FnOnce() + Send>),
    /// Write and sync all queued values.
    Persist(Sender<()>),
}

type FetchCallback = Box<dyn FnOnce(Vec<io::Result<Option<Bytes>>>) + Send>;
type PageCallback = Box<dyn FnOnce(io::Result<Vec<(Bytes, Version)>>) + Send>;

enum ReadRequest {
    Values(Vec<(Bytes, Version)>, FetchCallback),
    Page(Vec<Partition>, Option<(Bytes, Version)>, PageCallback),
}

#[derive(Default)]
struct Shared {
    path: PathBuf,
    tables: RwLock<Option<Tables>>,
    /// Queued values by storage key, with a reference count: a value may be queued again while it is being written.
    waiting: Mutex<HashMap<Vec<u8>, (Bytes, usize)>>,
    waiting_bytes: AtomicUsize,
    failed: AtomicBool,
    /// Size of the store's files.
    disk_bytes: AtomicU64,
    /// Bytes written since the store was opened.
    written_bytes: AtomicU64,
    /// Bytes written since the last compaction ended.
    uncompacted_bytes: AtomicU64,
    /// Bytes removed since space was last reclaimed.
    removed_bytes: AtomicU64,
}

/// A cloneable handle to the on-disk store of offloaded values.
#[derive(Clone)]
pub struct ColdStore {
    shared: Arc<Shared>,
    to: Sender<Task>,
    readers: Sender<ReadRequest>,
}

impl ColdStore {
    /// Returns true if the data directory contains a cold store.
    pub fn is_in(data_dir: &Path) -> bool {
        data_dir.join(COLD).exists()
    }

    /// Opens or creates the cold store of a data directory.
    ///
    /// # Errors
    /// An I/O error, or the store is corrupt.
    pub fn open(data_dir: &Path) -> io::Result<Self> {
        let place = data_dir.join(COLD);
        let tables = RwLock::new(Some(Tables::open(&place)?));
        let disk_bytes = AtomicU64::new(directory_bytes(&place));
        let shared = Arc::new(Shared { path: place, tables, disk_bytes, ..Shared::default() });
        let (to, tasks) = channel();
        let (readers, requests) = channel();
        let spawn = |name: &str| std::thread::Builder::new().name(name.into());
        let writer = shared.clone();
        let compacted = shared.clone();
        let (compactor, written) = sync_channel(1);
        spawn("cold writer").spawn(move || {
            Writer { shared: &writer, compactor, pending: Vec::new(), pending_bytes: 0, last_error: String::new() }
                .run(&tasks);
        })?;
        spawn("cold compactor").spawn(move || compactor::run(&compacted, &written))?;
        let requests = Arc::new(Mutex::new(requests));
        for _ in 0..READERS {
            let reader = shared.clone();
            let requests = requests.clone();
            spawn("cold reader").spawn(move || read(&reader, &requests))?;
        }
        Ok(Self { shared, to, readers })
    }

    /// Queues values for writing. They are readable immediately.
    pub fn insert(&self, values: impl IntoIterator<Item = (Bytes, Version, Bytes)>) {
        let mut waiting = lock(&self.shared.waiting);
        let mut kept = Vec::new();
        for (key, version, value) in values {
            let place = place(&key, version);
            self.shared.waiting_bytes.fetch_add(value.len(), Ordering::Relaxed);
            waiting.entry(place.clone()).or_insert_with(|| (value.clone(), 0)).1 += 1;
            kept.push((place, value));
        }
        drop(waiting);
        if !kept.is_empty() {
            // The writer runs until the last handle is dropped.
            let _ = self.to.send(Task::Put(kept));
        }
    }

    /// Applies backpressure: runs the callback immediately, or after the backlog is written if it exceeds the limit.
    pub fn when_caught_up(&self, callback: Box<dyn FnOnce() + Send>) {
        if self.shared.waiting_bytes.load(Ordering::Relaxed) <= WAITING_BYTES_MAX || self.is_failed() {
            return callback();
        }
        let _ = self.to.send(Task::Notify(callback));
    }

    /// Blocking version of [`Self::when_caught_up`].
    pub fn catch_up(&self) {
        let (done, wait) = channel();
        self.when_caught_up(Box::new(move || {
            let _ = done.send(());
        }));
        let _ = wait.recv();
    }

    /// Returns true if the write backlog is at most half of its limit.
    pub fn keeps_up(&self) -> bool {
        self.shared.waiting_bytes.load(Ordering::Relaxed) <= WAITING_BYTES_MAX / 2
    }

    /// Returns true if writes to the cold store are failing.
    pub fn is_failed(&self) -> bool {
        self.shared.failed.load(Ordering::Relaxed)
    }

    /// Fetches values and runs the callback on a reader thread. A missing value is `None`.
    pub fn fetch(&self, wanted: Vec<(Bytes, Version)>, callback: FetchCallback) {
        let _ = self.readers.send(ReadRequest::Values(wanted, callback));
    }

    /// Blocking version of [`Self::fetch`], for one value.
    pub(crate) fn read(&self, key: &[u8], version: Version) -> io::Result<Option<Bytes>> {
        self.shared.value(key, version)
    }

    /// Lists a page of a partition's stored keys and versions in order, following `after`. Used for garbage collection.
    pub fn page(&self, partition: Partition, after: Option<(Bytes, Version)>, callback: PageCallback) {
        self.scan(vec![partition], after, callback);
    }

    /// Like [`Self::page`], over several partitions in ascending order.
    pub(crate) fn scan(&self, partitions: Vec<Partition>, after: Option<(Bytes, Version)>, callback: PageCallback) {
        let _ = self.readers.send(ReadRequest::Page(partitions, after, callback));
    }

    /// Runs `work` while no file of the store changes. It waits for a running compaction, and delays reads.
    pub(super) fn while_paused(&self, work: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
        let _tables = self.shared.tables.write().unwrap_or_else(PoisonError::into_inner);
        work()
    }

    /// Size of the store's files.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.shared.disk_bytes.load(Ordering::Relaxed)
    }

    /// Bytes written since the store was opened.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.shared.written_bytes.load(Ordering::Relaxed)
    }

    /// Deletes values that the synced log no longer references. If the disk has failed, the caller must try again
    /// later.
    pub fn delete(&self, places: Vec<(Bytes, Version)>) {
        // A failed writer retries only when idle, so do not send it work.
        if !places.is_empty() && !self.is_failed() {
            let _ = self.to.send(Task::Delete(places));
        }
    }

    /// Blocks until all queued values are synced.
    ///
    /// # Errors
    /// The values could not be written.
    pub fn persist(&self) -> io::Result<()> {
        let (done, wait) = channel();
        let _ = self.to.send(Task::Persist(done));
        // The writer has logged the cause.
        wait.recv().map_err(|_| io::Error::other("cannot persist offloaded values"))
    }
}

impl Shared {
    /// Runs `work` on the tables, or fails if they are closed.
    fn with<T>(&self, work: impl FnOnce(&Tables) -> io::Result<T>) -> io::Result<T> {
        let tables = self.tables.read().unwrap_or_else(PoisonError::into_inner);
        tables.as_ref().map_or_else(|| Err(io::Error::other("cannot reopen the cold store")), work)
    }

    /// Reopens the tables after an error.
    fn reopen(&self) -> io::Result<()> {
        // If the directory is gone, an empty store in its place would report every value as lost.
        std::fs::metadata(&self.path)?;
        let mut tables = self.tables.write().unwrap_or_else(PoisonError::into_inner);
        // Drop the old tables first to release their file lock.
        *tables = None;
        *tables = Some(Tables::open(&self.path)?);
        Ok(())
    }

    fn value(&self, key: &[u8], version: Version) -> io::Result<Option<Bytes>> {
        let place = place(key, version);
        let waiting = lock(&self.waiting).get(&place).map(|(value, _)| value.clone());
        if waiting.is_some() {
            return Ok(waiting);
        }
        self.with(|tables| tables.get(&place))
    }

    fn page(&self, partitions: &[Partition], after: Option<(Bytes, Version)>) -> io::Result<Vec<(Bytes, Version)>> {
        let first = after.map_or_else(Vec::new, |(key, version)| place(&key, version));
        let prefix = |partition: u16| partition.to_be_bytes().to_vec();
        let ranges = partitions.iter().map(|partition| (prefix(partition.0), prefix(partition.0 + 1)));
        let key = |place: io::Result<Vec<u8>>| match place {
            Ok(place) if place == first => None,
            Ok(place) => decode_storage_key(&place).map(|(key, version)| Ok((Bytes::copy_from_slice(key), version))),
            Err(error) => Some(Err(error)),
        };
        self.with(|tables| {
            let ranges = ranges.filter(|(_, end)| *end > first);
            let places = ranges.flat_map(|(start, end)| tables.storage_keys(start.max(first.clone()), end));
            places.filter_map(key).take(PAGE_KEYS).collect()
        })
    }

    /// Waits a bounded time for compaction to catch up, so that fast writers cannot outrun it.
    fn throttle(&self) {
        let bytes_max = self.disk_bytes.load(Ordering::Relaxed) / 100 * UNCOMPACTED_PERCENT;
        for _ in (0..THROTTLE_PAUSES_MAX).take_while(|_| self.uncompacted_bytes.load(Ordering::Relaxed) > bytes_max) {
            std::thread::park_timeout(THROTTLE_PAUSE);
        }
    }

    /// Drops waiting values from memory, because they were written or are no longer needed.
    fn release(&self, kept: &[(Vec<u8>, Bytes)]) {
        let mut waiting = lock(&self.waiting);
        for (place, value) in kept {
            self.waiting_bytes.fetch_sub(value.len(), Ordering::Relaxed);
            if let Some((_, times)) = waiting.get_mut(place) {
                *times -= 1;
                if *times == 0 {
                    waiting.remove(place);
                }
            }
        }
    }
}

fn read(shared: &Shared, requests: &Mutex<Receiver<ReadRequest>>) {
    loop {
        let next = lock(requests).recv();
        match next {
            Ok(ReadRequest::Values(wanted, callback)) => {
                callback(wanted.iter().map(|(key, version)| shared.value(key, *version)).collect());
            }
            Ok(ReadRequest::Page(partitions, after, callback)) => callback(shared.page(&partitions, after)),
            Err(_) => return,
        }
    }
}

struct Writer<'s> {
    shared: &'s Shared,
    compactor: SyncSender<()>,
    /// Values not yet written.
    pending: Vec<(Vec<u8>, Bytes)>,
    pending_bytes: u64,
    /// The last logged error, or empty if healthy.
    last_error: String,
}

impl Writer<'_> {
    fn run(mut self, tasks: &Receiver<Task>) {
        loop {
            match tasks.recv_timeout(RETRY_INTERVAL) {
                Ok(Task::Put(places)) => {
                    self.pending_bytes += bytes_of(&places);
                    self.pending.extend(places);
                    let is_due = self.pending.len() >= BATCH_VALUES || self.pending_bytes >= TABLE_BYTES;
                    if is_due && !self.shared.failed.load(Ordering::Relaxed) {
                        self.attempt(Self::put);
                    }
                }
                Ok(Task::Delete(places)) => self.attempt(|writer| writer.remove(&places)),
                Ok(Task::Notify(callback)) => callback(),
                Ok(Task::Persist(done)) => {
                    self.attempt(Self::put);
                    if self.last_error.is_empty() {
                        let _ = done.send(());
                    }
                }
                Err(RecvTimeoutError::Timeout) if self.shared.failed.load(Ordering::Relaxed) => self.attempt(Self::put),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Runs `work`, updates the failure flag and logs any change of health.
    fn attempt(&mut self, work: impl FnOnce(&mut Self) -> io::Result<()>) {
        let opened = if self.shared.failed.load(Ordering::Relaxed) { self.shared.reopen() } else { Ok(()) };
        let result = opened.and_then(|()| work(self));
        if result.is_ok() {
            // A full channel means that the compactor has a signal already.
            let _ = self.compactor.try_send(());
        }
        self.shared.failed.store(result.is_err(), Ordering::Relaxed);
        let last_error = result.err().map_or_else(String::new, |error| error.to_string());
        if last_error != self.last_error {
            if last_error.is_empty() {
                tracing::warn!("cold store recovered; offloading resumed");
            } else {
                tracing::error!(error = last_error, "cold store write failed; offloading suspended");
            }
            self.last_error = last_error;
        }
    }

    fn put(&mut self) -> io::Result<()> {
        self.shared.throttle();
        let bytes = self.shared.with(|tables| tables.put(&self.pending))?;
        for total in [&self.shared.disk_bytes, &self.shared.written_bytes, &self.shared.uncompacted_bytes] {
            total.fetch_add(bytes, Ordering::Relaxed);
        }
        self.shared.release(&std::mem::take(&mut self.pending));
        self.pending_bytes = 0;
        Ok(())
    }

    fn remove(&mut self, keys: &[(Bytes, Version)]) -> io::Result<()> {
        let mut places: Vec<_> = keys.iter().map(|(key, version)| place(key, *version)).collect();
        places.sort_unstable();
        let unwritten: Vec<_> = self.pending.extract_if(.., |(place, _)| places.binary_search(place).is_ok()).collect();
        self.pending_bytes -= bytes_of(&unwritten);
        self.shared.release(&unwritten);
        let bytes = self.shared.with(|tables| tables.remove(&places))?;
        self.shared.removed_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }
}

fn bytes_of(values: &[(Vec<u8>, Bytes)]) -> u64 {
    values.iter().map(|(place, value)| (place.len() + value.len()) as u64).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(time: u64) -> Version {
        Version { time, origin: 3 }
    }

    fn value_of(store: &ColdStore, key: &'static str, time: u64) -> Option<Bytes> {
        answer(store, key, time).expect("the disk works")
    }

    fn answer(store: &ColdStore, key: &'static str, time: u64) -> io::Result<Option<Bytes>> {
        let (sender, receiver) = channel();
        let wanted = vec![(Bytes::from(key), version(time))];
        store.fetch(wanted, Box::new(move |mut values| sender.send(values.remove(0)).expect("receiver is alive")));
        receiver.recv().expect("an answer")
    }

    #[test]
    fn value_is_readable_when_queued_and_after_restart() {
        let place = tempfile::tempdir().expect("a directory");
        let large = Bytes::from(vec![7; 100_000]);
        for round in 0..2 {
            let store = ColdStore::open(place.path()).expect("open store");
            if round == 0 {
                store.insert([("a".into(), version(1), "one".into()), ("a".into(), version(2), large.clone())]);
                assert_eq!(value_of(&store, "a", 1).as_deref(), Some(&b"one"[..]));
                store.persist().expect("the disk works");
            }
            assert_eq!(value_of(&store, "a", 1).as_deref(), Some(&b"one"[..]));
            assert_eq!((value_of(&store, "a", 2), value_of(&store, "a", 3)), (Some(large.clone()), None));
            assert_eq!(store.shared.waiting_bytes.load(Ordering::Relaxed), 0);
            drop(store);
            // Wait for the store's threads to release the lock.
            while round == 0 && Tables::open(&place.path().join(COLD)).is_err() {
                std::thread::yield_now();
            }
        }
    }

    #[test]
    fn deleted_value_can_be_stored_again() {
        let place = tempfile::tempdir().expect("a directory");
        let store = ColdStore::open(place.path()).expect("open store");
        let keys = [Bytes::from("a"), Bytes::from("b")];
        let keep = |key: &Bytes| store.insert([(key.clone(), version(1), Bytes::from("one"))]);
        for key in &keys {
            keep(key);
        }
        store.delete(keys.iter().map(|key| (key.clone(), version(1))).collect());
        keep(&keys[1]);
        store.persist().expect("the disk works");
        assert_eq!((value_of(&store, "a", 1), value_of(&store, "b", 1)), (None, Some("one".into())));
    }

    #[test]
    fn backlog_is_bounded_with_small_batches() {
        let place = tempfile::tempdir().expect("a directory");
        let store = ColdStore::open(place.path()).expect("open store");
        let value = Bytes::from(vec![7; 8_000]);
        for n in 0..12_000 {
            store.insert([(format!("key{n}").into(), version(1), value.clone())]);
            store.catch_up();
        }
        assert!(store.shared.waiting_bytes.load(Ordering::Relaxed) <= WAITING_BYTES_MAX);
    }

    #[test]
    fn reopening_after_error_loses_nothing() {
        let place = tempfile::tempdir().expect("a directory");
        let store = ColdStore::open(place.path()).expect("open store");
        store.insert([("a".into(), version(1), "one".into())]);
        store.persist().expect("the disk works");
        // Simulate a failed reopen.
        *store.shared.tables.write().expect("lock is not poisoned") = None;
        store.insert([("b".into(), version(1), "two".into())]);
        assert!(store.persist().is_err());
        assert_eq!(value_of(&store, "b", 1).as_deref(), Some(&b"two"[..]));
        while store.is_failed() {
            std::thread::yield_now();
        }
        store.persist().expect("the disk works");
        assert_eq!((value_of(&store, "a", 1), value_of(&store, "b", 1)), (Some("one".into()), Some("two".into())));
    }

    #[test]
    fn a_value_that_is_stored_already_is_not_written_again() {
        let place = tempfile::tempdir().expect("a directory");
        let store = ColdStore::open(place.path()).expect("open store");
        let [first, second] = [(); 2].map(|()| {
            store.insert([("a".into(), version(1), "one".into())]);
            store.persist().expect("the disk works");
            store.written_bytes()
        });
        assert!(first > 0 && second == first);
    }

    #[test]
    fn pages_have_the_keys_of_one_partition_each_once() {
        let place = tempfile::tempdir().expect("a directory");
        let store = ColdStore::open(place.path()).expect("open store");
        let keys: Vec<Bytes> = (0..2_500).map(|n| Bytes::from(format!("{{tag}}{n:05}"))).collect();
        store.insert(keys.iter().map(|key| (key.clone(), version(1), Bytes::from("v"))));
        store.insert([("other".into(), version(1), "v".into())]);
        store.persist().expect("the disk works");
        let mut found = Vec::new();
        let mut after = None;
        loop {
            let (sender, receiver) = channel();
            let callback = move |page| sender.send(page).expect("receiver is alive");
            store.page(Partition::of(b"{tag}"), after, Box::new(callback));
            let page: Vec<(Bytes, Version)> = receiver.recv().expect("an answer").expect("the disk works");
            after = page.last().cloned();
            if after.is_none() {
                break;
            }
            found.extend(page.into_iter().map(|(key, _)| key));
        }
        assert_eq!(found, keys);
    }
}
