//! One store's records of a `Replicate` frame, in a form that can cross threads without copying them.

use std::ops::Range;

use actix::Message;
use bytes::Bytes;

use super::{Merge, Merged, Record};
use crate::base::encoding::Encoding;
use crate::base::entry::{BodyRef, EntryRef};
use crate::base::hlc::{UnixMs, Version};
use crate::base::id::RequestId;
use crate::base::limits::LARGE_VALUE_BYTES;
use crate::base::metadata::ItemMetadata;
use crate::base::reply::ReplyKind;
use crate::base::slot::Partition;
use crate::protocol::native::{CachedReply, QuorumWriteMeta, RecordRef, frame};

/// Like [`Merge`], but tombstones and small strings stay in the frame.
#[derive(Message)]
#[rtype(result = "Merged")]
pub(crate) struct MergeFrame {
    pub(super) payload: Bytes,
    /// The records before the first one that the store may need to keep.
    pub(super) plain: Vec<PlainRecord>,
    /// The remaining records.
    pub(super) owned: Vec<(u32, Record)>,
}

/// A tombstone or small string, with ranges of the payload in place of its bytes.
pub(super) struct PlainRecord {
    pub(super) number: u32,
    pub(super) partition: Partition,
    pub(super) quorum_meta: Option<QuorumWriteMeta>,
    key: Range<usize>,
    version: Version,
    live: Option<(Range<usize>, Option<UnixMs>, ItemMetadata)>,
    cached_reply: Option<(RequestId, ReplyKind, Range<usize>)>,
}

impl MergeFrame {
    pub(crate) fn with_capacity(payload: Bytes, records: usize) -> Self {
        Self { payload, plain: Vec::with_capacity(records), owned: Vec::new() }
    }

    /// Adds a record, which must have been decoded from the payload.
    pub(crate) fn push(&mut self, number: u32, partition: Partition, record: &RecordRef<'_>) {
        // The record's slices point into the payload, so their addresses give their offsets.
        let range_of = |slice: &[u8]| {
            let start = slice.as_ptr().addr() - self.payload.as_ptr().addr();
            start..start + slice.len()
        };

        match *record {
            RecordRef::Entry { key, entry, answered, counted } if self.owned.is_empty() && is_plain(entry) => {
                let live = match entry.body {
                    BodyRef::Live { value, deadline, marks } => Some((range_of(value), deadline, marks)),
                    BodyRef::Tombstone => None,
                };
                let cached_reply = answered.map(|cached| (cached.request, cached.kind, range_of(cached.reply)));
                let key = range_of(key);
                let version = entry.version;
                self.plain.push(PlainRecord {
                    number,
                    partition,
                    quorum_meta: counted,
                    key,
                    version,
                    live,
                    cached_reply,
                });
            }
            _ => self.owned.push((number, to_owned(&self.payload, record))),
        }
    }

    pub(super) fn into_owned(self) -> Merge {
        let Self { payload, plain, mut owned } = self;
        let plain = plain.iter().map(|record| {
            let key = record.key(&payload);
            let entry = record.entry(&payload);
            let answered = record.cached_reply(&payload);
            (record.number, to_owned(&payload, &RecordRef::Entry { key, entry, answered, counted: record.quorum_meta }))
        });
        owned.splice(..0, plain);
        Merge(owned)
    }
}

impl PlainRecord {
    pub(super) fn key<'a>(&self, payload: &'a [u8]) -> &'a [u8] {
        &payload[self.key.clone()]
    }

    pub(super) fn entry<'a>(&self, payload: &'a [u8]) -> EntryRef<'a> {
        let body = match self.live.clone() {
            Some((value, deadline, marks)) => BodyRef::Live { value: &payload[value], deadline, marks },
            None => BodyRef::Tombstone,
        };
        EntryRef { version: self.version, body }
    }

    pub(super) fn cached_reply<'a>(&self, payload: &'a [u8]) -> Option<CachedReply<'a>> {
        self.cached_reply.clone().map(|(request, kind, reply)| CachedReply { request, kind, reply: &payload[reply] })
    }
}

fn is_plain(entry: EntryRef<'_>) -> bool {
    matches!(entry.encoding(), None | Some(Encoding::String)) && entry.value_len() < LARGE_VALUE_BYTES
}

fn to_owned(payload: &Bytes, record: &RecordRef<'_>) -> Record {
    let lend = |part: &[u8]| frame::lend(payload, part);
    match *record {
        RecordRef::Entry { key, entry, answered, counted } => {
            let answered = answered.map(|cached| Box::new((cached.request, cached.kind, lend(cached.reply))));
            Record::Entry { key: lend(key), entry: entry.to_entry_with(lend), answered, counted }
        }
        RecordRef::Floor { partition, version } => Record::Floor { partition: Partition(partition), version },
    }
}
