//! Detects a disk that neither completes nor fails an operation, by watching the log writer's heartbeat.
//!
//! Time is counted in ticks of 100 ms, so that a pause of the whole process is not mistaken for a stall.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Disk;

/// Ticks without a heartbeat until the disk counts as stalled. An idle writer has a heartbeat every two ticks.
const STALLED_TICKS: u32 = 5;
/// Ticks without a heartbeat until the disk counts as failed: just under the request timeout.
const HUNG_TICKS: u32 = 45;
pub(crate) const HUNG_AFTER: Duration = Duration::from_millis(100 * HUNG_TICKS as u64);
/// Ticks without a stall until the disk is trusted again, so that a very slow disk does not cause constant failovers.
const RECOVERY_TICKS: u32 = 10;

/// The watchdog of one disk.
#[derive(Debug, Default)]
pub(crate) struct Watchdog {
    heartbeats: u64,
    silent_ticks: u32,
    recovery_ticks_left: u32,
}

impl Watchdog {
    /// Updates [`Disk::is_stalled`] and [`Disk::is_failed`]. Returns true if the disk is stalled or was recently.
    pub(crate) fn tick(&mut self, disk: &Disk) -> bool {
        let heartbeats = disk.state.heartbeats.load(Ordering::Relaxed);
        let is_silent = std::mem::replace(&mut self.heartbeats, heartbeats) == heartbeats;
        self.silent_ticks = if is_silent { self.silent_ticks.saturating_add(1) } else { 0 };
        let stalled = self.silent_ticks >= STALLED_TICKS;
        disk.state.stalled.store(stalled, Ordering::Relaxed);
        disk.state.hung.store(self.silent_ticks >= HUNG_TICKS, Ordering::Relaxed);
        self.recovery_ticks_left = if stalled { RECOVERY_TICKS } else { self.recovery_ticks_left.saturating_sub(1) };
        self.recovery_ticks_left > 0
    }
}
