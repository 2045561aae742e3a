//! `MSETEX`, which sets several keys with one expiry time and one condition.

use super::properties::Span;
use super::sequence::at_least;
use super::store::{Access, Metadata, NewValue, Transaction};
use super::strings::Options;
use super::{Command, Context, ErrorText, SYNTAX, generic, is};
use crate::base::hlc::UnixMs;
use crate::base::notify::Classes;
use crate::base::op::{Expiry, ExpiryTime, Op, When};
use crate::protocol::resp::writer::ReplyWriter;

const NAME: &str = "msetex";
const INVALID_KEY_COUNT: &str = "ERR invalid numkeys value";

pub(super) const COMMANDS: &[Command] = &[Command::generic(NAME, -4, run)
    .about("string", "8.4.0", "O(N)", "Set multiple keys with an expiry time")
    .flags("write denyoom movablekeys", "@write @string @slow")
    .find_keys(|args| Ok((2..pairs_end(args)?).step_by(2).collect()))
    .tips("request_policy:multi_shard response_policy:all_succeeded")
    .span(Span::SetStrings)
    .access("OW update", "OW update")];

#[inline]
pub(crate) fn is_op(op: &Op) -> bool {
    generic::name(op).is_some_and(|name| is(name, NAME))
}

/// The index of the first option.
fn pairs_end(args: &[&[u8]]) -> Result<usize, ErrorText> {
    let count = at_least(args[1], 1, INVALID_KEY_COUNT)?;
    i32::try_from(count).map_err(|_| INVALID_KEY_COUNT)?;
    Ok(Some(2 + 2 * count).filter(|end| *end <= args.len()).ok_or("ERR wrong number of key-value pairs")?)
}

/// `MSETEX count key value... [NX|XX] [EX|PX|EXAT|PXAT time | KEEPTTL]`
pub(crate) struct SetAll<'a> {
    pairs: &'a [[&'a [u8]; 2]],
    when: When,
    expiry: Expiry,
}

impl<'a> SetAll<'a> {
    pub(crate) fn parse(args: &'a [&'a [u8]], now: UnixMs) -> Result<Self, ErrorText> {
        let end = pairs_end(args)?;
        let options = Options::parse(args, end, true)?;
        if options.old || options.comparison.is_some() {
            return Err(SYNTAX.into());
        }
        let expiry = options.expiry(args, NAME, &Context { now, value_bytes_max: usize::MAX }, Expiry::Clear)?;
        Ok(Self { pairs: args[2..end].as_chunks().0, when: options.when.unwrap_or(When::Always), expiry })
    }

    /// Whether all keys must exist (`XX`) or none (`NX`).
    pub(crate) fn must_exist(&self) -> Option<bool> {
        (self.when != When::Always).then_some(self.when == When::Present)
    }

    /// One unconditional `MSETEX` for each key, for a transaction across partitions to execute.
    pub(crate) fn split(&self, database: u8) -> Vec<Op> {
        let expiry = match self.expiry {
            Expiry::Clear => String::new(),
            Expiry::Keep => "keepttl".to_owned(),
            Expiry::Until(ExpiryTime::In(ms)) => format!("px {ms}"),
            Expiry::Until(ExpiryTime::At(ms)) => format!("pxat {ms}"),
        };
        let options: Vec<_> = expiry.split_whitespace().map(str::as_bytes).collect();
        let set = |[key, value]: [&[u8]; 2]| {
            generic::build(database, true, &[key], &[&[NAME.as_bytes(), b"1", key, value], &options[..]].concat())
        };
        self.pairs.iter().copied().map(set).collect()
    }
}

/// Can run out of memory after some of the keys, so the store must be able to undo it.
fn run(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let command = SetAll::parse(args, tx.now())?;
    if let Some(must_exist) = command.must_exist() {
        for [key, _] in command.pairs {
            if tx.on(key, |tx| Ok(tx.get(Access::Update).is_some()))? != must_exist {
                out.int(0);
                return Ok(());
            }
        }
    }
    for [key, value] in command.pairs {
        tx.on(key, |tx| set(tx, value, command.expiry))?;
    }
    out.int(1);
    Ok(())
}

fn set(tx: &mut dyn Transaction, value: &[u8], expiry: Expiry) -> Result<(), ErrorText> {
    let now = tx.now();
    let expires_at = match expiry {
        Expiry::Clear => None,
        Expiry::Keep => tx.get(Access::Update).and_then(|stored| stored.metadata.expires_at),
        Expiry::Until(at) => Some(tx.deadline(at)),
    };
    tx.put(NewValue::Copied(value), Metadata { expires_at, flags: 0 })?;
    // Unlike for `SET`, Redis reports the expiry time first.
    if let Expiry::Until(_) = expiry {
        tx.notify(Classes::GENERIC, "expire");
    }
    tx.notify(Classes::STRING, "set");
    if expires_at.is_some_and(|at| at <= now) {
        tx.notify(Classes::EXPIRED, "expired");
    }
    Ok(())
}
