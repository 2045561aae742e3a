//! The client's only access to the system clocks.

use std::time::{SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use crate::base::hlc::UnixMs;

/// The monotonic time.
pub(super) fn now() -> Instant {
    Instant::now()
}

/// The wall-clock time. Used only to check that a command's expiry time is in range, never for scheduling.
pub(super) fn unix_ms() -> UnixMs {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(UnixMs::MAX)
}
