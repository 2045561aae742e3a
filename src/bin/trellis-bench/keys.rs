//! Generates key numbers with a uniform, Zipfian or sequential distribution.

use rand::RngExt;
use rand::rngs::SmallRng;
use rand_distr::{Distribution as _, Zipf};

/// The distribution of key accesses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Distribution {
    /// All keys are equally likely
    Uniform,
    /// A few hot keys get most requests
    Zipfian,
    /// Keys in order, wrapping around
    Sequential,
}

/// The part of the work that falls to connection or thread `n` of `of`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    pub(crate) n: u64,
    pub(crate) of: u64,
}

/// One connection's key generator.
#[derive(Clone, Debug)]
pub(crate) enum Keys {
    Uniform { space: u64 },
    Zipfian { space: u64, ranks: Zipf<f64> },
    Walk { space: u64, next: u64, step: u64, rounds: Rounds },
}

/// The behaviour of a sequential generator at the end of the key space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rounds {
    /// Stop after one pass.
    One,
    /// Wrap around.
    Endless,
}

impl Keys {
    /// Creates the generator for one connection. The key space must not be empty.
    pub(crate) fn new(distribution: Distribution, space: u64, exponent: f64, share: Share) -> Self {
        match distribution {
            Distribution::Uniform => Self::Uniform { space },
            Distribution::Zipfian => {
                let ranks = Zipf::new(space as f64, exponent).expect("both were checked when they were read");
                Self::Zipfian { space, ranks }
            }
            Distribution::Sequential => Self::walk(space, share, Rounds::Endless),
        }
    }

    /// Generates `n`, `n + of` and so on, so that the connections together visit each key once per pass.
    pub(crate) fn walk(space: u64, Share { n, of }: Share, rounds: Rounds) -> Self {
        assert!(n < of && space > 0, "connection {n} of {of} over {space} keys");
        Self::Walk { space, next: n, step: of, rounds }
    }

    /// Returns the next key, or `None` after a single pass.
    pub(crate) fn next(&mut self, rng: &mut SmallRng) -> Option<u64> {
        match self {
            Self::Uniform { space } => Some(rng.random_range(0..*space)),
            Self::Zipfian { space, ranks } => Some(scattered(ranks.sample(rng) as u64 - 1, *space)),
            Self::Walk { space, next, step, rounds } => {
                if *next >= *space {
                    if *rounds == Rounds::One {
                        return None;
                    }
                    // Restart, staying in range even if there are more connections than keys.
                    *next = *next % *step % *space;
                }
                let key = *next;
                *next += *step;
                Some(key)
            }
        }
    }
}

/// Maps ranks one-to-one to keys, so that hot keys are not adjacent.
fn scattered(rank: u64, space: u64) -> u64 {
    // xxHash's first prime exceeds any key space and is therefore coprime with it, which makes this a permutation.
    const PRIME: u64 = 11_400_714_785_074_694_791;
    const { assert!(PRIME > KEYS_MAX) };
    (u128::from(rank) * u128::from(PRIME) % u128::from(space)) as u64
}

/// The largest key space that fits twelve digits.
pub(crate) const KEYS_MAX: u64 = 1_000_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rand::SeedableRng;

    fn rng() -> SmallRng {
        SmallRng::seed_from_u64(1)
    }

    proptest! {
        #[test]
        fn single_pass_visits_each_key_once(space in 1u64..300, of in 1u64..40) {
            let mut visited = Vec::new();
            for n in 0..of {
                let mut keys = Keys::walk(space, Share { n, of }, Rounds::One);
                let mut rng = rng();
                visited.extend(std::iter::from_fn(|| keys.next(&mut rng)));
            }
            visited.sort_unstable();
            prop_assert!(visited.into_iter().eq(0..space));
        }

        #[test]
        fn keys_are_in_range(space in 1u64..300, n in 0u64..40, more in 1u64..40) {
            for distribution in [Distribution::Uniform, Distribution::Zipfian, Distribution::Sequential] {
                let mut keys = Keys::new(distribution, space, 0.99, Share { n, of: n + more });
                let mut rng = rng();
                for _ in 0..500 {
                    prop_assert!(keys.next(&mut rng).is_some_and(|key| key < space));
                }
            }
        }

        #[test]
        fn each_rank_has_a_key_of_its_own(space in 1u64..2000) {
            let mut keys: Vec<u64> = (0..space).map(|rank| scattered(rank, space)).collect();
            keys.sort_unstable();
            prop_assert!(keys.into_iter().eq(0..space));
        }
    }

    #[test]
    fn frequencies_follow_zipfs_law() {
        let space = 1000;
        let draws = 200_000;
        let mut keys = Keys::new(Distribution::Zipfian, space, 0.99, Share { n: 0, of: 1 });
        let mut rng = rng();
        let mut seen = vec![0u32; space as usize];
        for _ in 0..draws {
            seen[keys.next(&mut rng).unwrap() as usize] += 1;
        }
        seen.sort_unstable_by(|a, b| b.cmp(a));
        let sum: f64 = (1..=space).map(|rank| (rank as f64).powf(-0.99)).sum();
        for (rank, seen) in [(1.0f64, seen[0]), (2.0, seen[1]), (10.0, seen[9])] {
            let expected = f64::from(draws) * rank.powf(-0.99) / sum;
            assert!((f64::from(seen) - expected).abs() < 0.05 * expected, "rank {rank}: {seen}, not {expected:.0}");
        }
    }

    #[test]
    fn uniform_draws_reach_every_key_about_as_often() {
        let mut keys = Keys::new(Distribution::Uniform, 100, 1.0, Share { n: 0, of: 1 });
        let mut rng = rng();
        let mut seen = [0u32; 100];
        for _ in 0..100_000 {
            seen[keys.next(&mut rng).unwrap() as usize] += 1;
        }
        assert!(seen.iter().all(|seen| seen.abs_diff(1000) < 200), "{seen:?}");
    }
}
