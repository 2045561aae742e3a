//! Tests the hit ratio, fairness and determinism of LRU and LFU eviction.

use super::*;

/// A deterministic random number generator.
struct Xorshift(u64);

impl Xorshift {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    /// Samples a rank, given cumulative Zipf weights.
    fn zipf(&mut self, sums: &[f64]) -> usize {
        let draw = (self.next() >> 11) as f64 / (1u64 << 53) as f64 * sums[sums.len() - 1];
        sums.partition_point(|sum| *sum < draw)
    }
}

fn zipf_sums(keys: usize, s: f64) -> Vec<f64> {
    let weights = (1..=keys).map(|rank| (rank as f64).powf(-s));
    weights
        .scan(0.0, |sum, weight| {
            *sum += weight;
            Some(*sum)
        })
        .collect()
}

/// An exact LRU cache, for reference.
struct Exact {
    capacity: usize,
    used: HashMap<usize, u64>,
    order: std::collections::BTreeMap<u64, usize>,
    time: u64,
}

impl Exact {
    fn new(capacity: usize) -> Self {
        Self { capacity, used: HashMap::new(), order: std::collections::BTreeMap::new(), time: 0 }
    }

    /// Accesses a key, inserting it on a miss. Returns true on a hit.
    fn hit(&mut self, key: usize) -> bool {
        self.time += 1;
        let before = self.used.insert(key, self.time);
        before.map(|time| self.order.remove(&time));
        self.order.insert(self.time, key);
        if self.used.len() > self.capacity {
            let (_, oldest) = self.order.pop_first().expect("a full cache has an oldest entry");
            self.used.remove(&oldest);
        }
        before.is_some()
    }
}

/// A cache of about `capacity` entries.
struct Cache {
    store: Store,
    name: fn(usize) -> String,
}

impl Cache {
    fn new(capacity: usize, name: fn(usize) -> String) -> Self {
        Self::of(Eviction::Lru, capacity, name)
    }

    fn of(eviction: Eviction, capacity: usize, name: fn(usize) -> String) -> Self {
        let mut sample = store_of(1, 0, true);
        for key in 0..capacity {
            put(&mut sample, &name(key), "0123456789012345678901234567890123456789", T0);
        }
        Self { store: store_with(1, sample.memory_bytes(), eviction), name }
    }

    fn hit(&mut self, key: usize) -> bool {
        let key = (self.name)(key);
        let hit = get(&mut self.store, &key, T0) != "nil";
        if !hit {
            put(&mut self.store, &key, "0123456789012345678901234567890123456789", T0);
        }
        hit
    }
}

fn spread(key: usize) -> String {
    format!("key:{key:012}")
}

fn tagged(key: usize) -> String {
    format!("{{t}}:{key:012}")
}

/// Hits per 1000 over the second half of `uses`, for the store and an exact LRU cache with as many entries.
fn hit_rates(capacity: usize, name: fn(usize) -> String, uses: impl Iterator<Item = usize>) -> (f64, f64) {
    let uses: Vec<usize> = uses.collect();
    let (warm, counted) = uses.split_at(uses.len() / 2);
    let mut cache = Cache::new(capacity, name);
    for key in warm {
        cache.hit(*key);
    }
    let mut exact = Exact::new(cache.store.len());
    for key in warm {
        exact.hit(*key);
    }
    let ours = counted.iter().filter(|key| cache.hit(**key)).count();
    let best = counted.iter().filter(|key| exact.hit(**key)).count();
    check_accounts(&mut cache.store);
    let of = |hits: usize| 1_000.0 * hits as f64 / counted.len() as f64;
    (of(ours), of(best))
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn skewed_load_approximates_exact_lru() {
    for (capacity, keys, exponent) in [(2_000, 20_000, 0.8), (2_000, 20_000, 1.1), (500, 2_000, 0.99), (60, 500, 0.9)] {
        for name in [spread, tagged] {
            let sums = zipf_sums(keys, exponent);
            let mut rng = Xorshift(9);
            let (ours, exact) = hit_rates(capacity, name, (0..120_000).map(|_| rng.zipf(&sums)));
            assert!((exact - ours).abs() < 3.0, "{capacity} of {keys}, {exponent}: {ours} against {exact}");
        }
    }
}

#[test]
fn drifting_load_approximates_exact_lru() {
    // Popularity drifts, so formerly hot keys must be evicted.
    let sums = zipf_sums(4_000, 0.9);
    let mut rng = Xorshift(5);
    let uses = (0..120_000).map(|n| n / 20 + rng.zipf(&sums));
    let (ours, exact) = hit_rates(1_500, spread, uses);
    assert!((exact - ours).abs() < 3.0, "{ours} against {exact}");
}

/// Hits per 1000 over the second half of `uses`, for LRU and LFU with equal memory.
fn by_order(capacity: usize, uses: impl Iterator<Item = usize>) -> (f64, f64) {
    let uses: Vec<usize> = uses.collect();
    let (warm, counted) = uses.split_at(uses.len() / 2);
    let of = |eviction| {
        let mut cache = Cache::of(eviction, capacity, spread);
        for key in warm {
            cache.hit(*key);
        }
        let hits = counted.iter().filter(|key| cache.hit(**key)).count();
        check_accounts(&mut cache.store);
        1_000.0 * hits as f64 / counted.len() as f64
    };
    (of(Eviction::Lru), of(Eviction::Lfu))
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn lfu_beats_lru_on_skew_scans_and_loops() {
    let sums = zipf_sums(50_000, 1.0);
    let mut rng = Xorshift(9);
    let (lru, lfu) = by_order(500, (0..200_000).map(|_| rng.zipf(&sums)));
    assert!(lfu > lru + 40.0, "skewed: {lfu} against {lru}");
    let (lru, lfu) = by_order(2_000, (0..200_000).map(|n| if n % 4 == 0 { 50_000 + n } else { rng.zipf(&sums) }));
    assert!(lfu > lru + 30.0, "a quarter asked for once: {lfu} against {lru}");
    let (lru, lfu) = by_order(2_000, (0..100_000).map(|n| n % 2_500));
    assert!(lfu > lru + 300.0, "a loop a little longer than the cache: {lfu} against {lru}");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn lfu_adapts_to_new_hot_keys() {
    let sums = zipf_sums(4_000, 0.9);
    let mut rng = Xorshift(5);
    let (lru, lfu) = by_order(1_500, (0..120_000).map(|n| n / 60_000 * 4_000 + rng.zipf(&sums)));
    assert!(lfu > lru - 30.0, "{lfu} against {lru}");
}

#[test]
fn policy_changes_at_runtime() {
    let mut cache = Cache::new(1_000, spread);
    for eviction in [Eviction::Lru, Eviction::Lfu, Eviction::Lru] {
        cache.store.set_budget(cache.store.policy.budget(), eviction);
        for _ in 0..3 {
            for key in 0..500 {
                cache.hit(key);
            }
        }
        // Keys that are both recent and frequent must survive these inserts.
        for new in 0..400 {
            cache.hit(10_000 + new);
        }
        let there = (0..500).filter(|key| cache.store.peek(spread(*key).as_bytes()).is_some()).count();
        assert!(there > 450, "{eviction:?}: {there}");
        for key in 20_000..30_000 {
            cache.hit(key);
        }
    }
    check_accounts(&mut cache.store);
}

#[test]
fn recently_read_keys_survive_inserts() {
    let mut cache = Cache::new(3_000, spread);
    for key in 0..3_000 {
        cache.hit(key);
    }
    // Read half of the keys repeatedly, so that the access clock wraps.
    for _ in 0..40 {
        for key in 1_500..3_000 {
            cache.hit(key);
        }
    }
    for key in 3_000..4_200 {
        cache.hit(key);
    }
    let there =
        |keys: std::ops::Range<usize>| keys.filter(|key| cache.store.peek(spread(*key).as_bytes()).is_some()).count();
    let unread = there(0..1_500);
    let read = there(1_500..3_000);
    let new = there(3_000..4_200);
    assert!(unread < 330 && read > 1_480 && new > 1_190, "{unread} {read} {new}");
}

#[test]
fn sampling_is_proportional_to_partition_size() {
    let mut store = store_of(1, 0, true);
    for key in 0..10_000 {
        put(&mut store, &tagged(key), "v", T0);
    }
    for key in 0..2_000 {
        put(&mut store, &spread(key), "v", T0);
    }
    let budget = store.memory_bytes();
    let mut store = store_of(1, budget, true);
    for key in 0..10_000 {
        put(&mut store, &tagged(key), "v", T0);
    }
    for key in 0..6_000 {
        put(&mut store, &spread(key), "v", T0);
    }
    let young = (0..6_000).filter(|key| store.peek(spread(*key).as_bytes()).is_some()).count();
    let old = (0..5_000).filter(|key| store.peek(tagged(*key).as_bytes()).is_some()).count();
    assert!(young > 5_900 && old < 3_000, "{young} {old}");
    check_accounts(&mut store);
}

#[test]
fn write_older_than_eviction_is_rejected() {
    let entry = |time: u64| Entry {
        version: Version { time: (T0 << 16) + time, origin: 1 },
        body: Body::Live { value: vec![b'v'; 100].into(), deadline: None, marks: ItemMetadata::default() },
    };
    let mut full = store_of(2, 0, true);
    for n in 0..1_000u64 {
        full.apply(tagged(n as usize).as_bytes(), &entry(n + 10), T0);
    }
    let mut store = store_of(2, full.memory_bytes(), true);
    for n in 0..2_000u64 {
        store.apply(tagged(n as usize).as_bytes(), &entry(n + 10), T0);
    }
    let partition = Partition::of(tagged(0).as_bytes());
    let evicted = store.evicted(partition);
    assert!(evicted > entry(500).version && evicted < entry(1_500).version, "{evicted:?}");
    let gone = (0..2_000).map(tagged).find(|key| store.peek(key.as_bytes()).is_none()).unwrap();
    assert_eq!(store.apply(gone.as_bytes(), &entry(9), T0), Applied::Stale(evicted));
    assert_eq!(store.apply(b"elsewhere", &entry(9), T0), Applied::Newer, "nothing was evicted there");
    assert_eq!(store.apply(gone.as_bytes(), &entry(3_000), T0), Applied::Newer);
    // Evictions below the GC watermark are not reported.
    store.advance_watermark(partition, entry(3_000).version, T0);
    assert_eq!(store.evicted(partition), Version::ZERO);
}

#[test]
fn eviction_is_deterministic() {
    let left = || {
        let mut cache = Cache::new(300, spread);
        let mut rng = Xorshift(3);
        for _ in 0..5_000 {
            cache.hit(rng.below(1_000) as usize);
        }
        (0..1_000).filter(|key| cache.store.peek(spread(*key).as_bytes()).is_some()).collect::<Vec<_>>()
    };
    assert_eq!(left(), left());
}
