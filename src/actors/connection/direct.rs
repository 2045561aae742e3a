//! Support for ring-aware clients, which send operations directly to the coordinator. Serves their routing table and
//! applies the client limits from which peers are exempt.

use std::collections::BTreeMap;

use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::counters::Counter;
use crate::base::feature::Feature;
use crate::base::item::TERMS_BYTES_MAX;
use crate::base::op::{Act, Op};
use crate::base::slot::Partition;
use crate::cluster::view::{PeerIx, View};
use crate::protocol::native::{Answer, Routes, encode_payload};

use super::handles::Settings;
use super::{Door, pause};

/// Maximum members listed per partition. More would not help a client that can reach none of these.
const SERVING_TOLD_MAX: usize = 8;

/// Applies the value size limit and `CLIENT PAUSE` to a native client's operations.
///
/// # Errors
/// Returns the error reply. Nothing is applied.
pub(super) async fn admit(door: &Door, ops: &[Op], deadline: Instant) -> Result<(), String> {
    door.counters.borrow_mut().add(Counter::Commands, ops.len() as u64);
    too_long(ops, door.handles.settings.value_bytes_max)?;
    if ops.iter().any(|op| matches!(op.act, Act::Command { .. })) {
        require_generic_commands(door)?;
    }
    let writes = ops.iter().any(|op| op.act.writes());
    Ok(pause::wait_out_until(door, writes, deadline).await?)
}

/// Returns an error line unless every member supports [`Act::Command`].
pub(super) fn require_generic_commands(door: &Door) -> Result<(), String> {
    let supported = door.handles.view.load().require(Feature::Commands);
    supported.map_err(|reason| format!("ERR this command is disabled until every member supports it: {reason}"))
}

fn too_long(ops: &[Op], value_bytes_max: usize) -> Result<(), String> {
    let besides = |op: &Op| if matches!(op.act, Act::Item(_)) { TERMS_BYTES_MAX } else { 0 };
    match ops.iter().any(|op| op.value.len() > value_bytes_max + besides(op)) {
        true => Err(format!("ERR a value may have at most {value_bytes_max} bytes, nothing was done")),
        false => Ok(()),
    }
}

/// Replies with the routing table, unless its fingerprint equals `known`.
pub(super) fn routes(view: &View, settings: &Settings, known: u64, reply: &impl Fn(Answer<'_>)) {
    let mut places: BTreeMap<PeerIx, u16> = BTreeMap::new();
    let mut routes = Routes {
        mark: 0,
        epoch: view.epoch,
        level: settings.consistency,
        value_bytes_max: settings.value_bytes_max as u64,
        members: Vec::new(),
        serving: Vec::new(),
    };
    for (place, (ix, peer)) in (0u16..).zip(view.peers()) {
        places.insert(ix, place);
        routes.members.push(&peer.member.address);
    }
    let told = |partition| {
        let serving = view.route(partition).serving.iter().take(SERVING_TOLD_MAX);
        serving.filter_map(|peer| places.get(peer).copied()).collect()
    };
    routes.serving = Partition::all().map(told).collect();
    // Fingerprint 0 means that the client has no table.
    routes.mark = xxh3_64(&encode_payload(&routes)).max(1);
    if routes.mark == known { reply(Answer::Done) } else { reply(Answer::Routes(routes)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::item::ItemAct;
    use bytes::Bytes;

    #[test]
    fn value_limit_excludes_item_options() {
        let op = |act, bytes| Op { key: Bytes::new(), act, value: vec![0; bytes].into() };
        assert!(too_long(&[op(Act::Get, 0), op(Act::Append, 10)], 10).is_ok());
        assert!(too_long(&[op(Act::Get, 0), op(Act::Append, 11)], 10).unwrap_err().starts_with("ERR "));
        assert!(too_long(&[op(Act::Item(ItemAct::Put), 10 + TERMS_BYTES_MAX)], 10).is_ok());
        assert!(too_long(&[op(Act::Item(ItemAct::Put), 11 + TERMS_BYTES_MAX)], 10).is_err());
    }
}
