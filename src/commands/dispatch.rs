//! Finds the command that a generic operation names: one from the table, or an internal one.
//!
//! Only nodes send internal commands. They are not in the table, so clients and scripts cannot call them.
//! `FETCH`, `COMPUTE`, `UPDATE` and `STORE` are the steps of a command whose keys span partitions.

use bytes::Bytes;

use super::generic::{self, ArgRefs};
use super::hash::expiry::PURGE;
use super::overlay::{self, Copied, Source};
use super::properties::Span;
use super::restore::{IMPORT, RESTORE};
use super::spec::{Handler, Run};
use super::store::{Access, Transaction};
use super::{Command, ErrorText, MALFORMED, causal, history, integer, table, wrong_arity};
use crate::base::notify::Classes;
use crate::base::number::c_text;
use crate::base::op::{Op, OpKind};
use crate::protocol::record::{decode, encode};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionType;

/// `limit`: replies with the value as a [`Copied`], with its size if that exceeds the limit, or with null.
pub(crate) const FETCH: Command = Command::generic("trellis.fetch", 2, fetch);
/// `sources command...`: runs a command without writing, and replies with an [`overlay::Computed`].
pub(crate) const COMPUTE: Command =
    Command::generic("trellis.compute", -3, |tx, args, out| compute(tx, args, false, out));
/// Like [`COMPUTE`], but writes the destination, which must be local.
pub(crate) const UPDATE: Command =
    Command::generic("trellis.update", -3, |tx, args, out| compute(tx, args, true, out)).flags("write denyoom", "");
/// `name value`: stores the result of the named command. An empty value deletes the key.
pub(crate) const STORE: Command = Command::generic("trellis.store", 3, store).flags("write denyoom", "");
/// `command...`: the attempt of a woken client, which may take the elements that are reserved for blocked clients.
pub(crate) const RESUME: Command =
    Command::generic("trellis.resume", -2, |tx, args, out| find(&args[1..])?.1(tx, &args[1..], out))
        .flags("write", "")
        .span(Span::Resume);

/// Finds and validates the command in an operation, which may come from a newer node, and fills `args`.
#[inline]
pub(crate) fn resolve<'a>(op: &'a Op, args: &mut ArgRefs<'a>) -> Result<(&'static Command, Run), ErrorText> {
    generic::decode(op, args)?;
    let (command, run) = find(args)?;
    // Permissions and leases were checked against the operation's flag.
    if command.writes() == op.act.writes() { Ok((command, run)) } else { Err(MALFORMED.into()) }
}

/// Looks up the generic command that `args` starts with, and checks its arity.
#[inline]
pub(crate) fn find(args: &[&[u8]]) -> Result<(&'static Command, Run), ErrorText> {
    let command = match table::lookup(args[0]) {
        Some(command) if command.subcommands.is_empty() => Some(command),
        Some(command) => args.get(1).and_then(|name| command.subcommand(name)).or(Some(command)),
        None => internal(args[0]),
    };
    let Some(command @ &Command { handler: Handler::Generic(run), .. }) = command else {
        let name = String::from_utf8_lossy(c_text(args[0], 128));
        return Err(format!("ERR unknown command '{name}' on the key's coordinator; upgrade every member").into());
    };
    if !command.takes(args.len()) {
        return Err(wrong_arity(command.name));
    }
    Ok((command, run))
}

/// Returns true for a generic write that is allowed when memory is full, such as `LPOP`.
pub(crate) fn only_removes(op: &Op) -> bool {
    op.act == OpKind::Command { writes: true }
        && resolve(op, &mut ArgRefs::new()).is_ok_and(|(command, _)| !command.needs_memory)
}

/// Returns true for the name of a command that computes its result from whole values, and writes only its first key.
pub(crate) fn combines_keys(name: &[u8]) -> bool {
    table::lookup(name).or_else(|| internal(name)).is_some_and(|command| command.span.combines())
}

/// Finds an internal command.
pub(super) fn internal(name: &[u8]) -> Option<&'static Command> {
    [
        &FETCH,
        &COMPUTE,
        &UPDATE,
        &STORE,
        &RESUME,
        &PURGE,
        &super::bitop::COMMAND,
        &RESTORE,
        &IMPORT,
        &super::local_copy::PROBE,
        &super::local_copy::COPY,
        &history::READ,
        &history::SET,
        &history::DELETE,
        &causal::GET,
        &causal::PUT,
        &causal::DELETE,
        &super::json::set::CHECK,
    ]
    .into_iter()
    .find(|command| command.name.as_bytes() == name)
}

fn fetch(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let bytes = tx.memory_bytes();
    if bytes as i64 > integer(args[1])? {
        out.int(bytes);
        return Ok(());
    }
    match tx.get(Access::Read).map(|stored| (stored.kind, stored.value)) {
        None => out.null(),
        Some((None, string)) => out.bulk(&Copied::encode_string(string)),
        Some((Some(kind), _)) => out.bulk(&Copied::encode_collection(tx.read(kind, Access::Update)?)),
    }
    Ok(())
}

fn compute(tx: &mut dyn Transaction, args: &[&[u8]], writes: bool, out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let sources: Vec<(Bytes, Source)> = decode(args[1]).ok_or(MALFORMED)?;
    let computed = overlay::run(tx, &sources, find(&args[2..])?, &args[2..], writes, out.is_resp3())?;
    out.bulk(&encode(&computed));
    Ok(())
}

fn store(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let &Command { name, span, .. } = table::lookup(args[1]).ok_or(MALFORMED)?;
    if let Copied::Collection(collection) = Copied::decode(args[2])? {
        tx.put_collection(&collection, None)?;
        match collection.view().kind {
            CollectionType::List => tx.notify(Classes::LIST, "sortstore"),
            CollectionType::Set => tx.notify(Classes::SET, name),
            _ if span == Span::GeoRadius => tx.notify(Classes::SORTED_SET, "georadiusstore"),
            _ => tx.notify(Classes::SORTED_SET, name),
        }
    } else {
        if tx.get(Access::Update).is_some() {
            tx.notify(Classes::GENERIC, "del");
        }
        tx.delete();
    }
    out.ok();
    Ok(())
}
