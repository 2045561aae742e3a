//! Finds out whether two processes have one node ID, and makes the later one yield.
//!
//! A starting node asks before it joins. If the earlier process cannot answer then, it acts when it learns of the later.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::error::error;
use super::membership::forward;
use crate::actors::connection::handles::Handles;
use crate::actors::paths::Dialer;
use crate::actors::runtime::ending::Ending;
use crate::actors::runtime::wait::wait_until_async;
use crate::base::id::NodeId;
use crate::cluster::membership::Member;
use crate::net::client::{Client, ClientError};
use crate::protocol::native::{Answer, Ask, PeerRequest};

/// The page that describes this process. With `/ID/ADDRESS`, it describes that member unless it is at that address.
pub(crate) const PROCESS_PAGE: &str = "process";
/// Followed by the uptime of the sender, which has this node's ID.
pub(super) const YIELD_ACTION: &str = "process/yield/";
/// Longest wait for another process.
pub(crate) const ANSWER_MAX: Duration = Duration::from_millis(400);
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// A process stops within this time.
const STOP_MAX: Duration = Duration::from_secs(10);

/// A process that has just answered. Release 0.4.0 says nothing more about itself.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Process {
    pub(crate) address: String,
    pub(crate) is_stopping: bool,
    pub(crate) bootstrap: Option<u64>,
}

/// Returns `None` unless the page has status 200.
pub(crate) async fn read_page(client: &mut Client, request: &str) -> Result<Option<Value>, ClientError> {
    let read = |answer: Answer<'_>| match answer {
        Answer::Admin { status, body } => Some(if status == 200 { serde_json::from_slice(body).ok() } else { None }),
        _ => None,
    };
    client.ask(Ask::Admin(request.as_bytes()), read).await
}

/// Serves [`PROCESS_PAGE`], which `rest` follows.
pub(super) async fn page(handles: &Handles, rest: &str) -> (u16, Value) {
    let view = handles.view.load_full();
    let (id, own_address) =
        rest.trim_start_matches('/').split_once('/').unwrap_or((handles.identity.node.as_str(), ""));
    let member = id.parse().ok().and_then(|id: NodeId| view.find(&id));
    let Some((ix, peer)) = member.filter(|(ix, peer)| view.may_answer(*ix) && peer.member.address != own_address)
    else {
        return (404, error("not_found", "no such process"));
    };
    let address = peer.member.address.clone();
    let bootstrap = view.bootstrap();
    let is_stopping = if ix == view.me {
        handles.services().drain.has_begun()
    } else {
        let page = forward(handles, ix, PeerRequest::Page(PROCESS_PAGE.as_bytes()));
        match timeout(handles.clock.allow(ANSWER_MAX, 4), page).await {
            Ok((200 | 404, page)) => page["is_stopping"] == true,
            _ => return (404, error("not_found", "the process does not answer")),
        }
    };
    (200, json!(Process { address, is_stopping, bootstrap }))
}

/// Serves [`YIELD_ACTION`], which `rest` follows.
pub(super) fn yield_if_later(handles: &Handles, rest: &str) -> (u16, Value) {
    let Some((Ok(uptime_ms), address)) = rest.split_once('/').map(|(ms, address)| (ms.parse(), address)) else {
        return (400, error("bad_request", "expected an uptime and an address"));
    };
    let is_later = handles.clock.uptime() < Duration::from_millis(uptime_ms);
    if is_later {
        handles.end(Ending::Yield(address.escape_debug().to_string()));
    }
    (200, json!({ "yields": is_later || handles.services().drain.has_begun() }))
}

/// Runs for as long as the node does.
pub(crate) async fn defend_id(handles: Handles, own_address: String) {
    let dialer = Dialer::direct(handles.identity.clone(), handles.clock.round_trip);
    let other = loop {
        sleep(CHECK_EVERY).await;
        let record = handles.view.load().find(&handles.identity.node).map(|(_, me)| me.member.clone());
        let is_other =
            |member: &Member| member.incarnation > handles.identity.incarnation && member.address != own_address;
        let Some(record) = record.filter(|member| is_other(member) && !handles.services().drain.has_begun()) else {
            continue;
        };
        let request = format!("POST {YIELD_ACTION}{}/{own_address}", handles.clock.uptime().as_millis());
        match ask_duplicate(&dialer, &record.address, &request).await.and_then(|page| page["yields"].as_bool()) {
            Some(true) => break record.address,
            Some(false) => return handles.end(Ending::Yield(record.address)),
            None => {}
        }
    };
    tracing::warn!(address = other, "a later process with this node's ID yields; restarting to take the ID back");
    let until = handles.clock.monotonic() + STOP_MAX;
    let is_over = async || ask_duplicate(&dialer, &other, PROCESS_PAGE).await.is_none() || handles.clock.is_past(until);
    wait_until_async(CHECK_EVERY, &|| Box::pin(is_over())).await;
    handles.end(Ending::Restart);
}

/// Sends a request to the process at `address`, if that has this node's ID.
async fn ask_duplicate(dialer: &Dialer, address: &str, request: &str) -> Option<Value> {
    let ask = async {
        let any = SocketAddr::from(([0, 0, 0, 0], 0));
        let mut client =
            dialer.client(*dialer.identity.net.resolve_for(any, address).await.ok()?.first()?).await.ok()?;
        if client.welcomed.node != dialer.identity.node.as_str() {
            return None;
        }
        read_page(&mut client, request).await.ok()?
    };
    timeout(dialer.round_trip.allow(ANSWER_MAX, 10), ask).await.ok()?
}

impl Handles {
    /// Asks the program that runs the node to stop it.
    pub(super) fn end(&self, ending: Ending) {
        if matches!(ending, Ending::Yield(_)) {
            self.view.load().standby.yield_id();
        }
        if self.services().ending.set(ending).is_ok() {
            self.departed.notify_one();
        }
    }
}
