//! Messages and replies of the replication actor.

use std::collections::BTreeSet;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use tokio::sync::oneshot;

use crate::actors::gossip::ProbeMember;
use crate::base::counters::Counters;
use crate::base::entry::Entry;
use crate::base::hlc::Version;
use crate::base::level::Level;
use crate::base::slot::Partition;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::PeerIx;
use crate::protocol::native::frame::Call;

/// Why a call to a peer has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The call was not sent, so it was not applied.
    #[error("the member can't be reached")]
    Unreachable,
    /// The link broke or timed out after the call was sent. The outcome is unknown.
    #[error("the link to the member broke")]
    Broken {
        /// How much longer the peer may still start the call.
        within: Duration,
    },
    /// Too many calls to the peer are in flight. The call was not sent.
    #[error("too many requests in flight to the member")]
    Busy,
}

/// Entries to send to the other replicas of their partitions.
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct Replicate {
    /// Encoded records, one after another.
    pub bytes: Vec<u8>,
    /// The end offset and partition of each record.
    pub records: Vec<Outgoing>,
    /// The consistency level.
    pub level: Level,
    /// Notified when every record has met or failed the level. `None` at `one`.
    pub commit: Option<oneshot::Sender<Committed>>,
}

/// One record of a [`Replicate`].
#[derive(Clone, Copy, Debug)]
pub struct Outgoing {
    /// End offset in the buffer. An empty record was omitted, and its partition needs repair.
    pub end: usize,
    /// The record's partition.
    pub partition: Partition,
    /// The sender's index of the operation.
    pub op: u32,
    /// The route fingerprint that the quorum must match, if any.
    pub route: Option<u32>,
}

/// The outcome of a [`Replicate`] at `quorum` or `all`.
#[derive(Debug, Default)]
pub struct Committed {
    /// Operations that cannot meet the consistency level.
    pub short: Vec<u32>,
    /// Operations superseded by a replica's entry or lease, with the version to exceed.
    pub newer: Vec<(u32, Version)>,
    /// Operations that missed the level, but may meet it on a retry. Either the nodes disagreed on the partition's
    /// replicas, or a replica could not apply the write yet, because it must first fetch the key's value.
    pub astray: Vec<u32>,
}

impl Committed {
    /// Returns true if enough replicas acknowledged every record, by merging it or having a newer version.
    pub fn is_met(&self) -> bool {
        self.short.is_empty() && self.astray.is_empty()
    }
}

/// Sends entries to one peer, regardless of the ring. Returns true once the peer has them all, or newer versions.
#[derive(Message, Debug)]
#[rtype(result = "bool")]
pub struct Push {
    /// The recipient.
    pub peer: PeerIx,
    /// Encoded records.
    pub bytes: Vec<u8>,
    /// The end offset and partition of each record.
    pub records: Vec<Outgoing>,
}

/// Sends a request to a peer. Returns the payload of the reply frame.
#[derive(Message, Debug)]
#[rtype(result = "Result<Bytes, LinkError>")]
pub struct CallPeer {
    /// The recipient.
    pub peer: PeerIx,
    /// The encoded request.
    pub call: Call,
}

/// Sends a one-way message, which may be lost.
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub(crate) struct SendToPeer {
    pub(crate) peer: PeerIx,
    pub(crate) call: Call,
    /// Asks for an answer, so that a dead link is noticed.
    pub(crate) checks_link: bool,
}

/// Reports that the clock offset to a peer, or to all peers if `None`, has changed since the handshake.
#[derive(Message, Clone, Copy, Debug)]
#[rtype(result = "()")]
pub struct ClockDrifted(pub Option<PeerIx>);

/// Waits for peers to acknowledge all writes queued so far. Returns the lowest count across the partitions.
#[derive(Message, Debug)]
#[rtype(result = "usize")]
pub struct AwaitReplicas {
    /// The partitions to wait for.
    pub partitions: PartitionSet,
    /// The number of peers required.
    pub replicas: usize,
    /// Longest wait.
    pub timeout: Duration,
}

/// Returns the peers that acknowledge all queued writes within the timeout and have no pending hints. Known divergence
/// is reported before the reply.
#[derive(Message, Debug)]
#[rtype(result = "BTreeSet<PeerIx>")]
pub struct Drain {
    /// The peers to wait for.
    pub peers: BTreeSet<PeerIx>,
    /// Longest wait.
    pub timeout: Duration,
}

/// Partitions in which a peer may have missed entries.
#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct Diverged {
    /// The affected replica.
    pub peer: PeerIx,
    /// The partitions to repair.
    pub partitions: PartitionSet,
}

/// Connects the replication actor to repair, gossip and its store.
#[derive(Message)]
#[rtype(result = "()")]
pub struct ReportTo {
    /// Notified of partitions in which a peer may have missed entries.
    pub diverged: Recipient<Diverged>,
    /// Notified of members whose link broke or timed out.
    pub doubts: Recipient<ProbeMember>,
    /// Supplies entries for hinted handoff.
    pub store: Recipient<Peek>,
    /// The store's partitions. Repair also sends entries of other stores; those get no hints, because repair retries by
    /// itself.
    pub partitions: PartitionSet,
}

/// Requests the actor's statistics.
#[derive(Message, Debug)]
#[rtype(result = "ReplicationStats")]
pub struct AskStats;

/// The answer to [`AskStats`].
#[derive(Debug, Default, Clone)]
pub struct ReplicationStats {
    /// Event counters.
    pub counters: Counters,
    /// Bytes in all outboxes.
    pub outbox_bytes: usize,
    /// The number of stored hints.
    pub hints_pending: usize,
    /// The number of hints whose replica is alive.
    pub hints_due: usize,
    /// Memory used by hints.
    pub hints_bytes: usize,
    /// Open links.
    pub links: Vec<OpenLink>,
    /// Calls without an answer yet.
    pub calls: usize,
}

/// A link that is open.
#[derive(Debug, Clone, Copy)]
pub struct OpenLink {
    /// The remote member.
    pub peer: PeerIx,
    /// Time since the link opened.
    pub age: Duration,
    /// Bytes that wait to be sent or acknowledged.
    pub queued_bytes: usize,
}

/// Reads entries, including tombstones and expired values. The reply covers a prefix of the keys: at least one, and up
/// to [`SYNC_BYTES_PER_FRAME`].
///
/// [`SYNC_BYTES_PER_FRAME`]: crate::base::limits::SYNC_BYTES_PER_FRAME
#[derive(Message, Debug)]
#[rtype(result = "Result<Vec<Option<Entry>>, Unread>")]
pub struct Peek(pub Vec<Bytes>);

/// Offloaded values could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("values can't be fetched from disk now")]
pub struct Unread;
