//! Estimates how full the allocator's pages are, and moves allocations out of the sparse ones.

use std::collections::HashMap; // Only looked up and summed, so its order does not matter.

use foldhash::fast::FixedState;

use crate::types::collection::{Collection, Leaf};

/// A section of a collection, and an index in it.
pub(in crate::storage) type PairPosition = (usize, usize);

/// Work in one step, in units of one visited allocation.
pub(in crate::storage) const STEP_WORK: usize = 8_192;
/// A move costs this much work, plus one unit for every `COPY_BYTES_PER_WORK` bytes.
const MOVE_WORK: usize = 4;
const COPY_BYTES_PER_WORK: usize = 128;
/// mimalloc's page sizes. A page holds blocks of up to an eighth of its size; larger blocks share no page.
const PAGE_BYTES: [usize; 2] = [64 * 1024, 512 * 1024];
/// A page is sparse below this utilisation. A full page of the largest blocks can be as low as 87%.
const SPARSE_PERCENT: usize = 85;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Page {
    start: usize,
    bytes: usize,
}

impl Page {
    /// The page of an allocation, or `None` if the allocation is too large to share one.
    fn of(address: usize, size: usize) -> Option<Self> {
        let bytes = PAGE_BYTES.into_iter().find(|bytes| size <= bytes / 8)?;
        Some(Self { start: address & !(bytes - 1), bytes })
    }

    fn is_sparse(self, used: usize) -> bool {
        used * 100 < self.bytes * SPARSE_PERCENT
    }
}

/// Bytes in use in each page. This is an estimate, because the store changes between steps.
#[derive(Default)]
pub(in crate::storage) struct PageUsage {
    used: HashMap<Page, usize, FixedState>,
    /// Keys of large collections whose leaves have yet to be visited, each with the position of the next one.
    pub(crate) collections: Vec<(Box<[u8]>, PairPosition)>,
    pub(crate) is_moving: bool,
    pub(crate) work: usize,
}

impl PageUsage {
    /// Counts an allocation, or in the second walk moves it if its page is sparse. `relocate` returns the new address.
    pub(crate) fn visit(&mut self, address: usize, size: usize, relocate: impl FnOnce() -> usize) {
        self.work += 1;
        if !self.is_moving {
            return self.add(address, size);
        }
        let Some(page) = Page::of(address, size) else { return };
        if let Some(used) = self.used.get_mut(&page).filter(|used| page.is_sparse(**used)) {
            *used = used.saturating_sub(size);
            // The allocator fills some sparse pages with what is moved. Counting that keeps them from being emptied.
            self.add(relocate(), size);
            self.work += MOVE_WORK + size / COPY_BYTES_PER_WORK;
        }
    }

    /// Visits the leaves of a large collection until the work of one step is done. Returns where to continue.
    pub(crate) fn visit_collection(&mut self, collection: &mut Collection, from: PairPosition) -> Option<PairPosition> {
        let mut next = Some(from);
        while self.work < STEP_WORK
            && let Some(position) = next
        {
            self.work += 1;
            next = collection.visit_leaf(position, |leaf| self.visit_leaf(leaf));
        }
        next
    }

    fn visit_leaf(&mut self, leaf: &mut Leaf) {
        self.visit(leaf.address(), leaf.memory(), || {
            leaf.relocate();
            leaf.address()
        });
    }

    fn add(&mut self, address: usize, size: usize) {
        if let Some(page) = Page::of(address, size) {
            *self.used.entry(page).or_default() += size;
        }
    }

    /// Unused bytes in sparse pages.
    pub(crate) fn wasted_bytes(&self) -> usize {
        let sparse = self.used.iter().filter(|(page, used)| **used > 0 && page.is_sparse(**used));
        sparse.map(|(page, used)| page.bytes - used).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sparse_pages_are_emptied() {
        const SIZE: usize = 1_024;
        let block = |page: usize, n: usize| page * PAGE_BYTES[0] + n * SIZE;
        // Page 0 is full. Pages 1 and 2 are half full, and the allocator hands out the free half of page 2.
        let pages = [(0, 64), (1, 32), (2, 32)].into_iter();
        let blocks: Vec<usize> = pages.flat_map(|(page, count)| (0..count).map(move |n| block(page, n))).collect();
        let mut usage = PageUsage::default();
        for address in &blocks {
            usage.visit(*address, SIZE, || unreachable!("the first walk moves nothing"));
        }
        assert_eq!(usage.wasted_bytes(), PAGE_BYTES[0]);
        usage.is_moving = true;
        let mut free = 32..64;
        for address in &blocks {
            usage.visit(*address, SIZE, || block(2, free.next().expect("only page 1 is moved")));
        }
        assert_eq!(usage.wasted_bytes(), 0);
    }
}
