//! How uses are remembered in the few bits of a stamp: a clock that counts them, and what one does to the stamp of its entry. The entry with
//! the oldest stamp is the one to evict, whichever policy wrote it. Never evicts. Tested below and in `tests::eviction`.
//!
//! `lru` stamps with the present. `lfu` is the LRFU of Lee et al. ("LRFU: A Spectrum of Policies that Subsumes the Least Recently Used and
//! Least Frequently Used Policies", 2001): an entry is worth the sum of its uses, each worth half as much after every half-life. The moment at which
//! one use alone would be worth the same now is a stamp like any other, in no need of upkeep, and lies in the future for what is used often.

use super::packed::Stamp;
use crate::base::eviction::Eviction;

/// Ticks in which as many different entries are used as there are. An entry's age in ticks is then a measure of how many others were used since,
/// which is what both orders are about, whatever the pace.
const LRU_TICKS_PER_TURNOVER: usize = 128;
/// Fewer, so that stamps reach back far enough for what is used seldom but again and again.
const LFU_TICKS_PER_TURNOVER: usize = 16;
/// Ticks, six turnovers: measured (`examples/hit_ratio/main.rs`) as a compromise between popularity that stays and popularity that moves.
const HALF_LIFE: u16 = 96;
/// The farthest a stamp lies in the future. Worth two uses: more would tell favourites from each other, which all stay anyway, and keep old ones.
const AHEAD_MAX: u16 = HALF_LIFE;
/// Steps of a lot: the golden ratio of 2^32, whose multiples are spread evenly (Weyl).
const LOT_STEP: u32 = 0x9E37_79B9;

/// Counts uses. Stamps of equal value are of the same tick.
#[derive(Debug)]
pub(super) struct UseClock {
    now: Stamp,
    uses: usize,
    /// While set, time stands still and new entries get the present stamp.
    pub(super) is_paused: bool,
    is_lfu: bool,
    lot: u32,
}

/// A use about to be noted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Use {
    now: Stamp,
    is_lfu: bool,
    lot: u32,
}

impl UseClock {
    pub(super) fn new(eviction: Eviction) -> Self {
        Self { now: Stamp::default(), uses: 0, is_paused: false, is_lfu: eviction == Eviction::Lfu, lot: 0 }
    }

    /// Goes on in another order. Stamps of the old one stay, and are comparable.
    pub(super) fn set_order(&mut self, eviction: Eviction) {
        self.is_lfu = eviction == Eviction::Lfu;
    }

    /// The youngest stamp there can be; ages are measured from here.
    pub(super) fn youngest(&self) -> Stamp {
        self.now.after(AHEAD_MAX)
    }

    /// A use that may be the first of its entry.
    pub(super) fn first(&mut self) -> Use {
        self.lot = self.lot.wrapping_add(LOT_STEP);
        self.again()
    }

    /// A use of an entry that is there.
    pub(super) fn again(&self) -> Use {
        Use { now: self.now, is_lfu: self.is_lfu && !self.is_paused, lot: self.lot }
    }

    /// Counts a use that changed a stamp, with `live` entries in all; whether it ended the tick.
    pub(super) fn count(&mut self, live: usize) -> bool {
        if self.is_paused {
            return false;
        }
        self.uses += 1;
        let ticks = if self.is_lfu { LFU_TICKS_PER_TURNOVER } else { LRU_TICKS_PER_TURNOVER };
        let over = self.uses * ticks >= live;
        if over {
            (self.now, self.uses) = (self.now.after(1), 0);
        }
        over
    }
}

impl Use {
    /// A use that sets exactly this stamp.
    pub(super) fn at(now: Stamp) -> Self {
        Self { now, is_lfu: false, lot: 0 }
    }

    /// The stamp of a new entry. By `lfu` it is up to a half-life old, by lot: most of what is used once goes soon, and of a loop longer than
    /// the cache some stay until they are used again, where equal chances would let none (Qureshi et al., "Adaptive Insertion Policies for High
    /// Performance Caching", 2007).
    pub(super) fn first(self) -> Stamp {
        let behind = if self.is_lfu { (u64::from(self.lot) * u64::from(HALF_LIFE)) >> u32::BITS } else { 0 };
        self.now.after(Stamp::COUNT - behind as u16)
    }

    /// The stamp of an entry that had another one.
    pub(super) fn again(self, before: Stamp) -> Stamp {
        if self.is_lfu { self.now.after(ahead(before.age(self.now))) } else { self.now }
    }
}

/// How far in the future an entry lies that was `behind` ticks old and is used now: `HALF_LIFE * log2(1 + 2^(-behind / HALF_LIFE))`, with `x` for `log2(1 + x)`
/// and a straight line between whole half-lives, which is off by less than a tenth of one.
fn ahead(behind: u16) -> u16 {
    if behind >= Stamp::COUNT - AHEAD_MAX {
        // It lies in the future already.
        return AHEAD_MAX;
    }
    let (halvings, rest) = (behind / HALF_LIFE, behind % HALF_LIFE);
    (HALF_LIFE - rest / 2).checked_shr(u32::from(halvings)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn what_a_use_is_worth_is_near_the_formula() {
        let half_life = f64::from(HALF_LIFE);
        for behind in 0..Stamp::COUNT - AHEAD_MAX {
            let exact = half_life * (1.0 + (-f64::from(behind) / half_life).exp2()).log2();
            assert!((f64::from(ahead(behind)) - exact).abs() < half_life / 10.0, "{behind}: {} {exact}", ahead(behind));
        }
    }

    proptest! {
        #[test]
        fn a_use_never_makes_an_entry_older_and_one_used_more_is_never_worth_less(
            ages in (0u16..1_000, 0u16..1_000),
            now in 0u16..Stamp::COUNT,
            lfu: bool,
            lot: u32,
        ) {
            let now = Stamp::default().after(now);
            let used = Use { now, is_lfu: lfu, lot };
            let youngest = now.after(AHEAD_MAX);
            let of = |age: u16| youngest.after(Stamp::COUNT - age);
            let age = |stamp: Stamp| stamp.age(youngest);
            let (old, young) = (ages.0.max(ages.1), ages.0.min(ages.1));
            let again = |age| used.again(of(age));
            prop_assert!(age(again(old)) <= old.max(AHEAD_MAX));
            prop_assert!(age(again(young)) <= age(again(old)));
            prop_assert!(age(again(old)) <= age(used.first()), "used again is worth no less than new");
        }
    }
}
