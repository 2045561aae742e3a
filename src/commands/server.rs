//! Parses commands that apply to the server or to the whole keyspace.

use bytes::Bytes;

use super::action::SessionCommand;
use super::properties::{Flag, Special};
use super::request::{ClusterOp, Request};
use super::spec::Table;
use super::tracking::deferred;
use super::{
    Command, Context, ErrorText, Parsed, SYNTAX, answer, container, for_session, integer, introspect, is, wrong_arity,
};
use crate::protocol::resp::value::Value;
use crate::protocol::resp::{Args, number};

/// The advertised Redis version, which clients use to detect features. `INFO` also reports `trellis_version`.
pub const REDIS_VERSION: &str = "7.4.0";

pub(super) const COMMANDS: &[Command] = &[
    Command::introspect("command", -1, |table, _| Ok(introspect::info(table, &[])))
        .about("server", "2.8.13", "O(N)", "Get array of Redis command details")
        .flags("loading stale", "@slow @connection")
        .tips("nondeterministic_output_order")
        .with(Flag::OnSentinel)
        .subcommands(&[
            Command::introspect("command|count", 2, |table, _| Ok(Value::Int(table.commands.len() as i64)))
                .about("server", "2.8.13", "O(1)", "Get total number of Redis commands")
                .flags("loading stale", "@slow @connection")
                .with(Flag::OnSentinel),
            Command::introspect("command|docs", -2, |table, args| Ok(introspect::docs(table, &args[2..])))
                .about("server", "7.0.0", "O(N)", "Get array of specific Redis command documentation")
                .flags("loading stale", "@slow @connection")
                .tips("nondeterministic_output_order")
                .with(Flag::OnSentinel),
            Command::introspect("command|info", -2, |table, args| Ok(introspect::info(table, &args[2..])))
                .about("server", "2.8.13", "O(N)", "Get array of specific Redis command details")
                .flags("loading stale", "@slow @connection")
                .tips("nondeterministic_output_order")
                .with(Flag::OnSentinel),
            Command::introspect("command|list", -2, command_list)
                .about("server", "7.0.0", "O(N)", "Get an array of Redis command names")
                .flags("loading stale", "@slow @connection")
                .tips("nondeterministic_output_order")
                .with(Flag::OnSentinel),
            Command::introspect("command|getkeys", -4, |table, args| introspect::keys_of(table, &args[2..]))
                .about("server", "2.8.13", "O(N)", "Extract keys given a full Redis command")
                .flags("loading stale", "@slow @connection"),
            Command::introspect("command|getkeysandflags", -4, |table, args| {
                introspect::keys_and_flags_of(table, &args[2..])
            })
            .about("server", "7.0.0", "O(N)", "Extract keys and access flags given a full Redis command")
            .flags("loading stale", "@slow @connection"),
            Command::help("command|help", COMMAND_HELP, "@slow @connection", "server", "5.0.0"),
        ]),
    Command::new("info", -1, |args, _| for_session(SessionCommand::Info(args.drain(1..).collect())))
        .about("server", "1.0.0", "O(1)", "Get information and statistics about the server")
        .flags("loading stale", "@slow @dangerous")
        .tips("nondeterministic_output request_policy:all_shards response_policy:special")
        .with(Flag::OnSentinel)
        .special(Special::Info),
    Command::container("config", "server", "2.0.0", "A container for server configuration commands").subcommands(&[
        Command::new("config|get", -3, |args, _| for_session(SessionCommand::ConfigGet(args.drain(2..).collect())))
            .about("server", "2.0.0", "O(N)", "Get the values of configuration parameters")
            .flags("admin noscript loading stale", "@admin @slow @dangerous"),
        Command::new("config|set", -4, config_set)
            .about("server", "2.0.0", "O(N)", "Set configuration parameters to the given values")
            .flags("admin noscript loading stale", "@admin @slow @dangerous")
            .tips("request_policy:all_nodes response_policy:all_succeeded"),
        Command::new("config|resetstat", 2, |_, _| for_session(SessionCommand::ResetStatistics))
            .about("server", "2.0.0", "O(1)", "Reset the stats returned by INFO")
            .flags("admin noscript loading stale", "@admin @slow @dangerous"),
        Command::new("config|rewrite", 2, config_rewrite)
            .about("server", "2.8.0", "O(N)", "Refused: settings are not written to a file")
            .flags("admin noscript loading stale", "@admin @slow @dangerous"),
        Command::help("config|help", CONFIG_HELP, "@slow", "server", "5.0.0"),
    ]),
    Command::new("dbsize", 1, |_, _| cluster(ClusterOp::DbSize))
        .about("server", "1.0.0", "O(1)", "Return the number of keys in the selected database")
        .flags("readonly fast", "@keyspace @read @fast")
        .tips("request_policy:all_shards response_policy:agg_sum"),
    Command::new("flushall", -1, flush)
        .about("server", "1.0.0", "O(N)", "Remove all keys from all databases")
        .flags("write", "@keyspace @write @slow @dangerous")
        .tips("request_policy:all_shards response_policy:all_succeeded")
        .with(Flag::Flushes),
    Command::new("flushdb", -1, flush)
        .about("server", "1.0.0", "O(N)", "Remove all keys from the current database")
        .flags("write", "@keyspace @write @slow @dangerous")
        .tips("request_policy:all_shards response_policy:all_succeeded")
        .with(Flag::Flushes)
        .special(Special::FlushDb),
    Command::new("time", 1, |_, _| for_session(SessionCommand::Time))
        .about("server", "2.6.0", "O(1)", "Return the current server time")
        .flags("loading stale fast", "@fast")
        .tips("nondeterministic_output"),
    Command::new("wait", 3, wait)
        .about("generic", "3.0.0", "O(1)", "Wait for replicas to hold all writes so far")
        .flags("noscript", "@slow @blocking @connection")
        .tips("request_policy:all_shards response_policy:agg_min")
        .special(Special::Wait),
    Command::new("waitaof", 4, waitaof)
        .about("generic", "7.2.0", "O(1)", "Wait for all writes so far to reach the disks, in strong mode")
        .flags("noscript", "@slow @blocking @connection")
        .tips("request_policy:all_shards response_policy:agg_min")
        .special(Special::WaitAof),
    Command::new("trellis", -2, container)
        .about("server", "7.0.0", "Depends on subcommand.", "A container for Trellis-specific commands")
        .flags("loading stale", "@slow @connection")
        .subcommands(&[
            Command::new("trellis|consistency", -2, trellis_consistency)
                .about("server", "7.0.0", "O(1)", "Show or set the acknowledgement level of the connection")
                .flags("noscript loading stale fast", "@fast @connection"),
            deferred("trellis|order", -2, Special::Order)
                .about("server", "7.0.0", "O(1)", "Show or set the order in which the connection's pipelines run")
                .flags("noscript loading stale fast", "@fast @connection"),
            deferred("trellis|readfrom", -2, Special::ReadFrom)
                .about("server", "7.0.0", "O(1)", "Show or set the node that answers the connection's reads")
                .flags("noscript loading stale fast", "@fast @connection"),
            Command::help("trellis|help", TRELLIS_HELP, "@slow @connection", "server", "7.0.0"),
        ]),
];

fn cluster(op: ClusterOp) -> Result<Parsed, ErrorText> {
    Ok(Parsed::Request(Request::Cluster(op)))
}

fn command_list(table: &Table, args: &[Bytes]) -> Result<Value, ErrorText> {
    use introspect::Filter;
    let filter = match &args[2..] {
        [] => Filter::None,
        [by, kind, name] if is(by, "filterby") && is(kind, "module") => Filter::Module(name),
        [by, kind, category] if is(by, "filterby") && is(kind, "aclcat") => Filter::Category(category),
        [by, kind, pattern] if is(by, "filterby") && is(kind, "pattern") => Filter::Pattern(pattern),
        _ => return Err(SYNTAX.into()),
    };
    Ok(introspect::list(table, &filter))
}

const COMMAND_HELP: &[&str] = &[
    "(no subcommand)",
    "    Return details about all Redis commands.",
    "COUNT",
    "    Return the total number of commands in this Redis server.",
    "LIST",
    "    Return a list of all commands in this Redis server.",
    "INFO [<command-name> ...]",
    "    Return details about multiple Redis commands.",
    "    If no command names are given, documentation details for all",
    "    commands are returned.",
    "DOCS [<command-name> ...]",
    "    Return documentation details about multiple Redis commands.",
    "    If no command names are given, documentation details for all",
    "    commands are returned.",
    "GETKEYS <full-command>",
    "    Return the keys from a full Redis command.",
    "GETKEYSANDFLAGS <full-command>",
    "    Return the keys and the access flags from a full Redis command.",
];

fn config_set(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    if !args.len().is_multiple_of(2) {
        return Err(SYNTAX.into());
    }
    let pairs = args[2..].chunks_exact(2).map(|pair| (pair[0].clone(), pair[1].clone()));
    for_session(SessionCommand::ConfigSet(pairs.collect()))
}

/// Always fails: changes made by `CONFIG SET` last only until the node stops.
fn config_rewrite(_: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    Err("ERR The server is running without a config file".into())
}

const CONFIG_HELP: &[&str] = &[
    "GET <pattern>",
    "    Return parameters matching the glob-like <pattern> and their values.",
    "SET <directive> <value>",
    "    Set the configuration <directive> to <value>.",
    "RESETSTAT",
    "    Reset statistics reported by the INFO command.",
    "REWRITE",
    "    Rewrite the configuration file.",
];

/// For `FLUSHDB`, `database::scope_command` narrows the request to the selected database.
fn flush(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    match &args[1..] {
        [] => cluster(ClusterOp::Flush),
        [how] if is(how, "sync") || is(how, "async") => cluster(ClusterOp::Flush),
        _ => Err(SYNTAX.into()),
    }
}

fn wait(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    cluster(ClusterOp::Wait { replicas: integer(&args[1])?, timeout_ms: wait_timeout(&args[2])? })
}

fn wait_timeout(arg: &[u8]) -> Result<u64, ErrorText> {
    let timeout = number::integer(arg).ok_or("ERR timeout is not an integer or out of range")?;
    u64::try_from(timeout).map_err(|_| "ERR timeout is negative".into())
}

/// The connection reads the number of replicas and the timeout from the answer.
fn waitaof(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    if !(0..=1).contains(&integer(&args[1])?) {
        return Err("ERR value is out of range, value must between 0 and 1".into());
    }
    let replicas =
        number::integer(&args[2]).filter(|it| *it >= 0).ok_or("ERR value is out of range, must be positive")?;
    answer(Value::Array(vec![Value::Int(replicas), Value::Int(wait_timeout(&args[3])? as i64)]))
}

fn trellis_consistency(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let level = match &args[2..] {
        [] => None,
        [name] => Some(std::str::from_utf8(name).ok().and_then(|name| name.parse().ok()).ok_or(BAD_LEVEL)?),
        _ => return Err(wrong_arity("trellis|consistency")),
    };
    for_session(SessionCommand::Consistency(level))
}

const BAD_LEVEL: &str = "ERR a consistency level is one, quorum or all";

const TRELLIS_HELP: &[&str] = &[
    "CONSISTENCY [ONE|QUORUM|ALL]",
    "    Show or set the consistency level of this connection.",
    "ORDER [RELAXED|STRICT]",
    "    Show or set the order in which pipelined commands take effect.",
    "READFROM [COORDINATOR|LOCAL]",
    "    Show or set the node that answers reads at level one.",
];
