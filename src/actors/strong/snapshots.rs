//! Writes a replica's snapshots page by page, which compacts its log.
//!
//! Writes continue meanwhile, so a leader's pages may contain uncommitted changes. The snapshot is installed only once
//! those have committed. If any are undone, it is *invalid* and is discarded.

use std::sync::Arc;
use std::time::Duration;

use super::state::{Group, SnapshotStage};
use crate::disk::Room;
use crate::disk::raft::BlockWriter;
use crate::protocol::native::encode_payload;
use crate::protocol::strong::log::{Checkpoint, Lineage, Trailer};
use crate::storage::SnapshotCursor;

/// The least time between two compactions for lack of disk space.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// A compaction waits up to `POSTPONE_MAX` while starting a new log file would write more than this.
const SWITCH_BYTES_MAX: u64 = 8 << 20;
const POSTPONE_MAX: Duration = Duration::from_secs(2);

impl Group {
    pub(super) fn begin_snapshot_if_due(&mut self) {
        if self.snapshots.is_invalid
            && let SnapshotStage::Written { file, .. } = &self.snapshots.stage
        {
            self.discard_snapshot(file.clone());
            self.snapshots.stage = SnapshotStage::None;
            self.snapshots.written = None;
        }

        let has_shrunk = self.has_shrunk();
        let is_due = matches!(self.snapshots.stage, SnapshotStage::None)
            && (self.replica.wants_snapshot() || self.needs_compaction(has_shrunk));
        if !is_due {
            self.snapshots.postponed_at = None;
            return;
        }

        let is_postponed = self.postpone();
        if !is_postponed {
            self.begin_snapshot();
        }
    }

    fn begin_snapshot(&mut self) {
        self.snapshots.postponed_at = None;
        self.snapshots.stage = SnapshotStage::Writing;
        self.snapshots.is_invalid = false;
        self.snapshots.peak_bytes = Some(0);
        self.snapshots.begun_at = Some(self.groups.clock.monotonic());
        self.snapshots.written = self.groups.space.as_ref().map(|space| space.begin_snapshot());

        let (checkpoint, lineage) = self.replica.begin_snapshot();
        let (head, cursor) = self.machine.begin_snapshot();
        let files = self.files.clone();
        let position = encode_payload(&checkpoint);
        let create = move || {
            let file = files.create_snapshot()?;
            file.append(&position)?;
            file.append(&head)?;
            Ok(Arc::new(file))
        };

        self.spawn(self.groups.blocking(create), |group, file| {
            group.write_page(checkpoint, lineage, file?, cursor);
            Ok(())
        });
    }

    /// Returns true if more than half of the data has been deleted since the last snapshot, and that is worth freeing.
    fn has_shrunk(&mut self) -> bool {
        let (snapshot, logs) = self.files.sizes();
        let live = self.machine.store.live_bytes() as u64;
        let peak = self.snapshots.peak_bytes.get_or_insert(snapshot + logs);
        *peak = live.max(*peak);

        let stored = (*peak).min(snapshot + logs);
        stored > 2 * live + self.groups.compaction_bytes / 2
    }

    /// Writes wait while the old log is synced and its unapplied entries are copied to the new one. Returns true, and
    /// syncs in the background, if that would take long now.
    fn postpone(&mut self) -> bool {
        let unsynced = self.files.unsynced_bytes();
        let now = self.groups.clock.monotonic();
        // A follower is waiting for the snapshot, or the disk is running out of space.
        let is_urgent = self.replica.wants_snapshot()
            || self.groups.space.as_ref().is_some_and(|space| space.room() >= Room::NoUploads);
        if is_urgent || unsynced + self.replica.unapplied_bytes() <= SWITCH_BYTES_MAX {
            return false;
        }

        let postponed_at = *self.snapshots.postponed_at.get_or_insert(now);
        let is_postponed = now < postponed_at + POSTPONE_MAX;
        if is_postponed {
            self.start_sync(unsynced > SWITCH_BYTES_MAX / 2);
        }
        is_postponed
    }

    fn needs_compaction(&self, has_shrunk: bool) -> bool {
        // Different thresholds keep the replicas of a group from compacting at the same time.
        let threshold = self.groups.compaction_bytes + self.replica.id() % self.groups.compaction_bytes / 2;
        let is_due = has_shrunk || self.files.needs_compaction(threshold);
        let Some(space) = &self.groups.space else { return is_due };

        let (snapshot, logs) = self.files.sizes();
        let live = self.machine.store.live_bytes() as u64;
        let has_paused = || self.snapshots.begun_at.is_none_or(|at| self.groups.clock.monotonic() >= at + PAUSE_MIN);
        let is_wanted = is_due || (space.needs_compaction(snapshot, logs, live) && has_paused());
        is_wanted && space.fits(live.min(snapshot + logs))
    }

    /// Writes the next page, and continues when that has finished. An empty page and the trailer end the snapshot.
    fn write_page(
        &mut self,
        checkpoint: Checkpoint,
        lineage: Lineage,
        file: Arc<BlockWriter>,
        mut cursor: SnapshotCursor,
    ) {
        debug_assert!(matches!(self.snapshots.stage, SnapshotStage::Writing), "no snapshot is being written");

        let mut page = Vec::new();
        if !self.snapshots.is_invalid {
            self.machine.store.continue_snapshot(&mut cursor, &mut page);
        }
        let is_last = page.is_empty();
        let executed = self.replica.executed();
        if let Some(written) = &mut self.snapshots.written {
            written.add(page.len() as u64);
        }

        let space = self.groups.space.clone();
        let trailer = if is_last {
            Some(encode_payload(&Trailer { lineage: lineage.clone(), complete_at: executed }))
        } else {
            None
        };
        let write = move || {
            if let Some(space) = &space {
                space.prepare_write(page.len() as u64);
            }
            file.append(&page)?;
            if let Some(trailer) = trailer {
                file.append(&trailer)?;
                file.sync()?;
            }
            Ok(file)
        };

        self.spawn(self.groups.blocking(write), move |group, file| {
            if is_last {
                group.snapshots.stage = SnapshotStage::Written { checkpoint, file: file?, executed };
            } else {
                group.write_page(checkpoint, lineage, file?, cursor);
            }
            Ok(())
        });
    }

    /// Returns the snapshot that the next log write must install.
    pub(super) fn snapshot_to_install(&mut self) -> Option<Arc<BlockWriter>> {
        let SnapshotStage::Written { checkpoint, file, executed } = &self.snapshots.stage else { return None };
        // While slow work has the data, an undo that invalidates the snapshot may be waiting.
        if self.snapshots.is_invalid || self.machine.is_busy() || *executed > self.replica.applied().index {
            return None;
        }

        let file = file.clone();
        self.snapshots.stage = SnapshotStage::Installing(checkpoint.clone());
        self.replica.request_sync();
        Some(file)
    }

    pub(super) fn finish_snapshot(&mut self) {
        if let SnapshotStage::Installing(checkpoint) = &self.snapshots.stage {
            self.replica.finish_snapshot(checkpoint.clone());

            // This keeps the next snapshot from starting until the old files are removed.
            self.snapshots.stage = SnapshotStage::Writing;
            let files = self.files.clone();
            self.spawn(self.groups.blocking(move || files.remove_obsolete()), |group, result| {
                group.snapshots.stage = SnapshotStage::None;
                group.snapshots.written = None;
                Ok(result?)
            });
        }
    }

    fn discard_snapshot(&mut self, file: Arc<BlockWriter>) {
        let files = self.files.clone();
        self.spawn(self.groups.blocking(move || files.discard_snapshot(&file)), |_, result| Ok(result?));
    }
}
