//! Values under small numbers that are reused. It grows by pages, so that growing copies nothing.

use crate::base::prefetch::prefetch_all;

const PAGE_ENTRIES: usize = 1_024;

pub(super) struct Slab<T> {
    pages: Vec<Vec<Option<T>>>,
    free: Vec<u32>,
    /// The number of slots, used or free.
    end: u32,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self { pages: Vec::new(), free: Vec::new(), end: 0 }
    }
}

impl<T> Slab<T> {
    pub(super) fn len(&self) -> usize {
        self.end as usize - self.free.len()
    }

    /// The number that the next value will get.
    pub(super) fn next_id(&self) -> u32 {
        self.free.last().copied().unwrap_or(self.end)
    }

    pub(super) fn insert(&mut self, value: T) -> u32 {
        let id = self.free.pop().unwrap_or(self.end);
        if id == self.end {
            if (id as usize).is_multiple_of(PAGE_ENTRIES) {
                self.pages.push(Vec::new());
            }
            self.pages[id as usize / PAGE_ENTRIES].push(None);
            self.end += 1;
        }

        *self.slot(id) = Some(value);
        id
    }

    pub(super) fn remove(&mut self, id: u32) -> T {
        let value = self.slot(id).take().expect("the number is in use");
        self.free.push(id);
        if self.len() == 0 {
            *self = Self::default();
        }
        value
    }

    fn slot(&mut self, id: u32) -> &mut Option<T> {
        &mut self.pages[id as usize / PAGE_ENTRIES][id as usize % PAGE_ENTRIES]
    }

    #[inline]
    pub(super) fn get(&self, id: u32) -> Option<&T> {
        self.pages.get(id as usize / PAGE_ENTRIES)?.get(id as usize % PAGE_ENTRIES)?.as_ref()
    }

    #[inline]
    pub(super) fn prefetch(&self, id: u32) {
        prefetch_all(&self.pages[id as usize / PAGE_ENTRIES][id as usize % PAGE_ENTRIES]);
    }

    /// The numbers in use, ascending.
    pub(super) fn ids(&self) -> impl Iterator<Item = u32> {
        (0..).zip(self.pages.iter().flatten()).filter_map(|(id, slot)| slot.as_ref().map(|_| id))
    }

    /// Frees the last page, and returns false if there is none. The slab is of no other use afterwards.
    pub(super) fn free_page(&mut self) -> bool {
        self.pages.pop().is_some()
    }

    /// Without what the values point to.
    pub(super) fn bytes(&self) -> usize {
        self.end as usize * size_of::<Option<T>>() + self.free.capacity() * size_of::<u32>()
    }
}

impl<T> std::ops::Index<u32> for Slab<T> {
    type Output = T;

    #[inline]
    fn index(&self, id: u32) -> &T {
        self.get(id).expect("the number is in use")
    }
}

impl<T> std::ops::IndexMut<u32> for Slab<T> {
    #[inline]
    fn index_mut(&mut self, id: u32) -> &mut T {
        self.slot(id).as_mut().expect("the number is in use")
    }
}

/// The hash for a table whose entries are a number in a slab and 32 bits of its value's hash. The table uses both the
/// highest and the lowest bits.
pub(super) fn widened(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}
