//! Hash commands. `types::hash` defines the stored layout. `expiry` and `combined` have the commands for field expiry.

pub(super) mod combined;
pub(crate) mod expiry;

use smallvec::SmallVec;

use super::elements::{ScanOptions, check_reply_size, sample, sample_count, scan_cursor, scan_header};
use super::numbers::{NOT_A_FLOAT, NOT_FINITE, OVERFLOW};
use super::properties::{Class, Flag, Proof};
use super::store::{Access, Transaction};
use super::{Command, ErrorText, SYNTAX, integer, is, wrong_arity};
use crate::base::notify::Classes;
use crate::base::number;
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionType::Hash;
use crate::types::collection::{Editor, dict};
use crate::types::float::Extended;
use crate::types::hash::{self, Fields};

const FAST_READ: Class = Class("readonly fast", "@read @hash @fast");
const SLOW_READ: Class = Class("readonly", "@read @hash @slow");
const FAST_WRITE: Class = Class("write denyoom fast", "@write @hash @fast");

pub(super) const COMMANDS: &[Command] = &[
    Command::generic("hset", -4, |tx, args, out| set_fields(tx, "hset", &args[2..]).map(|added| out.int(added)))
        .about("hash", "2.0.0", "O(N)", "Set fields and count the new ones")
        .on_key(FAST_WRITE, "RW update")
        .proof(Proof::AnyInteger),
    Command::generic("hmset", -4, |tx, args, out| set_fields(tx, "hmset", &args[2..]).map(|_| out.ok()))
        .about("hash", "2.0.0", "O(N)", "Set fields")
        .on_key(FAST_WRITE, "RW update")
        .proof(Proof::Ok),
    Command::generic("hsetnx", 4, hsetnx)
        .about("hash", "2.0.0", "O(1)", "Set a field unless it exists")
        .on_key(FAST_WRITE, "RW insert")
        .proof(Proof::Positive),
    Command::generic("hdel", -3, hdel)
        .about("hash", "2.0.0", "O(N)", "Remove fields")
        .on_key(Class("write fast", "@write @hash @fast"), "RW delete")
        .with(Flag::Announces)
        .proof(Proof::Positive),
    Command::generic("hincrby", 4, hincrby)
        .about("hash", "2.0.0", "O(1)", "Add an integer to a field")
        .on_key(FAST_WRITE, "RW access update"),
    Command::generic("hincrbyfloat", 4, hincrbyfloat)
        .about("hash", "2.6.0", "O(1)", "Add a decimal number to a field")
        .on_key(FAST_WRITE, "RW access update"),
    Command::generic("hget", 3, |tx, args, out| read(tx).map(|hash| out.bulk_or_null(hash.get(args[2]))))
        .about("hash", "2.0.0", "O(1)", "Read a field")
        .on_key(FAST_READ, "RO access"),
    Command::generic("hmget", -3, hmget)
        .about("hash", "2.0.0", "O(N)", "Read several fields")
        .on_key(FAST_READ, "RO access"),
    Command::generic("hexists", 3, |tx, args, out| read(tx).map(|hash| out.int(hash.get(args[2]).is_some())))
        .about("hash", "2.0.0", "O(1)", "Test whether a field exists")
        .on_key(FAST_READ, "RO"),
    Command::generic("hstrlen", 3, hstrlen)
        .about("hash", "3.2.0", "O(1)", "Count the bytes of a field's value")
        .on_key(FAST_READ, "RO"),
    Command::generic("hlen", 2, hlen).about("hash", "2.0.0", "O(1)", "Count the fields").on_key(FAST_READ, "RO"),
    Command::generic("hgetall", 2, hgetall)
        .about("hash", "2.0.0", "O(N)", "List the fields with their values")
        .on_key(SLOW_READ, "RO access")
        .tips("nondeterministic_output_order"),
    Command::generic("hkeys", 2, hkeys)
        .about("hash", "2.0.0", "O(N)", "List the fields")
        .on_key(SLOW_READ, "RO access")
        .tips("nondeterministic_output_order"),
    Command::generic("hvals", 2, hvals)
        .about("hash", "2.0.0", "O(N)", "List the values")
        .on_key(SLOW_READ, "RO access")
        .tips("nondeterministic_output_order"),
    Command::generic("hrandfield", -2, hrandfield)
        .about("hash", "6.2.0", "O(N)", "Select random fields")
        .on_key(SLOW_READ, "RO access")
        .tips("nondeterministic_output"),
    Command::generic("hscan", -3, hscan)
        .about("hash", "2.8.0", "O(1)", "List the fields page by page")
        .on_key(SLOW_READ, "RO access")
        .tips("nondeterministic_output"),
];

#[inline]
fn read(tx: &mut dyn Transaction) -> Result<Fields<'_>, ErrorText> {
    let now = tx.now();
    Ok(Fields::of(tx.read(Hash, Access::Read)?, now))
}

/// Edits the hash after removing those of the named fields that have expired.
#[inline]
fn update<R>(
    tx: &mut dyn Transaction,
    named: impl IntoIterator<Item: AsRef<[u8]>>,
    edit: impl FnOnce(&mut Editor<'_>) -> Result<R, ErrorText>,
) -> Result<R, ErrorText> {
    let now = tx.now();
    tx.update(Hash, |hash| {
        hash::remove_expired(hash, named, now);
        edit(hash)
    })
}

/// Sets fields, removes their expiry times, and returns the number of new fields.
fn set_fields(tx: &mut dyn Transaction, name: &str, pairs: &[&[u8]]) -> Result<usize, ErrorText> {
    let (pairs, []) = pairs.as_chunks::<2>() else { return Err(wrong_arity(name)) };
    update(tx, pairs.iter().map(|[field, _]| field), |hash| {
        let mut added = 0;
        for [field, value] in pairs {
            if dict::put(hash, field, value) {
                added += 1;
            } else {
                hash::persist(hash, field);
            }
        }
        hash.touch();
        hash.notify(Classes::HASH, "hset");
        Ok(added)
    })
}

fn hsetnx(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    update(tx, [args[2]], |hash| {
        let is_new = dict::Dict::of(hash.view()).get(args[2]).is_none();
        if is_new {
            dict::put(hash, args[2], args[3]);
            hash.notify(Classes::HASH, "hset");
        }
        out.int(is_new);
        Ok(())
    })
}

fn hdel(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    update(tx, &args[2..], |hash| {
        let removed = args[2..].iter().filter(|field| hash::delete(hash, field)).count();
        if removed > 0 {
            hash.notify(Classes::HASH, "hdel");
        }
        out.int(removed);
        Ok(())
    })
}

fn hincrby(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let by = integer(args[3])?;
    update(tx, [args[2]], |hash| {
        let old = dict::Dict::of(hash.view()).get(args[2]).map_or(Some(0), number::integer);
        let sum = old.ok_or("ERR hash value is not an integer")?.checked_add(by).ok_or(OVERFLOW)?;
        dict::put(hash, args[2], itoa::Buffer::new().format(sum).as_bytes());
        hash.touch();
        hash.notify(Classes::HASH, "hincrby");
        out.int(sum);
        Ok(())
    })
}

fn hincrbyfloat(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let by = Extended::parse(args[3]).ok_or(NOT_A_FLOAT)?;
    if matches!(by, Extended::Binary(by) if by.is_infinite()) {
        return Err("ERR value is NaN or Infinity".into());
    }
    update(tx, [args[2]], |hash| {
        let old = dict::Dict::of(hash.view()).get(args[2]).map_or(Some(Extended::ZERO), Extended::parse);
        let sum = old.ok_or("ERR hash value is not a float")?.plus(by).to_text().ok_or(NOT_FINITE)?;
        dict::put(hash, args[2], sum.as_bytes());
        hash.touch();
        hash.notify(Classes::HASH, "hincrbyfloat");
        out.bulk(sum.as_bytes());
        Ok(())
    })
}

fn hmget(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let hash = read(tx)?;
    let values: SmallVec<[_; 16]> = args[2..].iter().map(|field| hash.get(field)).collect();
    check_reply_size(values.iter().flatten().map(|value| value.len()))?;
    out.array(values.len());
    for value in values {
        out.bulk_or_null(value);
    }
    Ok(())
}

fn hstrlen(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    read(tx).map(|hash| out.int(hash.get(args[2]).map_or(0, <[u8]>::len)))
}

fn hlen(tx: &mut dyn Transaction, _: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    read(tx).map(|hash| out.int(hash.len()))
}

fn hgetall(tx: &mut dyn Transaction, _: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let hash = read(tx)?;
    out.map(hash.len());
    for pair in hash.iter() {
        out.bulk(pair.key);
        out.bulk(pair.value);
    }
    Ok(())
}

fn hkeys(tx: &mut dyn Transaction, _: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let hash = read(tx)?;
    out.array(hash.len());
    for pair in hash.iter() {
        out.bulk(pair.key);
    }
    Ok(())
}

fn hvals(tx: &mut dyn Transaction, _: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let hash = read(tx)?;
    out.array(hash.len());
    for pair in hash.iter() {
        out.bulk(pair.value);
    }
    Ok(())
}

/// `HRANDFIELD key [count [WITHVALUES]]`
fn hrandfield(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let count = args.get(2).map_or(Ok(1), |arg| sample_count(arg))?;
    let with_values = args.len() > 3;
    if with_values && (args.len() > 4 || !is(args[3], "withvalues")) {
        return Err(SYNTAX.into());
    }
    if with_values && count.abs() > i64::MAX / 2 {
        return Err("ERR value is out of range".into());
    }

    let rng = tx.rng();
    let hash = read(tx)?;
    let at = |index| hash.stored.at(index).filter(|pair| !hash.is_expired(pair.key));
    let pairs = sample(rng, count, hash.stored.len(), hash.expired, at)?;

    if args.len() == 2 {
        out.bulk_or_null(pairs.first().map(|pair| pair.key));
        return Ok(());
    }

    check_reply_size(pairs.iter().map(|pair| pair.key.len() + if with_values { pair.value.len() } else { 0 }))?;
    out.array(if with_values && !out.is_resp3() { 2 * pairs.len() } else { pairs.len() });
    for pair in pairs {
        if with_values && out.is_resp3() {
            out.array(2);
        }
        out.bulk(pair.key);
        if with_values {
            out.bulk(pair.value);
        }
    }
    Ok(())
}

fn hscan(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let cursor = scan_cursor(args[2])?;
    let hash = read(tx)?;
    // Redis ignores the options if the key is absent.
    let options = ScanOptions::parse(if hash.len() == 0 { &[] } else { &args[3..] }, Hash)?;
    let (mut pairs, next) = hash.stored.scan(cursor, options.count);
    pairs.retain(|pair| options.matches(pair.key) && !hash.is_expired(pair.key));
    scan_header(out, next, if options.with_values { 2 * pairs.len() } else { pairs.len() });
    for pair in pairs {
        out.bulk(pair.key);
        if options.with_values {
            out.bulk(pair.value);
        }
    }
    Ok(())
}
