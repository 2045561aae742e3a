//! Extends local reads to partitions that this node does not replicate, but another member of its zone does.

use std::rc::Rc;

use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use super::context::RouterContext;
use super::messages::Batch;
use crate::actors::runtime::task::{join_all, spawn};
use crate::actors::store::ReplicaReplies;
use crate::base::feature::Feature;
use crate::base::op::Op;
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;
use crate::cluster::partition_set::PartitionSet;
use crate::cluster::view::{PeerIx, View};
use crate::protocol::native::frame::{self};
use crate::protocol::native::{PeerRequest, decode_payload, encode_payload};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::strong::call::EncodedReplies;
use crate::protocol::zone_read::ZoneRequest;

/// The member of this node's zone that replicates a partition, unless this node does or has no zone.
pub(super) fn replica_in_zone(view: &View, partition: Partition) -> Option<PeerIx> {
    let owners = &view.route(partition).owners;
    let zone = view.peer(view.me)?.member.zone.as_ref()?;
    let is_near = |peer: &PeerIx| view.peer(*peer).is_some_and(|peer| peer.member.zone.as_ref() == Some(zone));
    if owners.contains(&view.me) { None } else { owners.iter().copied().find(is_near) }
}

async fn ask<T: DeserializeOwned>(router: &RouterContext, peer: PeerIx, request: &ZoneRequest) -> Option<T> {
    let payload = router.call(peer, PeerRequest::ZoneRead(&encode_payload(request)).to_call()).await.ok()?;
    decode_payload(frame::decode_reply(&payload)?).ok()
}

/// Returns the partitions in which the replica in this zone has all writes so far.
pub(super) async fn confirmed(router: &RouterContext, view: &View) -> PartitionSet {
    let mut shares = VecMap::<PeerIx, PartitionSet>::new();
    for partition in Partition::all() {
        if let Some(peer) = replica_in_zone(view, partition) {
            shares.entry(peer).or_default().insert(partition);
        }
    }
    shares.retain(|peer, _| view.is_alive(*peer) && view.peer_supports(*peer, Feature::Paths));

    let answers = join_all(shares.into_iter().map(async |(peer, share)| {
        let confirmed = ask::<PartitionSet>(router, peer, &ZoneRequest::Confirm).await;
        confirmed.unwrap_or_default().intersection(&share)
    }));
    answers.await.iter().fold(PartitionSet::EMPTY, |confirmed, share| confirmed.union(share))
}

/// Sends reads to a replica. If that fails, all of them count as declined.
pub(super) fn send(
    router: &Rc<RouterContext>,
    peer: PeerIx,
    ops: Vec<Op>,
    batch: &Batch,
) -> oneshot::Receiver<ReplicaReplies> {
    let (to, replies) = oneshot::channel();
    let router = router.clone();
    let wire = batch.wire;
    let deadline = batch.deadline;

    spawn(async move {
        let request = ZoneRequest::Read(wire, ops.clone());
        let answer = router.clock.timeout_at(deadline, ask::<EncodedReplies>(&router, peer, &request)).await;
        let replies = answer.ok().flatten().and_then(|replies| replies.decode(wire));

        let result = match replies {
            Some(replies) if replies.replies() == ops.len() => ReplicaReplies { replies, declined: Default::default() },
            _ => ReplicaReplies { replies: ReplyBuf::new(wire), declined: ops.into_iter().map(Some).collect() },
        };
        let _ = to.send(result);
    });
    replies
}
