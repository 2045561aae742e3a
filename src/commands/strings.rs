//! String commands: `GET`, `SET` and their variants, `APPEND`, `STRLEN` and ranges.
//!
//! `GET` and unconditional `SET` have a fast path in `storage::execute`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::conditions::{self, Condition};
use super::expiry::change_expiry;
use super::expiry_args::{self, ExpiryFormat};
use super::properties::{Class, Proof};
use super::request::{Gather, Request};
use super::store::{Access, CommandResult, Metadata, NewValue, Reply, Transaction};
use super::{
    Command, Context, ErrorText, MALFORMED, Parsed, SYNTAX, integer, is, one, one_with_value, take, wrong_arity,
};
use crate::base::limits::LARGE_VALUE_BYTES;
use crate::base::notify::Classes;
use crate::base::op::{Comparison, Expiry, Op, OpKind, SetReply, When};
use crate::base::reply::TOO_LONG;
use crate::protocol::patch::Splice;
use crate::protocol::resp::Args;

pub(super) const BUSY_KEY: &str = "BUSYKEY Target key name already exists.";

/// The index of `GET` in the command table.
pub(super) const GET: usize = 0;
/// The index of `SET` in the command table.
pub(super) const SET: usize = 1;

const FAST_READ: Class = Class("readonly fast", "@read @string @fast");
const SLOW_READ: Class = Class("readonly", "@read @string @slow");
const FAST_UPDATE: Class = Class("write fast", "@write @string @fast");
const FAST_WRITE: Class = Class("write denyoom fast", "@write @string @fast");
const SLOW_WRITE: Class = Class("write denyoom", "@write @string @slow");

pub(super) const COMMANDS: &[Command] = &[
    Command::new("get", 2, |args, _| Ok(one(take(args, 1), OpKind::Get)))
        .about("string", "1.0.0", "O(1)", "Get the value of a key")
        .on_key(FAST_READ, "RO access"),
    Command::new("set", -3, set_with_options)
        .about("string", "1.0.0", "O(1)", "Set the string value of a key")
        .on_key(SLOW_WRITE, "RW access update variable_flags")
        .key_notes("RW and ACCESS due to the optional `GET` argument")
        .proof(Proof::Ok)
        .access_by(set_key_flags),
    Command::new("setnx", 3, setnx)
        .about("string", "1.0.0", "O(1)", "Set the value of a key, only if the key does not exist")
        .on_key(FAST_WRITE, "OW insert")
        .proof(Proof::Positive),
    Command::new("setex", 4, setex)
        .about("string", "2.0.0", "O(1)", "Set the value and expiration of a key")
        .on_key(SLOW_WRITE, "OW update")
        .proof(Proof::Ok),
    Command::new("psetex", 4, psetex)
        .about("string", "2.6.0", "O(1)", "Set the value and expiration in milliseconds of a key")
        .on_key(SLOW_WRITE, "OW update")
        .proof(Proof::Ok),
    Command::new("getset", 3, getset)
        .about("string", "1.0.0", "O(1)", "Set the string value of a key and return its old value")
        .on_key(FAST_WRITE, "RW access update"),
    Command::new("getdel", 2, |args, _| Ok(one(take(args, 1), OpKind::GetDel)))
        .about("string", "6.2.0", "O(1)", "Get the value of a key and delete the key")
        .on_key(FAST_UPDATE, "RW access delete"),
    Command::new("getex", -2, getex)
        .about("string", "6.2.0", "O(1)", "Get the value of a key and optionally set its expiration")
        .on_key(FAST_UPDATE, "RW access update")
        .key_notes("RW and UPDATE because it changes the TTL"),
    Command::new("mget", -2, mget)
        .about("string", "1.0.0", "O(N)", "Get the values of all the given keys")
        .on_keys(FAST_READ, -1, "RO access")
        .tips("request_policy:multi_shard"),
    Command::new("mset", -3, mset)
        .about("string", "1.0.1", "O(N)", "Set multiple keys to multiple values")
        .flags("write denyoom", "@write @string @slow")
        .keys(1, -1, 2, "OW update")
        .tips("request_policy:multi_shard response_policy:all_succeeded")
        .proof(Proof::Ok),
    Command::new("msetnx", -3, msetnx)
        .about("string", "1.0.1", "O(N)", "Set multiple keys to multiple values, only if none of the keys exist")
        .flags("write denyoom", "@write @string @slow")
        .keys(1, -1, 2, "OW insert")
        .tips("request_policy:multi_shard response_policy:agg_min"),
    Command::new("append", 3, |args, _| Ok(one_with_value(args, OpKind::Append, 2)))
        .about("string", "2.0.0", "O(1)", "Append a value to a key")
        .on_key(FAST_WRITE, "RW insert"),
    Command::new("strlen", 2, |args, _| Ok(one(take(args, 1), OpKind::Strlen)))
        .about("string", "2.2.0", "O(1)", "Get the length of the value stored in a key")
        .on_key(FAST_READ, "RO"),
    Command::new("getrange", 4, getrange)
        .about("string", "2.4.0", "O(N)", "Get a substring of the string stored at a key")
        .on_key(SLOW_READ, "RO access"),
    Command::new("substr", 4, getrange)
        .about("string", "1.0.0", "O(N)", "Get a substring of the string stored at a key")
        .on_key(SLOW_READ, "RO access"),
    Command::new("setrange", 4, setrange)
        .about("string", "2.2.0", "O(1)", "Overwrite part of a string at key starting at the specified offset")
        .on_key(SLOW_WRITE, "RW update"),
];

/// `SET` reads its key only with the `GET` option.
fn set_key_flags(args: &[Bytes]) -> Option<&'static str> {
    Some(if args[3..].iter().any(|arg| is(arg, "get")) { "RW access update" } else { "OW update" })
}

pub(crate) fn set(expiry: Expiry, when: When, answer: SetReply) -> OpKind {
    OpKind::Set { expiry, when, answer, flags: 0 }
}

/// Options of `SET`, `MSETEX` and `GETEX`, which share a grammar in Redis.
#[derive(Default)]
pub(super) struct Options {
    pub(super) when: Option<When>,
    /// The comparison and the index of its operand.
    pub(super) comparison: Option<(Comparison, usize)>,
    pub(super) old: bool,
    keep: bool,
    persist: bool,
    deadline: Option<(ExpiryFormat, usize)>,
}

impl Options {
    /// Parses `args[first..]`. Conflicting or unsupported options are syntax errors. An option may be repeated.
    pub(super) fn parse(args: &[impl AsRef<[u8]>], first: usize, setting: bool) -> Result<Self, ErrorText> {
        let mut options = Self::default();
        let mut at = first;
        while let Some(arg) = args.get(at).map(AsRef::as_ref) {
            let form = options.form(arg);
            let comparison = if setting && at + 1 < args.len() { options.comparison(arg) } else { None };
            if setting && is(arg, "nx") && options.when != Some(When::Present) && options.comparison.is_none() {
                options.when = Some(When::Absent);
            } else if setting && is(arg, "xx") && options.when != Some(When::Absent) && options.comparison.is_none() {
                options.when = Some(When::Present);
            } else if let Some(comparison) = comparison {
                at += 1;
                options.comparison = Some((comparison, at));
            } else if setting && is(arg, "get") {
                options.old = true;
            } else if setting && is(arg, "keepttl") && options.deadline.is_none() {
                options.keep = true;
            } else if !setting && is(arg, "persist") && options.deadline.is_none() {
                options.persist = true;
            } else if let (Some(form), true) = (form, at + 1 < args.len()) {
                at += 1;
                options.deadline = Some((form, at));
            } else {
                return Err(SYNTAX.into());
            }
            at += 1;
        }
        Ok(options)
    }

    /// Parses a comparison, unless it conflicts with an earlier option.
    fn comparison(&self, arg: &[u8]) -> Option<Comparison> {
        let named = conditions::named(arg)?;
        let free = self.when.is_none() && self.comparison.is_none_or(|(earlier, _)| earlier == named);
        free.then_some(named)
    }

    /// Parses an expiry option, unless it conflicts with an earlier option.
    fn form(&self, arg: &[u8]) -> Option<ExpiryFormat> {
        let named = [
            ("ex", ExpiryFormat::EX),
            ("px", ExpiryFormat::PX),
            ("exat", ExpiryFormat::EXAT),
            ("pxat", ExpiryFormat::PXAT),
        ];
        let (_, form) = named.into_iter().find(|(name, _)| is(arg, name))?;
        let free = !self.keep && !self.persist && self.deadline.is_none_or(|(earlier, _)| earlier == form);
        free.then_some(form)
    }

    /// Returns the requested expiry change, or `otherwise` if there is no expiry option.
    pub(super) fn expiry(
        &self,
        args: &[impl AsRef<[u8]>],
        command: &str,
        context: &Context,
        otherwise: Expiry,
    ) -> Result<Expiry, ErrorText> {
        match self.deadline {
            Some((form, index)) => {
                Ok(Expiry::Until(expiry_args::positive(args[index].as_ref(), form, command, context)?))
            }
            None if self.keep => Ok(Expiry::Keep),
            None if self.persist => Ok(Expiry::Clear),
            None => Ok(otherwise),
        }
    }
}

fn set_with_options(args: &mut Args, context: &Context) -> Result<Parsed, ErrorText> {
    let options = Options::parse(args, 3, true)?;
    let expiry = options.expiry(args, "set", context, Expiry::Clear)?;
    let answer = if options.old { SetReply::Old } else { SetReply::Done };
    if let Some((comparison, operand)) = options.comparison {
        let (operand_bytes, value) = conditions::joined(&args[operand], &args[2], context)?;
        let act = OpKind::SetIf { expiry, comparison, answer, operand_bytes };
        return Ok(Parsed::Request(Request::One(Op { key: take(args, 1), act, value })));
    }
    Ok(one_with_value(args, set(expiry, options.when.unwrap_or(When::Always), answer), 2))
}

fn setnx(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    Ok(one_with_value(args, set(Expiry::Clear, When::Absent, SetReply::Flag), 2))
}

fn setex(args: &mut Args, context: &Context) -> Result<Parsed, ErrorText> {
    let until = expiry_args::positive(&args[2], ExpiryFormat::EX, "setex", context)?;
    Ok(one_with_value(args, set(Expiry::Until(until), When::Always, SetReply::Done), 3))
}

fn psetex(args: &mut Args, context: &Context) -> Result<Parsed, ErrorText> {
    let until = expiry_args::positive(&args[2], ExpiryFormat::PX, "psetex", context)?;
    Ok(one_with_value(args, set(Expiry::Until(until), When::Always, SetReply::Done), 3))
}

fn getset(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    Ok(one_with_value(args, set(Expiry::Clear, When::Always, SetReply::Old), 2))
}

/// Unlike Redis, rejects an invalid expiry time even if the key is absent.
fn getex(args: &mut Args, context: &Context) -> Result<Parsed, ErrorText> {
    let options = Options::parse(args, 2, false)?;
    let expiry = options.expiry(args, "getex", context, Expiry::Keep)?;
    Ok(one(take(args, 1), OpKind::GetEx { expiry }))
}

fn mget(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let ops = args.drain(1..).map(|key| Op::new(key, OpKind::Get)).collect();
    Ok(Parsed::Request(Request::Many(Gather::Array, ops)))
}

fn pairs(args: &mut Args, act: OpKind) -> Vec<Op> {
    let mut rest = args.drain(1..);
    let mut ops = Vec::with_capacity(rest.len() / 2);
    while let (Some(key), Some(value)) = (rest.next(), rest.next()) {
        ops.push(Op { key, act, value });
    }
    ops
}

fn mset(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    if args.len().is_multiple_of(2) {
        return Err(wrong_arity("mset"));
    }
    let ops = pairs(args, set(Expiry::Clear, When::Always, SetReply::Done));
    Ok(Parsed::Request(Request::Many(Gather::AllOk, ops)))
}

/// Keeps only the last value of a repeated key, because a second write would find the key present.
fn msetnx(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    if args.len().is_multiple_of(2) {
        return Err(wrong_arity("msetnx"));
    }
    let mut ops = pairs(args, set(Expiry::Clear, When::Absent, SetReply::Flag));
    let last: BTreeMap<_, _> = ops.iter().enumerate().map(|(index, op)| (op.key.clone(), index)).collect();
    let mut index = 0;
    ops.retain(|op| {
        index += 1;
        last.get(&op.key) == Some(&(index - 1))
    });
    Ok(Parsed::Request(Request::Many(Gather::SetAllIfAbsent, ops)))
}

fn getrange(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let start = integer(&args[2])?;
    let end = integer(&args[3])?;
    Ok(one(take(args, 1), OpKind::GetRange { start, end }))
}

fn setrange(args: &mut Args, context: &Context) -> Result<Parsed, ErrorText> {
    let offset = u64::try_from(integer(&args[2])?).map_err(|_| "ERR offset is out of range")?;
    let len = args[3].len() as u64;
    if len > 0 && offset.saturating_add(len) > context.value_bytes_max as u64 {
        return Err(TOO_LONG.into());
    }
    Ok(one_with_value(args, OpKind::SetRange { offset }, 3))
}

/// The options of `SET` and of the commands that are built on it.
#[derive(Clone, Copy)]
pub(crate) struct Set {
    pub(crate) expiry: Expiry,
    pub(crate) answer: SetReply,
    pub(crate) flags: u32,
}

pub(crate) fn run_set(tx: &mut dyn Transaction, set: Set, when: When, value: &Bytes) -> CommandResult {
    set_value(tx, set, Condition::When(when), NewValue::Owned(value))
}

/// Runs `SET` with a comparison. `joined` holds the operand followed by the new value.
pub(crate) fn run_set_if(
    tx: &mut dyn Transaction,
    set: Set,
    comparison: Comparison,
    operand_bytes: u32,
    joined: &[u8],
) -> CommandResult {
    let (operand, value) = joined.split_at_checked(operand_bytes as usize).ok_or(MALFORMED)?;
    // Copy the value, so that the store does not retain the operand's bytes.
    set_value(tx, set, Condition::If(comparison, operand), NewValue::Copied(value))
}

fn set_value(tx: &mut dyn Transaction, set: Set, condition: Condition<'_>, value: NewValue<'_>) -> CommandResult {
    let now = tx.now();
    let stored = tx.get(if set.answer == SetReply::Old { Access::Inspect } else { Access::Update });
    let existed = stored.is_some();
    let holds = condition.holds(stored.map(|stored| stored.value))?;

    let reply = match set.answer {
        SetReply::Done | SetReply::Restored if holds => Reply::Ok,
        SetReply::Done => Reply::Null,
        SetReply::Restored => return Err(BUSY_KEY.into()),
        SetReply::Flag | SetReply::Copied | SetReply::Moved => Reply::Int(holds.into()),
        SetReply::Old => stored.map_or(Reply::Null, |stored| stored.to_reply()),
    };

    if holds {
        let expires_at = match set.expiry {
            Expiry::Keep => stored.and_then(|stored| stored.metadata.expires_at),
            Expiry::Clear => None,
            Expiry::Until(at) => Some(tx.deadline(at)),
        };
        tx.put(value, Metadata { expires_at, flags: set.flags })?;
        let expired = expires_at.is_some_and(|at| at <= now);
        // A comparison that leaves an absent key absent emits no events.
        if existed || !expired || matches!(condition, Condition::When(_)) {
            notify_set(tx, set, existed, expired);
        }
    }
    Ok(reply)
}

fn notify_set(tx: &mut dyn Transaction, set: Set, existed: bool, expired: bool) {
    let (class, event) = match set.answer {
        SetReply::Restored if expired && existed => return tx.notify(Classes::GENERIC, "del"),
        SetReply::Restored if expired => return,
        SetReply::Restored => (Classes::GENERIC, "restore"),
        SetReply::Copied => (Classes::GENERIC, "copy_to"),
        SetReply::Moved => (Classes::GENERIC, "rename_to"),
        SetReply::Done | SetReply::Flag | SetReply::Old => (Classes::STRING, "set"),
    };
    // In Redis, `RESTORE`, `COPY` and `RENAME` delete the destination first, so it is always new.
    if !existed || class != Classes::STRING {
        tx.notify(Classes::NEW, "new");
    }
    tx.notify(class, event);
    if class == Classes::STRING && matches!(set.expiry, Expiry::Until(_)) {
        tx.notify(Classes::GENERIC, "expire");
        if expired {
            tx.notify(Classes::EXPIRED, "expired");
        }
    }
}

pub(crate) fn run_getdel(tx: &mut dyn Transaction) -> CommandResult {
    let Some(stored) = tx.get(Access::Inspect) else { return Ok(Reply::Null) };
    let reply = stored.to_reply();
    tx.delete();
    tx.notify(Classes::GENERIC, "del");
    Ok(reply)
}

pub(crate) fn run_getex(tx: &mut dyn Transaction, expiry: Expiry) -> CommandResult {
    let now = tx.now();
    let wall = tx.wall();
    let Some(stored) = tx.get(Access::Read) else { return Ok(Reply::Null) };
    let reply = stored.to_reply();
    match expiry {
        Expiry::Keep => {}
        Expiry::Clear if stored.metadata.expires_at.is_none() => {}
        Expiry::Clear => change_expiry(tx, None),
        Expiry::Until(at) => change_expiry(tx, Some(wall.deadline(at, now))),
    }
    Ok(reply)
}

pub(crate) fn run_append(tx: &mut dyn Transaction, suffix: &Bytes) -> CommandResult {
    let bytes_max = tx.value_bytes_max();
    let end = tx.get(Access::Update).map_or(0, |stored| stored.len);
    if end + suffix.len() > bytes_max {
        return Err(TOO_LONG.into());
    }
    let len = tx.patch(&[Splice::insert(end, suffix)])?;
    tx.notify(Classes::STRING, "append");
    Ok(Reply::Int(len as i64))
}

pub(crate) fn run_strlen(tx: &mut dyn Transaction) -> CommandResult {
    Ok(Reply::Int(tx.get(Access::Read).map_or(0, |stored| stored.len as i64)))
}

pub(crate) fn run_getrange(tx: &mut dyn Transaction, start: i64, end: i64) -> CommandResult {
    let Some(stored) = tx.get(Access::Read) else { return Ok(Reply::Bulk(Bytes::new())) };
    let part = range(stored.value.len(), start, end).unwrap_or_default();
    Ok(Reply::Bulk(match stored.shared {
        // Large replies share the value's buffer, so that many of them need no more memory than one.
        Some(whole) if part.len() >= LARGE_VALUE_BYTES => whole.slice(part),
        _ => Bytes::copy_from_slice(&stored.value[part]),
    }))
}

pub(crate) fn run_setrange(tx: &mut dyn Transaction, offset: u64, part: &[u8]) -> CommandResult {
    if part.is_empty() {
        return Ok(Reply::Int(tx.get(Access::Update).map_or(0, |stored| stored.len as i64)));
    }
    let end = usize::try_from(offset).ok().and_then(|offset| offset.checked_add(part.len()));
    let end = end.filter(|end| *end <= tx.value_bytes_max()).ok_or(TOO_LONG)?;
    let len = tx.patch(&[Splice::overwrite(end - part.len(), part)])?;
    tx.notify(Classes::STRING, "setrange");
    Ok(Reply::Int(len as i64))
}

/// Resolves inclusive offsets as Redis's `getrangeCommand` does. Negative offsets count from the end.
fn range(len: usize, start: i64, end: i64) -> Option<std::ops::Range<usize>> {
    if start < 0 && end < 0 && start > end {
        return None;
    }
    let len_i64 = i64::try_from(len).ok()?;
    let from_end = |at: i64| if at < 0 { len_i64.saturating_add(at).max(0) } else { at };
    let start = from_end(start);
    let end = from_end(end).min(len_i64 - 1);
    (start <= end && len > 0).then(|| start as usize..end as usize + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_follow_the_rules_of_redis() {
        for (len, start, end, expected) in [
            (5, 0, -1, Some(0..5)),
            (5, 1, 3, Some(1..4)),
            (5, -3, -2, Some(2..4)),
            (5, -100, 100, Some(0..5)),
            (5, 3, 1, None),
            (5, 5, 10, None),
            (5, -1, -5, None),
            (5, 0, -100, Some(0..1)),
            (5, -100, -50, Some(0..1)),
            (0, 0, -1, None),
            (5, i64::MIN, i64::MAX, Some(0..5)),
        ] {
            assert_eq!(range(len, start, end), expected, "{len} {start} {end}");
        }
    }
}
