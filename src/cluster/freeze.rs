//! Detects that the whole process was frozen. See ADR 0045.
//!
//! The liveness thread and the routers report that they run, so a slow command is not a freeze. Whichever thread runs
//! first afterwards records the freeze, before it acts on a request.

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::link::Moment;
use crate::base::mutex::lock;

/// A longer time in which no thread runs is a freeze.
const GAP_MAX: Duration = Duration::from_secs(1);
/// News that this node was replaced refers to a freeze that ended at most this long ago.
const REPLACED_WITHIN: Duration = Duration::from_secs(3);

/// A time during which the process did not run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Freeze {
    pub(crate) ended: Moment,
    /// The end of the latest freeze in which the other members marked this node down or chose another master.
    pub(crate) replaced: Moment,
}

/// What the threads of one node know about its freezes.
#[derive(Debug, Default)]
pub(crate) struct Freezes {
    /// When a thread last ran, and when the latest freeze ended, in milliseconds of uptime.
    ran_ms: AtomicU64,
    ended_ms: AtomicU64,
    latest: Mutex<Freeze>,
}

#[inline]
fn to_ms(moment: Moment) -> u64 {
    moment.as_secs() * 1_000 + u64::from(moment.subsec_millis())
}

impl Freezes {
    /// Records that a thread runs. Detection starts with the first call.
    pub(crate) fn note_running(&self, now: Moment) {
        self.has_occurred_since(now, now);
        self.ran_ms.fetch_max(to_ms(now).max(1), SeqCst);
    }

    /// Returns true if a freeze ended after `since`.
    #[inline]
    pub(crate) fn has_occurred_since(&self, since: Moment, now: Moment) -> bool {
        if to_ms(now) > self.ran_ms.load(SeqCst) + to_ms(GAP_MAX) {
            self.record(now);
        }
        to_ms(since) < self.ended_ms.load(SeqCst) && !injected_bug!(ExtraBug::IgnoredFreeze)
    }

    #[cold]
    fn record(&self, now: Moment) {
        let mut latest = lock(&self.latest);
        let ran_ms = self.ran_ms.load(SeqCst);
        if ran_ms != 0 && to_ms(now) > ran_ms + to_ms(GAP_MAX) {
            latest.ended = Duration::from_millis(to_ms(now));
            self.ended_ms.store(to_ms(now), SeqCst);
            self.ran_ms.fetch_max(to_ms(now), SeqCst);
        }
    }

    /// Records that the other members have marked this node down or chosen another master.
    pub(crate) fn note_replaced(&self, now: Moment, reason: &str) {
        self.note_running(now);
        let mut latest = lock(&self.latest);
        if now < latest.ended + REPLACED_WITHIN && latest.replaced < latest.ended {
            tracing::warn!(reason, "closing the client connections from before a freeze");
            latest.replaced = latest.ended;
        }
    }

    /// The latest freeze. Its times are zero if there was none.
    pub(crate) fn latest(&self) -> Freeze {
        *lock(&self.latest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Moment {
        Duration::from_millis(ms)
    }

    #[test]
    fn only_a_gap_of_over_a_second_is_a_freeze() {
        let freezes = Freezes::default();
        assert!(!freezes.has_occurred_since(ms(0), ms(5_000)), "loading the data may take long");
        freezes.note_running(ms(5_000));
        freezes.note_running(ms(6_000));
        assert!(!freezes.has_occurred_since(ms(0), ms(7_000)));
        assert!(freezes.has_occurred_since(ms(6_000), ms(7_001)));
        assert!(!freezes.has_occurred_since(ms(7_001), ms(7_002)));
    }

    #[test]
    fn a_replacement_belongs_to_a_recent_freeze() {
        let freezes = Freezes::default();
        freezes.note_running(ms(100));
        freezes.note_replaced(ms(4_000), "");
        assert_eq!(freezes.latest(), Freeze { ended: ms(4_000), replaced: ms(4_000) });
        for n in 12..20 {
            freezes.note_running(ms(n * 500));
        }
        freezes.note_replaced(ms(10_000), "");
        assert_eq!(freezes.latest(), Freeze { ended: ms(6_000), replaced: ms(4_000) });
    }
}
