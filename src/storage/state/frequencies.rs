//! Counts the accesses of a store's most used keys, for `OBJECT FREQ`. Eviction stamps cannot rank those keys, because
//! they saturate after two accesses.
//!
//! Each bucket is a Misra-Gries summary ("Finding repeated elements", 1982). It keeps every key that has over a ninth
//! of the bucket's accesses, and never overestimates.

use crate::base::hlc::UnixMs;

/// The table takes 32 KiB, so that it stays in the processor's cache.
const BUCKETS: usize = 512;
const KEYS_PER_BUCKET: usize = 8;
/// All counts are halved at this interval.
const HALF_LIFE_MS: u64 = 10 * 60_000;
/// Redis's counter for a new key.
const INITIAL: u64 = 5;

#[derive(Clone, Copy, Default)]
struct Count {
    /// The high bits of the key's hash.
    tag: u32,
    accesses: u32,
}

#[derive(Default)]
pub(crate) struct Frequencies {
    /// Empty unless accesses are counted.
    counts: Vec<Count>,
    /// The half-lives from the Unix epoch to the last access.
    period: u64,
}

impl Frequencies {
    pub(in crate::storage) fn new(is_enabled: bool) -> Self {
        Self { counts: vec![Count::default(); if is_enabled { BUCKETS * KEYS_PER_BUCKET } else { 0 }], period: 0 }
    }

    pub(crate) fn set_enabled(&mut self, is_enabled: bool) {
        if is_enabled == self.counts.is_empty() {
            *self = Self::new(is_enabled);
        }
    }

    #[inline(always)]
    pub(in crate::storage) fn record(&mut self, hash: u64, now: UnixMs) {
        if !self.counts.is_empty() {
            self.add(hash, now);
        }
    }

    #[inline(never)]
    fn add(&mut self, hash: u64, now: UnixMs) {
        if let halvings @ 1.. = self.halvings(now) {
            for count in &mut self.counts {
                count.accesses = count.accesses.unbounded_shr(halvings);
            }
            self.period = now / HALF_LIFE_MS;
        }

        let (start, tag) = place(hash);
        let bucket = &mut self.counts[start..start + KEYS_PER_BUCKET];
        let mut free = None;
        for (at, count) in bucket.iter_mut().enumerate() {
            if count.tag == tag {
                count.accesses = count.accesses.saturating_add(1);
                return;
            } else if count.accesses == 0 {
                free = Some(at);
            }
        }

        match free {
            Some(at) => bucket[at] = Count { tag, accesses: 1 },
            None => {
                for count in bucket.iter_mut() {
                    count.accesses -= 1;
                }
            }
        }
    }

    /// The counter that Redis would typically have with its default `lfu-log-factor`, or `None` if nothing is counted.
    pub(in crate::storage) fn logarithmic(&self, hash: u64, now: UnixMs) -> Option<u8> {
        let (start, tag) = place(hash);
        let found = self.counts.get(start..start + KEYS_PER_BUCKET)?.iter().find(|count| count.tag == tag);
        let accesses = found.map_or(0, |count| count.accesses.unbounded_shr(self.halvings(now)));
        // The first access creates the key. After it, Redis needs 5k² - 4k accesses on average to add k.
        let added = (4 + (16 + 20 * u64::from(accesses.saturating_sub(1))).isqrt()) / 10;
        Some(u8::try_from(INITIAL + added).unwrap_or(u8::MAX))
    }

    fn halvings(&self, now: UnixMs) -> u32 {
        u32::try_from((now / HALF_LIFE_MS).saturating_sub(self.period)).unwrap_or(u32::MAX)
    }
}

/// The start of a key's bucket, and its tag.
fn place(hash: u64) -> (usize, u32) {
    (hash as usize % BUCKETS * KEYS_PER_BUCKET, (hash >> 32) as u32)
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn the_counter_grows_as_in_redis_and_decays() {
        for (accesses, expected, later) in [(1, 5, 5), (2, 6, 5), (100, 9, 8), (1_000, 19, 15), (400_000, 255, 205)] {
            let mut frequencies = Frequencies::new(true);
            for _ in 0..accesses {
                frequencies.record(u64::MAX, 0);
            }
            assert_eq!(frequencies.logarithmic(u64::MAX, 0), Some(expected), "{accesses}");
            assert_eq!(frequencies.logarithmic(u64::MAX, HALF_LIFE_MS), Some(later), "{accesses}");
            frequencies.record(u64::MAX, 100 * HALF_LIFE_MS);
            assert_eq!(frequencies.logarithmic(u64::MAX, 100 * HALF_LIFE_MS), Some(5), "{accesses}");
            frequencies.set_enabled(false);
            assert_eq!(frequencies.logarithmic(u64::MAX, 0), None);
        }
    }

    #[test]
    fn hot_keys_keep_their_order_among_many_cold_ones() {
        let mut frequencies = Frequencies::new(true);
        let hash = |key: u64| xxh3_64(&key.to_le_bytes());
        for n in 1..100_000 {
            frequencies.record(hash(n + 1_000), 0);
            for interval in [10, 100, 1_000].into_iter().filter(|interval| n % interval == 0) {
                frequencies.record(hash(interval), 0);
            }
        }
        let found = [10, 100, 1_000, 50_000].map(|key| frequencies.logarithmic(hash(key), 0));
        assert!(found.is_sorted_by(|hotter, colder| hotter > colder), "{found:?}");
    }
}
