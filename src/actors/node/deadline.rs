//! The timeout that detects hung components during shutdown.

use std::pin::pin;
use std::time::Duration;

/// A process pause uses at most this much of a timeout.
const SLICE: Duration = Duration::from_millis(50);

/// Waits up to `limit` for `future`. Time during which the process is paused does not count, because the awaited
/// component cannot run then.
pub(super) async fn timeout_ignoring_pauses<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    for _ in 0..limit.as_millis().div_ceil(SLICE.as_millis()) {
        if let Ok(output) = tokio::time::timeout(SLICE, &mut future).await {
            return Some(output);
        }
    }
    None
}
