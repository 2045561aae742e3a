//! Connection pool policy: which connection takes the next request, when to open another, and how long to back off
//! after a failed dial. Time and randomness are passed in.

use std::time::Duration;

use tokio::time::Instant;

/// Another connection is opened, up to the limit, once every existing one has this many requests in flight.
pub(super) const LINK_BUSY_CALLS: usize = 64;
/// Initial and maximum backoff after a failed dial. The backoff doubles with each failure.
const BACKOFF: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(2)];

/// The connection to use for the next request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// Use the connection at this index.
    Use(usize),
    /// The connection at this index is usable but busy, so open another if possible.
    UseAndDial(usize),
    /// No connection is open.
    Dial,
}

/// Chooses among a node's open connections, given the number of requests in flight on each.
pub(super) fn choose(in_flight: &[usize], links_max: usize) -> Choice {
    let least = (0..in_flight.len()).min_by_key(|n| in_flight[*n]);
    match least {
        None => Choice::Dial,
        Some(n) if in_flight[n] >= LINK_BUSY_CALLS && in_flight.len() < links_max => Choice::UseAndDial(n),
        Some(n) => Choice::Use(n),
    }
}

/// Exponential backoff for dialling one node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Backoff {
    failures: u32,
    until: Option<Instant>,
}

impl Backoff {
    /// Returns true if the node may be dialled again.
    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.until.is_none_or(|until| until <= now)
    }

    /// Records a failed dial. `jitter` is a random number from 0 to 1, so that clients do not all reconnect at once.
    pub(super) fn failed(&mut self, now: Instant, jitter: f64) {
        let ceiling = BACKOFF[0].saturating_mul(1 << self.failures.min(16)).min(BACKOFF[1]);
        self.failures += 1;
        self.until = Some(now + ceiling.mul_f64(0.5 + jitter.clamp(0.0, 1.0) / 2.0));
    }

    /// Resets the backoff after a successful dial.
    pub(super) fn succeeded(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn links_are_dialled_only_while_all_are_busy() {
        assert_eq!(choose(&[], 2), Choice::Dial);
        assert_eq!(choose(&[0], 2), Choice::Use(0));
        assert_eq!(choose(&[LINK_BUSY_CALLS], 2), Choice::UseAndDial(0));
        assert_eq!(choose(&[LINK_BUSY_CALLS], 1), Choice::Use(0));
        assert_eq!(choose(&[9, LINK_BUSY_CALLS, 3], 3), Choice::Use(2));
    }

    proptest! {
        #[test]
        fn the_least_busy_link_is_used_and_never_too_many_are_dialled(
            in_flight in prop::collection::vec(0usize..200, 0..6), links_max in 1usize..6,
        ) {
            match choose(&in_flight, links_max) {
                Choice::Dial => prop_assert!(in_flight.is_empty()),
                Choice::Use(n) => prop_assert!(in_flight.iter().all(|calls| *calls >= in_flight[n])),
                Choice::UseAndDial(n) => {
                    prop_assert!(in_flight.len() < links_max && in_flight[n] >= LINK_BUSY_CALLS);
                    prop_assert!(in_flight.iter().all(|calls| *calls >= in_flight[n]));
                }
            }
        }

        #[test]
        fn backoff_grows_up_to_its_limit(jitter in prop::collection::vec(0f64..1.0, 1..40)) {
            let mut backoff = Backoff::default();
            let now = Instant::now();
            prop_assert!(backoff.is_over(now));
            for (n, jitter) in jitter.into_iter().enumerate() {
                backoff.failed(now, jitter);
                let ceiling = BACKOFF[0].saturating_mul(1 << n.min(16)).min(BACKOFF[1]);
                prop_assert!(
                    !backoff.is_over(now + ceiling / 2 - Duration::from_millis(1)) && backoff.is_over(now + ceiling)
                );
            }
            backoff.succeeded();
            prop_assert!(backoff.is_over(now));
        }
    }
}
