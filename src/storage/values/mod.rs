//! Stores and copies each kind of value: strings, collections and sibling sets.

pub(super) mod bitop;
mod collections;
pub(super) mod copies;
mod derived;
pub(crate) mod field_expiry;
pub(super) mod lcs;
mod siblings;
mod strings;

use super::observers::Cause;
use super::store::{OutOfMemory, Store, Target};
use super::table::{Content, ContentBody, Key};
use super::write::{Mutated, Write, delta_record};
use crate::base::counters::Counter;
use crate::base::entry::EntryRef;
use crate::base::hlc::{UnixMs, Version};
use crate::base::system_key::is_system;
use crate::protocol::delta::{Delta, DeltaChange};

impl Store {
    /// Stores a string as this node's own write, if it fits.
    pub(super) fn write(&mut self, target: Target<'_>, body: ContentBody<'_>) -> Result<Version, OutOfMemory> {
        let Target { table, key, now } = target;
        if self.memory.limit() > 0 && !self.has_room(table, key, body) {
            self.counters.inc(Counter::OutOfMemory);
            return Err(OutOfMemory);
        }
        let write = Write::new(Cause::Command, table, key);
        let put = self.data.put(write, body, |seen| self.hlc.stamp(now, seen));
        self.count_use(put.stamp_changed);
        self.frequencies.record(key.hash, now);
        self.stay_within_budget(table, key);
        Ok(put.version)
    }

    /// Stores a value that already has a version, whether or not it fits.
    pub(super) fn insert_versioned(&mut self, write: Write<'_>, body: ContentBody<'_>, version: Version) {
        let table = write.table;
        let key = write.key;
        let stamp_changed = self.data.insert(write, Content { version, body });
        self.finish_insert(table, key, stamp_changed);
    }

    #[inline]
    fn finish_insert(&mut self, table: usize, key: Key<'_>, stamp_changed: bool) {
        if is_system(key.bytes) {
            self.system_key_stored(table, key);
        } else {
            self.count_use(stamp_changed);
        }
        self.stay_within_budget(table, key);
    }

    /// Deletes as this node's own write. The tombstone is kept only while others may hold copies.
    pub(super) fn remove(&mut self, Target { table, key, now }: Target<'_>, mutated: Mutated<'_>) -> Version {
        let version = self.hlc.stamp(now, self.data.tables[table].version(key).unwrap_or(Version::ZERO));
        self.data.delete(Write::command(table, key, mutated), version, self.policy.is_replicated());
        version
    }

    /// Like [`Self::remove`], for a key whose deletion only the journal needs.
    pub(super) fn delete(&mut self, key: &[u8], now: UnixMs) {
        self.remove(self.target(key, now), &mut |_, _| {});
    }

    /// Assigns `key` a new version and passes the entry to `mutated`. Returns false and does nothing if the current
    /// version is not `ours`.
    pub fn restamp(
        &mut self,
        key: &[u8],
        ours: Version,
        now: UnixMs,
        mutated: &mut impl FnMut(&[u8], EntryRef<'_>),
    ) -> bool {
        let (table, key) = self.find(key);
        if self.data.tables[table].version(key) != Some(ours) {
            return false;
        }
        let write = Write::command(table, key, mutated);
        let version = self.hlc.stamp(now, ours);
        match self.data.tables[table].peek(key) {
            Some(old) => {
                self.restamp_value(write, version, old.deadline(), old.collection_type().is_some().then_some(ours))
            }
            None => self.data.delete(write, version, true),
        }
        true
    }

    /// Sets or clears the expiry time of a value, as this node's own write.
    pub(super) fn write_expiry(&mut self, target: Target<'_>, deadline: Option<UnixMs>, mutated: Mutated<'_>) {
        let Target { table, key, now } = target;
        let Some(old) = self.data.tables[table].peek(key) else { return };
        let is_delta = old.collection_type().is_some() || self.uses_delta(old, old.value().len());
        let version = self.hlc.stamp(now, old.version());
        self.restamp_value(Write::command(table, key, mutated), version, deadline, is_delta.then(|| old.version()));
    }

    /// With a `base`, the change is logged as a delta.
    fn restamp_value(&mut self, write: Write<'_>, version: Version, deadline: Option<UnixMs>, base: Option<Version>) {
        let delta = base.map(|base| Delta { base, change: DeltaChange::Restamp }.encode());
        let record = delta.as_ref().map(|delta| delta_record(delta, deadline));
        self.data.restamp(write.logged_as(record.as_ref()), version, deadline);
    }
}
