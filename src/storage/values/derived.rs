//! Copies a huge value to another key, and describes the change by its source, so that replicas and the log need not
//! receive the value.

use crate::base::entry::{BodyRef, EntryRef};
use crate::base::formats::Formats;
use crate::base::hlc::{UnixMs, Version};
use crate::base::metadata::ItemMetadata;
use crate::base::slot::Partition;
use crate::protocol::delta::{Delta, DeltaChange};
use crate::storage::observers::Cause;
use crate::storage::store::{Store, Target};
use crate::storage::table::{ContentBody, PackedRef, ValueCopy};
use crate::storage::write::{Mutated, Write, delta_record};

/// The body of a copy. A string keeps only its client flags.
fn copied_body(source: PackedRef<'_>, deadline: Option<UnixMs>) -> ContentBody<'_> {
    let marks =
        if source.collection_type().is_some() { source.marks() } else { ItemMetadata::of(source.client_flags()) };
    ContentBody::Live { value: source.stored_value(), deadline, marks }
}

impl Store {
    /// Returns true if a change of this key may be logged as an operation of format 7.
    pub(in crate::storage) fn may_log_operation(&self, key: &[u8]) -> bool {
        self.policy.allowed_formats.contains(Formats::V7) && !self.needs_effects(key)
    }

    /// Returns true if the key's keyspace records or compares the values that are written.
    pub(in crate::storage) fn needs_effects(&self, key: &[u8]) -> bool {
        let keyspaces = self.policy.keyspaces();
        keyspaces.of(key).is_some_and(|rule| rule.history > 0 || rule.is_immutable()) || keyspaces.is_causal(key)
    }

    /// This version of a key's value, if this store has it in memory. It may have expired.
    pub(in crate::storage) fn copy_version(&self, key: &[u8], version: Version) -> Option<ValueCopy> {
        self.has_partition(Partition::of(key)).then(|| self.copy_value(key))?.filter(|copy| copy.version() == version)
    }

    /// Stores the current value of another key as this node's own write, regardless of the memory limit.
    pub(in crate::storage) fn write_copy(
        &mut self,
        Target { table, key, now }: Target<'_>,
        source: &ValueCopy,
        mutated: Mutated<'_>,
    ) {
        let source = source.0.get();
        let version = self.hlc.stamp(now, self.version(key.bytes));
        let delta = Delta { base: source.version(), change: DeltaChange::Copy { from: source.key() } }.encode();
        let record = delta_record(&delta, source.deadline());
        // Replay of a leaderless log may not have the source: each partition is replayed on its own.
        let is_logged = self.recovery.is_raft_log && !self.data.deferred().contains_key(source.key());
        let write = Write::new(Cause::Command, table, key).logged_as(is_logged.then_some(&record));
        self.insert_versioned(write, copied_body(source, source.deadline()), version);
        if is_logged {
            self.data.note_logged_copy(key.bytes);
        }
        mutated(key.bytes, EntryRef { version, body: record });
    }

    /// Applies a [`DeltaChange::Copy`]. Returns `None` if this store lacks the source.
    pub(super) fn apply_copy(
        &mut self,
        write: Write<'_>,
        from: &[u8],
        base: Version,
        entry: EntryRef<'_>,
    ) -> Option<()> {
        let BodyRef::Live { deadline, .. } = entry.body else { return None };
        if self.recovery.is_raft_log {
            self.data.note_logged_copy(write.key.bytes);
        }
        let source = self.copy_version(from, base)?;
        self.insert_versioned(write, copied_body(source.0.get(), deadline), entry.version);
        Some(())
    }
}
