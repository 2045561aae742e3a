//! One-way messages between the replicas of a group, sent as `Ask::Raft`.

use bytes::Bytes;
use protobuf::ProtobufEnum;
use raft::eraftpb::{Message, MessageType, Snapshot};
use serde::{Deserialize, Serialize};

use super::log::{Checkpoint, LogEntry};
use crate::base::id::NodeId;
use crate::protocol::keyspace::{Epoch, ReplicaId};
use crate::protocol::native::{decode_payload, encode_payload};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Envelope {
    pub(crate) node: NodeId,
    pub(crate) from: ReplicaId,
    pub(crate) epoch: Epoch,
    /// False if the sender is stopping or its disk is slow.
    pub(crate) may_lead: bool,
    pub(crate) body: Body,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Body {
    Raft(Box<RaftMessage>),
    /// The leader asks for a `Hello`. A replica of an earlier epoch deletes its data.
    Identify,
    /// Tells the receiver the sender's replica ID, and ends idleness.
    Hello,
    /// The leader stops its heartbeats. A follower that is up to date stops its election timer.
    Idle {
        term: u64,
        commit: u64,
    },
    /// The replica is no member at this log position, and may delete its data.
    Removed {
        replica: ReplicaId,
        term: u64,
        index: u64,
    },
}

/// The fields of the library's message that Trellis uses.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RaftMessage {
    kind: i32,
    to: ReplicaId,
    term: u64,
    log_term: u64,
    index: u64,
    entries: Vec<LogEntry>,
    commit: u64,
    commit_term: u64,
    snapshot: Option<Checkpoint>,
    reject_hint: Option<u64>,
    context: Bytes,
    /// From a leader: every member has the log up to this index.
    pub(crate) replicated: u64,
}

impl Checkpoint {
    /// A snapshot without data. The receiver downloads that separately.
    pub(crate) fn to_snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot { data: encode_payload(self).into(), ..Snapshot::default() };
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = (self.index, self.term);
        metadata.set_conf_state(self.members.conf_state());
        snapshot
    }
}

impl RaftMessage {
    pub(crate) fn new(message: Message, replicated: u64) -> Self {
        let Message { to, term, log_term, index, commit, commit_term, context, .. } = message;
        Self {
            kind: message.msg_type.value(),
            entries: message.entries.into_iter().map(LogEntry::from).collect(),
            snapshot: message.snapshot.as_ref().and_then(|snapshot| decode_payload(&snapshot.data).ok()),
            reject_hint: message.reject.then_some(message.reject_hint),
            to,
            term,
            log_term,
            index,
            commit,
            commit_term,
            context,
            replicated,
        }
    }

    pub(crate) fn is_append(&self) -> bool {
        matches!(MessageType::from_i32(self.kind), Some(MessageType::MsgAppend | MessageType::MsgAppendResponse))
    }

    /// Returns true for a heartbeat that confirms leadership for reads, and for its response.
    pub(crate) fn confirms_reads(&self) -> bool {
        let kind = MessageType::from_i32(self.kind);
        !self.context.is_empty() && matches!(kind, Some(MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse))
    }

    pub(crate) fn into_message(self, from: ReplicaId) -> Option<Message> {
        let Self { to, term, log_term, index, commit, commit_term, context, .. } = self;
        Some(Message {
            msg_type: MessageType::from_i32(self.kind)?,
            entries: self.entries.into_iter().map(Into::into).collect(),
            snapshot: self.snapshot.as_ref().map(Checkpoint::to_snapshot).into(),
            reject: self.reject_hint.is_some(),
            reject_hint: self.reject_hint.unwrap_or(0),
            from,
            to,
            term,
            log_term,
            index,
            commit,
            commit_term,
            context,
            ..Message::default()
        })
    }
}
