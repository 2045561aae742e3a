//! A high-resolution timer. Poll timeouts have millisecond resolution, which would add latency in an open loop.

use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

/// A pollable `timerfd`.
pub(crate) struct Timer(TimerFd);

impl Timer {
    /// Creates a disarmed timer and registers it.
    pub(crate) fn new(registry: &Registry, token: Token) -> io::Result<Self> {
        let timer = TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC)?;
        registry.register(&mut SourceFd(&timer.as_fd().as_raw_fd()), token, Interest::READABLE)?;
        Ok(Self(timer))
    }

    /// Wakes the poll after `wait`, replacing any previous setting.
    pub(crate) fn set(&mut self, wait: Duration) -> io::Result<()> {
        // A zero duration would disarm the timer.
        let wait = Expiration::OneShot(wait.max(Duration::from_nanos(1)).into());
        self.0.set(wait, TimerSetTimeFlags::empty())?;
        Ok(())
    }
}
