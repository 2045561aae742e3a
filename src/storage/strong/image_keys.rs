//! Converts selected keys of an image to the blocks of a backup. This suits leaderless stores, which also have
//! offloaded values, siblings and records.
//!
//! An *image* is a store that `trellis-cli` has rebuilt (`image.rs`). *Siblings* are the concurrent values of one key.

use bytes::Bytes;

use super::image::{Block, BlockFormat, ImageBlock, ShardImage};
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::UnixMs;
use crate::base::metadata::ItemMetadata;
use crate::base::slot::Partition;
use crate::base::system_key::is_system;
use crate::protocol::causal::set::Item;
use crate::protocol::journal::Change;
use crate::storage::table::PackedRef;

impl ShardImage {
    /// The keys of a partition that have a value at `now`, including system keys.
    pub(crate) fn live_keys(&self, partition: Partition, now: UnixMs) -> Vec<Bytes> {
        let is_live = |stored: PackedRef<'_>| {
            // The memcached client that was to fill a placeholder will not do so after a restore.
            let is_placeholder = stored.marks().is_promised && stored.value_bytes() == 0;
            let is_flushed = !is_system(stored.key()) && stored.version() <= self.store.flush_version_for(stored.key());
            !(stored.expired(now) || stored.is_empty_set(now) || is_placeholder || is_flushed)
        };

        let entries = self.store.table(partition).segments().iter().flat_map(|segment| segment.iter_all());
        let live = entries.filter(|(stored, has_value)| *has_value && is_live(*stored));
        live.map(|(stored, _)| Bytes::copy_from_slice(stored.key())).collect()
    }

    /// Converts users' keys, or the records of one section. Keys whose values are offloaded are left out.
    pub(crate) fn blocks_of_keys<'a>(&'a self, keys: &'a [Bytes], now: UnixMs) -> impl Iterator<Item = Block> {
        let loaded = keys.iter().filter_map(|key| self.store.stored(key)).filter(|stored| !stored.is_cold());
        let (causal, others): (Vec<_>, Vec<_>) = loaded.partition(|stored| stored.last_sibling_expiry().is_some());

        // Each sibling becomes an entry of its own.
        let mut block = Vec::new();
        let mut count = 0;
        for key in causal.into_iter().map(PackedRef::key) {
            for (version, Item { value, deadline, marks }) in self.store.sibling_set(key, now).siblings {
                let deadline = deadline.map(|at| self.store.wall.to_wall(at));
                let body = BodyRef::Live { value: &value, deadline, marks: ItemMetadata::of(marks.flags) };
                Change::Entry { key, entry: EntryRef { version, body } }.encode(&mut block);
                count += 1;
            }
        }

        let siblings = (count > 0).then_some(Ok(ImageBlock::Entries(block, count)));
        self.encode(Box::new(others.into_iter()), BlockFormat::Entries).chain(siblings)
    }
}
