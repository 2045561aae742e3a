//! Removes entries without a new version: by expiry, eviction, a flush, or because nothing needs them.
//!
//! Every replica has all writes up to a partition's *GC watermark*. Above it, a replica may still have an older value
//! of a removed key, so a tombstone must keep that from coming back.

use super::undo::Origin;
use super::{Data, Write};
use crate::base::hlc::{UnixMs, Version};
use crate::base::notify::Classes;
use crate::base::slot::Partition;
use crate::base::system_key::is_system;
use crate::protocol::journal::Change;
use crate::protocol::keyspace::Keyspaces;
use crate::storage::observers::{Cause, Keys};
use crate::storage::state::Memory;
use crate::storage::table::{At, Filter, Packed, Usage};

impl Data {
    /// Removes a value or tombstone.
    pub(crate) fn remove(&mut self, write: Write<'_>) {
        let is_replicated = false;
        self.remove_value(write, is_replicated);
    }

    /// Like [`Self::remove`]. If `is_replicated`, a value above the GC watermark leaves a tombstone.
    pub(crate) fn remove_value(&mut self, Write { cause, table, key, .. }: Write<'_>, is_replicated: bool) {
        let old = self.tables.list[table].remove_key(key, &mut self.tables.usage);
        self.removed(cause, table, old.as_slice(), is_replicated);
    }

    /// Evicts the value at a location.
    pub(crate) fn evict(&mut self, table: usize, at: At) {
        let old = self.tables.list[table].remove(at, &mut self.tables.usage);
        self.removed(Cause::Eviction, table, old.as_slice(), false);
    }

    /// Like [`Self::remove_value`], for up to `limit` expired values of a segment. Returns them.
    pub(crate) fn sweep(
        &mut self,
        cause: Cause,
        table: usize,
        segment: usize,
        now: UnixMs,
        limit: usize,
        is_replicated: bool,
    ) -> Vec<Packed> {
        let expired = self.tables.list[table].sweep(segment, now, limit, &mut self.tables.usage);
        self.removed(cause, table, &expired, is_replicated);
        expired
    }

    /// Like [`Self::sweep`], for the system keys of one segment. Returns the number of records examined.
    pub(crate) fn sweep_system(&mut self, table: usize, now: UnixMs, is_replicated: bool) -> usize {
        let (examined, expired) = self.tables.list[table].sweep_system(now, &mut self.tables.usage).unwrap_or_default();
        self.removed(Cause::Cleanup, table, &expired, is_replicated);
        examined
    }

    /// Drops up to `limit` tombstones that are due, and returns their number.
    pub(crate) fn drop_tombstones(&mut self, table: usize, is_due: Filter<'_>, limit: usize) -> usize {
        let dropped = self.tables.list[table].drop_tombstones(is_due, limit, &mut self.tables.usage);
        self.removed(Cause::Cleanup, table, &dropped, false);
        dropped.len()
    }

    /// Raises the flush version of a database, and removes the entries that it covers.
    pub(crate) fn flush_database(&mut self, table: usize, database: u8, version: Version, keyspaces: &Keyspaces) {
        let flushed = self.tables.list[table].flush_database(database, version, keyspaces, &mut self.tables.usage);
        self.removed(Cause::Flush, table, &flushed, false);
    }

    /// Sets and logs the flush version of a partition. The caller must remove the entries that it covers.
    pub(crate) fn begin_flush(&mut self, table: usize, partition: Partition, version: Version) {
        self.tables.list[table].flush_version = version;
        self.note_flush(partition, Change::Floor { partition: partition.0, version });
    }

    /// Removes all users' keys of a table. `memory` frees them later.
    pub(crate) fn clear(&mut self, table: usize, memory: &mut Memory) {
        for segment in self.tables.list[table].take_segments() {
            let taken = segment.usage();
            self.tables.usage.update(taken, Usage::default());
            if taken.live + taken.tombstones > 0 {
                memory.free_later(segment);
            }
        }

        self.tables.protect(table, &memory.protection);
        self.cleared(table, Keys::Users);
    }

    /// Like [`Self::clear`], including the system keys and the flush version.
    pub(crate) fn drop_partition(&mut self, table: usize, partition: Partition, memory: &mut Memory) {
        self.tables.list[table].flush_version = Version::ZERO;
        for segment in self.tables.list[table].take_system_keys(&mut self.tables.usage) {
            memory.free_later(segment);
        }
        self.cleared(table, Keys::System);

        self.clear(table, memory);
        self.note_flush(partition, Change::Given { partition: partition.0 });
    }

    fn note_flush(&mut self, partition: Partition, change: Change<'_>) {
        self.invalidated.partition(partition);
        self.trackers.note_flush();
        self.journal.record(change);
    }

    fn cleared(&mut self, table: usize, keys: Keys) {
        self.undo.mark_incomplete();
        self.digests.clear(table, keys);
        self.update_index(table, keys == Keys::System, &mut |index, _| index.clear(table, keys));
    }

    /// Updates the undo log, the indexes, the digest and the journal for entries that have left their table. Only if
    /// `is_replicated` may they leave tombstones.
    fn removed(&mut self, cause: Cause, table: usize, entries: &[Packed], is_replicated: bool) {
        self.tables.usage.debug_check();

        for old in entries.iter().map(Packed::get) {
            let key = old.key();
            let version = old.version();
            debug_assert!(self.tables[table].version(self.tables[table].key(key)).is_none(), "a key had two entries");

            self.undo.save(Origin { cause, table, watched: None }, key, Some(old), None);
            if self.is_indexed(is_system(key), key) && !old.is_tombstone() {
                self.update_index(table, is_system(key), &mut |index, _| index.remove(cause, table, old));
            }

            // The tombstone has the version of the value, so it leaves the digest unchanged.
            if is_replicated && version > self.tables[table].gc.up_to {
                self.tables.list[table].leave_tombstone(old, &mut self.tables.usage);
            } else {
                self.digests.change(table, key, Some(version), None);
            }

            if cause == Cause::Expiry {
                self.events.record(Classes::EXPIRED, "expired", key);
                self.invalidated.key(key);
                self.hooks.expired(old);
            } else if cause == Cause::Eviction {
                self.tables.gc_mut(table).note_evicted(version);
            }

            if cause.is_logged() {
                self.note_change(key);
                self.journal.record(Change::Gone { key, version, evicted: cause == Cause::Eviction });
            }
        }
    }
}
