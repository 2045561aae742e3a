//! The handle to the log writer, its messages and its shared status.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};

use super::cold::ColdStore;
use super::set_aside_lww::SetAside;
use super::space::{Room, Space};
use crate::base::formats::SharedFormats;
use crate::base::hlc::UnixMs;
use crate::base::mutex::lock;
use crate::config::Fsync;
use crate::protocol::change_batch::ChangeBatch;

/// The status error when the log works but the cold store has failed.
const COLD_FAILED: &str = "cannot offload values: see the server log";
const FULL: &str = "the disk is full: only writes that remove data are accepted";
pub(crate) const HUNG: &str = "the disk is not responding";

/// Persisting failed. The changes may or may not survive a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PersistError;

/// A callback that runs when changes reach the requested durability, or fail to.
pub type PersistCallback = Box<dyn FnOnce(Result<(), PersistError>) + Send>;

/// A message to the log writer.
pub(super) enum WriterMessage {
    /// Encoded changes and an optional completion callback.
    Changes { batch: ChangeBatch, callback: Option<PersistCallback> },
    /// A snapshot page. `last` marks the store's final page.
    Page { snapshot: u64, bytes: Vec<u8>, last: bool, taken: Arc<AtomicBool> },
    /// The encoded node record: identity and known members.
    Node(Vec<u8>),
    /// A background sync of the log completed.
    Synced { log: u64, up_to: u64, result: std::io::Result<()> },
    /// A snapshot was installed or failed.
    SnapshotDone { snapshot: u64, result: std::io::Result<()> },
    /// Keep the files in `set-aside/`, without any later change.
    SetAside(Box<SetAside>),
    /// Sync all changes, then run the callback.
    Sync(PersistCallback),
    /// Sync all changes and stop.
    Close(PersistCallback),
}

/// Status shared between the writer and its handles.
#[derive(Debug, Default)]
pub(super) struct State {
    /// Writes are to be refused.
    pub(super) failed: AtomicBool,
    /// Rises as long as the writer makes progress. The watchdog derives `stalled` and `hung` from it.
    pub(super) heartbeats: AtomicU64,
    pub(super) stalled: AtomicBool,
    pub(super) hung: AtomicBool,
    pub(super) formats: SharedFormats,
    /// `BGREWRITEAOF` has asked for a snapshot that has not started yet.
    pub(super) wants_snapshot: AtomicBool,
    pub(super) reason: Mutex<String>,
    /// Number of the latest snapshot requested from the stores, or 0.
    pub(super) snapshot: AtomicU64,
    pub(super) installed_snapshot: AtomicU64,
    /// Bytes written but not synced.
    pub(super) unsynced_bytes: AtomicU64,
    /// When the oldest unsynced bytes were written, or 0 if there are none.
    pub(super) unsynced_since_ms: AtomicU64,
    pub(super) log_bytes: AtomicU64,
    pub(super) data_bytes: AtomicU64,
    /// Size of the snapshot that is being written.
    pub(super) unfinished_bytes: AtomicU64,
    /// Memory in use by each store; `u64::MAX` until the store reports it.
    pub(super) memory_bytes: Vec<AtomicU64>,
    pub(super) syncs: AtomicU64,
    pub(super) errors: AtomicU64,
}

/// Persistence status and statistics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Name of the fsync policy.
    pub fsync: &'static str,
    /// Description of the fsync policy.
    pub on_disk: &'static str,
    /// Bytes that a power failure could lose, including acknowledged writes.
    pub unsynced_bytes: u64,
    /// Age of the oldest unsynced bytes.
    pub lag_ms: u64,
    /// Size of the data directory: logs, snapshots and the cold store.
    pub bytes: u64,
    /// Number of log syncs.
    pub syncs: u64,
    /// Writes to disk that failed.
    pub errors: u64,
    /// The current error, if writes are refused or offloading has failed.
    pub error: Option<String>,
}

/// A cloneable handle to the log writer.
#[derive(Clone)]
pub struct Disk {
    pub(super) to: Sender<WriterMessage>,
    pub(super) state: Arc<State>,
    pub(super) fsync: Fsync,
    pub(super) space: Arc<Space>,
    /// The cold store, if any.
    pub cold: Option<ColdStore>,
}

impl Disk {
    /// Queues changes for the log, in order. The callback runs on the writer thread.
    pub fn post(&self, bytes: Vec<u8>, callback: Option<PersistCallback>) {
        self.post_batch(ChangeBatch::from(bytes), callback);
    }

    /// Like [`Self::post`], for changes that may include large collections.
    pub(crate) fn post_batch(&self, batch: ChangeBatch, callback: Option<PersistCallback>) {
        self.send(WriterMessage::Changes { batch, callback });
    }

    /// Number of the latest snapshot that was installed since the node started, or 0.
    pub(crate) fn installed_snapshot(&self) -> u64 {
        self.state.installed_snapshot.load(Ordering::Acquire)
    }

    /// Syncs all queued changes regardless of `--fsync`, then runs the callback.
    pub fn sync(&self, callback: PersistCallback) {
        self.send(WriterMessage::Sync(callback));
    }

    /// Keeps the data in `set-aside/`, as it is after the queued changes. Until that succeeds, no later change is
    /// written and the disk counts as failed.
    pub(crate) fn set_aside(&self, request: SetAside) {
        self.send(WriterMessage::SetAside(Box::new(request)));
    }

    /// Asks for a snapshot, which starts once none is in progress and the disk has room for it.
    pub(crate) fn request_snapshot(&self) {
        self.state.wants_snapshot.store(true, Ordering::Relaxed);
        self.sync(Box::new(drop));
    }

    /// The formats that the directory declares. One that is added is declared before any change that is queued later
    /// is written, except for that of strong mode, which waits for the next node record.
    pub(crate) fn formats(&self) -> &SharedFormats {
        &self.state.formats
    }

    /// Persists the node record: identity and known members.
    pub fn save_node_record(&self, node: Vec<u8>) {
        self.send(WriterMessage::Node(node));
    }

    /// Number of the latest requested snapshot, or 0. Each store must supply its pages once per snapshot.
    pub fn snapshot(&self) -> u64 {
        self.state.snapshot.load(Ordering::Acquire)
    }

    /// Queues a snapshot page. For backpressure, wait until the writer sets `taken` before sending the next.
    pub fn write_snapshot_page(&self, snapshot: u64, bytes: Vec<u8>, last: bool, taken: Arc<AtomicBool>) {
        self.send(WriterMessage::Page { snapshot, bytes, last, taken });
    }

    /// Reports the memory that a store uses, from which the writer estimates the size of a new snapshot.
    pub(crate) fn report_memory(&self, shard: usize, bytes: usize) {
        if let Some(reported) = self.state.memory_bytes.get(shard) {
            reported.store(bytes as u64, Ordering::Relaxed);
        }
    }

    pub(crate) fn space(&self) -> &Arc<Space> {
        &self.space
    }

    /// Whether writes are to be refused.
    pub fn is_failed(&self) -> bool {
        self.state.failed.load(Ordering::Relaxed) || self.state.hung.load(Ordering::Relaxed)
    }

    /// Returns true if the writer is blocked by the disk.
    pub(crate) fn is_stalled(&self) -> bool {
        self.state.stalled.load(Ordering::Relaxed)
    }

    /// Syncs all queued changes and stops the writer.
    pub fn close(&self, callback: PersistCallback) {
        self.send(WriterMessage::Close(callback));
    }

    /// Returns the current status.
    pub fn status(&self, now: UnixMs) -> Status {
        let state = &self.state;
        let count = |number: &AtomicU64| number.load(Ordering::Relaxed);
        let since = count(&state.unsynced_since_ms);
        let cold_failed = self.cold.as_ref().is_some_and(ColdStore::is_failed);
        let reason = || lock(&state.reason).clone();

        Status {
            fsync: self.fsync.name(),
            on_disk: self.fsync.on_disk(),
            unsynced_bytes: count(&state.unsynced_bytes),
            lag_ms: if since == 0 { 0 } else { now.saturating_sub(since) },
            bytes: count(&state.log_bytes)
                + count(&state.data_bytes)
                + count(&state.unfinished_bytes)
                + self.cold.as_ref().map_or(0, ColdStore::disk_bytes),
            syncs: count(&state.syncs),
            errors: count(&state.errors),
            error: if state.hung.load(Ordering::Relaxed) {
                Some(HUNG.to_owned())
            } else if self.is_failed() {
                Some(reason())
            } else if self.space.room() >= Room::Full {
                Some(FULL.to_owned())
            } else {
                cold_failed.then(|| COLD_FAILED.to_owned())
            },
        }
    }

    fn send(&self, item: WriterMessage) {
        // The writer was closed or has crashed, so no more writes can be acknowledged.
        if let Err(unsent) = self.to.send(item)
            && let WriterMessage::Changes { callback: Some(callback), .. }
            | WriterMessage::Sync(callback)
            | WriterMessage::Close(callback) = unsent.0
        {
            callback(Err(PersistError));
        }
    }
}
