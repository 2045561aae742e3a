//! Builds the replies to `COMMAND` subcommands and to `HELP` from the command table.

use bytes::Bytes;

use super::ErrorText;
use super::spec::{Command, Keys, Table};
use crate::base::glob;
use crate::protocol::resp::value::Value;

/// The names of the modules in Redis, and the prefixes of their commands.
pub(super) const MODULES: [(&str, &str); 3] = [("ReJSON", "json."), ("bf", "bf."), ("search", "ft.")];

/// The filter of `COMMAND LIST`.
pub(super) enum Filter<'a> {
    /// Matches every command.
    None,
    /// Matches the commands of a module.
    Module(&'a [u8]),
    /// Matches an ACL category.
    Category(&'a [u8]),
    /// Matches names against a glob pattern.
    Pattern(&'a [u8]),
}

/// `COMMAND INFO`. Describes every command if `names` is empty.
pub(super) fn info(table: &Table, names: &[Bytes]) -> Value {
    if names.is_empty() {
        return Value::Array(table.commands.iter().map(command_info).collect());
    }
    Value::Array(names.iter().map(|name| table.lookup_full(name).map_or(Value::Null, command_info)).collect())
}

/// `COMMAND DOCS`. Describes every command if `names` is empty, and omits unknown names.
pub(super) fn docs(table: &Table, names: &[Bytes]) -> Value {
    if names.is_empty() {
        return Value::Map(table.commands.iter().map(command_docs).collect());
    }
    Value::Map(names.iter().filter_map(|name| table.lookup_full(name)).map(command_docs).collect())
}

/// `COMMAND LIST`. Includes subcommands, as in Redis.
pub(super) fn list(table: &Table, filter: &Filter<'_>) -> Value {
    let fits = |command: &Command| match filter {
        Filter::None => true,
        Filter::Module(wanted) => {
            MODULES.iter().any(|(name, prefix)| name.as_bytes() == *wanted && command.name.starts_with(prefix))
        }
        Filter::Category(wanted) => {
            command.categories.split(' ').any(|category| category.as_bytes()[1..].eq_ignore_ascii_case(wanted))
        }
        Filter::Pattern(pattern) => glob::matches(&pattern.to_ascii_lowercase(), command.name.as_bytes()),
    };
    let with_subcommands =
        table.commands.iter().flat_map(|command| std::iter::once(command).chain(command.subcommands));
    Value::Array(with_subcommands.filter(|command| fits(command)).map(|command| Value::bulk(command.name)).collect())
}

/// `COMMAND GETKEYS` for the command in `args`.
pub(super) fn keys_of(table: &Table, args: &[Bytes]) -> Result<Value, ErrorText> {
    let (_, indices) = command_with_keys(table, args)?;
    Ok(Value::Array(indices.into_iter().map(|index| Value::Bulk(args[index].clone())).collect()))
}

/// `COMMAND GETKEYSANDFLAGS` for the command in `args`.
pub(super) fn keys_and_flags_of(table: &Table, args: &[Bytes]) -> Result<Value, ErrorText> {
    let (command, indices) = command_with_keys(table, args)?;
    let key = |index: usize| {
        // The flags are already resolved for these arguments.
        let flags = words(command.key_flags(args, index)).filter(|flag| *flag != "variable_flags");
        Value::Array(vec![Value::Bulk(args[index].clone()), Value::Set(flags.map(Value::simple).collect())])
    };
    Ok(Value::Array(indices.into_iter().map(key).collect()))
}

/// Looks up the command in `args` and its key positions. Fails if it takes no keys.
fn command_with_keys(table: &Table, args: &[Bytes]) -> Result<(&'static Command, Vec<usize>), ErrorText> {
    let mut command = args.first().and_then(|name| (table.lookup)(name)).ok_or("ERR Invalid command specified")?;
    if let Some(sub) = args.get(1).and_then(|name| command.subcommand(name)) {
        command = sub;
    }
    if command.keys.is_none() && command.find_keys.is_none() {
        return Err("ERR The command has no key arguments".into());
    }
    if !command.takes(args.len()) {
        return Err("ERR Invalid number of arguments specified for command".into());
    }
    let args: Vec<&[u8]> = args.iter().map(|arg| &arg[..]).collect();
    let mut indices = command.all_key_indices(&args).map_err(|_| "ERR Invalid arguments specified for command")?;
    indices.sort_unstable();
    Ok((command, indices))
}

/// Builds the reply of a `HELP` subcommand.
pub(super) fn help(command: &Command, lines: &[&'static str]) -> Value {
    let container = command.name.split('|').next().unwrap_or_default().to_uppercase();
    let title = format!("{container} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    let lines = lines.iter().chain(&["HELP", "    Prints this help."]).map(|line| Value::simple(line));
    Value::Array(std::iter::once(Value::Simple(title.into())).chain(lines).collect())
}

/// The parts of a space-separated list.
fn words(list: &'static str) -> impl Iterator<Item = &'static str> {
    list.split(' ').filter(|word| !word.is_empty())
}

/// Returns the command's tips, except those for querying every Redis shard: any node answers for the whole cluster.
fn tips(command: &Command) -> impl Iterator<Item = &'static str> {
    let asks_all = ["request_policy:all_shards", "request_policy:special"].iter().any(|tip| command.tips.contains(tip));
    words(command.tips).filter(move |tip| !asks_all || !tip.contains("_policy:"))
}

pub(super) fn command_info(command: &Command) -> Value {
    let keys = command.keys;
    let last = keys.map_or(0, |keys| keys.last as i64);
    Value::Array(vec![
        Value::bulk(command.name),
        Value::Int(i64::from(command.arity)),
        Value::Set(words(command.flags).map(Value::simple).collect()),
        Value::Int(keys.map_or(0, |keys| keys.first as i64)),
        Value::Int(last),
        Value::Int(keys.map_or(0, |keys| keys.step as i64)),
        Value::Set(words(command.categories).map(Value::simple).collect()),
        Value::Set(tips(command).map(Value::bulk).collect()),
        Value::Set(keys.as_ref().map(key_spec).into_iter().collect()),
        // Redis sends an array if there are subcommands and an empty set otherwise. RESP3 exposes the difference.
        match command.subcommands {
            [] => Value::Set(Vec::new()),
            subcommands => Value::Array(subcommands.iter().map(command_info).collect()),
        },
    ])
}

fn key_spec(keys: &Keys) -> Value {
    let pair = |name, value| (Value::bulk(name), value);
    let mut spec = Vec::new();
    if !keys.notes.is_empty() {
        spec.push(pair("notes", Value::bulk(keys.notes)));
    }
    spec.push(pair("flags", Value::Set(words(keys.flags).map(Value::simple).collect())));
    let index = Value::Map(vec![pair("index", Value::Int(keys.first as i64))]);
    spec.push(pair("begin_search", Value::Map(vec![pair("type", Value::bulk("index")), pair("spec", index)])));
    // A key specification counts its last key from the first one, not from the command's name.
    let last = if keys.last < 0 { keys.last as i64 } else { keys.last as i64 - keys.first as i64 };
    let range = Value::Map(vec![
        pair("lastkey", Value::Int(last)),
        pair("keystep", Value::Int(keys.step as i64)),
        pair("limit", Value::Int(0)),
    ]);
    spec.push(pair("find_keys", Value::Map(vec![pair("type", Value::bulk("range")), pair("spec", range)])));
    Value::Map(spec)
}

pub(super) fn command_docs(command: &Command) -> (Value, Value) {
    let mut docs: Vec<_> = [
        ("summary", command.summary),
        ("since", command.since),
        ("group", command.group),
        ("complexity", command.complexity),
    ]
    .into_iter()
    .filter(|(_, text)| !text.is_empty())
    .map(|(name, text)| (Value::bulk(name), Value::bulk(text)))
    .collect();
    if !command.subcommands.is_empty() {
        let subcommands = command.subcommands.iter().map(command_docs).collect();
        docs.push((Value::bulk("subcommands"), Value::Map(subcommands)));
    }
    (Value::bulk(command.name), Value::Map(docs))
}
