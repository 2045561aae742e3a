//! Records until when clients are paused, and whether the pause includes reads.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::base::hlc::UnixMs;
use crate::commands::session::control::Pause;

/// Maximum pause in milliseconds, so that a forgotten pause eventually ends.
const PAUSE_MS_MAX: u64 = 60 * 60 * 1000;

/// Node-wide pause state, checked before commands are executed.
#[derive(Debug, Default)]
pub(in crate::actors::connection) struct PauseState {
    /// End of the pause in Unix milliseconds, or 0. The two fields need not change atomically: a race only shifts the
    /// pause slightly for one command.
    until: AtomicU64,
    everything: AtomicBool,
}

impl PauseState {
    /// Starts a pause. As in Redis, an existing pause can only get longer or stricter. Returns the requested end time.
    pub(in crate::actors::connection) fn begin(&self, pause: Pause, now: UnixMs) -> UnixMs {
        if !pause.writes_only {
            self.everything.store(true, Ordering::Relaxed);
        }
        let until = now.saturating_add(pause.timeout_ms.min(PAUSE_MS_MAX));
        self.until.fetch_max(until, Ordering::Relaxed);
        until
    }

    /// Ends the pause if its end time is still `until`. An extended pause continues.
    pub(in crate::actors::connection) fn end_if_unchanged(&self, until: UnixMs) {
        if self.until.compare_exchange(until, 0, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            self.everything.store(false, Ordering::Relaxed);
        }
    }

    /// Ends any pause.
    pub(in crate::actors::connection) fn end(&self) {
        self.until.store(0, Ordering::Relaxed);
        self.everything.store(false, Ordering::Relaxed);
    }

    /// Returns true if a pause may be active. This fast path avoids reading the clock.
    pub(in crate::actors::connection) fn is_set(&self) -> bool {
        self.until.load(Ordering::Relaxed) != 0
    }

    /// Returns true if a command must wait. `writes` says whether it is a write.
    pub(in crate::actors::connection) fn blocks(&self, writes: bool, now: UnixMs) -> bool {
        let until = self.until.load(Ordering::Relaxed);
        if until != 0 && until <= now {
            self.end_if_unchanged(until);
        }
        now < until && (writes || self.everything.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_pause_allows_reads_and_expires() {
        let state = PauseState::default();
        assert!(!state.is_set() && !state.blocks(true, 0));
        state.begin(Pause { timeout_ms: 10, writes_only: true }, 100);
        assert!(state.blocks(true, 109) && !state.blocks(false, 109));
        assert!(state.is_set() && !state.blocks(true, 110) && !state.is_set());
    }

    #[test]
    fn a_second_pause_makes_the_first_no_shorter_and_no_milder() {
        let state = PauseState::default();
        state.begin(Pause { timeout_ms: 10, writes_only: false }, 100);
        state.begin(Pause { timeout_ms: 5, writes_only: true }, 100);
        assert!(state.blocks(false, 109));
        state.end();
        assert!(!state.blocks(true, 101));
    }

    #[test]
    fn ending_the_original_pause_keeps_its_extension() {
        let state = PauseState::default();
        let until = state.begin(Pause { timeout_ms: 10, writes_only: false }, 100);
        state.begin(Pause { timeout_ms: 50, writes_only: true }, 100);
        state.end_if_unchanged(until);
        assert!(state.blocks(true, 120));
        state.end_if_unchanged(150);
        assert!(!state.is_set());
    }

    #[test]
    fn the_longest_pause_is_bounded() {
        let state = PauseState::default();
        state.begin(Pause { timeout_ms: u64::MAX, writes_only: false }, 100);
        assert!(state.blocks(false, 99 + PAUSE_MS_MAX) && !state.blocks(false, 100 + PAUSE_MS_MAX));
    }
}
