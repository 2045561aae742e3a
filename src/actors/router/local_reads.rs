//! Answers reads at level `one` from this node's replica, and sends the rest of their batch to the coordinators.

use actix::MailboxError;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::{Batch, ClientOptions, RouterHandle, freshness, gather, read_repair, zone_reads};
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
use crate::protocol::resp::encode::ReplyBuf;

/// Multi-key reads are split only while their batch stays within this many operations, which bounds its replies.
const SPLIT_OPS_MAX: usize = 2 * BATCH_OPS_MAX;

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
            command.keys().into_iter().for_each(|key| _ = written.insert(Partition::of(key)));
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
        other_stored_keys(op).for_each(|key| _ = written.insert(Partition::of(&key)));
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
        freshness::readable(&self.context, own, batch.now)
    }

    pub(crate) fn finish_batch(&self, own: &mut OwnWrites) {
        own.finish_batch(self.context.freshness.begun.get());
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

    /// Splits `MGET` and `EXISTS` into single-key reads, and combines their replies.
    async fn split_and_read(
        &self,
        mut batch: Batch,
        names_level: bool,
        readable: &PartitionSet,
    ) -> Result<ReplyBuf, MailboxError> {
        let keyspaces = self.context.view.load().keyspaces.clone();
        let has_transactions = self.context.view.load().supports(Feature::Transactions);
        let mut parts = Vec::with_capacity(batch.requests.len());
        for request in std::mem::take(&mut batch.requests) {
            let start = batch.requests.len();
            // A replica may have only a part of a transaction across partitions.
            let may_split = !has_transactions || request.partition().is_some();
            let gather = match request {
                Request::Many(gather @ (Gather::Array | Gather::Sum), ops)
                    if may_split
                        && start + ops.len() <= SPLIT_OPS_MAX
                        && ops.iter().all(|op| is_eligible(&keyspaces, op, names_level)) =>
                {
                    batch.requests.extend(ops.into_iter().map(Request::One));
                    Some(gather)
                }
                request => {
                    batch.requests.push(request);
                    None
                }
            };
            parts.push((gather, start..batch.requests.len()));
        }
        let (mut out, mut yielded_at) = (ReplyBuf::with_room(batch.wire, batch.requests.len()), 0);
        let replies = self.read_single_keys(batch, names_level, readable).await?;
        for (gather, range) in parts {
            match gather {
                Some(gather) => gather::gathered(&replies, range, (gather, false), &mut out, &mut yielded_at).await,
                None => out.append(&replies, range),
            }
        }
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
        read_repair::sample(router, &ops);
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
        // The index in `results` of each reply. One past the end stands for the coordinators.
        let mut sources = SmallVec::<[usize; 32]>::new();
        for shard in shards {
            let at = results.iter().position(|(other, _)| Some(*other) == *shard).unwrap_or(results.len());
            let request = match results.get_mut(at) {
                Some((_, result)) => result.declined.pop_front().flatten().map(Request::One),
                None => requests.next(),
            };
            sources.push(if request.is_some() { results.len() } else { at });
            rest.requests.extend(request);
        }
        let mut out = ReplyBuf::with_room(rest.wire, shards.len());
        let mut replies: Vec<_> = results.into_iter().map(|(_, result)| (result.replies, 0)).collect();
        if !rest.requests.is_empty() {
            rest.now = self.context.clock.monotonic();
            replies
                .push((self.answer_client(rest, ClientOptions { names_level, ..ClientOptions::default() }).await?, 0));
        }
        for run in sources.chunk_by(usize::eq) {
            let (replies, next) = &mut replies[run[0]];
            out.append(replies, *next..*next + run.len());
            *next += run.len();
        }
        Ok(out)
    }
}
