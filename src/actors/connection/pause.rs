//! Delays client commands during `CLIENT PAUSE` and at startup. A pause applies to all clients of the node, but not to
//! peers.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::base::counters::Counter;
use crate::base::hlc::UnixMs;
use crate::cluster::view::View;
use crate::protocol::resp::control::Pause;

use super::Door;
use super::handles::Handles;

/// Maximum pause in milliseconds, so that a forgotten pause eventually ends.
pub(super) const PAUSE_MS_MAX: u64 = 60 * 60 * 1000;

/// Node-wide pause state, checked before commands are executed.
#[derive(Debug, Default)]
pub(super) struct Pausing {
    /// End of the pause in Unix milliseconds, or 0. The two fields need not change atomically: a race only shifts the
    /// pause slightly for one command.
    until: AtomicU64,
    everything: AtomicBool,
}

impl Pausing {
    /// Starts a pause. As in Redis, an existing pause can only get longer or stricter. Returns the requested end time.
    pub(super) fn begin(&self, pause: Pause, now: UnixMs) -> UnixMs {
        if !pause.writes_only {
            self.everything.store(true, Ordering::Relaxed);
        }
        let until = now.saturating_add(pause.timeout_ms.min(PAUSE_MS_MAX));
        self.until.fetch_max(until, Ordering::Relaxed);
        until
    }

    /// Ends the pause if its end time is still `until`. An extended pause continues.
    fn end_that(&self, until: UnixMs) {
        if self.until.compare_exchange(until, 0, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            self.everything.store(false, Ordering::Relaxed);
        }
    }

    /// Ends any pause.
    pub(super) fn end(&self) {
        self.until.store(0, Ordering::Relaxed);
        self.everything.store(false, Ordering::Relaxed);
    }

    /// Returns true if a pause may be active. This fast path avoids reading the clock.
    pub(super) fn is_set(&self) -> bool {
        self.until.load(Ordering::Relaxed) != 0
    }

    /// Returns true if a command must wait. `writes` says whether it is a write.
    pub(super) fn holds(&self, writes: bool, now: UnixMs) -> bool {
        let until = self.until.load(Ordering::Relaxed);
        if until != 0 && until <= now {
            self.end_that(until);
        }
        now < until && (writes || self.everything.load(Ordering::Relaxed))
    }
}

/// The error for a request whose deadline passes during a pause.
const HELD_UP: &str = "TIMEOUT clients are paused (CLIENT PAUSE), applied: no";
/// Interval at which a delayed command rechecks the pause.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Returns true if a command must wait. `writes` says whether it is a write.
pub(super) fn holds(door: &Door, writes: bool) -> bool {
    door.handles.census.pausing.holds(writes, door.now())
}

/// Waits until the pause no longer applies or the node stops.
pub(super) async fn wait_out(door: &Door, writes: bool) {
    while holds(door, writes) && !door.is_stopping() {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Like [`wait_out`], with a deadline.
///
/// # Errors
/// Returns [`HELD_UP`] if the deadline passes. Nothing is applied.
pub(super) async fn wait_out_until(door: &Door, writes: bool, deadline: Instant) -> Result<(), &'static str> {
    // Avoid creating a timer when there is no pause.
    if !door.handles.census.pausing.is_set() {
        return Ok(());
    }
    tokio::time::timeout_at(deadline, wait_out(door, writes)).await.map_err(|_| {
        door.count(Counter::Timeout);
        HELD_UP
    })
}

/// Maximum startup delay for clients, many times the usual time to contact peers. The node then serves without them.
const MEETING_MAX: Duration = Duration::from_secs(2);
/// How much longer clients wait for members that may be down. Pub/sub needs all members, not just one for each key.
const REMAINING_MEMBERS_MAX: Duration = Duration::from_millis(300);
/// Interval between checks for reachable peers at startup.
const MET_EVERY: Duration = Duration::from_millis(5);

/// Pauses clients at startup until the node reaches a replica of every partition. Otherwise reads would miss existing
/// keys and writes would go to the wrong node.
pub fn hold_until_met(handles: &Handles) {
    let everything = Pause { timeout_ms: MEETING_MAX.as_millis() as u64, writes_only: false };
    let until = handles.census.pausing.begin(everything, handles.clock.unix_ms());
    let (view, census) = (handles.view.clone(), handles.census.clone());
    actix::spawn(async move {
        let wait_for = async |condition: fn(&View) -> bool| {
            while !condition(&view.load()) {
                tokio::time::sleep(MET_EVERY).await;
            }
        };
        let _ = tokio::time::timeout(MEETING_MAX, wait_for(View::reaches_all)).await;
        let all_alive = wait_for(|view| view.current_members().all(|(peer, _)| view.is_alive(peer)));
        let _ = tokio::time::timeout(REMAINING_MEMBERS_MAX, all_alive).await;
        census.pausing.end_that(until);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_pause_allows_reads_and_expires() {
        let pausing = Pausing::default();
        assert!(!pausing.is_set() && !pausing.holds(true, 0));
        pausing.begin(Pause { timeout_ms: 10, writes_only: true }, 100);
        assert!(pausing.holds(true, 109) && !pausing.holds(false, 109));
        assert!(pausing.is_set() && !pausing.holds(true, 110) && !pausing.is_set());
    }

    #[test]
    fn a_second_pause_makes_the_first_no_shorter_and_no_milder() {
        let pausing = Pausing::default();
        pausing.begin(Pause { timeout_ms: 10, writes_only: false }, 100);
        pausing.begin(Pause { timeout_ms: 5, writes_only: true }, 100);
        assert!(pausing.holds(false, 109));
        pausing.end();
        assert!(!pausing.holds(true, 101));
    }

    #[test]
    fn ending_the_original_pause_keeps_its_extension() {
        let pausing = Pausing::default();
        let until = pausing.begin(Pause { timeout_ms: 10, writes_only: false }, 100);
        pausing.begin(Pause { timeout_ms: 50, writes_only: true }, 100);
        pausing.end_that(until);
        assert!(pausing.holds(true, 120));
        pausing.end_that(150);
        assert!(!pausing.is_set());
    }

    #[test]
    fn the_longest_pause_is_bounded() {
        let pausing = Pausing::default();
        pausing.begin(Pause { timeout_ms: u64::MAX, writes_only: false }, 100);
        assert!(pausing.holds(false, 99 + PAUSE_MS_MAX) && !pausing.holds(false, 100 + PAUSE_MS_MAX));
    }
}
