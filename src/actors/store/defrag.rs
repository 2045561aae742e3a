//! Decides when a store runs a defragmentation pass: when the process's resident size grows beyond what the stores
//! account for. It is off unless the program enables it, so the simulator and embedders never depend on resident size.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::actors::runtime::process;
use crate::base::hlc::UnixMs;
use crate::storage::{DefragPass, DefragStep, Store};

/// A pass starts when the overhead has grown by this share of the stores' memory, and by at least `GROWTH_BYTES_MIN`.
const GROWTH_PERCENT: usize = 6;
const GROWTH_BYTES_MIN: usize = 8 * 1024 * 1024;
const CHECK_EVERY_MS: u64 = 100;
const STEP_PAUSE_MS: u64 = 1;
/// After a pass without gain, the next waits this many times its duration, and at least `BACKOFF_MS_MIN`.
const BACKOFF_FACTOR: u64 = 4;
const BACKOFF_MS_MIN: u64 = 500;
/// A node may exceed its memory limit by half, and at least by this much, before it purges eagerly.
const EXCESS_BYTES_MIN: usize = 64 << 20;

static PURGE: OnceLock<fn()> = OnceLock::new();
static SET_EAGER_PURGING: OnceLock<fn(bool)> = OnceLock::new();
/// Memory accounted for by all stores of the process.
static STORED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Enables defragmentation in this process. `purge` must return the calling thread's free pages to the system.
#[doc(hidden)]
pub fn enable_defrag(purge: fn()) {
    PURGE.get_or_init(|| purge);
}

/// Returns the calling thread's free pages to the system, if the allocator can.
pub(crate) fn purge_free_pages() {
    if let Some(purge) = PURGE.get() {
        purge();
    }
}

/// `set` must switch whether all threads return pages to the system as soon as they are free.
#[doc(hidden)]
pub fn enable_eager_purging(set: fn(bool)) {
    SET_EAGER_PURGING.get_or_init(|| set);
}

/// Purges eagerly, which is slower, while the process is far above its memory limit. Otherwise each thread that has
/// copied part of a snapshot keeps some free pages, and together they take a small node past twice its limit.
pub(crate) fn adjust_purging(limit: Option<usize>) {
    let is_far_above = |limit| process::resident_bytes().saturating_sub(limit) > EXCESS_BYTES_MIN.max(limit / 2);
    if let Some(set) = SET_EAGER_PURGING.get() {
        set(limit.is_some_and(is_far_above));
    }
}

/// The defragmentation schedule of one store.
#[derive(Default)]
pub(crate) struct Defrag {
    /// The running pass and its start time.
    pass: Option<(DefragPass, UnixMs)>,
    /// This store's part of `STORED_BYTES`.
    reported_bytes: usize,
    /// `STORED_BYTES` at the last check. An idle node does not read its resident size.
    checked_bytes: usize,
    /// Overhead that the last pass could not remove, such as connection buffers.
    baseline_bytes: usize,
    check_at: UnixMs,
}

impl Drop for Defrag {
    fn drop(&mut self) {
        STORED_BYTES.fetch_sub(self.reported_bytes, Ordering::Relaxed);
    }
}

impl Defrag {
    pub(crate) fn is_running(&self) -> bool {
        self.pass.is_some()
    }

    /// Runs one step if there is fragmentation. Returns when the next step is due.
    pub(crate) fn tick(&mut self, store: &mut Store, now: UnixMs) -> Option<UnixMs> {
        let purge = PURGE.get()?;
        let before = std::mem::replace(&mut self.reported_bytes, store.memory_bytes());
        // The addition wraps too, so this subtracts if the store has shrunk.
        STORED_BYTES.fetch_add(self.reported_bytes.wrapping_sub(before), Ordering::Relaxed);

        if now >= self.check_at {
            self.check_at = now + CHECK_EVERY_MS;
            if self.pass.is_some() {
                // Purging as the pass goes keeps each purge short.
                purge();
            } else if self.has_overhead_grown(STORED_BYTES.load(Ordering::Relaxed), process::resident_bytes) {
                self.pass = Some((DefragPass::default(), now));
            }
        }

        let (pass, started) = self.pass.as_mut()?;
        match pass.step(store) {
            DefragStep::Pending => return Some(now + STEP_PAUSE_MS),
            // Writes during the pass may have left more to free.
            DefragStep::Freed => {
                self.checked_bytes = 0;
                self.baseline_bytes = 0;
            }
            DefragStep::NoGain => {
                self.check_at = now + (now.saturating_sub(*started) * BACKOFF_FACTOR).max(BACKOFF_MS_MIN);
            }
        }

        self.pass = None;
        purge();
        None
    }

    fn has_overhead_grown(&mut self, stored_bytes: usize, resident_bytes: impl FnOnce() -> usize) -> bool {
        if std::mem::replace(&mut self.checked_bytes, stored_bytes) == stored_bytes {
            return false;
        }

        let overhead = resident_bytes().saturating_sub(stored_bytes);
        let has_grown = overhead > self.baseline_bytes + (stored_bytes / 100 * GROWTH_PERCENT).max(GROWTH_BYTES_MIN);
        if has_grown || overhead < self.baseline_bytes {
            self.baseline_bytes = overhead;
        }
        has_grown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_growing_overhead_starts_a_pass() {
        let mut defrag = Defrag::default();
        for (stored_mib, resident_mib, starts) in [
            (1_000, 1_020, false),
            (1_001, 1_200, true),
            (1_000, 1_210, false),
            (999, 1_020, false),
            (900, 1_020, true),
        ] {
            assert_eq!(defrag.has_overhead_grown(stored_mib << 20, || resident_mib << 20), starts, "{resident_mib}");
        }
        assert!(!defrag.has_overhead_grown(900 << 20, || unreachable!("the node is idle")));
    }
}
