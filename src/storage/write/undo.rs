//! The undo log: the earlier states of the entries that a savepoint or a Raft batch covers.
//!
//! No large value is copied. A collection shares its memory with its saved state, and a string that changes in place
//! saves only the overwritten bytes.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::base::hlc::Version;
use crate::protocol::patch::{self, Splice};
use crate::storage::observers::Cause;
use crate::storage::table::{Header, Packed, PackedRef};

const SPARE_RECORDS_MAX: usize = 64;

/// The change that follows, if it keeps the rest of a string.
pub(super) type Patch<'a> = Option<&'a [Splice<'a>]>;

/// The change that a record undoes.
pub(super) struct Origin {
    pub(super) cause: Cause,
    pub(super) table: usize,
    /// The key's previous write as `WATCH` knows it, if the change replaces that.
    pub(super) watched: Option<Version>,
}

/// A key's state before a change.
pub(super) enum Saved {
    /// A value or tombstone.
    Entry(Packed),
    Absent(Box<[u8]>),
    Patched(Box<PatchedString>),
}

impl Saved {
    pub(super) fn key(&self) -> &[u8] {
        match self {
            Self::Entry(old) => old.get().key(),
            Self::Absent(key) => key,
            Self::Patched(old) => &old.key,
        }
    }
}

/// What restores a large string. Sharing its buffer would make the patch copy all of it.
pub(super) struct PatchedString {
    key: Bytes,
    pub(super) inverse: Vec<u8>,
    pub(super) header: Header,
}

pub(super) struct Record {
    pub(super) origin: Origin,
    pub(super) saved: Saved,
}

#[derive(Clone, Copy)]
pub(super) struct Position {
    records: usize,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct UndoLog {
    /// Oldest first.
    pub(super) records: Vec<Record>,
    /// The first version of the innermost batch or savepoint. `None` if nothing is recorded.
    pub(super) since: Option<Version>,
    /// The keys that were saved as a patch.
    patched: BTreeSet<Bytes>,
    /// The memory of the records, counting shared strings too.
    pub(super) bytes: usize,
    /// Set after a change that was not saved: a flush, a large swap of databases, or a new hook table.
    pub(super) is_incomplete: bool,
    /// Backups need the whole of each entry below this version. `Version::ZERO` if no backup is reading.
    pub(super) copied_below: Version,
    /// Such an entry was removed without being saved.
    pub(super) interrupts_copies: bool,
    /// The number of records at the last call of [`Self::mark_seen`].
    seen: usize,
}

impl UndoLog {
    /// Starts the log of a Raft batch whose writes have the version `since` or a higher one.
    pub(super) fn for_batch(since: Version, copied_below: Version) -> Self {
        Self { since: Some(since), copied_below, ..Self::default() }
    }

    #[inline]
    pub(super) fn is_recording(&self) -> bool {
        self.since.is_some()
    }

    /// Call this for a change that cannot be undone.
    pub(super) fn mark_incomplete(&mut self) {
        self.is_incomplete = true;
    }

    /// The whole entries that were saved since [`Self::mark_seen`].
    pub(super) fn unseen_entries(&self) -> impl Iterator<Item = PackedRef<'_>> {
        self.records[self.seen..].iter().filter_map(|record| match &record.saved {
            Saved::Entry(packed) => Some(packed.get()),
            Saved::Absent(_) | Saved::Patched(_) => None,
        })
    }

    pub(super) fn mark_seen(&mut self) {
        self.seen = self.records.len();
    }

    /// Saves entries for [`Self::unseen_entries`] before they are flushed.
    pub(super) fn save_flushed(&mut self, entries: Vec<Packed>) {
        for entry in entries {
            self.mark_incomplete();
            // The table does not matter, because an incomplete batch is never restored.
            let origin = Origin { cause: Cause::Flush, table: 0, watched: None };
            self.records.push(Record { origin, saved: Saved::Entry(entry) });
        }
    }

    pub(super) fn position(&self) -> Position {
        Position { records: self.records.len(), bytes: self.bytes }
    }

    /// Removes and returns the records after `position`.
    pub(super) fn split_off(&mut self, position: Position) -> Vec<Record> {
        debug_assert!(position.bytes <= self.bytes, "the undo log was cut before this position");
        self.bytes = position.bytes;
        self.records.split_off(position.records)
    }

    /// Empties the log, but keeps room for a few records.
    pub(super) fn reset(&mut self) {
        self.records.clear();
        self.records.shrink_to(SPARE_RECORDS_MAX);
        self.bytes = 0;
        self.patched = BTreeSet::new();
    }

    /// Saves the entry of `key` before it changes.
    #[inline]
    pub(super) fn save(&mut self, origin: Origin, key: &[u8], old: Option<PackedRef<'_>>, patch: Patch<'_>) {
        let Some(since) = self.since else { return };
        match origin.cause {
            Cause::Undo => {}
            Cause::Flush => self.mark_incomplete(),
            _ if old.is_some_and(|old| self.has_whole_record(old, since)) => {}
            _ => self.push(origin, key, old, patch),
        }
    }

    /// Returns true if an earlier record restores the key, whatever becomes of `entry`. An inverse patch applies only
    /// to the string that the patch left, so every later change of that key must be undone first.
    fn has_whole_record(&self, entry: PackedRef<'_>, since: Version) -> bool {
        is_written_since(entry.version(), since.max(self.copied_below))
            && (entry.collection_type().is_some() || !self.patched.contains(entry.key()))
    }

    fn push(&mut self, origin: Origin, key: &[u8], old: Option<PackedRef<'_>>, patch: Patch<'_>) {
        let (saved, bytes) = match old {
            None => (Saved::Absent(key.into()), 0),
            // A large string is saved as an inverse patch, unless a backup needs its whole old value.
            Some(old)
                if old.shared().is_some()
                    && old.version() >= self.copied_below
                    && let Some(inverse) = patch.and_then(|patch| patch::inverse(old.value(), patch)) =>
            {
                let key = Bytes::copy_from_slice(key);
                let bytes = inverse.len();
                self.patched.insert(key.clone());
                (Saved::Patched(Box::new(PatchedString { key, inverse, header: Header::of(old) })), bytes)
            }
            Some(old) => (Saved::Entry(old.to_packed()), old.value().len()),
        };

        self.bytes += key.len() + bytes + size_of::<Record>();
        self.records.push(Record { origin, saved });
    }
}

/// Returns true if this store issued `version` after its clock stood at `since`.
pub(super) fn is_written_since(version: Version, since: Version) -> bool {
    version >= since && version.origin == since.origin
}
