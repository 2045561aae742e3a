//! Repeats requests that fail with a transient error.

use std::time::Duration;

use trellis::client::{Error, ErrorKind};

/// Maximum attempts for a request that fails with a transient error.
pub(crate) const ATTEMPTS_MAX: u32 = 8;
/// Delay between attempts.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns true if the error is transient.
pub(crate) fn is_transient(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::NoQuorum | ErrorKind::Busy | ErrorKind::Shutdown | ErrorKind::Timeout)
}

/// Repeats a request after a transient error.
pub(crate) async fn with_retries<T>(attempt: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    for _ in 1..ATTEMPTS_MAX {
        match attempt().await {
            Err(error) if is_transient(&error) => tokio::time::sleep(RETRY_DELAY).await,
            result => return result,
        }
    }
    attempt().await
}
