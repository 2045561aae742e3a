//! Access tracking for eviction: a logical clock, and the rules that update an entry's stamp. Both policies evict the
//! entry with the oldest stamp.
//!
//! `lru` stores the current tick. `lfu` implements LRFU (Lee et al., "LRFU: A Spectrum of Policies that Subsumes the
//! Least Recently Used and Least Frequently Used Policies", 2001): an entry's score is the sum of its accesses, each
//! decaying exponentially. The stamp is the time at which a single access would give the same score. It needs no
//! periodic decay, and is in the future for frequently used entries.

use super::packed::Stamp;
use crate::base::eviction::Eviction;

/// Ticks per turnover, the period with as many distinct accesses as there are entries. Age thus measures how many other
/// entries were accessed, independent of the request rate.
const LRU_TICKS_PER_TURNOVER: usize = 128;
/// `lfu` uses a slower clock, so that stamps cover rare but recurring accesses.
const LFU_TICKS_PER_TURNOVER: usize = 16;
/// The half-life in ticks, six turnovers. Tuned with `examples/hit_ratio/main.rs` to balance stable and shifting
/// popularity.
const HALF_LIFE: u16 = 96;
/// Maximum lead of a stamp over the clock, equal to two accesses. A higher cap would only rank hot entries, which stay
/// anyway, and retain formerly hot ones.
const AHEAD_MAX: u16 = HALF_LIFE;
/// Increment of an evenly distributed Weyl sequence: 2^32 divided by the golden ratio.
const WEYL_STEP: u32 = 0x9E37_79B9;

/// A logical clock driven by accesses.
#[derive(Debug, Default)]
pub(in crate::storage) struct AccessClock {
    now: Stamp,
    uses: usize,
    /// While set, time stands still and new entries get the present stamp.
    pub(crate) is_paused: bool,
    is_lfu: bool,
    rng: u32,
}

/// An access to record.
#[derive(Clone, Copy, Debug)]
pub(in crate::storage) struct Access {
    now: Stamp,
    is_lfu: bool,
    rng: u32,
}

impl AccessClock {
    pub(crate) fn new(eviction: Eviction) -> Self {
        Self { is_lfu: eviction == Eviction::Lfu, ..Self::default() }
    }

    /// Switches the policy. Existing stamps remain comparable.
    pub(crate) fn set_order(&mut self, eviction: Eviction) {
        self.is_lfu = eviction == Eviction::Lfu;
    }

    /// The youngest stamp there can be; ages are measured from here.
    pub(crate) fn youngest(&self) -> Stamp {
        self.now.after(AHEAD_MAX)
    }

    /// Returns true if the stamp is at most `ticks` old.
    pub(crate) fn is_within(&self, ticks: u16, stamp: Stamp) -> bool {
        stamp.age(self.youngest()) <= AHEAD_MAX + ticks
    }

    /// An access that may create an entry.
    pub(crate) fn first(&mut self) -> Access {
        self.rng = self.rng.wrapping_add(WEYL_STEP);
        self.repeat_access()
    }

    /// An access to an existing entry.
    pub(crate) fn repeat_access(&self) -> Access {
        Access { now: self.now, is_lfu: self.is_lfu && !self.is_paused, rng: self.rng }
    }

    /// Counts an access that changed a stamp, in a store of `live` entries. Returns true if the clock advanced.
    pub(crate) fn count(&mut self, live: usize) -> bool {
        if self.is_paused {
            return false;
        }
        self.uses += 1;
        let ticks = if self.is_lfu { LFU_TICKS_PER_TURNOVER } else { LRU_TICKS_PER_TURNOVER };
        let over = self.uses * ticks >= live;
        if over {
            self.now = self.now.after(1);
            self.uses = 0;
        }
        over
    }
}

impl Access {
    /// A use that sets exactly this stamp.
    pub(crate) fn at(now: Stamp) -> Self {
        Self { now, is_lfu: false, rng: 0 }
    }

    /// The stamp of a new entry. `lfu` backdates it randomly by up to a half-life. Most entries used once are then
    /// evicted early, and part of a loop larger than the cache survives until reuse (Qureshi et al., "Adaptive
    /// Insertion Policies for High Performance Caching", 2007).
    pub(crate) fn first(self) -> Stamp {
        let behind = if self.is_lfu { (u64::from(self.rng) * u64::from(HALF_LIFE)) >> u32::BITS } else { 0 };
        self.now.after(Stamp::COUNT - behind as u16)
    }

    /// The updated stamp of an existing entry.
    pub(crate) fn repeat_access(self, before: Stamp) -> Stamp {
        if self.is_lfu { self.now.after(ahead(before.age(self.now))) } else { self.now }
    }
}

/// The lead over the clock after accessing an entry `behind` ticks old:
/// `HALF_LIFE * log2(1 + 2^(-behind / HALF_LIFE))`. Approximates `log2(1 + x)` by `x` and interpolates between
/// half-lives, with an error below a tenth of a half-life.
fn ahead(behind: u16) -> u16 {
    if behind >= Stamp::COUNT - AHEAD_MAX {
        // The stamp is already in the future.
        return AHEAD_MAX;
    }
    let halvings = behind / HALF_LIFE;
    let rest = behind % HALF_LIFE;
    (HALF_LIFE - rest / 2).checked_shr(u32::from(halvings)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn lrfu_approximation_is_close() {
        let half_life = f64::from(HALF_LIFE);
        for behind in 0..Stamp::COUNT - AHEAD_MAX {
            let exact = half_life * (1.0 + (-f64::from(behind) / half_life).exp2()).log2();
            assert!((f64::from(ahead(behind)) - exact).abs() < half_life / 10.0, "{behind}: {} {exact}", ahead(behind));
        }
    }

    proptest! {
        #[test]
        fn stamp_updates_are_monotonic(
            ages in (0u16..1_000, 0u16..1_000),
            now in 0u16..Stamp::COUNT,
            lfu: bool,
            rng: u32,
        ) {
            let now = Stamp::default().after(now);
            let used = Access { now, is_lfu: lfu, rng };
            let youngest = now.after(AHEAD_MAX);
            let of = |age: u16| youngest.after(Stamp::COUNT - age);
            let age = |stamp: Stamp| stamp.age(youngest);
            let old = ages.0.max(ages.1);
            let young = ages.0.min(ages.1);
            let repeat_access = |age| used.repeat_access(of(age));
            prop_assert!(age(repeat_access(old)) <= old.max(AHEAD_MAX));
            prop_assert!(age(repeat_access(young)) <= age(repeat_access(old)));
            prop_assert!(age(repeat_access(old)) <= age(used.first()), "used again is worth no less than new");
        }
    }
}
