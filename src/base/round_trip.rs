//! The `--max-round-trip` setting, which lengthens the timeouts between members.

use std::time::Duration;

use super::limits::{CALL_BEGINS_MAX, DIAL_TIMEOUT, LINK_SILENCE_MAX, LINK_STALL_MAX};

/// The longest round trip that a cluster tolerates. Timeout constants are sized for the default, and [`Self::allow`]
/// lengthens them for a higher bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RoundTrip {
    ms: u16,
}

impl Default for RoundTrip {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl RoundTrip {
    pub(crate) const DEFAULT: Self = Self { ms: 100 };
    /// Beyond this, a failover at `quorum` no longer fits in the request timeout.
    pub(crate) const MAX: Self = Self { ms: 500 };

    /// The nearest bound between the default and the maximum.
    pub(crate) fn new(bound: Duration) -> Self {
        Self { ms: u16::try_from(bound.as_millis()).unwrap_or(u16::MAX) }.clamp(Self::DEFAULT, Self::MAX)
    }

    pub(crate) fn bound(self) -> Duration {
        Duration::from_millis(self.ms.into())
    }

    /// How much the bound exceeds the default.
    #[inline]
    pub(crate) fn excess_ms(self) -> u64 {
        (self.ms - Self::DEFAULT.ms).into()
    }

    pub(crate) fn is_raised(self) -> bool {
        self > Self::DEFAULT
    }

    /// Lengthens a timeout that has to cover this many round trips.
    #[inline]
    pub(crate) fn allow(self, timeout: Duration, trips: u64) -> Duration {
        timeout + Duration::from_millis(self.allow_ms(0, trips))
    }

    #[inline]
    pub(crate) fn allow_ms(self, timeout_ms: u64, trips: u64) -> u64 {
        timeout_ms + trips * self.excess_ms()
    }

    /// Lengthens the period of a timer whose timeouts take ten ticks or more.
    pub(crate) fn tick(self, period: Duration) -> Duration {
        period + Duration::from_millis(self.excess_ms() / 4)
    }

    /// By how much to multiply a batch of bulk data that waits for several round trips.
    pub(crate) fn batch_factor(self) -> usize {
        1 + self.excess_ms() as usize / 50
    }

    /// The timeout for each step of opening a connection.
    pub(crate) fn dial_timeout(self) -> Duration {
        self.allow(DIAL_TIMEOUT, 2)
    }

    /// Covers a ping and the retransmission of a lost packet.
    #[inline]
    pub(crate) fn link_silence(self) -> Duration {
        self.allow(LINK_SILENCE_MAX, 3)
    }

    pub(crate) fn link_stall(self) -> Duration {
        self.allow(LINK_STALL_MAX, 3)
    }

    /// Covers the one-way delay, the error in the peer's clock offset, and its quorum read.
    #[inline]
    pub(crate) fn call_begins(self) -> Duration {
        self.allow(CALL_BEGINS_MAX, 3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_raised_bound_changes_timeouts() {
        let silence = |ms| RoundTrip::new(Duration::from_millis(ms)).link_silence().as_millis();
        assert_eq!([1, 100, 300, 500, 100_000].map(silence), [200, 200, 800, 1_400, 1_400]);
    }
}
