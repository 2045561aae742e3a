//! Converts the node's configuration into the settings of each component.
//!
//! In the names here, `shard` means a data thread's store or its index, not a Raft shard.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix::Addr;

use super::World;
use super::identity::derive_seed;
use crate::actors::connection::handles::{MemcachedSettings, Settings};
use crate::actors::repair::{Discover, SyncActor};
use crate::actors::runtime::identity::Identity;
use crate::actors::runtime::settings::{Backups, RuntimeSettings};
use crate::base::eviction::Eviction;
use crate::base::hlc::Hlc;
use crate::base::limits::CLOCK_AHEAD_MAX;
use crate::base::memory::NodeMemory;
use crate::cluster::hints::Hints;
use crate::cluster::membership::{Member, REPLICATE_TO_ALL};
use crate::commands::session::settings::Change;
use crate::config::table::{ConfigGet, SETTINGS};
use crate::config::{BackupConfig, Config, Replication as Copies, Services};
use crate::jobs::backup::Schedule;
use crate::net::{Listener, Net};
use crate::protocol::keyspace::Mode;
use crate::script::timer::ScriptControl;
use crate::storage::{Store, StoreConfig};

/// The outboxes for one member may use the memory limit divided by this.
const OUTBOX_SHARE: usize = 2;
const OUTBOX_BYTES_MIN: usize = 16 << 20;
/// Stores of a simulated node: enough for messages to cross between them.
const SIMULATED_SHARDS_MAX: usize = 4;

pub(super) fn settings(config: &Config, address: SocketAddr, memcached: Option<&Listener>) -> Settings {
    Settings {
        value_bytes_max: config.value_bytes_max,
        connections_max: config.connections_max,
        consistency: config.consistency,
        unix: config.unix.clone(),
        port: address.port(),
        memcached: memcached.zip(config.memcached).map(|(listener, asked)| MemcachedSettings {
            address: listener.address().ok().flatten().unwrap_or(SocketAddr::new(config.host, asked.port)),
            item_bytes_max: asked.item_bytes_max,
        }),
    }
}

/// Creates the hint store of one data thread, with an equal part of the budget.
pub(super) fn hints(config: &Config, shards: usize, hash_seed: u64) -> Hints {
    Hints::new((config.hints_bytes_max / shards as u64) as usize, hash_seed)
}

/// The entries of `CONFIG GET` that never change, sorted by name.
fn fixed_values(config: &Config, services: &Services, address: SocketAddr) -> Vec<(String, String)> {
    let mut fixed = vec![
        ("databases".to_owned(), crate::base::database::DATABASES.to_string()),
        ("latency-monitor-threshold".to_owned(), "0".to_owned()),
        ("port".to_owned(), address.port().to_string()),
        ("save".to_owned(), String::new()),
    ];

    for setting in SETTINGS {
        if let Some(ConfigGet { name, value }) = setting.config_get {
            let position = fixed.partition_point(|(other, _)| other.as_str() < name);
            fixed.insert(position, (name.to_owned(), value(config, services)));
        }
    }
    fixed
}

/// Builds the runtime settings.
pub(super) fn live(config: &Config, services: Services, address: SocketAddr) -> RuntimeSettings {
    let fixed = fixed_values(config, &services, address);
    let mut live =
        RuntimeSettings::new(config.client_timeout, config.memory_bytes_max.unwrap_or(0), config.eviction, fixed);
    if services.names_policy || config.eviction != Eviction::Lru {
        live.name_policy(services.policy.unwrap_or(config.eviction.into()));
    }

    live.mode = services.is_strong.map(|is_strong| if is_strong { Mode::Strong } else { Mode::Lww });
    live.address_policy = services.address_policy(config);
    live.data_dir = config.data_dir.clone();
    live.is_gateway = config.weight == 0;
    live.backups = services.backups.clone().and_then(|BackupConfig { dir, every, keep }| {
        Some(Backups { dir, schedule: Schedule::parse(&every).ok()?, keep })
    });
    live.commands = services.commands.clone();
    live.declared_keyspaces = services.keyspaces.clone();
    live.failure_timeout = config.failure_timeout;
    live.scripts = Arc::new(services.script_time_limit.map(ScriptControl::new).unwrap_or_default());
    live.deliveries_max = live.deliveries_max.min(services.deliveries_max.unwrap_or(usize::MAX));
    live.apply(Change::Notify(config.notify));

    // A copy of the previous password would outlast its rotation.
    live.services = services;
    live.services.previous_password = None;
    live
}

/// Returns whether any seed is another node, or `None` if that depends on one that has no address yet.
pub(super) async fn seeds_name_others(seeds: &[String], net: Net, own: [SocketAddr; 2]) -> Option<bool> {
    let mut answer = Some(false);
    for seed in seeds {
        match net.resolve_for(own[0], seed).await.ok().filter(|found| !found.is_empty()) {
            Some(found) if found.iter().all(|address| own.contains(address)) => {}
            Some(_) => return Some(true),
            None => answer = None,
        }
    }
    answer
}

/// Lets a node found a cluster if its seeds, which had no address at startup, turn out to be only itself.
pub(super) async fn resolve_late_seeds(seeds: Vec<String>, net: Net, own: [SocketAddr; 2], sync: Addr<SyncActor>) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        match seeds_name_others(&seeds, net, own).await {
            Some(true) => return,
            Some(false) => return sync.do_send(Discover),
            None => {}
        }
    }
}

/// Builds this node's member record. `has_claim` says whether its data directory has one.
pub(super) fn member(
    config: &Config,
    identity: &Identity,
    advertised: &str,
    admin_port: Option<u16>,
    has_claim: bool,
) -> Member {
    let host = advertised.rsplit_once(':').map_or(advertised, |(host, _)| host);
    let mut me = Member {
        weight: config.weight,
        zone: config.zone.clone().map(String::from),
        vnodes: config.vnodes,
        replication: match config.replication {
            Copies::Copies(copies) => u16::from(copies),
            Copies::All => REPLICATE_TO_ALL,
        },
        incarnation: identity.incarnation,
        durable: config.data_dir.is_some(),
        ..Member::new(identity.node.clone(), advertised.to_owned())
    };

    me.admin = admin_port.filter(|_| !me.is_outbound_only()).map(|port| format!("{host}:{port}"));
    if me.durable && !has_claim {
        // Override the previous incarnation's claim, whose data is not on this disk. Peers already assume this for
        // nodes without persistence.
        me.held.incarnation = identity.incarnation;
    }
    me
}

/// The capacity of one store's outbox for one member: `bytes_max`, or less on a node with little memory.
pub(super) fn outbox_bytes(memory: &NodeMemory, shards: usize, bytes_max: usize) -> usize {
    memory.share(OUTBOX_SHARE * shards, OUTBOX_BYTES_MIN, bytes_max)
}

/// The empty stores of a node, one for each of its data arbiters.
pub(super) fn stores(config: &Config, world: World, live: &RuntimeSettings, identity: &Identity) -> Vec<Store> {
    let threads = if world.threads { config.threads.max(1) } else { config.threads.clamp(1, SIMULATED_SHARDS_MAX) };
    let shards = u16::try_from(threads).expect("fewer threads than partitions");
    let store = |shard: u16| {
        let core = StoreConfig {
            shard,
            shards,
            memory_bytes_max: live.memory.limit().unwrap_or(0),
            eviction: config.eviction,
            value_bytes_max: config.value_bytes_max,
            hash_seed: derive_seed(world, 100),
        };
        let hlc = Hlc::new(
            identity.node.origin(identity.incarnation.wrapping_add(u64::from(shard) << 48)),
            CLOCK_AHEAD_MAX.as_millis() as u64,
        );
        let mut store = Store::new(core, hlc);
        store.share_memory(live.memory.clone());
        store.set_policy(core.memory_bytes_max, live.policy());
        store.scripts.control = live.scripts.clone();
        store
    };
    (0..shards).map(store).collect()
}
