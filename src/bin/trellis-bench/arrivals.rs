//! The fixed-rate schedule of an open loop. Latency counts from the scheduled time, so that a server stall shows in
//! every delayed request. This avoids Tene's "coordinated omission".

use super::keys::Share;

const NANOS: u128 = 1_000_000_000;

/// One thread's share of the schedule: every `of`th request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrivals {
    rate: u64,
    next: u64,
    of: u64,
}

impl Arrivals {
    /// Creates the schedule for thread `n` of `of`. `rate` is the nonzero total of requests per second.
    pub(crate) fn new(rate: u64, Share { n, of }: Share) -> Self {
        assert!(rate > 0 && n < of, "thread {n} of {of}, {rate} a second");
        Self { rate, next: n, of }
    }

    /// Returns the next request's scheduled time, in nanoseconds since the start.
    pub(crate) fn due(&self) -> u64 {
        u64::try_from(u128::from(self.next) * NANOS / u128::from(self.rate)).unwrap_or(u64::MAX)
    }

    /// Advances to the next request.
    pub(crate) fn advance(&mut self) {
        self.next += self.of;
    }

    /// Returns the number of remaining requests scheduled before `end`.
    pub(crate) fn left(&self, end: u64) -> u64 {
        let before = (u128::from(end) * u128::from(self.rate)).div_ceil(NANOS);
        u64::try_from(before).unwrap_or(u64::MAX).saturating_sub(self.next).div_ceil(self.of)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn threads_together_keep_the_rate(rate in 1u64..5000, threads in 1u64..9) {
            let end = 1_000_000_000;
            let mut due = Vec::new();
            for n in 0..threads {
                let mut arrivals = Arrivals::new(rate, Share { n, of: threads });
                prop_assert_eq!(
                    arrivals.left(end),
                    (0..rate).skip(n as usize).step_by(threads as usize).count() as u64
                );
                while arrivals.due() < end {
                    due.push(arrivals.due());
                    arrivals.advance();
                }
                prop_assert_eq!(arrivals.left(end), 0);
            }
            due.sort_unstable();
            let expected = (0..rate).map(|n| n * 1_000_000_000 / rate);
            prop_assert!(due.into_iter().eq(expected));
        }
    }
}
