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

/// The local shard or the member of this zone that answers each request, or `None` for its coordinator.
type Shards = SmallVec<[Option<Replica>; 32]>;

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
fn is_eligible(keyspaces: &Keyspaces, op: &Op, names_level: bool) -> bool {
    let permits = |key: &[u8]| {
        keyspaces.of(key).is_none_or(|rule| {
            let is_at_one = names_level || rule.consistency.is_none_or(|level| level == Level::One);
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

impl RouterHandle {
    /// Records the writes of a batch, and returns the partitions that it may read locally. A batch never writes these,
    /// so its local reads can run first. Call [`Self::finish_batch`] once it has been answered.
    pub(crate) fn begin_batch(&self, batch: &Batch, own: &mut OwnWrites) -> Option<PartitionSet> {
        let mut has_reads = false;
        for request in &batch.requests {
            has_reads |= note_writes(request, &mut own.in_flight);
        }
        if !has_reads || batch.together || batch.level != Level::One {
            return None;
        }
        self.freshness.readable(&self.context, own, batch.now)
    }

    pub(crate) fn finish_batch(&self, own: &mut OwnWrites) {
        own.finish_batch(self.freshness.begun.get());
    }

    /// Like [`Self::answer_client`], but reads the `readable` partitions locally.
    pub(crate) async fn read_locally(
        &self,
        batch: Batch,
        names_level: bool,
        readable: &PartitionSet,
    ) -> Result<ReplyBuf, MailboxError> {
        if batch.requests.iter().any(|request| matches!(request, Request::Many(..))) {
            return Box::pin(self.split_and_read(batch, names_level, readable)).await;
        }
        self.read_single_keys(batch, names_level, readable).await
    }

    /// Answers a request from another member of this zone, or returns `None` to refuse it.
    pub(crate) async fn answer_zone(&self, request: &[u8]) -> Option<Vec<u8>> {
        let router = &self.context;
        let view = self.context.view.load_full();
        router.refresh(&view, router.clock.monotonic());
        match decode_payload(request).ok()? {
            ZoneRequest::Confirm => Some(encode_payload(&freshness::confirmed(router, &view).await?)),
            ZoneRequest::Read(..) if view.standby.current().is_some() => None,
            ZoneRequest::Read(wire, ops) => {
                let batch =
                    Batch::new(ops.into_iter().map(Request::One).collect(), wire, Level::One, router.clock.monotonic());
                let replies = self.read_locally(batch, true, &view.owned().intersection(&view.claimed())).await.ok()?;
                let fits = replies.slices_len(0..replies.replies()) <= REPLIES_BYTES_MAX;
                fits.then(|| encode_payload(&EncodedReplies::new(&replies, REPLIES_BYTES_MAX)))
            }
        }
    }

    /// Splits `MGET` and `EXISTS` into single-key reads, and combines their replies.
    async fn split_and_read(
        &self,
        mut batch: Batch,
        names_level: bool,
        readable: &PartitionSet,
    ) -> Result<ReplyBuf, MailboxError> {
        let view = self.context.view.load_full();
        let mut assembly = Assembly::default();
        for request in std::mem::take(&mut batch.requests) {
            // A replica may have only a part of a transaction across partitions.
            let may_split = !view.supports(Feature::Transactions) || request.partition().is_some();
            match request {
                Request::Many(gather @ (Gather::Array | Gather::Sum), ops)
                    if may_split
                        && batch.requests.len() + ops.len() <= SPLIT_OPS_MAX
                        && ops.iter().all(|op| is_eligible(&view.keyspaces, op, names_level)) =>
                {
                    assembly.0.push((Shape::Gathered { gather, writes: false }, ops.len()));
                    batch.requests.extend(ops.into_iter().map(Request::One));
                }
                request => {
                    assembly.0.push((Shape::Plain, 1));
                    batch.requests.push(request);
                }
            }
        }
        let mut out = ReplyBuf::with_room(batch.wire, batch.requests.len());
        let deadline = batch.deadline;
        let replies = self.read_single_keys(batch, names_level, readable).await?;
        assembly.append(&self.context, replies, deadline, &mut out).await;
        Ok(out)
    }

    async fn read_single_keys(
        &self,
        mut batch: Batch,
        names_level: bool,
        readable: &PartitionSet,
    ) -> Result<ReplyBuf, MailboxError> {
        let shards = self.local_shards(&batch, names_level, readable);
        let mut reads = SmallVec::<[(Replica, Vec<Op>); 4]>::new();
        for (request, shard) in std::mem::take(&mut batch.requests).into_iter().zip(&shards) {
            match (request, *shard) {
                (Request::One(op), Some(shard)) => {
                    let at = reads.iter().position(|(other, _)| *other == shard).unwrap_or_else(|| {
                        reads.push((shard, Vec::with_capacity(shards.len())));
                        reads.len() - 1
                    });
                    reads[at].1.push(op);
                }
                (request, _) => batch.requests.push(request),
            }
        }
        let sent: SmallVec<[_; 4]> =
            reads.into_iter().map(|(shard, ops)| (shard, self.send_reads(shard, ops, &batch))).collect();
        let is_whole_batch = sent.len() == 1 && batch.requests.is_empty();
        let mut results = Vec::new();
        for (shard, result) in sent {
            let result = result.await.map_err(|_| MailboxError::Closed)?;
            if is_whole_batch && result.declined.is_empty() {
                return Ok(result.replies);
            }
            results.push((shard, result));
        }
        Box::pin(self.complete(batch, names_level, &shards, results)).await
    }

    fn local_shards(&self, batch: &Batch, names_level: bool, readable: &PartitionSet) -> Shards {
        let view = self.context.view.load();
        // The view may be newer than `readable`, and have partitions that this node has yet to copy.
        let owned = view.owned().intersection(&view.claimed());
        let shard = |request: &Request| {
            let Request::One(op) = request else { return None };
            let partition = is_eligible(&view.keyspaces, op, names_level).then(|| Partition::of(&op.key))?;
            match readable.contains(partition).then(|| owned.contains(partition))? {
                true => Some(Replica::Shard(self.context.local.shard_of(partition) as u16)),
                false => zone_reads::replica_in_zone(&view, partition).map(Replica::Peer),
            }
        };
        batch.requests.iter().map(shard).collect()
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
        names_level: bool,
        shards: &Shards,
        mut results: Vec<(Replica, ReplicaReplies)>,
    ) -> Result<ReplyBuf, MailboxError> {
        let mut requests = std::mem::take(&mut rest.requests).into_iter();
        let mut remote = Vec::new();
        let mut local = vec![Vec::new(); results.len()];
        for (n, shard) in shards.iter().enumerate() {
            let at = results.iter().position(|(other, _)| Some(*other) == *shard);
            let declined = |at: usize| results[at].1.declined.pop_front().flatten().map(Request::One);
            let request = at.map_or_else(|| requests.next(), declined);
            match (at, &request) {
                (Some(at), None) => local[at].push(n),
                _ => remote.push(n),
            }
            rest.requests.extend(request);
        }
        let wire = rest.wire;
        let mut done = InOrder(results.into_iter().map(|(_, it)| it.replies).zip(local).collect());
        if !remote.is_empty() {
            rest.now = self.context.clock.monotonic();
            done.add(
                self.answer_client(rest, ClientOptions { names_level, ..ClientOptions::default() }).await?,
                remote,
            );
        }
        Ok(done.finish(shards.len(), wire))
    }
}
