//! Selects eviction victims by random sampling, preferring the oldest access stamp (see `uses`).
//!
//! As in Redis, each eviction samples a few entries and keeps the best candidates in a pool. Here the unit of sampling
//! is a cache line of eight slots, chosen uniformly across all partitions and prefetched during the previous eviction.
//! Stamps are stored in the slots, so only the victim's entry is dereferenced.

use crate::protocol::keyspace::Keyspaces;
use crate::storage::table::Table;
use crate::storage::table::packed::{Slot, Stamp};

/// Ages are clamped to this many ticks: about seven cache turnovers with `lru` and sixty with `lfu`.
pub(super) const AGE_MAX: u16 = Stamp::COUNT / 2;
/// Minimum lines sampled per eviction, about 13 entries in a large store.
const LINES_DRAWN: usize = 2;
/// With sparse lines, sampling continues until it has seen this many entries.
const SAMPLE: usize = 12;
/// Maximum lines sampled per eviction.
const LINES_MAX: usize = 24;
/// Minimum sampling rounds between rebuilds of the segment list.
const DRAWS_MIN: usize = 16;
/// Size of the candidate pool.
const POOL: usize = 32;

/// An entry's location, valid until its segment changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::storage) struct EntryLocation {
    /// Index of its table in the shard.
    pub(in crate::storage) table: usize,
    /// Index of its segment in the table.
    pub(in crate::storage) segment: usize,
    /// Slot index in the segment's table of live entries.
    pub(in crate::storage) slot: usize,
}

impl EntryLocation {
    /// A location that matches no entry.
    pub(in crate::storage) const NOWHERE: Self = Self { table: usize::MAX, segment: 0, slot: 0 };

    pub(in crate::storage) fn stamp(self, tables: &[Table]) -> Option<Stamp> {
        Some(tables.get(self.table)?.segment(self.segment)?.live().slot(self.slot)?.stamp())
    }
}

/// An eviction candidate. The stamp detects whether the slot was used after it was sampled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Candidate {
    location: EntryLocation,
    stamp: Stamp,
}

impl Candidate {
    fn slot<'t>(&self, tables: &'t [Table]) -> Option<&'t Slot> {
        let EntryLocation { table, segment, slot } = self.location;
        let slot = tables.get(table)?.segment(segment)?.live().slot(slot)?;
        (slot.is_full() && slot.stamp() == self.stamp).then_some(slot)
    }
}

/// A segment in the sampling list.
#[derive(Clone, Copy, Debug)]
struct WeightedSegment {
    /// Cumulative line count, including this segment.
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

/// The eviction sampler of one shard.
#[derive(Debug)]
pub(in crate::storage) struct Evictor {
    /// State of Marsaglia's xorshift generator ("Xorshift RNGs", 2003).
    rng: u64,
    /// Segments that were non-empty when the list was built.
    list: Vec<WeightedSegment>,
    draws_left: usize,
    /// Prefetched lines for the next sample.
    drawn: [SampledLine; LINES_DRAWN],
    /// From the youngest to the oldest.
    pool: Vec<Candidate>,
    /// Table and segment whose ages are clamped next.
    aging: (usize, usize),
    /// Segments clamped in this pass. The next field is the total of the previous pass.
    passed: usize,
    round: usize,
}

impl Evictor {
    pub(in crate::storage) fn new(seed: u64) -> Self {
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

    /// Picks a victim that is neither `spared` nor protected by `rules`.
    pub(in crate::storage) fn next(
        &mut self,
        tables: &[Table],
        now: Stamp,
        spared: EntryLocation,
        rules: Option<&Keyspaces>,
    ) -> Option<EntryLocation> {
        for _ in 0..2 {
            self.sample(tables, now, rules);
            if let Some(oldest) = self.take_oldest(tables, spared, rules) {
                return Some(oldest);
            }
            // The segment list is stale. Force a rebuild.
            self.draws_left = 0;
        }
        any_entry(tables, spared, rules)
    }

    fn take_oldest(
        &mut self,
        tables: &[Table],
        spared: EntryLocation,
        rules: Option<&Keyspaces>,
    ) -> Option<EntryLocation> {
        while let Some(oldest) = self.pool.pop() {
            if oldest.slot(tables).is_some_and(|slot| is_evictable(slot, rules)) && oldest.location != spared {
                // Prefetch the likely next victim.
                if let Some(slot) = self.pool.last().and_then(|next| next.slot(tables)) {
                    slot.prefetch();
                }
                return Some(oldest.location);
            }
        }
        None
    }

    /// Samples the prefetched lines and selects their replacements.
    fn sample(&mut self, tables: &[Table], now: Stamp, rules: Option<&Keyspaces>) {
        if self.draws_left == 0 {
            self.list_segments(tables);
        }
        self.draws_left -= 1;
        let mut seen = 0;
        for n in 0..LINES_MAX {
            if n >= LINES_DRAWN && seen >= SAMPLE {
                break;
            }
            let Some(drawn) = self.draw(tables) else { break };
            let SampledLine { table, segment, line } = std::mem::replace(&mut self.drawn[n % LINES_DRAWN], drawn);
            let Some(sampled) = tables.get(table).and_then(|table| table.segment(segment)) else { continue };
            // Reading a key costs a cache miss.
            let rules = rules.filter(|_| sampled.usage().protected > 0);
            for (slot, full) in sampled.live().line(line).filter(|(_, full)| is_evictable(full, rules)) {
                seen += 1;
                let location = EntryLocation { table, segment, slot };
                self.consider(Candidate { location, stamp: full.stamp() }, now);
            }
        }
    }

    /// Selects a random line and prefetches it.
    fn draw(&mut self, tables: &[Table]) -> Option<SampledLine> {
        let lines = self.list.last()?.up_to;
        self.rng ^= self.rng << 13;
        self.rng ^= self.rng >> 7;
        self.rng ^= self.rng << 17;
        let drawn = ((u128::from(self.rng) * u128::from(lines)) >> u64::BITS) as u64;
        let WeightedSegment { up_to, table, segment } =
            self.list[self.list.partition_point(|listed| listed.up_to <= drawn)];
        let line = (up_to - 1 - drawn) as usize;
        tables[table].segment(segment)?.live().prefetch_slots(line);
        Some(SampledLine { table, segment, line })
    }

    /// Lists the segments with evictable entries. The cost is amortised to four segments per eviction.
    fn list_segments(&mut self, tables: &[Table]) {
        self.list.clear();
        let mut up_to = 0;
        for (n, table) in tables.iter().enumerate().filter(|(_, table)| !table.is_empty()) {
            for (segment, listed) in table.segments().iter().enumerate().filter(|(_, s)| s.usage().has_evictable()) {
                up_to += listed.live().lines() as u64;
                self.list.push(WeightedSegment { up_to, table: n, segment });
            }
        }
        self.draws_left = (self.list.len() / 4).max(DRAWS_MIN);
    }

    fn consider(&mut self, candidate: Candidate, now: Stamp) {
        let age = candidate.stamp.age(now);
        let full = self.pool.len() == POOL;
        if full && age <= self.pool[0].stamp.age(now) || self.pool.contains(&candidate) {
            return;
        }
        if full {
            self.pool.remove(0);
        }
        let at = self.pool.partition_point(|pooled| pooled.stamp.age(now) <= age);
        self.pool.insert(at, candidate);
    }

    /// Clamps the ages in a few segments, covering all of them within `AGE_MAX` ticks. Call after each clock tick.
    pub(in crate::storage) fn bound_ages(&mut self, tables: &mut [Table], now: Stamp) {
        // Run twice as fast as needed, because the number of segments may grow.
        for _ in 0..=self.round * 2 / usize::from(AGE_MAX) {
            let (table, segment) = self.aging;
            if let Some(segment) = tables[table].segment_mut(segment) {
                segment.bound_age(now, AGE_MAX);
            }
            self.passed += 1;
            self.aging = if segment + 1 < tables[table].segments().len() {
                (table, segment + 1)
            } else {
                ((table + 1) % tables.len(), 0)
            };
            if self.aging == (0, 0) {
                (self.round, self.passed) = (self.passed, 0);
            }
        }
    }
}

#[inline]
fn is_evictable(slot: &Slot, rules: Option<&Keyspaces>) -> bool {
    rules.is_none_or(|rules| slot.get().is_some_and(|entry| !rules.protects(entry.key())))
}

/// Returns any evictable entry other than `spared`. The fallback when sampling finds none.
fn any_entry(tables: &[Table], spared: EntryLocation, rules: Option<&Keyspaces>) -> Option<EntryLocation> {
    let filled = tables.iter().enumerate().filter(|(_, table)| !table.is_empty());
    let mut locations = filled.flat_map(|(n, table)| {
        let segments = table.segments().iter().enumerate().filter(|(_, s)| s.usage().has_evictable());
        segments.flat_map(move |(segment, s)| {
            let may_go = move |slot: &usize| s.live().slot(*slot).is_some_and(|slot| is_evictable(slot, rules));
            s.live().indices().filter(may_go).map(move |slot| EntryLocation { table: n, segment, slot })
        })
    });
    locations.find(|location| *location != spared)
}
