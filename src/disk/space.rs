//! The free space of a data directory, and the reserve that lets deletes free space on a full disk.
//!
//! Deleting keys first makes a log longer, and frees space only once a new snapshot is complete. The reserve is
//! therefore the size of the live data plus a margin. Other programs can fill the disk too, so a part of the margin is
//! allocated as files without names. A write releases only those that it needs, because a program that is still filling
//! the disk takes whatever is released.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use super::FileSystem;
use crate::base::mutex::lock;

/// The margin is the size of the file system divided by this, within the two bounds.
const MARGIN_SHARE: u64 = 32;
const MARGIN_BYTES_MIN: u64 = 1 << 20;
const MARGIN_BYTES_MAX: u64 = 64 << 20;
const ALLOCATED_BYTES_MAX: u64 = 16 << 20;
const ALLOCATED_FILES: u64 = 8;
/// An estimate of what a log record takes beside its key and value.
const RECORD_OVERHEAD_BYTES: u64 = 64;
/// The largest blob chunk.
const CHUNK_BYTES_MAX: u64 = 2 << 20;

/// What the free space allows. Each state refuses more than the one before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Room {
    Ample,
    /// Blob chunks are refused.
    NoUploads,
    /// Clients' writes that add data are refused. Those of other replicas are stored, so this one stays current.
    Full,
    /// Only deletes are stored, and the few missed writes that a quorum needs.
    Critical,
}

impl Room {
    const ALL: [Self; 4] = [Self::Ample, Self::NoUploads, Self::Full, Self::Critical];
}

pub(crate) struct Space {
    files: Arc<dyn FileSystem>,
    margin: u64,
    allocation: Mutex<Vec<Box<dyn Send>>>,
    /// An allocation was attempted since the last release.
    has_allocated: AtomicBool,
    allocated: AtomicU64,
    free: AtomicU64,
    room: AtomicU8,
    /// Estimates of the next snapshots.
    store_bytes: AtomicU64,
    strong_bytes: AtomicU64,
    /// The parts of unfinished snapshots that are already on disk.
    snapshot_bytes: Arc<AtomicU64>,
    /// Chunks that are being written.
    upload_bytes: Arc<AtomicU64>,
    /// Missed writes that were admitted since the state became critical.
    missed_bytes: AtomicU64,
}

/// Bytes that count towards one of the totals of [`Space`] until this is dropped.
pub(crate) struct Counted(Arc<AtomicU64>, u64);

impl Counted {
    pub(crate) fn add(&mut self, bytes: u64) {
        self.0.fetch_add(bytes, Relaxed);
        self.1 += bytes;
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}

impl std::fmt::Debug for Space {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.room().fmt(f)
    }
}

impl Space {
    pub(super) fn new(files: Arc<dyn FileSystem>) -> Self {
        let size = files.space().map_or(0, |(_, size)| size);
        let space = Self {
            files,
            margin: (size / MARGIN_SHARE).clamp(MARGIN_BYTES_MIN, MARGIN_BYTES_MAX),
            allocation: Mutex::default(),
            has_allocated: false.into(),
            allocated: 0.into(),
            free: 0.into(),
            room: 0.into(),
            store_bytes: 0.into(),
            strong_bytes: 0.into(),
            snapshot_bytes: Arc::default(),
            upload_bytes: Arc::default(),
            missed_bytes: 0.into(),
        };
        space.update(0);
        space
    }

    pub(crate) fn room(&self) -> Room {
        Room::ALL[usize::from(self.room.load(Relaxed))]
    }

    /// The free space at the last measurement, including the allocated part of the reserve.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.free.load(Relaxed).saturating_add(self.allocated.load(Relaxed))
    }

    /// The free space below which the node is in `room` or a later state.
    pub(crate) fn reserve_bytes(&self, room: Room) -> u64 {
        let live = self.store_bytes.load(Relaxed) + self.strong_bytes.load(Relaxed);
        let margin = match room {
            Room::Ample => return u64::MAX,
            Room::NoUploads => 4 * self.margin + CHUNK_BYTES_MAX,
            Room::Full => 3 * self.margin,
            Room::Critical => 2 * self.margin,
        };
        live.saturating_sub(self.snapshot_bytes.load(Relaxed)) + margin
    }

    fn allocation_bytes(&self) -> u64 {
        self.margin.min(ALLOCATED_BYTES_MAX)
    }

    fn file_bytes(&self) -> u64 {
        self.allocation_bytes() / ALLOCATED_FILES
    }

    /// Returns true if what is left must be kept for the node's own log.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.free_bytes() < self.allocation_bytes() / 2
    }

    pub(crate) fn resize_strong_data(&self, before: u64, now: u64) {
        if now != before {
            self.strong_bytes.fetch_add(now.wrapping_sub(before), Relaxed);
        }
    }

    fn measure(&self) -> u64 {
        let free = self.files.space().map_or(u64::MAX, |(free, _)| free);
        self.free.store(free, Relaxed);
        free
    }

    /// Measures the free space and updates the state. `store_bytes` is the size of the stores' data. Blocks.
    pub(super) fn update(&self, store_bytes: u64) {
        self.store_bytes.store(store_bytes, Relaxed);
        self.measure();

        // A state ends later than it begins, so that coordination does not move back and forth.
        let old = self.room();
        let free = self.free_bytes();
        let slack = |room| if room >= Room::Full && room <= old { self.margin / 2 } else { 0 };
        let applies = |room: &Room| free < self.reserve_bytes(*room).saturating_add(slack(*room));
        let room = Room::ALL.into_iter().rfind(applies).unwrap_or(Room::Ample);
        self.room.store(room as u8, Relaxed);
        if room < Room::Critical {
            self.missed_bytes.store(0, Relaxed);
        }

        match (old >= Room::Full, room >= Room::Full) {
            (false, true) => tracing::error!(free, "the disk is full: writes that add data are refused"),
            (true, false) => tracing::warn!(free, "the disk has room again"),
            _ => {}
        }

        if room < Room::Full && !self.has_allocated.swap(true, Relaxed) {
            let mut allocation = lock(&self.allocation);
            let missing = allocation.len() as u64..ALLOCATED_FILES;
            allocation.extend(missing.map_while(|_| self.files.allocate(self.file_bytes()).ok()));
            self.measure();
            self.allocated.store(allocation.len() as u64 * self.file_bytes(), Relaxed);
        }
    }

    /// Returns true if `bytes` fit, with room to spare for deletes.
    pub(crate) fn fits(&self, bytes: u64) -> bool {
        self.free_bytes() >= bytes + self.allocation_bytes() / 4
    }

    /// Returns true if `bytes` fit without the margin, which the node's other files need. Blocks.
    pub(crate) fn has_room_beside_margin(&self, bytes: u64) -> bool {
        self.measure() >= bytes + self.margin
    }

    /// Releases as much of the allocated reserve as a write of `bytes` to a log or snapshot needs. Blocks.
    pub(crate) fn prepare_write(&self, bytes: u64) {
        let missing = (bytes + self.allocation_bytes() / 4).saturating_sub(self.measure());
        if missing > 0 {
            let mut allocation = lock(&self.allocation);
            let kept = (allocation.len() as u64).saturating_sub(missing.div_ceil(self.file_bytes()));
            allocation.truncate(kept as usize);
            self.measure();
            self.allocated.store(kept * self.file_bytes(), Relaxed);
            self.has_allocated.store(false, Relaxed);
        }
    }

    /// Admits a write that this replica has missed, although the state is critical. Together, such writes take at most
    /// one file of the reserve.
    pub(crate) fn admit_missed_write(&self, bytes: u64) -> bool {
        let add = |used| Some(used + bytes + RECORD_OVERHEAD_BYTES).filter(|used| *used <= self.file_bytes());
        !self.is_exhausted() && self.missed_bytes.fetch_update(Relaxed, Relaxed, add).is_ok()
    }

    /// Admits a blob chunk unless it would take a part of the reserve. Keep the result until it is written. Blocks.
    pub(super) fn admit_upload(&self, bytes: u64) -> Option<Counted> {
        let mut counted = Counted(self.upload_bytes.clone(), 0);
        counted.add(bytes);
        let pending = self.upload_bytes.load(Relaxed);
        self.measure();
        (self.free_bytes() >= self.reserve_bytes(Room::NoUploads) - CHUNK_BYTES_MAX + pending).then_some(counted)
    }

    /// Counts the bytes of a snapshot as it is written. They come out of the reserve.
    pub(crate) fn begin_snapshot(&self) -> Counted {
        Counted(self.snapshot_bytes.clone(), 0)
    }

    /// Returns true if space is short, and compacting a snapshot and its logs would free a useful amount.
    pub(crate) fn needs_compaction(&self, snapshot_bytes: u64, log_bytes: u64, live_bytes: u64) -> bool {
        let spare = self.free_bytes().saturating_sub(self.reserve_bytes(Room::NoUploads));
        log_bytes.max(snapshot_bytes.saturating_sub(live_bytes)) > spare.max(self.margin / 2).max(snapshot_bytes / 16)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::faulty_fs::FaultyFileSystem;

    const MIB: u64 = 1 << 20;

    #[test]
    fn uploads_stop_first_and_the_reserve_fits_a_snapshot() {
        let files = FaultyFileSystem::default();
        files.set_space(Some((64 * MIB, 64 * MIB)));
        let space = Space::new(Arc::new(files.clone()));
        let room_at = |free_mib| {
            files.set_space(Some((free_mib * MIB, 64 * MIB)));
            space.update(10 * MIB);
            space.room()
        };
        assert_eq!([20, 19, 15, 13, 14, 16, 17].map(|free| room_at(free) as u8), [0, 1, 2, 3, 3, 2, 1]);
        assert!(space.admit_upload(1).is_none());

        room_at(20);
        let first = space.admit_upload(2 * MIB);
        assert!(first.is_some() && space.admit_upload(1).is_none());
        let mut snapshot = space.begin_snapshot();
        snapshot.add(10 * MIB);
        assert_eq!(room_at(10), Room::Ample);
        assert!(space.needs_compaction(10 * MIB, 2 * MIB, 10 * MIB) && space.needs_compaction(10 * MIB, 0, MIB));
        assert!(!space.needs_compaction(10 * MIB, 0, 10 * MIB));
    }
}
