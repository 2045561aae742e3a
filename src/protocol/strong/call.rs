//! Requests to a Raft group, sent as `Ask::Group`, and their responses.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::listing::KeysTask;
use crate::base::database::KeyCount;
use crate::base::hlc::UnixMs;
use crate::base::id::{NodeId, RequestId};
use crate::base::limits::LARGE_VALUE_BYTES;
use crate::base::op::{Op, OpKind};
use crate::base::reply::{REPLIES_DROPPED, ReplyKind, Wire};
use crate::protocol::backup::ShardTask;
use crate::protocol::hook::HookTable;
use crate::protocol::key_range::{KeyRange, SearchCursor};
use crate::protocol::keyspace::{Epoch, ReplicaId};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::shared;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum GroupRequest {
    /// Work for the leader.
    Call(Call),
    /// Makes an empty replica the first voter of a new group. Sent to one node only.
    Bootstrap,
    Status,
    /// Reads the blocks of the snapshot at `index` in order, for the replica `reader`.
    ReadSnapshot {
        reader: u64,
        index: u64,
        block: u64,
    },
    /// Syncs the replica's log. Answered with its status.
    Sync,
    Statistics,
    /// Asks the leader what this follower must have applied to answer its waiting reads. Needs `Feature::StrongReads`.
    ReadIndex(ReplicaId),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Call {
    pub(crate) id: RequestId,
    /// The sender will not repeat any call below this sequence number.
    pub(crate) finished_below: u64,
    /// An earlier attempt may have arrived, or may still arrive.
    pub(crate) is_retry: bool,
    pub(crate) task: Task,
    /// A leader in the caller's process leaves the replies here instead of in its log. A retry then gets empty ones.
    #[serde(skip)]
    pub(crate) kept_replies: Option<Arc<Mutex<EncodedReplies>>>,
}

impl Call {
    pub(crate) fn new(id: RequestId, task: Task) -> Self {
        Self { id, finished_below: 0, is_retry: false, task, kept_replies: None }
    }
}

/// Linearizable work on a group's data. Its effects commit together.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Task {
    /// In a transaction, a failed condition skips later operations.
    Ops {
        #[serde(deserialize_with = "shared::deserialize_ops")]
        ops: Vec<Op>,
        is_transaction: bool,
        wire: Wire,
    },
    /// Lists, counts or flushes the keys.
    Keys(KeysTask),
    /// Looks for any key of a range. The reply is a postcard `Search`.
    Search {
        range: KeyRange,
        from: SearchCursor,
    },
    Hooks(HookTask),
    /// The reply is a postcard `ShardPage` for a read, and otherwise a number of keys.
    Backup(ShardTask),
    /// Copies leaderless keys into a keyspace that is being converted. The replies are RESP2.
    Import(Vec<Op>),
    /// Like `Keys`, for one database of the main shard.
    KeysIn(u8, KeysTask),
}

/// The reply is a bulk string that encodes a list of job keys and records. Only `ReadOutbox` fills it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum HookTask {
    /// Stores the hook table unless a later revision is present.
    SetTable(HookTable),
    /// Returns the oldest jobs.
    ReadOutbox,
    RemoveJobs(Vec<Bytes>),
}

/// Returns true for a read, except one for `WATCH`: only the leader sees a key come and go.
#[inline]
pub(crate) fn is_plain_read(op: &Op) -> bool {
    !op.act.writes() && !matches!(op.act, OpKind::Look | OpKind::Unchanged { .. } | OpKind::Absent { .. })
}

impl Task {
    pub(crate) fn writes(&self) -> bool {
        match self {
            Self::Hooks(task) => !matches!(task, HookTask::ReadOutbox),
            Self::Ops { ops, .. } => ops.iter().any(|op| op.act.writes()),
            Self::Backup(task) => matches!(task, ShardTask::Write(_)),
            Self::Keys(task) | Self::KeysIn(_, task) => matches!(task, KeysTask::Flush),
            Self::Search { .. } => false,
            Self::Import(_) => true,
        }
    }

    pub(crate) fn may_run_on_follower(&self) -> bool {
        match self {
            Self::Ops { ops, .. } => ops.iter().all(is_plain_read),
            Self::Keys(_) | Self::KeysIn(..) => !self.writes(),
            _ => false,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum GroupResponse {
    Replies(EncodedReplies),
    /// This attempt was not executed. Names the leader if it is known.
    Refused(Option<NodeId>),
    /// The call may still commit.
    Unknown,
    /// An error line. The call must not be repeated.
    Failed(String),
    Status(Box<ReplicaStatus>),
    Block(Bytes),
    /// The answer to `Status` from a node that has no data of the group.
    NoReplica,
    /// This attempt was not executed, because the leader lacks the source of a script.
    NeedsSources,
    Statistics(ShardStatistics),
    /// The start or the middle of a large block, which `Block` ends. Needs `Feature::LargeValues`.
    BlockPiece(Bytes),
    ReadIndex(ReadIndex),
}

/// A committed log position that covers every write acknowledged before the request, and the leader's time there.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReadIndex {
    pub(crate) term: u64,
    pub(crate) index: u64,
    pub(crate) now: UnixMs,
}

impl GroupRequest {
    /// The values that are worth sending without a copy.
    pub(crate) fn large_values(&self) -> Vec<&Bytes> {
        let Self::Call(Call { task: Task::Ops { ops, .. }, .. }) = self else { return Vec::new() };
        ops.iter().map(|op| &op.value).filter(|value| value.len() >= LARGE_VALUE_BYTES).collect()
    }
}

/// What `INFO` shows of the main shard on every node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ShardStatistics {
    #[serde(with = "key_counts")]
    pub(crate) databases: Vec<KeyCount>,
    /// The hits, misses, expired keys and evicted keys that the answering node's replicas have counted.
    pub(crate) counters: [u64; 4],
}

/// The counts of all databases, and then those of their hashes with expiring fields, which 0.4.0 ignores and omits.
mod key_counts {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::base::database::{DATABASES, KeyCount};

    pub(super) fn serialize<S: Serializer>(counts: &[KeyCount], serializer: S) -> Result<S::Ok, S::Error> {
        let mut all = counts.to_vec();
        all.resize(DATABASES.into(), KeyCount::default());
        all.extend(counts.iter().map(|count| KeyCount { expiring: count.with_expiring_fields, ..KeyCount::default() }));
        all.serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<KeyCount>, D::Error> {
        let mut counts = Vec::<KeyCount>::deserialize(deserializer)?;
        let hashes = counts.split_off(counts.len().min(DATABASES.into()));
        for (count, hashes) in counts.iter_mut().zip(hashes) {
            count.with_expiring_fields = hashes.expiring;
        }
        Ok(counts)
    }
}

/// A group as one replica sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReplicaStatus {
    pub(crate) replica: ReplicaId,
    pub(crate) epoch: Epoch,
    /// The replica does not vote: it knows of a later epoch, or that it has lost entries.
    pub(crate) is_fenced: bool,
    pub(crate) voters: Vec<ReplicaId>,
    /// The previous voters, in a joint configuration.
    pub(crate) outgoing: Vec<ReplicaId>,
    pub(crate) leader: Option<NodeId>,
    pub(crate) term: u64,
    pub(crate) last_term: u64,
    pub(crate) last_index: u64,
    pub(crate) commit_index: u64,
    pub(crate) applied_index: u64,
    pub(crate) members: Vec<MemberStatus>,
    /// The replica leads, and the voters are the nodes that the ring chooses.
    pub(crate) is_placed: bool,
    pub(crate) is_idle: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MemberStatus {
    pub(crate) replica: ReplicaId,
    pub(crate) node: NodeId,
    pub(crate) is_voter: bool,
    /// Log entries that the member lacks. Only the leader knows this.
    pub(crate) lag: Option<u64>,
}

/// Replies in their client's encoding.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct EncodedReplies {
    /// The length and type of each reply.
    marks: Vec<(usize, ReplyKind)>,
    #[serde(deserialize_with = "shared::deserialize")]
    pub(crate) bytes: Bytes,
}

impl EncodedReplies {
    /// Replies that would exceed `bytes_max` are replaced by errors.
    pub(crate) fn new(replies: &ReplyBuf, bytes_max: usize) -> Self {
        let too_long = format!("-{REPLIES_DROPPED}\r\n");
        let mut bytes = Vec::with_capacity(replies.copied_bytes().min(bytes_max));
        let mark = |n| match (replies.slices_len(n..n + 1), replies.kind(n)) {
            (len, Some(kind)) if bytes.len() + len <= bytes_max || kind == ReplyKind::Error => {
                for slice in replies.slices(n..n + 1) {
                    bytes.extend_from_slice(slice);
                }
                (len, kind)
            }
            _ => {
                bytes.extend_from_slice(too_long.as_bytes());
                (too_long.len(), ReplyKind::Error)
            }
        };
        Self { marks: (0..replies.replies()).map(mark).collect(), bytes: bytes.into() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    pub(crate) fn decode(&self, wire: Wire) -> Option<ReplyBuf> {
        let mut marks = Vec::with_capacity(self.marks.len());
        let mut end = 0_u32;
        for (len, kind) in &self.marks {
            end = end.checked_add(u32::try_from(*len).ok()?)?;
            marks.push((end, *kind));
        }
        ReplyBuf::from_encoded(wire, &marks, &self.bytes, |large| self.bytes.slice_ref(large))
    }
}

impl From<ReplyBuf> for EncodedReplies {
    /// Takes over a buffer below 4 GiB.
    fn from(replies: ReplyBuf) -> Self {
        let (marks, bytes) = replies.into_shared();
        let mut start = 0;
        let with_len = |(end, kind)| ((end - std::mem::replace(&mut start, end)) as usize, kind);
        Self { marks: marks.into_iter().map(with_len).collect(), bytes }
    }
}
