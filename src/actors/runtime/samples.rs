//! A node's recent load, for the dashboard's charts. Samples of the same time from different members can be added.

use std::collections::VecDeque;
use std::sync::Mutex;

use serde::{Deserialize, Serialize};

use super::latency::{BUCKETS, Histogram};
use crate::base::hlc::UnixMs;
use crate::base::mutex::lock;

pub(crate) const INTERVAL_MS: u64 = 2_000;
/// Five minutes.
const SAMPLES_MAX: usize = 150;

/// The traffic of one interval, and the memory at its end. Members exchange it as JSON, so new fields need a default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sample {
    /// The end of the interval, a multiple of [`INTERVAL_MS`].
    pub(crate) at_ms: UnixMs,
    pub(crate) commands_per_s: f64,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    /// The buckets of a [`Histogram`] of all commands.
    pub(crate) latency: [u64; BUCKETS],
    pub(crate) memory_bytes: u64,
    pub(crate) resident_bytes: u64,
}

impl Sample {
    pub(crate) fn add(&mut self, other: &Self) {
        self.commands_per_s += other.commands_per_s;
        self.hits += other.hits;
        self.misses += other.misses;
        for (mine, theirs) in self.latency.iter_mut().zip(other.latency) {
            *mine += theirs;
        }
        self.memory_bytes += other.memory_bytes;
        self.resident_bytes += other.resident_bytes;
    }

    pub(crate) fn hit_rate(&self) -> Option<f64> {
        let lookups = self.hits + self.misses;
        (lookups > 0).then(|| self.hits as f64 / lookups as f64)
    }

    /// The latency at a rank between 0 and 1. It is interpolated within its bucket, as in Prometheus.
    pub(crate) fn latency_ms(&self, rank: f64) -> Option<f64> {
        let mut left = rank * self.latency.iter().sum::<u64>() as f64;
        let mut low = 0.0;
        for (bucket, count) in self.latency.into_iter().map(|count| count as f64).enumerate() {
            let high = Histogram::upper_us(bucket).map_or(low, |us| us as f64 / 1e3);
            if count > 0.0 && left <= count {
                return Some(low + (high - low) * left / count);
            }
            left -= count;
            low = high;
        }
        None
    }
}

/// The latest samples, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Samples(Mutex<VecDeque<Sample>>);

impl Samples {
    pub(crate) fn push(&self, sample: Sample) {
        let oldest = sample.at_ms.saturating_sub((SAMPLES_MAX as u64 - 1) * INTERVAL_MS);
        let mut samples = lock(&self.0);
        // The clock may have been set back.
        samples.retain(|kept| (oldest..sample.at_ms).contains(&kept.at_ms));
        samples.push_back(sample);
    }

    pub(crate) fn after(&self, time: UnixMs) -> Vec<Sample> {
        lock(&self.0).iter().filter(|sample| sample.at_ms > time).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_stay_bounded_and_ordered_when_the_clock_goes_back() {
        let samples = Samples::default();
        let push = |n: u64| samples.push(Sample { at_ms: n * INTERVAL_MS, ..Sample::default() });
        let after = |n: u64| Vec::from_iter(samples.after(n * INTERVAL_MS).iter().map(|it| it.at_ms / INTERVAL_MS));
        for interval in 1..=200 {
            push(interval);
        }
        assert_eq!(after(0), Vec::from_iter(51..=200));
        assert_eq!(after(198), [199, 200]);
        push(53);
        assert_eq!(after(0), [51, 52, 53]);
    }

    #[test]
    fn a_sum_weighs_each_member_by_its_traffic() {
        let mut sum = Sample { hits: 3, ..Sample::default() };
        let mut slow = Sample { misses: 1, ..Sample::default() };
        assert_eq!((sum.latency_ms(0.5), Sample::default().hit_rate()), (None, None));
        sum.latency[0] = 98;
        slow.latency[9] = 2;
        sum.add(&slow);
        assert_eq!(sum.hit_rate(), Some(0.75));
        assert!(sum.latency_ms(0.5).unwrap() < 0.002);
        assert!((sum.latency_ms(0.99).unwrap() - 0.768).abs() < 1e-6);
    }
}
