//! Messages of the native protocol, used by peers and ring-aware clients.
//! `docs/internals/PROTOCOL.md` specifies the encoding.
//!
//! A connection opens with [`PREFACE`], then carries frames both ways: a little-endian `u32` length, then one postcard
//! [`Message`].

pub mod assembly;
pub mod frame;
#[cfg(test)]
mod golden;
mod handshake;
mod partition;
pub(crate) mod parts;
mod peer_request;
mod pubsub;

pub use handshake::{AuthMessage, Hello, Nonce, PeerHello, Proof, Welcome};
pub use partition::{
    Digests, EntryFingerprints, Page, PartitionDigest, RangeDigests, Roots, SUM_BYTES, Scope, divergent_indices, roots,
    shortened,
};
pub(crate) use peer_request::PeerRequest;
pub use pubsub::{Published, SubscriptionUpdate};

use serde::{Deserialize, Serialize};

use crate::base::channel::Kind;
use crate::base::entry::EntryRef;
use crate::base::hlc::Version;
use crate::base::id::RequestId;
use crate::base::level::Level;
use crate::base::op::OpRef;
use crate::base::reply::{ReplyKind, Wire};

/// First bytes of a native connection; the first of them starts no RESP command, the last is the protocol version.
pub const PREFACE: [u8; 5] = [0xF5, b'T', b'R', b'L', VERSION];
/// Raised whenever a frame changes other than by appending a variant.
pub const VERSION: u8 = 5;

/// Prefix of the `Refused` reason for a cluster name mismatch.
pub const OTHER_CLUSTER: &str = "another cluster name";

/// One frame. Append-only: postcard numbers the variants, and golden tests hold the numbers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Message<'a> {
    /// First frame of the side that dialled.
    Hello(#[serde(borrow)] Hello<'a>),
    /// First frame of the side that accepted.
    Welcome(#[serde(borrow)] Welcome<'a>),
    /// An error, sent before closing the connection.
    Refused {
        /// A human-readable reason.
        reason: &'a str,
    },
    /// Operations for the receiver to coordinate.
    Forward {
        /// Chosen by the sender, echoed in the answer.
        id: u64,
        /// Start deadline in Unix milliseconds on the receiver's clock. After it, the sender may try another replica.
        start_by: u64,
        /// The operations.
        #[serde(borrow)]
        forward: Forward<'a>,
    },
    /// The answer to `Forward`.
    Forwarded {
        /// The request ID.
        id: u64,
        /// Encoded replies in the order of the operations, or why none was executed.
        #[serde(borrow)]
        result: Result<Replies<'a>, Misdirected>,
    },
    /// Entries for a replica to merge.
    Replicate {
        /// Per-link sequence number.
        sequence: u64,
        /// In no particular order; merging does not need one.
        #[serde(borrow)]
        records: Vec<RecordRef<'a>>,
    },
    /// The replica has merged a `Replicate`.
    Acknowledge {
        /// The acknowledged sequence number.
        sequence: u64,
        /// Superseded records: index and winning version.
        newer: Vec<(u32, Version)>,
        /// Rejected records: index and reason.
        refused: Vec<(u32, Refusal)>,
    },
    /// A query to the receiving node.
    Ask {
        /// Chosen by the sender.
        id: u64,
        /// The query.
        #[serde(borrow)]
        ask: Ask<'a>,
    },
    /// The response to a query.
    Answer {
        /// The query ID.
        id: u64,
        /// The answer.
        #[serde(borrow)]
        answer: Answer<'a>,
    },
    /// Like `Forward`, from a client that cannot reach the keys' replicas. The receiver routes it, adding at most one
    /// hop, and replies with `Forwarded`.
    Relay {
        /// Chosen by the sender, echoed in the answer.
        id: u64,
        /// As in `Forward`.
        start_by: u64,
        /// The operations. The epoch is ignored.
        #[serde(borrow)]
        forward: Forward<'a>,
    },
    /// A step of the authentication exchange.
    Proving(#[serde(borrow)] AuthMessage<'a>),
}

/// Operations for their coordinator.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Forward<'a> {
    /// The sender's ring epoch.
    pub epoch: u64,
    /// Time left to answer.
    pub timeout_ms: u32,
    /// The consistency level.
    pub level: Level,
    /// How to encode the replies.
    pub wire: Wire,
    /// [`RequestId::router`] of the sender.
    pub router: u64,
    /// Execute the operations as an atomic batch.
    pub together: bool,
    /// An earlier attempt may have been done by another coordinator.
    pub retry: bool,
    /// When the first attempt began: Unix milliseconds on the sender's clock.
    pub begun_ms: u64,
    /// The operations, each with its [`RequestId::sequence`], or 0 if it is safe to repeat.
    #[serde(borrow)]
    pub ops: Vec<(u64, OpRef<'a>)>,
}

/// Replies, encoded.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Replies<'a> {
    /// The end offset and type of each reply.
    pub marks: Vec<(u32, ReplyKind)>,
    /// The bytes.
    #[serde(borrow, with = "serde_bytes")]
    pub bytes: &'a [u8],
}

/// The receiver does not hold a key of the request; nothing was done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Misdirected {
    /// The receiver's ring epoch. Unless it is older, the sender should pull the membership, because partition claims
    /// can change within an epoch.
    pub epoch: u64,
}

/// A replication record.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum RecordRef<'a> {
    /// A key's entry.
    Entry {
        /// The key.
        #[serde(borrow, with = "serde_bytes")]
        key: &'a [u8],
        /// The new entry.
        #[serde(borrow)]
        entry: EntryRef<'a>,
        /// The originating request and its reply, if retries must be deduplicated.
        #[serde(borrow)]
        answered: Option<CachedReply<'a>>,
        /// Present for writes at `quorum` or `all`.
        counted: Option<QuorumWriteMeta>,
    },
    /// A partition flush.
    Floor {
        /// Partition number.
        partition: u16,
        /// Entries up to this version are deleted.
        version: Version,
    },
}

/// The route, base version and lease of a write at `quorum` or `all`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumWriteMeta {
    /// The sender's route fingerprint, [`Route::mark`](crate::cluster::view::Route::mark).
    pub route: u32,
    /// The key's previous version on the coordinator, or [`Version::ZERO`] if unknown.
    pub base: Version,
    /// The ballot under which the key was leased, if the write depends on what was read.
    pub lease: Option<Version>,
}

impl QuorumWriteMeta {
    /// Returns the write's known predecessor. A replica that applied both has recorded every request between them. A
    /// write without a lease did not read the other replicas, so it returns [`Version::ZERO`].
    pub fn link(&self) -> Version {
        if self.lease.is_some() { self.base } else { Version::ZERO }
    }
}

/// The reason a replica rejected a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// It was stamped too far in the future.
    FarFuture,
    /// The key is leased to another coordinator, or no longer to this one.
    Lease,
    /// The sender's route differs from the receiver's.
    Route,
    /// The receiver could not persist the record.
    Disk,
    /// The receiver lacks the base of a delta or the value of a reference.
    Missing,
}

/// A cached reply, used to deduplicate retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedReply<'a> {
    /// The request ID.
    pub request: RequestId,
    /// The type of the reply.
    pub kind: ReplyKind,
    /// Its bytes in the wire format the client had asked for.
    #[serde(borrow, with = "serde_bytes")]
    pub reply: &'a [u8],
}

/// A query to one node. Append-only.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Ask<'a> {
    /// A liveness check.
    Ping,
    /// Exchanges memberships, encoded with postcard.
    Membership(#[serde(borrow, with = "serde_bytes")] &'a [u8]),
    /// Fetches entries that differ from the given versions. [`Version::ZERO`] means that the sender has none.
    Entries(#[serde(borrow)] Vec<(Key<'a>, Version)>),
    /// Counts the keys in a partition bitmap (lowest bit first).
    Count(#[serde(borrow, with = "serde_bytes")] &'a [u8]),
    /// All keys in these partitions that match the glob.
    Keys {
        /// A partition bitmap.
        #[serde(borrow, with = "serde_bytes")]
        partitions: &'a [u8],
        /// Redis glob.
        #[serde(borrow, with = "serde_bytes")]
        pattern: &'a [u8],
    },
    /// A page of keys of each of these partitions.
    Scan {
        /// A partition bitmap.
        #[serde(borrow, with = "serde_bytes")]
        partitions: &'a [u8],
        /// Cursor in the first partition. The others are scanned from the start.
        from: u64,
        /// Approximate number of keys per partition.
        count: u32,
        /// Redis glob, empty for all.
        #[serde(borrow, with = "serde_bytes")]
        pattern: &'a [u8],
    },
    /// Any key of these partitions.
    RandomKey(#[serde(borrow, with = "serde_bytes")] &'a [u8]),
    /// Flush these partitions as their coordinator.
    Flush {
        /// A partition bitmap.
        #[serde(borrow, with = "serde_bytes")]
        partitions: &'a [u8],
        /// The consistency level.
        level: Level,
        /// Start deadline in Unix milliseconds.
        begin_by: u64,
    },
    /// Waits for these partitions' earlier writes to replicate, and returns the number of replicas that have them.
    Wait {
        /// A partition bitmap.
        #[serde(borrow, with = "serde_bytes")]
        partitions: &'a [u8],
        /// The number of replicas to wait for.
        replicas: u32,
        /// Longest wait.
        timeout_ms: u32,
    },
    /// Requests partition digests.
    Digests(#[serde(borrow)] Digests<'a>),
    /// Compares range digests.
    Sums(#[serde(borrow)] RangeDigests<'a>),
    /// Compares entry fingerprints.
    Prints(#[serde(borrow)] EntryFingerprints<'a>),
    /// A command of `trellis-cli`, as RESP would carry it; the answer is RESP3.
    Command {
        /// The consistency level, or `None` for the node's default.
        level: Option<Level>,
        /// The command and its arguments.
        #[serde(borrow)]
        args: Vec<Key<'a>>,
    },
    /// An admin API request: a path, preceded by `POST` for a change. The response is JSON.
    Admin(#[serde(borrow, with = "serde_bytes")] &'a [u8]),
    /// A quorum read. Like [`Ask::Entries`], but atomically also checks the route, grants leases and reports which
    /// requests were already executed.
    Survey {
        /// The lease ballot, or [`Version::ZERO`] if no lease is requested.
        ballot: Version,
        /// Keys.
        #[serde(borrow)]
        keys: Vec<QuorumReadKey<'a>>,
        /// Requests to look up, each with the index of its key.
        requests: Vec<(u32, RequestId)>,
    },
    /// Fetches the routing table unless its fingerprint ([`Routes::mark`]) equals this one. 0 always fetches.
    Routes(u64),
    /// Updates the sender's advertised subscriptions.
    Interest(#[serde(borrow)] SubscriptionUpdate<'a>),
    /// Delivers messages to local subscribers, in order.
    Publish(#[serde(borrow)] Vec<Published<'a>>),
    /// Lists locally subscribed names.
    Channels {
        /// The subscription kind.
        kind: Kind,
        /// A glob that filters the names.
        #[serde(borrow, with = "serde_bytes")]
        pattern: &'a [u8],
    },
    /// Counts the local subscribers of each name.
    Subscribers {
        /// The subscription kind.
        kind: Kind,
        /// Names.
        #[serde(borrow)]
        names: Vec<Key<'a>>,
    },
    /// Proposes a GC watermark. The receiver returns the partitions in which every replica has all its entries up to
    /// `up_to`, and in which it will write no older version.
    Settles {
        /// A partition bitmap.
        #[serde(borrow, with = "serde_bytes")]
        partitions: &'a [u8],
        /// The sender's route fingerprint for each partition.
        routes: Vec<u32>,
        /// The proposed watermark.
        up_to: Version,
    },
    /// Advances the GC watermark after all replicas have agreed.
    Settle {
        /// A partition bitmap.
        #[serde(borrow, with = "serde_bytes")]
        partitions: &'a [u8],
        /// The sender's route fingerprint for each partition.
        routes: Vec<u32>,
        /// The new watermark.
        up_to: Version,
    },
    /// Compares digests of partition groups.
    Roots(#[serde(borrow)] Roots<'a>),
    /// Asks which writes the member with this ID has missed.
    Backlog(&'a str),
    /// Drop these entries, which are below the sender's horizon.
    Discard {
        /// Keys, and the versions to drop.
        #[serde(borrow)]
        keys: Vec<(Key<'a>, Version)>,
        /// The sender does not evict, so the keys were deleted. If false, only a receiver that evicts drops them.
        deleted: bool,
    },
    /// Fails if these Unix milliseconds are too far ahead of the receiver's clock.
    CheckClock(u64),
    /// Clients have read these keys on the sender.
    Reads(#[serde(borrow)] Vec<Key<'a>>),
    /// Asks for the ages of a partition's values in the eviction order.
    Ages {
        /// Partition number.
        partition: u16,
        /// Counts from 0 until a reply is empty.
        page: u16,
    },
    /// Lists the receiver's jobs or routes. The query and `Answer::Reply` are postcard.
    Jobs(#[serde(borrow, with = "serde_bytes")] &'a [u8]),
    /// Polls the receiver's watch logs. The poll and `Answer::Reply` are postcard.
    Watch(#[serde(borrow, with = "serde_bytes")] &'a [u8]),
    /// Asks for a part of a large value. The request and `Answer::Reply` are postcard.
    Chunk(#[serde(borrow, with = "serde_bytes")] &'a [u8]),
    /// Registers, ends or wakes the waits of blocked clients. The message is postcard.
    Waiters(#[serde(borrow, with = "serde_bytes")] &'a [u8]),
    /// Loads, fetches or flushes scripts. Answered by `Answer::Reply`.
    Script(#[serde(borrow, with = "serde_bytes")] &'a [u8]),
    /// Asks the receiver to give up write tokens. The request is postcard.
    Release(#[serde(borrow, with = "serde_bytes")] &'a [u8]),
    /// A postcard message between the replicas of a Raft group. ID 0 gets no answer.
    Raft(#[serde(borrow, with = "serde_bytes")] &'a [u8]),
    /// A request to a Raft group. The request and `Answer::Reply` are postcard.
    Group(#[serde(borrow, with = "serde_bytes")] &'a [u8]),
    /// Stores keyspace rules or searches their range. The request is postcard.
    Rules(#[serde(borrow, with = "serde_bytes")] &'a [u8]),
    /// Checks, reads or stores a blob chunk. Answered by `Answer::Reply`.
    Blob(#[serde(borrow, with = "serde_bytes")] &'a [u8]),
    /// Fetches the next entries of a partition, in the order of a scan.
    Slice {
        /// The partition.
        partition: u16,
        /// The scan position, initially 0.
        from: u64,
        /// The number of entries to examine. The responder may lower it.
        count: u16,
    },
    /// Waits until the member with this ID has the receiver's writes. `Answer::Partitions` lists the partitions in
    /// which it does.
    Delivered(&'a str),
}

/// One key of a quorum read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumReadKey<'a> {
    /// The key.
    #[serde(borrow)]
    pub key: Key<'a>,
    /// The sender's version.
    pub have: Version,
    /// The sender's route fingerprint.
    pub route: u32,
    /// Whether to lease it.
    pub lease: bool,
}

/// Answers to [`Ask`]. Append-only.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Answer<'a> {
    /// The response to a ping.
    Pong,
    /// The membership.
    Membership(#[serde(borrow, with = "serde_bytes")] &'a [u8]),
    /// Results for a non-empty prefix of the requested keys, limited by frame size.
    Entries(#[serde(borrow)] Vec<Holding<'a>>),
    /// A number of keys, or of replicas.
    Count(u64),
    /// Keys.
    Keys(#[serde(borrow)] Vec<Key<'a>>),
    /// A page of keys per partition.
    Scanned(#[serde(borrow)] Vec<Page<'a>>),
    /// Done.
    Done,
    /// Partition digests, with `None` for a partition locked by another repair.
    Digests(Vec<Option<PartitionDigest>>),
    /// The digests that differ.
    Apart {
        /// The number of leading digests compared, at least one.
        compared: u32,
        /// Indices of the divergent digests.
        apart: Vec<u32>,
        /// For [`Ask::Roots`]: whether both nodes use the same routes.
        agreed: bool,
    },
    /// The result of comparing fingerprints.
    Unmatched {
        /// The responder's entries that match no fingerprint.
        #[serde(borrow)]
        versions: Vec<(Key<'a>, Version)>,
        /// Indices of the fingerprints that the responder lacks.
        lacking: Vec<u32>,
        /// The first key hash not examined, if the comparison stopped early.
        end: Option<u64>,
    },
    /// A reply in RESP3.
    Reply(#[serde(borrow, with = "serde_bytes")] &'a [u8]),
    /// JSON and its HTTP status.
    Admin {
        /// The HTTP status code.
        status: u16,
        /// The body.
        #[serde(borrow, with = "serde_bytes")]
        body: &'a [u8],
    },
    /// The query failed. Contains a RESP error line.
    Failed(&'a str),
    /// The response to a quorum read.
    Survey {
        /// The state of each key, in request order.
        #[serde(borrow)]
        holdings: Vec<Holding<'a>>,
        /// Requests already executed, each with the version it wrote.
        #[serde(borrow)]
        answered: Vec<(CachedReply<'a>, Version)>,
        /// Key indices, each with the version since which the responder has recorded every request that changed the
        /// key.
        known: Vec<(u32, Version)>,
    },
    /// The routing table. `Done` is sent instead if the client's copy is current.
    Routes(#[serde(borrow)] Routes<'a>),
    /// A number for each message or name, in order.
    Counts(Vec<u64>),
    /// Names that clients subscribed to.
    Names(#[serde(borrow)] Vec<Key<'a>>),
    /// A partition bitmap.
    Partitions(#[serde(borrow, with = "serde_bytes")] &'a [u8]),
    /// The writes that the requester has missed.
    Backlog {
        /// Partitions in which writes were not delivered, a bit each.
        #[serde(borrow, with = "serde_bytes")]
        missed: &'a [u8],
        /// New writes are being sent to the requester, and it has acknowledged all hints and earlier writes.
        drained: bool,
        /// The answering node has missed writes itself.
        behind: bool,
    },
    /// Consecutive entries of a partition.
    Slice {
        /// Keys with their values or tombstones.
        #[serde(borrow)]
        entries: Vec<(Key<'a>, EntryRef<'a>)>,
        /// The position of the next slice, or `None` after the last.
        next: Option<u64>,
    },
}

/// A node's routing table and defaults, for clients.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routes<'a> {
    /// A fingerprint of the other fields.
    pub mark: u64,
    /// The node's ring epoch.
    pub epoch: u64,
    /// The default consistency level.
    pub level: Level,
    /// The maximum value length.
    pub value_bytes_max: u64,
    /// `host:port` of members.
    #[serde(borrow)]
    pub members: Vec<&'a str>,
    /// For each partition, the serving members as indices into `members`, coordinator first.
    pub serving: Vec<Vec<u16>>,
}

/// A replica's state for a requested key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Holding<'a> {
    /// The replica has no entry, but the requester does.
    Nothing,
    /// Both have the same version, or neither has an entry.
    Same,
    /// The replica has a different entry.
    Entry(#[serde(borrow)] EntryRef<'a>),
    /// Rejected: the key is leased to another coordinator.
    Leased {
        /// The next coordinator must use versions above this one.
        above: Version,
    },
    /// Rejected: the nodes have different routes for the partition.
    OtherRoute,
}

/// A key, serialized as a byte string rather than a sequence of integers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Key<'a>(#[serde(borrow, with = "serde_bytes")] pub &'a [u8]);

/// Encodes a nested payload, such as the membership.
pub fn encode_payload(payload: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    super::binary::append(payload, &mut bytes);
    bytes
}

/// Decodes a nested payload and the extension that may follow it.
pub(crate) fn decode_extended<'a, T: Deserialize<'a>, E: Deserialize<'a>>(
    bytes: &'a [u8],
) -> Result<(T, Option<E>), frame::FrameError> {
    let (payload, rest) = decode_prefix(bytes)?;
    Ok((payload, if rest.is_empty() { None } else { Some(decode_payload(rest)?) }))
}

/// Decodes a nested payload and returns the bytes that follow it.
pub(crate) fn decode_prefix<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, &'a [u8]), frame::FrameError> {
    postcard::take_from_bytes(bytes).map_err(|error| frame::FrameError::Malformed(error.to_string()))
}

/// Decodes a nested payload, rejecting trailing bytes.
///
/// # Errors
/// [`FrameError::Malformed`](frame::FrameError::Malformed).
pub fn decode_payload<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, frame::FrameError> {
    match postcard::take_from_bytes(bytes) {
        Ok((payload, [])) => Ok(payload),
        Ok((_, rest)) => Err(frame::FrameError::Malformed(format!("{} bytes left over", rest.len()))),
        Err(error) => Err(frame::FrameError::Malformed(error.to_string())),
    }
}

#[doc(hidden)]
pub use super::deprecated::native::*;
