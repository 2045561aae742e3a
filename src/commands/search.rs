//! The search commands. Parsing only wraps their arguments, because they need the node's index definitions.

use super::properties::Special;
use super::{Command, Context, ErrorText, Parsed, answer};
use crate::protocol::resp::Args;
use crate::protocol::resp::value::Value;

const READS: &str = "readonly module noscript";
const WRITES: &str = "write denyoom module noscript";
const REMOVES: &str = "write module noscript";

pub(super) const INFO: Command = command("ft.info", 2, READS, "@search", "Describe an index");

pub(super) const COMMANDS: &[Command] = &[
    command("ft.create", -3, WRITES, "@search", "Create an index on all nodes"),
    command("ft.alter", -4, WRITES, "@search", "Add fields to an index"),
    command("ft.dropindex", -2, REMOVES, "@write @slow @dangerous @search", "Drop an index, and optionally its keys"),
    command("ft.aliasadd", 3, WRITES, "@search", "Give an index another name"),
    command("ft.aliasupdate", 3, WRITES, "@search", "Add an alias, or move it to another index"),
    command("ft.aliasdel", 2, REMOVES, "@search", "Delete an alias"),
    command("ft._list", 1, READS, "@slow @search", "List the indexes"),
    INFO,
    command("ft.search", -3, READS, "@read @search", "Find the documents that match a query"),
    command("ft.aggregate", -3, READS, "@read @search", "Group, sort and transform the documents that match a query"),
    command("ft.cursor", -4, READS, "@read @search", "Read or delete the rest of an aggregation's result"),
];

const fn command(
    name: &'static str,
    arity: i32,
    flags: &'static str,
    categories: &'static str,
    summary: &'static str,
) -> Command {
    Command::new(name, arity, wrap)
        .flags(flags, categories)
        .about("module", "8.0.0", "O(N)", summary)
        .special(Special::Search)
}

/// The connection reads the arguments with [`super::tracking::arguments`].
fn wrap(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    answer(Value::Set(args.drain(1..).map(Value::Bulk).collect()))
}
