//! Serves `v1/plan`: parses a proposed membership change and renders the data movement from `cluster::plan` as JSON.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::error::error;
use super::membership::{forward, parameters, share_of};
use crate::actors::connection::handles::Handles;
use crate::base::id::NodeId;
use crate::base::vec_map::VecMap;
use crate::cluster::plan::{Change, Load, Moves, Plan, PlanError, Sizes, between, pending, ring_after};
use crate::cluster::ring::Ring;
use crate::cluster::view::View;
use crate::protocol::native::PeerRequest;

/// Default node ID for a planned join.
const JOINER: &str = "joiner";

/// Serves `v1/plan`. `rest` is the remaining path: empty, or a change such as `/leave/ID`.
pub(super) async fn plan(handles: &Handles, rest: &str) -> (u16, Value) {
    let view = handles.view.load_full();
    let held = view.claimed();
    let knows_more = |peer: &crate::cluster::view::Peer| !peer.member.held_now().is_empty();
    if held.is_empty()
        && let Some((other, _)) = view.others().find(|(ix, peer)| view.is_alive(*ix) && knows_more(peer))
    {
        // A gateway holds no data from which to estimate sizes.
        return forward(handles, other, PeerRequest::Page(format!("v1/plan{rest}").as_bytes())).await;
    }
    let change = match change_of(rest) {
        Ok(change) => change,
        Err(reason) => return (400, error("bad_request", &reason)),
    };
    let Ok(known) = handles.local.sizes(held).await else { return (503, error("unavailable", "the node is stopping")) };
    let sizes = Sizes::new(known.into_iter().map(|(partition, keys, bytes)| (partition, (keys, bytes))).collect());
    let Some(change) = change else { return (200, page(&view, &view.ring, pending(&view, &sizes))) };
    match ring_after(&view, &change) {
        Ok(after) => (200, page(&view, &after, between(&view.ring, &after, &sizes))),
        Err(unplanned @ PlanError::NoMember) => (404, error("not_found", &unplanned.to_string())),
        Err(unplanned) => (409, error("conflict", &unplanned.to_string())),
    }
}

/// Renders the data that each member receives and sends to reach the ring `after`.
fn page(view: &View, after: &Ring, plan: Plan) -> Value {
    let places = |ring: &Ring| ring.members().iter().map(|m| (m.id.clone(), m.places)).collect::<VecMap<_, _>>();
    let before = places(&view.ring);
    let then = places(after);
    let ids: BTreeSet<&NodeId> = before.keys().chain(then.keys()).chain(plan.keys()).collect();

    let load = |load: Load| json!({ "partitions": load.partitions, "keys": load.keys, "bytes": load.bytes });
    let member = |id: &&NodeId| {
        let Moves { gets, gives } = plan.get(*id).copied().unwrap_or_default();
        json!({
            "id": id.as_str(),
            "partitions_before": before.get(*id).copied().unwrap_or(0),
            "partitions_after": then.get(*id).copied().unwrap_or(0),
            "gets": load(gets),
            "gives": load(gives),
        })
    };
    let members: Vec<Value> = ids.iter().map(member).collect();

    let all = |of: fn(Load) -> u64| plan.values().map(|moves| of(moves.gets)).sum::<u64>();
    json!({
        "copies_before": view.ring.copies(),
        "copies_after": after.copies(),
        "moves": { "partitions": all(|l| l.partitions), "keys": all(|l| l.keys), "bytes": all(|l| l.bytes) },
        "members": members,
    })
}

/// Parses the path after `v1/plan`.
fn change_of(rest: &str) -> Result<Option<Change>, String> {
    let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
    let parts: Vec<&str> = path.split('/').collect();
    let id = |text: &str| text.parse::<NodeId>().map_err(|_| "not a node id".to_owned());
    let given = parameters(query, if parts == ["", "join"] { &["id", "weight", "zone"] } else { &["weight", "zone"] })?;
    let share = share_of(&given)?;
    Ok(Some(match parts[..] {
        [""] if given.is_empty() => return Ok(None),
        ["", "join"] => Change::Join { id: id(given.get("id").copied().unwrap_or(JOINER))?, share },
        ["", "leave" | "forget", who] if given.is_empty() => Change::Go(id(who)?),
        ["", "share", who] => Change::Share(id(who)?, share),
        _ => return Err("expected join, leave/ID, forget/ID or share/ID".into()),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::plan::Share;

    #[test]
    fn paths_and_parameters_name_a_change() {
        let id = |name: &str| name.parse::<NodeId>().unwrap();
        let share = |weight: Option<u16>, zone: Option<&str>| Share {
            weight,
            zone: zone.map(|zone| if zone.is_empty() { None } else { Some(zone.parse().unwrap()) }),
        };
        for (rest, expected) in [
            ("", None),
            ("/join", Some(Change::Join { id: id(JOINER), share: share(None, None) })),
            ("/join?id=x&weight=2&zone=b", Some(Change::Join { id: id("x"), share: share(Some(2), Some("b")) })),
            ("/leave/a", Some(Change::Go(id("a")))),
            ("/forget/a?", Some(Change::Go(id("a")))),
            ("/share/a?zone=", Some(Change::Share(id("a"), share(None, Some(""))))),
        ] {
            assert_eq!(change_of(rest), Ok(expected), "{rest}");
        }
    }

    #[test]
    fn invalid_paths_are_rejected() {
        for rest in [
            "?id=a",
            "/explode",
            "/leave",
            "/leave/",
            "/leave/a/b",
            "/leave/a?weight=2",
            "/share?weight=1",
            "/share/a?id=b",
            "/join?weight=1025",
            "/join?weight=-1",
            "/join?zone=a b",
            "/join?id=a&id=b",
            "/join?colour=red",
            "er",
        ] {
            assert!(change_of(rest).is_err(), "{rest}");
        }
    }
}
