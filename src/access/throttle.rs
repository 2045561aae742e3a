//! Throttles failed logins by address. After a few failures, an address gets one attempt per second across all of its
//! connections.

use std::net::IpAddr;
use std::num::NonZeroUsize;

use lru::LruCache;

/// Failures allowed before throttling. Several clients on one host may have an outdated password.
pub const MISTAKES_FREE: u64 = 10;
/// Interval between throttled attempts. One failure also expires per interval.
pub const ATTEMPT_EVERY_MS: u64 = 1_000;
/// Maximum delay. An attempt that would wait longer is rejected without verification.
pub const TURN_MS_MAX: u64 = 4_000;
/// Capacity of the LRU cache of addresses.
const ADDRESSES_MAX: usize = 16 * 1024;

/// The source of an attempt: an IPv4 address, an IPv6 /64 or the Unix socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Origin(Option<IpAddr>);

impl From<Option<IpAddr>> for Origin {
    fn from(address: Option<IpAddr>) -> Self {
        Self(address.map(|address| match address.to_canonical() {
            IpAddr::V6(v6) => IpAddr::V6((u128::from(v6) & !u128::from(u64::MAX)).into()),
            v4 => v4,
        }))
    }
}

/// Too many attempts are already waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooMany;

#[derive(Debug)]
struct Failures {
    /// When all failures will have expired.
    forgotten_ms: u64,
    /// When the next attempt may be made.
    next_ms: u64,
}

impl Failures {
    fn allows_free_attempt(&self, now_ms: u64) -> bool {
        self.forgotten_ms.saturating_sub(now_ms) < MISTAKES_FREE * ATTEMPT_EVERY_MS
    }
}

/// Recent login failures by origin.
#[derive(Debug)]
pub struct Throttle(LruCache<Origin, Failures>);

impl Default for Throttle {
    fn default() -> Self {
        Self(LruCache::new(NonZeroUsize::new(ADDRESSES_MAX).expect("the constant is nonzero")))
    }
}

impl Throttle {
    /// Returns true if the origin is not throttled.
    pub fn is_free(&self, from: Origin, now_ms: u64) -> bool {
        self.0.peek(&from).is_none_or(|failures| failures.allows_free_attempt(now_ms))
    }

    /// Reserves an attempt and returns its delay in milliseconds, or `None` if the origin is not throttled. `now_ms`
    /// must be monotonic.
    ///
    /// # Errors
    /// [`TooMany`]; nothing is reserved.
    pub fn reserve_attempt(&mut self, from: Origin, now_ms: u64) -> Result<Option<u64>, TooMany> {
        let Some(failures) = self.0.get_mut(&from).filter(|failures| !failures.allows_free_attempt(now_ms)) else {
            return Ok(None);
        };
        let wait_ms = failures.next_ms.saturating_sub(now_ms);
        if wait_ms > TURN_MS_MAX {
            return Err(TooMany);
        }
        failures.next_ms = now_ms + wait_ms + ATTEMPT_EVERY_MS;
        Ok(Some(wait_ms))
    }

    /// Records a failed attempt.
    pub fn failed(&mut self, from: Origin, now_ms: u64) {
        let failures = self.0.get_or_insert_mut(from, || Failures { forgotten_ms: now_ms, next_ms: now_ms });
        // Track twice the allowance, so that a short pause does not restore free attempts.
        let max_ms = now_ms + 2 * MISTAKES_FREE * ATTEMPT_EVERY_MS;
        failures.forgotten_ms = (failures.forgotten_ms.max(now_ms) + ATTEMPT_EVERY_MS).min(max_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn origin(n: u8) -> Origin {
        Some(IpAddr::from([10, 0, 0, n])).into()
    }

    #[test]
    fn flood_is_throttled_per_origin() {
        let mut throttle = Throttle::default();
        let mut tried = 0;
        let mut refused = 0;
        // Ten thousand guesses a second from one address, for a minute.
        let mut due = std::collections::VecDeque::new();
        for now in 0..60_000u64 {
            while due.front().is_some_and(|at| *at <= now) {
                due.pop_front();
                tried += 1;
                throttle.failed(origin(1), now);
            }
            for _ in 0..10 {
                match throttle.reserve_attempt(origin(1), now) {
                    Ok(None | Some(0)) => {
                        tried += 1;
                        throttle.failed(origin(1), now);
                    }
                    Ok(Some(wait)) => due.push_back(now + wait),
                    Err(TooMany) => refused += 1,
                }
            }
            assert_eq!(throttle.reserve_attempt(origin(2), now), Ok(None));
        }
        assert!((60..=60 + 2 * MISTAKES_FREE).contains(&tried), "{tried}");
        assert!(refused > 500_000, "{refused}");
    }

    #[test]
    fn ipv6_prefix_is_one_origin() {
        let of = |text: &str| Origin::from(Some(text.parse().unwrap()));
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:1"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("::ffff:10.0.0.1"), origin(1));
        assert_ne!(of("::ffff:10.0.0.1"), of("::ffff:10.0.0.2"));
    }

    proptest! {
        #[test]
        fn delay_is_bounded(steps in prop::collection::vec((0u64..1500, any::<bool>()), 1..200)) {
            let mut throttle = Throttle::default();
            let mut now = 0;
            for (ms, fails) in steps {
                now += ms;
                if let Ok(wait) = throttle.reserve_attempt(origin(1), now) {
                    prop_assert!(wait.unwrap_or(0) <= TURN_MS_MAX);
                    if fails {
                        throttle.failed(origin(1), now);
                    }
                }
            }
        }
    }
}
