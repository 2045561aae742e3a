//! `EVAL`, `EVALSHA` and `SCRIPT`. They need the node's script cache, so parsing only wraps their arguments. The
//! connection takes them with [`take_deferred`] when the command is due.

use super::action::SessionCommand;
use super::properties::{Flag, Special};
use super::spec::Parse;
use super::{Command, Context, ErrorText, Parsed, answer, integer, is};
use crate::protocol::resp::Args;
use crate::protocol::resp::value::Value;

pub(super) const GROUP: &str = "scripting";

pub(super) const COMMANDS: &[Command] = &[
    call("eval", Special::Eval, "2.6.0", "Run a Lua script"),
    call("evalsha", Special::EvalSha, "2.6.0", "Run a cached Lua script"),
    read_only_call("eval_ro", Special::Eval, "7.0.0", "Run a Lua script that only reads"),
    read_only_call("evalsha_ro", Special::EvalSha, "7.0.0", "Run a cached Lua script that only reads"),
    Command::container("script", GROUP, "2.6.0", "Manage the script cache").subcommands(&[
        subcommand("script|load", 3, defer, "noscript stale")
            .about(GROUP, "2.6.0", "O(N)", "Cache a script on all nodes")
            .tips("request_policy:all_nodes response_policy:all_succeeded"),
        subcommand("script|exists", -3, defer, "noscript")
            .about(GROUP, "2.6.0", "O(N)", "Check whether scripts are cached")
            .tips("request_policy:all_shards response_policy:agg_logical_and"),
        subcommand("script|flush", -2, flush, "noscript")
            .about(GROUP, "2.6.0", "O(N)", "Empty the script cache of all nodes")
            .tips("request_policy:all_nodes response_policy:all_succeeded"),
        subcommand("script|kill", 2, defer, "noscript allow_busy")
            .about(GROUP, "2.6.0", "O(1)", "Stop and undo the long scripts on all nodes")
            .tips("request_policy:all_shards response_policy:one_succeeded"),
        subcommand("script|debug", 3, debug, "noscript").about(
            GROUP,
            "3.2.0",
            "O(1)",
            "Accepts only NO: there is no debugger",
        ),
        Command::new("script|help", 2, help)
            .about(GROUP, "5.0.0", "O(1)", "List the subcommands")
            .flags("loading stale", "@slow @scripting"),
    ]),
];

/// Defines a command that runs a script or a function.
pub(super) const fn call(name: &'static str, special: Special, since: &'static str, summary: &'static str) -> Command {
    let flags = "noscript stale skip_monitor no_mandatory_keys movablekeys";
    read_only_call(name, special, since, summary).flags(flags, "@slow @scripting").with(Flag::MayWrite)
}

pub(super) const fn read_only_call(
    name: &'static str,
    special: Special,
    since: &'static str,
    summary: &'static str,
) -> Command {
    let flags = "readonly noscript stale skip_monitor no_mandatory_keys movablekeys";
    let complexity =
        if matches!(special, Special::FunctionCall) { "That of the function" } else { "That of the script" };
    Command::new(name, -3, defer)
        .about(GROUP, since, complexity, summary)
        .flags(flags, "@slow @scripting")
        .find_keys(find_keys)
        .special(special)
}

/// Defines a subcommand of `SCRIPT` that the connection executes.
const fn subcommand(name: &'static str, arity: i32, parse: Parse, flags: &'static str) -> Command {
    Command::new(name, arity, parse).flags(flags, "@slow @scripting").special(Special::Script)
}

/// Parses `numkeys`, which `remaining` arguments follow.
pub(crate) fn key_count(arg: &[u8], remaining: usize) -> Result<usize, ErrorText> {
    let count = usize::try_from(integer(arg)?).map_err(|_| "ERR Number of keys can't be negative")?;
    if count <= remaining { Ok(count) } else { Err("ERR Number of keys can't be greater than number of args".into()) }
}

fn find_keys(args: &[&[u8]]) -> Result<Vec<usize>, ErrorText> {
    Ok((3..3 + key_count(args[2], args.len() - 3)?).collect())
}

/// Wraps the database and the arguments after the name.
pub(super) fn defer(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    answer(Value::Push(std::iter::once(Value::Int(0)).chain(args.drain(1..).map(Value::Bulk)).collect()))
}

#[inline]
fn deferred(parsed: &mut Parsed) -> Option<(&mut i64, &mut [Value])> {
    let Parsed::Session(SessionCommand::Answer(Value::Push(values))) = parsed else { return None };
    if let [Value::Int(database), args @ ..] = &mut values[..] { Some((database, args)) } else { None }
}

pub(super) fn set_database(parsed: &mut Parsed, selected: u8) {
    if let Some((database, _)) = deferred(parsed) {
        *database = selected.into();
    }
}

/// Takes the database and the arguments after the name, if this is a scripting command.
#[inline]
pub(crate) fn take_deferred(parsed: &mut Parsed) -> Option<(u8, Args)> {
    let (database, args) = deferred(parsed)?;
    let take = |arg: &mut Value| if let Value::Bulk(arg) = arg { Some(std::mem::take(arg)) } else { None };
    Some((*database as u8, args.iter_mut().filter_map(take).collect()))
}

/// Like [`Command::writes`], but includes scripts and functions.
pub(crate) fn may_write(command: &Command) -> bool {
    command.writes() || command.has(Flag::MayWrite)
}

fn flush(args: &mut Args, context: &Context) -> Result<Parsed, ErrorText> {
    if args.len() > 3 || args.get(2).is_some_and(|mode| !is(mode, "sync") && !is(mode, "async")) {
        return Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into());
    }
    defer(args, context)
}

fn debug(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    if is(&args[2], "no") {
        answer(Value::OK)
    } else {
        Err("ERR the Lua debugger is not supported; use redis.log or MONITOR".into())
    }
}

fn help(_: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let lines = [
        "SCRIPT <subcommand> [<arg> ...]. Subcommands are:",
        "LOAD <script>",
        "    Cache a script on all nodes and return its SHA-1.",
        "EXISTS <sha1> [<sha1> ...]",
        "    Check whether scripts are cached.",
        "FLUSH [ASYNC|SYNC]",
        "    Empty the script cache of all nodes.",
        "KILL",
        "    Stop and undo the long scripts on all nodes.",
    ];
    answer(Value::Array(lines.map(Value::simple).into()))
}
