//! The node's only source of time. `node::time` corrects it against the cluster.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::base::hlc::UnixMs;

/// Unix time, computed as the wall clock at startup plus elapsed monotonic time plus a correction from the cluster.
/// Steps of the system clock therefore do not affect expiry times.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    started: Instant,
    started_unix: Duration,
    /// Shared by all copies for the lifetime of the process.
    correction: &'static Correction,
}

#[derive(Debug, Default)]
struct Correction {
    ms: AtomicI64,
    check_requested: Notify,
}

/// Reads the wall clock. A time before 1970 is treated as the epoch, so that the node keeps running.
fn wall() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

impl Clock {
    /// The operating system's clock.
    pub fn os() -> Self {
        Self::starting(wall())
    }

    /// A clock that shows `unix_ms` now and follows the runtime's time, which a simulator drives.
    pub fn starting_at(unix_ms: UnixMs) -> Self {
        Self::starting(Duration::from_millis(unix_ms))
    }

    fn starting(started_unix: Duration) -> Self {
        Self { started: Instant::now(), started_unix, correction: Box::leak(Box::default()) }
    }

    /// Sets this clock and all its copies forward, or back.
    pub fn move_by(&self, ms: i64) {
        self.correction.ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// The total correction so far. A change invalidates the clock offsets that peers have measured.
    pub fn moved_ms(&self) -> i64 {
        self.correction.ms.load(Ordering::Relaxed)
    }

    /// By how much the machine's wall clock is ahead of this one, in milliseconds.
    pub fn wall_ahead_ms(&self) -> i64 {
        i64::try_from(wall().as_millis()).unwrap_or(i64::MAX).saturating_sub_unsigned(self.unix_ms())
    }

    /// Requests a clock check after a peer's timestamp was found to be far ahead.
    pub fn request_check(&self) {
        self.correction.check_requested.notify_one();
    }

    /// Waits for the next call to [`Self::request_check`].
    pub async fn check_requested(&self) {
        self.correction.check_requested.notified().await;
    }

    /// Unix milliseconds.
    pub fn unix_ms(&self) -> UnixMs {
        self.both().1
    }

    /// Returns monotonic and Unix time from a single clock read.
    pub fn both(&self) -> (Instant, UnixMs) {
        let now = Instant::now();
        let unix = self.started_unix + now.saturating_duration_since(self.started);
        let unix_ms = u64::try_from(unix.as_millis()).unwrap_or(UnixMs::MAX);
        (now, unix_ms.saturating_add_signed(self.moved_ms()))
    }

    /// Unix microseconds, for `TIME`.
    pub fn unix_us(&self) -> u64 {
        let us = u64::try_from((self.started_unix + self.started.elapsed()).as_micros()).unwrap_or(u64::MAX);
        us.saturating_add_signed(self.moved_ms().saturating_mul(1_000))
    }

    /// A point on the monotonic clock, for deadlines of requests.
    pub fn monotonic(&self) -> Instant {
        Instant::now()
    }

    /// Time since the start.
    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }
}

// Aliases for names of release 0.1.0.
#[doc(hidden)]
impl Clock {
    #[deprecated(note = "renamed to `request_check`")]
    pub fn doubt(&self) {
        Self::request_check(self)
    }
    #[deprecated(note = "renamed to `check_requested`")]
    pub async fn doubted(&self) {
        Self::check_requested(self).await
    }
}
