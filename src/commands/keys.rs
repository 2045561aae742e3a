//! Commands on keys of any type, and commands that list keys.

use super::properties::{Class, Proof};
use super::request::{ClusterOp, Gather, Request};
use super::store::{Access, CommandResult, Reply, Transaction};
use super::{Command, Context, ErrorText, Parsed, SYNTAX, check_length, integer, is, one, take};
use crate::base::encoding::CollectionType;
use crate::base::limits::PATTERN_BYTES_MAX;
use crate::base::notify::Classes;
use crate::base::op::{Op, OpKind};
use crate::protocol::key_query::{Action, KeyQuery};
use crate::protocol::resp::{Args, number};

/// The default `COUNT` of `SCAN`.
const SCAN_COUNT_DEFAULT: u64 = 10;

pub(super) const COMMANDS: &[Command] = &[
    Command::new("del", -2, |args, _| Ok(sum_over_keys(args, OpKind::Delete)))
        .about("generic", "1.0.0", "O(N)", "Delete a key")
        .on_keys(Class("write", "@keyspace @write @slow"), -1, "RM delete")
        .tips("request_policy:multi_shard response_policy:agg_sum")
        .proof(Proof::KeyCount),
    Command::new("unlink", -2, |args, _| Ok(sum_over_keys(args, OpKind::Delete)))
        .about("generic", "4.0.0", "O(1)", "Delete a key asynchronously in another thread")
        .on_keys(Class("write fast", "@keyspace @write @fast"), -1, "RM delete")
        .tips("request_policy:multi_shard response_policy:agg_sum")
        .proof(Proof::KeyCount),
    Command::new("exists", -2, |args, _| Ok(sum_over_keys(args, OpKind::Exists)))
        .about("generic", "1.0.0", "O(N)", "Determine if a key exists")
        .on_keys(Class("readonly fast", "@keyspace @read @fast"), -1, "RO")
        .tips("request_policy:multi_shard response_policy:agg_sum"),
    Command::new("type", 2, |args, _| Ok(one(take(args, 1), OpKind::Type)))
        .about("generic", "1.0.0", "O(1)", "Determine the type stored at key")
        .on_key(Class("readonly fast", "@keyspace @read @fast"), "RO"),
    Command::new("touch", -2, |args, _| Ok(sum_over_keys(args, OpKind::Touch)))
        .about("generic", "3.2.1", "O(N)", "Alters the last access time of a key(s)")
        .on_keys(Class("readonly fast", "@keyspace @read @fast"), -1, "RO")
        .tips("request_policy:multi_shard response_policy:agg_sum"),
    Command::new("keys", 2, keys_matching)
        .about("generic", "1.0.0", "O(N)", "Find all keys matching the given pattern")
        .flags("readonly", "@keyspace @read @slow @dangerous")
        .tips("request_policy:all_shards nondeterministic_output_order"),
    Command::new("scan", -2, scan)
        .about("generic", "2.8.0", "O(1)", "Incrementally iterate the keys space")
        .flags("readonly", "@keyspace @read @slow")
        .tips("nondeterministic_output request_policy:special"),
    Command::new("randomkey", 1, |_, _| Ok(Parsed::Request(Request::Cluster(ClusterOp::RandomKey))))
        .about("generic", "1.0.0", "O(1)", "Return a random key from the keyspace")
        .flags("readonly", "@keyspace @read @slow")
        .tips("request_policy:all_shards nondeterministic_output"),
];

/// Builds one operation per key. The reply is the sum of their results.
fn sum_over_keys(args: &mut Args, act: OpKind) -> Parsed {
    if args.len() == 2 {
        return one(take(args, 1), act);
    }
    let ops = args.drain(1..).map(|key| Op::new(key, act)).collect();
    Parsed::Request(Request::Many(Gather::Sum, ops))
}

fn keys_matching(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    check_length("pattern", &args[1], PATTERN_BYTES_MAX)?;
    Ok(Parsed::Request(Request::Cluster(ClusterOp::Keys { pattern: KeyQuery::matching(&args[1]).encode() })))
}

fn scan(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let cursor = number::cursor(&args[1]).ok_or("ERR invalid cursor")?;

    let mut pattern = None;
    let mut count = SCAN_COUNT_DEFAULT;
    let mut nothing = false;
    let mut replicas = false;
    let mut action = Action::List;
    let mut at = 2;
    while at < args.len() {
        if at + 1 == args.len() {
            return Err(SYNTAX.into());
        }
        if is(&args[at], "count") {
            let requested = integer(&args[at + 1])?;
            count = u64::try_from(requested).ok().filter(|count| *count > 0).ok_or(SYNTAX)?;
        } else if is(&args[at], "match") {
            check_length("pattern", &args[at + 1], PATTERN_BYTES_MAX)?;
            pattern = Some(take(args, at + 1));
        } else if is(&args[at], "type") {
            let names = CollectionType::ALL.map(CollectionType::name);
            let name = names.into_iter().chain(["string"]).find(|name| is(&args[at + 1], name));
            action = name.map_or(Action::List, Action::ListType);
            nothing = name.is_none();
        } else if is(&args[at], "from") && is(&args[at + 1], "replicas") {
            replicas = true;
        } else {
            return Err(SYNTAX.into());
        }
        at += 2;
    }

    let query = KeyQuery { action, ..KeyQuery::matching(pattern.as_deref().unwrap_or(b"*")) };
    let pattern = Some(query.encode()).filter(|pattern| pattern != "*");
    Ok(Parsed::Request(Request::Cluster(ClusterOp::Scan { cursor, pattern, count, nothing, replicas })))
}

pub(crate) fn run_del(tx: &mut dyn Transaction) -> CommandResult {
    run_delete(tx, Some("del"))
}

/// Deletes the key and emits `event` if it existed. `RENAME` passes its own event, or none.
pub(crate) fn run_delete(tx: &mut dyn Transaction, event: Option<&'static str>) -> CommandResult {
    if tx.get(Access::Update).is_none() {
        return Ok(Reply::Int(0));
    }
    tx.delete();
    if let Some(event) = event {
        tx.notify(Classes::GENERIC, event);
    }
    Ok(Reply::Int(1))
}

pub(crate) fn run_exists(tx: &mut dyn Transaction) -> CommandResult {
    Ok(Reply::Int(tx.get(Access::Inspect).is_some().into()))
}

pub(crate) fn run_touch(tx: &mut dyn Transaction) -> CommandResult {
    Ok(Reply::Int(tx.get(Access::Read).is_some().into()))
}

pub(crate) fn run_type(tx: &mut dyn Transaction) -> CommandResult {
    Ok(Reply::Status(tx.get(Access::Inspect).map_or("none", |stored| stored.kind.map_or("string", |kind| kind.name()))))
}
