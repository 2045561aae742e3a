//! The node's only source of time. `node::time` corrects it against the cluster.
//!
//! Versions, leases and stored deadlines are in cluster time, which does not follow steps of the system clock. Wall time
//! does, and is only for the times that clients give or see.

use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::time::{ClockId, clock_gettime};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio::time::error::Elapsed;

use crate::base::hlc::UnixMs;
use crate::base::limits::{BLOCKED_MAX, LINK_SILENCE_MAX, REQUEST_TIMEOUT, SCRIPT_TIME_MAX};
use crate::base::mutex::lock;
use crate::base::round_trip::RoundTrip;
use crate::base::wall::WallOffset;
use crate::cluster::busy::Busy;
use crate::cluster::freeze::Freezes;
use crate::cluster::system_clocks::SystemClocks;
use crate::protocol::datagram::WallSetting;

/// The most that long requests add to a deadline. It exceeds the longest script and the longest blocked thread.
const EXTENSION_MAX: Duration = SCRIPT_TIME_MAX.saturating_add(BLOCKED_MAX);

#[cfg(target_os = "linux")]
const LEASE_CLOCK: ClockId = ClockId::CLOCK_BOOTTIME;
#[cfg(not(target_os = "linux"))]
const LEASE_CLOCK: ClockId = ClockId::CLOCK_MONOTONIC;

/// Unix time, computed as the system clock at startup plus elapsed monotonic time plus a correction from the cluster.
/// Steps of the system clock therefore do not affect expiry times.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    started: Instant,
    started_unix: Duration,
    /// Shared by all copies for the lifetime of the process.
    shared: &'static Shared,
    /// Shared in the same way. Timeouts depend on it.
    pub(crate) busy: &'static Busy,
    /// Timeouts between members depend on it too.
    pub(crate) round_trip: RoundTrip,
}

#[derive(Debug, Default)]
struct Shared {
    correction_ms: AtomicI64,
    freezes: Freezes,
    system_clocks: Mutex<SystemClocks>,
    /// A copy of the offset in `system_clocks`.
    wall_offset_ms: AtomicI64,
    /// The steps of a simulated system clock. `None` for the operating system's.
    simulated_steps_ms: Option<AtomicI64>,
    /// By how much a simulated lease clock is slow.
    simulated_drift_percent: AtomicU64,
    check_requested: Notify,
}

/// Reads the system clock. A time before 1970 is treated as the epoch, so that the node keeps running.
fn system_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

impl Clock {
    /// The operating system's clock.
    pub fn os() -> Self {
        Self::starting(system_time(), None)
    }

    /// A clock that shows `unix_ms` now and follows the runtime's time, which a simulator drives.
    pub fn starting_at(unix_ms: UnixMs) -> Self {
        Self::starting(Duration::from_millis(unix_ms), Some(AtomicI64::new(0)))
    }

    fn starting(started_unix: Duration, simulated_steps_ms: Option<AtomicI64>) -> Self {
        let shared = Box::leak(Box::new(Shared { simulated_steps_ms, ..Shared::default() }));
        let busy = Box::leak(Box::default());
        Self { started: Instant::now(), started_unix, shared, busy, round_trip: RoundTrip::DEFAULT }
    }

    /// Sets this clock and all its copies forward, or back.
    pub fn move_by(&self, ms: i64) {
        self.shared.correction_ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// The total correction so far. A change invalidates the clock offsets that peers have measured.
    pub fn moved_ms(&self) -> i64 {
        self.shared.correction_ms.load(Ordering::Relaxed)
    }

    /// By how much the machine's system clock is ahead of this one, in milliseconds.
    pub fn wall_ahead_ms(&self) -> i64 {
        i64::try_from(system_time().as_millis()).unwrap_or(i64::MAX).saturating_sub_unsigned(self.unix_ms())
    }

    /// Like [`Self::wall_ahead_ms`], also for a simulated machine.
    pub(crate) fn system_ahead_ms(&self) -> i64 {
        let simulated = self.shared.simulated_steps_ms.as_ref();
        simulated.map_or_else(|| self.wall_ahead_ms(), |steps| steps.load(Ordering::Relaxed) - self.moved_ms())
    }

    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn is_simulated(&self) -> bool {
        self.shared.simulated_steps_ms.is_some()
    }

    /// Steps the system clock of a machine that [`Self::starting_at`] simulates.
    #[doc(hidden)]
    pub fn step_system_clock(&self, ms: i64) {
        if let Some(steps) = &self.shared.simulated_steps_ms {
            steps.fetch_add(ms, Ordering::Relaxed);
        }
    }

    /// Reads or changes what this node knows about the members' system clocks.
    pub(crate) fn with_system_clocks<T>(&self, change: impl FnOnce(&mut SystemClocks) -> T) -> T {
        let mut clocks = lock(&self.shared.system_clocks);
        let result = change(&mut clocks);
        self.shared.wall_offset_ms.store(clocks.setting.offset.0, Ordering::Relaxed);
        result
    }

    pub(crate) fn wall_setting(&self) -> WallSetting {
        lock(&self.shared.system_clocks).setting
    }

    #[inline]
    pub(crate) fn wall_offset(&self) -> WallOffset {
        WallOffset(self.shared.wall_offset_ms.load(Ordering::Relaxed))
    }

    /// Wall time in Unix milliseconds.
    pub(crate) fn wall_ms(&self) -> UnixMs {
        self.wall_offset().to_wall(self.unix_ms())
    }

    /// The wall time of the start.
    pub(crate) fn started_wall_ms(&self) -> UnixMs {
        self.wall_ms().saturating_sub(self.uptime().as_millis() as u64)
    }

    pub(crate) fn wall_us(&self) -> u64 {
        self.wall_offset().to_wall_us(self.unix_us())
    }

    /// Requests a clock check after a peer's timestamp was found to be far ahead.
    pub fn request_check(&self) {
        self.shared.check_requested.notify_one();
    }

    /// Waits for the next call to [`Self::request_check`].
    pub async fn check_requested(&self) {
        self.shared.check_requested.notified().await;
    }

    /// Cluster time in Unix milliseconds.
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

    /// Cluster time in Unix microseconds.
    pub fn unix_us(&self) -> u64 {
        let us = u64::try_from((self.started_unix + self.started.elapsed()).as_micros()).unwrap_or(u64::MAX);
        us.saturating_add_signed(self.moved_ms().saturating_mul(1_000))
    }

    /// A point on the monotonic clock, for deadlines of requests.
    pub fn monotonic(&self) -> Instant {
        Instant::now()
    }

    /// The clock of read leases, in microseconds. Unlike [`Self::monotonic`], it counts a suspend of the machine.
    pub(crate) fn lease_us(&self) -> u64 {
        if self.shared.simulated_steps_ms.is_some() {
            let percent = 100 - self.shared.simulated_drift_percent.load(Ordering::Relaxed);
            return self.uptime().as_micros() as u64 * percent / 100;
        }
        Duration::from(clock_gettime(LEASE_CLOCK).expect("the system has this clock")).as_micros() as u64
    }

    /// Slows the lease clock of a machine that [`Self::starting_at`] simulates. Call it before the node starts.
    #[doc(hidden)]
    pub fn slow_lease_clock(&self, percent: u64) {
        self.shared.simulated_drift_percent.store(percent.min(100), Ordering::Relaxed);
    }

    /// Time since the start.
    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    #[inline]
    pub(crate) fn uptime_at(&self, instant: Instant) -> Duration {
        instant.saturating_duration_since(self.started)
    }

    #[inline]
    pub(crate) fn freezes(&self) -> &Freezes {
        &self.shared.freezes
    }

    /// Returns true if the process was frozen since the start of the client request that has this deadline.
    #[inline]
    pub(crate) fn was_frozen_during(&self, deadline: Instant, now: Instant) -> bool {
        self.freezes().has_occurred_since(self.uptime_at(deadline).saturating_sub(REQUEST_TIMEOUT), self.uptime_at(now))
    }

    /// The deadline of a request with its own timeout. It is never so early that the request seems to precede a freeze.
    #[inline]
    pub(crate) fn deadline_after(&self, timeout: Duration) -> Instant {
        let now = self.monotonic();
        let deadline = now + timeout;
        if self.was_frozen_during(deadline, now) { now + REQUEST_TIMEOUT } else { deadline }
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

    /// Like [`Self::note_progress`], for a huge frame from a peer. The heartbeats behind it cannot be answered yet.
    pub(crate) fn note_transfer(&self, started: Instant) {
        self.note_progress(started);
        self.busy.report_blocked_until(self.uptime() + LINK_SILENCE_MAX);
    }
}
