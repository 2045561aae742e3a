//! Generic commands, which travel to the coordinator as a name and arguments in [`OpKind::Command`].
//!
//! The operation's key is the command's first key. Its value holds the number of further keys, those keys, and then
//! every argument, starting with the name. Keys and arguments follow their lengths, and all numbers are varints. Keys
//! in the value have no database prefix.

use smallvec::SmallVec;

use super::table::{self, Command, Handler, Run, c_text};
use super::{Context, ErrorText, MALFORMED, Parsed, take, wrong_arity};
use crate::base::limits::{ARGS_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::base::op::{Op, OpKind};
use crate::protocol::collection::pair::{put_bytes, put_varint, take_bytes, take_varint};
use crate::protocol::request::Request;
use crate::protocol::resp::Args;

pub(crate) type ArgRefs<'a> = SmallVec<[&'a [u8]; 8]>;

const TOO_LARGE: &str = "ERR the arguments together exceed the maximum allowed size";

/// Builds the operation.
pub(super) fn encode(command: &Command, args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let keys: SmallVec<[usize; 4]> = match command.find_keys {
        Some(find) => find(&args.iter().map(|arg| &arg[..]).collect::<ArgRefs<'_>>())?.into(),
        None => command.key_indices(args.len()).collect(),
    };
    if keys.iter().any(|index| args[*index].len() > KEY_BYTES_MAX) {
        return Err(format!("ERR key exceeds the limit of {KEY_BYTES_MAX} bytes").into());
    }
    let (first, others) = keys.split_first().ok_or(MALFORMED)?;
    let parts = others.iter().map(|index| &args[*index]).chain(args.iter());
    // Exact for short arguments, which lets `Bytes` take the buffer without another allocation.
    let bytes = 1 + parts.clone().map(|part| part.len() + if part.len() < 0x80 { 1 } else { 5 }).sum::<usize>();
    if bytes > VALUE_BYTES_MAX / 2 {
        return Err(TOO_LARGE.into());
    }
    let mut value = Vec::with_capacity(bytes);
    put_varint(&mut value, others.len());
    parts.for_each(|part| put_bytes(&mut value, part));
    let act = OpKind::Command { writes: command.writes() };
    Ok(Parsed::Request(Request::One(Op { key: take(args, *first), act, value: value.into() })))
}

/// The keys after the first, given the value of a generic operation.
pub(crate) fn other_keys(mut value: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..take_varint(&mut value).unwrap_or(0)).map_while(move |_| take_bytes(&mut value))
}

/// Finds and validates the command in an operation, which may come from a newer node, and fills `args`.
#[inline]
pub(crate) fn resolve<'a>(op: &'a Op, args: &mut ArgRefs<'a>) -> Result<(&'static Command, Run), ErrorText> {
    let mut value = &op.value[..];
    for _ in 0..take_varint(&mut value).ok_or(MALFORMED)? {
        take_bytes(&mut value).ok_or(MALFORMED)?;
    }
    while !value.is_empty() || args.is_empty() {
        args.push(take_bytes(&mut value).filter(|_| args.len() < ARGS_MAX).ok_or(MALFORMED)?);
    }
    let command =
        table::lookup(args[0]).map(|command| args.get(1).and_then(|name| command.subcommand(name)).unwrap_or(command));
    let Some(command @ &Command { handler: Handler::Generic(run), .. }) = command else {
        let name = String::from_utf8_lossy(c_text(args[0], 128));
        return Err(format!("ERR unknown command '{name}' on the key's coordinator; upgrade every member").into());
    };
    if !command.takes(args.len()) {
        return Err(wrong_arity(command.name));
    }
    // Permissions and leases were checked against the operation's flag.
    if command.writes() != op.act.writes() {
        return Err(MALFORMED.into());
    }
    Ok((command, run))
}
