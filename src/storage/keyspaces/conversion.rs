//! A leaderless store's part in converting a range: it lists the keys, then those that have changed since, and finally
//! drops its copies.

use std::sync::Arc;

use bytes::Bytes;

use crate::base::slot::Partition;
use crate::protocol::key_range::KeyRange;
use crate::protocol::keyspace::Keyspaces;
use crate::storage::observers::{Cause, KeysToCopy, Tracker, Trackers};
use crate::storage::store::Store;
use crate::storage::table::WalkCursor;

/// A page ends once it has this many keys, or their values have this size.
const PAGE_KEYS: usize = 4_096;
const PAGE_BYTES: usize = 4 << 20;
const START: WalkCursor = (Partition(0), 0);

impl Store {
    /// Starts a round, unless it has started already. Returns false if changes were missed.
    pub(crate) fn begin_round(&mut self, rule: u64, range: KeyRange, round: u32) -> bool {
        let trackers = &mut self.data.trackers.0;
        if round == 0 {
            let (queue, changed) = Default::default();
            trackers.entry(rule).or_insert(Tracker {
                range,
                round,
                walk: Some(START),
                queue,
                changed,
                last_page: None,
            });
        }
        let Some(tracker) = trackers.get_mut(&rule) else { return false };
        if tracker.round < round {
            tracker.round = round;
            tracker.queue.extend(std::mem::take(&mut tracker.changed));
        }
        true
    }

    /// Returns the next page of the round. `number` must differ from that of the previous page. Returns `None` if
    /// changes were missed.
    pub(crate) fn keys_to_copy(&mut self, rule: u64, number: u64) -> Option<KeysToCopy> {
        let mut tracker = self.data.trackers.0.remove(&rule)?;
        let page = match tracker.last_page.take() {
            Some((last, page)) if last == number => page,
            _ => self.next_page(&mut tracker),
        };
        tracker.last_page = Some((number, page.clone()));
        self.data.trackers.0.insert(rule, tracker);
        Some(page)
    }

    fn next_page(&self, Tracker { range, walk, queue, .. }: &mut Tracker) -> KeysToCopy {
        if let Some(from) = walk.filter(|_| queue.len() < PAGE_KEYS) {
            *walk = self.walk(
                |_| true,
                from,
                |entry, is_live| {
                    if is_live && range.contains(entry.key()) {
                        queue.push(Bytes::copy_from_slice(entry.key()));
                    }
                },
            );
        }
        let mut keys = Vec::new();
        let mut bytes = 0;
        while let Some(key) = queue.pop_if(|_| keys.len() < PAGE_KEYS && bytes < PAGE_BYTES) {
            bytes += self.stored_bytes(&key);
            keys.push(key);
        }
        KeysToCopy { keys, is_last: queue.is_empty() && walk.is_none() }
    }

    pub(crate) fn is_converting(&self) -> bool {
        !self.data.trackers.0.is_empty()
    }

    /// Sets the rules before the data is loaded. The log may have lost the removal of converted keys.
    pub(crate) fn start_with_keyspaces(&mut self, keyspaces: Arc<Keyspaces>) {
        self.follow_conversions(&keyspaces);
        self.policy.set_keyspaces(keyspaces);
    }

    /// Call this before the rules change. A strong rule that is new to this store may cover keys that were converted.
    pub(super) fn follow_conversions(&mut self, new: &Keyspaces) {
        let Trackers(trackers) = &mut self.data.trackers;
        trackers.retain(|id, _| !new.is_dropped(*id) && new.get(*id).is_none_or(|rule| !rule.is_active));
        let was_active = |id| self.policy.keyspaces().get(id).is_some_and(|rule| rule.is_active);
        if new.active().any(|rule| rule.shards > 0 && !was_active(rule.id)) {
            self.background.stale_copies = Some(START);
        }
    }

    /// Returns true for a key that has been converted, but that this store may still have.
    #[inline]
    pub(in crate::storage) fn is_stale_copy(&self, key: &[u8]) -> bool {
        self.background.stale_copies.is_some() && self.policy.keyspaces().is_strong(key)
    }

    /// Removes some values and tombstones of strong keys. Returns true if more may remain.
    pub(crate) fn drop_stale_copies(&mut self) -> bool {
        let Some(from) = self.background.stale_copies else { return false };
        let keyspaces = self.policy.keyspaces();
        let mut stale = Vec::new();
        self.background.stale_copies = self.walk(
            |_| true,
            from,
            |entry, _| {
                if keyspaces.is_strong(entry.key()) {
                    stale.push(entry.key().to_vec());
                }
            },
        );
        for key in &stale {
            self.data.remove(self.write_of(Cause::Replica, key));
        }
        self.background.stale_copies.is_some()
    }
}
