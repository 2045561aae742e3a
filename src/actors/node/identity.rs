//! Determines a starting node's ID, incarnation and credentials.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::join;
use ring::hmac;

use super::disk::Recovered;
use super::duplicate::{self, Addresses};
use super::{CannotJoin, StartError, World, time};
use crate::actors::paths::Dialer;
use crate::actors::ring::{feature_table, known_incarnation};
use crate::actors::runtime::auth::Authenticator;
use crate::actors::runtime::identity::Identity;
use crate::actors::runtime::task::join_all;
use crate::base::feature::Feature;
use crate::base::id::NodeId;
use crate::cluster::features::{FeatureTable, UPGRADE_PATH};
use crate::config::{Config, Services};
use crate::net::tls::Tls;

const NEEDS_PATHS: &str = "--outbound-only needs release 0.3.0 or later on every member";

/// Builds the identity from `config` and any recovered state, and sets the clock to cluster time. Fails if the node
/// must not join.
pub(super) async fn of(
    config: &Config,
    world: World,
    at: &Addresses<'_>,
    services: &Services,
    recovered: Option<&Recovered>,
) -> Result<Identity, StartError> {
    let own = at.own;
    let previous = services.previous_password.as_ref();
    let guard = Authenticator::with_previous(&config.guard.secrets, previous, &config.cluster_name)?;
    let tls = |texts| Tls::with_versions(texts, config.guard.insecure, services.accepts_tls_1_2);
    let tls = config.guard.tls.as_ref().map(tls).transpose()?.map(Arc::new);

    let known = recovered.and_then(|recovered| recovered.id.clone());
    let node = config.node_id.clone().or(known);
    let node = node.unwrap_or_else(|| random_id(derive_seed(world, 1), derive_seed(world, 2)));
    tls.as_ref().map_or(Ok(()), |tls| tls.fits(&node))?;
    let cluster = config.cluster_name.clone();
    let mut identity = Identity { net: world.net, cluster, node, incarnation: 0, guard, tls };

    // Correct the clock before any timestamp is taken, including the incarnation.
    let last_run = recovered.map(Recovered::last_run).unwrap_or_default();
    let dialer = Dialer::direct(identity.clone(), world.clock.round_trip);
    let adopt_time = time::adopt_cluster_time(&dialer, world.clock, &config.seeds, own, last_run);
    let members = join(adopt_time, check_releases(&dialer, &config.seeds, own, services.is_outbound_only)).await.1?;
    Box::pin(duplicate::check(&dialer, config, services, at, recovered, &members)).await?;

    // The previous incarnation's clock may have been ahead.
    identity.incarnation = recovered.map_or(0, Recovered::next_incarnation).max(world.clock.unix_ms());
    if world.clock.moved_ms() < 0 && recovered.is_none_or(|disk| disk.id.is_none()) {
        // This machine's clock is ahead, and only the other members know whether an earlier incarnation used it.
        let ask = async |seed: &str| {
            known_incarnation(&dialer, *world.net.resolve_for(own[0], seed).await.ok()?.first()?).await
        };
        let known =
            join_all(config.seeds.iter().map(|seed| tokio::time::timeout(time::query_timeout(&dialer), ask(seed))))
                .await;
        identity.incarnation =
            known.into_iter().flatten().flatten().map(|last| last + 1).fold(identity.incarnation, u64::max);
    }
    Ok(identity)
}

/// Builds a UUID node ID from random bits.
fn random_id(high: u64, low: u64) -> NodeId {
    let id = uuid::Builder::from_random_bytes(((u128::from(high) << 64) | u128::from(low)).to_be_bytes()).into_uuid();
    id.to_string().parse().expect("a UUID is a valid name")
}

/// Fails if a seed or one of its members runs release 0.1.0, because this node would split their cluster. A cluster
/// that has moved on excludes such a node instead. An outbound-only node also needs seeds that can tunnel its gossip.
///
/// Returns the addresses of the seeds that know a member with this node's ID.
async fn check_releases(
    dialer: &Dialer,
    seeds: &[String],
    own: [SocketAddr; 2],
    is_outbound_only: bool,
) -> Result<Vec<SocketAddr>, StartError> {
    let queries = seeds.iter().take(time::QUERIED_MAX).map(|seed| async move {
        let address = time::resolve_seed(&dialer.identity, own, seed).await?;
        let ask = async {
            let mut client = dialer.client(address).await.ok()?;
            Some((seed, feature_table(&mut client).await.ok()?, client.welcomed.node, address))
        };
        tokio::time::timeout(time::query_timeout(dialer), ask).await.ok()?
    });
    let tables: Vec<_> = join_all(queries).await.into_iter().flatten().collect();

    let has_moved_on = tables.iter().flat_map(|(_, table, ..)| table).any(FeatureTable::excludes_0_1_0);
    let outdated = tables.iter().find_map(|(seed, table, ..)| match table {
        Some(table) => table.member_of_0_1_0().map(|id| format!("the cluster of member `{id}`")),
        None => Some((*seed).clone()),
    });
    let lacks_paths = tables.iter().find_map(|(seed, table, node, _)| {
        (is_outbound_only && table.as_ref()?.lacks(node, Feature::Paths)).then(|| ((*seed).clone(), NEEDS_PATHS))
    });

    match outdated.filter(|_| !has_moved_on).map(|what| (what, UPGRADE_PATH)).or(lacks_paths) {
        Some((what, reason)) => Err(StartError::Listen { what, error: io::Error::other(CannotJoin(reason.into())) }),
        None => {
            let knows_id = |table: &FeatureTable| table.has_member(&dialer.identity.node);
            Ok(tables.iter().filter(|(_, table, ..)| table.as_ref().is_some_and(knows_id)).map(|seed| seed.3).collect())
        }
    }
}

/// Derives a number that reveals neither the seed nor other derived numbers. The node ID is public, but hash seeds must
/// stay secret.
pub(super) fn derive_seed(world: World, salt: u64) -> u64 {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &world.seed.to_le_bytes());
    let tag = hmac::sign(&key, &salt.to_le_bytes());
    u64::from_le_bytes(*tag.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}
