//! The log writer thread. Batches changes into blocks, appends them and reports completion. It never blocks on a store.
//!
//! Two helper threads sync the log (for `everysec`) and snapshots. When the log outgrows the last snapshot, the writer
//! starts a new log and requests a snapshot from the stores. Once that is durable, older files are removed. A snapshot
//! is also the way to recover from a disk failure: writes are refused until one completes. `space` keeps room for it.
//!
//! Senders wait for acknowledgement, so client admission control and peer send queues bound the writer's queue. Each
//! store sends one snapshot page at a time.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use super::cold::ColdStore;
use super::directory::{Directory, LogPosition, NODE, OpenError, UNFINISHED, data_name, log_name};
use super::file_system::{FileSystem, Sink};
use super::set_aside_lww::{LwwSetAsideCause, SetAside};
use super::space::{Counted, Room, Space};
use super::state::{Disk, PersistCallback, PersistError, State, WriterMessage};
use super::syncer::{Job, do_jobs};
use crate::base::formats::Formats;
use crate::base::hlc::UnixMs;
use crate::base::mutex::lock;
use crate::config::Fsync;
use crate::protocol::journal::{BLOCK_HEAD_BYTES, FileHead, Kind, NodeRecord, block_head, close_block, open_block};

/// Soft size limit of a block, which takes a few milliseconds to write.
const BLOCK_BYTES: usize = 4 * 1024 * 1024;
/// Snapshots are synced in increments of this size, since one large sync would delay log syncs and cold reads.
const SNAPSHOT_SYNC_BYTES: u64 = 4 * 1024 * 1024;
/// Interval between timer checks when idle.
const TICK_INTERVAL: Duration = Duration::from_millis(200);
/// Sync interval with `everysec`.
const SYNC_EVERY_MS: u64 = 1_000;
/// With `everysec`, a sync that takes longer than this blocks further writes, as in Redis.
pub(crate) const SYNC_LAG_MS_MAX: u64 = 2_000;
/// Interval between timestamps in the log. They stop expired keys from reappearing if the clock is set back while the
/// node is down.
const TIME_EVERY_MS: u64 = 1_000;
/// Minimum delay between snapshot attempts, including after a disk error.
const RETRY_AFTER_MS: u64 = 5_000;
/// A disk with room for fewer minimum-size logs than this could fill during that delay, so it uses a shorter one.
const SMALL_DISK_LOGS: u64 = 16;
const SMALL_DISK_PAUSE_MS: u64 = 200;
/// The log is compacted once it exceeds both this size and that of the last snapshot.
pub(super) const LOG_BYTES_MIN: u64 = 64 * 1024 * 1024;
/// The same with a cold store, where snapshots are small and the log duplicates the values on disk.
const COLD_LOG_BYTES_MIN: u64 = 16 * 1024 * 1024;
/// A snapshot is also replaced when it is this much larger than twice the data in memory, as after `FLUSHALL`.
const SHRUNK_BYTES_MIN: u64 = 1024 * 1024;

/// Configuration of the log writer.
pub struct WriterConfig {
    /// The fsync policy.
    pub fsync: Fsync,
    /// Number of stores.
    pub stores: usize,
    /// The node's clock.
    pub now: Box<dyn Fn() -> UnixMs + Send>,
    /// The cold store, which must be synced before a snapshot is installed.
    pub cold: Option<ColdStore>,
}

/// A snapshot in progress.
struct Snapshot {
    number: u64,
    nonce: u64,
    sink: Arc<dyn Sink>,
    /// Stores that have not sent their last page.
    stores: usize,
    bytes: u64,
    counted: Counted,
}

pub(super) struct Writer {
    fs: Arc<dyn FileSystem>,
    config: WriterConfig,
    from: Receiver<WriterMessage>,
    /// Messages received while waiting for a sync.
    deferred: VecDeque<WriterMessage>,
    jobs: Sender<Job>,
    /// Snapshots have their own queue, so that they do not delay log syncs.
    snapshot_jobs: Sender<Job>,
    state: Arc<State>,
    space: Arc<Space>,
    log: Log,
    /// Earlier logs that may have unsynced data.
    unsynced: Vec<Arc<dyn Sink>>,
    /// The log has failed and has not been replaced yet.
    broken: bool,
    block: Vec<u8>,
    waiting: Vec<PersistCallback>,
    syncing_since_ms: Option<UnixMs>,
    snapshot: Option<Snapshot>,
    /// The next log number. Numbers are never reused, since a failed creation may have left a file.
    next: u64,
    /// The number of the latest snapshot that was attempted.
    last_snapshot: u64,
    /// The causes for which the files have been set aside.
    set_aside_for: Vec<LwwSetAsideCause>,
    /// A request that has failed. The log stays broken until it succeeds, so that no file changes.
    set_aside: Option<Box<SetAside>>,
    /// Earliest start of the next snapshot.
    snapshot_at_ms: UnixMs,
    next_sync_ms: UnixMs,
    next_time_ms: UnixMs,
    node: Vec<u8>,
    /// The node record has unwritten changes.
    node_record_dirty: bool,
    /// What the node file declares.
    formats: Formats,
    /// The position that recovery must reach.
    needed: LogPosition,
    log_bytes_min: u64,
}

impl Directory {
    /// Writes the node record, opens a new log and starts the writer threads.
    ///
    /// # Errors
    /// [`OpenError::Io`].
    pub fn begin(self, config: WriterConfig, node: Vec<u8>) -> Result<Disk, OpenError> {
        let log_bytes_min = if config.cold.is_some() { COLD_LOG_BYTES_MIN } else { LOG_BYTES_MIN };
        self.begin_with(config, node, log_bytes_min)
    }

    pub(super) fn begin_with(self, config: WriterConfig, node: Vec<u8>, log_bytes_min: u64) -> Result<Disk, OpenError> {
        let refused = |error| OpenError::Io { place: self.fs.place(), error };
        let formats = self.formats;
        write_node(&*self.fs, &node, (config.now)(), self.last_log, formats).map_err(refused)?;
        let LogPosition { log, offset } = self.last_log;
        let log = Log::begin(&*self.fs, self.next, log, offset, offset).map_err(refused)?;

        let memory_bytes = (0..config.stores).map(|_| AtomicU64::new(u64::MAX)).collect();
        let state = Arc::new(State { memory_bytes, ..State::default() });
        state.formats.insert(formats);
        state.data_bytes.store(self.data_bytes(), Ordering::Relaxed);
        state.log_bytes.store(self.bytes() - self.data_bytes(), Ordering::Relaxed);

        let (to, from) = channel();
        let (jobs, taken) = channel();
        let (snapshot_jobs, snapshots) = channel();
        let space = Arc::new(Space::new(self.fs.clone()));
        let cold = config.cold.clone();
        let disk = Disk { to: to.clone(), state: state.clone(), fsync: config.fsync, space: space.clone(), cold };

        let writer = Writer {
            fs: self.fs.clone(),
            config,
            from,
            deferred: VecDeque::new(),
            jobs,
            snapshot_jobs,
            state,
            space,
            log,
            unsynced: Vec::new(),
            broken: false,
            block: Vec::new(),
            waiting: Vec::new(),
            syncing_since_ms: None,
            snapshot: None,
            next: self.next + 1,
            last_snapshot: 0,
            set_aside_for: Vec::new(),
            set_aside: None,
            snapshot_at_ms: 0,
            next_sync_ms: 0,
            next_time_ms: 0,
            node,
            node_record_dirty: false,
            formats,
            needed: self.last_log,
            log_bytes_min,
        };

        #[cfg(any(test, feature = "sim"))]
        if super::simulated::is_mounted() {
            tokio::task::spawn_local(writer.run_simulated([taken, snapshots], to));
            return Ok(disk);
        }

        let spawn = |name: &str| std::thread::Builder::new().name(name.into());
        spawn("disk").spawn(move || writer.run()).map_err(refused)?;
        for (name, jobs) in [("disk sync", taken), ("disk snapshot", snapshots)] {
            let fs = self.fs.clone();
            let to = to.clone();
            spawn(name).spawn(move || do_jobs(&*fs, &jobs, &to)).map_err(refused)?;
        }
        Ok(disk)
    }
}

/// Atomically replaces the node file. It records the synced log position, so that recovery can detect missing data.
pub(super) fn write_node(
    fs: &dyn FileSystem,
    node: &[u8],
    now: UnixMs,
    synced: LogPosition,
    formats: Formats,
) -> io::Result<()> {
    let unfinished = format!("{NODE}{UNFINISHED}");
    let nonce = rand::random();
    let mut block = Vec::new();
    let sink = fs.create(&unfinished)?;
    let head = FileHead { follows: synced.log, before_synced: synced.offset, ..FileHead::of(Kind::Node, nonce) };
    sink.append(&head.encode_for(formats))?;
    for content in NodeRecord::blocks(node) {
        open_block(&mut block);
        block.extend_from_slice(content);
        close_block(&mut block, nonce, now, 0);
        sink.append(&block)?;
    }
    sink.sync()?;
    fs.rename(&unfinished, NODE)?;
    fs.sync_names()
}

impl Writer {
    fn run(mut self) {
        open_block(&mut self.block);
        while self.step(TICK_INTERVAL) {}
    }

    /// Does the work of all three threads, on simulated time.
    #[cfg(any(test, feature = "sim"))]
    async fn run_simulated(mut self, jobs: [Receiver<Job>; 2], to: Sender<WriterMessage>) {
        open_block(&mut self.block);
        while self.step(Duration::ZERO) {
            do_jobs(&*self.fs, jobs.iter().flat_map(Receiver::try_iter), &to);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Waits for messages and writes one block. Returns false once the log is closed.
    fn step(&mut self, wait: Duration) -> bool {
        let mut next = self.deferred.pop_front().or_else(|| self.from.recv_timeout(wait).ok());
        self.state.heartbeats.fetch_add(1, Ordering::Relaxed);
        while let Some(item) = next {
            if let WriterMessage::Close(callback) = item {
                self.close(callback);
                return false;
            }
            self.handle(item);
            let more = self.block.len() < BLOCK_BYTES;
            next = if more { self.deferred.pop_front().or_else(|| self.from.try_recv().ok()) } else { None };
        }
        self.write();
        self.run_timers();
        self.state.heartbeats.fetch_add(1, Ordering::Relaxed);
        true
    }

    fn now(&self) -> UnixMs {
        (self.config.now)()
    }

    fn handle(&mut self, item: WriterMessage) {
        match item {
            WriterMessage::Changes { batch, callback } => {
                batch.encode(&mut self.block);
                self.waiting.extend(callback);
            }
            WriterMessage::Page { snapshot, bytes, last, taken } => {
                self.on_page(snapshot, &bytes, last);
                taken.store(true, Ordering::Release);
            }
            WriterMessage::Node(node) => self.on_node_record(node),
            WriterMessage::Synced { log, up_to, result } => {
                if let Err(error) = self.on_synced(log, up_to, result) {
                    self.fail(&error);
                }
                self.publish_unsynced();
            }
            WriterMessage::SnapshotDone { snapshot, result } => self.on_snapshot_done(snapshot, result),
            WriterMessage::SetAside(request) => self.on_set_aside(request),
            WriterMessage::Sync(callback) => {
                self.write();
                if !self.broken
                    && let Err(error) = self.sync()
                {
                    self.fail(&error);
                }
                callback(self.persisted());
            }
            WriterMessage::Close(_) => unreachable!("handled in step"),
        }
    }

    /// Appends the current block and runs its callbacks.
    fn write(&mut self) {
        let has_changes = self.block.len() > BLOCK_HEAD_BYTES;
        let result = self.raise_format().and_then(|()| if has_changes { self.append() } else { Ok(()) });
        let result = result.and_then(|()| self.sync_if_due_now());
        open_block(&mut self.block);
        // Release the excess capacity left by a large value.
        self.block.shrink_to(2 * BLOCK_BYTES);
        if let Err(error) = &result {
            self.fail(error);
        }
        let persisted = self.persisted();
        for callback in std::mem::take(&mut self.waiting) {
            callback(persisted);
        }
    }

    /// Rewrites the node file in a later format before the log or a snapshot gets the first record that needs it.
    fn raise_format(&mut self) -> io::Result<()> {
        let new = self.state.formats.get();
        if !self.broken && !self.formats.contains(new.in_strong_mode(false)) {
            write_node(&*self.fs, &self.node, self.now(), self.needed, new)?;
            self.formats = new;
        }
        Ok(())
    }

    /// Whether recovery would find the written changes. After a gap in the log it would not, until a snapshot
    /// completes.
    fn persisted(&self) -> Result<(), PersistError> {
        if self.state.failed.load(Ordering::Relaxed) { Err(PersistError) } else { Ok(()) }
    }

    fn append(&mut self) -> io::Result<()> {
        if self.broken {
            // The recovery snapshot will include these changes.
            return Ok(());
        }
        let now = self.now();
        self.space.prepare_write(self.block.len() as u64);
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
        if self.config.fsync == Fsync::Always && !self.broken && !self.waiting.is_empty() {
            self.sync()?;
        }
        let is_late = |since: UnixMs| self.now().saturating_sub(since) > SYNC_LAG_MS_MAX;
        if self.syncing_since_ms.is_some_and(is_late) && !self.broken {
            self.await_synced()?;
        }
        self.publish_unsynced();
        Ok(())
    }

    fn on_synced(&mut self, log: u64, up_to: u64, result: io::Result<()>) -> io::Result<()> {
        self.syncing_since_ms = None;
        result?;
        if log == self.log.number {
            self.log.synced = self.log.synced.max(up_to);
        }
        Ok(())
    }

    /// Waits for any background sync of the log.
    fn await_synced(&mut self) -> io::Result<()> {
        while self.syncing_since_ms.is_some() {
            // The sync thread also replies on error.
            match self.from.recv() {
                Ok(WriterMessage::Synced { log, up_to, result }) => self.on_synced(log, up_to, result)?,
                Ok(other) => self.deferred.push_back(other),
                Err(_) => break,
            }
        }
        Ok(())
    }

    /// Syncs the log. Waits for the background sync first, because the OS reports an error only once per open file.
    fn sync(&mut self) -> io::Result<()> {
        self.await_synced()?;
        if self.log.synced < self.log.written || !self.unsynced.is_empty() {
            for sink in &self.unsynced {
                sink.sync()?;
            }
            self.log.sink.sync()?;
            self.unsynced.clear();
            self.log.synced = self.log.written;
            self.state.syncs.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns true if all data other than timestamps is synced.
    fn is_quiet(&self) -> bool {
        self.log.is_quiet() && self.unsynced.is_empty()
    }

    fn publish_unsynced(&self) {
        let bytes = if self.is_quiet() { 0 } else { self.log.written - self.log.synced };
        self.state.unsynced_bytes.store(bytes, Ordering::Relaxed);
        if bytes == 0 {
            self.state.unsynced_since_ms.store(0, Ordering::Relaxed);
        }
    }

    /// Runs periodic work: syncs, timestamps and snapshot triggers.
    fn run_timers(&mut self) {
        let now = self.now();
        // Completing a snapshot requires a synced log. Syncing in the meantime keeps that wait short.
        let sync_periodically = match self.config.fsync {
            Fsync::Always => false,
            Fsync::EverySec => true,
            Fsync::Os => self.snapshot.is_some(),
        };
        if sync_periodically && now >= self.next_sync_ms && self.syncing_since_ms.is_none() {
            self.next_sync_ms = now + SYNC_EVERY_MS;
            if !self.is_quiet() && !self.broken {
                let sinks = self.unsynced.drain(..).chain([self.log.sink.clone()]).collect();
                self.submit(Job::Sync { log: self.log.number, up_to: self.log.written, sinks });
                self.state.unsynced_since_ms.store(now, Ordering::Relaxed);
                self.state.syncs.fetch_add(1, Ordering::Relaxed);
                self.syncing_since_ms = Some(now);
            }
        }

        if now >= self.next_time_ms && !self.broken && self.space.room() < Room::Critical {
            let was_quiet = self.log.is_quiet();
            match self.append() {
                Ok(()) if was_quiet => self.log.quiet = self.log.written,
                Ok(()) => {}
                Err(error) => self.fail(&error),
            }
            self.publish_unsynced();
            open_block(&mut self.block);
        }

        self.compact_if_due(now);
    }

    fn compact_if_due(&mut self, now: UnixMs) {
        let count = |number: &AtomicU64| number.load(Ordering::Relaxed);
        let data_bytes = count(&self.state.data_bytes);
        let log_bytes = count(&self.state.log_bytes);
        let memory_bytes = self.state.memory_bytes.iter().map(count).fold(0, u64::saturating_add);
        let has_grown = log_bytes > self.log_bytes_min.max(data_bytes);
        let has_shrunk = data_bytes.saturating_sub(SHRUNK_BYTES_MIN) / 2 > memory_bytes;
        let live_bytes = memory_bytes.min(data_bytes + log_bytes);
        self.space.update(live_bytes);
        let lacks_space = self.space.needs_compaction(data_bytes, log_bytes, memory_bytes);
        // A snapshot that cannot fit would take the space that deletes need.
        let is_wanted = self.state.wants_snapshot.load(Ordering::Relaxed);
        let is_due = (has_grown || has_shrunk || lacks_space || is_wanted) && self.space.fits(live_bytes);
        self.state
            .unfinished_bytes
            .store(self.snapshot.as_ref().map_or(0, |snapshot| snapshot.bytes), Ordering::Relaxed);
        if (is_due || self.broken) && self.snapshot.is_none() && now >= self.snapshot_at_ms {
            self.snapshot_at_ms = now + RETRY_AFTER_MS;
            self.state.wants_snapshot.store(false, Ordering::Relaxed);
            if let Err(error) = self.begin_snapshot() {
                self.abort_snapshot(&error);
            }
        }
    }

    fn submit(&self, job: Job) {
        let to = if matches!(job, Job::Sync { .. }) { &self.jobs } else { &self.snapshot_jobs };
        assert!(to.send(job).is_ok(), "the other threads end after this one");
    }

    fn on_set_aside(&mut self, request: Box<SetAside>) {
        if self.set_aside_for.contains(&request.cause) {
            return;
        }
        self.set_aside_for.push(request.cause);
        self.write();
        self.set_aside.get_or_insert(request);
        // The kept files are links, so later changes need another log.
        let kept = if self.broken {
            self.keep_files()
        } else {
            self.sync().and_then(|()| self.keep_files()).and_then(|()| self.begin_log())
        };
        if let Err(error) = kept {
            self.fail(&error);
        }
    }

    /// Carries out the pending request to set the files aside, if any.
    fn keep_files(&mut self) -> io::Result<()> {
        if let Some(request) = &self.set_aside {
            let kept = request.keep(&*self.fs, self.log.number, self.config.cold.as_ref());
            kept.map_err(|error| io::Error::new(error.kind(), format!("cannot set the data aside: {error}")))?;
        }
        self.set_aside = None;
        Ok(())
    }

    fn begin_log(&mut self) -> io::Result<()> {
        let number = self.next;
        self.next += 1;
        self.space.prepare_write(0);
        // Changes made while the log was broken are missing. Only a snapshot can cover the gap.
        let before = if self.broken { FileHead::GAP } else { self.log.written };
        let log = Log::begin(&*self.fs, number, self.log.number, before, self.log.synced)?;
        let before = std::mem::replace(&mut self.log, log);
        if before.synced < before.written && !self.broken {
            self.unsynced.push(before.sink);
        }
        self.broken = false;
        Ok(())
    }

    /// Starts a new log and requests a snapshot from the stores.
    fn begin_snapshot(&mut self) -> io::Result<()> {
        let number = self.next;
        self.last_snapshot = number;
        self.keep_files()?;
        self.begin_log()?;
        let sink = self.fs.create(&format!("{}{UNFINISHED}", data_name(number)))?;
        let nonce = rand::random();
        sink.append(&FileHead::of(Kind::Data, nonce).encode())?;
        let stores = self.config.stores;
        let counted = self.space.begin_snapshot();
        self.snapshot = Some(Snapshot { number, nonce, sink, stores, bytes: 0, counted });
        self.state.snapshot.store(number, Ordering::Release);
        Ok(())
    }

    fn on_page(&mut self, number: u64, page: &[u8], last: bool) {
        let now = self.now();
        let Some(snapshot) = self.snapshot.as_mut().filter(|snapshot| snapshot.number == number) else { return };

        let head = block_head(&[page], snapshot.nonce, now, 0);
        let bytes = (BLOCK_HEAD_BYTES + page.len()) as u64;
        self.space.prepare_write(bytes);
        snapshot.counted.add(bytes);
        if let Err(error) = snapshot.sink.append(&head).and_then(|()| snapshot.sink.append(page)) {
            return self.abort_snapshot(&error);
        }

        let before = snapshot.bytes;
        snapshot.bytes += bytes;
        snapshot.stores -= usize::from(last);
        let sink = snapshot.sink.clone();
        let is_complete = snapshot.stores == 0;
        if snapshot.bytes / SNAPSHOT_SYNC_BYTES > before / SNAPSHOT_SYNC_BYTES {
            self.submit(Job::Advance { snapshot: number, sink: sink.clone() });
        }

        if is_complete {
            // The snapshot includes concurrent changes, which must be synced in the log before it is installed.
            self.write();
            if self.broken {
                return;
            }
            match self.sync() {
                Ok(()) => self.submit(Job::Finish { snapshot: number, sink, cold: self.config.cold.clone() }),
                Err(error) => self.fail(&error),
            }
        }
    }

    fn on_snapshot_done(&mut self, number: u64, result: io::Result<()>) {
        let Some(snapshot) = self.snapshot.take_if(|snapshot| snapshot.number == number) else { return };
        if let Err(error) = result {
            return self.abort_snapshot(&error);
        }
        self.state.installed_snapshot.store(number, Ordering::Release);
        self.state.data_bytes.store(snapshot.bytes, Ordering::Relaxed);
        self.state.log_bytes.store(self.log.written, Ordering::Relaxed);
        if self.config.cold.is_some() {
            // During the usual pause between snapshots, the log could outgrow the whole cold store.
            self.snapshot_at_ms = 0;
        } else if !self.space.fits(self.log_bytes_min * SMALL_DISK_LOGS) {
            self.snapshot_at_ms = self.snapshot_at_ms.min(self.now() + SMALL_DISK_PAUSE_MS);
        }
        // Retry a failed write of the node record.
        if !self.broken && self.node_record_dirty && !self.save_node_record() {
            return;
        }
        if !self.broken && self.state.failed.swap(false, Ordering::Relaxed) {
            tracing::warn!("the disk works again and all data is persisted; accepting writes");
        }
    }

    /// Aborts the snapshot. Logging continues, but a node recovering from a disk failure keeps refusing writes.
    fn abort_snapshot(&mut self, error: &io::Error) {
        if error.kind() == io::ErrorKind::NotFound {
            // The directory was deleted. Appends to the open log would succeed but be lost.
            return self.fail(error);
        }
        self.discard_snapshot();
        tracing::error!(%error, "snapshot failed; log not compacted");
        if self.state.failed.load(Ordering::Relaxed) {
            self.broken = true;
        }
    }

    /// Deletes the partial snapshot, which may have filled the disk, and schedules a retry.
    fn discard_snapshot(&mut self) {
        self.state.errors.fetch_add(1, Ordering::Relaxed);
        self.snapshot_at_ms = self.now() + RETRY_AFTER_MS;
        self.snapshot = None;
        // The file may not exist. Startup removes any leftover.
        let _ = self.fs.remove(&format!("{}{UNFINISHED}", data_name(self.last_snapshot)));
    }

    /// Updates the node record. It describes the data that the node holds, so the log is synced first.
    fn on_node_record(&mut self, node: Vec<u8>) {
        if node == self.node {
            return;
        }
        self.write();
        self.node = node;
        self.node_record_dirty = true;
        // If the log is broken, the record is written after the recovery snapshot.
        if self.broken {
            return;
        }
        match self.sync() {
            Ok(()) => drop(self.save_node_record()),
            Err(error) => self.fail(&error),
        }
    }

    /// Writes the node record. Returns true on success.
    fn save_node_record(&mut self) -> bool {
        if !self.broken && !self.state.failed.load(Ordering::Relaxed) {
            self.needed = LogPosition { log: self.log.number, offset: self.log.synced };
        }
        self.space.prepare_write(self.node.len() as u64);
        let written = write_node(&*self.fs, &self.node, self.now(), self.needed, self.state.formats.get());
        self.node_record_dirty = written.is_err();
        if let Err(error) = &written {
            self.fail(error);
        }
        written.is_ok()
    }

    /// Enters the failed state, in which writes are refused until a snapshot completes.
    fn fail(&mut self, error: &io::Error) {
        self.broken = true;
        self.discard_snapshot();
        *lock(&self.state.reason) = error.to_string();
        if !self.state.failed.swap(true, Ordering::Relaxed) {
            tracing::error!(%error, "the disk failed: writes are refused until it works again");
        }
    }

    fn close(&mut self, callback: PersistCallback) {
        self.write();
        let synced = if self.broken { Err(io::ErrorKind::Other.into()) } else { self.sync() };
        if synced.is_ok() {
            // Record the final log length, so that recovery can verify it.
            self.save_node_record();
        }
        callback(synced.map_err(|_| PersistError));
    }
}

/// A log open for appending.
struct Log {
    number: u64,
    nonce: u64,
    sink: Arc<dyn Sink>,
    written: u64,
    synced: u64,
    /// Between `synced` and this offset there are only timestamp blocks, which need no sync.
    quiet: u64,
}

impl Log {
    /// Returns true if all changes are synced.
    fn is_quiet(&self) -> bool {
        self.synced.max(self.quiet) >= self.written
    }

    /// Creates and syncs a log. Its header records the previous log's number, length and synced length.
    fn begin(fs: &dyn FileSystem, number: u64, follows: u64, before: u64, before_synced: u64) -> io::Result<Self> {
        let sink = fs.create(&log_name(number))?;
        let nonce = rand::random();
        let head = FileHead { kind: Kind::Log, follows, before, before_synced, nonce }.encode();
        sink.append(&head)?;
        sink.sync()?;
        fs.sync_names()?;
        let written = head.len() as u64;
        Ok(Self { number, nonce, sink, written, synced: written, quiet: written })
    }
}
