//! A group's `entries-read` and `lag`. As in Redis, deleting entries can make them unknown.

use crate::types::collection::CollectionRef;
use crate::types::stream::id::Id;
use crate::types::stream::{ENTRIES, Group, Header, entry_id};

/// The state of a stream that a group's counters depend on.
pub(super) struct Progress {
    pub(crate) header: Header,
    /// Zero if the stream has no entries.
    pub(super) first_id: Id,
    len: u64,
}

impl Progress {
    pub(crate) fn of(stream: CollectionRef<'_>) -> Self {
        let entries = stream.section(ENTRIES);
        Self {
            header: Header::load(stream),
            first_id: entries.get(0).map_or(Id::ZERO, entry_id),
            len: entries.len() as u64,
        }
    }

    /// The group's counter, unless an entry at or after its position was deleted.
    fn reliable_count(&self, group: Group<'_>) -> Option<u64> {
        let deleted = self.header.max_deleted_id;
        group.entries_read.filter(|_| deleted == Id::ZERO || deleted < group.last_id)
    }

    /// The number of entries ever added up to `id`. It is known only at the ends of the stream.
    fn added_up_to(&self, id: Id) -> Option<u64> {
        let Header { last_id, max_deleted_id, entries_added, .. } = self.header;
        if id != Id::ZERO && id < max_deleted_id {
            None
        } else if id == last_id {
            Some(entries_added)
        } else {
            (max_deleted_id < self.first_id && id <= self.first_id)
                .then(|| entries_added - self.len + u64::from(id == self.first_id))
        }
    }

    /// Moves the group to its next entry.
    pub(super) fn advance(&self, group: &mut Group<'_>, id: Id) {
        let count = self.reliable_count(*group).filter(|_| group.last_id >= self.first_id);
        group.entries_read = count.map(|count| count.saturating_add(1)).or_else(|| self.added_up_to(id));
        group.last_id = id;
    }

    /// The number of entries that the group has yet to read.
    pub(super) fn lag(&self, group: Group<'_>) -> Option<i64> {
        if self.len == 0 || group.last_id.max(self.header.max_deleted_id) < self.first_id {
            return Some(self.len as i64);
        }
        let read = self.reliable_count(group).or_else(|| self.added_up_to(group.last_id))?;
        Some(self.header.entries_added.wrapping_sub(read) as i64)
    }
}
