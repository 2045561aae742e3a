//! Loads, stores and frees the sibling sets of causal keys.

use bytes::Bytes;

use crate::base::entry::{Body, Entry};
use crate::base::hlc::{UnixMs, Version};
use crate::base::slot::Partition;
use crate::protocol::causal::set::{Context, SiblingSet};
use crate::storage::observers::{Cause, ExpiringSets};
use crate::storage::store::Store;
use crate::storage::table::{ContentBody, Value};
use crate::storage::write::Write;

const CHECKED_PER_TICK: usize = 1_000;

impl Store {
    /// The set of `key`, without expired and flushed siblings.
    pub(in crate::storage) fn sibling_set(&self, key: &[u8], now: UnixMs) -> SiblingSet {
        let mut set = self.peek(key).and_then(SiblingSet::of).unwrap_or_default();
        let flushed = self.flush_version_for(key);
        set.siblings.retain(|dot, item| *dot > flushed && item.deadline.is_none_or(|at| at > now));
        set
    }

    /// The version up to which this store has seen every write of `key`.
    pub(in crate::storage) fn causal_floor(&self, key: &[u8]) -> Version {
        if !self.policy.is_replicated() {
            return self.version(key);
        }
        self.gc_watermark(Partition::of(key)).max(self.flush_version_for(key))
    }

    /// Returns true if the client has seen a write of `key` that this store has not.
    pub(crate) fn is_behind(&self, key: &[u8], context: &Context) -> bool {
        let mut seen = self.sibling_set(key, 0).seen;
        seen.raise_floor(self.causal_floor(key));
        self.policy.is_replicated() && !seen.includes(&context.seen)
    }

    /// Stores a value or tombstone, whatever the key has.
    pub(in crate::storage) fn replace_entry(&mut self, cause: Cause, key: &[u8], entry: &Entry) {
        let write = self.write_of(cause, key);
        match entry.body {
            Body::Live { ref value, deadline, marks } => {
                let body = ContentBody::Live { value: Value::Owned(value), deadline, marks };
                self.insert_versioned(write, body, entry.version);
            }
            Body::Tombstone => self.data.delete(write, entry.version, true),
        }
    }

    /// Frees some of the sets that have no live sibling and that every replica has.
    pub(in crate::storage) fn collect_sibling_sets(&mut self, now: UnixMs) {
        let ExpiringSets { keys, next } = &mut self.data.expiring_sets;
        let mut rest = keys.range(std::mem::take(next)..).cloned();
        let page: Vec<Bytes> = rest.by_ref().take(CHECKED_PER_TICK).collect();
        *next = rest.next().unwrap_or_default();
        for stored in page {
            let (table, key) = self.find(&stored);
            let version = self.version(&stored);
            match self.data.tables[table].peek(key).and_then(|entry| entry.last_sibling_expiry()) {
                None | Some(UnixMs::MAX) => {}
                Some(at) if at > now || version > self.causal_floor(&stored) => continue,
                Some(0) => self.data.remove(Write::new(Cause::Cleanup, table, key)),
                deadline => {
                    self.data.restamp(Write::new(Cause::Cleanup, table, key), version, deadline);
                    self.expire(table, key);
                }
            }
            self.data.expiring_sets.keys.remove(&stored);
        }
    }
}
