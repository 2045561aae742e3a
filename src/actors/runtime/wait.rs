//! Waits between the checks of a condition that no event announces, and between the attempts of a request. The caller
//! sets the deadline, with a timeout around the wait or as part of its checks.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tokio::time::sleep;

/// Checks the condition at once, and then after each `interval`.
pub(crate) async fn wait_until(interval: Duration, is_met: &dyn Fn() -> bool) {
    while !is_met() {
        sleep(interval).await;
    }
}

/// Like [`wait_until`], for a check that itself has to wait. The interval begins when the check ends.
pub(crate) async fn wait_until_async<'a>(interval: Duration, is_met: &dyn Fn() -> LocalBoxFuture<'a, bool>) {
    while !is_met().await {
        sleep(interval).await;
    }
}

/// Paces and counts the attempts of one request. The caller decides which failures to retry.
pub(crate) struct Backoff {
    /// The delay before a retry, given the number of earlier retries.
    delay: fn(u32) -> Duration,
    retries: u32,
    attempts_max: u32,
}

impl Backoff {
    pub(crate) const fn new(attempts_max: u32, delay: fn(u32) -> Duration) -> Self {
        Self { delay, retries: 0, attempts_max }
    }

    /// For attempts that only a deadline bounds.
    pub(crate) const fn until_deadline(delay: fn(u32) -> Duration) -> Self {
        Self::new(u32::MAX, delay)
    }

    pub(crate) fn next_delay(&self) -> Duration {
        (self.delay)(self.retries)
    }

    /// Waits for the next attempt. Returns false at once if none is left.
    pub(crate) async fn wait(&mut self) -> bool {
        if self.retries + 1 >= self.attempts_max {
            return false;
        }
        let delay = self.next_delay();
        self.retries += 1;
        // Even a sleep of zero lasts until the timer's next tick.
        if !delay.is_zero() {
            sleep(delay).await;
        }
        true
    }
}
