//! Value comparisons: Redis 8.4's `DELEX`, `DIGEST` and conditions of `SET`, and Valkey's `DELIFEQ`.

use bytes::{BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

use super::properties::Class;
use super::store::{Access, CommandResult, Reply, Transaction};
use super::{Command, Context, ErrorText, Parsed, is, one, one_with_value, take, wrong_arity};
use crate::base::notify::Classes;
use crate::base::op::{Comparison, OpKind, When};
use crate::protocol::resp::Args;

/// Hexadecimal digits of a digest.
const DIGEST_DIGITS: usize = 16;
const BAD_DIGEST: &str = "ERR must be exactly 16 hexadecimal characters";
const BAD_CONDITION: &str = "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE";
const TOO_LONG_TOGETHER: &str =
    "ERR the value and the comparison operand exceed the maximum allowed size together (proto-max-bulk-len)";

pub(super) const COMMANDS: &[Command] = &[
    Command::new("delex", -2, delex)
        .about(
            "string",
            "8.4.0",
            "O(1) for IFEQ/IFNE, O(N) for IFDEQ/IFDNE where N is the length of the string value.",
            "Conditionally removes the specified key based on value or digest comparison.",
        )
        .on_key(Class("write fast", "@write @string @fast"), "RW delete variable_flags"),
    Command::new("delifeq", 3, delifeq)
        .about("string", "9.0.0", "O(1)", "Delete key if value matches string.")
        .on_key(Class("write fast", "@write @string @fast"), "RM delete"),
    Command::new("digest", 2, digest)
        .about(
            "string",
            "8.4.0",
            "O(N) where N is the length of the string value.",
            "Returns the XXH3 hash of a string value.",
        )
        .on_key(Class("readonly fast", "@read @string @fast"), "RO access"),
];

/// Parses the name of a comparison.
pub(super) fn named(arg: &[u8]) -> Option<Comparison> {
    let all = [
        ("ifeq", Comparison::Equal),
        ("ifne", Comparison::Differs),
        ("ifdeq", Comparison::DigestEqual),
        ("ifdne", Comparison::DigestDiffers),
    ];
    all.into_iter().find(|(name, _)| is(arg, name)).map(|(_, comparison)| comparison)
}

/// Returns the operand's length and the value of an [`OpKind::SetIf`]. The value size limit applies to the operand and the
/// new value together.
pub(super) fn joined(operand: &Bytes, value: &Bytes, context: &Context) -> Result<(u32, Bytes), ErrorText> {
    let bytes = operand.len().saturating_add(value.len());
    let operand_bytes = u32::try_from(operand.len()).map_err(|_| TOO_LONG_TOGETHER)?;
    if bytes > context.value_bytes_max {
        return Err(TOO_LONG_TOGETHER.into());
    }
    let mut joined = BytesMut::with_capacity(bytes);
    joined.put_slice(operand);
    joined.put_slice(value);
    Ok((operand_bytes, joined.freeze()))
}

/// Unlike Redis, rejects an invalid condition even if the key is absent.
fn delex(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    match args.len() {
        2 => Ok(one(take(args, 1), OpKind::Delete)),
        4 => {
            let comparison = named(&args[2]).ok_or(BAD_CONDITION)?;
            Ok(one_with_value(args, OpKind::DeleteIf { comparison }, 3))
        }
        _ => Err(wrong_arity("delex")),
    }
}

fn delifeq(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    Ok(one_with_value(args, OpKind::DeleteIf { comparison: Comparison::Equal }, 2))
}

fn digest(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    Ok(one(take(args, 1), OpKind::Digest))
}

pub(crate) fn run_delete_if(tx: &mut dyn Transaction, comparison: Comparison, operand: &[u8]) -> CommandResult {
    let holds = tx.get(Access::Read).map_or(Ok(false), |stored| compares(comparison, stored.value, operand))?;
    if holds {
        tx.delete();
        tx.notify(Classes::GENERIC, "del");
    }
    Ok(Reply::Int(holds.into()))
}

pub(crate) fn run_digest(tx: &mut dyn Transaction) -> CommandResult {
    let digits = tx.get(Access::Read).map(|stored| hex_digest(stored.value));
    Ok(digits.map_or(Reply::Null, |digits| Reply::Bulk(Bytes::copy_from_slice(&digits))))
}

/// The condition of a `Set` or a `SetIf`.
#[derive(Clone, Copy)]
pub(super) enum Condition<'a> {
    /// A condition on the key's existence.
    When(When),
    /// A comparison of the value with an operand.
    If(Comparison, &'a [u8]),
}

impl Condition<'_> {
    /// Evaluates the condition. Fails on an invalid digest, but only if the key exists, as in Redis.
    pub(super) fn holds(self, value: Option<&[u8]>) -> Result<bool, &'static str> {
        match (self, value) {
            (Self::When(When::Always), _) => Ok(true),
            (Self::When(When::Absent), value) => Ok(value.is_none()),
            (Self::When(When::Present), value) => Ok(value.is_some()),
            (Self::If(comparison, _), None) => {
                Ok(matches!(comparison, Comparison::Differs | Comparison::DigestDiffers))
            }
            (Self::If(comparison, operand), Some(value)) => compares(comparison, value, operand),
        }
    }
}

fn compares(comparison: Comparison, value: &[u8], operand: &[u8]) -> Result<bool, &'static str> {
    let is_digest = || match operand.len() {
        DIGEST_DIGITS => Ok(hex_digest(value).eq_ignore_ascii_case(operand)),
        _ => Err(BAD_DIGEST),
    };
    match comparison {
        Comparison::Equal => Ok(value == operand),
        Comparison::Differs => Ok(value != operand),
        Comparison::DigestEqual => is_digest(),
        Comparison::DigestDiffers => is_digest().map(|equal| !equal),
    }
}

/// XXH3-64 as `DIGEST` shows it.
fn hex_digest(value: &[u8]) -> [u8; DIGEST_DIGITS] {
    let hash = xxh3_64(value);
    std::array::from_fn(|n| b"0123456789abcdef"[(hash >> (4 * (DIGEST_DIGITS - 1 - n))) as usize & 0xf])
}

#[cfg(test)]
mod tests {
    use super::*;
    use Comparison::{Differs, DigestDiffers, DigestEqual, Equal};
    use proptest::prelude::*;

    #[test]
    fn digests_are_those_of_redis() {
        for (value, digits) in [
            ("", "2d06800538d394c2"),
            ("hello", "9555e8555c62dcfd"),
            ("123", "404a763b3f4c8c9a"),
            // Leading zeros are kept.
            ("v8", "0cc76dbb41381419"),
        ] {
            assert_eq!(hex_digest(value.as_bytes()), digits.as_bytes(), "{value}");
        }
    }

    #[test]
    fn comparisons_are_those_of_redis() {
        for (comparison, value, operand, expected) in [
            (Equal, Some("a"), "a", Ok(true)),
            (Equal, Some("a"), "A", Ok(false)),
            (Equal, None, "", Ok(false)),
            (Differs, Some(""), "", Ok(false)),
            (Differs, None, "", Ok(true)),
            (DigestEqual, Some("hello"), "9555E8555c62dcfd", Ok(true)),
            (DigestEqual, Some("hello"), "zzzzzzzzzzzzzzzz", Ok(false)),
            (DigestEqual, Some("hello"), "hello", Err(BAD_DIGEST)),
            (DigestEqual, None, "hello", Ok(false)),
            (DigestDiffers, Some("hello"), "9555e8555c62dcfd", Ok(false)),
            (DigestDiffers, Some("hello"), "", Err(BAD_DIGEST)),
            (DigestDiffers, None, "", Ok(true)),
        ] {
            let condition = Condition::If(comparison, operand.as_bytes());
            assert_eq!(condition.holds(value.map(str::as_bytes)), expected, "{comparison:?} {value:?} {operand}");
        }
    }

    proptest! {
        #[test]
        fn each_comparison_has_its_opposite(value: Option<Vec<u8>>, operand: Vec<u8>) {
            let holds = |comparison| Condition::If(comparison, &operand).holds(value.as_deref());
            prop_assert_eq!(holds(Equal), holds(Differs).map(|differs| !differs));
            prop_assert_eq!(holds(DigestEqual), holds(DigestDiffers).map(|differs| !differs));
            let own = value.as_deref().map(hex_digest);
            if let (Some(value), Some(own)) = (&value, own) {
                prop_assert_eq!(Condition::If(DigestEqual, &own).holds(Some(value)), Ok(true));
            }
        }
    }
}
