//! The store actor's messages for eviction, horizons and shared reads. The rules are in `storage::state::memory`,
//! `storage::repair::horizon` and `storage::memory::reads`.

use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;

use super::{Merge, Merged, StoreActor};
use crate::actors::replication::notify_peer;
use crate::base::entry::{Body, Entry};
use crate::base::eviction::Policy;
use crate::base::feature::Feature;
use crate::base::hlc::Version;
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;
use crate::cluster::view::PeerIx;
use crate::cluster::watermark::is_witness;
use crate::protocol::native::frame::Call;
use crate::protocol::native::{Ask, Key};
use crate::protocol::retention::{Retention, encode_horizon};

/// How often reads are reported, and the allowance of the read log is renewed.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// Leaves time for requests between the steps of [`MakeRoom`].
const MAKE_ROOM_PAUSE: Duration = Duration::from_millis(1);

/// Selects the copies of a peer that this store's horizon invalidates. The flag is that of [`Discard::deleted`].
#[derive(Message)]
#[rtype(result = "Vec<(Bytes, Version, bool)>")]
pub(crate) struct Superseded(pub(crate) Vec<(Bytes, Version)>);

/// Asks for the retention of each key.
#[derive(Message)]
#[rtype(result = "Vec<Retention>")]
pub(crate) struct AskRetention(pub(crate) Vec<Bytes>);

/// Changes the memory limit, which is 0 for none, and the policy.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct SetPolicy(pub(crate) usize, pub(crate) Policy);

/// Drops entries that a peer's horizon invalidates.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Discard {
    pub(crate) keys: Vec<(Bytes, Version)>,
    /// The peer does not evict, so the keys were deleted.
    pub(crate) deleted: bool,
}

/// Adopts the horizon of the replica from which a partition was copied.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct RaiseHorizon(pub(crate) Partition, pub(crate) Version);

/// Evicts or offloads, because another part of the node has taken it above its memory limit.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct MakeRoom;

/// Asks which partitions need a later GC watermark to stay within the tombstone bound.
#[derive(Message)]
#[rtype(result = "Vec<Partition>")]
pub(crate) struct NeedingGc;

/// Keys that were read on another replica. Returns those that should be fetched.
#[derive(Message)]
#[rtype(result = "Vec<Bytes>")]
pub(crate) struct ApplyReads(pub(crate) Vec<Bytes>);

/// Asks for one page of the ages of a partition's entries.
#[derive(Message)]
#[rtype(result = "Vec<u64>")]
pub(crate) struct Ages(pub(crate) Partition, pub(crate) u16);

/// Applies a peer's reply to [`Ages`].
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct SetAges(pub(crate) Partition, pub(crate) Vec<u64>);

/// A merge that does not age the other entries. Returns `None` if the node is stopping.
#[derive(Message)]
#[rtype(result = "Option<Merged>")]
pub(crate) struct Backfill(pub(crate) Merge);

impl StoreActor {
    /// Reports logged reads, and follows the replication mode.
    pub(super) fn tick_eviction(&mut self, _: &mut Context<Self>) {
        self.share_reads();
        self.core.open_read_log(self.replicated && !injected_bug!(UnsharedReads));
        self.core.set_eviction_tombstones(self.replicated);
        self.core.policy.set_volatile_horizons(self.view.load().supports(Feature::VolatileHorizons));
    }

    /// Reports logged reads now if the replicas could evict their keys before the next tick.
    pub(super) fn share_due_reads(&mut self) {
        if self.core.reads_are_due() {
            self.share_reads();
        }
    }

    /// Sends each live replica one message with its keys. A lost message is not repeated.
    fn share_reads(&mut self) {
        let (keys, view) = (self.core.reads.take(), self.view.load());
        let mut by_peer: VecMap<PeerIx, Vec<Key<'_>>> = VecMap::new();
        for key in &keys {
            for peer in view.route(Partition::of(key)).replicas().filter(|peer| *peer != view.me) {
                by_peer.entry(peer).or_default().push(Key(key));
            }
        }
        for (peer, keys) in by_peer {
            if view.may_answer(peer) {
                notify_peer(&self.replication, peer, Call::ask(&Ask::Reads(keys)));
            }
        }
    }

    /// The reply to a quorum read of an absent key: a tombstone at the flush version or the horizon, if there is one.
    pub(super) fn absent(&self, key: &[u8]) -> Option<Entry> {
        let (partition, horizon, view) = (Partition::of(key), self.core.horizon_for(key), self.view.load());
        let floor = self.core.flush_version_for(key);
        let counts = horizon > floor && is_witness(&view, partition, view.me);
        let general = if self.core.policy.is_volatile_cache() { self.core.gc_horizon(partition) } else { horizon };
        let version = if counts && general > floor { general.to_horizon() } else { floor };
        if counts && horizon > general && view.supports(Feature::VolatileHorizons) {
            return Some(encode_horizon(horizon, version));
        }
        (version > Version::ZERO).then_some(Entry { version, body: Body::Tombstone })
    }
}

handlers!(
    fn handle(self: &mut StoreActor, Superseded(keys): Superseded) -> Vec<(Bytes, Version, bool)> {
        let stale = keys.iter().filter(|(key, version)| self.core.supersedes(key, *version));
        stale.map(|(key, version)| (key.clone(), *version, self.core.was_deleted(key, *version))).collect()
    }

    fn handle(self: &mut StoreActor, AskRetention(keys): AskRetention) -> Vec<Retention> {
        keys.iter().map(|key| self.core.retention(key)).collect()
    }

    fn handle(self: &mut StoreActor, SetPolicy(bytes_max, policy): SetPolicy) {
        self.core.set_policy(bytes_max, policy);
    }

    fn handle(self: &mut StoreActor, Discard { keys, deleted }: Discard) {
        for (key, version) in keys {
            if deleted { self.core.purge_stale(&key, version) } else { self.core.discard(&key, version) }
        }
    }

    fn handle(self: &mut StoreActor, RaiseHorizon(partition, version): RaiseHorizon) {
        self.core.raise_horizon(partition, version);
    }

    fn handle(self: &mut StoreActor, _: NeedingGc) -> Vec<Partition> {
        self.core.needing_gc().collect()
    }

    fn handle(self: &mut StoreActor, ApplyReads(mut keys): ApplyReads) -> Vec<Bytes> {
        keys.retain(|key| self.core.apply_read(key));
        keys
    }

    fn handle(self: &mut StoreActor, Ages(partition, page): Ages) -> Vec<u64> {
        self.core.ages(partition, usize::from(page))
    }

    fn handle(self: &mut StoreActor, SetAges(partition, ages): SetAges) {
        self.core.set_ages(partition, ages);
    }

    fn handle(self: &mut StoreActor, _: MakeRoom, ctx: &mut Context<Self>) {
        if self.core.make_room() | self.offload() {
            ctx.notify_later(MakeRoom, MAKE_ROOM_PAUSE);
        }
        self.notify();
    }

    fn handle(
        self: &mut StoreActor,
        Backfill(merge): Backfill,
        ctx: &mut Context<Self>,
    ) -> ResponseFuture<Option<Merged>> {
        let (reply, merged) = tokio::sync::oneshot::channel();
        self.core.pause_use_clock(true);
        Handler::<Merge>::handle(self, merge, ctx).deliver(move |merged| drop(reply.send(merged)));
        self.core.pause_use_clock(false);
        Box::pin(async move { merged.await.ok() })
    }
);
