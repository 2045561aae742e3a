//! Waits for a condition that no event announces, by polling it. The caller sets the deadline, with a timeout around
//! the wait or as part of the condition.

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
