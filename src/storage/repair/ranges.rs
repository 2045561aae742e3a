//! Sets of key hash ranges for anti-entropy repair. Each range is identified by a hash prefix.

/// Maximum prefix length in bits. A partition of 100 million keys then has about six keys per range.
pub const DEPTH_MAX: u8 = 24;
/// Maximum ranges per query.
pub const RANGES_MAX: usize = 1_024;

/// The key hashes whose first `depth` bits equal one of `numbers`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ranges {
    depth: u8,
    /// Prefixes in ascending order.
    numbers: Vec<u32>,
}

fn prefix(hash: u64, depth: u8) -> u32 {
    // At depth 0 the shift would overflow.
    hash.checked_shr(u64::BITS - u32::from(depth)).unwrap_or(0) as u32
}

impl Ranges {
    /// Returns `None` unless there are 1 to [`RANGES_MAX`] strictly ascending prefixes that fit in `depth` bits, and
    /// `depth` is at most [`DEPTH_MAX`].
    pub fn new(depth: u8, numbers: Vec<u32>) -> Option<Self> {
        let bounded = depth <= DEPTH_MAX && (1..=RANGES_MAX).contains(&numbers.len());
        let exist = bounded && numbers.last().is_some_and(|last| u64::from(*last) >> depth == 0);
        (exist && numbers.is_sorted_by(|a, b| a < b)).then_some(Self { depth, numbers })
    }

    /// All ranges at `depth`.
    ///
    /// # Panics
    /// If there are more than [`RANGES_MAX`].
    pub(in crate::storage) fn all(depth: u8) -> Self {
        Self::new(depth, (0..1 << depth).collect()).expect("at most RANGES_MAX ranges")
    }

    /// Prefix length in bits.
    pub fn depth(&self) -> u8 {
        self.depth
    }

    /// The prefixes, in ascending order.
    pub fn numbers(&self) -> &[u32] {
        &self.numbers
    }

    /// Number of ranges.
    pub(in crate::storage) fn count(&self) -> usize {
        self.numbers.len()
    }

    /// Index of the range containing a key hash.
    pub(in crate::storage) fn find(&self, hash: u64) -> Option<usize> {
        self.numbers.binary_search(&prefix(hash, self.depth)).ok()
    }

    /// Number of ranges that end at or before `last`.
    pub(super) fn ended_by(&self, last: u64) -> usize {
        let open = prefix(last, self.depth);
        let is_end = last == u64::MAX || prefix(last + 1, self.depth) != open;
        self.numbers.partition_point(|number| *number < open || is_end && *number == open)
    }

    /// Returns true if any range overlaps `first..=last`.
    pub(in crate::storage) fn overlaps(&self, first: u64, last: u64) -> bool {
        let at = self.numbers.partition_point(|number| *number < prefix(first, self.depth));
        self.numbers.get(at).is_some_and(|number| *number <= prefix(last, self.depth))
    }

    /// Selects the ranges at the given ascending indices.
    pub(in crate::storage) fn pick(&self, chosen: &[u32]) -> Option<Self> {
        let picked = chosen.iter().filter_map(|at| self.numbers.get(*at as usize)).copied();
        Self::new(self.depth, picked.collect())
    }

    /// Skips the first `count` ranges.
    pub(in crate::storage) fn after(&self, count: usize) -> Option<Self> {
        Self::new(self.depth, self.numbers.get(count..)?.to_vec())
    }

    /// Splits each range into 2^`bits` parts, in batches of up to [`RANGES_MAX`].
    pub(super) fn divide(&self, bits: u8) -> impl Iterator<Item = Self> + '_ {
        let depth = self.depth + bits;
        let group = (RANGES_MAX >> bits).max(1);
        self.numbers.chunks(group).map(move |numbers| {
            let parts = numbers.iter().flat_map(|number| (*number << bits)..((*number + 1) << bits));
            Self::new(depth, parts.collect()).expect("depth and number of parts are bounded")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_ranges_are_rejected() {
        assert!(Ranges::new(6, vec![0, 3, 63]).is_some() && Ranges::new(0, vec![0]).is_some());
        for (depth, numbers) in
            [(6, vec![]), (6, vec![64]), (0, vec![1]), (6, vec![3, 3]), (6, vec![4, 3]), (25, vec![0])]
        {
            assert_eq!(Ranges::new(depth, numbers.clone()), None, "{depth} {numbers:?}");
        }
        assert!(Ranges::new(24, (0..=RANGES_MAX as u32).collect()).is_none());
        assert!(Ranges::new(24, (0..RANGES_MAX as u32).collect()).is_some());
    }

    #[test]
    fn lookups_respect_range_bounds() {
        let whole = Ranges::all(0);
        assert_eq!((whole.find(0), whole.find(u64::MAX)), (Some(0), Some(0)));
        assert_eq!((whole.ended_by(u64::MAX - 1), whole.ended_by(u64::MAX)), (0, 1));
        let some = Ranges::new(4, vec![1, 2, 15]).unwrap();
        let hash = |number: u64| number << 60;
        assert_eq!([0, 1, 2, 3, 15].map(|n| some.find(hash(n))), [None, Some(0), Some(1), None, Some(2)]);
        assert_eq!([hash(1), hash(2) - 1, hash(2), hash(3) - 1, u64::MAX].map(|p| some.ended_by(p)), [0, 1, 1, 2, 3]);
        assert!(some.overlaps(0, hash(1)) && some.overlaps(hash(2), hash(9)) && some.overlaps(hash(14), u64::MAX));
        assert!(!some.overlaps(0, hash(1) - 1) && !some.overlaps(hash(3), hash(15) - 1));
    }

    #[test]
    fn subranges_cover_their_parents() {
        let some = Ranges::new(6, (0..64).collect()).unwrap();
        let parts: Vec<Ranges> = some.divide(6).collect();
        assert_eq!(parts.len(), 4);
        assert!(parts.iter().all(|part| part.depth() == 12));
        assert!(parts.iter().flat_map(|part| part.numbers().iter().copied()).eq(0..4096));
        assert_eq!(some.pick(&[1, 5, 64]).unwrap().numbers(), [1, 5]);
        assert_eq!((some.pick(&[]), some.after(64), some.after(65)), (None, None, None));
        assert_eq!(some.after(62).unwrap().numbers(), [62, 63]);
    }
}
