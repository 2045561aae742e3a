//! Reference implementations of exact LRU, S3-FIFO and W-TinyLFU. Capacity is in entries and excludes metadata.

use std::collections::{HashMap, VecDeque};
use std::num::NonZeroUsize;

use lru::LruCache;

/// A cache with a fixed capacity.
pub(crate) trait Cache {
    /// Accesses a key, inserting it on a miss. Returns true on a hit.
    fn hit(&mut self, key: u64) -> bool;
}

fn order(capacity: usize) -> LruCache<u64, ()> {
    LruCache::new(NonZeroUsize::new(capacity).unwrap_or(NonZeroUsize::MIN))
}

/// Exact LRU.
pub(crate) struct Lru(LruCache<u64, ()>);

impl Lru {
    pub(crate) fn new(capacity: usize) -> Self {
        Self(order(capacity))
    }
}

impl Cache for Lru {
    fn hit(&mut self, key: u64) -> bool {
        self.0.put(key, ()).is_some()
    }
}

/// Yang et al., "FIFO Queues Are All You Need for Cache Eviction", SOSP 2023. New keys enter a small queue (10% of the
/// cache), and a ghost queue remembers the keys evicted from it.
pub(crate) struct S3Fifo {
    new: VecDeque<u64>,
    main: VecDeque<u64>,
    uses: HashMap<u64, u8>,
    ghost: LruCache<u64, ()>,
    capacity: usize,
}

impl S3Fifo {
    pub(crate) fn new(capacity: usize) -> Self {
        let ghost = order(capacity - capacity / 10);
        Self { new: VecDeque::new(), main: VecDeque::new(), uses: HashMap::new(), ghost, capacity }
    }

    fn evict(&mut self) {
        while self.new.len() >= (self.capacity / 10).max(1) || self.main.is_empty() {
            let Some(key) = self.new.pop_front() else { return };
            if self.uses.get(&key).is_some_and(|uses| *uses > 1) {
                self.uses.insert(key, 0);
                self.main.push_back(key);
            } else {
                self.uses.remove(&key);
                self.ghost.put(key, ());
                return;
            }
        }
        while let Some(key) = self.main.pop_front() {
            match self.uses.get_mut(&key) {
                Some(uses) if *uses > 0 => {
                    *uses -= 1;
                    self.main.push_back(key);
                }
                _ => {
                    self.uses.remove(&key);
                    return;
                }
            }
        }
    }
}

impl Cache for S3Fifo {
    fn hit(&mut self, key: u64) -> bool {
        if let Some(uses) = self.uses.get_mut(&key) {
            *uses = (*uses + 1).min(3);
            return true;
        }
        if self.uses.len() >= self.capacity {
            self.evict();
        }
        self.uses.insert(key, 0);
        let queue = if self.ghost.pop(&key).is_some() { &mut self.main } else { &mut self.new };
        queue.push_back(key);
        false
    }
}

/// Einziger, Friedman and Manes, "TinyLFU: A Highly Efficient Cache Admission Policy", 2017. New keys enter a window
/// (1% of the cache). Admission to the main cache uses a frequency sketch whose sample size is ten times the capacity.
pub(crate) struct TinyLfu {
    new: LruCache<u64, ()>,
    probation: LruCache<u64, ()>,
    protected: LruCache<u64, ()>,
    protected_max: usize,
    main_max: usize,
    sketch: Vec<u8>,
    counted: usize,
}

const ROWS: u64 = 4;

impl TinyLfu {
    pub(crate) fn new(capacity: usize) -> Self {
        let new_max = (capacity / 100).max(1);
        let main_max = capacity - new_max;
        let sketch = vec![0; (capacity * 4).next_power_of_two() * ROWS as usize];
        let (new, protected_max) = (order(new_max + 1), main_max * 8 / 10);
        // `admit` and `hit` enforce the size limits.
        let (probation, protected) = (LruCache::unbounded(), LruCache::unbounded());
        Self { new, probation, protected, protected_max, main_max, sketch, counted: 0 }
    }

    /// The counters of a key, one in each row.
    fn counters(&self, key: u64) -> impl Iterator<Item = usize> + use<> {
        let width = self.sketch.len() as u64 / ROWS;
        (0..ROWS).map(move |row| {
            let hash = xxhash_rust::xxh3::xxh3_64_with_seed(&key.to_le_bytes(), row);
            (row * width + hash % width) as usize
        })
    }

    fn count(&mut self, key: u64) {
        for at in self.counters(key) {
            self.sketch[at] = (self.sketch[at] + 1).min(15);
        }
        self.counted += 1;
        if self.counted >= 10 * self.main_max {
            self.counted /= 2;
            for count in &mut self.sketch {
                *count /= 2;
            }
        }
    }

    fn frequency(&self, key: u64) -> u8 {
        self.counters(key).map(|at| self.sketch[at]).min().unwrap_or(0)
    }

    /// Moves a key from the window to the main cache. If that is full, the key must be more frequent than the victim.
    fn admit(&mut self, key: u64) {
        if self.probation.len() + self.protected.len() >= self.main_max {
            let part = if self.probation.is_empty() { &self.protected } else { &self.probation };
            let Some(victim) = part.peek_lru().map(|(victim, ())| *victim) else { return };
            if self.frequency(key) <= self.frequency(victim) {
                return;
            }
            self.probation.pop(&victim);
            self.protected.pop(&victim);
        }
        self.probation.put(key, ());
    }
}

impl Cache for TinyLfu {
    fn hit(&mut self, key: u64) -> bool {
        self.count(key);
        if self.new.get(&key).is_some() || self.protected.get(&key).is_some() {
            return true;
        }
        if self.probation.pop(&key).is_some() {
            self.protected.put(key, ());
            if self.protected.len() > self.protected_max
                && let Some((demoted, ())) = self.protected.pop_lru()
            {
                self.probation.put(demoted, ());
            }
            return true;
        }
        self.new.put(key, ());
        if self.new.len() == self.new.cap().get()
            && let Some((oldest, ())) = self.new.pop_lru()
        {
            self.admit(oldest);
        }
        false
    }
}
