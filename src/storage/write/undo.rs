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

pub(super) enum Saved {
    /// A value or tombstone.
    Entry(Packed),
    Absent(Box<[u8]>),
    /// The key, inverse patch and header of a large string. Sharing its buffer would make the patch copy all of it.
    Patched(Box<(Bytes, Vec<u8>, Header)>),
}

#[derive(Clone, Copy)]
pub(super) struct Position {
    records: usize,
    bytes: usize,
}

#[derive(Default)]
pub(in crate::storage) struct UndoLog {
    /// Oldest first.
    pub(super) records: Vec<(Origin, Saved)>,
    /// The first version of the innermost batch or savepoint. `None` if nothing is recorded.
    pub(super) since: Option<Version>,
    /// The keys that were saved as a patch.
    patched: BTreeSet<Bytes>,
    /// The memory of the records, counting shared strings too.
    pub(crate) bytes: usize,
    /// Set after a change that was not saved: a flush, or a new hook table.
    pub(super) is_incomplete: bool,
    /// Backups need the whole of each entry below this version.
    pub(crate) copied_below: Version,
    /// Such an entry was removed without being saved.
    pub(crate) interrupts_copies: bool,
    /// The number of records at the last call of [`Self::newly_saved`].
    seen: usize,
}

impl UndoLog {
    /// Starts the log of a Raft batch whose writes have the version `since` or a higher one.
    pub(crate) fn for_batch(since: Version, copied_below: Version) -> Self {
        Self { since: Some(since), copied_below, ..Self::default() }
    }

    #[inline]
    pub(crate) fn is_recording(&self) -> bool {
        self.since.is_some()
    }

    /// Call this for a change that cannot be undone.
    pub(crate) fn mark_incomplete(&mut self) {
        self.is_incomplete = true;
    }

    /// Stops saving entries until [`Self::resume`], for a change that is too large to undo or to keep from backups.
    pub(crate) fn suspend(&mut self) -> Option<Version> {
        self.is_incomplete = true;
        self.interrupts_copies = true;
        self.since.take()
    }

    pub(crate) fn resume(&mut self, since: Option<Version>) {
        self.since = since;
    }

    /// The whole entries that were saved since the last call.
    pub(crate) fn newly_saved(&mut self) -> impl Iterator<Item = PackedRef<'_>> {
        let new = self.records[std::mem::replace(&mut self.seen, self.records.len())..].iter();
        new.filter_map(|(_, saved)| if let Saved::Entry(packed) = saved { Some(packed.get()) } else { None })
    }

    /// Saves entries for [`Self::newly_saved`] before they are flushed.
    pub(crate) fn save_flushed(&mut self, entries: Vec<Packed>) {
        for entry in entries {
            self.mark_incomplete();
            self.records.push((Origin { cause: Cause::Flush, table: 0, watched: None }, Saved::Entry(entry)));
        }
    }

    pub(super) fn position(&self) -> Position {
        Position { records: self.records.len(), bytes: self.bytes }
    }

    /// Removes and returns the records after `position`.
    pub(super) fn split_off(&mut self, position: Position) -> Vec<(Origin, Saved)> {
        self.bytes = position.bytes;
        self.records.split_off(position.records)
    }

    /// Empties the log, but keeps room for a few records.
    pub(super) fn reset(&mut self) {
        self.records.clear();
        self.records.shrink_to(SPARE_RECORDS_MAX);
        (self.bytes, self.patched) = Default::default();
    }

    /// Saves the entry of `key` before it changes.
    #[inline]
    pub(super) fn save(&mut self, origin: Origin, key: &[u8], old: Option<PackedRef<'_>>, patch: Patch<'_>) {
        match (self.since, origin.cause) {
            (None, _) | (_, Cause::Undo) => {}
            (_, Cause::Flush) => self.mark_incomplete(),
            (Some(since), _) if old.is_some_and(|old| self.has_whole_record(old, since)) => {}
            (Some(_), _) => self.push(origin, key, old, patch),
        }
    }

    /// Returns true if an earlier record restores the key, whatever becomes of `entry`. An inverse patch applies only to
    /// the string that the patch left, so every later change of that key must be undone first.
    fn has_whole_record(&self, entry: PackedRef<'_>, since: Version) -> bool {
        is_written_since(entry.version(), since.max(self.copied_below))
            && (entry.collection_type().is_some() || !self.patched.contains(entry.key()))
    }

    fn push(&mut self, origin: Origin, key: &[u8], old: Option<PackedRef<'_>>, patch: Patch<'_>) {
        let (saved, bytes) = match old {
            None => (Saved::Absent(key.into()), 0),
            Some(old)
                if old.shared().is_some()
                    && old.version() >= self.copied_below
                    && let Some(inverse) = patch.and_then(|patch| patch::inverse(old.value(), patch)) =>
            {
                let key = Bytes::copy_from_slice(key);
                let bytes = inverse.len();
                self.patched.insert(key.clone());
                (Saved::Patched(Box::new((key, inverse, Header::of(old)))), bytes)
            }
            Some(old) => (Saved::Entry(old.to_packed()), old.value().len()),
        };
        self.bytes += key.len() + bytes + size_of::<(Origin, Saved)>();
        self.records.push((origin, saved));
    }
}

/// Returns true if this store issued `version` after its clock stood at `since`.
pub(super) fn is_written_since(version: Version, since: Version) -> bool {
    version >= since && version.origin == since.origin
}
