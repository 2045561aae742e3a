//! What a store has changed, for a disk to keep, and the way back: a store that replays what another has noted holds the same. Never writes a file. Tested in
//! `tests/journal.rs`.
//!
//! Noted is whatever a later look at the tables could not tell by itself. Not so what has expired, since the deadline is there, nor tombstones that
//! were settled and dropped. Changes of one partition count in their order, whatever their versions; to replay them again from any one on does no harm.

use std::collections::BTreeMap;

use super::cold::{stub, stubbed};
use super::packed::{ContentBody, Value};
use super::store::Store;
use super::table::Settled;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::limits::LARGE_VALUE_BYTES;
use crate::base::slot::Partition;
use crate::protocol::journal::Change;

/// Keys of a page of [`Store::portray`]: some hundred microseconds.
const PAGE_KEYS: usize = 1_024;
/// Bytes after which such a page takes up no further key.
pub(super) const PAGE_BYTES: usize = 128 * 1024;

/// Whether changes are noted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Mode {
    /// There is no disk.
    #[default]
    Off,
    /// They come from there: none is news. Nothing is evicted, since deleted keys take memory until the end.
    Replaying,
    /// All are.
    On,
}

/// The changes noted since they were last taken.
#[derive(Debug, Default)]
pub(super) struct Journal {
    mode: Mode,
    bytes: Vec<u8>,
    /// Keys that were given large values, and the last version of each. They are noted as they are in the end: of such a value, several versions would be as many
    /// copies.
    large: BTreeMap<Box<[u8]>, Version>,
}

impl Journal {
    #[inline]
    fn note(&mut self, change: impl FnOnce() -> Change<'static>) {
        if self.mode == Mode::On {
            change().encode(&mut self.bytes);
        }
    }

    /// What a key holds now.
    #[inline]
    pub(super) fn entry(&mut self, key: &[u8], entry: EntryRef<'_>) {
        if self.mode != Mode::On {
            return;
        }
        match entry.body {
            BodyRef::Live { value, .. } if value.len() >= LARGE_VALUE_BYTES => self.put_off(key, entry.version),
            _ => Change::Entry { key, entry }.encode(&mut self.bytes),
        }
    }

    fn put_off(&mut self, key: &[u8], version: Version) {
        match self.large.get_mut(key) {
            Some(last) => *last = version,
            None => drop(self.large.insert(key.into(), version)),
        }
    }

    /// The same of a value that is on its way into a table.
    #[inline]
    pub(super) fn written(&mut self, key: &[u8], version: Version, body: ContentBody<'_>) {
        if self.mode == Mode::On {
            let body = match body {
                ContentBody::Tombstone => BodyRef::Tombstone,
                ContentBody::Live { value, deadline, marks } => BodyRef::Live { value: value.bytes(), deadline, marks },
            };
            self.entry(key, EntryRef { version, body });
        }
    }

    /// A key that held `version` holds nothing.
    pub(super) fn outlived(&mut self, key: &[u8], version: Version) {
        if self.mode == Mode::On {
            Change::Gone { key, version, evicted: false }.encode(&mut self.bytes);
        }
    }

    pub(super) fn is_replaying(&self) -> bool {
        self.mode == Mode::Replaying
    }

    /// The same for want of memory.
    pub(super) fn evicted(&mut self, key: &[u8], version: Version) {
        if self.mode == Mode::On {
            Change::Gone { key, version, evicted: true }.encode(&mut self.bytes);
        }
    }

    pub(super) fn floor(&mut self, partition: Partition, version: Version) {
        self.note(|| Change::Floor { partition: partition.0, version });
    }

    pub(super) fn past(&mut self, partition: Partition, settled: Settled) {
        self.note(|| past(partition, settled));
    }

    pub(super) fn given(&mut self, partition: Partition) {
        self.note(|| Change::Given { partition: partition.0 });
    }
}

fn past(partition: Partition, settled: Settled) -> Change<'static> {
    let Settled { up_to, guard, evicted, .. } = settled;
    Change::Past { partition: partition.0, up_to, guard, evicted }
}

impl Store {
    /// From now on changes come from a disk, by [`Store::replay`].
    pub fn begin_replay(&mut self) {
        self.journal.mode = Mode::Replaying;
    }

    /// From now on changes are noted, for [`Store::take_journal`]. What came from the disk and does not fit goes by turns.
    pub fn keep_journal(&mut self) {
        self.journal.mode = Mode::On;
        while self.collect() {}
        self.set_budget(self.budget, self.config.eviction);
    }

    /// What has changed since the last call, as [`Change`]s one after another.
    pub fn take_journal(&mut self) -> Vec<u8> {
        for (key, version) in std::mem::take(&mut self.journal.large) {
            // What has expired since, or went with its partition, may still be there by what was taken before.
            let gone = Change::Gone { key: &key, version, evicted: false };
            let (table, found) = self.find(&key);
            let change = self.tables[table].entry(found).map_or(gone, |entry| Change::Entry { key: &key, entry });
            change.encode(&mut self.journal.bytes);
        }
        std::mem::take(&mut self.journal.bytes)
    }

    /// Whether the next [`Store::take_journal`] looks values up.
    pub(super) fn owes_values(&self) -> bool {
        !self.journal.large.is_empty()
    }

    /// Makes a change that was noted before, here or by a store of another number of shards, if it is of this one's partitions.
    pub fn replay(&mut self, change: &Change<'_>, now: UnixMs) {
        let ours = |partition: &Partition| partition.0 % self.config.shards == self.config.shard;
        let Some(partition) = change.partition().filter(ours) else { return };
        match *change {
            Change::Entry { key, entry } => self.replay_entry(key, entry, (None, now)),
            Change::Cold { key, version, deadline, marks, bytes } => {
                let (stub, value) = (stub(bytes as usize), b"".as_slice());
                let entry = EntryRef { version, body: BodyRef::Live { value, deadline, marks } };
                self.cold.any = true;
                self.replay_entry(key, entry, (Some(&stub), now));
            }
            Change::Gone { key, version, evicted } => {
                let (table, key) = self.find(key);
                let settled = &mut self.tables[table].settled;
                if evicted {
                    settled.evicted = settled.evicted.max(version);
                    settled.guard = settled.guard.max(version);
                }
                if self.tables[table].version(key).is_some_and(|present| present <= version) {
                    self.tables[table].forget(key, &mut self.tally);
                }
            }
            Change::Floor { version, .. } => {
                self.apply_floor(partition, version, now);
            }
            Change::Past { up_to, guard, evicted, .. } => {
                self.stamps_above(up_to, now);
                let settled = &mut self.table_mut(partition).settled;
                *settled = Settled { up_to, guard, evicted, newest: settled.newest, collects: true };
            }
            Change::Given { .. } => self.drop_partition(partition),
        }
    }

    fn replay_entry(&mut self, key: &[u8], entry: EntryRef<'_>, (stub, now): (Option<&[u8]>, UnixMs)) {
        // One from a clock that was ahead is here all the same; this store's own clock does not follow it.
        let _ = self.hlc.observe(now, entry.version);
        let (table, key) = self.find(key);
        if entry.version <= self.tables[table].floor {
            return;
        }
        match entry.as_of(now).body {
            BodyRef::Live { value, deadline, marks } => {
                let body = ContentBody::Live { value: stub.map_or(Value::Copied(value), Value::Cold), deadline, marks };
                self.take_in(table, key, body, entry.version);
            }
            BodyRef::Tombstone if entry.version > self.tables[table].settled.up_to => {
                self.tables[table].bury(key, entry.version, &mut self.tally);
            }
            BodyRef::Tombstone => self.tables[table].forget(key, &mut self.tally),
        }
    }

    /// Appends a page of everything there is, as changes that lead there, from one place on; where to go on, if there is more. It begins at
    /// [`Store::first_place`].
    pub fn portray(&self, from: (Partition, u64), out: &mut Vec<u8>) -> Option<(Partition, u64)> {
        let mut next = Some(from);
        while let Some((partition, from)) = next.filter(|_| out.len() < PAGE_BYTES) {
            next = match self.portray_partition(partition, from, out) {
                Some(place) => Some((partition, place)),
                None => self.partitions().find(|other| *other > partition).map(|other| (other, 0)),
            };
        }
        next
    }

    /// The index of this shard.
    pub(crate) fn shard(&self) -> usize {
        usize::from(self.config.shard)
    }

    /// Where a picture begins.
    pub fn first_place(&self) -> (Partition, u64) {
        (Partition(self.config.shard), 0)
    }

    fn portray_partition(&self, partition: Partition, from: u64, out: &mut Vec<u8>) -> Option<u64> {
        let table = self.table(partition);
        if from == 0 {
            if table.floor > Version::ZERO {
                Change::Floor { partition: partition.0, version: table.floor }.encode(out);
            }
            if table.settled != (Settled { newest: table.settled.newest, ..Settled::default() }) {
                past(partition, table.settled).encode(out);
            }
        }
        let page = table.page(from, u64::MAX, PAGE_KEYS);
        for held in &page.held {
            // Keys of one place stay together.
            if out.len() >= PAGE_BYTES && held.place > from {
                return Some(held.place);
            }
            let (key, entry) = (held.packed.key(), held.packed.entry());
            match entry.body {
                BodyRef::Live { value, deadline, marks } if held.packed.is_cold() => {
                    Change::Cold { key, version: entry.version, deadline, marks, bytes: stubbed(value) }.encode(out);
                }
                _ => Change::Entry { key, entry }.encode(out),
            }
        }
        page.next
    }
}
