//! Admin actions that change the membership: leave, stay, forget and share. All except forget are forwarded to the
//! affected member. Replies are JSON on every transport.

use actix::{Handler, Message};
use serde_json::{Value, json};

use super::error::error;
use crate::actors::connection::handles::Handles;
use crate::actors::replication::{LinkError, PeerError, call_peer_within};
use crate::actors::ring::{Forget, Leave, Reshare, RingActor, Stay};
use crate::actors::runtime::query::ask;
use crate::base::id::NodeId;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::base::vec_map::VecMap;
use crate::cluster::plan::Share;
use crate::cluster::view::{Liveness, PeerIx};
use crate::protocol::native::{Answer, PeerRequest, frame};

/// Largest weight, as for `--weight`.
const WEIGHT_MAX: u16 = 1024;

/// Returns true if a test has started this process, and may make an actor panic or hang.
fn allows_faults() -> bool {
    std::env::var_os("_TRELLIS_TEST_FAULTS").is_some()
}

/// Carries out `path`, such as `v1/members/ID/leave`.
pub(super) async fn change(handles: &Handles, path: &str) -> (u16, Value) {
    match path {
        "debug/panic" if allows_faults() => {
            handles.local.stores[0].do_send(crate::actors::store::Panic);
            return (200, json!({ "panicked": true }));
        }
        "debug/hang" if allows_faults() => {
            handles.gossip.do_send(crate::actors::gossip::Hang);
            return (200, json!({ "hung": true }));
        }
        _ => {}
    }

    let (name, query) = path.split_once('?').unwrap_or((path, ""));
    let parts: Vec<&str> = name.split('/').collect();
    let ["v1", "members", id, action @ ("forget" | "leave" | "stay" | "share")] = parts[..] else {
        return (404, error("not_found", "no such action"));
    };
    let Ok(id) = id.parse::<NodeId>() else { return (400, error("bad_request", "not a node id")) };
    let view = handles.view.load_full();
    let Some((ix, peer)) = view.find(&id) else { return (404, error("not_found", "no such member")) };

    match action {
        "forget" => ask_ring(handles, || Forget(id.clone()), (200, json!({ "forgotten": true }))).await,
        "share" if ix == view.me => reshare(handles, query).await,
        "stay" if ix == view.me => ask_ring(handles, || Stay, (200, json!({ "leaving": false }))).await,
        // The status is 202, because the node's data has yet to move.
        _ if ix == view.me => ask_ring(handles, || Leave, (202, json!({ "leaving": true }))).await,
        _ if peer.liveness == Liveness::Down => {
            (409, error("conflict", &format!("`{id}` is down: `forget` takes it out of the ring")))
        }
        _ => forward(handles, ix, PeerRequest::Page(format!("POST {path}").as_bytes())).await,
    }
}

/// Changes this node's weight or zone, which starts a rebalance.
async fn reshare(handles: &Handles, query: &str) -> (u16, Value) {
    let share = match parameters(query, &["weight", "zone"]).and_then(|given| share_of(&given)) {
        Ok(share) if share == Share::default() => return (400, error("bad_request", "`weight` or `zone` is missing")),
        Ok(share) => share,
        Err(reason) => return (400, error("bad_request", &reason)),
    };
    ask_ring(handles, || Reshare(share.clone()), (200, json!({ "changed": true }))).await
}

/// Parses a query string that may contain each of `names` once. Values are names or numbers, so they are not unescaped.
pub(super) fn parameters<'a>(query: &'a str, names: &[&str]) -> Result<VecMap<&'a str, &'a str>, String> {
    let mut given = VecMap::new();
    for part in query.split('&').filter(|part| !part.is_empty()) {
        let (name, value) = part.split_once('=').unwrap_or((part, ""));
        if !names.contains(&name) {
            return Err(format!("unknown parameter; expected one of: {}", names.join(", ")));
        }
        if given.insert(name, value).is_some() {
            return Err(format!("`{name}` is given twice"));
        }
    }
    Ok(given)
}

/// Parses `weight` and `zone`. An empty zone clears the zone.
pub(super) fn share_of(given: &VecMap<&str, &str>) -> Result<Share, String> {
    let weight = given.get("weight").map(|text| match text.parse() {
        Ok(weight @ 0..=WEIGHT_MAX) => Ok(weight),
        _ => Err(format!("a weight is a number from 0 to {WEIGHT_MAX}")),
    });
    let zone = given.get("zone").map(|text| match *text {
        "" => Ok(None),
        text => text.parse().map(Some).map_err(|_| "invalid zone name".to_owned()),
    });
    Ok(Share { weight: weight.transpose()?, zone: zone.transpose()? })
}

/// Sends a change to the ring actor, and returns `accepted` if it is made.
async fn ask_ring<M>(handles: &Handles, change: impl Fn() -> M, accepted: (u16, Value)) -> (u16, Value)
where
    M: Message<Result = Result<(), String>> + Send + 'static,
    RingActor: Handler<M>,
{
    match ask(std::slice::from_ref(&handles.ring), change).await.pop() {
        Some(Ok(())) => accepted,
        Some(Err(reason)) => (409, error("conflict", &reason)),
        None => (503, unknown("no answer from: ring")),
    }
}

/// Builds an error body for an action whose outcome is unknown.
fn unknown(message: &str) -> Value {
    let mut body = error("unavailable", message);
    body["error"]["applied"] = "unknown".into();
    body
}

/// Forwards an admin request to `peer` and returns its reply.
pub(super) async fn forward(handles: &Handles, peer: PeerIx, request: PeerRequest<'_>) -> (u16, Value) {
    let answer = call_peer_within(&handles.local.replications[0], peer, request.to_call(), REQUEST_TIMEOUT);
    let payload = match answer.await {
        Ok(payload) => payload,
        Err(PeerError::Link(refused @ (LinkError::Unreachable | LinkError::Busy))) => {
            return (503, error("unavailable", &refused.to_string()));
        }
        Err(error) => return (503, unknown(&error.to_string())),
    };
    match frame::decode_answer(&payload) {
        Some(Answer::Admin { status, body }) if let Ok(body) = serde_json::from_slice(body) => (status, body),
        Some(Answer::Admin { .. }) => (503, unknown("invalid response from the member")),
        _ => (503, unknown("unexpected reply from the member")),
    }
}
