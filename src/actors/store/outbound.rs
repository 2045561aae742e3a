//! Encodes a batch's writes for replication as the batch executes.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::actors::replication::Outgoing;
use crate::base::encoding::Encoding;
use crate::base::entry::EntryRef;
use crate::base::hlc::Version;
use crate::base::limits::{LARGE_VALUE_BYTES, OUTBOX_BYTES_MAX};
use crate::base::slot::Partition;
use crate::protocol::native::{CachedReply, QuorumWriteMeta, RecordRef, frame};

/// Typical size of a record without its key and value.
const RECORD_HEAD_BYTES: usize = 64;
/// Maximum bytes reserved on the assumption that all records of a batch resemble the first.
const RESERVED_BYTES_MAX: usize = 32 * 1024;

/// Encoded records on their way to replicas. Bound: `OUTBOX_BYTES_MAX` and one record.
#[derive(Default)]
pub(super) struct Outbound {
    /// The number of records to allocate for at the first write.
    expected: usize,
    pub(super) bytes: Vec<u8>,
    pub(super) records: Vec<Outgoing>,
    /// Keys with large values, sent once at the end of the batch, and the last operation that changed each.
    pub(super) deferred: BTreeMap<Bytes, u32>,
    /// The operation and new version of each write that the coordinator must see reach its level.
    pub(super) written: Vec<(u32, Version)>,
    /// Versions observed by operations, in the order of their keys. Zero for a key that was written.
    pub(super) read: Vec<(u32, Version)>,
}

impl Outbound {
    pub(super) fn for_ops(expected: usize) -> Self {
        Self { expected, ..Self::default() }
    }

    /// Returns true if the batch already fills an outbox.
    pub(super) fn is_full(&self) -> bool {
        self.bytes.len() >= OUTBOX_BYTES_MAX
    }

    /// Adds a write of operation `op`, and lists it in [`Self::written`].
    #[inline]
    pub(super) fn entry(
        &mut self,
        op: u32,
        key: &[u8],
        entry: EntryRef<'_>,
        cached_reply: Option<CachedReply<'_>>,
        quorum_meta: Option<QuorumWriteMeta>,
    ) {
        self.unlisted_entry(op, key, entry, cached_reply, quorum_meta);
        self.written.push((op, entry.version));
    }

    /// Adds a record without listing it in [`Self::written`]. It supersedes a deferred write of the same key.
    pub(super) fn unlisted_entry(
        &mut self,
        op: u32,
        key: &[u8],
        entry: EntryRef<'_>,
        cached_reply: Option<CachedReply<'_>>,
        quorum_meta: Option<QuorumWriteMeta>,
    ) {
        self.deferred.remove(key);

        let size = key.len() + entry.value_len() + RECORD_HEAD_BYTES;
        if self.records.is_empty() {
            self.bytes.reserve(size.saturating_mul(self.expected).min(RESERVED_BYTES_MAX).max(size));
            self.records.reserve(self.expected);
            self.written.reserve(self.expected);
        }

        // Records beyond the outbox size stay empty. They are counted as dropped and left to repair.
        if !self.is_full() {
            self.bytes.reserve(size);
            frame::encode_record(
                &RecordRef::Entry { key, entry, answered: cached_reply, counted: quorum_meta },
                &mut self.bytes,
            );
        }

        let route = quorum_meta.map(|meta| meta.route);
        self.records.push(Outgoing { end: self.bytes.len(), partition: Partition::of(key), op, route });
    }

    /// Adds an entry that must reach the same level as operation `op`, but is not that operation's own write.
    pub(super) fn side_effect(&mut self, op: u32, key: &[u8], entry: EntryRef<'_>) {
        self.unlisted_entry(op, key, entry, None, None);
    }

    /// Defers a large value to the end of the batch, so that only its last version is copied. Returns true if deferred.
    pub(super) fn defer_if_large(&mut self, op: u32, key: &[u8], entry: EntryRef<'_>) -> bool {
        let defers = match entry.encoding() {
            Some(Encoding::String) => entry.value_len() >= LARGE_VALUE_BYTES,
            // A delta edits the previous value. If that is still deferred, the replicas could not apply the delta.
            Some(Encoding::Delta) => self.deferred.contains_key(key),
            _ => false,
        };
        if defers {
            self.deferred.insert(Bytes::copy_from_slice(key), op);
        }
        defers
    }

    /// Adds a flush. The partition's number takes the place of the operation's index.
    pub(super) fn flush(&mut self, partition: Partition, version: Version) {
        frame::encode_record(&RecordRef::Floor { partition: partition.0, version }, &mut self.bytes);
        let op = u32::from(partition.0);
        self.records.push(Outgoing { end: self.bytes.len(), partition, op, route: None });
        self.written.push((op, version));
    }
}
