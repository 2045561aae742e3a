//! Values that left memory, on disk under their keys and versions (`tables`). Never decides which. Blocking, on threads of its own. Tested below.
//!
//! A value that was kept is found from then on, written or not. It goes when its store says that nobody needs it, which rests on a log that is on disk: until then a start
//! may need it. An error of a write leaves the tables of no use, so that they are opened anew, time and again until the disk works; nothing is lost by that.

mod compactor;

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;

use crate::base::hlc::Version;
use crate::base::slot::Partition;

use super::tables::{TABLE_BYTES, Tables, directory_bytes, of_place, place};

/// Its directory in a data directory.
pub(super) const COLD: &str = "cold";
/// Values are written once this many wait, or [`TABLE_BYTES`] of them. Until then the log has them.
const KEPT_AT_ONCE: usize = 32 * 1_024;
/// The writer slows down when it has added this share of the store during one compaction.
const UNCOMPACTED_PERCENT: u64 = 12;
/// It then waits at most this many pauses before each batch.
const THROTTLE_PAUSES_MAX: usize = 200;
const THROTTLE_PAUSE: Duration = Duration::from_millis(5);
const READERS: usize = 4;
/// Between two attempts of a disk that does not work.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// Keys of a page of [`ColdStore::page`].
const PAGE_KEYS: usize = 1_024;
/// Bytes that wait to be written, from which on writes of clients wait as well.
const WAITING_BYTES_MAX: usize = 32 * 1024 * 1024;

enum Task {
    /// Write these.
    Keep(Vec<(Vec<u8>, Bytes)>),
    /// Nobody needs these.
    Leave(Vec<(Bytes, Version)>),
    /// Call this when all that came before was written.
    Then(Box<dyn FnOnce() + Send>),
    /// Have all that came before brought to disk.
    Persist(Sender<()>),
}

type Fetched = Box<dyn FnOnce(Vec<io::Result<Option<Bytes>>>) + Send>;
type Paged = Box<dyn FnOnce(io::Result<Vec<(Bytes, Version)>>) + Send>;

enum Question {
    Values(Vec<(Bytes, Version)>, Fetched),
    Page(Vec<Partition>, Option<(Bytes, Version)>, Paged),
}

#[derive(Default)]
struct Shared {
    place: PathBuf,
    tables: RwLock<Option<Tables>>,
    /// Values on their way, by place, and how often: one may be kept again while it is written.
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

/// See the file's head. Clones are the same store.
#[derive(Clone)]
pub struct ColdStore {
    shared: Arc<Shared>,
    to: Sender<Task>,
    ask: Sender<Question>,
}

impl ColdStore {
    /// Whether a data directory has one.
    pub fn is_in(data_dir: &Path) -> bool {
        data_dir.join(COLD).exists()
    }

    /// Opens that of a data directory, or makes one.
    ///
    /// # Errors
    /// What the operating system says, or that something in it is damaged.
    pub fn open(data_dir: &Path) -> io::Result<Self> {
        let place = data_dir.join(COLD);
        let tables = RwLock::new(Some(Tables::open(&place)?));
        let disk_bytes = AtomicU64::new(directory_bytes(&place));
        let shared = Arc::new(Shared { place, tables, disk_bytes, ..Shared::default() });
        let ((to, tasks), (ask, questions)) = (channel(), channel());
        let spawn = |name: &str| std::thread::Builder::new().name(name.into());
        let (writer, compacted, (compactor, written)) = (shared.clone(), shared.clone(), sync_channel(1));
        spawn("cold writer").spawn(move || {
            Writer { shared: &writer, compactor, late: Vec::new(), late_bytes: 0, wrong: String::new() }.run(&tasks);
        })?;
        spawn("cold compactor").spawn(move || compactor::run(&compacted, &written))?;
        let questions = Arc::new(Mutex::new(questions));
        for _ in 0..READERS {
            let (reader, questions) = (shared.clone(), questions.clone());
            spawn("cold reader").spawn(move || read(&reader, &questions))?;
        }
        Ok(Self { shared, to, ask })
    }

    /// Keeps values. From now on they are found.
    pub fn keep(&self, values: impl IntoIterator<Item = (Bytes, Version, Bytes)>) {
        let mut waiting = self.shared.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let mut kept = Vec::new();
        for (key, version, value) in values {
            let place = place(&key, version);
            self.shared.waiting_bytes.fetch_add(value.len(), Ordering::Relaxed);
            waiting.entry(place.clone()).or_insert_with(|| (value.clone(), 0)).1 += 1;
            kept.push((place, value));
        }
        drop(waiting);
        if !kept.is_empty() {
            // The writer ends after the last of these.
            let _ = self.to.send(Task::Keep(kept));
        }
    }

    /// Calls `then` at once, or, where more waits to be written than should, when that was: who writes faster than the disk waits for it.
    pub fn when_caught_up(&self, then: Box<dyn FnOnce() + Send>) {
        if self.shared.waiting_bytes.load(Ordering::Relaxed) <= WAITING_BYTES_MAX || self.is_failed() {
            return then();
        }
        let _ = self.to.send(Task::Then(then));
    }

    /// The same for a thread that has nothing else to do.
    pub fn catch_up(&self) {
        let (done, wait) = channel();
        self.when_caught_up(Box::new(move || {
            let _ = done.send(());
        }));
        let _ = wait.recv();
    }

    /// Whether little waits to be written.
    pub fn keeps_up(&self) -> bool {
        self.shared.waiting_bytes.load(Ordering::Relaxed) <= WAITING_BYTES_MAX / 2
    }

    /// Whether the disk does not take them.
    pub fn is_failed(&self) -> bool {
        self.shared.failed.load(Ordering::Relaxed)
    }

    /// Fetches values, and tells `then` on a thread of its own. `None` is one that was never kept.
    pub fn fetch(&self, wanted: Vec<(Bytes, Version)>, then: Fetched) {
        let _ = self.ask.send(Question::Values(wanted, then));
    }

    /// The same for some of the keys of a partition, in order, after a certain one: what there is, for its store to say what nobody needs.
    pub fn page(&self, partition: Partition, after: Option<(Bytes, Version)>, then: Paged) {
        self.scan(vec![partition], after, then);
    }

    /// Like [`Self::page`], over several partitions in ascending order.
    pub(crate) fn scan(&self, partitions: Vec<Partition>, after: Option<(Bytes, Version)>, then: Paged) {
        let _ = self.ask.send(Question::Page(partitions, after, then));
    }

    /// Size of the store's files.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.shared.disk_bytes.load(Ordering::Relaxed)
    }

    /// Bytes written since the store was opened.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.shared.written_bytes.load(Ordering::Relaxed)
    }

    /// Nobody needs these any more, and a log says so that is on disk. Those that stay because the disk does not work are to be named again.
    pub fn leave(&self, places: Vec<(Bytes, Version)>) {
        // It is tried again after a silence.
        if !places.is_empty() && !self.is_failed() {
            let _ = self.to.send(Task::Leave(places));
        }
    }

    /// Returns when all that was kept before is on disk.
    ///
    /// # Errors
    /// What the operating system says.
    pub fn persist(&self) -> io::Result<()> {
        let (done, wait) = channel();
        let _ = self.to.send(Task::Persist(done));
        // The writer has logged why there is none.
        wait.recv().map_err(|_| io::Error::other("values that left memory are not on disk"))
    }
}

impl Shared {
    /// Does something with what is open.
    fn with<T>(&self, work: impl FnOnce(&Tables) -> io::Result<T>) -> io::Result<T> {
        let tables = self.tables.read().unwrap_or_else(PoisonError::into_inner);
        tables.as_ref().map_or_else(|| Err(io::Error::other("it could not be opened again")), work)
    }

    /// Opens it anew, after an error that leaves it of no use.
    fn reopen(&self) -> io::Result<()> {
        // If the directory is gone, an empty store in its place would report every value as lost.
        std::fs::metadata(&self.place)?;
        let mut tables = self.tables.write().unwrap_or_else(PoisonError::into_inner);
        // They have a lock, which goes with them.
        *tables = None;
        *tables = Some(Tables::open(&self.place)?);
        Ok(())
    }

    fn value(&self, key: &[u8], version: Version) -> io::Result<Option<Bytes>> {
        let place = place(key, version);
        let waiting =
            self.waiting.lock().unwrap_or_else(PoisonError::into_inner).get(&place).map(|(value, _)| value.clone());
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
            Ok(place) => of_place(&place).map(|(key, version)| Ok((Bytes::copy_from_slice(key), version))),
            Err(error) => Some(Err(error)),
        };
        self.with(|tables| {
            let ranges = ranges.filter(|(_, end)| *end > first);
            let places = ranges.flat_map(|(start, end)| tables.places(start.max(first.clone()), end));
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
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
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

fn read(shared: &Shared, questions: &Mutex<Receiver<Question>>) {
    loop {
        let next = questions.lock().unwrap_or_else(PoisonError::into_inner).recv();
        match next {
            Ok(Question::Values(wanted, then)) => {
                then(wanted.iter().map(|(key, version)| shared.value(key, *version)).collect());
            }
            Ok(Question::Page(partitions, after, then)) => then(shared.page(&partitions, after)),
            Err(_) => return,
        }
    }
}

struct Writer<'s> {
    shared: &'s Shared,
    compactor: SyncSender<()>,
    /// What the disk did not take yet.
    late: Vec<(Vec<u8>, Bytes)>,
    late_bytes: u64,
    /// What was last said to be wrong; empty while nothing is.
    wrong: String,
}

impl Writer<'_> {
    fn run(mut self, tasks: &Receiver<Task>) {
        loop {
            match tasks.recv_timeout(AGAIN_AFTER) {
                Ok(Task::Keep(places)) => {
                    self.late_bytes += bytes_of(&places);
                    self.late.extend(places);
                    let is_due = self.late.len() >= KEPT_AT_ONCE || self.late_bytes >= TABLE_BYTES;
                    if is_due && !self.shared.failed.load(Ordering::Relaxed) {
                        self.note(Self::put);
                    }
                }
                Ok(Task::Leave(places)) => self.note(|writer| writer.remove(&places)),
                Ok(Task::Then(then)) => then(),
                Ok(Task::Persist(done)) => {
                    self.note(Self::put);
                    if self.wrong.is_empty() {
                        let _ = done.send(());
                    }
                }
                Err(RecvTimeoutError::Timeout) if self.shared.failed.load(Ordering::Relaxed) => self.note(Self::put),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Does something, and says whether the disk works.
    fn note(&mut self, work: impl FnOnce(&mut Self) -> io::Result<()>) {
        let opened = if self.shared.failed.load(Ordering::Relaxed) { self.shared.reopen() } else { Ok(()) };
        let result = opened.and_then(|()| work(self));
        if result.is_ok() {
            // A full channel means that the compactor has a signal already.
            let _ = self.compactor.try_send(());
        }
        self.shared.failed.store(result.is_err(), Ordering::Relaxed);
        let wrong = result.err().map_or_else(String::new, |error| error.to_string());
        if wrong != self.wrong {
            if wrong.is_empty() {
                tracing::warn!("values can leave memory again");
            } else {
                tracing::error!(error = wrong, "values can't leave memory: the disk does not take them");
            }
            self.wrong = wrong;
        }
    }

    fn put(&mut self) -> io::Result<()> {
        self.shared.throttle();
        let bytes = self.shared.with(|tables| tables.put(&self.late))?;
        for total in [&self.shared.disk_bytes, &self.shared.written_bytes, &self.shared.uncompacted_bytes] {
            total.fetch_add(bytes, Ordering::Relaxed);
        }
        self.shared.release(&std::mem::take(&mut self.late));
        self.late_bytes = 0;
        Ok(())
    }

    fn remove(&mut self, keys: &[(Bytes, Version)]) -> io::Result<()> {
        let mut places: Vec<_> = keys.iter().map(|(key, version)| place(key, *version)).collect();
        places.sort_unstable();
        let unwritten: Vec<_> = self.late.extract_if(.., |(place, _)| places.binary_search(place).is_ok()).collect();
        self.late_bytes -= bytes_of(&unwritten);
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
        let (tell, told) = channel();
        let wanted = vec![(Bytes::from(key), version(time))];
        store.fetch(wanted, Box::new(move |mut values| tell.send(values.remove(0)).expect("somebody waits")));
        told.recv().expect("an answer")
    }

    #[test]
    fn a_value_is_found_from_the_moment_it_is_kept_and_after_a_restart() {
        let place = tempfile::tempdir().expect("a directory");
        let large = Bytes::from(vec![7; 100_000]);
        for round in 0..2 {
            let store = ColdStore::open(place.path()).expect("it opens");
            if round == 0 {
                store.keep([("a".into(), version(1), "one".into()), ("a".into(), version(2), large.clone())]);
                assert_eq!(value_of(&store, "a", 1).as_deref(), Some(&b"one"[..]));
                store.persist().expect("the disk works");
            }
            assert_eq!(value_of(&store, "a", 1).as_deref(), Some(&b"one"[..]));
            assert_eq!((value_of(&store, "a", 2), value_of(&store, "a", 3)), (Some(large.clone()), None));
            assert_eq!(store.shared.waiting_bytes.load(Ordering::Relaxed), 0);
            drop(store);
            // Its threads let go of it.
            while round == 0 && Tables::open(&place.path().join(COLD)).is_err() {
                std::thread::yield_now();
            }
        }
    }

    #[test]
    fn what_nobody_needs_goes_unless_it_is_kept_again() {
        let place = tempfile::tempdir().expect("a directory");
        let store = ColdStore::open(place.path()).expect("it opens");
        let keys = [Bytes::from("a"), Bytes::from("b")];
        let keep = |key: &Bytes| store.keep([(key.clone(), version(1), Bytes::from("one"))]);
        keys.iter().for_each(keep);
        store.leave(keys.iter().map(|key| (key.clone(), version(1))).collect());
        keep(&keys[1]);
        store.persist().expect("the disk works");
        assert_eq!((value_of(&store, "a", 1), value_of(&store, "b", 1)), (None, Some("one".into())));
    }

    #[test]
    fn however_small_the_portions_are_that_come_hardly_any_stays_in_memory() {
        let place = tempfile::tempdir().expect("a directory");
        let store = ColdStore::open(place.path()).expect("it opens");
        let value = Bytes::from(vec![7; 8_000]);
        for n in 0..12_000 {
            store.keep([(format!("key{n}").into(), version(1), value.clone())]);
            store.catch_up();
        }
        assert!(store.shared.waiting_bytes.load(Ordering::Relaxed) <= WAITING_BYTES_MAX);
    }

    #[test]
    fn after_an_error_it_is_opened_anew_with_all_that_was_kept() {
        let place = tempfile::tempdir().expect("a directory");
        let store = ColdStore::open(place.path()).expect("it opens");
        store.keep([("a".into(), version(1), "one".into())]);
        store.persist().expect("the disk works");
        // As an error leaves it.
        *store.shared.tables.write().expect("nobody panics") = None;
        store.keep([("b".into(), version(1), "two".into())]);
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
        let store = ColdStore::open(place.path()).expect("it opens");
        let [first, second] = [(); 2].map(|()| {
            store.keep([("a".into(), version(1), "one".into())]);
            store.persist().expect("the disk works");
            store.written_bytes()
        });
        assert!(first > 0 && second == first);
    }

    #[test]
    fn pages_have_the_keys_of_one_partition_each_once() {
        let place = tempfile::tempdir().expect("a directory");
        let store = ColdStore::open(place.path()).expect("it opens");
        let keys: Vec<Bytes> = (0..2_500).map(|n| Bytes::from(format!("{{tag}}{n:05}"))).collect();
        store.keep(keys.iter().map(|key| (key.clone(), version(1), Bytes::from("v"))));
        store.keep([("other".into(), version(1), "v".into())]);
        store.persist().expect("the disk works");
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let (tell, told) = channel();
            let then = move |page| tell.send(page).expect("somebody waits");
            store.page(Partition::of(b"{tag}"), after, Box::new(then));
            let page: Vec<(Bytes, Version)> = told.recv().expect("an answer").expect("the disk works");
            after = page.last().cloned();
            if after.is_none() {
                break;
            }
            found.extend(page.into_iter().map(|(key, _)| key));
        }
        assert_eq!(found, keys);
    }
}
