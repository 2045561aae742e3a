//! Recent rates of commands and traffic. A timer samples the counters that exist anyway, so requests do no extra work.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The samples that a rate spans. At ten per second, this is the period that Redis uses.
const SAMPLES_MAX: usize = 16;

/// Commands, bytes received and bytes sent.
pub(crate) type Counts = [u64; 3];

/// The sum of the rates of all threads, per second.
#[derive(Debug, Default)]
pub(crate) struct NodeRates([AtomicU64; 3]);

impl NodeRates {
    pub(crate) fn get(&self) -> Counts {
        self.0.each_ref().map(|rate| rate.load(Relaxed))
    }
}

/// The recent totals of one thread.
#[derive(Default)]
pub(crate) struct RateSampler {
    samples: VecDeque<(Duration, Counts)>,
    reported: Counts,
}

impl RateSampler {
    /// Records the totals at `now`, and updates this thread's part of `node`.
    pub(crate) fn sample(&mut self, now: Duration, totals: Counts, node: &NodeRates) {
        let (since, earlier) = self.samples.front().copied().unwrap_or((now, totals));
        let seconds = now.saturating_sub(since).as_secs_f64();
        for (n, reported) in self.reported.iter_mut().enumerate() {
            let rate = if seconds > 0.0 { ((totals[n] - earlier[n]) as f64 / seconds) as u64 } else { 0 };
            // Atomic addition wraps, so a wrapped difference subtracts.
            node.0[n].fetch_add(rate.wrapping_sub(std::mem::replace(reported, rate)), Relaxed);
        }
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back((now, totals));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_add_up_over_threads_and_fall_to_zero_when_idle() {
        let node = NodeRates::default();
        let mut threads = [RateSampler::default(), RateSampler::default()];
        for second in 0..40 {
            let busy = second.min(20);
            for thread in &mut threads {
                thread.sample(Duration::from_secs(second), [5 * busy, 100 * busy, busy], &node);
            }
            match second {
                1..=20 => assert_eq!(node.get(), [10, 200, 2]),
                28 => assert_eq!(node.get(), [4, 100, 0]),
                0 | 36.. => assert_eq!(node.get(), [0; 3]),
                _ => {}
            }
        }
    }
}
