//! The records in a Raft group's log and snapshot files.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, EntryType};
use serde::{Deserialize, Serialize};

use super::call::EncodedReplies;
use crate::base::id::{NodeId, RequestId};
use crate::base::limits::{HUGE_VALUE_BYTES, LARGE_VALUE_BYTES};
use crate::protocol::keyspace::{Epoch, ReplicaId};
use crate::protocol::native::{decode_payload, encode_payload};
use crate::protocol::shared;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogEntry {
    pub(crate) term: u64,
    pub(crate) index: u64,
    /// The data is a list of [`MemberChange`]. Otherwise it is [`Effects`], or empty at the start of a term.
    pub(crate) changes_members: bool,
    #[serde(deserialize_with = "shared::deserialize")]
    pub(crate) data: Bytes,
}

impl LogEntry {
    /// The data that is worth sending or writing without a copy.
    pub(crate) fn large_data(entries: &[Self]) -> Vec<&Bytes> {
        entries.iter().map(|entry| &entry.data).filter(|data| data.len() >= LARGE_VALUE_BYTES).collect()
    }
}

impl From<Entry> for LogEntry {
    fn from(entry: Entry) -> Self {
        let changes_members = entry.entry_type != EntryType::EntryNormal;
        let data = if changes_members { entry.context } else { entry.data };
        Self { term: entry.term, index: entry.index, changes_members, data }
    }
}

impl From<LogEntry> for Entry {
    fn from(LogEntry { term, index, changes_members, data }: LogEntry) -> Self {
        match changes_members {
            true => Self { term, index, entry_type: EntryType::EntryConfChangeV2, context: data, ..Self::default() },
            false => Self { term, index, data, ..Self::default() },
        }
    }
}

/// A list with more than one change enters a joint configuration, and an empty list leaves it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MemberChange {
    AddLearner(ReplicaId, NodeId),
    Promote(ReplicaId),
    Remove(ReplicaId),
}

/// The result of executing a batch of calls.
#[derive(Debug, Deserialize)]
pub(crate) struct Effects<'a> {
    pub(crate) calls: Vec<FinishedCall>,
    /// Encoded `journal::Change`s.
    #[serde(with = "serde_bytes")]
    pub(crate) changes: &'a [u8],
}

impl Effects<'_> {
    /// Encodes an entry, in the buffer of the changes if that is huge.
    pub(crate) fn encode(calls: &[FinishedCall], mut changes: Vec<u8>) -> Vec<u8> {
        let mut head = encode_payload(&(calls, changes.len()));
        if changes.len() < HUGE_VALUE_BYTES {
            head.reserve_exact(changes.len());
            head.extend_from_slice(&changes);
            return head;
        }
        changes.reserve_exact(head.len());
        changes.splice(..0, head);
        changes
    }
}

/// What any later leader needs to answer a retry.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FinishedCall {
    pub(crate) id: RequestId,
    pub(crate) finished_below: u64,
    pub(crate) replies: EncodedReplies,
}

/// A group's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Members {
    pub(crate) epoch: Epoch,
    /// Voters and learners.
    pub(crate) nodes: BTreeMap<ReplicaId, NodeId>,
    pub(crate) voters: Vec<ReplicaId>,
    /// The previous voters, in a joint configuration.
    pub(crate) outgoing: Vec<ReplicaId>,
}

impl Members {
    pub(crate) fn only(id: ReplicaId, node: NodeId) -> Self {
        Self { nodes: [(id, node)].into(), voters: vec![id], ..Self::default() }
    }

    pub(crate) fn is_voter(&self, id: ReplicaId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    pub(crate) fn conf_state(&self) -> ConfState {
        ConfState {
            voters: self.voters.clone(),
            voters_outgoing: self.outgoing.clone(),
            learners: self.nodes.keys().copied().filter(|id| !self.is_voter(*id)).collect(),
            ..ConfState::default()
        }
    }
}

/// A position in the log and the configuration at it. It is the first block of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) members: Members,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HardState {
    pub(crate) replica: ReplicaId,
    pub(crate) term: u64,
    pub(crate) vote: ReplicaId,
    pub(crate) commit: u64,
}

/// One block of a log file. An entry replaces all earlier ones from its index on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogBlock {
    pub(crate) state: HardState,
    pub(crate) entries: Vec<LogEntry>,
}

impl LogBlock {
    pub(crate) fn decode(block: impl Into<Bytes>) -> Option<Self> {
        let block = block.into();
        shared::within(&block, || decode_payload(&block).ok())
    }
}

/// The history of a log, which outlasts its entries. It shows whether another replica's log belongs to that history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lineage {
    /// The first known index of each recent term, and that term, in order.
    pub(crate) terms: Vec<(u64, u64)>,
    /// How many voters have been added or removed.
    pub(crate) voter_changes: u64,
}

/// The block after a snapshot's pages.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Trailer {
    pub(crate) lineage: Lineage,
    /// The pages may hold effects up to this entry, so the data is consistent only once it has been applied.
    pub(crate) complete_at: u64,
}
