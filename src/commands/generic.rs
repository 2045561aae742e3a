//! Generic commands, which travel to the coordinator as a name and arguments in [`OpKind::Command`].
//!
//! The operation's key is the command's first key. Its value holds the number of further keys, those keys, and then
//! every argument, starting with the name. Keys and arguments follow their lengths, and all numbers are varints. Keys
//! in the value have no database prefix, except those that a script has reported.

use bytes::{Bytes, BytesMut};
use smallvec::SmallVec;

use super::request::Request;
use super::{Command, ErrorText, Keys, MALFORMED, Parsed, sort, take};
use crate::base::arena::Arena;
use crate::base::database::{self, RESERVED_KEY, is_reserved};
use crate::base::limits::{ARGS_MAX, KEY_BYTES_MAX, LARGE_VALUE_BYTES, VALUE_BYTES_MAX};
use crate::base::op::{Op, OpKind};
use crate::base::slot::Partition;
use crate::base::system_key::is_system;
use crate::protocol::resp::Args;
use crate::types::collection::pair::{put_bytes, put_varint, take_bytes, take_varint};

pub(crate) type ArgRefs<'a> = SmallVec<[&'a [u8]; 8]>;

/// The maximum encoded size of a length below 4 GiB.
const VARINT_BYTES_MAX: usize = 5;

pub(crate) const TOO_LARGE: &str = "ERR the arguments together exceed the maximum allowed size";

/// Builds the operation.
pub(super) fn encode(command: &Command, args: &mut Args) -> Result<Parsed, ErrorText> {
    let keys: SmallVec<[usize; 4]> = match command.find_keys {
        Some(find) => find(&args.iter().map(|arg| &arg[..]).collect::<ArgRefs<'_>>())?.into(),
        None => match command.keys {
            Some(keys) if keys.last == keys.first as isize => SmallVec::from_buf_and_len([keys.first; 4], 1),
            _ => command.key_indices(args.len()).collect(),
        },
    };

    if keys.iter().any(|index| is_reserved(&args[*index])) {
        return Err(RESERVED_KEY.into());
    }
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
    for part in parts {
        put_bytes(&mut value, part);
    }

    let act = OpKind::Command { writes: command.writes() };
    Ok(Parsed::Request(Request::One(Op { key: take(args, *first), act, value: value.into() })))
}

/// Builds the operation of a valid command whose only key is its first argument. Returns `None` if the command needs
/// [`super::parse`].
#[inline]
pub(crate) fn encode_single_key(command: &Command, args: &[&[u8]], arena: &mut Arena) -> Option<Op> {
    let has_one_key = matches!(command.keys, Some(Keys { first: 1, last: 1, .. })) && command.find_keys.is_none();
    let [name, key, ..] = args else { return None };
    if !(has_one_key && command.is_generic() && command.takes(args.len()) && key.len() < 0x80 && !is_reserved(key)) {
        return None;
    }
    let bytes_max = Some(encoded_bytes_max(args)).filter(|bytes| *bytes < LARGE_VALUE_BYTES)?;
    let value = arena.join(bytes_max, |out| put_parts(out, 0, args));
    // The number of further keys and both lengths take one byte each.
    let key = value.slice(name.len() + 3..name.len() + 3 + key.len());
    Some(Op { key, act: OpKind::Command { writes: command.writes() }, value })
}

#[inline]
pub(super) fn encoded_bytes_max(parts: &[&[u8]]) -> usize {
    parts.iter().fold(VARINT_BYTES_MAX, |sum, part| sum + VARINT_BYTES_MAX + part.len())
}

/// The value of an operation whose first `keys` parts are its further keys.
pub(super) fn encode_parts(keys: usize, parts: &[&[u8]]) -> Bytes {
    let mut value = BytesMut::with_capacity(encoded_bytes_max(parts));
    put_parts(&mut value, keys, parts);
    value.freeze()
}

/// Like [`encode_parts`], into a buffer.
#[inline]
pub(super) fn put_parts(out: &mut BytesMut, keys: usize, parts: &[&[u8]]) {
    let put_number = |out: &mut BytesMut, mut number: usize| {
        while number >= 0x80 {
            out.extend_from_slice(&[number as u8 | 0x80]);
            number >>= 7;
        }
        out.extend_from_slice(&[number as u8]);
    };
    put_number(out, keys);
    for part in parts {
        put_number(out, part.len());
        out.extend_from_slice(part);
    }
}

/// The keys after the first, given the value of a generic operation.
pub(crate) fn other_keys(mut value: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..take_varint(&mut value).unwrap_or(0)).map_while(move |_| take_bytes(&mut value))
}

/// Every key that an operation declares, in stored form, starting with its own. A key may repeat.
pub(crate) fn stored_keys(op: &Op) -> impl Iterator<Item = Bytes> {
    std::iter::once_with(|| op.key.clone()).chain(other_stored_keys(op))
}

/// Like [`stored_keys`], without the operation's own key.
#[inline]
pub(crate) fn other_stored_keys(op: &Op) -> impl Iterator<Item = Bytes> {
    let value = if matches!(op.act, OpKind::Command { .. }) { &op.value[..] } else { &[] };
    other_keys(value).map(|key| {
        database::stored_key(database::split(if is_reserved(key) { key } else { &op.key }).0, database::split(key).1)
    })
}

/// Returns true if the operation declares keys in several partitions, or finds keys through patterns.
#[inline]
pub(crate) fn spans_partitions(op: &Op) -> bool {
    matches!(op.act, OpKind::Command { .. })
        && (other_keys(&op.value).any(|key| Partition::of(key) != Partition::of(&op.key))
            || !pattern_prefixes(op).is_empty())
}

/// The prefixes of the keys that `SORT` reads through `BY` and `GET`.
#[inline]
pub(crate) fn pattern_prefixes(op: &Op) -> Vec<&[u8]> {
    name(op).and_then(sort::lookup_command).map_or_else(Vec::new, |command| sort_prefixes(command, op))
}

#[cold]
fn sort_prefixes<'a>(command: &Command, op: &'a Op) -> Vec<&'a [u8]> {
    let mut args = ArgRefs::new();
    if command.writes() == op.act.writes() && decode(op, &mut args).is_ok() {
        sort::pattern_prefixes(&args)
    } else {
        Vec::new()
    }
}

/// The command name in a generic operation, as the client wrote it.
#[inline(always)]
pub(crate) fn name(op: &Op) -> Option<&[u8]> {
    #[inline(never)]
    fn after_keys(op: &Op) -> Option<&[u8]> {
        args(op)?.next()
    }
    match &op.value[..] {
        _ if !matches!(op.act, OpKind::Command { .. }) => None,
        [0, len @ ..0x80, rest @ ..] => rest.get(..usize::from(*len)),
        _ => after_keys(op),
    }
}

/// The name and arguments in a generic operation.
#[inline]
pub(crate) fn args(op: &Op) -> Option<impl Iterator<Item = &[u8]>> {
    let mut value = if matches!(op.act, OpKind::Command { .. }) { &op.value[..] } else { return None };
    let keys = take_varint(&mut value)?;
    Some(std::iter::from_fn(move || take_bytes(&mut value)).skip(keys))
}

/// Builds an operation on a node's own behalf. `keys` must not be empty.
pub(crate) fn build(database: u8, writes: bool, keys: &[&[u8]], args: &[&[u8]]) -> Op {
    let value = encode_parts(keys.len() - 1, &[&keys[1..], args].concat());
    Op { key: database::stored_key(database, keys[0]), act: OpKind::Command { writes }, value }
}

/// Fails for a key that a client may not name.
pub(crate) fn check_key(key: &[u8]) -> Result<(), ErrorText> {
    if is_reserved(key) || is_system(key) { Err(RESERVED_KEY.into()) } else { Ok(()) }
}

/// Fills `args` with the name and arguments in an operation.
#[inline(always)]
pub(super) fn decode<'a>(op: &'a Op, args: &mut ArgRefs<'a>) -> Result<(), ErrorText> {
    let mut value = &op.value[..];
    for _ in 0..take_varint(&mut value).ok_or(MALFORMED)? {
        take_bytes(&mut value).ok_or(MALFORMED)?;
    }
    while !value.is_empty() || args.is_empty() {
        let arg = if args.len() < ARGS_MAX { take_bytes(&mut value) } else { None };
        args.push(arg.ok_or(MALFORMED)?);
    }
    Ok(())
}

/// Returns true for an operation on one key whose name starts with `prefix`.
#[inline]
pub(super) fn is_internal(op: &Op, prefix: &[u8]) -> bool {
    name(op).is_some_and(|name| name.starts_with(prefix)) && other_keys(&op.value).next().is_none()
}

/// The argument of such an operation, if it has exactly one.
#[inline]
pub(super) fn internal_argument<'a>(op: &'a Op, prefix: &[u8]) -> Option<&'a [u8]> {
    let mut args = ArgRefs::new();
    if is_internal(op, prefix) && decode(op, &mut args).is_ok() && args.len() == 2 { Some(args[1]) } else { None }
}

/// Returns true if the operation names this internal command, and writes only if the command does.
pub(super) fn calls(op: &Op, command: &Command) -> bool {
    name(op) == Some(command.name.as_bytes()) && command.writes() == op.act.writes()
}
