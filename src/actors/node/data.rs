//! Starts the actors of the data arbiters: replication, stores, repair, routers and the pub/sub broker.
//!
//! In the names here, `shard` means a data thread's store or its index, not a Raft shard.

use std::sync::Arc;

use actix::{Addr, AsyncContext, WeakAddr};

use super::identity::derive_seed;
use super::placement::{Placement, subscribe};
use super::{World, settings};
use crate::actors::paths::Dialer;
use crate::actors::pubsub::Broker;
use crate::actors::repair::SyncActor;
use crate::actors::replication::Replication;
use crate::actors::ring::RingActor;
use crate::actors::router::Router;
use crate::actors::runtime::blob_state::BlobState;
use crate::actors::runtime::settings::RuntimeSettings;
use crate::actors::runtime::view::SharedView;
use crate::actors::store::shards::Local;
use crate::actors::store::{MakeRoom, StoreActor};
use crate::actors::strong::Groups;
use crate::cluster::sync::Planner;
use crate::config::Config;
use crate::disk::Disk;
use crate::net::shard_port::Shard;
use crate::storage::{Leases, Store};

/// The data arbiters, by store index, and what their actors need to start.
pub(super) struct DataArbiters<'a> {
    pub(super) placements: Vec<Placement>,
    pub(super) config: &'a Config,
    pub(super) world: World,
    pub(super) live: &'a Arc<RuntimeSettings>,
    pub(super) disk: Option<&'a Disk>,
    pub(super) view: &'a SharedView,
    pub(super) ring: &'a Addr<RingActor>,
    pub(super) dialer: &'a Dialer,
}

impl DataArbiters<'_> {
    /// Returns the stores, the repair actor, and the replication actor for bulk transfers.
    pub(super) fn start_shards(
        &self,
        cores: Vec<Store>,
        blobs: &BlobState,
        planner: Planner,
    ) -> (Local, Addr<SyncActor>, Addr<Replication>) {
        let replications: Vec<_> = (0..cores.len()).map(|index| self.start_replication(index)).collect();
        let bulk = self.start_replication(0);
        let local = Local { stores: self.start_stores(cores, blobs, &replications), replications };
        let sync = self.start_repair(planner, local.clone(), bulk.clone());
        for replication in local.replications.iter().chain([&bulk]) {
            subscribe(self.ring, replication);
        }
        for store in &local.stores {
            subscribe(self.ring, store);
        }
        subscribe(self.ring, &sync);
        (local, sync, bulk)
    }

    fn start_replication(&self, index: usize) -> Addr<Replication> {
        let count = self.placements.len();
        let clock = self.world.clock;
        let dialer = self.dialer.clone();
        let view = self.view.load_full();
        let hints = settings::hints(self.config, count, derive_seed(self.world, 102));
        let outbox_bytes = settings::outbox_bytes(&self.live.memory, count, self.world.outbox_bytes_max);
        self.placements[index].start(move |_| {
            Replication::new(dialer.identity.clone(), clock, view, outbox_bytes, hints)
                .for_shard(Shard { index, count }, dialer)
        })
    }

    fn start_stores(&self, cores: Vec<Store>, blobs: &BlobState, links: &[Addr<Replication>]) -> Vec<Addr<StoreActor>> {
        let mut stores = Vec::new();
        for ((placement, core), links) in self.placements.iter().zip(cores).zip(links.iter().cloned()) {
            let clock = self.world.clock;
            let view = self.view.clone();
            let disk = self.disk.cloned();
            let data_dir = self.config.data_dir.clone();
            let catalog = self.live.catalog.clone();
            let leases = Leases::new(derive_seed(self.world, 101));
            let chunks = blobs.chunks.clone();
            let search = self.live.search_setup();

            stores.push(placement.start(move |ctx| {
                StoreActor::new(core, leases, clock, view, links)
                    .with_chunks(chunks)
                    .with_search(search)
                    .with_data_dir(data_dir, catalog)
                    .with_disk(disk, ctx.address())
            }));
        }

        let weak: Vec<_> = stores.iter().map(Addr::downgrade).collect();
        let make_room = move || {
            for store in weak.iter().filter_map(WeakAddr::upgrade) {
                store.do_send(MakeRoom);
            }
        };
        self.live.memory.on_excess(make_room);
        stores
    }

    fn start_repair(&self, planner: Planner, local: Local, bulk: Addr<Replication>) -> Addr<SyncActor> {
        let view = self.view.load_full();
        let clock = self.world.clock;
        let live = self.live.clone();
        let actors = (local.replications[0].clone(), self.ring.clone());
        let disk = self.disk.cloned();
        self.placements[0]
            .start(move |_| SyncActor::new(planner, view, clock, local, actors, live, disk).with_bulk_links(bulk))
    }

    /// Starts a router on each data arbiter, and then on each I/O arbiter.
    pub(super) fn start_routers(
        &self,
        io: &[Placement],
        groups: &Arc<Groups>,
        require_join: bool,
    ) -> Vec<Addr<Router>> {
        let shards = self.placements.len();
        let start = |(n, placement): (usize, &Placement)| {
            let view = groups.view.clone();
            let local = groups.local.clone();
            let ring = self.ring.clone();
            let replication = local.replications[n % shards].clone();
            let groups = groups.clone();
            let id = derive_seed(self.world, 1_000 + n as u64) ^ self.dialer.identity.incarnation;
            placement.start(move |_| {
                let router = Router::new(groups.clock, view, local, replication, ring, id);
                router.with_groups(groups, require_join).on_io_thread(n >= shards)
            })
        };
        self.placements.iter().chain(io).enumerate().map(start).collect()
    }

    pub(super) fn start_broker(&self, local: Local) -> Addr<Broker> {
        let identity = self.dialer.identity.clone();
        let view = self.view.load_full();
        let clock = self.world.clock;
        let classes = self.live.event_classes();
        let scripts = self.live.scripts.clone();
        let broker =
            self.placements[0].start(move |_| Broker::new(identity, clock, view, local, classes).with_scripts(scripts));
        subscribe(self.ring, &broker);
        broker
    }
}
