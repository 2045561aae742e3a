//! Answers reads at level `one` from this node's replica, and sends the rest of their batch to the coordinators.

use actix::MailboxError;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::assemble::{Assembly, Shape};
use super::handle::RouterHandle;
use super::messages::{Batch, ClientOptions};
use super::ops::InOrder;
use super::{coordinator, freshness, zone_reads};
use crate::actors::store::{ReadReplica, ReplicaReplies};
use crate::base::feature::Feature;
use crate::base::item::ItemOpKind;
use crate::base::level::Level;
use crate::base::limits::BATCH_OPS_MAX;
use crate::base::op::{Op, OpKind};
use crate::base::slot::Partition;
use crate::cluster::own_writes::OwnWrites;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::PeerIx;
use crate::commands::eval::is_script;
use crate::commands::generic::other_stored_keys;
use crate::commands::request::{Gather, Request};
use crate::protocol::keyspace::{Keyspaces, Mode};
use crate::protocol::native::{decode_payload, encode_payload};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::strong::call::EncodedReplies;
use crate::protocol::zone_read::ZoneRequest;

/// Multi-key reads are split only while their batch stays within this many operations, which bounds its replies.
const SPLIT_OPS_MAX: usize = 2 * BATCH_OPS_MAX;
/// Larger replies to another member are left to the coordinators, which split them into frames.
const REPLIES_BYTES_MAX: usize = 16 << 20;

/// Where a read is answered without its coordinator.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Replica {
    Shard(u16),
    Peer(PeerIx),
}

/// The local store or the member of this zone that answers each request, or `None` for its coordinator.
type Replicas = SmallVec<[Option<Replica>; 32]>;

/// Returns true for a read that has the same reply on every replica with the same entry.
#[inline]
fn is_plain_read(op: &Op) -> bool {
    match op.act {
        OpKind::Get
        | OpKind::Exists
        | OpKind::Type
        | OpKind::Strlen
        | OpKind::GetRange { .. }
        | OpKind::Ttl { .. }
        | OpKind::Digest
        | OpKind::GetBit { .. }
        | OpKind::BitCount { .. }
        | OpKind::BitPos { .. }
        | OpKind::BitFieldGet
        | OpKind::Item(ItemOpKind::Read | ItemOpKind::Peek) => true,
        OpKind::Command { writes: false } => !is_script(op),
        _ => false,
    }
}

/// Returns true if the operation and its keyspaces permit a local read.
#[inline]
fn is_eligible(keyspaces: &Keyspaces, op: &Op, client_chose_level: bool) -> bool {
    let permits = |key: &[u8]| {
        keyspaces.of(key).is_none_or(|rule| {
            let is_at_one = client_chose_level || rule.consistency.is_none_or(|level| level == Level::One);
            is_at_one && rule.is_active && rule.mode == Mode::Lww && rule.immutable_since.is_none()
        })
    };

    is_plain_read(op)
        && !keyspaces.spans_scopes(op)
        && (keyspaces.is_empty() || permits(&op.key) && other_stored_keys(op).all(|key| permits(&key)))
}

/// Adds the partitions that a request may write. Returns true if it has a plain read.
fn note_writes(request: &Request, written: &mut PartitionSet) -> bool {
    let ops = match request {
        Request::One(op) if !(is_script(op) && op.act.writes()) => std::slice::from_ref(op),
        Request::Many(_, ops) => ops,
        Request::Several(command) => {
            for key in command.keys() {
                written.insert(Partition::of(key));
            }
            return false;
        }
        // A script may write any key. `SCAN` and `KEYS` count too, so that the client can read what they return.
        Request::One(_) | Request::Cluster(_) => {
            *written = PartitionSet::FULL;
            return false;
        }
    };

    for op in ops.iter().filter(|op| op.act.writes()) {
        written.insert(Partition::of(&op.key));
        for key in other_stored_keys(op) {
            written.insert(Partition::of(&key));
        }
    }
    ops.iter().any(is_plain_read)
}

/// Removes the requests that have a replica, and returns their operations for each replica.
#[inline]
fn take_reads(requests: &mut Vec<Request>, replicas: &Replicas) -> SmallVec<[(Replica, Vec<Op>); 4]> {
    let mut reads = SmallVec::<[(Replica, Vec<Op>); 4]>::new();
    for (request, replica) in std::mem::take(requests).into_iter().zip(replicas) {
        match (request, *replica) {
            (Request::One(op), Some(replica)) => {
                let index = match reads.iter().position(|(other, _)| *other == replica) {
                    Some(index) => index,
                    None => {
                        reads.push((replica, Vec::with_capacity(replicas.len())));
                        reads.len() - 1
                    }
                };
                let (_, ops) = &mut reads[index];
                ops.push(op);
            }
            (request, _) => requests.push(request),
        }
    }
    reads
}

impl RouterHandle {
    /// Records the writes of a batch, and returns the partitions that it may read locally. A batch never writes these,
    /// so its local reads can run first. Call [`Self::finish_batch`] once it has been answered.
    pub(crate) fn begin_batch(&self, batch: &Batch, own_writes: &mut OwnWrites) -> Option<PartitionSet> {
        let mut has_reads = false;
        for request in &batch.requests {
            has_reads |= note_writes(request, &mut own_writes.in_flight);
        }

        if !has_reads || batch.together || batch.level != Level::One {
            return None;
        }
        self.freshness.readable(&self.context, own_writes, batch.now)
    }

    pub(crate) fn finish_batch(&self, own_writes: &mut OwnWrites) {
        own_writes.finish_batch(self.freshness.begun.get());
    }

    /// Like [`Self::answer_client`], but reads the `readable` partitions locally.
    pub(crate) async fn read_locally(
        &self,
        batch: Batch,
        client_chose_level: bool,
        readable: &PartitionSet,
    ) -> Result<ReplyBuf, MailboxError> {
        if batch.requests.iter().any(|request| matches!(request, Request::Many(..))) {
            return Box::pin(self.split_and_read(batch, client_chose_level, readable)).await;
        }
        self.read_single_keys(batch, client_chose_level, readable).await
    }

    /// Answers a request from another member of this zone, or returns `None` to refuse it.
    pub(crate) async fn answer_zone(&self, request: &[u8]) -> Option<Vec<u8>> {
        let router = &self.context;
        let view = self.context.view.load_full();
        // A process that was suspended may have missed writes. This detects that and begins a standby.
        router.prepare_routing(&view, router.clock.monotonic());

        match decode_payload(request).ok()? {
            ZoneRequest::Confirm => Some(encode_payload(&freshness::confirmed(router, &view).await?)),
            ZoneRequest::Read(..) if view.standby.current().is_some() => None,
            ZoneRequest::Read(wire, ops) => {
                let requests = ops.into_iter().map(Request::One).collect();
                let batch = Batch::new(requests, wire, Level::One, router.clock.monotonic());
                let readable = view.owned().intersection(&view.claimed());
                // The sender has checked the levels of the keyspaces.
                let client_chose_level = true;
                let replies = self.read_locally(batch, client_chose_level, &readable).await.ok()?;
                if replies.slices_len(0..replies.replies()) > REPLIES_BYTES_MAX {
                    return None;
                }
                Some(encode_payload(&EncodedReplies::new(&replies, REPLIES_BYTES_MAX)))
            }
        }
    }

    /// Splits `MGET` and `EXISTS` into single-key reads, and combines their replies.
    async fn split_and_read(
        &self,
        mut batch: Batch,
        client_chose_level: bool,
        readable: &PartitionSet,
    ) -> Result<ReplyBuf, MailboxError> {
        let view = self.context.view.load_full();
        let mut assembly = Assembly::default();
        for request in std::mem::take(&mut batch.requests) {
            // Partitions replicate separately, so a local read of several could see only half of a transaction.
            let may_split = !view.supports(Feature::Transactions) || request.partition().is_some();
            match request {
                Request::Many(gather @ (Gather::Array | Gather::Sum), ops)
                    if may_split
                        && batch.requests.len() + ops.len() <= SPLIT_OPS_MAX
                        && ops.iter().all(|op| is_eligible(&view.keyspaces, op, client_chose_level)) =>
                {
                    assembly.shapes.push((Shape::Gathered { gather, writes: false }, ops.len()));
                    batch.requests.extend(ops.into_iter().map(Request::One));
                }
                request => {
                    assembly.shapes.push((Shape::Plain, 1));
                    batch.requests.push(request);
                }
            }
        }

        let mut out = ReplyBuf::with_room(batch.wire, batch.requests.len());
        let deadline = batch.deadline;
        let replies = self.read_single_keys(batch, client_chose_level, readable).await?;
        assembly.append(&self.context, replies, deadline, &mut out).await;
        Ok(out)
    }

    async fn read_single_keys(
        &self,
        mut batch: Batch,
        client_chose_level: bool,
        readable: &PartitionSet,
    ) -> Result<ReplyBuf, MailboxError> {
        let replicas = self.choose_replicas(&batch, client_chose_level, readable);
        let reads = take_reads(&mut batch.requests, &replicas);

        // Send all reads before waiting for any.
        let mut sent = SmallVec::<[_; 4]>::new();
        for (replica, ops) in reads {
            sent.push((replica, self.send_reads(replica, ops, &batch)));
        }
        let is_whole_batch = sent.len() == 1 && batch.requests.is_empty();

        let mut results = Vec::new();
        for (replica, result) in sent {
            let result = result.await.map_err(|_| MailboxError::Closed)?;
            if is_whole_batch && result.declined.is_empty() {
                return Ok(result.replies);
            }
            results.push((replica, result));
        }
        Box::pin(self.complete(batch, client_chose_level, &replicas, results)).await
    }

    fn choose_replicas(&self, batch: &Batch, client_chose_level: bool, readable: &PartitionSet) -> Replicas {
        let view = self.context.view.load();
        // The view may be newer than `readable`, and have partitions that this node has yet to copy.
        let owned = view.owned().intersection(&view.claimed());

        let replica_for = |request: &Request| {
            let Request::One(op) = request else { return None };
            if !is_eligible(&view.keyspaces, op, client_chose_level) {
                return None;
            }

            let partition = Partition::of(&op.key);
            if !readable.contains(partition) {
                None
            } else if owned.contains(partition) {
                Some(Replica::Shard(self.context.local.shard_of(partition) as u16))
            } else {
                zone_reads::replica_in_zone(&view, partition).map(Replica::Peer)
            }
        };
        batch.requests.iter().map(replica_for).collect()
    }

    fn send_reads(&self, to: Replica, ops: Vec<Op>, batch: &Batch) -> oneshot::Receiver<ReplicaReplies> {
        let router = &self.context;
        let shard = match to {
            Replica::Shard(shard) => shard,
            Replica::Peer(peer) => return zone_reads::send(router, peer, ops, batch),
        };

        coordinator::sample_reads(router, &ops);
        let (to, replies) = oneshot::channel();
        let reads = ReadReplica { ops, wire: batch.wire, deadline: batch.deadline, to };
        // Admission control bounds these messages.
        router.local.stores[usize::from(shard)].do_send(reads);
        replies
    }

    /// Sends the remaining requests and the declined reads to their coordinators, and puts all replies in order.
    async fn complete(
        &self,
        mut rest: Batch,
        client_chose_level: bool,
        replicas: &Replicas,
        mut results: Vec<(Replica, ReplicaReplies)>,
    ) -> Result<ReplyBuf, MailboxError> {
        let mut requests = std::mem::take(&mut rest.requests).into_iter();
        // The indexes in the original batch of the requests for the coordinators, and of each result's replies.
        let mut unanswered = Vec::new();
        let mut answered = vec![Vec::new(); results.len()];

        for (index, replica) in replicas.iter().enumerate() {
            let Some(source) = results.iter().position(|(other, _)| Some(*other) == *replica) else {
                unanswered.push(index);
                if let Some(request) = requests.next() {
                    rest.requests.push(request);
                }
                continue;
            };

            let (_, result) = &mut results[source];
            // `declined` has `None` for each read that the replica answered, and is empty if it answered all.
            if let Some(declined) = result.declined.pop_front().flatten() {
                unanswered.push(index);
                rest.requests.push(Request::One(declined));
            } else {
                answered[source].push(index);
            }
        }

        let wire = rest.wire;
        let parts = results.into_iter().map(|(_, result)| result.replies).zip(answered).collect();
        let mut done = InOrder { parts };
        if !unanswered.is_empty() {
            rest.now = self.context.clock.monotonic();
            let replies = self
                .answer_client(rest, ClientOptions { names_level: client_chose_level, ..ClientOptions::default() })
                .await?;
            done.add(replies, unanswered);
        }
        Ok(done.finish(replicas.len(), wire))
    }
}
