//! The thread that compacts the cold store and reclaims the space of removed values.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use super::Shared;
use crate::disk::tables::{Tables, directory_bytes};

/// Space is reclaimed once this share of the store has been removed.
const REMOVED_PERCENT: u64 = 12;
/// Reclaiming ends when removed values take no more than this share of the store.
const STALE_PERCENT: u64 = 20;
/// Each pass rewrites half of the stale blob files, so this is enough for any store.
const PASSES_MAX: usize = 24;
/// A failed compaction may have filled the disk, so it is not retried right away.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Compacts after each signal from the writer, until the writer ends.
pub(super) fn run(shared: &Shared, written: &Receiver<()>) {
    // Removals from before the start were not counted.
    let mut must_reclaim = true;
    loop {
        let result = compact(shared, must_reclaim);
        must_reclaim = result.is_err();
        shared.uncompacted_bytes.store(0, Ordering::Relaxed);
        if let Err(error) = result {
            tracing::error!(%error, "cold store compaction failed; it will be retried");
            // Reopening removes partial files. A closed store is left to the writer, which retries it.
            if shared.with(|_| Ok(())).is_ok() && shared.reopen().is_err() {
                shared.failed.store(true, Ordering::Relaxed);
            }
            std::thread::park_timeout(RETRY_AFTER);
        }
        let timeout = if must_reclaim { Duration::ZERO } else { Duration::MAX };
        if written.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected) {
            return;
        }
    }
}

fn compact(shared: &Shared, must_reclaim: bool) -> io::Result<()> {
    let measure = || shared.disk_bytes.store(directory_bytes(&shared.path), Ordering::Relaxed);
    let exceeds = |bytes: u64, percent: u64| bytes * 100 > shared.disk_bytes.load(Ordering::Relaxed) * percent;
    if !must_reclaim && !exceeds(shared.removed_bytes.load(Ordering::Relaxed), REMOVED_PERCENT) {
        return shared.with(Tables::compact).map(|()| measure());
    }
    shared.removed_bytes.store(0, Ordering::Relaxed);
    let mut before = 0;
    for _ in 0..PASSES_MAX {
        let stale_bytes = shared.with(Tables::reclaim)?;
        measure();
        if stale_bytes == before || !exceeds(stale_bytes, STALE_PERCENT) {
            break;
        }
        before = stale_bytes;
    }
    Ok(())
}
