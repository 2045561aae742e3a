//! Merges the entries of other replicas: the last writer wins.

use bytes::Bytes;

use super::observers::Cause;
use super::store::Store;
use super::table::{ContentBody, Key, KeyLocation, Value, is_well_formed};
use super::write::Write;
use crate::base::counters::Counter;
use crate::base::encoding::Encoding;
use crate::base::entry::{Body, BodyRef, Entry, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::slot::Partition;
use crate::protocol::causal::set::join_entries;

/// The result of merging a replicated entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The entry was newer and has been stored.
    Newer,
    /// The store already had the entry.
    Same,
    /// The entry is superseded by this version.
    Stale(Version),
    /// The entry was rejected because its version is too far ahead of the local clock.
    FarFuture,
}

/// A replicated entry whose key has been located.
pub(crate) struct Incoming<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) location: KeyLocation,
    pub(crate) entry: EntryRef<'a>,
    /// The entry's value, if the store may share it instead of copying it.
    pub(crate) owner: Option<&'a Bytes>,
}

impl Store {
    /// Merges a replicated entry, sharing a large value instead of copying it. Never fails for lack of memory: without
    /// eviction, the caller must enforce the limit. A write to an absent key at or below the write fence is rejected as
    /// stale (see [`Store::settle`]).
    pub fn apply(&mut self, key: &[u8], entry: &Entry, now: UnixMs) -> Applied {
        self.merge(key, entry, true, now).unwrap_or(Applied::Stale(Version::ZERO))
    }

    /// Like [`Store::apply`], but bypasses the write fence. The entry must be known to be current.
    pub fn restore(&mut self, key: &[u8], entry: &Entry, now: UnixMs) -> Applied {
        self.merge(key, entry, false, now).unwrap_or(Applied::Stale(Version::ZERO))
    }

    /// Returns `None` for a newer delta or reference whose value this store must fetch.
    pub(crate) fn merge(&mut self, key: &[u8], entry: &Entry, check_fence: bool, now: UnixMs) -> Option<Applied> {
        self.merge_incoming(&self.incoming(key, entry), check_fence, now)
    }

    /// Locates an owned entry for merging.
    pub(crate) fn incoming<'a>(&self, key: &'a [u8], entry: &'a Entry) -> Incoming<'a> {
        let owner = if let Body::Live { value, .. } = &entry.body { Some(value) } else { None };
        Incoming { key, location: self.location(Partition::of(key), key), entry: entry.as_ref(), owner }
    }

    /// Like [`Self::merge`], for a borrowed entry.
    pub(crate) fn merge_incoming(&mut self, new: &Incoming<'_>, check_fence: bool, now: UnixMs) -> Option<Applied> {
        let Incoming { key, location, entry, owner } = *new;
        if self.hlc.observe(now, entry.version).is_err() {
            self.counters.inc(Counter::EntriesFarFuture);
            return Some(Applied::FarFuture);
        } else if self.policy.keyspaces().is_strong(key) {
            // A hint or a repair from a node that still has its copy of a converted key.
            return Some(Applied::Same);
        }

        let table = location.table as usize;
        let key = Key { bytes: key, hash: location.hash };
        let flushed = self.data.tables[table].flush_version_for(key.bytes, self.policy.keyspaces());
        if entry.version <= flushed {
            self.counters.inc(Counter::EntriesStale);
            return Some(Applied::Stale(flushed));
        }
        if let Some(applied) = self.join_siblings(key.bytes, entry) {
            return Some(applied);
        }

        let effective = entry.as_of(now);
        if self.cold.any
            && self.data.tables[table].peek(key).is_some_and(|live| live.is_cold() && live.version() == entry.version)
        {
            // Equal versions have equal values, so the offloaded value need not be compared.
            return Some(Applied::Same);
        }

        if let Some(present) = self.data.tables[table].entry(key) {
            match effective.merge_order_at(&present, now) {
                // One version can arrive in several encodings.
                _ if entry.version == present.version
                    && present.encoding().is_some()
                    && effective.encoding().is_some_and(|encoding| encoding != Encoding::String) =>
                {
                    return Some(Applied::Same);
                }
                std::cmp::Ordering::Greater => {}
                _ if entry.version == present.version => return Some(Applied::Same),
                _ => {
                    self.counters.inc(Counter::EntriesStale);
                    return Some(Applied::Stale(present.version));
                }
            }
        } else if effective.body == BodyRef::Tombstone && entry.version <= self.data.tables[table].gc.up_to {
            // The key is already absent, and no replica needs the tombstone.
            return Some(Applied::Same);
        } else if check_fence && self.is_fenced(table, key.bytes, effective) {
            self.counters.inc(Counter::EntriesOutlived);
            return Some(Applied::Stale(self.data.tables[table].gc.write_fence));
        }

        let write = Write::new(Cause::Replica, table, key);
        match (effective.encoding(), effective.body) {
            (Some(Encoding::Reference), _) => return None,
            (Some(Encoding::Collection(_)), _) if !is_well_formed(effective) => {
                self.counters.inc(Counter::ChecksumMismatches);
                return None;
            }
            (Some(Encoding::Delta), _) => self.apply_delta(write, effective)?,
            (_, BodyRef::Live { value, deadline, marks }) => {
                let value = owner.map_or(Value::Copied(value), Value::Owned);
                self.insert_versioned(write, ContentBody::Live { value, deadline, marks }, entry.version);
            }
            (_, BodyRef::Tombstone) => {
                // Keep the tombstone even if no peer is known yet: the sender is one.
                let keeps_tombstone = entry.version > self.data.tables[table].gc.up_to;
                let expired_string = (entry.encoding() == Some(Encoding::String)).then_some(&entry.body);
                self.data.delete(write.logged_as(expired_string), entry.version, keeps_tombstone);
                if keeps_tombstone && let BodyRef::Live { deadline: Some(deadline), .. } = entry.body {
                    self.data.hooks.arrived_expired(key.bytes, entry.version, deadline, now);
                }
            }
        }

        self.counters.inc(Counter::EntriesApplied);
        Some(Applied::Newer)
    }

    /// Merges a replicated entry if both it and the stored entry are sibling sets.
    #[inline]
    fn join_siblings(&mut self, key: &[u8], entry: EntryRef<'_>) -> Option<Applied> {
        let theirs = Some(entry).filter(|entry| entry.encoding() == Some(Encoding::Siblings))?;
        let joined = join_entries(self.peek(key)?, theirs)?;
        if joined.version == self.version(key) {
            return Some(Applied::Same);
        }
        self.replace_entry(Cause::Replica, key, &joined);
        Some(Applied::Newer)
    }

    /// Returns true if a write to an absent key is too late. Evictions fence only what they may have dropped.
    #[inline]
    fn is_fenced(&self, table: usize, key: &[u8], entry: EntryRef<'_>) -> bool {
        let gc = &self.data.tables[table].gc;
        let is_protected = || {
            self.policy.keyspaces().protects(key)
                || !self.policy.is_allkeys_cache() && !matches!(entry.body, BodyRef::Live { deadline: Some(_), .. })
        };
        entry.version <= gc.write_fence && entry.version <= gc.write_fence_for(is_protected())
    }
}
