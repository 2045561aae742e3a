//! A store's tables. The rest of the store can read them, but can change only what is not part of an entry's content.

use std::ops::Deref;

use crate::base::hlc::UnixMs;
use crate::storage::table::{Access, At, GcState, Key, PageUsage, PairPosition, Protection, Stamp, Table, Usage};

#[derive(Default)]
pub(in crate::storage) struct Tables {
    /// Nothing outside `write/` gets a `&mut Table`, so no change can bypass the observers.
    pub(super) list: Vec<Table>,
    pub(super) usage: Usage,
}

impl Deref for Tables {
    type Target = [Table];

    #[inline]
    fn deref(&self) -> &[Table] {
        &self.list
    }
}

impl Tables {
    #[inline]
    pub(crate) fn usage(&self) -> &Usage {
        &self.usage
    }

    pub(crate) fn gc_mut(&mut self, table: usize) -> &mut GcState {
        &mut self.list[table].gc
    }

    /// See `Segment::touch`.
    #[inline]
    pub(crate) fn touch(&mut self, table: usize, at: At, used: Access) -> bool {
        let (segment, slot) = at;
        self.list[table].segment_mut(segment).is_some_and(|segment| segment.touch(slot, used))
    }

    /// See `Segment::mark_hit`.
    pub(crate) fn mark_hit(&mut self, table: usize, at: At) -> bool {
        let (segment, slot) = at;
        self.list[table].segment_mut(segment).is_some_and(|segment| segment.mark_hit(slot))
    }

    /// See [`Table::protect`].
    pub(crate) fn protect(&mut self, table: usize, protection: &Protection) {
        self.list[table].protect(protection, &mut self.usage);
    }

    pub(crate) fn bound_age(&mut self, table: usize, segment: usize, now: Stamp, ticks_max: u16) {
        if let Some(segment) = self.list[table].segment_mut(segment) {
            segment.bound_age(now, ticks_max);
        }
    }

    pub(crate) fn set_earliest_field(&mut self, table: usize, segment: usize, time: UnixMs) {
        if let Some(segment) = self.list[table].segment_mut(segment) {
            segment.earliest_field = time;
        }
    }

    /// Offers a line for relocation. Returns whether the segment has that line, or `None` if there is no such segment.
    pub(crate) fn defragment(
        &mut self,
        table: usize,
        segment: usize,
        line: usize,
        pages: &mut PageUsage,
    ) -> Option<bool> {
        Some(self.list[table].segment_mut(segment)?.defragment(line, pages))
    }

    /// Offers some leaves of a large collection for relocation, and returns where to continue.
    pub(crate) fn defragment_collection(
        &mut self,
        table: usize,
        key: Key<'_>,
        from: PairPosition,
        pages: &mut PageUsage,
    ) -> Option<PairPosition> {
        let table = &mut self.list[table];
        // The key may have changed since it was queued.
        table.peek(key)?.large_collection()?;
        let at = table.locate(key)?;

        let mut next = None;
        table.edit_collection(at, &mut self.usage, |collection| {
            next = pages.visit_collection(collection, from);
            None
        });
        next
    }
}
