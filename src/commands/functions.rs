//! The syntax of `FUNCTION` and `FCALL`. As in [`super::scripting`], the connection executes them when they are due.

use bytes::Bytes;

use super::properties::Special;
use super::scripting::{GROUP, call, defer, read_only_call};
use super::{Command, Context, ErrorText, Parsed, answer, check_length, is};
use crate::base::limits::KEY_BYTES_MAX;
use crate::base::number::c_text;
use crate::protocol::resp::Args;
use crate::protocol::resp::value::Value;

const READS: &str = "@slow @scripting";
/// The bytes of an argument that an error quotes.
const QUOTED_BYTES_MAX: usize = 128;

pub(super) const COMMANDS: &[Command] = &[
    call("fcall", Special::FunctionCall, "7.0.0", "Call a function"),
    read_only_call("fcall_ro", Special::FunctionCall, "7.0.0", "Call a function that only reads"),
    Command::container("function", GROUP, "7.0.0", "Manage function libraries").subcommands(&[
        change("function|load", -3, "write denyoom noscript", "Store a library on all nodes"),
        change("function|delete", 3, "write noscript", "Delete a library"),
        change("function|flush", -2, "write noscript", "Delete all libraries"),
        change("function|restore", -3, "write denyoom noscript", "Load the libraries in a payload"),
        subcommand("function|list", -2, "noscript", "O(N)", "List the libraries and their functions")
            .tips("nondeterministic_output_order"),
        subcommand("function|dump", 2, "noscript", "O(N)", "Return all libraries as a payload"),
        subcommand(
            "function|stats",
            2,
            "noscript allow_busy",
            "O(1)",
            "Show a long-running function, and count the libraries",
        )
        .tips("nondeterministic_output request_policy:all_shards response_policy:special"),
        subcommand("function|kill", 2, "noscript allow_busy", "O(1)", "Stop and undo the long functions on all nodes")
            .tips("request_policy:all_shards response_policy:one_succeeded"),
        Command::new("function|help", 2, help)
            .about(GROUP, "7.0.0", "O(1)", "List the subcommands")
            .flags("loading stale", READS),
    ]),
];

const fn subcommand(
    name: &'static str,
    arity: i32,
    flags: &'static str,
    cost: &'static str,
    summary: &'static str,
) -> Command {
    Command::new(name, arity, defer).about(GROUP, "7.0.0", cost, summary).flags(flags, READS).special(Special::Function)
}

/// Defines a subcommand that changes the libraries.
const fn change(name: &'static str, arity: i32, flags: &'static str, summary: &'static str) -> Command {
    let tips = "request_policy:all_shards response_policy:all_succeeded";
    subcommand(name, arity, flags, "O(N)", summary).flags(flags, "@write @slow @scripting").tips(tips)
}

/// What happens to the existing libraries when others are added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Policy {
    /// One of the same name is an error.
    Append,
    Replace,
    Flush,
}

/// A subcommand that changes the libraries.
pub(crate) enum Change {
    Load { source: Bytes, policy: Policy },
    Restore { payload: Bytes, policy: Policy },
    Delete(Bytes),
    Flush,
}

/// A subcommand of `FUNCTION`.
pub(crate) enum Subcommand {
    Change(Change),
    List { pattern: Option<Bytes>, with_code: bool },
    Dump,
    Stats,
    Kill,
}

impl Subcommand {
    /// `args` start with the subcommand's name, and match its arity.
    pub(crate) fn parse(command: &Command, args: &[Bytes]) -> Result<Self, ErrorText> {
        Ok(match (command.word(), &args[1..]) {
            ("load", [options @ .., source]) => {
                if let Some(unknown) = options.iter().find(|option| !is(option, "replace")) {
                    return Err(quoting("ERR Unknown option given: ", unknown, ""));
                }
                let policy = if options.is_empty() { Policy::Append } else { Policy::Replace };
                Self::Change(Change::Load { source: source.clone(), policy })
            }
            ("restore", [payload]) => {
                Self::Change(Change::Restore { payload: payload.clone(), policy: Policy::Append })
            }
            ("restore", [payload, policy]) => {
                Self::Change(Change::Restore { payload: payload.clone(), policy: parse_policy(policy)? })
            }
            ("delete", [name]) => Self::Change(Change::Delete(name.clone())),
            ("flush", [mode]) if !is(mode, "sync") && !is(mode, "async") => {
                return Err("ERR FUNCTION FLUSH only supports SYNC|ASYNC option".into());
            }
            ("flush", [] | [_]) => Self::Change(Change::Flush),
            ("list", options) => parse_list(options)?,
            ("dump", []) => Self::Dump,
            ("stats", []) => Self::Stats,
            ("kill", []) => Self::Kill,
            _ => {
                let start = "ERR unknown subcommand or wrong number of arguments for '";
                return Err(quoting(start, &args[0], "'. Try FUNCTION HELP."));
            }
        })
    }
}

/// Builds an error around a user's text.
pub(super) fn quoting(before: &str, text: &[u8], after: &str) -> ErrorText {
    ErrorText([before.as_bytes(), c_text(text, QUOTED_BYTES_MAX), after.as_bytes()].concat().into())
}

fn parse_policy(arg: &[u8]) -> Result<Policy, &'static str> {
    let policies = [("append", Policy::Append), ("replace", Policy::Replace), ("flush", Policy::Flush)];
    let found = policies.into_iter().find_map(|(name, policy)| is(arg, name).then_some(policy));
    found.ok_or("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.")
}

fn parse_list(options: &[Bytes]) -> Result<Subcommand, ErrorText> {
    let mut options = options.iter();
    let mut pattern = None;
    let mut with_code = false;
    while let Some(option) = options.next() {
        if !with_code && is(option, "withcode") {
            with_code = true;
        } else if pattern.is_none() && is(option, "libraryname") {
            let given = options.next().ok_or("ERR library name argument was not given")?;
            check_length("pattern", given, KEY_BYTES_MAX)?;
            pattern = Some(given.clone());
        } else {
            return Err(quoting("ERR Unknown argument ", option, ""));
        }
    }
    Ok(Subcommand::List { pattern, with_code })
}

fn help(_: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let lines = [
        "FUNCTION <subcommand> [<arg> ...]. Subcommands are:",
        "LOAD [REPLACE] <source>",
        "    Store a library on all nodes and return its name.",
        "DELETE <library>",
        "    Delete a library.",
        "FLUSH [ASYNC|SYNC]",
        "    Delete all libraries.",
        "LIST [LIBRARYNAME <pattern>] [WITHCODE]",
        "    List the libraries and their functions.",
        "DUMP",
        "    Return all libraries as a payload for RESTORE.",
        "RESTORE <payload> [FLUSH|APPEND|REPLACE]",
        "    Load the libraries in a payload. APPEND, the default, fails if one of them exists.",
        "STATS",
        "    Show a long-running function, and count the libraries.",
        "KILL",
        "    Stop and undo the long functions on all nodes.",
    ];
    answer(Value::Array(lines.map(Value::simple).into()))
}
