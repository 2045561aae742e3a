//! Converts between cluster time, which never jumps, and the wall time that clients give and see. See ADR 0045.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::hlc::UnixMs;
use super::op::{Expiry, ExpiryTime, absolute};

/// The absolute times that stand for stored deadlines. Older releases pass on any negative time that a client gives.
const STORED: Range<i64> = -(0x5452 << 48)..-(0x5451 << 48);

/// By how many milliseconds wall time is ahead of cluster time. It is 0 until the system clocks are corrected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct WallOffset(pub(crate) i64);

impl WallOffset {
    #[inline]
    pub(crate) fn is_zero(&self) -> bool {
        self.0 == 0
    }

    #[inline]
    pub(crate) fn to_wall(self, cluster_ms: UnixMs) -> UnixMs {
        cluster_ms.saturating_add_signed(self.0)
    }

    pub(crate) fn to_wall_us(self, cluster_us: u64) -> u64 {
        cluster_us.saturating_add_signed(self.0.saturating_mul(1_000))
    }

    #[inline]
    pub(crate) fn to_cluster(self, wall_ms: UnixMs) -> UnixMs {
        wall_ms.saturating_add_signed(self.0.saturating_neg())
    }

    /// The cluster time at which a key expires.
    #[inline]
    pub(crate) fn deadline(self, time: ExpiryTime, now: UnixMs) -> UnixMs {
        match time {
            ExpiryTime::In(_) => absolute(time, now),
            ExpiryTime::At(wall @ 0..) => self.to_cluster(wall.cast_unsigned()),
            ExpiryTime::At(marked) if STORED.contains(&marked) => (marked - STORED.start).cast_unsigned(),
            ExpiryTime::At(_) => 0,
        }
    }

    /// Gives another key a stored deadline, marked so that it is not taken for wall time. The mark needs
    /// `Feature::WallTime`.
    pub(crate) fn stored_expiry(self, deadline: Option<UnixMs>, is_supported: bool) -> Expiry {
        let Some(deadline) = deadline else { return Expiry::Clear };
        let marked = STORED.start.checked_add_unsigned(deadline).filter(|marked| STORED.contains(marked));
        let wall = || i64::try_from(self.to_wall(deadline)).unwrap_or(i64::MAX);
        Expiry::Until(ExpiryTime::At(marked.filter(|_| is_supported).unwrap_or_else(wall)))
    }
}

/// Formats a wall time to the second, for messages.
pub(crate) fn format_time(wall_ms: UnixMs) -> String {
    jiff::Timestamp::from_second((wall_ms / 1_000).cast_signed()).unwrap_or_default().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_wall_times_are_converted() {
        let offset = WallOffset(-300);
        assert_eq!(offset.deadline(ExpiryTime::In(5), 1_000), 1_005);
        assert_eq!(offset.deadline(ExpiryTime::At(705), 1_000), 1_005);
        assert_eq!(offset.deadline(ExpiryTime::At(-5_000), 1_000), 0);
        for (deadline, is_supported) in [(1_005, true), (1_005, false), (1 << 60, true)] {
            let Expiry::Until(stored) = offset.stored_expiry(Some(deadline), is_supported) else {
                panic!("no deadline")
            };
            assert_eq!(offset.deadline(stored, 1_000), deadline);
        }
        assert_eq!(offset.to_wall(offset.deadline(ExpiryTime::At(i64::MAX), 1_000)), i64::MAX as u64);
    }
}
