//! Who a node is when it starts: its id, its life, whose time it goes by, and what it proves itself with. Exercised by every test that runs a node.

use std::net::SocketAddr;
use std::sync::Arc;

use ring::hmac;

use crate::config::Config;
use crate::net::tls::Tls;

use super::super::guard::Guard;
use super::super::identity::Identity;
use super::disk::Past;
use super::{StartError, World, settings, time};

/// The node that `config` tells of, reached at one of these; who it was in its `past`, if it has one. From then on the world's clock shows its cluster's time.
pub(super) async fn of(
    config: &Config,
    world: World,
    own: [SocketAddr; 2],
    past: Option<&Past>,
) -> Result<Identity, StartError> {
    let guard = Guard::new(&config.guard.secrets, &config.cluster_name)?;
    let tls = config.guard.tls.as_ref().map(|texts| Tls::new(texts, config.guard.insecure)).transpose()?.map(Arc::new);
    let known = past.and_then(|past| past.id.clone());
    let node = config.node_id.clone().or(known);
    let node = node.unwrap_or_else(|| settings::random_id(draw(world, 1), draw(world, 2)));
    tls.as_ref().map_or(Ok(()), |tls| tls.fits(&node))?;
    let cluster = config.cluster_name.clone();
    let mut identity = Identity { net: world.net, cluster, node, incarnation: 0, guard, tls };
    // Before anything is stamped, this life of the node included.
    time::go_by_cluster(&identity, world.clock, &config.seeds, own, past.map(Past::last_run).unwrap_or_default()).await;
    // The former life may have gone by a clock that was ahead.
    identity.incarnation = past.map_or(0, Past::next_life).max(world.clock.unix_ms());
    Ok(identity)
}

/// A number that follows from the world's seed, and tells neither it nor others: a node's id is public, what its store hashes with is not.
pub(super) fn draw(world: World, salt: u64) -> u64 {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &world.seed.to_le_bytes());
    let drawn = hmac::sign(&key, &salt.to_le_bytes());
    u64::from_le_bytes(*drawn.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}
