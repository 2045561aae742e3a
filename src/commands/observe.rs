//! Parses `SLOWLOG`, `LATENCY`, `MONITOR`, `ROLE`, `SAVE`, `BGSAVE`, `BGREWRITEAOF`, `LASTSAVE`, `LOLWUT` and `DEBUG`.

use super::action::{SLOWLOG_SHOWN_DEFAULT, SessionCommand, SlowLogCommand};
use super::database::{move_key, swapdb};
use super::properties::{Flag, Special};
use super::server::REDIS_VERSION;
use super::spec::{Command, Parse};
use super::tracking::{defer, deferred};
use super::{Context, ErrorText, Parsed, SYNTAX, answer, for_session, integer, is};
use crate::protocol::resp::value::Value;
use crate::protocol::resp::{Args, number};

const NO_DEBUG: &str = "ERR DEBUG command not allowed. Use OBJECT, MEMORY USAGE, INFO or CLIENT PAUSE instead.";

/// The reply to `LATENCY DOCTOR`.
const DOCTOR: &str = "I'm sorry, Dave, I can't do that. Trellis does not sample latency events. LATENCY HISTOGRAM, SLOWLOG GET and \
                      the metrics page of the admin endpoint say how long commands take.\n";

pub(super) const COMMANDS: &[Command] = &[
    deferred("monitor", 1, Special::Monitor)
        .about("server", "1.0.0", "O(1)", "Stream the commands that this node receives")
        .flags("admin noscript loading stale", "@admin @slow @dangerous"),
    deferred("role", 1, Special::Role)
        .about("server", "2.8.12", "O(1)", "Return the replication role")
        .flags("noscript loading stale fast", "@admin @fast @dangerous")
        .with(Flag::OnSentinel),
    deferred("save", 1, Special::Save)
        .about("server", "1.0.0", "O(N) for N unsynced bytes", "Sync this node's log to disk")
        .flags("admin noscript no_async_loading", "@admin @slow @dangerous"),
    Command::new("bgsave", -1, bgsave)
        .about("server", "1.0.0", "O(N) for N unsynced bytes", "Sync this node's log to disk")
        .flags("admin noscript no_async_loading", "@admin @slow @dangerous")
        .special(Special::BackgroundSave),
    deferred("bgrewriteaof", 1, Special::RewriteLog)
        .about("server", "1.0.0", "O(1)", "Start to compact this node's log")
        .flags("admin noscript no_async_loading", "@admin @slow @dangerous"),
    Command::new("lolwut", -1, lolwut)
        .about("server", "5.0.0", "O(1)", "Show the server's version")
        .flags("readonly fast", "@read @fast"),
    deferred("lastsave", 1, Special::LastSave)
        .about("server", "1.0.0", "O(1)", "Get the time at which data was last saved")
        .flags("loading stale fast", "@admin @fast @dangerous")
        .tips("nondeterministic_output"),
    Command::container("slowlog", "server", "2.2.12", "A container for slow log commands").subcommands(&[
        Command::new("slowlog|get", -2, slowlog_get)
            .about("server", "2.2.12", "O(N)", "Get the slow log's entries")
            .flags("admin loading stale", "@admin @slow @dangerous")
            .tips("request_policy:all_nodes nondeterministic_output"),
        Command::new("slowlog|len", 2, |_, _| for_session(SessionCommand::SlowLog(SlowLogCommand::Len)))
            .about("server", "2.2.12", "O(1)", "Get the slow log's length")
            .flags("admin loading stale", "@admin @slow @dangerous")
            .tips("request_policy:all_nodes response_policy:agg_sum nondeterministic_output"),
        Command::new("slowlog|reset", 2, |_, _| for_session(SessionCommand::SlowLog(SlowLogCommand::Reset)))
            .about("server", "2.2.12", "O(N)", "Clear all entries from the slow log")
            .flags("admin loading stale", "@admin @slow @dangerous")
            .tips("request_policy:all_nodes response_policy:all_succeeded"),
        Command::help("slowlog|help", SLOWLOG_HELP, "@slow", "server", "6.2.0"),
    ]),
    Command::container("latency", "server", "2.8.13", "A container for latency diagnostics commands").subcommands(&[
        latency("latency|latest", 2, none, "Return the latest latency samples for all events."),
        latency("latency|history", 3, none, "Return timestamp-latency samples for the event."),
        latency("latency|reset", -2, |_, _| answer(Value::Int(0)), "Reset latency data for one or more events.")
            .tips("request_policy:all_nodes response_policy:all_succeeded"),
        latency("latency|doctor", 2, doctor, "Return a human readable latency analysis report."),
        latency("latency|graph", 3, graph, "Return a latency graph for the event."),
        latency("latency|histogram", -2, histogram, "Return the cumulative distribution of latencies of commands."),
        Command::help("latency|help", LATENCY_HELP, "@slow", "server", "6.2.0"),
    ]),
    Command::new("debug", -2, |_, _| Err(NO_DEBUG.into()))
        .about("server", "1.0.0", "Depends on subcommand.", "Refused: a command for Redis's own developers")
        .flags("admin noscript loading stale", "@admin @slow @dangerous"),
    Command::new("swapdb", 3, swapdb)
        .about("server", "4.0.0", "O(N) for N keys in both databases", "Swap two databases, in strong mode")
        .flags("write fast", "@keyspace @write @fast @dangerous"),
    Command::new("move", 3, move_key)
        .about("generic", "1.0.0", "O(1)", "Moves a key to another database")
        .flags("write fast", "@keyspace @write @fast")
        .keys(1, 1, 1, "RW access update"),
];

const fn latency(name: &'static str, arity: i32, parse: Parse, summary: &'static str) -> Command {
    Command::new(name, arity, parse)
        .flags("admin noscript loading stale", "@admin @slow @dangerous")
        .tips("nondeterministic_output request_policy:all_nodes response_policy:special")
        .about("server", "2.8.13", "O(N)", summary)
}

fn bgsave(args: &mut Args, context: &Context) -> Result<Parsed, ErrorText> {
    match &args[1..] {
        [] => defer(args, context),
        [option] if is(option, "schedule") => defer(args, context),
        _ => Err(SYNTAX.into()),
    }
}

/// Like Redis 7.4, draws no picture.
fn lolwut(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    if let [_, option, version, ..] = &args[..]
        && is(option, "version")
    {
        integer(version)?;
    }
    answer(Value::Verbatim(format!("Redis ver. {REDIS_VERSION} (Trellis {})\n", env!("CARGO_PKG_VERSION")).into()))
}

fn slowlog_get(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let count = match &args[2..] {
        [] => SLOWLOG_SHOWN_DEFAULT,
        [count] => match number::integer(count) {
            Some(-1) => usize::MAX,
            Some(count @ 0..) => usize::try_from(count).unwrap_or(usize::MAX),
            _ => return Err("ERR count should be greater than or equal to -1".into()),
        },
        _ => {
            let text = "ERR unknown subcommand or wrong number of arguments for 'GET'. Try SLOWLOG HELP.";
            return Err(text.into());
        }
    };
    for_session(SessionCommand::SlowLog(SlowLogCommand::Entries(count)))
}

/// Latency events are not sampled, so the list is empty.
fn none(_: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    answer(Value::Array(Vec::new()))
}

fn doctor(_: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    answer(Value::Verbatim(DOCTOR.into()))
}

fn graph(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let event = args[2].split(|byte| *byte == 0).next().unwrap_or_default();
    Err(ErrorText([b"ERR No samples available for event '", event, b"'"].concat().into()))
}

fn histogram(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    for_session(SessionCommand::Histograms(args.drain(2..).collect()))
}

const SLOWLOG_HELP: &[&str] = &[
    "GET [<count>]",
    "    Return top <count> entries from the slowlog (default: 10, -1 mean all).",
    "    Entries are made of:",
    "    id, timestamp, time in microseconds, arguments array, client IP and port,",
    "    client name",
    "LEN",
    "    Return the length of the slowlog.",
    "RESET",
    "    Reset the slowlog.",
];

const LATENCY_HELP: &[&str] = &[
    "DOCTOR",
    "    Return a human readable latency analysis report.",
    "GRAPH <event>",
    "    Return an ASCII latency graph for the <event> class.",
    "HISTORY <event>",
    "    Return time-latency samples for the <event> class.",
    "LATEST",
    "    Return the latest latency samples for all events.",
    "RESET [<event> ...]",
    "    Reset latency data of one or more <event> classes.",
    "    (default: reset all data for all event classes)",
    "HISTOGRAM [COMMAND ...]",
    "    Return a cumulative distribution of latencies in the format of a histogram for the specified command names.",
    "    If no commands are specified then all histograms are replied.",
];
