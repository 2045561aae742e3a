//! The thread that keeps what stores have changed: gathers what is posted into blocks, appends them to a log, and says when they are kept. Never waits for a
//! store. Tested in `tests.rs`.
//!
//! Three threads: this one appends; two others (`waiting`) wait for the disk where nobody has to wait with them, one for the log (`everysec`), one for pictures. When the log has grown beyond what it
//! describes, a new one begins, and stores are asked for a *picture* of all they hold; once that is on disk, what was before is removed. The same way leads back
//! from a disk that failed: until a whole picture is kept, writes are refused.
//!
//! Bound: what is posted waits for its acknowledgement, so that the permits of clients and the outboxes of peers bound it; pages of pictures come one at a time.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use super::cold::ColdStore;
use super::directory::{Directory, NODE, OpenError, UNFINISHED, data_name};
use super::log::Log;
use super::medium::{Medium, Sink};
use super::state::{Disk, Item, State, Then, Unkept};
use super::waiting::{Job, do_jobs};
use crate::base::hlc::UnixMs;
use crate::config::Fsync;
use crate::protocol::journal::{BLOCK_HEAD_BYTES, FileHead, Kind, close_block, open_block};

/// A block takes up no further changes after this: some milliseconds of writing.
const BLOCK_BYTES: usize = 4 * 1024 * 1024;
/// Of a picture so much is brought to disk at a time: all of it at once would hold up whatever else is to be there.
const PICTURE_SYNC_BYTES: u64 = 32 * 1024 * 1024;
/// Between two looks at the time.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// With `everysec`.
const SYNC_EVERY_MS: u64 = 1_000;
/// With `everysec`, a disk that takes longer than this for what it was given holds up what comes after it, as Redis does.
const SYNC_PATIENCE_MS: u64 = 2_000;
/// What was the time is noted this often: a clock that was set back while the node was away brings nothing back that had expired.
const TIME_EVERY_MS: u64 = 1_000;
/// After a disk has failed, or had no room for a picture.
const AGAIN_AFTER_MS: u64 = 5_000;
/// A log is replaced when it is larger than the last picture, and than this.
pub(super) const LOG_BYTES_MIN: u64 = 64 * 1024 * 1024;
/// The same with a cold store, where snapshots are small and the log duplicates the values on disk.
const COLD_LOG_BYTES_MIN: u64 = 16 * 1024 * 1024;
/// A snapshot is also replaced when it is this much larger than twice the data in memory, as after `FLUSHALL`.
const SHRUNK_BYTES_MIN: u64 = 1024 * 1024;

/// What a writer is told at its start.
pub struct Terms {
    /// When data is to be on disk.
    pub fsync: Fsync,
    /// How many stores there are.
    pub stores: usize,
    /// The node's clock.
    pub now: Box<dyn Fn() -> UnixMs + Send>,
    /// Where values are that left memory: a picture counts on them.
    pub cold: Option<ColdStore>,
}

/// A picture that is being taken.
struct Picture {
    number: u64,
    nonce: u64,
    sink: Arc<dyn Sink>,
    /// Stores that are not done.
    stores: usize,
    bytes: u64,
}

pub(super) struct Writer {
    medium: Arc<dyn Medium>,
    terms: Terms,
    from: Receiver<Item>,
    /// Taken out of `from` while something else was waited for.
    put_off: VecDeque<Item>,
    jobs: Sender<Job>,
    /// For pictures, which are large: a log that is to be on disk each second can't wait for one.
    picture_jobs: Sender<Job>,
    state: Arc<State>,
    log: Log,
    /// Logs before this one that may not be on disk.
    unsynced: Vec<Arc<dyn Sink>>,
    /// The log takes no changes: it failed, and there is no other yet.
    broken: bool,
    block: Vec<u8>,
    waiting: Vec<Then>,
    syncing_since_ms: Option<UnixMs>,
    picture: Option<Picture>,
    /// The number of the next log. Each is used once: what has it may be there after all.
    next: u64,
    /// No new picture before this.
    picture_at_ms: UnixMs,
    next_sync_ms: UnixMs,
    next_time_ms: UnixMs,
    node: Vec<u8>,
    /// It is not on disk as it is.
    node_is_due: bool,
    /// The log that a start can't do without, and how many bytes of it.
    needed: (u64, u64),
    log_bytes_min: u64,
}

impl Directory {
    /// Begins to keep changes, and who this node is.
    ///
    /// # Errors
    /// [`OpenError::Io`].
    pub fn begin(self, terms: Terms, node: Vec<u8>) -> Result<Disk, OpenError> {
        let log_bytes_min = if terms.cold.is_some() { COLD_LOG_BYTES_MIN } else { LOG_BYTES_MIN };
        self.begin_with(terms, node, log_bytes_min)
    }

    pub(super) fn begin_with(self, terms: Terms, node: Vec<u8>, log_bytes_min: u64) -> Result<Disk, OpenError> {
        let refused = |error| OpenError::Io { place: self.medium.place(), error };
        write_node(&*self.medium, &node, (terms.now)(), self.last_log).map_err(refused)?;
        let (follows, length) = self.last_log;
        let log = Log::begin(&*self.medium, self.next, (follows, length, length)).map_err(refused)?;
        let memory_bytes = (0..terms.stores).map(|_| AtomicU64::new(u64::MAX)).collect();
        let state = Arc::new(State { memory_bytes, ..State::default() });
        state.data_bytes.store(self.data_bytes(), Ordering::Relaxed);
        state.log_bytes.store(self.bytes() - self.data_bytes(), Ordering::Relaxed);
        let (to, from) = channel();
        let ((jobs, taken), (picture_jobs, pictures)) = (channel(), channel());
        let disk = Disk { to: to.clone(), state: state.clone(), fsync: terms.fsync, cold: terms.cold.clone() };
        let writer = Writer {
            medium: self.medium.clone(),
            terms,
            from,
            put_off: VecDeque::new(),
            jobs,
            picture_jobs,
            state,
            log,
            unsynced: Vec::new(),
            broken: false,
            block: Vec::new(),
            waiting: Vec::new(),
            syncing_since_ms: None,
            picture: None,
            next: self.next + 1,
            picture_at_ms: 0,
            next_sync_ms: 0,
            next_time_ms: 0,
            node,
            node_is_due: false,
            needed: self.last_log,
            log_bytes_min,
        };
        let spawn = |name: &str| std::thread::Builder::new().name(name.into());
        spawn("disk").spawn(move || writer.run()).map_err(refused)?;
        for (name, jobs) in [("disk sync", taken), ("disk picture", pictures)] {
            let (medium, to) = (self.medium.clone(), to.clone());
            spawn(name).spawn(move || do_jobs(&*medium, &jobs, &to)).map_err(refused)?;
        }
        Ok(disk)
    }
}

/// Replaces the file that says who this node is, and of which log how many bytes are on disk: a start without them would pass for one with all there was.
fn write_node(medium: &dyn Medium, node: &[u8], now: UnixMs, (log, synced): (u64, u64)) -> io::Result<()> {
    let (unfinished, nonce, mut block) = (format!("{NODE}{UNFINISHED}"), rand::random(), Vec::new());
    open_block(&mut block);
    block.extend_from_slice(node);
    close_block(&mut block, nonce, now, 0);
    let sink = medium.create(&unfinished)?;
    sink.append(&FileHead { follows: log, before_synced: synced, ..FileHead::of(Kind::Node, nonce) }.encode())?;
    sink.append(&block)?;
    sink.sync()?;
    medium.rename(&unfinished, NODE)?;
    medium.sync_names()
}

impl Writer {
    fn run(mut self) {
        open_block(&mut self.block);
        loop {
            let mut next = self.put_off.pop_front().or_else(|| self.from.recv_timeout(LOOK_EVERY).ok());
            self.state.heartbeats.fetch_add(1, Ordering::Relaxed);
            while let Some(item) = next {
                if let Item::Close(then) = item {
                    return self.close(then);
                }
                self.take(item);
                let more = self.block.len() < BLOCK_BYTES;
                next = if more { self.put_off.pop_front().or_else(|| self.from.try_recv().ok()) } else { None };
            }
            self.write();
            self.look_after();
            self.state.heartbeats.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn now(&self) -> UnixMs {
        (self.terms.now)()
    }

    fn take(&mut self, item: Item) {
        match item {
            Item::Changes { bytes, then } => {
                self.block.extend_from_slice(&bytes);
                self.waiting.extend(then);
            }
            Item::Page { picture, bytes, last, taken } => {
                self.take_page(picture, &bytes, last);
                taken.store(true, Ordering::Release);
            }
            Item::Node(node) => self.take_node(node),
            Item::Synced { log, up_to, result } => {
                if let Err(error) = self.take_synced(log, up_to, result) {
                    self.fail(&error);
                }
                self.note_unsynced();
            }
            Item::Pictured { picture, result } => self.take_pictured(picture, result),
            Item::Sync(then) => {
                self.write();
                if !self.broken
                    && let Err(error) = self.sync()
                {
                    self.fail(&error);
                }
                then(self.kept());
            }
            Item::Close(_) => unreachable!("looked at before"),
        }
    }

    /// Appends what was gathered, and tells those who wait for it.
    fn write(&mut self) {
        let result = if self.block.len() > BLOCK_HEAD_BYTES { self.append() } else { Ok(()) };
        let result = result.and_then(|()| self.sync_if_due_now());
        open_block(&mut self.block);
        // After a large value.
        self.block.shrink_to(2 * BLOCK_BYTES);
        if let Err(error) = &result {
            self.fail(error);
        }
        let kept = self.kept();
        for then in std::mem::take(&mut self.waiting) {
            then(kept);
        }
    }

    /// Whether a start would find what was written: not what comes after something that was lost, until a picture has all.
    fn kept(&self) -> Result<(), Unkept> {
        if self.state.failed.load(Ordering::Relaxed) { Err(Unkept) } else { Ok(()) }
    }

    fn append(&mut self) -> io::Result<()> {
        if self.broken {
            // The picture that ends this will have it.
            return Ok(());
        }
        let now = self.now();
        close_block(&mut self.block, self.log.nonce, now, self.log.synced);
        self.log.sink.append(&self.block)?;
        let bytes = self.block.len() as u64;
        self.log.written += bytes;
        self.state.log_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.next_time_ms = now + TIME_EVERY_MS;
        let _ = self.state.unsynced_since_ms.compare_exchange(0, now, Ordering::Relaxed, Ordering::Relaxed);
        Ok(())
    }

    fn sync_if_due_now(&mut self) -> io::Result<()> {
        if self.terms.fsync == Fsync::Always && !self.broken && !self.waiting.is_empty() {
            self.sync()?;
        }
        let is_late = |since: UnixMs| self.now().saturating_sub(since) > SYNC_PATIENCE_MS;
        if self.syncing_since_ms.is_some_and(is_late) && !self.broken {
            self.await_synced()?;
        }
        self.note_unsynced();
        Ok(())
    }

    fn take_synced(&mut self, log: u64, up_to: u64, result: io::Result<()>) -> io::Result<()> {
        self.syncing_since_ms = None;
        result?;
        if log == self.log.number {
            self.log.synced = self.log.synced.max(up_to);
        }
        Ok(())
    }

    /// Waits for the other thread if that is bringing the log to disk.
    fn await_synced(&mut self) -> io::Result<()> {
        while self.syncing_since_ms.is_some() {
            // It answers, whatever the disk says.
            match self.from.recv() {
                Ok(Item::Synced { log, up_to, result }) => self.take_synced(log, up_to, result)?,
                Ok(other) => self.put_off.push_back(other),
                Err(_) => break,
            }
        }
        Ok(())
    }

    /// Brings the log to disk. An error is told once for each open file: what the other thread may have heard comes first.
    fn sync(&mut self) -> io::Result<()> {
        self.await_synced()?;
        if self.log.synced < self.log.written || !self.unsynced.is_empty() {
            self.unsynced.iter().try_for_each(|sink| sink.sync())?;
            self.log.sink.sync()?;
            self.unsynced.clear();
            self.log.synced = self.log.written;
            self.state.syncs.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Whether nothing but the time has been noted that is not on disk.
    fn is_quiet(&self) -> bool {
        self.log.is_quiet() && self.unsynced.is_empty()
    }

    fn note_unsynced(&self) {
        let bytes = if self.is_quiet() { 0 } else { self.log.written - self.log.synced };
        self.state.unsynced_bytes.store(bytes, Ordering::Relaxed);
        if bytes == 0 {
            self.state.unsynced_since_ms.store(0, Ordering::Relaxed);
        }
    }

    /// What is due by the time.
    fn look_after(&mut self) {
        let now = self.now();
        // At its end a picture needs the log on disk: then little may be left to wait for.
        let by_seconds = match self.terms.fsync {
            Fsync::Always => false,
            Fsync::EverySec => true,
            Fsync::Os => self.picture.is_some(),
        };
        if by_seconds && now >= self.next_sync_ms && self.syncing_since_ms.is_none() {
            self.next_sync_ms = now + SYNC_EVERY_MS;
            if !self.is_quiet() && !self.broken {
                let sinks = self.unsynced.drain(..).chain([self.log.sink.clone()]).collect();
                self.give(Job::Sync { log: self.log.number, up_to: self.log.written, sinks });
                self.state.unsynced_since_ms.store(now, Ordering::Relaxed);
                self.state.syncs.fetch_add(1, Ordering::Relaxed);
                self.syncing_since_ms = Some(now);
            }
        }
        if now >= self.next_time_ms && !self.broken {
            let was_quiet = self.log.is_quiet();
            match self.append() {
                Ok(()) if was_quiet => self.log.quiet = self.log.written,
                Ok(()) => {}
                Err(error) => self.fail(&error),
            }
            self.note_unsynced();
            open_block(&mut self.block);
        }
        let count = |number: &AtomicU64| number.load(Ordering::Relaxed);
        let has_grown = count(&self.state.log_bytes) > self.log_bytes_min.max(count(&self.state.data_bytes));
        let memory_bytes = self.state.memory_bytes.iter().map(count).fold(0, u64::saturating_add);
        let has_shrunk = count(&self.state.data_bytes).saturating_sub(SHRUNK_BYTES_MIN) / 2 > memory_bytes;
        self.state.unfinished_bytes.store(self.picture.as_ref().map_or(0, |picture| picture.bytes), Ordering::Relaxed);
        if (has_grown || has_shrunk || self.broken) && self.picture.is_none() && now >= self.picture_at_ms {
            self.picture_at_ms = now + AGAIN_AFTER_MS;
            if let Err(error) = self.begin_picture() {
                self.give_up_picture(&error);
            }
        }
    }

    fn give(&self, job: Job) {
        let to = if matches!(job, Job::Sync { .. }) { &self.jobs } else { &self.picture_jobs };
        assert!(to.send(job).is_ok(), "the other threads end after this one");
    }

    /// Begins a new log, and asks for everything there was before it.
    fn begin_picture(&mut self) -> io::Result<()> {
        let number = self.next;
        self.next += 1;
        // What came while the log took nothing is in none: only a picture makes up for that.
        let before = if self.broken { FileHead::GAP } else { self.log.written };
        let log = Log::begin(&*self.medium, number, (self.log.number, before, self.log.synced))?;
        let before = std::mem::replace(&mut self.log, log);
        if before.synced < before.written && !self.broken {
            self.unsynced.push(before.sink);
        }
        self.broken = false;
        let (sink, nonce) = (self.medium.create(&format!("{}{UNFINISHED}", data_name(number)))?, rand::random());
        sink.append(&FileHead::of(Kind::Data, nonce).encode())?;
        self.picture = Some(Picture { number, nonce, sink, stores: self.terms.stores, bytes: 0 });
        self.state.picture.store(number, Ordering::Release);
        Ok(())
    }

    fn take_page(&mut self, number: u64, page: &[u8], last: bool) {
        let now = self.now();
        let Some(picture) = self.picture.as_mut().filter(|picture| picture.number == number) else { return };
        let mut block = Vec::with_capacity(BLOCK_HEAD_BYTES + page.len());
        open_block(&mut block);
        block.extend_from_slice(page);
        close_block(&mut block, picture.nonce, now, 0);
        if let Err(error) = picture.sink.append(&block) {
            return self.give_up_picture(&error);
        }
        let before = picture.bytes;
        picture.bytes += block.len() as u64;
        picture.stores -= usize::from(last);
        let (sink, is_whole) = (picture.sink.clone(), picture.stores == 0);
        if picture.bytes / PICTURE_SYNC_BYTES > before / PICTURE_SYNC_BYTES {
            self.give(Job::Advance { picture: number, sink: sink.clone() });
        }
        if is_whole {
            // A picture shows changes that came while it was taken: the log must have them all on disk before it counts.
            self.write();
            if self.broken {
                return;
            }
            match self.sync() {
                Ok(()) => self.give(Job::Finish { picture: number, sink, cold: self.terms.cold.clone() }),
                Err(error) => self.fail(&error),
            }
        }
    }

    fn take_pictured(&mut self, number: u64, result: io::Result<()>) {
        let Some(picture) = self.picture.take_if(|picture| picture.number == number) else { return };
        if let Err(error) = result {
            return self.give_up_picture(&error);
        }
        self.state.data_bytes.store(picture.bytes, Ordering::Relaxed);
        self.state.log_bytes.store(self.log.written, Ordering::Relaxed);
        if self.terms.cold.is_some() {
            // During the usual pause between snapshots, the log could outgrow the whole cold store.
            self.picture_at_ms = 0;
        }
        // What the disk did not take of who this node is.
        if !self.broken && self.node_is_due && !self.keep_node() {
            return;
        }
        if !self.broken && self.state.failed.swap(false, Ordering::Relaxed) {
            tracing::warn!("the disk works again, and everything is on it: writes are taken");
        }
    }

    /// Without a picture the log goes on. A node that needs one refuses writes until it has it.
    fn give_up_picture(&mut self, error: &io::Error) {
        if error.kind() == io::ErrorKind::NotFound {
            // The directory is gone, and the log with it, though it can still be written to.
            return self.fail(error);
        }
        self.drop_picture();
        tracing::error!(%error, "the log could not be replaced by a shorter one");
        if self.state.failed.load(Ordering::Relaxed) {
            self.broken = true;
        }
    }

    /// After an error. What there is of a picture goes at once: it may be what has filled the disk. Another is tried later.
    fn drop_picture(&mut self) {
        self.state.errors.fetch_add(1, Ordering::Relaxed);
        self.picture_at_ms = self.now() + AGAIN_AFTER_MS;
        self.picture = None;
        // There may be none. One that can't be removed goes at the next start.
        let _ = self.medium.remove(&format!("{}{UNFINISHED}", data_name(self.next - 1)));
    }

    /// Who this node is rests on what it holds, so that goes first.
    fn take_node(&mut self, node: Vec<u8>) {
        if node == self.node {
            return;
        }
        (self.node, self.node_is_due) = (node, true);
        self.write();
        // Nor does it rest on what the log does not take: it is written with the picture that ends this.
        if self.broken {
            return;
        }
        match self.sync() {
            Ok(()) => drop(self.keep_node()),
            Err(error) => self.fail(&error),
        }
    }

    /// Whether it could be written who this node is.
    fn keep_node(&mut self) -> bool {
        if !self.broken && !self.state.failed.load(Ordering::Relaxed) {
            self.needed = (self.log.number, self.log.synced);
        }
        let written = write_node(&*self.medium, &self.node, self.now(), self.needed);
        self.node_is_due = written.is_err();
        if let Err(error) = &written {
            self.fail(error);
        }
        written.is_ok()
    }

    /// The disk did not take something: from now on writes are refused, until everything is on it again.
    fn fail(&mut self, error: &io::Error) {
        self.broken = true;
        self.drop_picture();
        *self.state.reason.lock().unwrap_or_else(PoisonError::into_inner) = error.to_string();
        if !self.state.failed.swap(true, Ordering::Relaxed) {
            tracing::error!(%error, "the disk failed: writes are refused until it works again");
        }
    }

    fn close(mut self, then: Then) {
        self.write();
        let synced = if self.broken { Err(io::ErrorKind::Other.into()) } else { self.sync() };
        if synced.is_ok() {
            // The next start may then ask for all of it.
            self.keep_node();
        }
        then(synced.map_err(|_| Unkept));
    }
}
