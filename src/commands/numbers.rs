//! Commands that treat a string as a number: `INCR`, `DECR` and their variants.

use super::properties::{Class, Proof};
use super::store::{Access, CommandResult, Metadata, NewValue, Reply, Transaction};
use super::{Command, Context, ErrorText, Parsed, integer, one, one_with_value, take};
use crate::base::notify::Classes;
use crate::base::op::OpKind;
use crate::protocol::resp::{Args, number};
use crate::types::float::Extended;

pub(super) const OVERFLOW: &str = "ERR increment or decrement would overflow";
pub(super) const NOT_A_FLOAT: &str = "ERR value is not a valid float";
pub(super) const NOT_FINITE: &str = "ERR increment would produce NaN or Infinity";

const FAST_WRITE: Class = Class("write denyoom fast", "@write @string @fast");

pub(super) const COMMANDS: &[Command] = &[
    Command::new("incr", 2, |args, _| Ok(one(take(args, 1), OpKind::Incr { by: 1 })))
        .about("string", "1.0.0", "O(1)", "Increment the integer value of a key by one")
        .on_key(FAST_WRITE, "RW access update")
        .proof(Proof::AnyInteger),
    Command::new("decr", 2, |args, _| Ok(one(take(args, 1), OpKind::Incr { by: -1 })))
        .about("string", "1.0.0", "O(1)", "Decrement the integer value of a key by one")
        .on_key(FAST_WRITE, "RW access update")
        .proof(Proof::AnyInteger),
    Command::new("incrby", 3, incrby)
        .about("string", "1.0.0", "O(1)", "Increment the integer value of a key by the given amount")
        .on_key(FAST_WRITE, "RW access update")
        .proof(Proof::AnyInteger),
    Command::new("decrby", 3, decrby)
        .about("string", "1.0.0", "O(1)", "Decrement the integer value of a key by the given number")
        .on_key(FAST_WRITE, "RW access update")
        .proof(Proof::AnyInteger),
    Command::new("incrbyfloat", 3, incrbyfloat)
        .about("string", "2.6.0", "O(1)", "Increment the float value of a key by the given amount")
        .on_key(FAST_WRITE, "RW access update"),
];

fn incrby(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let by = integer(&args[2])?;
    Ok(one(take(args, 1), OpKind::Incr { by }))
}

fn decrby(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let by = integer(&args[2])?.checked_neg().ok_or("ERR decrement would overflow")?;
    Ok(one(take(args, 1), OpKind::Incr { by }))
}

fn incrbyfloat(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    // Forward the text, because the addition is more precise than `f64`. Infinity is rejected at execution, because the
    // error for a non-numeric value takes precedence.
    number::float(&args[2]).ok_or(NOT_A_FLOAT)?;
    Ok(one_with_value(args, OpKind::IncrFloat, 2))
}

pub(crate) fn run_incr(tx: &mut dyn Transaction, by: i64) -> CommandResult {
    let (number, metadata) = match tx.get(Access::Update) {
        Some(stored) => (integer(stored.value)?, stored.metadata),
        None => (0, Metadata::default()),
    };
    let sum = number.checked_add(by).ok_or(OVERFLOW)?;
    tx.put(NewValue::Copied(itoa::Buffer::new().format(sum).as_bytes()), metadata)?;
    tx.notify(Classes::STRING, "incrby");
    Ok(Reply::Int(sum))
}

pub(crate) fn run_incrbyfloat(tx: &mut dyn Transaction, by: &[u8]) -> CommandResult {
    let (number, metadata) = match tx.get(Access::Update) {
        Some(stored) => (Extended::parse(stored.value).ok_or(NOT_A_FLOAT)?, stored.metadata),
        None => (Extended::ZERO, Metadata::default()),
    };
    let sum = number.plus(Extended::parse(by).ok_or(NOT_A_FLOAT)?).to_text().ok_or(NOT_FINITE)?;
    tx.put(NewValue::Copied(sum.as_bytes()), metadata)?;
    tx.notify(Classes::STRING, "incrbyfloat");
    Ok(Reply::Bulk(sum.into()))
}
