//! The commands of the Sentinel port: `SENTINEL`, its own `ROLE`, `INFO` and `COMMAND`, and the connection and
//! subscription commands of the main port. No other command is parsed here, so the port cannot reach data.

pub(crate) mod topology;

use bytes::Bytes;

use self::topology::Topology;
use super::parser::{self, unknown_command, unknown_subcommand};
use super::properties::{Flag, Special};
use super::server::REDIS_VERSION;
use super::spec::Handler;
use super::{Command, Context, ParseError, Parsed, container, introspect, is, table, wrong_arity};
use crate::protocol::resp::Args;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::value::Value;

/// Subcommands that configure Redis Sentinel or take part in its elections.
const ADMINISTRATIVE: [&str; 12] = [
    "config",
    "debug",
    "flushconfig",
    "info-cache",
    "is-master-down-by-addr",
    "is-primary-down-by-addr",
    "monitor",
    "pending-scripts",
    "remove",
    "reset",
    "set",
    "simulate-failure",
];

static SENTINEL: Command = query("sentinel", -2, "A container for Sentinel commands").subcommands(&[
    query("sentinel|ckquorum", 3, "Check that this Sentinel can name a master"),
    query("sentinel|failover", 3, "Make another member the master").special(Special::Failover),
    query("sentinel|get-master-addr-by-name", 3, "Get the address of the master"),
    query("sentinel|get-primary-addr-by-name", 3, "Get the address of the master"),
    query("sentinel|help", 2, "Show helpful text about the different subcommands"),
    query("sentinel|master", 3, "Get the state of the master"),
    query("sentinel|masters", 2, "Get the state of the master under each name"),
    query("sentinel|myid", 2, "Get the ID of this Sentinel"),
    query("sentinel|primaries", 2, "Get the state of the master under each name"),
    query("sentinel|primary", 3, "Get the state of the master"),
    query("sentinel|replicas", 3, "List the other members"),
    query("sentinel|sentinels", 3, "List the other Sentinels"),
    query("sentinel|slaves", 3, "List the other members"),
]);

const HELP: [&str; 16] = [
    "CKQUORUM <master-name>",
    "    Check that this Sentinel can name a master.",
    "FAILOVER <master-name>",
    "    Make another member the master.",
    "GET-MASTER-ADDR-BY-NAME <master-name>",
    "    Return the host and port of the master.",
    "MASTER <master-name>",
    "    Show the state of the master.",
    "MASTERS",
    "    Show the state of the master under each name.",
    "MYID",
    "    Return the ID of this Sentinel.",
    "REPLICAS <master-name>",
    "    Show the other members of the cluster.",
    "SENTINELS <master-name>",
    "    Show the other members that have a Sentinel port.",
];

/// Defines a command that [`answer`] executes. Its parser is never called.
const fn query(name: &'static str, arity: i32, summary: &'static str) -> Command {
    Command::new(name, arity, container)
        .flags("loading stale", "@slow")
        .special(Special::Sentinel)
        .about("sentinel", "2.8.4", "O(N)", summary)
}

/// The node's state, apart from the topology, that replies depend on.
pub(crate) struct Facts<'a> {
    pub(crate) names: &'a [String],
    pub(crate) port: u16,
    pub(crate) uptime_s: u64,
    pub(crate) failure_timeout_ms: u64,
}

fn lookup(name: &[u8]) -> Option<&'static Command> {
    if is(name, SENTINEL.name) { Some(&SENTINEL) } else { table::lookup(name).filter(|it| it.has(Flag::OnSentinel)) }
}

/// Parses a command. The result has no [`Parsed`] if [`answer`] executes the command.
pub(crate) fn parse(args: &mut Args, context: &Context) -> Result<(&'static Command, Option<Parsed>), ParseError> {
    let fail = |command, text| Err(ParseError { command, text, is_late: false });
    let Some(mut command) = lookup(&args[0]) else { return fail(None, unknown_command(args)) };

    if !command.subcommands.is_empty()
        && let Some(name) = args.get(1)
    {
        let is_own = command.special == Special::Sentinel;
        command = match command.subcommand(name) {
            Some(sub) if is_own || sub.has(Flag::OnSentinel) => sub,
            Some(sub) => {
                let text = format!("ERR '{}' is not available on the Sentinel port", sub.name);
                return fail(Some(command), text.into());
            }
            None if is_own && let Some(known) = ADMINISTRATIVE.iter().find(|known| is(name, known)) => {
                let text = format!(
                    "ERR SENTINEL {} is not supported: Trellis chooses the master itself. Set the names with \
                     --sentinel-name, and move the master with SENTINEL FAILOVER",
                    known.to_uppercase()
                );
                return fail(Some(command), text.into());
            }
            None => return fail(Some(command), unknown_subcommand(command, name)),
        };
    }

    if !command.takes(args.len()) {
        return fail(Some(command), wrong_arity(command.name).0);
    }

    let is_query = matches!(
        command.special,
        Special::Sentinel | Special::Failover | Special::Role | Special::Info | Special::Tracking
    );
    if is_query || matches!(command.handler, Handler::Introspect(_)) {
        Ok((command, None))
    } else {
        parser::parse(args, context).map(|(it, parsed)| (it, Some(parsed)))
    }
}

/// Appends the reply to a command that [`parse`] left unparsed.
pub(crate) fn answer(command: &Command, args: &[Bytes], topology: &Topology, facts: &Facts<'_>, out: &mut ReplyBuf) {
    let names = facts.names.iter();
    let name = args.get(2).and_then(|wanted| facts.names.iter().find(|name| name.as_bytes() == wanted));

    let reply = match (command.word(), name) {
        _ if command.special == Special::Role => {
            Value::Array(vec![Value::bulk("sentinel"), Value::Array(names.map(text).collect())])
        }
        _ if command.special == Special::Info => Value::Verbatim(info(&args[1..], topology, facts).into()),
        _ if matches!(command.handler, Handler::Introspect(_)) => describe(command, args.get(2..).unwrap_or_default()),
        // Some libraries turn it on for every connection. There are no keys to track.
        _ if command.special == Special::Tracking => Value::OK,
        ("help", _) => introspect::help(command, &HELP),
        ("myid", _) => text(&topology.my_id),
        ("masters" | "primaries", _) => Value::Array(names.map(|name| topology.master_state(name, facts)).collect()),
        // After a null, clients ask their next Sentinel.
        ("get-master-addr-by-name" | "get-primary-addr-by-name", _) if name.is_none() || !topology.master.is_up => {
            return out.push_null_array();
        }
        (_, None) => Value::error("ERR No such master with that name"),
        ("master" | "primary", Some(name)) => topology.master_state(name, facts),
        ("replicas" | "slaves", _) => topology.replica_states(facts),
        ("sentinels", _) => topology.sentinel_states(facts),
        ("ckquorum", _) => topology.check_quorum(),
        _ => Value::Array(vec![text(&topology.master.host), text(topology.master.port)]),
    };
    out.push_value(&reply);
}

/// Turns the main port's reply to `HELLO` into that of a Sentinel, which has no role.
pub(crate) fn adapt_hello(reply: &mut Value) {
    let Value::Map(fields) = reply else { return };
    fields.retain(|(name, _)| *name != Value::bulk("role"));
    for (name, value) in fields {
        if *name == Value::bulk("mode") {
            *value = Value::bulk("sentinel");
        } else if *name == Value::bulk("modules") {
            *value = Value::Array(Vec::new());
        }
    }
}

fn text(value: impl ToString) -> Value {
    Value::Bulk(value.to_string().into())
}

/// The commands of the main port that also exist on this one, in alphabetical order.
fn shared_commands() -> Vec<&'static Command> {
    let mut sorted: Vec<&Command> = Vec::new();
    for command in table::COMMANDS.iter().filter(|command| command.has(Flag::OnSentinel)) {
        sorted.insert(sorted.partition_point(|other| other.name < command.name), command);
    }
    sorted
}

/// Answers `COMMAND` and its subcommands.
fn describe(command: &Command, names: &[Bytes]) -> Value {
    let commands: Vec<Option<&Command>> = match names {
        [] => shared_commands().into_iter().chain([&SENTINEL]).map(Some).collect(),
        names => names.iter().map(|name| lookup(name)).collect(),
    };
    let known = commands.iter().flatten();
    match command.word() {
        "count" => Value::Int(commands.len() as i64),
        "list" if names.is_empty() => Value::Array(known.map(|command| Value::bulk(command.name)).collect()),
        "list" => Value::error("ERR FILTERBY is not available on the Sentinel port"),
        "docs" => Value::Map(known.map(|command| introspect::command_docs(command)).collect()),
        _ => Value::Array(commands.iter().map(|it| it.map_or(Value::Null, introspect::command_info)).collect()),
    }
}

fn info(sections: &[Bytes], topology: &Topology, facts: &Facts<'_>) -> String {
    let has = |wanted: &str| sections.iter().any(|section| is(section, wanted));
    let all = sections.is_empty() || has("default") || has("all") || has("everything");
    let mut parts = Vec::new();
    if all || has("server") {
        parts.push(format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\ntrellis_version:{}\r\nrun_id:{}\r\n\
             tcp_port:{}\r\nuptime_in_seconds:{}\r\nuptime_in_days:{}\r\n",
            env!("CARGO_PKG_VERSION"),
            topology.my_id,
            facts.port,
            facts.uptime_s,
            facts.uptime_s / 86_400,
        ));
    }
    if all || has("sentinel") {
        parts.push(topology.info_section(facts.names));
    }
    parts.join("\r\n")
}
