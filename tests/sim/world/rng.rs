//! Seeded random numbers for the simulator.

use std::ops::Range;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// A random number stream.
pub(crate) struct SimRng(SmallRng);

impl SimRng {
    /// Creates the stream `name` for `seed`. Streams with different names are independent.
    pub(crate) fn new(seed: u64, name: &str) -> Self {
        Self(SmallRng::seed_from_u64(xxhash_rust::xxh3::xxh3_64_with_seed(name.as_bytes(), seed)))
    }

    /// Returns a random number in `range`.
    pub(crate) fn range(&mut self, range: Range<u64>) -> u64 {
        self.0.random_range(range)
    }

    /// Returns true with a probability of `percent`%.
    pub(crate) fn chance(&mut self, percent: u64) -> bool {
        self.range(0..100) < percent
    }

    /// Returns a random element.
    pub(crate) fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.range(0..from.len() as u64) as usize]
    }

    /// Returns a random permutation of `0..n`.
    pub(crate) fn permutation(&mut self, n: usize) -> Vec<usize> {
        let mut all: Vec<usize> = (0..n).collect();
        for i in (1..n).rev() {
            all.swap(i, self.range(0..i as u64 + 1) as usize);
        }
        all
    }
}
