//! `EVAL`, `EVALSHA` and `SCRIPT`. They need the node's script cache, so parsing only wraps their arguments. The
//! connection takes them with [`take_deferred`] when the command is due.

use super::action::SessionCommand;
use super::{Command, Context, ErrorText, Parsed, answer, integer, is};
use crate::protocol::resp::Args;
use crate::protocol::resp::value::Value;

pub(super) const GROUP: &str = "scripting";
pub(super) const FLAGS: &str = "noscript stale skip_monitor no_mandatory_keys movablekeys";
pub(super) const READ_ONLY_FLAGS: &str = "readonly noscript stale skip_monitor no_mandatory_keys movablekeys";

pub(super) const COMMANDS: &[Command] = &[
    Command::new("eval", -3, defer).flags(FLAGS, "@slow @scripting").find_keys(find_keys).about(
        GROUP,
        "2.6.0",
        "That of the script",
        "Run a Lua script",
    ),
    Command::new("evalsha", -3, defer).flags(FLAGS, "@slow @scripting").find_keys(find_keys).about(
        GROUP,
        "2.6.0",
        "That of the script",
        "Run a cached Lua script",
    ),
    Command::new("eval_ro", -3, defer).flags(READ_ONLY_FLAGS, "@slow @scripting").find_keys(find_keys).about(
        GROUP,
        "7.0.0",
        "That of the script",
        "Run a Lua script that only reads",
    ),
    Command::new("evalsha_ro", -3, defer).flags(READ_ONLY_FLAGS, "@slow @scripting").find_keys(find_keys).about(
        GROUP,
        "7.0.0",
        "That of the script",
        "Run a cached Lua script that only reads",
    ),
    Command::container("script", GROUP, "2.6.0", "Manage the script cache").subcommands(&[
        Command::new("script|load", 3, defer)
            .flags("noscript stale", "@slow @scripting")
            .tips("request_policy:all_nodes response_policy:all_succeeded")
            .about(GROUP, "2.6.0", "O(N)", "Cache a script on all nodes"),
        Command::new("script|exists", -3, defer)
            .flags("noscript", "@slow @scripting")
            .tips("request_policy:all_shards response_policy:agg_logical_and")
            .about(GROUP, "2.6.0", "O(N)", "Check whether scripts are cached"),
        Command::new("script|flush", -2, flush)
            .flags("noscript", "@slow @scripting")
            .tips("request_policy:all_nodes response_policy:all_succeeded")
            .about(GROUP, "2.6.0", "O(N)", "Empty the script cache of all nodes"),
        Command::new("script|kill", 2, defer)
            .flags("noscript allow_busy", "@slow @scripting")
            .tips("request_policy:all_shards response_policy:one_succeeded")
            .about(GROUP, "2.6.0", "O(1)", "Stop and undo the long scripts on all nodes"),
        Command::new("script|debug", 3, debug).flags("noscript", "@slow @scripting").about(
            GROUP,
            "3.2.0",
            "O(1)",
            "Accepts only NO: there is no debugger",
        ),
        Command::new("script|help", 2, help).flags("loading stale", "@slow @scripting").about(
            GROUP,
            "5.0.0",
            "O(1)",
            "List the subcommands",
        ),
    ]),
];

/// Parses `numkeys`, which `remaining` arguments follow.
pub(crate) fn key_count(arg: &[u8], remaining: usize) -> Result<usize, ErrorText> {
    let count = usize::try_from(integer(arg)?).map_err(|_| "ERR Number of keys can't be negative")?;
    if count <= remaining { Ok(count) } else { Err("ERR Number of keys can't be greater than number of args".into()) }
}

pub(super) fn find_keys(args: &[&[u8]]) -> Result<Vec<usize>, ErrorText> {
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
    command.writes() || matches!(command.name, "eval" | "evalsha" | "fcall")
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
