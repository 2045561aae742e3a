//! Selects the reads at `one` that get a read repair.

use std::cell::{Cell, RefCell};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

/// Average number of operations per sample.
const OPS_PER_CHECK: u64 = 100;

pub(crate) struct ReadSampler {
    rng: RefCell<SmallRng>,
    /// Operations remaining until the next sample.
    left: Cell<u64>,
    /// The earliest start of the next check, or `None` while one is in flight.
    pub(crate) next_check: Cell<Option<Instant>>,
}

impl ReadSampler {
    pub(crate) fn new(seed: u64, now: Instant) -> Self {
        let rng = RefCell::new(SmallRng::seed_from_u64(seed));
        Self { rng, left: Cell::new(OPS_PER_CHECK), next_check: Cell::new(Some(now)) }
    }

    /// Returns the index of the sampled operation, if any, in a batch of `ops` operations.
    pub(crate) fn choose(&self, ops: usize) -> Option<usize> {
        let left = self.left.get();
        let ops = ops as u64;
        if left > ops {
            self.left.set(left - ops);
            return None;
        }

        // The gaps are uniformly random, with a mean of `OPS_PER_CHECK`.
        let gap = self.rng.borrow_mut().random_range(1..2 * OPS_PER_CHECK);
        self.left.set(gap);
        usize::try_from(left - 1).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::runtime::clock::Clock;

    #[test]
    fn one_operation_in_a_hundred_is_chosen_whatever_the_batches() {
        for batch in [1, 7, 1_000] {
            let sampler = ReadSampler::new(3, Clock::os().monotonic());
            let chosen = (0..700_000 / batch).filter_map(|_| sampler.choose(batch));
            let chosen: Vec<usize> = chosen.inspect(|at| assert!(*at < batch)).collect();
            let expected = if batch < 200 { 6_500..7_500 } else { 700..701 };
            assert!(expected.contains(&chosen.len()), "{} of batches of {batch}", chosen.len());
        }
    }
}
