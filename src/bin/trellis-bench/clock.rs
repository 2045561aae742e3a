//! A monotonic clock in nanoseconds since the start of a run.

use std::time::{Duration, Instant};

/// Measures time since its creation. Copies share the origin.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock(Instant);

impl Clock {
    /// Starts a clock at zero.
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    /// Returns the elapsed nanoseconds.
    pub(crate) fn now(self) -> u64 {
        nanos(self.0.elapsed())
    }

    /// Returns the time until `at`, or zero if it has passed.
    pub(crate) fn until(self, at: u64) -> Duration {
        Duration::from_nanos(at.saturating_sub(self.now()))
    }
}

/// Converts a duration to nanoseconds, saturating at 584 years.
pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
