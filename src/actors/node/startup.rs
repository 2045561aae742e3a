//! The steps that start a node. A simulator seed depends on the order in which they start actors and tasks.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use actix::Addr;
use arc_swap::ArcSwap;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::data::DataArbiters;
use super::disk::Recovered;
use super::identity::derive_seed;
use super::listeners::{Bound, accept, bind_unix};
use super::placement::Placement;
use super::scheduler::{NewTransport, RunningScheduler};
use super::sentinel::{self, BoundSentinel};
use super::{DiskError, Node, StartError, World, backups, catalog, groups, network, settings, time};
use crate::actors::connection::handles::{Handles, Settings};
use crate::actors::connection::{ConnectionTracker, NodeServices, Open, Service, pause_until_connected};
use crate::actors::control::duplicates::defend_id;
use crate::actors::control::keyspaces::{declared, follow_mode, resolve_abandoned};
use crate::actors::control::other_clusters::watch_other_clusters;
use crate::actors::control::overview::sample_continuously;
use crate::actors::gossip::GossipActor;
use crate::actors::pubsub::Waiting;
use crate::actors::repair::SyncActor;
use crate::actors::replication::ReportTo;
use crate::actors::ring::{self, AnnounceThrough, Forming, PersistTo, RingActor, RingConfig};
use crate::actors::router::Router;
use crate::actors::runtime::blob_state::BlobState;
use crate::actors::runtime::catalog::SharedCatalog;
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::task::spawn;
use crate::actors::store::shards::Local;
use crate::actors::strong::Groups;
use crate::base::feature::Features;
use crate::base::slot::Partition;
use crate::cluster::features::FeatureTable;
use crate::cluster::gossip::Gossip;
use crate::cluster::membership::{Held, Member, Membership};
use crate::cluster::sync::Planner;
use crate::cluster::view::{View, ViewBuilder};
use crate::config::{Config, SEEDS_MAX, Services};
use crate::disk::small_files::SmallFiles;
use crate::net::{Listener, Net, Udp};
use crate::protocol::keyspace::Mode;

/// Runs all steps. Only the first three can fail, and they start nothing.
pub(super) async fn start(
    Bound { listener, udp, memcached, address }: Bound,
    config: &Config,
    mut world: World,
    admin_port: Option<u16>,
    services: Services,
    transport: NewTransport,
) -> Result<Node, StartError> {
    world.clock.round_trip = services.round_trip();
    let clock = world.clock;
    let require_join = services.require_join;
    let io_threads = services.io_threads;

    // 1. Bind the remaining sockets and open the data directory.
    let sentinel = sentinel::bind(config, world.net, &services).await?;
    let (unix, file) = bind_unix(config)?.unzip();
    let recovered = Recovered::open(config)?;
    let raft = groups::RaftDirectory::open(config)?;
    let store_wall_time = time::resume(config, world, recovered.as_ref().map(Recovered::last_run).unwrap_or_default())?;
    let (ref config, forming) = add_seeds(config, &services, recovered.as_ref())?;

    // 2. Determine the time, identity, settings and first view.
    let (identity, advertised, reachable) =
        network::identify(config, world, &services, address, recovered.as_ref()).await?;
    let mut live = settings::live(config, services, address);
    live.adopt(SharedCatalog::open(config, world.net).map_err(DiskError::Open)?);
    let live = Arc::new(live);
    let detector = network::detector(config, world, &identity, reachable)?;
    let held = recovered.as_ref().and_then(Recovered::held);
    let me = settings::member(config, &identity, &advertised, admin_port, held.is_some());
    let (membership, builder, view) = initial_view(&me, recovered.as_ref(), clock);
    let has_seeds = settings::seeds_name_others(&config.seeds, world.net, [address, reachable]).await;

    // 3. Load the data. That may take long, so the planner's discovery period starts afterwards.
    let mut cores = settings::stores(config, world, &live, &identity);
    let load = |it: Recovered| it.load(&mut cores, clock, config, ring::extended_record(&identity, &membership, &view));
    let disk = recovered.map(load).transpose().map_err(DiskError::Open)?;
    let blobs = BlobState::open(config, world.net, clock, derive_seed(world, 27), &live.memory, disk.as_ref())
        .map_err(DiskError::Open)?;
    let planner = planner(config, world, has_seeds != Some(false), held);

    // 4. Start the arbiters, the paths and the ring.
    let mut arbiters = Vec::new();
    let [placements, io] = [cores.len(), io_threads].map(|count| Placement::many(count, world, &mut arbiters));
    let network = Placement::new(world, &mut arbiters);
    let liveness = Placement::new(world, &mut arbiters);
    let view = Arc::new(ArcSwap::from_pointee(view));
    let departed = Arc::new(Notify::new());
    let (paths, dialer) = network::start(&network, &identity, clock, view.load_full(), reachable);
    let shared = view.clone();
    let own = dialer.clone();
    let forget_after = config.forget_after;
    let options = RingConfig { identity: identity.clone(), clock, me, forget_after, departed: departed.clone() };
    let ring = liveness
        .start(move |_| RingActor::new(options, membership, builder, shared).with_dialer_and_forming(own, forming));
    if let Some(disk) = &disk {
        ring.do_send(PersistTo(disk.clone()));
    }

    // 5. Start the stores, the Raft groups and the routers.
    let data = DataArbiters {
        placements,
        config,
        world,
        live: &live,
        disk: disk.as_ref(),
        view: &view,
        ring: &ring,
        dialer: &dialer,
    };
    let (local, sync, bulk) = data.start_shards(cores, &blobs, planner);
    let groups = raft.start(&data, local, bulk);
    let routers = data.start_routers(&io, &groups, require_join);

    // 6. Start gossip, and the actors that follow the other members.
    let gossip = start_gossip(&liveness, &data, detector, udp, address);
    let client_settings = settings::settings(config, address, memcached.as_ref());
    let handles = connect_actors(&data, groups, routers, sync, gossip, client_settings, departed);

    // 7. Serve clients, and start the background tasks and the scheduler.
    handles.services().paths.get_or_init(|| paths);
    let blob_task = crate::actors::blobs::start(&handles, blobs);
    let listeners = [(Some(listener), Service::Main), (unix, Service::Main), (memcached, Service::Memcached)];
    let mut acceptors = serve(&handles, listeners, sentinel).await;
    let late_seeds = |sync| settings::resolve_late_seeds(config.seeds.clone(), world.net, [address, reachable], sync);
    if has_seeds.is_none() {
        acceptors.push(spawn(late_seeds(handles.sync.clone())));
    }
    acceptors.extend([spawn(store_wall_time), spawn(defend_id(handles.clone(), advertised))]);
    let scheduler = RunningScheduler::start(handles.clone(), world, transport);
    Ok(Node { handles, address, arbiters, scheduler, blob_task, acceptors, unix: file })
}

/// Adds the seeds that the data directory has. Only the configured ones must all answer before a cluster forms.
fn add_seeds(
    config: &Config,
    services: &Services,
    recovered: Option<&Recovered>,
) -> Result<(Config, Forming), DiskError> {
    let mut seeded = recovered.map_or_else(|| config.clone(), |recovered| recovered.seeded(config));
    let files =
        config.data_dir.as_deref().filter(|_| recovered.and_then(Recovered::held).is_none()).map(SmallFiles::new);
    let joining = files.as_ref().map(SmallFiles::read_joining).transpose()?.flatten();
    let older = joining.iter().flat_map(|joining| joining.seeds.clone());
    seeded.seeds.splice(..0, older);
    seeded.seeds.truncate(SEEDS_MAX);
    let required = if joining.is_some() { &seeded.seeds } else { &config.seeds }.clone();
    let mode = if services.is_strong == Some(true) { Mode::Strong } else { Mode::Lww };
    Ok((seeded, Forming::new(mode, required, joining.map(|joining| joining.abandoned))))
}

/// Builds the first view, from the data directory if there is one.
fn initial_view(me: &Member, recovered: Option<&Recovered>, clock: Clock) -> (Membership, ViewBuilder, View) {
    let (membership, builder, mut view) =
        recovered.map_or_else(|| ring::initial_view(me, Membership::default()), |disk| disk.initial_view(me));
    let own = FeatureTable::of(me.id.clone(), me.incarnation, Features::of_round_trip(clock.round_trip));
    view.set_features(Arc::new(view.features.merged(&own, &membership)));
    (membership, builder, view)
}

/// The repair planner of a starting node. `held` is its claim from the data directory.
fn planner(config: &Config, world: World, has_seeds: bool, held: Option<Held>) -> Planner {
    let now = world.clock.unix_ms();
    let planner = match held {
        Some(held) => Planner::new(now, has_seeds).returning(held.partitions, held.founding),
        // No cluster looks for a member at a port that the operating system has just chosen.
        None if has_seeds || config.port == 0 || injected_bug!(EagerBootstrap) => Planner::new(now, has_seeds),
        None => Planner::discovering(now, world.clock.round_trip),
    };
    planner.with_rounds(world.rounds)
}

fn start_gossip(
    liveness: &Placement,
    data: &DataArbiters<'_>,
    core: Gossip,
    udp: Udp,
    address: SocketAddr,
) -> Addr<GossipActor> {
    let seeds = data.config.seeds.clone();
    let ring = data.ring.clone();
    let view = data.view.clone();
    let time = (data.world.clock, data.world.clock.monotonic());
    let dialer = data.dialer.clone();
    let gossip = liveness.start(move |_| {
        GossipActor::new(core, time, dialer.identity.clone(), udp, ring, seeds)
            .with_view(view)
            .with_dialer(dialer, address)
    });
    data.ring.do_send(AnnounceThrough(gossip.clone().recipient()));
    gossip
}

/// Connects the running actors, starts the time tracker and the broker, and returns the handles to all of them.
fn connect_actors(
    data: &DataArbiters<'_>,
    groups: Arc<Groups>,
    routers: Vec<Addr<Router>>,
    sync: Addr<SyncActor>,
    gossip: Addr<GossipActor>,
    settings: Settings,
    departed: Arc<Notify>,
) -> Handles {
    let DataArbiters { config, world, live, disk, view, ring, dialer, .. } = *data;
    let local = groups.local.clone();
    connect_replication(&local, &sync, &gossip);
    spawn(time::track_cluster_time(dialer.clone(), world.clock, view.clone(), local.replications.clone()));
    let hub = data.start_broker(local.clone());

    let services = NodeServices::new(live.memory.clone());
    let handles = Handles {
        identity: dialer.identity.clone(),
        settings: Arc::new(settings),
        census: Arc::new(ConnectionTracker::with_services(config.connections_max, services)),
        live: live.clone(),
        clock: world.clock,
        view: view.clone(),
        local,
        routers,
        connections: Arc::new(OnceLock::new()),
        ring: ring.clone(),
        gossip,
        sync,
        hub,
        waiting: Waiting::default(),
        departed,
        disk: disk.cloned(),
    };

    handles.services().groups.get_or_init(|| groups);
    handles.follow_users();
    handles
}

/// Tells each replication sender where to report.
fn connect_replication(local: &Local, sync: &Addr<SyncActor>, gossip: &Addr<GossipActor>) {
    for (shard, (replication, store)) in local.replications.iter().zip(&local.stores).enumerate() {
        let diverged = sync.clone().recipient();
        let doubts = gossip.clone().recipient();
        let partitions = Partition::all().filter(|partition| local.shard_of(*partition) == shard).collect();
        replication.do_send(ReportTo { diverged, doubts, store: store.clone().recipient(), partitions });
    }
}

/// Starts the connection actors, and returns the accept loops and the tasks for keyspaces, the catalog, Sentinel,
/// sampling and backups.
async fn serve(
    handles: &Handles,
    listeners: [(Option<Listener>, Service); 3],
    sentinel: BoundSentinel,
) -> Vec<JoinHandle<()>> {
    let mut connections = Vec::new();
    for router in &handles.routers {
        connections.push(router.send(Open(handles.clone())).await.expect("it has just been started"));
    }
    handles.connections.set(connections.clone()).unwrap_or_else(|_| unreachable!("the value is set only once"));

    let io = connections.split_off(handles.local.stores.len());
    network::connect_recipients(handles, connections.clone());
    let connections = if io.is_empty() { connections } else { io };

    pause_until_connected(handles);
    let (more_listeners, follow_members) = sentinel::start(handles.clone(), sentinel);
    let tasks = [
        spawn(resolve_abandoned(handles.clone())),
        spawn(follow_mode(handles.clone())),
        spawn(watch_other_clusters(handles.clone())),
        spawn(declared::start(handles.clone())),
        catalog::start(handles),
        spawn(follow_members),
    ];

    let start_acceptor = |(listener, service): (Option<Listener>, Service)| {
        Some(spawn(accept(listener?, service, connections.clone(), handles.clone())))
    };
    let acceptors = listeners.into_iter().chain(more_listeners).filter_map(start_acceptor);
    let sampler = (handles.identity.net == Net::Os).then(|| sample_continuously(handles.clone()));
    let backups = handles.live.backups.as_ref().map(|_| spawn(backups::run(handles.clone())));
    acceptors.chain(tasks).chain(sampler.map(spawn)).chain(backups).collect()
}
