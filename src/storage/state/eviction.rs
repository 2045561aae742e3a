//! Selects eviction victims by random sampling, preferring the oldest access stamp (see `uses`).
//!
//! As in Redis, each eviction samples a few entries and keeps the best candidates in a pool. Here the unit of sampling
//! is a cache line of eight slots, chosen uniformly across all partitions and prefetched during the previous eviction.
//! Stamps are stored in the slots, so only the victim's entry is dereferenced.
//!
//! A slot also shows whether its entry has a TTL. A volatile policy chooses segments by their number of such entries,
//! and scans from a random line to the next one. That takes at most one segment, however rare they are.

use std::collections::BTreeSet;

use foldhash::fast::FixedState;
use lru::LruCache;

use crate::base::eviction::Order;
use crate::base::hlc::Version;
use crate::protocol::keyspace::Keyspaces;
use crate::storage::table::{Segment, Slot, Stamp, Table};

/// Ages are clamped to this many ticks: about seven cache turnovers with `lru` and sixty with `lfu`.
pub(in crate::storage) const AGE_MAX: u16 = Stamp::COUNT / 2;
/// Minimum lines sampled per eviction, about 13 entries in a large store.
const LINES_DRAWN: usize = 2;
/// With sparse lines, sampling continues until it has seen this many entries.
const SAMPLE: usize = 12;
/// Maximum lines sampled per eviction.
const LINES_MAX: usize = 24;
/// Sampling ends after skipping this many lines without a TTL, in a few microseconds.
const SKIPPED_LINES_MAX: usize = 512;
/// Minimum sampling rounds between rebuilds of the segment list.
const DRAWS_MIN: usize = 16;
/// Size of the candidate pool.
const POOL: usize = 32;

/// An entry's location, valid until its segment changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::storage) struct EntryLocation {
    /// Index of its table in the store.
    pub(crate) table: usize,
    /// Index of its segment in the table.
    pub(crate) segment: usize,
    /// Slot index in the segment's table of live entries.
    pub(crate) slot: usize,
}

impl EntryLocation {
    /// A location that matches no entry.
    pub(crate) const NOWHERE: Self = Self { table: usize::MAX, segment: 0, slot: 0 };

    pub(crate) fn stamp(self, tables: &[Table]) -> Option<Stamp> {
        Some(tables.get(self.table)?.segment(self.segment)?.live().slot(self.slot)?.stamp())
    }
}

/// The entries that may be evicted, and their order.
#[derive(Clone, Copy)]
pub(in crate::storage) struct Victims<'a> {
    pub(crate) rules: Option<&'a Keyspaces>,
    pub(crate) is_volatile: bool,
    pub(crate) order: Order,
}

impl Victims<'_> {
    /// Any entry, by age.
    pub(crate) const OLDEST: Self = Self { rules: None, is_volatile: false, order: Order::Use };

    #[inline]
    fn includes(self, slot: &Slot) -> bool {
        (!self.is_volatile || slot.has_expiry())
            && self.rules.is_none_or(|rules| slot.get().is_some_and(|entry| !rules.protects(entry.key())))
    }

    /// The segment's share of the samples, which is 0 if it has no victim.
    fn weight(self, segment: &Segment) -> usize {
        match segment.usage() {
            usage if !usage.has_evictable() => 0,
            usage if self.is_volatile => usage.with_deadline,
            _ => segment.live().lines(),
        }
    }
}

/// The keys that eviction must spare or remember, by their hashes.
pub(in crate::storage) struct EvictionGuard {
    /// The keys that the current batch modifies.
    pub(crate) pinned: BTreeSet<u64>,
    /// Evicted collections, with the clock at their eviction.
    pub(crate) recent: LruCache<u64, Version, FixedState>,
}

impl Default for EvictionGuard {
    fn default() -> Self {
        Self { pinned: BTreeSet::new(), recent: LruCache::unbounded_with_hasher(FixedState::default()) }
    }
}

/// An eviction candidate. The stamp detects whether the slot was used after it was sampled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Candidate {
    location: EntryLocation,
    stamp: Stamp,
    /// Takes precedence over the age, in the orders that ignore use.
    priority: u64,
}

impl Candidate {
    /// The highest rank is evicted first.
    fn rank(&self, now: Stamp) -> (u64, u16) {
        (self.priority, self.stamp.age(now))
    }

    fn slot<'t>(&self, tables: &'t [Table]) -> Option<&'t Slot> {
        let EntryLocation { table, segment, slot } = self.location;
        let slot = tables.get(table)?.segment(segment)?.live().slot(slot)?;
        (slot.is_full() && slot.stamp() == self.stamp).then_some(slot)
    }
}

/// A segment in the sampling list.
#[derive(Clone, Copy, Debug)]
struct WeightedSegment {
    /// Cumulative weight, including this segment.
    up_to: u64,
    table: usize,
    segment: usize,
}

/// A line selected for sampling.
#[derive(Clone, Copy, Debug, Default)]
struct SampledLine {
    table: usize,
    segment: usize,
    line: usize,
}

/// The eviction sampler of one store.
#[derive(Debug)]
pub(in crate::storage) struct Evictor {
    /// State of Marsaglia's xorshift generator ("Xorshift RNGs", 2003).
    rng: u64,
    /// Segments that were non-empty when the list was built.
    list: Vec<WeightedSegment>,
    draws_left: usize,
    /// Prefetched lines for the next sample.
    drawn: [SampledLine; LINES_DRAWN],
    /// In order of rank.
    pool: Vec<Candidate>,
    /// Table and segment whose ages are clamped next.
    aging: (usize, usize),
    /// Segments clamped in this pass. The next field is the total of the previous pass.
    passed: usize,
    round: usize,
}

impl Evictor {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            rng: seed | 1,
            list: Vec::new(),
            draws_left: 0,
            drawn: [SampledLine::default(); LINES_DRAWN],
            pool: Vec::with_capacity(POOL),
            aging: (0, 0),
            passed: 0,
            round: 0,
        }
    }

    /// Forgets the candidates and the segment list of another policy.
    pub(crate) fn clear_pool(&mut self) {
        self.pool.clear();
        self.draws_left = 0;
    }

    /// Picks one of `victims` other than `spared`.
    pub(crate) fn next(
        &mut self,
        tables: &[Table],
        now: Stamp,
        spared: EntryLocation,
        victims: Victims<'_>,
    ) -> Option<EntryLocation> {
        for _ in 0..2 {
            self.sample(tables, now, victims);
            if let Some(best) = self.take_best(tables, spared, victims) {
                return Some(best);
            }
            // The segment list is stale. Force a rebuild.
            self.draws_left = 0;
        }
        any_entry(tables, spared, victims)
    }

    fn take_best(&mut self, tables: &[Table], spared: EntryLocation, victims: Victims<'_>) -> Option<EntryLocation> {
        while let Some(best) = self.pool.pop() {
            let is_current = |slot: &Slot| victims.order != Order::Expiry || expiry_priority(slot) == best.priority;
            if best.slot(tables).is_some_and(|slot| victims.includes(slot) && is_current(slot))
                && best.location != spared
            {
                // Prefetch the likely next victim.
                if let Some(slot) = self.pool.last().and_then(|next| next.slot(tables)) {
                    slot.prefetch();
                }
                return Some(best.location);
            }
        }
        None
    }

    /// Samples the prefetched lines and selects their replacements.
    fn sample(&mut self, tables: &[Table], now: Stamp, victims: Victims<'_>) {
        if self.draws_left == 0 {
            self.list_segments(tables, victims);
        }
        self.draws_left -= 1;

        let mut seen = 0;
        let mut skipped = 0;
        for n in 0..LINES_MAX {
            if n >= LINES_DRAWN && (seen >= SAMPLE || seen > 0 && skipped >= SKIPPED_LINES_MAX) {
                break;
            }

            let Some(drawn) = self.draw(tables, victims) else { break };
            let SampledLine { table, segment, mut line } = std::mem::replace(&mut self.drawn[n % LINES_DRAWN], drawn);
            let Some(sampled) = tables.get(table).and_then(|table| table.segment(segment)) else { continue };
            if victims.is_volatile {
                let Some(distance) = lines_to_expiry(sampled, line) else { continue };
                line = (line + distance) % sampled.live().lines();
                skipped += distance;
            }

            // Reading a key costs a cache miss.
            let victims = Victims { rules: victims.rules.filter(|_| sampled.usage().protected > 0), ..victims };
            for (slot, full) in sampled.live().line(line).filter(|(_, full)| victims.includes(full)) {
                seen += 1;
                let priority = match victims.order {
                    Order::Use => 0,
                    Order::Expiry => expiry_priority(full),
                    Order::Random => self.random_below(u64::MAX),
                };
                let location = EntryLocation { table, segment, slot };
                self.consider(Candidate { location, stamp: full.stamp(), priority }, now);
            }
        }
    }

    fn random_below(&mut self, end: u64) -> u64 {
        self.rng ^= self.rng << 13;
        self.rng ^= self.rng >> 7;
        self.rng ^= self.rng << 17;
        ((u128::from(self.rng) * u128::from(end)) >> u64::BITS) as u64
    }

    /// Selects a random line and prefetches it.
    fn draw(&mut self, tables: &[Table], victims: Victims<'_>) -> Option<SampledLine> {
        let drawn = self.random_below(self.list.last()?.up_to);
        let WeightedSegment { up_to, table, segment } =
            self.list[self.list.partition_point(|listed| listed.up_to <= drawn)];
        let entries = tables[table].segment(segment)?.live();
        let line = if victims.is_volatile { self.random_below(entries.lines() as u64) } else { up_to - 1 - drawn };
        entries.prefetch_slots(line as usize);
        Some(SampledLine { table, segment, line: line as usize })
    }

    /// Lists the segments with evictable entries. The cost is amortised to four segments per eviction.
    fn list_segments(&mut self, tables: &[Table], victims: Victims<'_>) {
        self.list.clear();
        let mut up_to = 0;
        for (n, table) in tables.iter().enumerate().filter(|(_, table)| !table.is_empty()) {
            let weights = table.segments().iter().map(|segment| victims.weight(segment)).enumerate();
            for (segment, weight) in weights.filter(|(_, weight)| *weight > 0) {
                up_to += weight as u64;
                self.list.push(WeightedSegment { up_to, table: n, segment });
            }
        }
        self.draws_left = (self.list.len() / 4).max(DRAWS_MIN);
    }

    fn consider(&mut self, candidate: Candidate, now: Stamp) {
        let rank = candidate.rank(now);
        let full = self.pool.len() == POOL;
        if full && rank <= self.pool[0].rank(now) || self.pool.contains(&candidate) {
            return;
        }
        if full {
            self.pool.remove(0);
        }
        let at = self.pool.partition_point(|pooled| pooled.rank(now) <= rank);
        self.pool.insert(at, candidate);
    }

    /// The number of segments whose ages must be clamped after each clock tick, to cover all within `AGE_MAX` ticks.
    pub(crate) fn clamped_per_tick(&self) -> usize {
        // Run twice as fast as needed, because the number of segments may grow.
        1 + self.round * 2 / usize::from(AGE_MAX)
    }

    /// Returns the table and segment whose ages are clamped next.
    pub(crate) fn next_to_clamp(&mut self, tables: &[Table]) -> (usize, usize) {
        let (table, segment) = self.aging;
        self.passed += 1;
        self.aging = if segment + 1 < tables[table].segments().len() {
            (table, segment + 1)
        } else {
            ((table + 1) % tables.len(), 0)
        };
        if self.aging == (0, 0) {
            self.round = self.passed;
            self.passed = 0;
        }
        (table, segment)
    }
}

/// The earlier an entry expires, the higher its priority.
fn expiry_priority(slot: &Slot) -> u64 {
    slot.get().and_then(|entry| entry.deadline()).map_or(0, |deadline| u64::MAX - deadline)
}

/// The distance from line `from` to the next that has an entry with a TTL, wrapping around.
fn lines_to_expiry(segment: &Segment, from: usize) -> Option<usize> {
    let entries = segment.live();
    let lines = if segment.usage().with_deadline > 0 { entries.lines() } else { 0 };
    let from = from.checked_rem(lines)?;
    (from..lines).chain(0..from).position(|line| entries.line(line).any(|(_, slot)| slot.has_expiry()))
}

/// Returns any of `victims` other than `spared`. The fallback when sampling finds none.
fn any_entry(tables: &[Table], spared: EntryLocation, victims: Victims<'_>) -> Option<EntryLocation> {
    let filled = tables.iter().enumerate().filter(|(_, table)| !table.is_empty());
    let mut locations = filled.flat_map(|(n, table)| {
        let segments = table.segments().iter().enumerate().filter(move |(_, s)| victims.weight(s) > 0);
        segments.flat_map(move |(segment, s)| {
            let may_go = move |slot: &usize| s.live().slot(*slot).is_some_and(|slot| victims.includes(slot));
            s.live().indices().filter(may_go).map(move |slot| EntryLocation { table: n, segment, slot })
        })
    });
    locations.find(|location| *location != spared)
}
