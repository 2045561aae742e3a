//! Commands for the expiry times of hash fields, and the operation that removes expired fields.

use bytes::Bytes;

use super::{read, update};
use crate::base::hlc::UnixMs;
use crate::base::memory::{EXPIRING_COPIES, check_copies};
use crate::base::notify::Classes;
use crate::base::number;
use crate::base::op::{Op, OpKind};
use crate::base::wall::WallOffset;
use crate::commands::properties::Class;
use crate::commands::store::{Access, Transaction};
use crate::commands::{Command, ErrorText, integer, is};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionType::Hash;
use crate::types::collection::pair::put_bytes;
use crate::types::hash::{self, Fields, TIME_MAX};

/// Fields that one [`PURGE`] removes.
const PURGE_FIELDS_MAX: usize = 256;
/// Replies for one field.
const NO_FIELD: i64 = -2;
const NO_EXPIRY: i64 = -1;
const UNCHANGED: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;
pub(super) const BAD_FIELD_COUNT: &str = "ERR Number of fields must be a positive integer";

const FAST_READ: Class = Class("readonly fast", "@read @hash @fast");
const FAST_WRITE: Class = Class("write denyoom fast", "@write @hash @fast");

pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command::generic("hexpire", -6, |tx, args, out| expire(tx, args, out, SECONDS))
        .about("hash", "7.4.0", "O(N)", "Expire fields after a number of seconds")
        .on_key(FAST_WRITE, "RW update"),
    Command::generic("hpexpire", -6, |tx, args, out| expire(tx, args, out, MILLISECONDS))
        .about("hash", "7.4.0", "O(N)", "Expire fields after a number of milliseconds")
        .on_key(FAST_WRITE, "RW update"),
    Command::generic("hexpireat", -6, |tx, args, out| expire(tx, args, out, UNIX_SECONDS))
        .about("hash", "7.4.0", "O(N)", "Expire fields at a Unix time in seconds")
        .on_key(FAST_WRITE, "RW update"),
    Command::generic("hpexpireat", -6, |tx, args, out| expire(tx, args, out, UNIX_MILLISECONDS))
        .about("hash", "7.4.0", "O(N)", "Expire fields at a Unix time in milliseconds")
        .on_key(FAST_WRITE, "RW update"),
    Command::generic("httl", -5, |tx, args, out| ttl(tx, args, out, SECONDS))
        .about("hash", "7.4.0", "O(N)", "Read the seconds until fields expire")
        .on_key(FAST_READ, "RO access"),
    Command::generic("hpttl", -5, |tx, args, out| ttl(tx, args, out, MILLISECONDS))
        .about("hash", "7.4.0", "O(N)", "Read the milliseconds until fields expire")
        .on_key(FAST_READ, "RO access"),
    Command::generic("hexpiretime", -5, |tx, args, out| ttl(tx, args, out, UNIX_SECONDS))
        .about("hash", "7.4.0", "O(N)", "Read the expiry times of fields in Unix seconds")
        .on_key(FAST_READ, "RO access"),
    Command::generic("hpexpiretime", -5, |tx, args, out| ttl(tx, args, out, UNIX_MILLISECONDS))
        .about("hash", "7.4.0", "O(N)", "Read the expiry times of fields in Unix milliseconds")
        .on_key(FAST_READ, "RO access"),
    Command::generic("hpersist", -5, hpersist)
        .about("hash", "7.4.0", "O(N)", "Keep fields from expiring")
        .on_key(Class("write fast", "@write @hash @fast"), "RW update"),
];

/// Removes some expired fields. Nodes send it; it is not in the command table.
pub(in crate::commands) static PURGE: Command = Command::generic("hpurge", 1, purge).flags("write", "");

/// How a command expresses times.
#[derive(Clone, Copy)]
pub(super) struct TimeFormat {
    unit_ms: u64,
    is_relative: bool,
}

pub(super) const SECONDS: TimeFormat = TimeFormat { unit_ms: 1_000, is_relative: true };
pub(super) const MILLISECONDS: TimeFormat = TimeFormat { unit_ms: 1, is_relative: true };
pub(super) const UNIX_SECONDS: TimeFormat = TimeFormat { is_relative: false, ..SECONDS };
pub(super) const UNIX_MILLISECONDS: TimeFormat = TimeFormat { is_relative: false, ..MILLISECONDS };

impl TimeFormat {
    /// Expresses an expiry time in this format.
    fn show(self, at: UnixMs, now: UnixMs, wall: WallOffset) -> u64 {
        if self.is_relative { at.saturating_sub(now) } else { wall.to_wall(at) }.div_ceil(self.unit_ms)
    }

    /// Parses an expiry time for the named command.
    pub(super) fn parse(self, arg: &[u8], command: &[u8], tx: &dyn Transaction) -> Result<UnixMs, ErrorText> {
        let time = u64::try_from(integer(arg)?).map_err(|_| "ERR invalid expire time, must be >= 0")?;
        let at = time.saturating_mul(self.unit_ms).saturating_add(if self.is_relative { tx.now() } else { 0 });
        if at > TIME_MAX {
            let name = String::from_utf8_lossy(command).to_lowercase();
            return Err(format!("ERR invalid expire time in '{name}' command").into());
        }
        Ok(if self.is_relative { at } else { tx.wall().to_cluster(at) })
    }
}

/// Parses `FIELDS count field...`, which has at least two arguments.
pub(super) fn named_fields<'a>(args: &'a [&'a [u8]], bad_count: &'static str) -> Result<&'a [&'a [u8]], ErrorText> {
    if !is(args[0], "fields") {
        return Err("ERR Mandatory argument FIELDS is missing or not at the right position".into());
    }
    let count = number::integer(args[1]).filter(|count| *count > 0).ok_or(bad_count)?;
    if usize::try_from(count) != Ok(args.len() - 2) {
        return Err("ERR The `numfields` parameter must match the number of arguments".into());
    }
    Ok(&args[2..])
}

/// Fails if the node cannot spare the memory to give these fields an expiry time.
pub(super) fn check_memory(tx: &dyn Transaction, fields: &[&[u8]]) -> Result<(), ErrorText> {
    Ok(check_copies(EXPIRING_COPIES, fields.iter().map(|field| field.len()).sum(), tx.spare_bytes())?)
}

/// `HEXPIRE key time [NX | XX | GT | LT] FIELDS count field...`
fn expire(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    format: TimeFormat,
) -> Result<(), ErrorText> {
    // A wrong type takes precedence over invalid arguments.
    tx.read(Hash, Access::Update)?;

    let now = tx.now();
    let at = format.parse(args[2], args[0], tx)?;
    let condition = ["nx", "xx", "gt", "lt"].into_iter().find(|name| is(args[3], name));
    let may_replace = |old: Option<UnixMs>| match condition {
        Some("nx") => old.is_none(),
        Some("xx") => old.is_some(),
        Some("gt") => old.is_some_and(|old| at > old),
        Some("lt") => old.is_none_or(|old| at < old),
        _ => true,
    };

    let rest = &args[3 + usize::from(condition.is_some())..];
    let named = named_fields(rest, "ERR Parameter `numFields` should be greater than 0")?;
    check_memory(tx, named)?;

    out.array(named.len());
    update(tx, named, |hash| {
        let mut event = None;
        for field in named {
            let current = Fields::of(hash.view(), now);
            out.int(if current.get(field).is_none() {
                NO_FIELD
            } else if !may_replace(current.expires_at(field)) {
                UNCHANGED
            } else if at <= now {
                hash::delete(hash, field);
                event = Some("hdel");
                DELETED
            } else {
                hash::set_expiry(hash, field, at);
                event = Some("hexpire");
                CHANGED
            });
        }

        if let Some(event) = event {
            hash.notify(Classes::HASH, event);
        }
        Ok(())
    })
}

fn ttl(
    tx: &mut dyn Transaction,
    args: &[&[u8]],
    out: &mut ReplyWriter<'_>,
    format: TimeFormat,
) -> Result<(), ErrorText> {
    let now = tx.now();
    let wall = tx.wall();
    let hash = read(tx)?;
    let named = named_fields(&args[2..], BAD_FIELD_COUNT)?;
    out.array(named.len());
    for field in named {
        match hash.get(field).map(|_| hash.expires_at(field)) {
            None => out.int(NO_FIELD),
            Some(None) => out.int(NO_EXPIRY),
            Some(Some(at)) => out.int(format.show(at, now, wall)),
        }
    }
    Ok(())
}

fn hpersist(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    tx.read(Hash, Access::Update)?;
    let now = tx.now();
    let named = named_fields(&args[2..], BAD_FIELD_COUNT)?;
    out.array(named.len());
    update(tx, named, |hash| {
        let mut changed = false;
        for field in named {
            if hash::persist(hash, field) {
                changed = true;
                out.int(CHANGED);
            } else {
                out.int(Fields::of(hash.view(), now).get(field).map_or(NO_FIELD, |_| NO_EXPIRY));
            }
        }
        if changed {
            hash.notify(Classes::HASH, "hpersist");
        }
        Ok(())
    })
}

fn purge(tx: &mut dyn Transaction, _: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let now = tx.now();
    tx.update(Hash, |hash| {
        hash::purge(hash, PURGE_FIELDS_MAX, now);
        out.ok();
        Ok(())
    })
}

/// The operation that runs [`PURGE`] on a stored key.
pub(crate) fn purge_op(key: Bytes) -> Op {
    // There are no further keys.
    let mut value = vec![0];
    put_bytes(&mut value, PURGE.name.as_bytes());
    Op { key, act: OpKind::Command { writes: true }, value: value.into() }
}
