//! Commands that read or change a key's expiry time: `EXPIRE`, `TTL`, `PERSIST` and their variants.

use super::expiry_args::{self, ExpiryFormat};
use super::properties::{Class, Proof};
use super::store::{Access, CommandResult, Reply, Transaction};
use super::{Command, Context, ErrorText, Parsed, is, one, take};
use crate::base::hlc::UnixMs;
use crate::base::notify::Classes;
use crate::base::number::c_text;
use crate::base::op::{ExpireWhen, ExpiryTime, OpKind};
use crate::protocol::resp::Args;

const FAST_READ: Class = Class("readonly fast", "@keyspace @read @fast");
const FAST_UPDATE: Class = Class("write fast", "@keyspace @write @fast");

pub(super) const COMMANDS: &[Command] = &[
    Command::new("expire", -3, |args, context| expire_in(args, context, ExpiryFormat::EX, "expire"))
        .about("generic", "1.0.0", "O(1)", "Set a key's time to live in seconds")
        .on_key(FAST_UPDATE, "RW update")
        .proof(Proof::KeyCount),
    Command::new("pexpire", -3, |args, context| expire_in(args, context, ExpiryFormat::PX, "pexpire"))
        .about("generic", "2.6.0", "O(1)", "Set a key's time to live in milliseconds")
        .on_key(FAST_UPDATE, "RW update")
        .proof(Proof::KeyCount),
    Command::new("expireat", -3, |args, context| expire_in(args, context, ExpiryFormat::EXAT, "expireat"))
        .about("generic", "1.2.0", "O(1)", "Set the expiration for a key as a UNIX timestamp")
        .on_key(FAST_UPDATE, "RW update"),
    Command::new("pexpireat", -3, |args, context| expire_in(args, context, ExpiryFormat::PXAT, "pexpireat"))
        .about("generic", "2.6.0", "O(1)", "Set the expiration for a key as a UNIX timestamp in milliseconds")
        .on_key(FAST_UPDATE, "RW update"),
    Command::new("ttl", 2, |args, _| Ok(one(take(args, 1), OpKind::Ttl { ms: false, absolute: false })))
        .about("generic", "1.0.0", "O(1)", "Get the time to live for a key in seconds")
        .on_key(FAST_READ, "RO access")
        .tips("nondeterministic_output"),
    Command::new("pttl", 2, |args, _| Ok(one(take(args, 1), OpKind::Ttl { ms: true, absolute: false })))
        .about("generic", "2.6.0", "O(1)", "Get the time to live for a key in milliseconds")
        .on_key(FAST_READ, "RO access")
        .tips("nondeterministic_output"),
    Command::new("expiretime", 2, |args, _| Ok(one(take(args, 1), OpKind::Ttl { ms: false, absolute: true })))
        .about("generic", "7.0.0", "O(1)", "Get the expiration Unix timestamp for a key")
        .on_key(FAST_READ, "RO access"),
    Command::new("pexpiretime", 2, |args, _| Ok(one(take(args, 1), OpKind::Ttl { ms: true, absolute: true })))
        .about("generic", "7.0.0", "O(1)", "Get the expiration Unix timestamp for a key in milliseconds")
        .on_key(FAST_READ, "RO access"),
    Command::new("persist", 2, |args, _| Ok(one(take(args, 1), OpKind::Persist)))
        .about("generic", "2.2.0", "O(1)", "Remove the expiration from a key")
        .on_key(FAST_UPDATE, "RW update")
        .proof(Proof::KeyCount),
];

fn expire_in(args: &mut Args, context: &Context, form: ExpiryFormat, command: &str) -> Result<Parsed, ErrorText> {
    let when = condition(&args[3..])?;
    let at = expiry_args::any(&args[2], form, command, context)?;
    Ok(one(take(args, 1), OpKind::Expire { at, when }))
}

fn condition(options: &[bytes::Bytes]) -> Result<ExpireWhen, ErrorText> {
    let mut when = ExpireWhen::default();
    for option in options {
        let flag = match () {
            () if is(option, "nx") => &mut when.no_deadline,
            () if is(option, "xx") => &mut when.deadline,
            () if is(option, "gt") => &mut when.later,
            () if is(option, "lt") => &mut when.earlier,
            () => return Err(ErrorText([b"ERR Unsupported option ", c_text(option, option.len())].concat().into())),
        };
        *flag = true;
    }
    if when.no_deadline && (when.deadline || when.later || when.earlier) {
        return Err("ERR NX and XX, GT or LT options at the same time are not compatible".into());
    }
    if when.later && when.earlier {
        return Err("ERR GT and LT options at the same time are not compatible".into());
    }
    Ok(when)
}

pub(crate) fn run_expire(tx: &mut dyn Transaction, at: ExpiryTime, when: ExpireWhen) -> CommandResult {
    let at = tx.deadline(at);
    let applies = tx.get(Access::Update).is_some_and(|stored| allows(when, stored.metadata.expires_at, at));
    if applies {
        change_expiry(tx, Some(at));
    }
    Ok(Reply::Int(applies.into()))
}

pub(crate) fn run_persist(tx: &mut dyn Transaction) -> CommandResult {
    let applies = tx.get(Access::Update).is_some_and(|stored| stored.metadata.expires_at.is_some());
    if applies {
        change_expiry(tx, None);
    }
    Ok(Reply::Int(applies.into()))
}

/// Seconds round half up, as in Redis's `ttlGenericCommand`.
pub(crate) fn run_ttl(tx: &mut dyn Transaction, ms: bool, absolute: bool) -> CommandResult {
    let Some(stored) = tx.get(Access::Inspect) else { return Ok(Reply::Int(-2)) };
    let Some(at) = stored.metadata.expires_at else { return Ok(Reply::Int(-1)) };
    let time = if absolute { tx.wall().to_wall(at) } else { at.saturating_sub(tx.now()) };
    let time = if ms { time } else { time.saturating_add(500) / 1_000 };
    Ok(Reply::Int(i64::try_from(time).unwrap_or(i64::MAX)))
}

/// Changes the expiry time of an existing key and emits the matching event.
pub(super) fn change_expiry(tx: &mut dyn Transaction, expires_at: Option<UnixMs>) {
    let event = match expires_at {
        None => "persist",
        Some(at) if at <= tx.now() => "del",
        Some(_) => "expire",
    };
    tx.set_expiry(expires_at);
    tx.notify(Classes::GENERIC, event);
}

/// Evaluates NX, XX, GT and LT as Redis's `expireGenericCommand` does. No expiry time counts as infinite.
fn allows(when: ExpireWhen, present: Option<UnixMs>, at: UnixMs) -> bool {
    !(when.no_deadline && present.is_some()
        || when.deadline && present.is_none()
        || when.later && present.is_none_or(|present| at <= present)
        || when.earlier && present.is_some_and(|present| at >= present))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_compare_with_the_present_deadline() {
        let nx = ExpireWhen { no_deadline: true, ..ExpireWhen::default() };
        let xx = ExpireWhen { deadline: true, ..ExpireWhen::default() };
        let gt = ExpireWhen { later: true, ..ExpireWhen::default() };
        let lt = ExpireWhen { earlier: true, ..ExpireWhen::default() };
        for (when, present, expected) in [
            (ExpireWhen::default(), None, true),
            (nx, None, true),
            (nx, Some(5), false),
            (xx, None, false),
            (xx, Some(5), true),
            (gt, None, false),
            (gt, Some(9), true),
            (gt, Some(10), false),
            (lt, None, true),
            (lt, Some(10), false),
            (lt, Some(11), true),
        ] {
            assert_eq!(allows(when, present, 10), expected, "{when:?} {present:?}");
        }
    }
}
