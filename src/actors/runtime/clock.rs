//! The node's only source of time. `node::time` corrects it against the cluster.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::Notify;
use tokio::time::Instant;
use tokio::time::error::Elapsed;

use crate::base::hlc::UnixMs;
use crate::base::limits::{BLOCKED_MAX, SCRIPT_TIME_MAX};
use crate::base::round_trip::RoundTrip;
use crate::cluster::busy::Busy;

/// The most that long requests add to a deadline. It exceeds the longest script and the longest blocked thread.
const EXTENSION_MAX: Duration = SCRIPT_TIME_MAX.saturating_add(BLOCKED_MAX);

/// Unix time, computed as the wall clock at startup plus elapsed monotonic time plus a correction from the cluster.
/// Steps of the system clock therefore do not affect expiry times.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    started: Instant,
    started_unix: Duration,
    /// Shared by all copies for the lifetime of the process.
    correction: &'static Correction,
    /// Shared in the same way. Timeouts depend on it.
    pub(crate) busy: &'static Busy,
    /// Timeouts between members depend on it too.
    pub(crate) round_trip: RoundTrip,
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
        let (correction, busy) = (Box::leak(Box::default()), Box::leak(Box::default()));
        Self { started: Instant::now(), started_unix, correction, busy, round_trip: RoundTrip::DEFAULT }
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

    #[inline]
    pub(crate) fn uptime_at(&self, instant: Instant) -> Duration {
        instant.saturating_duration_since(self.started)
    }

    /// Lengthens a timeout that has to cover this many round trips to another member.
    #[inline]
    pub(crate) fn allow(&self, timeout: Duration, trips: u64) -> Duration {
        self.round_trip.allow(timeout, trips)
    }

    /// Extends a request's deadline past the long requests that it may be waiting for, or that it is one of.
    #[inline]
    pub(crate) fn extend(&self, deadline: Instant) -> Instant {
        (self.started + self.busy.earliest_deadline()).clamp(deadline, deadline + EXTENSION_MAX)
    }

    /// Returns true if the extended deadline is at most `margin` away.
    pub(crate) fn is_due_within(&self, deadline: Instant, margin: Duration) -> bool {
        let end = self.monotonic() + margin;
        end >= deadline && end >= self.extend(deadline)
    }

    /// Returns true if the extended deadline has passed.
    pub(crate) fn is_past(&self, deadline: Instant) -> bool {
        self.is_due_within(deadline, Duration::ZERO)
    }

    /// Awaits `work` until the extended deadline.
    pub(crate) async fn timeout_at<T>(&self, deadline: Instant, work: impl Future<Output = T>) -> Result<T, Elapsed> {
        let mut work = std::pin::pin!(work);
        loop {
            match tokio::time::timeout_at(self.extend(deadline), &mut work).await {
                Err(_) if !self.is_past(deadline) => {}
                result => return result,
            }
        }
    }

    /// Records progress of a request that began at `started`, so that neither it nor its waiters time out.
    pub(crate) fn note_progress(&self, started: Instant) {
        let now = self.monotonic();
        self.busy.note_progress(now.saturating_duration_since(started), self.uptime_at(now));
    }
}
