//! Drains a store's changes into the log, and replays them.
//!
//! A partition's changes apply in log order and, except in a Raft group, regardless of version. Replaying any suffix
//! again is harmless.

use super::snapshot::{PAGE_BYTES, encode_entry};
use crate::base::encoding::Encoding;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::formats::Formats;
use crate::base::hlc::UnixMs;
use crate::base::limits::HUGE_VALUE_BYTES;
use crate::base::slot::Partition;
use crate::base::system_key::is_system;
use crate::protocol::change_batch::ChangeBatch;
use crate::protocol::delta::{Delta, DeltaChange};
use crate::protocol::journal::Change;
use crate::protocol::shared;
use crate::storage::observers::Cause;
use crate::storage::store::Store;
use crate::storage::table::{ContentBody, FieldExpiry, GcState, KeyLocation, PREFETCH_BATCH, Value, stub};
use crate::storage::write::Write;

impl Store {
    /// Prepares the store for [`Store::replay`].
    pub fn begin_replay(&mut self) {
        self.data.begin_replay();
    }

    /// Starts recording changes for [`Store::take_journal`]. Replayed data above the memory limit is evicted in the
    /// background.
    pub fn enable_journal(&mut self) {
        self.data.enable_journal();
        self.finish_recovery();
        self.expire_replayed(self.recovery.replayed_at);
        while self.collect() {}
        self.set_policy(self.policy.budget(), self.policy.eviction());
    }

    /// Returns the encoded [`Change`]s since the last call.
    pub fn take_journal(&mut self) -> Vec<u8> {
        let mut batch = ChangeBatch::default();
        let mut bytes = Vec::new();
        self.drain_journal(&mut batch);
        batch.encode(&mut bytes);
        bytes
    }

    /// Like [`Store::take_journal`], but reuses both buffers.
    pub(in crate::storage) fn append_journal(&mut self, out: &mut Vec<u8>) {
        if self.data.drain_small_journal(out, PAGE_BYTES) {
            return;
        }

        let mut batch = ChangeBatch::default();
        self.drain_journal(&mut batch);
        batch.encode(out);
    }

    /// Applies changes from a Raft log or snapshot. Nothing expires, and no tombstones are kept.
    pub(crate) fn replay_committed(&mut self, mut changes: &[u8]) -> Option<()> {
        self.data.begin_replay();
        let mut chunk = Vec::new();
        let mut buffer = [KeyLocation::default(); PREFETCH_BATCH];
        loop {
            chunk.extend(std::iter::from_fn(|| Change::take(&mut changes)).take(PREFETCH_BATCH));
            if chunk.is_empty() {
                break;
            }
            let keys = chunk.iter().filter_map(|it| if let Change::Entry { key, .. } = it { Some(*key) } else { None });
            self.prefetch_slices(keys, &mut buffer);
            for change in chunk.drain(..) {
                if let Change::Entry { key, entry: EntryRef { version, body: BodyRef::Tombstone } } = change {
                    self.stamps_above(version, 0);
                    self.replay(&Change::Gone { key, version, evicted: false }, 0);
                } else {
                    self.replay(&change, 0);
                }
            }
        }
        self.data.enable_journal();
        changes.is_empty().then_some(())
    }

    /// Moves the recorded changes to the end of `batch`.
    pub(crate) fn drain_journal(&mut self, batch: &mut ChangeBatch) {
        let deferred = self.data.drain_journal(&mut batch.bytes);
        for (key, version) in deferred {
            let (table, found) = self.find(&key);
            if let Some(stored) = self.data.tables[table].peek(found) {
                if let Some(value) = stored.shared().filter(|value| value.len() >= HUGE_VALUE_BYTES) {
                    batch.add_shared(&key, stored.entry(), value.clone());
                } else if let Some(collection) = encode_entry(stored, &mut batch.bytes) {
                    batch.add_collection(collection);
                }
            } else {
                // The key has since expired or been dropped. Record its removal, because the log may hold an older value.
                let gone = Change::Gone { key: &key, version, evicted: false };
                let change =
                    self.data.tables[table].entry(found).map_or(gone, |entry| Change::Entry { key: &key, entry });
                change.encode(&mut batch.bytes);
            }
        }
    }

    /// The formats of everything that the store has held.
    pub(crate) fn formats(&self) -> Formats {
        self.data.formats()
    }

    /// Applies a logged change if its partition belongs to this store. The log may have been written with a different
    /// store count.
    pub fn replay(&mut self, change: &Change<'_>, now: UnixMs) {
        let Some(partition) = change.partition().filter(|partition| self.has_partition(*partition)) else { return };
        self.recovery.replayed_at = now;

        match *change {
            Change::Part { key, entry, checksum } => self.replay_part(key, entry, checksum, now),
            Change::Entry { key, entry } => self.replay_entry(key, entry, None, now),
            Change::Cold { key, version, deadline, marks, bytes } => {
                let stub = stub(bytes as usize);
                let value = b"".as_slice();
                let entry = EntryRef { version, body: BodyRef::Live { value, deadline, marks } };
                self.cold.any = true;
                self.data.cold_bases.referenced(version);
                self.replay_entry(key, entry, Some(&stub), now);
            }
            Change::Gone { key, version, evicted } => {
                self.recovery.lost.remove(key);
                let (table, key) = self.find(key);
                if evicted {
                    self.data.tables.gc_mut(table).note_evicted(version);
                }
                if self.data.tables[table].version(key).is_some_and(|present| present <= version) {
                    self.data.remove(Write::new(Cause::Replay, table, key));
                }
            }
            Change::Floor { version, .. } => {
                self.apply_flush(partition, version, now);
            }
            Change::Past { up_to, guard, evicted, .. } => {
                self.stamps_above(up_to, now);
                let settled = self.gc_mut(partition);
                *settled = GcState { up_to, write_fence: guard, evicted, newest: settled.newest, collects: true };
            }
            Change::FieldExpiry { key, version, first, last } => {
                self.replay_field_expiry(key, version, FieldExpiry { first, last })
            }
            Change::Given { .. } => self.drop_partition(partition),
        }
    }

    fn replay_entry(&mut self, key: &[u8], entry: EntryRef<'_>, stub: Option<&[u8]>, now: UnixMs) {
        let may_be_known = self.recovery.is_raft_log && entry.version < self.next_stamp(0);
        // An entry with a far-future version is restored, but does not advance the clock.
        let _ = self.hlc.observe(now, entry.version);
        if is_system(key) {
            if let Some(Delta { change: DeltaChange::Swap(pair), .. }) = Delta::of(entry) {
                return self.apply_swap(Cause::Replay, pair, Partition::of(key), entry.version);
            }
        } else if may_be_known && self.version(key) >= entry.version {
            // The snapshot has a later state, which a logged operation may be unable to rebuild.
            return;
        }
        let (table, key) = self.find(key);
        if entry.version <= self.data.tables[table].flush_version_for(key.bytes, self.policy.keyspaces()) {
            return;
        }

        let entry = if is_system(key.bytes) { entry.as_of(now) } else { entry };
        if entry.encoding() == Some(Encoding::Delta) {
            return self.replay_delta(table, key, entry);
        }
        self.recovery.lost.remove(key.bytes);
        let write = Write::new(Cause::Replay, table, key);
        match entry.body {
            // An expired value stays until `expire_replayed`, because a later delta may extend it.
            BodyRef::Live { value, deadline, marks } => {
                let shared = if marks.encoding() == Encoding::String { shared::find(value) } else { None };
                let value = shared.as_ref().map_or(Value::Copied(value), Value::Owned);
                let body = ContentBody::Live { value: stub.map_or(value, Value::Cold), deadline, marks };
                self.insert_versioned(write, body, entry.version);
            }
            BodyRef::Tombstone => {
                self.data.delete(write, entry.version, entry.version > self.data.tables[table].gc.up_to)
            }
        }
    }
}
