//! Writes a snapshot page by page while the store keeps changing. A large collection spans several pages.
//!
//! Replay of a logged copy needs its source, which may have changed before the walk reaches it. So the targets behind
//! the walk are written again when it ends, all as of that moment.

use crate::base::database::{self, DATABASES};
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::Version;
use crate::base::slot::{PARTITIONS, Partition};
use crate::protocol::change_batch::CollectionEntry;
use crate::protocol::delta::{Delta, DeltaChange};
use crate::protocol::dump::WHOLE_BYTES_MAX;
use crate::protocol::journal::Change;
use crate::storage::store::Store;
use crate::storage::table::{FieldExpiry, GcState, Packed, PackedRef, release, stub_value_len};
use crate::storage::write::{Operations, delta_record, gc_state};

/// Keys per page of [`Store::snapshot_page`], encoded in a few hundred microseconds.
const PAGE_KEYS: usize = 1_024;
/// Soft size limit of a snapshot page.
pub(in crate::storage) const PAGE_BYTES: usize = 128 * 1024;

/// The progress of one store's snapshot.
#[derive(Default)]
pub(crate) struct SnapshotCursor {
    /// The partition and key hash at which the walk continues.
    pub(in crate::storage) next: Option<(Partition, u64)>,
    /// Clones of the large collections that the walk has passed. The last one is being written.
    pub(in crate::storage) collections: Vec<CollectionEntry>,
    /// The section and index at which the next part starts.
    position: (usize, usize),
    /// The newest offloaded version that the snapshot refers to.
    pub(super) newest_cold: Version,
    /// The keys to write again at the end of the walk, and then their entries.
    copied_to: Vec<Box<[u8]>>,
    repeated: Vec<Packed>,
    has_swapped: bool,
}

impl SnapshotCursor {
    pub(in crate::storage) fn at(from: (Partition, u64)) -> Self {
        Self { next: Some(from), ..Self::default() }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.next.is_none() && self.collections.is_empty() && self.repeated.is_empty()
    }

    /// Appends an entry, or queues it if it is a collection that is larger than a page.
    pub(in crate::storage) fn add(&mut self, stored: PackedRef<'_>, out: &mut Vec<u8>) {
        match encode_entry(stored, out) {
            Some(entry) if entry.collection.memory() <= PAGE_BYTES => entry.encode(out),
            larger => self.collections.extend(larger),
        }
    }

    /// Appends the outline of the current collection, if it has no part yet and a backup holds it in parts.
    pub(in crate::storage) fn write_outline(&self, out: &mut Vec<u8>) {
        if let (Some(current), (0, 0)) = (self.collections.last(), self.position)
            && current.collection.memory() > WHOLE_BYTES_MAX
        {
            let lens = std::array::from_fn(|section| current.collection.view().section(section).len());
            let delta = Delta { base: current.version, change: DeltaChange::Outline(lens) }.encode();
            let entry = EntryRef { version: current.version, body: delta_record(&delta, None) };
            Change::Entry { key: &current.key, entry }.encode(out);
        }
    }

    /// Appends the next part of the current collection.
    pub(in crate::storage) fn write_part(&mut self, out: &mut Vec<u8>) {
        let Some(current) = self.collections.last() else { return };
        let view = current.collection.view();
        let mut part = Vec::new();
        let mut rest = None;
        for edit in view.edits_from(self.position.0, self.position.1) {
            if out.len() + part.len() >= PAGE_BYTES {
                rest = Some((edit.section, edit.index));
                break;
            }
            edit.encode(&mut part);
        }
        let checksum = rest.is_none().then(|| view.checksum());
        Change::Part { key: &current.key, entry: current.with_value(&part), checksum }.encode(out);
        self.position = rest.unwrap_or_default();
        if let Some(written) = self.collections.pop_if(|_| rest.is_none()) {
            release::free_collection(written.collection);
        }
    }
}

/// Appends a stored entry as a change. A large collection is returned instead, because encoding it may take long.
pub(super) fn encode_entry(stored: PackedRef<'_>, out: &mut Vec<u8>) -> Option<CollectionEntry> {
    let key = stored.key();
    let entry = stored.entry();
    let version = stored.version();
    if let Some(collection) = stored.large_collection() {
        return Some(CollectionEntry {
            key: key.into(),
            version,
            deadline: stored.deadline(),
            collection: collection.clone(),
        });
    }
    match entry.body {
        BodyRef::Live { value, deadline, marks } if stored.is_cold() => {
            Change::Cold { key, version, deadline, marks, bytes: stub_value_len(value) }.encode(out);
            if let Some(FieldExpiry { first, last }) = stored.field_expiry() {
                Change::FieldExpiry { key, version, first, last }.encode(out);
            }
        }
        _ => Change::Entry { key, entry }.encode(out),
    }
    None
}

impl Store {
    /// Appends one snapshot page, encoded as changes. Start at [`Store::snapshot_start`]. Returns the next cursor, or
    /// `None` at the end.
    pub fn snapshot_page(&self, from: (Partition, u64), out: &mut Vec<u8>) -> Option<(Partition, u64)> {
        let mut cursor = SnapshotCursor::at(from);
        self.snapshot_entries(&mut cursor, out);
        for collection in &cursor.collections {
            collection.encode(out);
        }
        cursor.next
    }

    /// Appends entries until the page is full or the cursor has a collection that is larger than a page.
    fn snapshot_entries(&self, cursor: &mut SnapshotCursor, out: &mut Vec<u8>) {
        while out.len() < PAGE_BYTES && cursor.collections.is_empty() {
            let Some((partition, _)) = cursor.next else { break };
            cursor.next = match self.snapshot_partition(cursor, out) {
                Some(place) => Some((partition, place)),
                None => {
                    Some(partition.0 + self.shards).filter(|next| *next < PARTITIONS).map(|next| (Partition(next), 0))
                }
            };
        }
    }

    /// The index of this store.
    pub(crate) fn shard(&self) -> usize {
        usize::from(self.shard)
    }

    /// The initial snapshot cursor.
    pub fn snapshot_start(&self) -> (Partition, u64) {
        (Partition(self.shard), 0)
    }

    fn snapshot_partition(&self, cursor: &mut SnapshotCursor, out: &mut Vec<u8>) -> Option<u64> {
        let (partition, from) = cursor.next?;
        let table = self.table(partition);
        if from == 0 {
            if table.flush_version > Version::ZERO {
                Change::Floor { partition: partition.0, version: table.flush_version }.encode(out);
            }
            if table.gc != (GcState { newest: table.gc.newest, ..GcState::default() }) {
                gc_state(partition, table.gc).encode(out);
            }
        }
        let page = table.page(from, u64::MAX, PAGE_KEYS);
        for held in &page.held {
            // Keys with equal hashes stay on one page.
            if (out.len() >= PAGE_BYTES || !cursor.collections.is_empty()) && held.place > from {
                return Some(held.place);
            }
            if held.packed.is_cold() {
                cursor.newest_cold = cursor.newest_cold.max(held.packed.version());
            }
            cursor.add(held.packed, out);
        }
        page.next
    }

    /// Starts the snapshot with this number. The journal must be drained before this call and before each page.
    pub(crate) fn begin_snapshot(&mut self, number: u64) -> SnapshotCursor {
        self.data.begin_snapshot_walk(number);
        SnapshotCursor::at(self.snapshot_start())
    }

    /// Appends the next page of a snapshot.
    pub(crate) fn continue_snapshot(&mut self, cursor: &mut SnapshotCursor, out: &mut Vec<u8>) {
        if let Some((partition, place)) = &mut cursor.next
            && let Some(Operations { copied_to, swapped }) = self.data.take_operations()
        {
            for key in copied_to.into_iter().filter(|key| Partition::of(key) <= *partition) {
                if !cursor.copied_to.contains(&key) {
                    cursor.copied_to.push(key);
                }
            }
            cursor.has_swapped |= !swapped.is_empty();
            if swapped.contains(partition) {
                // Replay repeats a swap in a partition that was written before it, and skips one written after it.
                *place = 0;
            }
        }

        while !cursor.is_done() && out.len() < PAGE_BYTES {
            if !cursor.collections.is_empty() {
                cursor.write_part(out);
            } else if let Some(entry) = cursor.repeated.pop() {
                cursor.add(entry.get(), out);
            } else {
                self.snapshot_entries(cursor, out);
                if cursor.next.is_none() {
                    self.end_walk(cursor);
                }
            }
        }
        self.data.cold_bases.referenced(cursor.newest_cold);
    }

    fn end_walk(&mut self, cursor: &mut SnapshotCursor) {
        self.data.end_snapshot_walk();
        for key in std::mem::take(&mut cursor.copied_to) {
            // The repeated entry replaces one that a swap may have moved to another database.
            let (own, name) = database::split(&key);
            let databases = (0..DATABASES).filter(|database| cursor.has_swapped || *database == own);
            let stored = databases.filter_map(|database| self.stored(&database::stored_key(database, name)));
            cursor.repeated.extend(stored.map(PackedRef::to_packed));
        }
    }
}
