//! Sends requests to the members: stores the rules on every member, and searches them for keys.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use super::requests::{Request, change_rules, members};
use crate::actors::connection::handles::Handles;
use crate::actors::control::error::{Error, Result};
use crate::actors::replication::call_peer;
use crate::actors::runtime::task::{join_all, try_join_all};
use crate::actors::strong::GroupClient;
use crate::base::error::STOPPING;
use crate::base::id::NodeId;
use crate::base::limits::REQUEST_TIMEOUT;
use crate::cluster::rules::RuleTable;
use crate::cluster::view::Liveness;
use crate::protocol::key_range::{KeyRange, Search, SearchCursor};
use crate::protocol::keyspace::{GroupId, Keyspace};
use crate::protocol::native::{Answer, PeerRequest, decode_payload, encode_payload, frame};
use crate::protocol::strong::call::Task;
use crate::storage::repair::key_state::KeyState;

const RETRY_DELAY: Duration = Duration::from_millis(25);

pub(super) fn unavailable(node: &NodeId, reason: impl Display) -> Error {
    Error::new(503, "unavailable", format!("changing a keyspace needs every member, but `{node}` {reason}"))
}

/// Sends a request until the member answers it or is known to be down.
pub(super) async fn ask<T: DeserializeOwned>(handles: &Handles, node: &NodeId, request: &Request) -> Result<T> {
    decode_payload(&ask_encoded(handles, node, request).await?)
        .map_err(|_| unavailable(node, "sent an invalid response"))
}

/// Like [`ask`], without decoding the response.
pub(super) async fn ask_encoded(handles: &Handles, node: &NodeId, request: &Request) -> Result<Vec<u8>> {
    let request = encode_payload(request);
    let failed = |line: &str| unavailable(node, format!("failed: {line}"));

    let attempts = async {
        if *node == handles.identity.node {
            return handles.answer_rules(&request).await.map_err(failed);
        }

        loop {
            let view = handles.view.load_full();
            if let Some((peer, member)) = view.find(node) {
                if member.liveness == Liveness::Down {
                    return Err(unavailable(node, "is down; start it or forget it"));
                }
                let call = PeerRequest::Keyspaces(&request).to_call();
                match call_peer(&handles.local.replications[0], peer, call).await.as_deref().map(frame::decode_answer) {
                    Ok(Some(Answer::Reply(reply))) => return Ok(reply.to_vec()),
                    Ok(Some(Answer::Failed(line))) => return Err(failed(line)),
                    _ => {}
                }
            }
            sleep(RETRY_DELAY).await;
        }
    };

    let deadline = handles.clock.monotonic() + REQUEST_TIMEOUT;
    handles.clock.timeout_at(deadline, attempts).await.map_err(|_| unavailable(node, "does not answer"))?
}

/// Merges the rules with each member, including those that only other members know yet. Returns a result for each.
pub(super) async fn exchange(handles: &Handles) -> Vec<Result<()>> {
    let request = Request::Merge(RuleTable::clone(&handles.view.load().rules));
    let mut known = members(handles);
    let mut asked = BTreeSet::new();
    let mut results = Vec::new();
    while asked != known {
        let calls = known.difference(&asked).map(async |node| {
            let (theirs, members): (RuleTable, BTreeSet<NodeId>) = ask(handles, node, &request).await?;
            change_rules(handles, move |rules| rules.merge(&theirs)).await.map(|()| members)
        });
        let replies = join_all(calls).await;
        asked.clone_from(&known);
        results.extend(replies.into_iter().map(|reply| reply.map(|members| known.extend(members))));
    }
    results
}

/// An [`exchange`] that must reach every member.
pub(super) async fn push(handles: &Handles) -> Result<()> {
    exchange(handles).await.into_iter().collect()
}

/// Returns true if there is a key that `rule` selects or would select.
pub(super) async fn has_keys(handles: &Handles, rule: &Keyspace) -> Result<bool> {
    let keyspaces = handles.view.load().keyspaces.clone();
    let range = KeyRange::of(rule, &keyspaces);
    let found = match keyspaces.active().find(|owner| owner.covers(rule)).filter(|owner| owner.shards > 0) {
        Some(owner) => try_join_all(owner.groups().map(|group| search_group(handles, group, &range))).await,
        None => try_join_all(members(handles).iter().map(|node| search_member(handles, node, &range))).await,
    };
    Ok(found?.contains(&true))
}

async fn search_member(handles: &Handles, node: &NodeId, range: &KeyRange) -> Result<bool> {
    let mut store = 0;
    let mut from = SearchCursor::default();
    while let Some(search) = ask(handles, node, &Request::Search { range: range.clone(), store, from }).await? {
        match search {
            Search::Found => return Ok(true),
            Search::NotFound => {
                store += 1;
                from = SearchCursor::default();
            }
            Search::Continue(next) => from = next,
        }
    }
    Ok(false)
}

async fn search_group(handles: &Handles, group: GroupId, range: &KeyRange) -> Result<bool> {
    // Reads leave no session, so the router ID does not matter.
    let client = GroupClient::new(handles.groups().ok_or(STOPPING)?.clone(), handles.local.replications[0].clone(), 0);
    let mut from = SearchCursor::default();
    loop {
        let task = Task::Search { range: range.clone(), from };
        let deadline = handles.clock.monotonic() + REQUEST_TIMEOUT;
        let reply = client.call(group, task, deadline).await?;
        match decode_payload(&reply.bytes).map_err(|error| Error::new(500, "internal", error))? {
            Search::Continue(next) => from = next,
            search => return Ok(matches!(search, Search::Found)),
        }
    }
}

/// Asks a member about its copy of a key.
pub(crate) async fn key_state(handles: &Handles, node: &NodeId, key: &[u8]) -> Result<Option<KeyState>> {
    ask(handles, node, &Request::KeyState(Bytes::copy_from_slice(key))).await
}
