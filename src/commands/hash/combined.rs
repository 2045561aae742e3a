//! `HGETDEL`, `HGETEX` and `HSETEX`, which read or set fields and change their lifetimes in the same step.

use super::expiry::{
    BAD_FIELD_COUNT, MILLISECONDS, SECONDS, UNIX_MILLISECONDS, UNIX_SECONDS, check_memory, named_fields,
};
use super::update;
use crate::base::hlc::UnixMs;
use crate::base::notify::Classes;
use crate::base::number::c_text;
use crate::commands::elements::check_reply_size;
use crate::commands::properties::{Class, Flag};
use crate::commands::sequence::at_least;
use crate::commands::store::{Access, Transaction};
use crate::commands::{Command, ErrorText, is, wrong_arity};
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::collection::CollectionType::Hash;
use crate::types::collection::Editor;
use crate::types::collection::dict::{self, Dict};
use crate::types::hash::{self, Fields};

const INVALID_FIELD_COUNT: &str = "ERR invalid number of fields";

pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command::generic("hgetdel", -5, hgetdel)
        .about("hash", "8.0.0", "O(N)", "Read fields and remove them")
        .on_key(Class("write fast", "@write @hash @fast"), "RW access delete")
        .with(Flag::Announces),
    Command::generic("hgetex", -5, hgetex)
        .about("hash", "8.0.0", "O(N)", "Read fields and change their expiry times")
        .on_key(Class("write fast", "@write @hash @fast"), "RW access update")
        .key_notes("RW and UPDATE because it changes the TTL"),
    Command::generic("hsetex", -6, hsetex)
        .about("hash", "8.0.0", "O(N)", "Set fields with an expiry time")
        .on_key(Class("write denyoom fast", "@write @hash @fast"), "RW update"),
];

/// What happens to each of the named fields.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lifetime {
    Keep,
    Persist,
    ExpireAt(UnixMs),
    Delete,
}

impl Lifetime {
    /// Applies the change to an existing field. Returns the event, if the field has changed.
    fn apply(self, hash: &mut Editor<'_>, field: &[u8]) -> Option<&'static str> {
        match self {
            Self::Keep => None,
            Self::Persist => hash::persist(hash, field).then_some("hpersist"),
            Self::ExpireAt(at) => {
                hash::set_expiry(hash, field, at);
                Some("hexpire")
            }
            Self::Delete => hash::delete(hash, field).then_some("hdel"),
        }
    }
}

/// The arguments of `HGETEX` and `HSETEX` after the key, which may come in any order.
#[derive(Default)]
struct Options<'a> {
    /// For `HSETEX`, each is followed by its value.
    fields: &'a [&'a [u8]],
    lifetime: Option<Lifetime>,
    /// Whether all fields must exist (`FXX`) or none (`FNX`).
    must_exist: Option<bool>,
}

impl<'a> Options<'a> {
    fn parse(mut rest: &'a [&'a [u8]], sets: bool, tx: &dyn Transaction) -> Result<Self, ErrorText> {
        let (command, flag, flagged) =
            if sets { ("hsetex", "KEEPTTL", Lifetime::Keep) } else { ("hgetex", "PERSIST", Lifetime::Persist) };
        let formats = [("ex", SECONDS), ("px", MILLISECONDS), ("exat", UNIX_SECONDS), ("pxat", UNIX_MILLISECONDS)];

        let mut options = Self::default();
        while let Some(name) = rest.split_off_first() {
            let format = formats.into_iter().find(|(option, _)| is(name, option));
            if is(name, "fields") {
                if !options.fields.is_empty() {
                    return Err("ERR FIELDS keyword specified multiple times".into());
                }
                let count =
                    at_least(rest.split_off_first().ok_or_else(|| wrong_arity(command))?, 1, INVALID_FIELD_COUNT)?;
                i32::try_from(count).map_err(|_| INVALID_FIELD_COUNT)?;
                let len = if sets { 2 * count } else { count };
                options.fields = rest.split_off(..len).ok_or("ERR wrong number of arguments")?;
            } else if (format.is_some() || is(name, flag)) && options.lifetime.is_some() {
                return Err(format!("ERR Only one of EX, PX, EXAT, PXAT or {flag} arguments can be specified").into());
            } else if let Some((_, format)) = format {
                let at =
                    format.parse(rest.split_off_first().ok_or("ERR missing expire time")?, command.as_bytes(), tx)?;
                options.lifetime = Some(if at <= tx.now() { Lifetime::Delete } else { Lifetime::ExpireAt(at) });
            } else if is(name, flag) {
                options.lifetime = Some(flagged);
            } else if !sets || !is(name, "fxx") && !is(name, "fnx") {
                // Only one word is repeated, because the end of an error line states its outcome.
                let word = c_text(name, 128).split(|byte| *byte == b' ').next().unwrap_or_default();
                return Err(format!("ERR unknown argument: {}", String::from_utf8_lossy(word)).into());
            } else if options.must_exist.replace(is(name, "fxx")).is_some() {
                return Err("ERR Only one of FXX or FNX arguments can be specified".into());
            }
        }

        Ok(options)
    }
}

/// Replies with the values of the fields, and changes the lifetimes of those that exist.
fn read_and_change(
    tx: &mut dyn Transaction,
    fields: &[&[u8]],
    lifetime: Lifetime,
    out: &mut ReplyWriter<'_>,
) -> Result<(), ErrorText> {
    if let Lifetime::ExpireAt(_) = lifetime {
        check_memory(tx, fields)?;
    }

    let now = tx.now();
    let hash = Fields::of(tx.read(Hash, Access::Update)?, now);
    check_reply_size(fields.iter().filter_map(|field| hash.get(field)).map(<[u8]>::len))?;

    out.array(fields.len());
    update(tx, fields, |hash| {
        let mut event = None;
        for field in fields {
            let value = Dict::of(hash.view()).get(field);
            out.bulk_or_null(value);
            if value.is_some() {
                event = lifetime.apply(hash, field).or(event);
            }
        }

        if let Some(event) = event {
            hash.notify(Classes::HASH, event);
        }
        Ok(())
    })
}

/// `HGETDEL key FIELDS count field...`
fn hgetdel(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    // A wrong type takes precedence over invalid arguments.
    tx.read(Hash, Access::Update)?;
    read_and_change(tx, named_fields(&args[2..], BAD_FIELD_COUNT)?, Lifetime::Delete, out)
}

/// `HGETEX key [EX|PX|EXAT|PXAT time | PERSIST] FIELDS count field...`
fn hgetex(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    tx.read(Hash, Access::Update)?;
    let options = Options::parse(&args[2..], false, tx)?;
    read_and_change(tx, options.fields, options.lifetime.unwrap_or(Lifetime::Keep), out)
}

/// `HSETEX key [FNX|FXX] [EX|PX|EXAT|PXAT time | KEEPTTL] FIELDS count field value...`
fn hsetex(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let Options { fields, lifetime, must_exist } = Options::parse(&args[2..], true, tx)?;
    let pairs = fields.as_chunks::<2>().0;
    let lifetime = lifetime.unwrap_or(Lifetime::Persist);
    if let Lifetime::ExpireAt(_) = lifetime {
        check_memory(tx, fields)?;
    }

    let names = || pairs.iter().map(|[field, _]| field);
    let is_set = update(tx, names(), |hash| {
        let stored = Dict::of(hash.view());
        if must_exist.is_some_and(|must_exist| names().any(|field| stored.get(field).is_some() != must_exist)) {
            return Ok(false);
        }

        for [field, value] in pairs {
            dict::put(hash, field, value);
            if lifetime != Lifetime::Delete {
                lifetime.apply(hash, field);
            }
        }

        hash.touch();
        hash.notify(Classes::HASH, "hset");
        if let Lifetime::ExpireAt(_) = lifetime {
            hash.notify(Classes::HASH, "hexpire");
        }
        Ok(true)
    })?;

    if is_set && lifetime == Lifetime::Delete {
        // A separate edit, because a hash that is empty after its first one has no events.
        tx.update(Hash, |hash| {
            for field in names() {
                hash::delete(hash, field);
            }
            hash.notify(Classes::HASH, "hdel");
            Ok(())
        })?;
    }

    out.int(is_set);
    Ok(())
}
