//! One-way messages between the replicas of a group, sent as `Ask::Raft`.

use bytes::Bytes;
use protobuf::ProtobufEnum;
use raft::eraftpb::{Message, MessageType, Snapshot};
use serde::{Deserialize, Serialize};

use super::log::{Checkpoint, Lineage, LogEntry};
use crate::base::feature::Feature;
use crate::base::id::NodeId;
use crate::protocol::keyspace::{Epoch, GroupId, ReplicaId};
use crate::protocol::native::frame::Call;
use crate::protocol::native::{decode_payload, encode_payload};

/// These keep a merged append at about a megabyte.
const ABSORBED_ENTRIES_MAX: usize = 64;
const ABSORBED_BYTES_MAX: usize = 16 << 10;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Envelope {
    pub(crate) node: NodeId,
    pub(crate) from: ReplicaId,
    pub(crate) epoch: Epoch,
    /// False if the sender is stopping or its disk is slow.
    pub(crate) may_lead: bool,
    pub(crate) body: Body,
}

impl Envelope {
    /// Large entries share their memory with the log, because a copy for each follower would block the data thread.
    pub(crate) fn to_call(&self, group: GroupId) -> Call {
        let entries = if let Body::Raft(message) = &self.body { &message.entries[..] } else { &[] };
        Call::raft(&(group, self), &LogEntry::large_data(entries))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Body {
    Raft(Box<RaftMessage>),
    /// The leader asks for a `Hello`. A replica of an earlier epoch sets its data aside.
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
    /// The variants from here to `Compared` need `Feature::ReplicaChecks`.
    Report(Box<ReplicaReport>),
    /// The sender votes for the receiver in this term, and will say so once that is on disk.
    VoteSyncing {
        term: u64,
    },
    /// The leader asks for a `Digest` at an index that the receiver has yet to pass.
    Compare {
        term: u64,
        index: u64,
    },
    /// A hash of the keys and versions in the sender's data.
    Digest {
        index: u64,
        digest: u64,
    },
    Compared(Comparison),
    /// The leader asks the receiver not to vote for a while. This variant and the later ones need `Feature::StrongReads`.
    LeaseRequest(LeaseId),
    LeaseGrant(LeaseId),
    /// The leader no longer relies on the grants of this request and earlier ones.
    LeaseRelease(LeaseId),
}

/// Identifies a request for a read lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LeaseId {
    pub(crate) term: u64,
    /// The leader's lease clock before it sent the request.
    pub(crate) asked_us: u64,
}

impl Body {
    /// What the receiver needs to decode this.
    pub(crate) fn feature(&self) -> Option<Feature> {
        match self {
            Self::Raft(_) | Self::Identify | Self::Hello | Self::Idle { .. } | Self::Removed { .. } => None,
            Self::LeaseRequest(_) | Self::LeaseGrant(_) | Self::LeaseRelease(_) => Some(Feature::StrongReads),
            _ => Some(Feature::ReplicaChecks),
        }
    }
}

/// What a replica knows of its group's history. A follower needs its leader's report before it changes its log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    pub(crate) term: u64,
    pub(crate) applied: Checkpoint,
    /// The terms include those of uncommitted entries.
    pub(crate) lineage: Lineage,
    /// The replicas that have elected the sender or hold entries of its term. Empty unless it leads.
    pub(crate) supporters: Vec<ReplicaId>,
    pub(crate) wants_reply: bool,
}

/// The result of comparing the replicas' digests at one index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Comparison {
    pub(crate) index: u64,
    /// The replicas that differ from the majority or, without one, all that were compared. Empty if all agree.
    pub(crate) differing: Vec<ReplicaId>,
    pub(crate) has_majority: bool,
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
        metadata.index = self.index;
        metadata.term = self.term;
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

    /// Takes over the entries of the append that follows this one, if they are small. Returns false otherwise.
    pub(crate) fn absorb(&mut self, next: &mut Self) -> bool {
        let end = self.entries.last().map_or((self.index, self.log_term), |last| (last.index, last.term));
        let follows = [self.kind, next.kind] == [MessageType::MsgAppend.value(); 2]
            && (self.to, self.term, end) == (next.to, next.term, (next.index, next.log_term))
            && self.entries.len() < ABSORBED_ENTRIES_MAX
            && next.entries.iter().map(|entry| entry.data.len()).sum::<usize>() <= ABSORBED_BYTES_MAX;
        if follows {
            self.entries.append(&mut next.entries);
            self.commit = next.commit;
            self.replicated = next.replicated;
        }
        follows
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use raft::eraftpb::Entry;

    use super::*;
    use crate::base::limits::LARGE_VALUE_BYTES;
    use crate::protocol::native::Ask;

    #[test]
    fn only_consecutive_appends_of_one_term_are_merged() {
        let append = |term, index, log_term| {
            let entries = vec![Entry { term, index: index + 1, ..Entry::default() }].into();
            let msg_type = MessageType::MsgAppend;
            let commit = index;
            RaftMessage::new(Message { msg_type, term, index, log_term, commit, entries, ..Message::default() }, 0)
        };
        let mut first = append(2, 5, 1);
        assert!([(2, 7, 2), (2, 5, 1), (3, 6, 2)].iter().all(|it| !first.absorb(&mut append(it.0, it.1, it.2))));
        assert!(first.absorb(&mut append(2, 6, 2)) && first.absorb(&mut append(2, 7, 2)));
        assert_eq!(Vec::from_iter(first.entries.iter().map(|entry| entry.index)), [6, 7, 8]);
        assert_eq!((first.index, first.log_term, first.commit), (5, 1, 7));
    }

    proptest! {
        #[test]
        fn large_entries_are_sent_without_a_copy_in_the_same_encoding(
            lengths in prop::collection::vec(prop_oneof![0usize..200, LARGE_VALUE_BYTES..100_000], 0..5),
            id: u64,
        ) {
            let data = Vec::from_iter(lengths.into_iter().map(|length| Bytes::from(vec![length as u8; length])));
            let entries = data.iter().map(|data| Entry { data: data.clone(), ..Entry::default() }).collect();
            let body = Body::Raft(Box::new(RaftMessage::new(Message { entries, ..Message::default() }, 7)));
            let envelope = Envelope { node: "a".parse()?, from: 1, epoch: Epoch::default(), may_lead: true, body };
            let group = GroupId { keyspace: 300, shard: 2 };

            let call = envelope.to_call(group);
            let copied = Call::ask(&Ask::Raft(&encode_payload(&(group, envelope))));
            let parts = Vec::from_iter(call.frame_parts(id, 0));
            prop_assert_eq!(parts.concat(), copied.frame(id, 0));
            prop_assert_eq!(call.bytes(), copied.bytes());
            for data in data.iter().filter(|data| data.len() >= LARGE_VALUE_BYTES) {
                prop_assert!(parts.iter().any(|part| part.as_ptr() == data.as_ptr()));
            }
        }
    }
}
