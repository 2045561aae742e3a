//! `SELECT`, `MOVE` and `SWAPDB`, and the step that applies the selected database to a parsed request.
//!
//! The parser rejects keys with a database prefix. In a parsed request, a prefix therefore marks the destination that
//! `MOVE` or `COPY` names.

use bytes::Bytes;

use super::action::{SessionCommand, TransactionCommand};
use super::properties::Special;
use super::request::{ClusterOp, MultiKeyCommand, Request};
use super::{Command, Context, ErrorText, ParseError, Parsed, answer, integer, take};
use crate::base::database::{DATABASES, is_reserved, split, stored_key, with_prefix};
use crate::protocol::key_query::{Action, KeyQuery};
use crate::protocol::resp::value::Value;
use crate::protocol::resp::{Args, number};

pub(super) const SAME_OBJECT: &str = "ERR source and destination objects are the same";

/// Parses a database index.
pub(crate) fn index(arg: &[u8]) -> Result<u8, ErrorText> {
    let number = i32::try_from(integer(arg)?)
        .map_err(|_| "ERR value is out of range, value must between -2147483648 and 2147483647")?;
    u8::try_from(number).ok().filter(|number| *number < DATABASES).ok_or_else(|| "ERR DB index is out of range".into())
}

/// The connection reads the index with [`selected`].
pub(crate) fn select(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    answer(Value::Int(index(&args[1])?.into()))
}

/// Returns the database if the command is `SELECT`.
pub(crate) fn selected(command: &Command, action: &SessionCommand) -> Option<u8> {
    match action {
        SessionCommand::Answer(Value::Int(index)) if command.special == Special::Select => u8::try_from(*index).ok(),
        _ => None,
    }
}

pub(super) fn swapdb(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    for (arg, error) in args[1..].iter().zip(["ERR invalid first DB index", "ERR invalid second DB index"]) {
        number::integer(arg).and_then(|number| i32::try_from(number).ok()).ok_or(error)?;
    }
    match (index(&args[1])?, index(&args[2])?) {
        (a, b) if a == b => answer(Value::OK),
        (a, b) => Ok(Parsed::Request(Request::Cluster(Action::Swap(a, b).on(0)))),
    }
}

/// `MOVE` is `RENAMENX` to the same key in another database, which is in the same partition.
pub(super) fn move_key(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let to = with_prefix(index(&args[2])?, &args[1]);
    let rename = MultiKeyCommand::Rename { from: take(args, 1), to, if_absent: true };
    Ok(Parsed::Request(Request::Several(Box::new(rename))))
}

/// Applies the selected database to any command. See [`scope`].
#[inline]
pub(crate) fn scope_command(command: &'static Command, parsed: &mut Parsed, database: u8) -> Result<(), ParseError> {
    match parsed {
        Parsed::Request(Request::Cluster(op)) if command.special == Special::FlushDb => {
            *op = Action::Flush.on(database)
        }
        Parsed::Request(request) => scope(request, database).map_err(|text| ParseError::late(command, text))?,
        Parsed::Transaction(TransactionCommand::Watch(keys)) => scope_keys(keys, database),
        Parsed::Session(_) => super::scripting::set_database(parsed, database),
        Parsed::Transaction(_) | Parsed::PubSub(_) => {}
    }
    Ok(())
}

/// Replaces a request's keys with their stored forms. Call it once, after the permission check, even for database 0.
/// Fails if `MOVE` or `COPY` turns out to name its source as the destination.
#[inline]
pub(crate) fn scope(request: &mut Request, database: u8) -> Result<(), ErrorText> {
    match request {
        Request::Several(command) => return scope_multi_key(command, database),
        _ if database == 0 => {}
        Request::One(op) => scope_keys([&mut op.key], database),
        Request::Many(_, ops) => scope_keys(ops.iter_mut().map(|op| &mut op.key), database),
        Request::Cluster(op) => scope_cluster_wide(op, database),
    }
    Ok(())
}

fn scope_keys<'a>(keys: impl IntoIterator<Item = &'a mut Bytes>, database: u8) {
    if database != 0 {
        for key in keys {
            *key = stored_key(database, key);
        }
    }
}

fn scope_multi_key(command: &mut MultiKeyCommand, database: u8) -> Result<(), ErrorText> {
    match command {
        MultiKeyCommand::Copy { from, to, .. } | MultiKeyCommand::Rename { from, to, .. } if is_reserved(to) => {
            let (destination, key) = split(to);
            *from = stored_key(database, from);
            *to = stored_key(destination, key);
            if from == to {
                return Err(SAME_OBJECT.into());
            }
        }
        MultiKeyCommand::Copy { from, to, .. } | MultiKeyCommand::Rename { from, to, .. } => {
            scope_keys([from, to], database)
        }
        MultiKeyCommand::BitOp { to, from, .. } => scope_keys(from.iter_mut().chain([to]), database),
        MultiKeyCommand::Lcs { keys, .. } => scope_keys(keys, database),
    }
    Ok(())
}

fn scope_cluster_wide(op: &mut ClusterOp, database: u8) {
    let scoped = |pattern: &[u8]| KeyQuery { database, ..KeyQuery::decode(pattern) }.encode();
    match op {
        ClusterOp::DbSize => *op = Action::Count.on(database),
        ClusterOp::RandomKey => *op = Action::RandomKey.on(database),
        ClusterOp::Keys { pattern } => *pattern = scoped(pattern),
        ClusterOp::Scan { pattern, .. } => *pattern = Some(scoped(pattern.as_deref().unwrap_or(b"*"))),
        // As in Redis Cluster, the slot commands cover database 0.
        ClusterOp::Flush | ClusterOp::Wait { .. } | ClusterOp::CountInSlot(_) | ClusterOp::KeysInSlot { .. } => {}
    }
}
