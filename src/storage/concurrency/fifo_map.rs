//! A FIFO queue whose items can be found by a 64-bit hash.
//!
//! Each bucket has the position of its newest item, and each item that of the previous one in its bucket. Positions
//! only grow, so a chain ends at the first removed position. Removing the oldest item therefore touches no bucket,
//! which saves the cache miss of a hash map's removal.

use std::collections::VecDeque;

use crate::base::prefetch::prefetch;

#[derive(Debug)]
pub(super) struct FifoMap<T> {
    /// Each item, after the position of the previous one in its bucket.
    items: VecDeque<(u64, T)>,
    /// The position of the oldest item. Positions start at 1.
    first: u64,
    /// Allocated by the first push.
    buckets: Vec<u64>,
    mask: usize,
}

impl<T> FifoMap<T> {
    pub(in crate::storage) fn new(buckets: usize, capacity: usize) -> Self {
        Self {
            items: VecDeque::with_capacity(capacity),
            first: 1,
            buckets: Vec::new(),
            mask: buckets.next_power_of_two() - 1,
        }
    }

    pub(in crate::storage) fn len(&self) -> usize {
        self.items.len()
    }

    pub(in crate::storage) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// The item at `index`, counted from the oldest.
    pub(in crate::storage) fn get(&self, index: usize) -> Option<&T> {
        self.items.get(index).map(|(_, item)| item)
    }

    pub(in crate::storage) fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        self.items.get_mut(index).map(|(_, item)| item)
    }

    /// The index of the newest matching item that was pushed with `hash`.
    #[inline]
    pub(in crate::storage) fn find(&self, hash: u64, matches: impl Fn(&T) -> bool) -> Option<usize> {
        let mut index = self.newest(hash)?;
        loop {
            let (previous, item) = self.items.get(index)?;
            if matches(item) {
                return Some(index);
            }
            index = previous.checked_sub(self.first)? as usize;
        }
    }

    #[inline]
    pub(in crate::storage) fn push(&mut self, hash: u64, item: T) {
        if self.buckets.is_empty() {
            self.buckets = vec![0; self.mask + 1];
        }
        let position = self.first + self.items.len() as u64;
        let previous = std::mem::replace(&mut self.buckets[hash as usize & self.mask], position);
        self.items.push_back((previous, item));
    }

    /// Removes the oldest item.
    #[inline]
    pub(in crate::storage) fn pop(&mut self) -> Option<T> {
        let (_, item) = self.items.pop_front()?;
        self.first += 1;
        // Pops are too far apart for the hardware prefetcher.
        self.prefetch_at(8);
        Some(item)
    }

    pub(super) fn prefetch_bucket(&self, hash: u64) {
        prefetch(self.buckets.as_ptr().wrapping_add(hash as usize & self.mask));
    }

    /// Prefetches the newest item of a bucket.
    pub(super) fn prefetch_item(&self, hash: u64) {
        if let Some(index) = self.newest(hash) {
            self.prefetch_at(index);
        }
    }

    fn prefetch_at(&self, index: usize) {
        if let Some(item) = self.items.get(index) {
            let start = std::ptr::from_ref(item).cast::<u8>();
            for offset in [0, size_of_val(item) / 2, size_of_val(item) - 1] {
                prefetch(start.wrapping_add(offset));
            }
        }
    }

    fn newest(&self, hash: u64) -> Option<usize> {
        Some(self.buckets.get(hash as usize & self.mask)?.checked_sub(self.first)? as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn finds_the_newest_match(steps in prop::collection::vec(prop::option::of(0..12u64), 0..200)) {
            let mut map = FifoMap::new(4, 0);
            let mut model = VecDeque::new();
            for step in steps {
                if let Some(key) = step {
                    map.push(key, key);
                    model.push_back(key);
                } else {
                    prop_assert_eq!(map.pop(), model.pop_front());
                }
                for key in 0..12 {
                    prop_assert_eq!(map.find(key, |item| *item == key), model.iter().rposition(|item| *item == key));
                }
            }
        }
    }
}
