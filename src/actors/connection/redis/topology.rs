//! Serves `CLUSTER` commands by converting the view for `commands::session::topology`. `cluster::slots` assigns the
//! slots.

use std::sync::atomic::Ordering;

use crate::actors::connection::Incoming;
use crate::actors::connection::handles::Handles;
use crate::actors::store::shards::remix;
use crate::base::counters::Counter;
use crate::base::id::NodeId;
use crate::cluster::slots::{self, SlotRange};
use crate::cluster::view::{Liveness, Peer, PeerIx, View};
use crate::commands::properties::Special;
use crate::commands::session::Session;
use crate::commands::session::topology::{ClusterQuery, Health, Link, Node, Range, Topology, links};
use crate::commands::{Command, ParseError};
use crate::protocol::keyspace::Mode;
use crate::protocol::resp::value::Value;

/// The client library that asks for `CLUSTER SLOTS`.
///
/// Cluster clients add up `DBSIZE`, `KEYS` and `SCAN` over all primaries. They do so on connections that look like
/// those of plain clients, so a node cannot answer with only its own keys. Instead, each library gets a layout in which
/// it finds exactly one primary. Any layout is safe, because every node serves every key.
#[derive(Clone, Copy)]
pub(in crate::actors::connection) enum Client {
    /// Needs one role per address, and sends writes only to primaries.
    NodeRedis {
        connection_id: u64,
    },
    /// Keeps the first role that it sees for each node.
    RedisPy,
    Other,
}

impl Client {
    /// Identifies the library by the names that it sets when it connects.
    pub(in crate::actors::connection) fn of(session: &Session) -> Self {
        match session.lib_name() {
            library if library.starts_with(b"node-redis") => Self::NodeRedis { connection_id: session.id() },
            library if library.starts_with(b"redis-py") => Self::RedisPy,
            _ => Self::Other,
        }
    }

    fn layout(self, view: &View) -> Topology {
        let ranges = slots::ranges(view);
        match self {
            Self::NodeRedis { connection_id } => {
                topology(view, slots::with_one_primary(ranges, view.me, remix(connection_id)))
            }
            Self::RedisPy => topology(view, slots::all_introduced(slots::evened(ranges))),
            Self::Other => topology(view, slots::introduced(slots::evened(ranges))),
        }
    }
}

/// Replaces a `CLUSTER` command with the error of a standalone Redis, unless the node serves them.
#[cold]
pub(super) fn admit(handles: &Handles, command: &'static Command, parsed: &mut Incoming) {
    let live = &handles.live;
    let view = handles.view.load();
    if !live.services.cluster_commands.unwrap_or(view.expected_mode(live.mode) != Mode::Strong) {
        *parsed = Err(ParseError::late(command, "ERR This instance has cluster support disabled".into()));
    } else if command.special == Special::ClusterSlots && !handles.services().was_probed.swap(true, Ordering::Relaxed) {
        tracing::warn!(
            "a client has asked for the slots. A library that only probes, such as rueidis or StackExchange.Redis, now \
             restricts itself to one slot per command; --cluster-commands off prevents that"
        );
    }
}

/// Builds the reply to a `CLUSTER` subcommand.
pub(in crate::actors::connection) async fn answer(handles: &Handles, ask: ClusterQuery, client: Client) -> Value {
    let view = handles.view.load_full();
    match ask {
        ClusterQuery::Slots => client.layout(&view).slots(),
        ClusterQuery::Shards => whole(&view).shards(),
        ClusterQuery::Nodes => whole(&view).nodes(),
        ClusterQuery::Info => {
            let counters = handles.report().await.counters;
            whole(&view).info((counters.count(Counter::DatagramsSent), counters.count(Counter::Datagrams)))
        }
        ClusterQuery::MyId => Value::Bulk(handles.identity.node.cluster_id().into()),
        ClusterQuery::MyShardId => Value::Bulk(shard_id(&handles.identity.node).into()),
        ClusterQuery::Links => links(&open_links(handles, &view).await),
        ClusterQuery::Replicas(id) => whole(&view).replicas(&id),
        ClusterQuery::FailureReports(id) => whole(&view).failure_reports(&id),
    }
}

/// Each member is its own Redis shard, because no two members have the same roles for all slots.
fn shard_id(node: &NodeId) -> String {
    let mut id = node.cluster_id().into_bytes();
    id.reverse();
    String::from_utf8(id).expect("digits in any order")
}

fn whole(view: &View) -> Topology {
    topology(view, slots::ranges(view))
}

fn topology(view: &View, ranges: Vec<SlotRange>) -> Topology {
    let listed = || view.peers().filter(|(ix, _)| view.is_public(*ix) || *ix == view.me);
    let places: Vec<PeerIx> = listed().map(|(ix, _)| ix).collect();
    let place = |ix: &PeerIx| places.binary_search(ix).ok();
    let nodes = listed().map(|(ix, peer)| node(peer, slots::led_by(&ranges, ix).to_vec())).collect();
    let range = |range: &SlotRange| Range {
        first: range.first.0,
        last: range.last.0,
        serving: range.serving.iter().filter_map(place).collect(),
        absent: range.absent.iter().filter_map(place).collect(),
    };
    let me = place(&view.me).unwrap_or_default();
    Topology { nodes, me, ranges: ranges.iter().map(range).collect(), epoch: view.epoch }
}

fn node(peer: &Peer, leads: Vec<(u16, u16)>) -> Node {
    let (host, port) = peer.member.host_and_port();
    let health = match peer.liveness {
        Liveness::Alive => Health::Online,
        Liveness::Suspect => Health::Suspected,
        Liveness::Down => Health::Failed,
    };
    Node {
        id: peer.member.id.cluster_id(),
        host: if peer.member.is_outbound_only() { "" } else { host }.to_owned(),
        port,
        health,
        leads,
    }
}

/// Lists the outgoing links of all data arbiters.
async fn open_links(handles: &Handles, view: &View) -> Vec<Link> {
    let now_ms = handles.clock.unix_ms();
    let report = handles.report().await;
    let link = |link: &crate::actors::replication::OpenLink| {
        let age_ms = u64::try_from(link.age.as_millis()).unwrap_or(u64::MAX);
        Some(Link {
            node: view.peer(link.peer)?.member.id.cluster_id(),
            opened_ms: now_ms.saturating_sub(age_ms),
            queued_bytes: link.queued_bytes,
        })
    };
    report.replication.links.iter().filter_map(link).collect()
}
