//! The store actor's messages for eviction, horizons and shared reads. The rules are in `storage::state::memory`,
//! `storage::repair::horizon` and `storage::memory::reads`.
//!
//! A partition's *horizon* is one version that stands in for dropped tombstones: if a key is absent here, another
//! replica's copy below the horizon may be outdated. Replicas *share reads* by telling each other which keys were read,
//! so that they evict in the same order.

use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;

use super::shards::{Local, read_store};
use super::{Merge, Merged, StoreActor};
use crate::actors::replication::notify_peer;
use crate::actors::runtime::visit::{Visited, visit};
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

/// Evicts or offloads, because another part of the node has taken it above its memory limit.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct MakeRoom;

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
        self.core.policy.has_volatile_horizons = self.view.load().supports(Feature::VolatileHorizons);
    }

    /// Reports logged reads now if the replicas could evict their keys before the next tick.
    pub(super) fn share_due_reads(&mut self) {
        if self.core.reads_are_due() {
            self.share_reads();
        }
    }

    /// Sends each live replica one message with its keys. A lost message is not repeated.
    fn share_reads(&mut self) {
        let keys = self.core.reads.take();
        let view = self.view.load();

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
    pub(super) fn absence_tombstone(&self, key: &[u8]) -> Option<Entry> {
        let partition = Partition::of(key);
        let horizon = self.core.horizon_for(key);
        let view = self.view.load();
        let flush_version = self.core.flush_version_for(key);
        // A replica that is still copying the partition is usually no witness: it may never have received the key.
        let horizon_counts = horizon > flush_version && is_witness(&view, partition, view.me);

        // A volatile policy evicts only values with a TTL, so its evictions say nothing about other values.
        let general_horizon =
            if self.core.policy.is_volatile_cache() { self.core.gc_horizon(partition) } else { horizon };
        let version = if horizon_counts && general_horizon > flush_version {
            general_horizon.to_horizon()
        } else {
            flush_version
        };

        if horizon_counts && horizon > general_horizon && view.supports(Feature::VolatileHorizons) {
            // The reply carries both bounds: `horizon` for values with a TTL, and `version` for all values.
            return Some(encode_horizon(horizon, version));
        }
        (version > Version::ZERO).then_some(Entry { version, body: Body::Tombstone })
    }
}

impl Local {
    /// Adopts the horizon of the replica from which a partition was copied.
    pub(crate) fn raise_horizon(&self, partition: Partition, version: Version) -> Visited<StoreActor, ()> {
        visit(self.store_of(partition), move |store| store.core.raise_horizon(partition, version))
    }

    /// Applies a peer's reply to `Ask::Ages`.
    pub(crate) fn set_ages(&self, partition: Partition, ages: Vec<u64>) -> Visited<StoreActor, ()> {
        visit(self.store_of(partition), move |store| store.core.set_ages(partition, ages))
    }

    /// Applies the reads of another replica, and returns the keys that should be fetched.
    pub(crate) fn apply_reads(&self, shard: usize, keys: Vec<Bytes>) -> Visited<StoreActor, Vec<Bytes>> {
        visit(&self.stores[shard], |store| {
            let mut to_fetch = Vec::new();
            for key in keys {
                let should_fetch = store.core.apply_read(&key);
                if should_fetch {
                    to_fetch.push(key);
                }
            }
            to_fetch
        })
    }

    pub(crate) fn retentions(&self, partition: Partition, keys: Vec<Bytes>) -> Visited<StoreActor, Vec<Retention>> {
        read_store(self.store_of(partition), move |core, _| keys.iter().map(|key| core.retention(key)).collect())
    }
}

handlers!(
    fn handle(self: &mut StoreActor, SetPolicy(bytes_max, policy): SetPolicy) {
        self.core.set_policy(bytes_max, policy);
    }

    fn handle(self: &mut StoreActor, Discard { keys, deleted }: Discard) {
        for (key, version) in keys {
            if deleted { self.core.purge_stale(&key, version) } else { self.core.discard(&key, version) }
        }
    }

    fn handle(self: &mut StoreActor, _: MakeRoom, ctx: &mut Context<Self>) {
        let made_room = self.core.make_room();
        let has_offloaded = self.offload();
        if made_room || has_offloaded {
            ctx.notify_later(MakeRoom, MAKE_ROOM_PAUSE);
        }
        self.send_pending_events();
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
