//! Active defragmentation: moves allocations out of sparsely used pages, so that the allocator can release the pages.
//!
//! A pass walks the store twice, in bounded steps. The first walk adds up the bytes in each page; the second
//! reallocates whatever is in a sparse page. Pages are inferred from addresses, so a pass is safe with any allocator.
//! It changes nothing but addresses: slots, eviction order and memory accounting stay as they are.

use crate::storage::store::Store;
use crate::storage::table::{PageUsage, STEP_WORK};

/// Moving is worthwhile if it frees more than this share of the store's memory.
const GAIN_PERCENT_MIN: usize = 3;

/// The result of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DefragStep {
    /// The pass needs more steps.
    Pending,
    /// The pass is complete and emptied a worthwhile number of pages.
    Freed,
    /// The pass is complete and found little to free.
    NoGain,
}

/// One pass over a store. The store may change in any way between steps.
#[derive(Default)]
pub(crate) struct DefragPass {
    pages: PageUsage,
    /// Wasted bytes found by the first walk.
    wasted_bytes: usize,
    table: usize,
    segment: usize,
    line: usize,
}

impl DefragPass {
    /// Does a bounded amount of work.
    pub(crate) fn step(&mut self, store: &mut Store) -> DefragStep {
        self.pages.work = 0;
        while self.pages.work < STEP_WORK {
            self.pages.work += 1;
            if let Some((key, from)) = self.pages.collections.pop() {
                let (table, hashed) = store.find(&key);
                let next = store.data.tables.defragment_collection(table, hashed, from, &mut self.pages);
                if let Some(next) = next {
                    self.pages.collections.push((key, next));
                }
                continue;
            }

            if self.table == store.data.tables.len() {
                return self.end_walk(store.memory_bytes());
            }
            self.visit_line(store);
        }
        DefragStep::Pending
    }

    /// Visits the current line of a hash table, and advances to the next line, segment or table.
    fn visit_line(&mut self, store: &mut Store) {
        let Some(has_line) = store.data.tables.defragment(self.table, self.segment, self.line, &mut self.pages) else {
            self.table += 1;
            self.segment = 0;
            self.line = 0;
            return;
        };

        if has_line {
            self.line += 1;
        } else {
            self.segment += 1;
            self.line = 0;
        }
    }

    fn end_walk(&mut self, memory_bytes: usize) -> DefragStep {
        let wasted_bytes = self.pages.wasted_bytes();
        let gain_min = memory_bytes / 100 * GAIN_PERCENT_MIN;

        if !self.pages.is_moving && wasted_bytes > gain_min {
            self.pages.is_moving = true;
            self.wasted_bytes = wasted_bytes;
            self.table = 0;
            DefragStep::Pending
        } else if self.wasted_bytes > wasted_bytes + gain_min {
            DefragStep::Freed
        } else {
            DefragStep::NoGain
        }
    }
}
