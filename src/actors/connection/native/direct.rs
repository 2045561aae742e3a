//! Support for ring-aware clients, which send operations directly to the coordinator. Serves their routing table and
//! applies the client limits from which peers are exempt.

use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::actors::connection::ConnectionContext;
use crate::actors::connection::flow::pause;
use crate::actors::connection::handles::Settings;
use crate::actors::connection::redis::database;
use crate::base::counters::Counter;
use crate::base::item::OPTIONS_BYTES_MAX;
use crate::base::op::{Op, OpKind};
use crate::base::slot::Partition;
use crate::base::vec_map::VecMap;
use crate::cluster::view::{PeerIx, View};
use crate::commands::{causal, history, restore};
use crate::protocol::levels::{HAS_LEVELS, Levels};
use crate::protocol::native::{Answer, Routes, encode_payload};

/// Maximum members listed per partition. More would not help a client that can reach none of these.
const ROUTE_MEMBERS_MAX: usize = 8;

/// Applies the value size limit and `CLIENT PAUSE` to a native client's operations.
///
/// # Errors
/// Returns the error reply. Nothing is applied.
pub(in crate::actors::connection) async fn admit(
    context: &ConnectionContext,
    ops: &[Op],
    deadline: Instant,
) -> Result<(), String> {
    context.counters.borrow_mut().add(Counter::Commands, ops.len() as u64);
    check_value_sizes(ops, context.handles.settings.value_bytes_max)?;
    database::check_stored_keys(ops)?;
    for op in ops.iter().filter(|op| matches!(op.act, OpKind::Command { .. })) {
        if !restore::is_op(op) && !history::is_op(op) && !causal::is_op(op) {
            // Permissions and leases rely on the declared keys, which only a node may derive.
            return Err("ERR clients must send this operation as a Redis command, nothing was done".into());
        }
    }
    let writes = ops.iter().any(|op| op.act.writes());
    Ok(pause::wait_out_until(context, writes, deadline).await?)
}

fn check_value_sizes(ops: &[Op], value_bytes_max: usize) -> Result<(), String> {
    let overhead = |op: &Op| if matches!(op.act, OpKind::Item(_)) { OPTIONS_BYTES_MAX } else { 0 };
    match ops.iter().any(|op| op.value.len() > value_bytes_max + overhead(op) && !restore::is_op(op)) {
        true => Err(format!("ERR a value may have at most {value_bytes_max} bytes, nothing was done")),
        false => Ok(()),
    }
}

/// Replies with the routing table, unless its fingerprint equals `known`.
pub(in crate::actors::connection) fn routes(view: &View, settings: &Settings, known: u64, reply: &impl Fn(Answer<'_>)) {
    let levels = encode_payload(&Levels::new(&view.keyspaces));
    if known == HAS_LEVELS {
        return reply(Answer::Reply(&levels));
    }

    let mut indexes: VecMap<PeerIx, u16> = VecMap::new();
    let mut routes = Routes {
        mark: 0,
        epoch: view.epoch,
        level: settings.consistency,
        value_bytes_max: settings.value_bytes_max as u64,
        members: Vec::new(),
        serving: Vec::new(),
    };
    let public_peers = view.peers().filter(|(ix, _)| view.is_public(*ix));
    for (index, (ix, peer)) in (0u16..).zip(public_peers) {
        indexes.insert(ix, index);
        routes.members.push(&peer.member.address);
    }

    let leader = view.leader_for_clients().filter(|_| view.keyspaces.has_only_main_shard()).map(|(ix, _)| ix);
    let members_for = |partition| {
        let others = view.route(partition).serving.iter().filter(|peer| Some(**peer) != leader);
        let serving = leader.iter().filter(|leader| view.is_alive(**leader)).chain(others).take(ROUTE_MEMBERS_MAX);
        // The client has a request relayed if its coordinator is outbound-only. Another replica must not execute it.
        serving.map_while(|peer| indexes.get(peer).copied()).collect()
    };
    routes.serving = Partition::all().map(members_for).collect();

    // Fingerprint 0 means that the client has no table.
    routes.mark = xxh3_64(&encode_payload(&routes)).max(1);
    if view.keyspaces.sets_levels() {
        routes.mark = (routes.mark ^ xxh3_64(&levels)) | HAS_LEVELS | 1;
    }

    if routes.mark == known { reply(Answer::Done) } else { reply(Answer::Routes(routes)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::item::ItemOpKind;
    use bytes::Bytes;

    #[test]
    fn value_limit_excludes_item_options() {
        let op = |act, bytes| Op { key: Bytes::new(), act, value: vec![0; bytes].into() };
        assert!(check_value_sizes(&[op(OpKind::Get, 0), op(OpKind::Append, 10)], 10).is_ok());
        assert!(check_value_sizes(&[op(OpKind::Get, 0), op(OpKind::Append, 11)], 10).unwrap_err().starts_with("ERR "));
        assert!(check_value_sizes(&[op(OpKind::Item(ItemOpKind::Put), 10 + OPTIONS_BYTES_MAX)], 10).is_ok());
        assert!(check_value_sizes(&[op(OpKind::Item(ItemOpKind::Put), 11 + OPTIONS_BYTES_MAX)], 10).is_err());
    }
}
