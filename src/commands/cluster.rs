//! Parses `CLUSTER`, `READONLY`, `READWRITE` and `ASKING`.
//!
//! Subcommands that reconfigure a Redis cluster are rejected: members join through a seed and the ring assigns slots.

use super::action::{ClusterQuery, SessionCommand};
use super::properties::Special;
use super::request::{ClusterOp, Request};
use super::spec::{Command, Parse};
use super::{Context, ErrorText, Parsed, for_session, integer, take};
use crate::base::slot::{SLOTS, Slot};
use crate::protocol::resp::Args;
use crate::protocol::resp::value::Value;

pub(super) const COMMANDS: &[Command] = &[
    Command::container("cluster", "cluster", "3.0.0", "A container for cluster commands").subcommands(&[
        cluster_query("cluster|slots", parse_query, "Get array of Cluster slot to node mappings")
            .special(Special::ClusterSlots),
        cluster_query("cluster|shards", parse_query, "Get array of cluster slots to node mappings")
            .special(Special::ClusterSlots),
        cluster_query("cluster|nodes", parse_query, "Get Cluster config for the node").special(Special::ClusterSlots),
        cluster_query("cluster|info", parse_query, "Provides info about Redis Cluster node state"),
        cluster_query(
            "cluster|links",
            parse_query,
            "Returns a list of the TCP links to and from peer nodes in the cluster",
        ),
        cluster_query("cluster|myid", parse_query, "Return the node id").tips(""),
        cluster_query("cluster|myshardid", parse_query, "Return the node shard id").tips(""),
        node_query("cluster|replicas", "List replica nodes of the specified master node"),
        node_query("cluster|slaves", "List replica nodes of the specified master node"),
        node_query("cluster|count-failure-reports", "Return the number of failure reports active for a given node"),
        subcommand("cluster|keyslot", 3, keyslot, "Returns the hash slot of the specified key"),
        subcommand(
            "cluster|countkeysinslot",
            3,
            count_in_slot,
            "Return the number of local keys in the specified hash slot",
        ),
        subcommand("cluster|getkeysinslot", 4, keys_in_slot, "Return local key names in the specified hash slot")
            .tips("nondeterministic_output"),
        change("cluster|addslots", -3),
        change("cluster|addslotsrange", -4),
        change("cluster|bumpepoch", 2),
        change("cluster|delslots", -3),
        change("cluster|delslotsrange", -4),
        change("cluster|failover", -2),
        change("cluster|flushslots", 2),
        change("cluster|forget", 3),
        change("cluster|meet", -4),
        change("cluster|replicate", 3),
        change("cluster|reset", -2),
        change("cluster|saveconfig", 2),
        change("cluster|set-config-epoch", 3),
        change("cluster|setslot", -4),
        Command::help("cluster|help", HELP, "@slow", "cluster", "5.0.0").special(Special::Cluster),
    ]),
    Command::new("readonly", 1, reply_ok)
        .about("cluster", "3.0.0", "O(1)", "Enables read queries for a connection to a cluster replica node")
        .flags("loading stale fast", "@fast @connection"),
    Command::new("readwrite", 1, reply_ok)
        .about("cluster", "3.0.0", "O(1)", "Disables read queries for a connection to a cluster replica node")
        .flags("loading stale fast", "@fast @connection"),
    Command::new("asking", 1, reply_ok)
        .about("cluster", "3.0.0", "O(1)", "Sent by cluster clients after an -ASK redirect")
        .flags("fast", "@fast @connection"),
];

/// Defines a query about the whole cluster.
const fn cluster_query(name: &'static str, parse: Parse, summary: &'static str) -> Command {
    subcommand(name, 2, parse, summary).tips("nondeterministic_output")
}

/// Defines a query about one node.
const fn node_query(name: &'static str, summary: &'static str) -> Command {
    subcommand(name, 3, parse_query, summary)
        .flags("admin stale", "@admin @slow @dangerous")
        .tips("nondeterministic_output")
}

const fn subcommand(name: &'static str, arity: i32, parse: Parse, summary: &'static str) -> Command {
    Command::new(name, arity, parse)
        .flags("stale", "@slow")
        .special(Special::Cluster)
        .about("cluster", "3.0.0", "O(N)", summary)
}

/// Defines a reconfiguration subcommand, which is always rejected.
const fn change(name: &'static str, arity: i32) -> Command {
    Command::new(name, arity, refused)
        .flags("admin stale no_async_loading", "@admin @slow @dangerous")
        .special(Special::Cluster)
        .about("cluster", "3.0.0", "O(1)", "Refused: members and slots are not assigned by hand")
}

fn parse_query(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let name = args[1].to_ascii_lowercase();
    let ask = match &name[..] {
        b"slots" => ClusterQuery::Slots,
        b"shards" => ClusterQuery::Shards,
        b"nodes" => ClusterQuery::Nodes,
        b"info" => ClusterQuery::Info,
        b"links" => ClusterQuery::Links,
        b"myid" => ClusterQuery::MyId,
        b"myshardid" => ClusterQuery::MyShardId,
        b"count-failure-reports" => ClusterQuery::FailureReports(take(args, 2)),
        _ => ClusterQuery::Replicas(take(args, 2)),
    };
    for_session(SessionCommand::Cluster(ask))
}

fn refused(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let name = String::from_utf8_lossy(&args[1]).to_uppercase();
    Err(format!("ERR CLUSTER {name} is not supported: members join by naming a seed and slots follow them").into())
}

/// Has no effect, because every node serves every key.
fn reply_ok(_: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    for_session(SessionCommand::Answer(Value::OK))
}

fn keyslot(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    for_session(SessionCommand::Answer(Value::Int(i64::from(Slot::of(&args[2]).0))))
}

fn slot(number: i64) -> Option<Slot> {
    u16::try_from(number).ok().filter(|slot| *slot < SLOTS).map(Slot)
}

fn count_in_slot(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let slot = slot(integer(&args[2])?).ok_or("ERR Invalid slot")?;
    Ok(Parsed::Request(Request::Cluster(ClusterOp::CountInSlot(slot))))
}

fn keys_in_slot(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let number = integer(&args[2])?;
    let count = integer(&args[3])?;
    let (Some(slot), Ok(count)) = (slot(number), u64::try_from(count)) else {
        return Err("ERR Invalid slot or number of keys".into());
    };
    Ok(Parsed::Request(Request::Cluster(ClusterOp::KeysInSlot { slot, count })))
}

const HELP: &[&str] = &[
    "COUNT-FAILURE-REPORTS <node-id>",
    "    Return number of failure reports for <node-id>.",
    "COUNTKEYSINSLOT <slot>",
    "    Return the number of keys in <slot>.",
    "GETKEYSINSLOT <slot> <count>",
    "    Return key names in a slot.",
    "INFO",
    "    Return information about the cluster.",
    "KEYSLOT <key>",
    "    Return the hash slot for <key>.",
    "MYID",
    "    Return the node id.",
    "MYSHARDID",
    "    Return the node's shard id.",
    "NODES",
    "    Return cluster configuration seen by node. Output format:",
    "    <id> <ip:port> <flags> <master> <pings> <pongs> <epoch> <link> <slot> ...",
    "REPLICAS <node-id>",
    "    Return <node-id> replicas.",
    "SLOTS",
    "    Return information about slots range mappings. Each range is made of:",
    "    start, end, master and replicas IP addresses, ports and ids",
    "SHARDS",
    "    Return information about slot range mappings and the nodes associated with them.",
    "LINKS",
    "    Return information about all network links between this node and its peers.",
    "    Output format is an array where each array element is a map containing attributes of a link",
];
