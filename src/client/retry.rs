//! The retry policy: which errors are retried, on which node and after what delay.

use std::time::Duration;

use super::error::{Error, ErrorKind};
use crate::base::error::Reason;

/// Maximum number of attempts. The deadline usually ends a call first.
pub(super) const ATTEMPTS_MAX: u32 = 64;
/// Maximum number of retries after `BUSY`. Unlimited retries would keep the cluster overloaded.
const BUSY_MAX: u32 = 5;
/// Initial and maximum delay between attempts.
const PAUSE: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(250)];

/// How to handle an error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetryDecision {
    /// Return the error to the caller.
    Final,
    /// Retry: the operation was not applied and the cause is transient.
    Again,
    /// Retry on another node: the operation was not applied and the cause is specific to this node.
    Elsewhere,
}

/// Decides how to handle `error`. `busy` is the number of earlier `BUSY` replies.
pub(super) fn classify(error: &Error, busy: u32) -> RetryDecision {
    match error.kind() {
        ErrorKind::Shutdown => RetryDecision::Elsewhere,
        ErrorKind::Busy if busy < BUSY_MAX => RetryDecision::Again,
        ErrorKind::Timeout if error.parsed().reason == Reason::Late => RetryDecision::Again,
        _ => RetryDecision::Final,
    }
}

/// Returns the delay after `attempt`, counted from 0. The first retry is immediate if it can go to another replica.
pub(super) fn pause(attempt: u32, may_go_elsewhere: bool, jitter: f64) -> Duration {
    if attempt == 0 && may_go_elsewhere {
        return Duration::ZERO;
    }
    let ceiling = PAUSE[0].saturating_mul(1 << attempt.min(16)).min(PAUSE[1]);
    ceiling.mul_f64(0.5 + jitter.clamp(0.0, 1.0) / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_transient_rejections_are_retried() {
        for (line, verdict) in [
            ("BUSY the node is overloaded, nothing was done", RetryDecision::Again),
            ("SHUTDOWN the node is stopping, nothing was done", RetryDecision::Elsewhere),
            ("TIMEOUT the coordinator came too late to begin, applied: no", RetryDecision::Again),
            ("TIMEOUT replicas did not answer in time, applied: no", RetryDecision::Final),
            ("TIMEOUT replicas did not acknowledge the write in time, applied: unknown", RetryDecision::Final),
            ("NOQUORUM too few replicas took the write, applied: unknown", RetryDecision::Final),
            ("NOQUORUM too few replicas of the key can be reached, applied: no", RetryDecision::Final),
            ("OOM", RetryDecision::Final),
            ("ERR value is not an integer or out of range", RetryDecision::Final),
        ] {
            assert_eq!(classify(&Error::from_line(line.as_bytes()), 0), verdict, "{line}");
        }
    }

    #[test]
    fn busy_retries_are_bounded() {
        let busy = Error::from_line(b"BUSY");
        let tried = (0..100).take_while(|n| classify(&busy, *n) == RetryDecision::Again).count();
        assert_eq!(tried, BUSY_MAX as usize);
    }

    proptest! {
        #[test]
        fn waits_grow_within_bounds(attempt in 0..ATTEMPTS_MAX, jitter in 0f64..1.0) {
            let wait = pause(attempt, false, jitter);
            prop_assert!(wait >= PAUSE[0] / 2 && wait <= PAUSE[1]);
            prop_assert!(pause(attempt + 1, false, jitter) >= wait);
            prop_assert_eq!(pause(0, true, jitter), Duration::ZERO);
        }
    }
}
