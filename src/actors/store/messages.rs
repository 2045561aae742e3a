//! Messages and replies of the store actor.
//!
//! At `quorum` or `all`, a coordinator first sends a [`QuorumRead`] to the replicas. This *prepare phase* can lease
//! keys to a *ballot*, a version that identifies the attempt. A *route fingerprint* is a hash of a partition's
//! replicas, by which two nodes check that they count the same ones towards a quorum.

use std::collections::BTreeMap;

use actix::prelude::*;
use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::actors::replication::Committed;
pub use crate::actors::replication::{Peek, Unread};
use crate::base::counters::Counters;
use crate::base::entry::Entry;
use crate::base::eviction::Eviction;
use crate::base::hlc::{UnixMs, Version};
use crate::base::id::RequestId;
use crate::base::level::Level;
use crate::base::op::Op;
use crate::base::outcome::Outcome;
use crate::base::reply::{ReplyKind, Wire};
use crate::base::slot::Partition;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::watermark::UnsharedWrites;
use crate::protocol::native::{PartitionDigest, QuorumWriteMeta, Refusal, Scope};
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::{FingerprintPage, RangeDigests, Ranges, Unmatched};

/// Operations on keys of this store's partitions, to be executed in order.
#[derive(Message, Debug)]
#[rtype(result = "Executed")]
pub struct Execute {
    /// The operations.
    pub ops: Vec<Op>,
    /// The id of each operation that must not happen twice; empty if there is none.
    pub requests: Vec<Option<RequestId>>,
    /// Runs the operations as an atomic batch, in which a failed condition skips later ones.
    pub together: bool,
    /// How to encode the replies.
    pub wire: Wire,
    /// The consistency level.
    pub level: Level,
    /// The time at which the caller stops waiting.
    pub deadline: Instant,
    /// The latest start time. After it, the quorum read may be stale or the request may have been retried elsewhere.
    pub start_by: Option<Instant>,
    /// The result of the prepare phase at `quorum` or `all`. If it is no longer valid, nothing is executed.
    pub grounds: Option<Box<QuorumContext>>,
}

impl Execute {
    /// Operations at `one`, without request IDs.
    #[inline]
    pub(crate) fn at_one(ops: Vec<Op>, together: bool, wire: Wire, deadline: Instant) -> Self {
        Self { ops, requests: Vec::new(), together, wire, level: Level::One, deadline, start_by: None, grounds: None }
    }

    /// The routes, leases and ballot of the quorum read that preceded the batch, if there was one.
    #[inline(always)]
    pub(super) fn quorum(&self) -> Option<&QuorumContext> {
        self.grounds.as_deref()
    }

    #[inline(always)]
    pub(super) fn has_quorum_read(&self) -> bool {
        self.grounds.is_some()
    }

    #[inline(always)]
    pub(super) fn is_atomic(&self) -> bool {
        self.together
    }

    /// The IDs of the operations, without that of the [`Self::lock_holder`].
    pub(super) fn request_ids(&self) -> impl Iterator<Item = &RequestId> {
        self.requests.iter().take(self.ops.len()).flatten()
    }

    /// The transaction across partitions under whose slot locks the batch runs, if any. Its ID follows those of the
    /// operations, because this released type cannot gain a field.
    pub(crate) fn lock_holder(&self) -> Option<RequestId> {
        *self.requests.get(self.ops.len())?
    }

    pub(crate) fn with_holder(mut self, holder: Option<RequestId>) -> Self {
        if holder.is_some() {
            self.requests.resize(self.ops.len(), None);
            self.requests.push(holder);
        }
        self
    }
}

/// An [`Execute`] at `one` that returns only the replies. It runs even if the receiver is dropped.
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct Answer {
    /// The operations.
    pub batch: Execute,
    /// Where the replies go.
    pub to: oneshot::Sender<ReplyBuf>,
}

/// Like [`Answer`], but also returns the operations. The sender then needs no copy for a retry, and frees them itself.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct AnswerWithOps {
    pub(crate) batch: Execute,
    pub(crate) to: oneshot::Sender<(Vec<Op>, ReplyBuf)>,
}

/// The result of the prepare phase for operations at `quorum` or `all`.
#[derive(Debug, Default)]
pub struct QuorumContext {
    /// The route fingerprint of each operation.
    pub routes: Vec<u32>,
    /// For each operation, whether a majority has leased its key to the ballot.
    pub leased: Vec<bool>,
    /// The ballot.
    pub ballot: Version,
    /// Replies for retried requests that have been, or may have been, applied.
    pub settled: BTreeMap<RequestId, Outcome>,
}

/// The result of an [`Execute`].
#[derive(Debug, Default)]
pub struct Executed {
    /// A reply per operation.
    pub replies: ReplyBuf,
    /// Receives the replication outcome; `None` at `one` or if nothing was written. The sender is dropped if the disk
    /// fails.
    pub commit: Option<oneshot::Receiver<Committed>>,
    /// The index and new version of each write, at `quorum` or `all`.
    pub written: Vec<(u32, Version)>,
    /// The index and observed version for every key of each operation that left a key unchanged, at `quorum` or `all`.
    pub read: Vec<(u32, Version)>,
    /// Nothing was executed, because `start_by` had passed or the prepare phase was no longer valid.
    pub late: bool,
}

impl Executed {
    /// Tells the coordinator that nothing was executed, so that it can repeat its quorum read and send the batch again.
    pub(super) fn not_started() -> Self {
        Self { late: true, ..Self::default() }
    }
}

/// A replicated change.
#[derive(Clone, Debug)]
pub enum Record {
    /// A key's entry.
    Entry {
        /// The key.
        key: Bytes,
        /// The versioned value or tombstone.
        entry: Entry,
        /// The originating request and its encoded reply. Boxed because it is rare.
        answered: Option<Box<(RequestId, ReplyKind, Bytes)>>,
        /// Metadata of a write at `quorum` or `all`.
        counted: Option<QuorumWriteMeta>,
    },
    /// An entry from a complete replica, accepted even below the GC watermark.
    Known {
        /// The key.
        key: Bytes,
        /// The versioned value or tombstone.
        entry: Entry,
        /// The originating request and its reply, for retries.
        answered: Option<Box<(RequestId, ReplyKind, Bytes)>>,
    },
    /// A flush, which deletes all entries of a partition up to a version.
    Floor {
        /// The flushed partition.
        partition: Partition,
        /// The flush version.
        version: Version,
    },
}

impl Record {
    /// Returns the key, or `None` for a flush.
    pub fn key(&self) -> Option<&Bytes> {
        match self {
            Self::Entry { key, .. } | Self::Known { key, .. } => Some(key),
            Self::Floor { .. } => None,
        }
    }
}

/// Entries to merge, each with the number the sender gave it.
#[derive(Message, Debug)]
#[rtype(result = "Merged")]
pub struct Merge(pub Vec<(u32, Record)>);

/// The result of a [`Merge`]. Records in neither `newer` nor `refused` were merged.
#[derive(Debug, Default)]
pub struct Merged {
    /// The index of each superseded record, and the winning version.
    pub newer: Vec<(u32, Version)>,
    /// The index of each rejected record, and the reason.
    pub refused: Vec<(u32, Refusal)>,
    /// The indexes of all records, for rejecting them if the disk fails. Empty without persistence.
    pub numbers: Vec<u32>,
}

/// One replica's part of a quorum read. Reads entries and retry results atomically, so that a write is seen together
/// with its request, and grants the requested leases.
#[derive(Message, Debug)]
#[rtype(result = "QuorumReadReply")]
pub struct QuorumRead {
    /// The ballot for the leases.
    pub ballot: Ballot,
    /// The keys to read.
    pub questions: Vec<KeyQuery>,
    /// The requests whose earlier results are wanted.
    pub requests: Vec<RequestId>,
}

/// The ballot of a quorum read.
#[derive(Clone, Copy, Debug)]
pub enum Ballot {
    /// This store generates the ballot.
    Own {
        /// The ballot must exceed this bound on another coordinator's versions.
        above: Version,
    },
    /// The ballot of a remote coordinator.
    Of(Version),
}

/// One key of a [`QuorumRead`].
#[derive(Clone, Debug)]
pub struct KeyQuery {
    /// The key.
    pub key: Bytes,
    /// The coordinator's route fingerprint.
    pub route: u32,
    /// Whether to lease it.
    pub lease: bool,
}

/// The answer to [`QuorumRead`].
#[derive(Debug)]
pub struct QuorumReadReply {
    /// The generated or supplied ballot.
    pub ballot: Version,
    /// One result per key.
    pub held: Vec<Held>,
    /// The requests that were already applied, with their replies.
    pub answered: Vec<(RequestId, Outcome)>,
    /// For each key, the version since which this store remembers every request that changed it.
    pub known: Vec<Option<Version>>,
}

/// The result of a quorum read for one key.
#[derive(Clone, Debug)]
pub enum Held {
    /// The entry, which may be a tombstone or expired, and the partition's GC watermark.
    Entry(Option<Entry>, Version),
    /// Another coordinator has the lease. The next ballot must exceed this version. [`Version::ZERO`] means that the
    /// replica abstains from the quorum.
    Leased(Version),
    /// The route fingerprints differ, or the replica's disk prevents a reply.
    OtherRoute,
}

/// Gives keys a new version under a lease and replicates them, if they still have the expected version.
#[derive(Message, Debug)]
#[rtype(result = "Executed")]
pub struct Restamp {
    /// The operation index, key and expected version, in the same order as the routes and leases.
    pub keys: Vec<(u32, Bytes, Version)>,
    /// The routes, leases and ballot.
    pub grounds: QuorumContext,
    /// The consistency level.
    pub level: Level,
}

/// Counts the live keys in these partitions.
#[derive(Message, Debug)]
#[rtype(result = "u64")]
pub struct Count(pub PartitionSet);

/// Returns the key count and bytes of each partition.
#[derive(Message, Debug)]
#[rtype(result = "Vec<(Partition, u64, u64)>")]
pub struct Sizes(pub PartitionSet);

/// All keys of these partitions that match.
#[derive(Message, Debug)]
#[rtype(result = "Vec<Bytes>")]
pub struct Keys {
    /// The partitions to search.
    pub partitions: PartitionSet,
    /// Redis glob.
    pub pattern: Bytes,
}

/// A page of keys of each of these partitions.
#[derive(Message, Debug, Clone)]
#[rtype(result = "Vec<ScannedPage>")]
pub struct Scan {
    /// Each partition and its cursor.
    pub from: Vec<(Partition, u64)>,
    /// Approximate number of keys per page.
    pub count: usize,
    /// Redis glob; empty for all.
    pub pattern: Bytes,
}

/// Maximum keys per [`Scan`] page. This many keys of maximum length fit a frame.
pub const SCAN_PAGE_KEYS_MAX: usize = 4_096;
/// Total key bytes after which a reply gets no more pages.
pub const SCAN_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Keys examined after which a scan starts no further partition: about a millisecond of work.
pub(super) const SCAN_EXAMINED_MAX: usize = 8_000;

/// Keeps pages up to and including the one that reaches [`SCAN_BYTES_MAX`].
pub fn within_scan_bytes(pages: impl IntoIterator<Item = ScannedPage>) -> Vec<ScannedPage> {
    let mut bytes = 0;
    let mut kept = Vec::new();
    for page in pages {
        bytes += page.keys.iter().map(Bytes::len).sum::<usize>();
        kept.push(page);
        if bytes >= SCAN_BYTES_MAX {
            break;
        }
    }
    kept
}

/// One partition's page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScannedPage {
    /// The scanned partition.
    pub partition: Partition,
    /// The keys.
    pub keys: Vec<Bytes>,
    /// The cursor of the next page, if any.
    pub next: Option<u64>,
}

/// Picks a key from these partitions using the given random number.
#[derive(Message, Debug)]
#[rtype(result = "Option<Bytes>")]
pub struct RandomKey(pub PartitionSet, pub u64);

/// Delete everything in these partitions.
#[derive(Message, Clone, Copy, Debug)]
#[rtype(result = "Executed")]
pub struct Flush {
    /// The partitions to flush.
    pub partitions: PartitionSet,
    /// The consistency level.
    pub level: Level,
    /// The latest start time. A later flush could delete writes made after the request.
    pub begin_by: UnixMs,
    /// The flush version must exceed this version.
    pub above: Version,
}

/// Digests of these partitions, in order.
#[derive(Message, Debug)]
#[rtype(result = "Vec<(Partition, PartitionDigest)>")]
pub struct Digests {
    /// The partitions to digest.
    pub partitions: PartitionSet,
    /// Reports digest 0 for partitions with no entry above their GC watermark.
    pub recent: bool,
}

/// Requests range digests of a partition.
#[derive(Message, Debug)]
#[rtype(result = "RangeDigests")]
pub struct AskRangeDigests {
    /// The partition.
    pub partition: Partition,
    /// The salt and the lower version bound.
    pub scope: Scope,
    /// The ranges.
    pub ranges: Ranges,
}

/// Requests a page of entry fingerprints.
#[derive(Message, Debug)]
#[rtype(result = "FingerprintPage")]
pub struct AskFingerprints {
    /// The partition.
    pub partition: Partition,
    /// The salt and the lower version bound.
    pub scope: Scope,
    /// The ranges.
    pub ranges: Ranges,
    /// The key hash at which the page starts.
    pub from: u64,
}

/// Compares local entries with a page of a peer's fingerprints.
#[derive(Message, Debug)]
#[rtype(result = "Unmatched")]
pub struct Match {
    /// The partition.
    pub partition: Partition,
    /// The salt and the lower version bound.
    pub scope: Scope,
    /// The ranges.
    pub ranges: Ranges,
    /// The page's key hash range, with an exclusive end.
    pub within: (u64, Option<u64>),
    /// The peer's fingerprints.
    pub prints: Bytes,
}

/// Drops the local data of partitions that other members now hold.
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct Drop(pub PartitionSet);

/// Makes all future versions exceed this one. Returns false if it is too far ahead.
#[derive(Message, Debug, Clone, Copy)]
#[rtype(result = "bool")]
pub struct StampsAbove(pub Version);

/// Advances the GC watermark: every replica has all writes up to it.
#[derive(Message, Debug, Clone, Copy)]
#[rtype(result = "()")]
pub struct AdvanceWatermark {
    /// The affected partitions.
    pub partitions: PartitionSet,
    /// The new watermark.
    pub up_to: Version,
}

/// Sets a write fence before the partition adopts a peer's GC watermark.
#[derive(Message, Debug, Clone, Copy)]
#[rtype(result = "()")]
pub struct SetWriteFence(pub Partition, pub Version);

/// Resets all GC watermarks, because the local data has a different bootstrap ID from the peers' data.
#[derive(Message, Debug, Clone, Copy)]
#[rtype(result = "()")]
pub struct ResetWatermarks;

/// Marks partitions as stale: the cluster continued without this node, so entries found only here count as deleted.
#[derive(Message, Debug, Clone, Copy)]
#[rtype(result = "()")]
pub struct MarkStale(pub PartitionSet);

/// Purges or rewrites local entries that complete replicas lack.
#[derive(Message, Debug)]
#[rtype(result = "Result<(), Unread>")]
pub struct PurgeStale {
    /// Keys and versions.
    pub keys: Vec<(Bytes, Version)>,
    /// Selects the entries that the peers cannot have seen, which are rewritten.
    pub news: UnsharedWrites,
}

/// Changes the memory limit and eviction policy. It replaces a volatile policy, so keys without a TTL may be evicted.
#[derive(Message, Debug, Clone, Copy)]
#[rtype(result = "()")]
pub struct SetBudget {
    /// The limit, which the stores of a node share; 0 means unlimited.
    pub bytes_max: usize,
    /// The eviction policy.
    pub eviction: Eviction,
}

/// Requests the actor's statistics.
#[derive(Message, Debug)]
#[rtype(result = "StoreStats")]
pub struct AskStats;

/// The answer to [`AskStats`].
#[derive(Debug, Default, Clone)]
pub struct StoreStats {
    /// Event counters.
    pub counters: Counters,
    /// Live keys, including those that other nodes coordinate.
    pub keys: usize,
    /// Keys with an expiry time.
    pub with_deadline: usize,
    /// Tombstones.
    pub tombstones: usize,
    /// Bytes accounted for, replies kept for retries included.
    pub memory_bytes: usize,
    /// The longest delay between expiry and removal in the last tick.
    pub expiry_late_ms: u64,
    /// Partitions with any entry, including tombstones.
    pub filled: PartitionSet,
    /// Partitions with writes above their GC watermark.
    pub unsettled: PartitionSet,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_to_scan_ends_with_the_page_that_fills_it() {
        let page = |n: u16, bytes: usize| ScannedPage {
            partition: Partition(n),
            keys: vec![vec![0; bytes].into()],
            next: None,
        };
        let kept = |sizes: &[usize]| within_scan_bytes((0u16..).zip(sizes).map(|(n, bytes)| page(n, *bytes))).len();
        assert_eq!(kept(&[1, 1, 1]), 3);
        assert_eq!(kept(&[SCAN_BYTES_MAX, 1, 1]), 1);
        assert_eq!(kept(&[1, SCAN_BYTES_MAX, 1]), 2);
        assert_eq!(kept(&[]), 0);
    }

    #[test]
    fn the_largest_page_fits_a_frame() {
        use crate::base::limits::{FRAME_BYTES_MAX, KEY_BYTES_MAX};
        const { assert!(SCAN_BYTES_MAX + SCAN_PAGE_KEYS_MAX * (KEY_BYTES_MAX + 16) < FRAME_BYTES_MAX) };
    }
}
