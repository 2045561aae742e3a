//! `INCREX`, which increments a number within bounds and sets its expiry time.

use super::expiry_args::{self, ExpiryFormat};
use super::numbers::NOT_A_FLOAT;
use super::store::{Access, Metadata, NewValue, Transaction};
use super::{Command, Context, ErrorText, SYNTAX, integer};
use crate::base::notify::Classes;
use crate::protocol::resp::writer::ReplyWriter;
use crate::types::float::Extended;

pub(super) const COMMANDS: &[Command] = &[Command::generic("increx", -2, run)
    .about("string", "8.8.0", "O(1)", "Increment a number within bounds, and set its expiry time")
    .flags("write denyoom fast", "@write @string @fast")
    .keys(1, 1, 1, "RW access update")
    .extended()];

/// Integers use [`Extended`] too, which is exact for the sum of any two.
#[derive(Default)]
struct Options<'a> {
    is_float: bool,
    by: Option<Extended>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturates: bool,
    expiry: Option<(ExpiryFormat, &'a [u8])>,
    persists: bool,
    /// `ENX`
    keeps_expiry: bool,
}

impl<'a> Options<'a> {
    fn parse(mut rest: &[&'a [u8]]) -> Result<Self, ErrorText> {
        let mut options = Self::default();
        while let Some(name) = rest.split_off_first() {
            let mut value = || rest.split_off_first().copied().ok_or(SYNTAX);
            let may_expire = options.expiry.is_none() && !options.persists;
            match &name.to_ascii_lowercase()[..] {
                name @ (b"byint" | b"byfloat") if options.by.is_none() => {
                    options.is_float = name == b"byfloat";
                    options.by = Some(options.number(value()?, "Increment")?);
                    options.by.filter(|by| by.is_finite()).ok_or("ERR BYFLOAT increment cannot be Infinity")?;
                }
                b"lbound" if options.lower.is_none() => options.lower = Some(value()?),
                b"ubound" if options.upper.is_none() => options.upper = Some(value()?),
                b"saturate" if !options.saturates => options.saturates = true,
                b"enx" if !options.keeps_expiry && !options.persists => options.keeps_expiry = true,
                b"persist" if may_expire && !options.keeps_expiry => options.persists = true,
                name @ (b"ex" | b"px" | b"exat" | b"pxat") if may_expire => {
                    options.expiry =
                        Some((ExpiryFormat { seconds: name[0] == b'e', absolute: name.len() > 2 }, value()?));
                }
                _ => return Err(SYNTAX.into()),
            }
        }
        Ok(options)
    }

    fn number(&self, text: &[u8], name: &str) -> Result<Extended, ErrorText> {
        let expected = if self.is_float { "a valid float" } else { "an integer or out of range" };
        let number = if self.is_float || integer(text).is_ok() { Extended::parse(text) } else { None };
        number.ok_or_else(|| format!("ERR {name} is not {expected}").into())
    }

    fn bounds(&self) -> Result<(Extended, Extended), ErrorText> {
        let [min, max] = if self.is_float {
            ["-1.7976931348623157e308", "1.7976931348623157e308"]
        } else {
            ["-9223372036854775808", "9223372036854775807"]
        };
        let lower = self.number(self.lower.unwrap_or(min.as_bytes()), "LBOUND")?;
        let upper = self.number(self.upper.unwrap_or(max.as_bytes()), "UBOUND")?;
        if upper.is_less_than(lower) {
            Err("ERR LBOUND can't be greater than UBOUND".into())
        } else {
            Ok((lower, upper))
        }
    }

    /// Writes a number of the reply, and returns its text.
    fn write(&self, number: Extended, out: &mut ReplyWriter<'_>) -> Result<String, ErrorText> {
        let text = number.to_text().ok_or("ERR applied increment would be Infinity")?;
        if self.is_float {
            out.double(text.as_bytes());
        } else {
            out.int(integer(text.as_bytes()).map_err(|_| "ERR applied increment would overflow")?);
        }
        Ok(text)
    }
}

/// `INCREX key [BYINT|BYFLOAT n] [LBOUND n] [UBOUND n] [SATURATE] [EX|PX|EXAT|PXAT time | PERSIST] [ENX]`
fn run(tx: &mut dyn Transaction, args: &[&[u8]], out: &mut ReplyWriter<'_>) -> Result<(), ErrorText> {
    let options = Options::parse(&args[2..])?;
    let now = tx.now();
    let (lower, upper) = options.bounds()?;
    let context = Context { now, value_bytes_max: usize::MAX };
    let deadline = match options.expiry {
        Some((format, time)) => Some(tx.deadline(expiry_args::positive(time, format, "increx", &context)?)),
        None if options.keeps_expiry => return Err("ERR ENX flag requires an expiration".into()),
        None => None,
    };

    let (old, metadata, exists) = match tx.string(Access::Update)? {
        Some(stored) => (options.number(stored.value, "value")?, stored.metadata, true),
        None => (Extended::ZERO, Metadata::default(), false),
    };
    if !old.is_finite() {
        return Err("ERR value cannot be Infinity".into());
    }

    let sum = old.plus(options.by.or(Extended::parse(b"1")).ok_or(NOT_A_FLOAT)?);
    let bound = if sum.is_less_than(lower) { Some(lower) } else { upper.is_less_than(sum).then_some(upper) };
    let is_refused = bound.is_some() && !options.saturates;
    let new = if is_refused { old } else { bound.unwrap_or(sum) };

    out.array(2);
    let text = options.write(new, out)?;
    options.write(new.minus(old), out)?;
    if is_refused {
        return Ok(());
    }

    let deadline = if options.keeps_expiry && metadata.expires_at.is_some() { None } else { deadline };
    if deadline.is_some_and(|deadline| deadline <= now) {
        if exists {
            tx.delete();
            tx.notify(Classes::GENERIC, "del");
        }
        return Ok(());
    }

    let expires_at = if options.persists { None } else { deadline.or(metadata.expires_at) };
    tx.put(NewValue::Copied(text.as_bytes()), Metadata { expires_at, ..metadata })?;
    tx.notify(Classes::STRING, if options.is_float { "incrbyfloat" } else { "incrby" });
    if deadline.is_some() {
        tx.notify(Classes::GENERIC, "expire");
    } else if expires_at != metadata.expires_at {
        tx.notify(Classes::GENERIC, "persist");
    }
    Ok(())
}
