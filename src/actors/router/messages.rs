//! What other actors send to the router.

use actix::prelude::*;
use bytes::Bytes;
use tokio::time::Instant;

use crate::base::counters::Counters;
use crate::base::error::ErrorText;
use crate::base::error::OwnedError;
use crate::base::hlc::UnixMs;
use crate::base::id::RequestId;
use crate::base::level::Level;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::base::op::Op;
use crate::base::reply::Wire;
use crate::commands::request::Request;
use crate::protocol::keyspace::GroupId;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::strong::call::{EncodedReplies, Task};
use crate::search::{Definition, Status};

/// Requests of one connection, to be answered in order.
#[derive(Message, Debug)]
#[rtype(result = "ReplyBuf")]
pub struct Batch {
    /// The requests.
    pub requests: Vec<Request>,
    /// Whether to execute the requests as one isolated transaction.
    pub together: bool,
    /// How to encode the replies.
    pub wire: Wire,
    /// The consistency level.
    pub level: Level,
    /// The sender's latest clock reading.
    pub now: Instant,
    /// The time at which the requests time out.
    pub deadline: Instant,
}

impl Batch {
    /// Independent requests with the usual timeout.
    #[inline]
    pub(crate) fn new(requests: Vec<Request>, wire: Wire, level: Level, now: Instant) -> Self {
        Self { requests, together: false, wire, level, now, deadline: now + REQUEST_TIMEOUT }
    }
}

/// Operations forwarded to this node as their coordinator.
#[derive(Debug)]
pub struct PeerBatch {
    /// The operations.
    pub ops: Vec<Op>,
    /// The request ID of each operation that needs deduplication. Empty if none does. A further ID is that of the
    /// transaction whose locks the operations may pass.
    pub requests: Vec<Option<RequestId>>,
    /// Whether to execute the operations atomically.
    pub together: bool,
    /// Whether another coordinator may have executed an earlier attempt.
    pub retry: bool,
    /// The start of the first attempt, in Unix milliseconds.
    pub begun_ms: UnixMs,
    /// How to encode the replies.
    pub wire: Wire,
    /// The consistency level.
    pub level: Level,
    /// The time at which the operations time out.
    pub deadline: Instant,
    /// The start deadline. After it, the sender may have failed over, so execution requires consulting the other
    /// replicas.
    pub start_by: Option<Instant>,
    /// Whether this node may relay the operations, because the sender could not reach their coordinators.
    pub anywhere: bool,
}

/// Requests the router's counters.
#[derive(Message, Debug)]
#[rtype(result = "RouterStats")]
pub struct AskStats;

/// The answer to [`AskStats`].
#[derive(Debug, Default, Clone)]
pub struct RouterStats(pub Counters);

/// What a connection adds to a [`Batch`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClientOptions {
    /// The client chose the level. Otherwise the levels of keyspaces override that of the batch.
    pub(crate) names_level: bool,
    /// Every request must take effect after the previous one.
    pub(crate) is_strict: bool,
    /// A follower of the main shard may answer the client's reads.
    pub(crate) is_on_replica_port: bool,
    /// The owner of the read locks that the requests may pass. See [`super::RouterHandle::isolate_reads`].
    pub(crate) holder: Option<RequestId>,
}

/// A batch of a connection.
#[derive(Message)]
#[rtype(result = "ReplyBuf")]
pub(super) struct ClientBatch(pub(super) Batch, pub(super) ClientOptions);

/// Runs a task on the group's leader.
#[derive(Message)]
#[rtype(result = "Result<EncodedReplies, OwnedError>")]
pub(crate) struct CallGroup(pub(crate) GroupId, pub(crate) Task);

/// Asks for the state of a search index in the whole cluster.
#[derive(Message)]
#[rtype(result = "Result<Status, ErrorText>")]
pub(crate) struct DescribeIndex(pub(crate) std::sync::Arc<Definition>);

/// Fetches keys of one store that this replica has evicted and that clients still read on another.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Refill {
    pub(crate) shard: usize,
    pub(crate) keys: Vec<Bytes>,
}
