//! Writes a replica's log on other threads, syncs it as `--fsync` requires, and bounds the time for which it is
//! unsynced.

use std::io;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tokio::time::Instant;

use super::state::{Group, Respond, Write, Writing};
use crate::config::Fsync;
use crate::disk::raft::ReplicaFiles;
use crate::disk::{HUNG_AFTER, SYNC_LAG_MS_MAX};
use crate::protocol::strong::call::GroupResponse;

const SYNC_LAG_MAX: Duration = Duration::from_millis(SYNC_LAG_MS_MAX);
const DISK_BYTES_PER_SEC_MIN: u64 = 20 << 20;
/// Larger writes use the blocking pool.
const SHORT_WRITE_BYTES: u64 = 64 << 10;

impl Group {
    pub(super) fn start_write(&mut self) {
        if self.writing.write.is_some() {
            return;
        }

        // A snapshot that is ready requests a synced write, so this precedes `take_write`.
        let snapshot = self.snapshot_to_install();
        let Some(write) = self.replica.take_write() else { return };
        debug_assert!(snapshot.is_none() || write.must_sync, "the log must be synced before a snapshot is installed");

        let bytes = write.block.entries.iter().map(|entry| entry.data.len() as u64).sum();
        let now = self.groups.clock.monotonic();
        self.writing.write_began = Some(now);
        self.writing.write_bytes = bytes;

        let sync = write.must_sync || self.groups.fsync == Fsync::Always;
        // If the periodic sync falls behind, writes wait for it. That bounds what a power failure can lose.
        let awaits_sync = self.sync_lag(now) > SYNC_LAG_MAX;
        if sync {
            self.groups.running.syncs.fetch_add(1, Ordering::Relaxed);
        }
        let is_short = !(sync || awaits_sync || write.starts_file) && snapshot.is_none() && bytes < SHORT_WRITE_BYTES;

        let mut files = self.files.clone();
        let space = self.groups.space.clone();
        let work = move || {
            if awaits_sync {
                files.await_sync()?;
            }
            if let Some(space) = &space {
                // If the disk is nearly full, this releases reserved space for the write.
                space.prepare_write(bytes);
            }

            if write.starts_file {
                files.start_log(&write.block)?;
            } else {
                files.append(&write.block, sync)?;
            }
            if let Some(snapshot) = snapshot {
                files.install_snapshot(&snapshot)?;
            }
            Ok(files)
        };
        self.writing.write = Some(if is_short { self.write_short(Box::new(work)) } else { self.groups.blocking(work) });
    }

    fn write_short(&self, write: Write) -> LocalBoxFuture<'static, io::Result<ReplicaFiles>> {
        #[cfg(target_os = "linux")]
        if !self.groups.is_simulated() {
            let is_leader = self.replica.is_leader();
            return Box::pin(async move {
                if is_leader {
                    // The entries leave for the followers first.
                    tokio::task::yield_now().await;
                }
                match super::log_thread::start(write) {
                    Ok(result) => result.await.map_err(io::Error::other)?,
                    Err(write) => crate::actors::runtime::task::spawn_blocking(write).await?,
                }
            });
        }

        self.groups.blocking(write)
    }

    /// Handles a write or a sync that has finished.
    pub(super) fn poll_disk(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(write) = &mut self.writing.write
            && let Poll::Ready(files) = write.as_mut().poll(cx)
        {
            return Poll::Ready(self.finish_write(files));
        }
        if let Some(sync) = &mut self.writing.sync
            && let Poll::Ready(result) = sync.as_mut().poll(cx)
        {
            return Poll::Ready(self.finish_sync(result));
        }
        Poll::Pending
    }

    fn finish_write(&mut self, files: io::Result<ReplicaFiles>) -> io::Result<()> {
        let began = self.writing.write_began.take();
        self.writing.write = None;
        self.files = files?;
        self.writing.finished_writes += 1;
        self.writing.unsynced_since =
            if self.files.unsynced_bytes() > 0 { self.writing.unsynced_since.or(began) } else { None };

        self.replica.finish_write();
        self.finish_snapshot();
        self.start_requested_sync();
        Ok(())
    }

    /// How long the periodic sync has been running.
    fn sync_lag(&self, now: Instant) -> Duration {
        let began = if self.groups.fsync == Fsync::EverySec { self.writing.sync_began } else { None };
        began.map_or(Duration::ZERO, |began| now.saturating_duration_since(began))
    }

    /// Returns true if the disk has neither finished nor failed a write or a sync for too long.
    pub(super) fn is_disk_hung(&self, now: Instant) -> bool {
        self.writing.write_began.is_some_and(|began| now >= began + HUNG_AFTER)
            || self.sync_lag(now) >= SYNC_LAG_MAX + HUNG_AFTER
    }

    /// Keeps requests from timing out behind a write that is slow because of its size. Call this once a tick.
    pub(super) fn note_large_write(&self) {
        let allowed = Duration::from_secs(self.writing.write_bytes / DISK_BYTES_PER_SEC_MIN);
        if let Some(began) = self.writing.write_began.filter(|began| self.ticked_at < *began + allowed) {
            self.groups.clock.note_progress(began);
        }
    }

    /// Responds once every entry that the replica has now is on disk.
    pub(super) fn sync_for(&mut self, respond: Respond) {
        self.replica.store_commit();
        let after_writes = self.writing.finished_writes + self.replica.unfinished_writes();
        self.writing.requested.push((after_writes, respond));
        self.start_requested_sync();
    }

    /// Call this once a second.
    pub(super) fn sync_periodically(&mut self) {
        self.writing.requested.retain(|(_, respond)| !respond.is_closed());
        self.start_sync(self.groups.fsync == Fsync::EverySec && self.files.unsynced_bytes() > 0);
        self.replica.store_commit();
    }

    /// Starts a background sync only if a request is ready for it.
    fn start_requested_sync(&mut self) {
        self.start_sync(false);
    }

    /// Starts a background sync if one `is_due` or a request is ready for it, unless one is in flight.
    pub(super) fn start_sync(&mut self, is_due: bool) {
        let Writing { sync, sync_began, syncing, requested, finished_writes, .. } = &mut self.writing;
        if sync.is_some() {
            return;
        }
        debug_assert!(syncing.is_empty(), "requests wait for a sync that is not running");

        let ready = requested.extract_if(.., |(after_writes, _)| *after_writes <= *finished_writes);
        syncing.extend(ready.map(|(_, respond)| respond));

        if is_due || !syncing.is_empty() {
            let files = self.files.clone();
            *sync = Some(self.groups.blocking(move || files.sync()));
            *sync_began = Some(self.groups.clock.monotonic());
            self.groups.running.syncs.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn finish_sync(&mut self, result: io::Result<()>) -> io::Result<()> {
        let began = self.writing.sync_began.take();
        self.writing.sync = None;
        result?;

        self.writing.unsynced_since = if self.files.unsynced_bytes() > 0 { began } else { None };
        for respond in std::mem::take(&mut self.writing.syncing) {
            let _ = respond.send(GroupResponse::Status(Box::new(self.replica.status())));
        }
        self.start_requested_sync();
        Ok(())
    }
}
