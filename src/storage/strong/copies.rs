//! Reads a shard as of one moment, page by page, while it keeps changing.
//!
//! A copy has the entries below a version. It walks through the keys and skips newer entries. If an entry changes
//! before the walk has reached it, the copy takes the old one from the batch's undo records.

use bytes::Bytes;
use foldhash::HashSet;

use super::StateMachine;
use crate::base::hlc::{UnixMs, Version};
use crate::base::slot::{PARTITIONS, Partition};
use crate::base::vec_map::VecMap;
use crate::protocol::backup::ShardPage;
use crate::storage::persistence::snapshot::SnapshotCursor;
use crate::storage::store::Store;
use crate::storage::table::{Packed, PackedRef, WalkCursor, stable_hash};

const COPIES_MAX: usize = 4;
/// A page ends at this size, or after about this many keys were examined, which takes a few milliseconds.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_KEYS: usize = 8_192;
/// The bytes of a page that one reply carries.
const CHUNK_BYTES: usize = 4 << 20;
/// A copy is dropped if its reader falls this far behind, or is silent for this long.
const UNREAD_BYTES_MAX: usize = 256 << 20;
const IDLE_MS_MAX: u64 = 30_000;
/// After this much silence, a copy gives way to a new one that has no room.
const ABANDONED_MS: u64 = 1_000;

const INTERRUPTED: &str = "ERR the copy was interrupted: the leader changed, a large database was flushed or swapped, or writes were too fast";

/// The copies in progress. They are not part of the log.
#[derive(Default)]
pub(super) struct Copies {
    by_id: VecMap<u64, ShardCopy>,
}

#[derive(Default)]
struct ShardCopy {
    /// The copy includes exactly the entries whose versions are lower than this.
    below: Version,
    /// The next partition and key hash to read, or `None` after the last key.
    walk: Option<WalkCursor>,
    /// Entries that have changed ahead of the walk, and their memory without that of the last one.
    overwritten: Vec<Packed>,
    overwritten_bytes: usize,
    /// The large collections that are being encoded.
    collections: SnapshotCursor,
    /// The rest of the current page.
    unsent: Bytes,
    next_page: u64,
    read_at: UnixMs,
}

impl Copies {
    pub(super) fn sweep(&mut self, now: UnixMs) {
        self.by_id.retain(|_, copy| now < copy.read_at + IDLE_MS_MAX);
    }

    pub(super) fn clear(&mut self) {
        self.by_id.clear();
    }

    /// Removes and returns the copy whose next page is `page`. Page 0 starts a copy of the entries `below` a version.
    fn take_or_start(&mut self, id: u64, page: u64, below: Version, now: UnixMs) -> Result<ShardCopy, &'static str> {
        if page == 0 && self.by_id.len() >= COPIES_MAX {
            self.by_id.retain(|_, copy| now < copy.read_at + ABANDONED_MS);
        }

        let existing = self.by_id.remove(&id);
        if self.by_id.len() >= COPIES_MAX {
            return Err("BUSY too many backups are reading this shard");
        }
        if page == 0 {
            return Ok(ShardCopy { below, walk: Some((Partition(0), 0)), ..ShardCopy::default() });
        }
        existing.filter(|copy| copy.next_page == page).ok_or(INTERRUPTED)
    }

    /// Gives an overwritten entry to each copy that includes it and has not reached its key yet.
    fn offer(&mut self, old: PackedRef<'_>) {
        let position = (Partition::of(old.key()), stable_hash(old.key()));
        for copy in self.by_id.values_mut() {
            if old.version() < copy.below && copy.walk.is_some_and(|next| next <= position) {
                copy.push_overwritten(old);
            }
        }
    }

    /// No copy needs an entry of this version or a higher one.
    pub(super) fn below(&self) -> Version {
        self.by_id.values().map(|copy| copy.below).max().unwrap_or(Version::ZERO)
    }
}

impl ShardCopy {
    fn is_done(&self) -> bool {
        self.walk.is_none() && self.overwritten.is_empty() && self.collections.is_done()
    }

    fn push_overwritten(&mut self, entry: PackedRef<'_>) {
        self.overwritten_bytes += self.last_overwritten_bytes();
        self.overwritten.push(entry.to_packed());
    }

    fn pop_overwritten(&mut self) -> Option<Packed> {
        let entry = self.overwritten.pop()?;
        self.overwritten_bytes -= self.last_overwritten_bytes();
        Some(entry)
    }

    fn last_overwritten_bytes(&self) -> usize {
        self.overwritten.last().map_or(0, |last| last.get().memory())
    }

    fn next_page(&mut self, store: &Store) -> Vec<u8> {
        let mut page = Vec::new();
        let mut examined = 0;
        while page.len() < PAGE_BYTES && examined < PAGE_KEYS && !self.is_done() {
            if !self.collections.is_done() {
                let mut part = Vec::new();
                // A very large collection starts with its outline: a header with its numbers of elements.
                self.collections.write_outline(&mut part);
                self.collections.write_part(&mut part);
                page.append(&mut part);
            } else if let Some(entry) = self.pop_overwritten() {
                self.collections.add(entry.get(), &mut page);
            } else {
                examined += 1 + self.continue_walk(store, &mut page);
            }
        }
        page
    }

    /// Returns the number of keys that it has examined.
    fn continue_walk(&mut self, store: &Store, page: &mut Vec<u8>) -> usize {
        let Some((partition, from)) = self.walk else { return 0 };
        let scanned = store.table(partition).page(from, u64::MAX, PAGE_KEYS / 8);
        let next_partition = (partition.0 + 1 < PARTITIONS).then_some((Partition(partition.0 + 1), 0));
        self.walk = scanned.next.map(|hash| (partition, hash)).or(next_partition);

        let mut last_hash = from;
        for held in scanned.held.iter().filter(|held| held.packed.version() < self.below) {
            // Keys with equal hashes stay on one page.
            if page.len() >= PAGE_BYTES && held.place > last_hash {
                self.walk = Some((partition, held.place));
                break;
            }
            last_hash = held.place;
            self.collections.add(held.packed, page);
        }
        scanned.held.len()
    }
}

impl StateMachine {
    pub(super) fn read_copy(&mut self, id: u64, page: u64, now: UnixMs) -> Result<ShardPage, &'static str> {
        self.keep_overwritten();
        let mut copy = self.copies.take_or_start(id, page, self.store.next_stamp(0), now)?;

        if copy.unsent.is_empty() {
            copy.unsent = copy.next_page(&self.store).into();
        }
        let snapshot = copy.unsent.split_to(copy.unsent.len().min(CHUNK_BYTES));
        let is_aligned = copy.unsent.is_empty();
        let is_last = is_aligned && copy.is_done();

        if !is_last {
            self.copies.by_id.insert(id, ShardCopy { next_page: page + 1, read_at: now, ..copy });
        }
        self.store.data.keep_for_copies(self.copies.below());
        Ok(ShardPage { snapshot, is_aligned, changes: Bytes::new(), is_last })
    }

    /// Gives the copies the entries that the batch has replaced or removed since the last call.
    pub(super) fn keep_overwritten(&mut self) {
        let mut offered = HashSet::default();
        match self.store.data.overwritten() {
            // Some entries were removed without being saved, so no copy can be completed.
            None => self.copies.clear(),
            Some(_) if self.copies.by_id.is_empty() => {}
            Some(entries) => {
                for old in entries {
                    // A write that failed has left its entry.
                    if self.store.version(old.key()) == old.version() {
                        continue;
                    }
                    // A write that empties a collection saves it before the edit, and again before the delete. Only the
                    // first record has its elements.
                    let is_first = offered.insert((old.key(), old.version()));
                    if is_first {
                        self.copies.offer(old);
                    }
                }
            }
        }
        drop(offered);

        self.store.data.acknowledge_overwritten();
        self.copies.by_id.retain(|_, copy| copy.overwritten_bytes <= UNREAD_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::base::eviction::Eviction;
    use crate::storage::strong::tests::{contents, execute, machine};

    fn random_write(machine: &mut StateMachine, rng: &mut SmallRng, now: UnixMs) {
        let n = rng.random_range(0..40);
        let value = "v".repeat(rng.random_range(1..60_000));
        let line = match rng.random_range(0..200) {
            0 => "FLUSHDB".to_owned(),
            1 => "SWAPDB 0 1".to_owned(),
            2..60 => format!("SET s{n} {value}"),
            60..90 => format!("APPEND s{n} more"),
            90..100 => format!("PEXPIRE s{n} 20"),
            100..110 => format!("GETDEL s{n}"),
            110..180 => format!("RPUSH l{n} {value}"),
            _ => format!("LPOP l{n}"),
        };
        execute(machine, &[(rng.random_range(0..2), line)], now);
    }

    #[test]
    fn a_copy_has_each_entry_of_its_first_moment_once_and_a_follower_agrees_with_the_leader() {
        for seed in 0..if cfg!(unoptimized) { 2 } else { 20 } {
            let mut leader = machine();
            let mut follower = machine();
            let mut rng = SmallRng::seed_from_u64(seed);
            leader.set_eviction(Eviction::Lru.into());
            leader.memory_bytes_max = Some(6 << 20);
            let mut expected = BTreeMap::new();
            let mut copied = BTreeMap::new();
            let mut page = 0;
            let mut image = machine().store;
            leader.begin_batch();
            for now in 1.. {
                random_write(&mut leader, &mut rng, now);
                if rng.random_ratio(1, 10) {
                    leader.expire(now);
                    follower.apply(&leader.take_effects().unwrap_or_default().into()).expect("a valid entry");
                    leader.end_batch(now);
                    leader.confirm(now);
                    leader.begin_batch();
                }
                if now < 600 || !rng.random_ratio(1, 40) {
                    continue;
                } else if page == 0 {
                    expected = contents(&leader.store);
                }
                let read = leader.read_copy(1, page, now).expect("no interruption");
                image.replay_committed(&read.snapshot).expect("whole changes");
                if !image.awaits_parts() {
                    let part = contents(&std::mem::replace(&mut image, machine().store));
                    for (key, entry) in part {
                        assert!(copied.insert(key, entry).is_none(), "seed {seed}");
                    }
                }
                page += 1;
                if read.is_last {
                    break;
                }
            }
            follower.apply(&leader.take_effects().unwrap_or_default().into()).expect("a valid entry");
            assert!(copied == expected, "seed {seed}: {:?} is not {:?}", copied.keys(), expected.keys());
            assert!(contents(&follower.store) == contents(&leader.store), "seed {seed}");
        }
    }
}
