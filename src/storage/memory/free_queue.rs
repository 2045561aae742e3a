//! Frees the segments of dropped and flushed partitions a few entries at a time, so that no request waits for it.

use crate::storage::table::segment::{Segment, Usage};

#[derive(Default)]
pub(in crate::storage) struct FreeQueue {
    segments: Vec<Segment>,
    usage: Usage,
}

impl FreeQueue {
    pub(in crate::storage) fn push(&mut self, segment: Segment) {
        self.usage.update(Usage::default(), segment.usage());
        self.segments.push(segment);
    }

    pub(in crate::storage) fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    pub(in crate::storage) fn bytes(&self) -> usize {
        self.usage.bytes()
    }

    /// Frees up to `count` entries and returns the number freed.
    pub(in crate::storage) fn free(&mut self, count: usize) -> usize {
        let mut freed = 0;
        while freed < count {
            let Some(segment) = self.segments.last_mut() else { break };
            let before = segment.usage();
            freed += segment.free_entries(count - freed);
            let is_empty = segment.len() + segment.tombstone_count() == 0;
            // Dropping an empty segment also frees its hash tables.
            self.usage.update(before, if is_empty { Usage::default() } else { segment.usage() });
            if is_empty {
                self.segments.pop();
            }
        }
        freed
    }
}
