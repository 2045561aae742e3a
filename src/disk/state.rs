//! What others see of the disk: where to post changes, and how it stands. Never touches a file. Tested with the writer.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, PoisonError};

use super::cold::ColdStore;
use crate::base::hlc::UnixMs;
use crate::config::Fsync;

/// What is wrong where the log is written, and values that left memory are not.
const COLD_FAILED: &str = "values can't leave memory: the log says why";
const HUNG: &str = "the disk is not responding";

/// The disk did not take what was posted: whether it is there after a restart nobody knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unkept;

/// What is to happen once something is kept as well as was asked for, or can't be.
pub type Then = Box<dyn FnOnce(Result<(), Unkept>) + Send>;

/// What the writer is told.
pub(super) enum Item {
    /// Changes of a store, and who waits for them.
    Changes { bytes: Vec<u8>, then: Option<Then> },
    /// A page of a picture of everything; the last of its store?
    Page { picture: u64, bytes: Vec<u8>, last: bool, taken: Arc<AtomicBool> },
    /// Who this node is and whom it knows.
    Node(Vec<u8>),
    /// The log was brought to disk, up to here.
    Synced { log: u64, up_to: u64, result: std::io::Result<()> },
    /// A picture was.
    Pictured { picture: u64, result: std::io::Result<()> },
    /// Bring all changes to disk, and call this then.
    Sync(Then),
    /// Bring everything to disk and end.
    Close(Then),
}

/// What the writer tells of itself.
#[derive(Debug, Default)]
pub(super) struct State {
    /// Writes are to be refused.
    pub(super) failed: AtomicBool,
    /// Rises as long as the writer makes progress. The watchdog derives `stalled` and `hung` from it.
    pub(super) heartbeats: AtomicU64,
    pub(super) stalled: AtomicBool,
    pub(super) hung: AtomicBool,
    pub(super) reason: Mutex<String>,
    /// The picture that stores are to give pages of; 0 before the first.
    pub(super) picture: AtomicU64,
    /// Bytes that a power cut would take.
    pub(super) unsynced_bytes: AtomicU64,
    /// Since when there are such bytes; 0 when there are none.
    pub(super) unsynced_since_ms: AtomicU64,
    pub(super) log_bytes: AtomicU64,
    pub(super) data_bytes: AtomicU64,
    /// Size of the snapshot that is being written.
    pub(super) unfinished_bytes: AtomicU64,
    /// Memory in use by each shard; `u64::MAX` until the shard reports it.
    pub(super) memory_bytes: Vec<AtomicU64>,
    pub(super) syncs: AtomicU64,
    pub(super) errors: AtomicU64,
}

/// How the disk stands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// When data reaches the disk.
    pub fsync: &'static str,
    /// The same in words.
    pub on_disk: &'static str,
    /// Bytes acknowledged or about to be that a power cut would take.
    pub unsynced_bytes: u64,
    /// Age of the oldest of them.
    pub lag_ms: u64,
    /// Size of the data directory: logs, snapshots and the cold store.
    pub bytes: u64,
    /// Times that data was brought to disk.
    pub syncs: u64,
    /// Writes to disk that failed.
    pub errors: u64,
    /// What is wrong: writes are refused, or values can't leave memory.
    pub error: Option<String>,
}

/// Where to post changes. Clones are the same disk.
#[derive(Clone)]
pub struct Disk {
    pub(super) to: Sender<Item>,
    pub(super) state: Arc<State>,
    pub(super) fsync: Fsync,
    /// Where values are that left memory, if any may.
    pub cold: Option<ColdStore>,
}

impl Disk {
    /// Keeps changes, in order. `then` is called on a thread of the disk's.
    pub fn post(&self, bytes: Vec<u8>, then: Option<Then>) {
        self.tell(Item::Changes { bytes, then });
    }

    /// Brings all that was posted to disk, whatever `--fsync` says, and calls `then`.
    pub fn sync(&self, then: Then) {
        self.tell(Item::Sync(then));
    }

    /// Keeps who this node is and whom it knows.
    pub fn remember(&self, node: Vec<u8>) {
        self.tell(Item::Node(node));
    }

    /// The picture that every store is to give all its pages of, once; 0 when none was ever asked for.
    pub fn picture(&self) -> u64 {
        self.state.picture.load(Ordering::Acquire)
    }

    /// Keeps a page of that picture, and sets `taken` then: who gives another only after that does not run ahead of the disk.
    pub fn portray(&self, picture: u64, bytes: Vec<u8>, last: bool, taken: Arc<AtomicBool>) {
        self.tell(Item::Page { picture, bytes, last, taken });
    }

    /// Reports the memory that a shard uses, from which the writer estimates the size of a new snapshot.
    pub(crate) fn report_memory(&self, shard: usize, bytes: usize) {
        if let Some(reported) = self.state.memory_bytes.get(shard) {
            reported.store(bytes as u64, Ordering::Relaxed);
        }
    }

    /// Whether writes are to be refused.
    pub fn is_failed(&self) -> bool {
        self.state.failed.load(Ordering::Relaxed) || self.state.hung.load(Ordering::Relaxed)
    }

    /// Returns true if the writer is blocked by the disk.
    pub(crate) fn is_stalled(&self) -> bool {
        self.state.stalled.load(Ordering::Relaxed)
    }

    /// Brings all that was posted to disk, and ends.
    pub fn close(&self, then: Then) {
        self.tell(Item::Close(then));
    }

    /// How it stands.
    pub fn status(&self, now: UnixMs) -> Status {
        let (state, count) = (&self.state, |number: &AtomicU64| number.load(Ordering::Relaxed));
        let since = count(&state.unsynced_since_ms);
        let cold_failed = self.cold.as_ref().is_some_and(ColdStore::is_failed);
        let reason = || state.reason.lock().unwrap_or_else(PoisonError::into_inner).clone();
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
            } else {
                cold_failed.then(|| COLD_FAILED.to_owned())
            },
        }
    }

    fn tell(&self, item: Item) {
        // A writer that has ended was closed, or took the node with it: then nothing is acknowledged any more.
        if let Err(unsent) = self.to.send(item)
            && let Item::Changes { then: Some(then), .. } | Item::Sync(then) | Item::Close(then) = unsent.0
        {
            then(Err(Unkept));
        }
    }
}
