//! The `BITOP` operators of Redis 8, which run as one generic command on all their keys.

use bytes::Bytes;

use super::generic::{self, ArgRefs};
use super::properties::Span;
use super::request::Request;
use super::steps::BITOP_TOO_LARGE;
use super::store::{Access, Metadata, NewValue, Transaction};
use super::{Command, ErrorText, MALFORMED, Parsed, is};
use crate::base::limits::BITOP_BYTES_MAX;
use crate::base::notify::Classes;
use crate::protocol::resp::writer::ReplyWriter;

/// `destination operator source...`
pub(super) const COMMAND: Command = Command::generic("trellis.bitop", -4, run)
    .flags("write denyoom", "")
    .keys(1, 1, 1, "OW update")
    .span(Span::CombineStrings)
    .extended();

/// Computes a byte of the result from the first source, the bits set in any other, and those set in several others.
type Operator = fn(u8, u8, u8) -> u8;

const OPERATORS: [(&str, Operator); 4] = [
    ("DIFF", |first, any, _| first & !any),
    ("DIFF1", |first, any, _| !first & any),
    ("ANDOR", |first, any, _| first & any),
    ("ONE", |first, any, several| (first ^ any) & !several),
];

fn operator(arg: &[u8]) -> Option<(&'static str, Operator)> {
    OPERATORS.into_iter().find(|(name, _)| is(arg, name))
}

/// `BITOP DIFF|DIFF1|ANDOR|ONE destination source...`
pub(super) fn parse(args: &[Bytes]) -> Result<Parsed, ErrorText> {
    let (name, _) = operator(&args[1]).ok_or(super::SYNTAX)?;
    if name != "ONE" && args.len() < 5 {
        return Err(format!("ERR BITOP {name} must be called with at least two source keys.").into());
    }
    let keys: ArgRefs<'_> = args[2..].iter().map(|key| &key[..]).collect();
    let words = [&[COMMAND.name.as_bytes(), keys[0], name.as_bytes()], &keys[1..]].concat();
    Ok(Parsed::Request(Request::One(generic::build(0, true, &keys, &words))))
}

fn run(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let (_, operator) = operator(args[2]).ok_or(MALFORMED)?;

    let mut result = Vec::new();
    let mut any = Vec::new();
    let mut several = Vec::new();
    let mut processed = 0;
    for (n, key) in args[3..].iter().enumerate() {
        tx.on(key, |tx| {
            let value = tx.string(Access::Read)?.map_or(&[][..], |stored| stored.value);
            processed += value.len() as u64;
            if processed > BITOP_BYTES_MAX {
                return Err(BITOP_TOO_LARGE.into());
            } else if n == 0 {
                result = value.to_vec();
            }
            for bytes in [&mut result, &mut any, &mut several] {
                bytes.resize(value.len().max(bytes.len()), 0);
            }
            let others = if n > 0 { value } else { &[] };
            for (at, byte) in others.iter().enumerate() {
                several[at] |= any[at] & byte;
                any[at] |= byte;
            }
            Ok(())
        })?;
    }

    for (at, byte) in result.iter_mut().enumerate() {
        *byte = operator(*byte, any[at], several[at]);
    }

    out.int(result.len());
    if !result.is_empty() {
        tx.put(NewValue::Owned(&result.into()), Metadata::default())?;
        tx.notify(Classes::STRING, "set");
    } else if tx.get(Access::Update).is_some() {
        tx.delete();
        tx.notify(Classes::GENERIC, "del");
    }
    Ok(())
}
