//! The keyspace requests of `Ask::Rules`, and how this node answers them. The types are a wire format.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::actors::connection::flow::drain::wait_for_ops;
use crate::actors::connection::handles::Handles;
use crate::actors::control::error::Error;
use crate::actors::runtime::visit::visit;
use crate::actors::store::ReadChunk;
use crate::actors::store::conversion::keys_to_copy;
use crate::actors::store::shards::read_store;
use crate::base::entry::Entry;
use crate::base::error;
use crate::base::eviction::Eviction;
use crate::base::hlc::UnixMs;
use crate::base::id::NodeId;
use crate::base::memory::unevictable_bytes_max;
use crate::base::reply::STOPPING;
use crate::base::slot::Partition;
use crate::cluster::rules::RuleTable;
use crate::protocol::chunk::Cursor;
use crate::protocol::key_range::{KeyRange, SearchCursor};
use crate::protocol::native::{decode_payload, encode_payload};

/// The interval between the heartbeats of a conversion.
pub(super) const HEARTBEAT_EVERY: Duration = Duration::from_millis(200);
/// How long clients are paused at most, and how long their requests in flight may take to finish.
const PAUSE_MAX: Duration = Duration::from_millis(1_500);
const DRAIN_MAX: Duration = Duration::from_millis(500);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
const UNREADABLE: &str = "ERR values cannot be read from disk";

/// An encoded response, or a reply line.
type Response = Result<Vec<u8>, &'static str>;

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// Answered with the merged rules, once they are on disk, and the IDs of the members.
    Merge(RuleTable),
    /// Answered with a `Search`, or with `None` if there is no such store.
    Search {
        range: KeyRange,
        store: usize,
        from: SearchCursor,
    },
    /// Answered with a `KeyState`, or with `None` if the Raft replica is not running.
    KeyState(Bytes),
    Values(ValueRequest),
    Conversion(ConversionRequest),
    /// Answered with a [`Capacity`].
    Capacity,
}

#[derive(Serialize, Deserialize)]
pub(super) enum ValueRequest {
    /// Answered with an optional entry for each of the leading keys. That of a large value is a reference.
    Entries(Vec<Bytes>),
    /// Answered with an optional encoded `Chunk`.
    Chunk(Bytes, Cursor),
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum ConversionRequest {
    /// Keeps the member from dropping the rule.
    Heartbeat {
        rule: u64,
        pause_writes_ms: u64,
    },
    /// Answered with the number of stores.
    BeginRound {
        rule: u64,
        range: KeyRange,
        round: u32,
    },
    /// Answered with `KeysToCopy`.
    NextKeys {
        rule: u64,
        store: usize,
        page: u64,
    },
    /// Answered with the end of the pause, and whether the requests in flight have finished.
    PauseClients,
    ResumeClients(UnixMs),
    DropStaleCopies,
}

/// What a member can contribute to the main shard.
#[derive(Serialize, Deserialize)]
pub(super) struct Capacity {
    /// The leaderless data, and the number of partitions that it is from.
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) partitions: u16,
    /// What the memory limit leaves.
    pub(super) free_memory: Option<u64>,
    pub(super) free_disk: Option<u64>,
    pub(super) offloads: bool,
    pub(super) names_policy: bool,
}

impl Handles {
    /// Answers an encoded [`Request`].
    pub(crate) async fn answer_rules(&self, request: &[u8]) -> Response {
        match decode_payload(request).map_err(|_| "ERR invalid rules request")? {
            Request::Merge(theirs) => {
                change_rules(self, move |rules| rules.merge(&theirs)).await.map_err(|_| STOPPING)?;
                let reply = encode_payload(&(&*self.view.load().rules, members(self)));
                let Some(disk) = &self.disk else { return Ok(reply) };
                let (done, synced) = oneshot::channel();
                disk.sync(Box::new(move |result| _ = done.send(result.is_ok())));
                if synced.await == Ok(true) { Ok(reply) } else { Err("ERR cannot write to the data directory") }
            }
            Request::KeyState(key) => {
                let group = self.view.load().keyspaces.group_of(&key);
                let store = self.local.store_of(Partition::of(&key));
                Ok(encode_payload(&match group.zip(self.groups()) {
                    Some((group, groups)) => groups.key_state(group, key).await,
                    None => read_store(store, move |core, now| core.inspect(&key, now)).await.ok(),
                }))
            }
            Request::Capacity => Ok(encode_payload(&capacity(self).await.ok_or(STOPPING)?)),
            Request::Values(request) => answer_values(self, request).await,
            Request::Conversion(request) => answer_conversion(self, request).await,
            Request::Search { range, store, from } => Ok(encode_payload(&match self.local.stores.get(store) {
                Some(store) => {
                    let found = read_store(store, move |core, now| core.search(&range, from, now));
                    Some(found.await.map_err(|_| STOPPING)?)
                }
                None => None,
            })),
        }
    }
}

async fn answer_values(handles: &Handles, request: ValueRequest) -> Response {
    match request {
        ValueRequest::Entries(keys) => {
            let entries = handles.local.peek(keys).await.map_err(|_| STOPPING)?.map_err(|_| UNREADABLE)?;
            Ok(encode_payload(&Vec::from_iter(entries.iter().map(|entry| entry.as_ref().map(Entry::as_ref)))))
        }
        ValueRequest::Chunk(key, cursor) => {
            let chunk = handles.local.store_of(Partition::of(&key)).send(ReadChunk { key, cursor });
            Ok(encode_payload(&chunk.await.map_err(|_| STOPPING)?.map_err(|_| UNREADABLE)?.map(Bytes::from)))
        }
    }
}

async fn answer_conversion(handles: &Handles, request: ConversionRequest) -> Response {
    const MISSED_CHANGES: &str = "ERR the node restarted, or keys were flushed or moved, during the conversion";
    let local = &handles.local;

    match request {
        ConversionRequest::Heartbeat { rule, pause_writes_ms } => {
            handles.live.keyspaces.lock().heartbeats.insert(rule, handles.clock.monotonic());
            if pause_writes_ms > 0 {
                handles.pause_clients(Duration::from_millis(pause_writes_ms).min(HEARTBEAT_EVERY), true);
            }
        }
        ConversionRequest::BeginRound { rule, range, round } => {
            let is_complete = local.begin_round(rule, range, round).await.map_err(|_| STOPPING)?;
            return if is_complete { Ok(encode_payload(&local.stores.len())) } else { Err(MISSED_CHANGES) };
        }
        ConversionRequest::NextKeys { rule, store, page } => {
            let keys = keys_to_copy(local.stores.get(store).ok_or(MISSED_CHANGES)?, rule, page).await;
            return keys.map_err(|_| STOPPING)?.map(|keys| encode_payload(&keys)).ok_or(MISSED_CHANGES);
        }
        ConversionRequest::PauseClients => {
            let until = handles.pause_clients(handles.clock.allow(PAUSE_MAX, 8), false);
            let drained = timeout(handles.clock.allow(DRAIN_MAX, 3), wait_for_ops(handles, DRAIN_POLL_INTERVAL));
            return Ok(encode_payload(&(until, drained.await.is_ok())));
        }
        ConversionRequest::ResumeClients(until) => handles.resume_clients(until),
        ConversionRequest::DropStaleCopies => local.drop_stale_copies().await.map_err(|_| STOPPING)?,
    }
    Ok(Vec::new())
}

async fn capacity(handles: &Handles) -> Option<Capacity> {
    let live = &handles.live;
    let owned = handles.view.load().owned();
    let sizes = handles.local.sizes(owned).await.ok()?;
    let free_memory = |limit| unevictable_bytes_max(limit).saturating_sub(live.memory.total().bytes) as u64;
    Some(Capacity {
        keys: sizes.iter().map(|(_, keys, _)| keys).sum(),
        bytes: sizes.iter().map(|(.., bytes)| bytes).sum(),
        partitions: owned.count(),
        free_memory: live.memory.limit().map(free_memory),
        free_disk: handles.disk.as_ref().map(|disk| disk.space().free_bytes()),
        offloads: live.eviction() == Eviction::Disk,
        names_policy: live.shard_policy().eviction.evicts(),
    })
}

/// Changes this node's rules. Gossip spreads the change, and `push` waits for it.
pub(super) async fn change_rules<T: Send + 'static>(
    handles: &Handles,
    change: impl FnOnce(&mut RuleTable) -> T + Send + 'static,
) -> Result<T, Error> {
    Ok(visit(&handles.ring, |ring| ring.change_rules(change)).await.map_err(|_| error::STOPPING)?)
}

pub(super) fn members(handles: &Handles) -> BTreeSet<NodeId> {
    let view = handles.view.load();
    view.current_members().map(|(_, peer)| &peer.member).filter(|m| !m.is_tombstone()).map(|m| m.id.clone()).collect()
}
