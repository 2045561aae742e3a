//! Bitmap commands: `SETBIT`, `GETBIT`, `BITCOUNT`, `BITPOS` and `BITFIELD`.

use std::collections::BTreeMap;

use bytes::Bytes;
use smallvec::SmallVec;

use super::properties::Class;
use super::request::Request;
use super::store::{Access, CommandResult, Reply, Transaction};
use super::{Command, Context, ErrorText, MALFORMED, Parsed, SYNTAX, integer, is, one, take};
use crate::base::bitfield::{self, Field, Overflow, Verb};
use crate::base::limits::{BITFIELD_OPS_MAX, VALUE_BYTES_MAX};
use crate::base::notify::Classes;
use crate::base::number::{self, c_text};
use crate::base::op::{BitUnit, Op, OpKind};
use crate::base::reply::TOO_LONG;
use crate::protocol::patch::Splice;
use crate::protocol::resp::Args;
use crate::types::bitmap;

/// A field may extend this far past the value size limit, as in Redis. Frames have room for it.
const FIELD_BYTES_MAX: usize = 8;
const BAD_OFFSET: &str = "ERR bit offset is not an integer or out of range";
const BAD_BIT: &str = "ERR bit is not an integer or out of range";
const BAD_TYPE: &str =
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";

const FAST_READ: Class = Class("readonly fast", "@read @bitmap @fast");
const SLOW_READ: Class = Class("readonly", "@read @bitmap @slow");
const SLOW_WRITE: Class = Class("write denyoom", "@write @bitmap @slow");

pub(super) const COMMANDS: &[Command] = &[
    Command::new("setbit", 4, setbit)
        .about("bitmap", "2.2.0", "O(1)", "Sets or clears the bit at offset in the string value stored at key")
        .on_key(SLOW_WRITE, "RW access update"),
    Command::new("getbit", 3, getbit)
        .about("bitmap", "2.2.0", "O(1)", "Returns the bit value at offset in the string value stored at key")
        .on_key(FAST_READ, "RO access"),
    Command::new("bitcount", -2, bitcount)
        .about("bitmap", "2.6.0", "O(N)", "Count set bits in a string")
        .on_key(SLOW_READ, "RO access"),
    Command::new("bitpos", -3, bitpos)
        .about("bitmap", "2.8.7", "O(N)", "Find first bit set or clear in a string")
        .on_key(SLOW_READ, "RO access"),
    Command::new("bitfield", -2, bitfield)
        .about(
            "bitmap",
            "3.2.0",
            "O(1) for each subcommand specified",
            "Perform arbitrary bitfield integer operations on strings",
        )
        .on_key(SLOW_WRITE, "RW access update variable_flags")
        .key_notes("This command allows both access and modification of the key")
        .access_by(bitfield_key_flags),
    Command::new("bitfield_ro", -2, bitfield_ro)
        .about(
            "bitmap",
            "6.0.0",
            "O(1) for each subcommand specified",
            "Perform arbitrary bitfield integer operations on strings. Read-only variant of BITFIELD",
        )
        .on_key(FAST_READ, "RO access"),
];

/// Parses a bit offset. For a field, `#n` means `n` times the field's width. `bytes_max` is the size limit for a write,
/// and `None` for a read.
fn offset(arg: &[u8], field_bits: Option<u8>, bytes_max: Option<usize>) -> Result<u64, ErrorText> {
    let (digits, unit) = match (arg, field_bits) {
        ([b'#', digits @ ..], Some(bits)) => (digits, i64::from(bits)),
        _ => (arg, 1),
    };
    let bits = number::integer(digits).and_then(|number| number.checked_mul(unit));
    let bits = bits.and_then(|bits| u64::try_from(bits).ok());
    let bits = bits.filter(|bits| bits / 8 < VALUE_BYTES_MAX as u64).ok_or(BAD_OFFSET)?;
    match bytes_max.filter(|max| bits / 8 >= *max as u64) {
        Some(max) => Err(format!("ERR bit offset is out of range: --max-value-size allows {max} bytes").into()),
        None => Ok(bits),
    }
}

fn setbit(args: &mut Args, context: &Context) -> Result<Parsed, ErrorText> {
    let at = offset(&args[2], None, Some(context.value_bytes_max))?;
    let on = match number::integer(&args[3]) {
        Some(0) => false,
        Some(1) => true,
        _ => return Err(BAD_BIT.into()),
    };
    Ok(one(take(args, 1), OpKind::SetBit { at, on }))
}

fn getbit(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let at = offset(&args[2], None, None)?;
    Ok(one(take(args, 1), OpKind::GetBit { at }))
}

fn unit(arg: Option<&Bytes>) -> Result<BitUnit, ErrorText> {
    match arg {
        None => Ok(BitUnit::Byte),
        Some(arg) if is(arg, "byte") => Ok(BitUnit::Byte),
        Some(arg) if is(arg, "bit") => Ok(BitUnit::Bit),
        Some(_) => Err(SYNTAX.into()),
    }
}

/// Validates the range even if the key is absent, as Redis 7.2 does. Redis 7.0 returns 0.
fn bitcount(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let (start, end) = match args.len() {
        2 => (0, -1),
        4 | 5 => (integer(&args[2])?, integer(&args[3])?),
        _ => return Err(SYNTAX.into()),
    };
    let unit = unit(args.get(4))?;
    Ok(one(take(args, 1), OpKind::BitCount { start, end, unit }))
}

/// Like `bitcount`, validates the range even if the key is absent.
fn bitpos(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    let on = match integer(&args[2])? {
        0 => false,
        1 => true,
        _ => return Err("ERR The bit argument must be 1 or 0.".into()),
    };
    if args.len() > 6 {
        return Err(SYNTAX.into());
    }
    let start = args.get(3).map_or(Ok(0), |arg| integer(arg))?;
    let unit = unit(args.get(5))?;
    let end = args.get(4).map_or(Ok(-1), |arg| integer(arg))?;
    let open = args.len() < 5;
    Ok(one(take(args, 1), OpKind::BitPos { on, open, start, end, unit }))
}

fn field_type(arg: &[u8]) -> Option<(bool, u8)> {
    let signed = match arg.first()? {
        b'i' => true,
        b'u' => false,
        _ => return None,
    };
    let bits = number::integer(c_text(&arg[1..], arg.len()))?;
    Field::is_width(signed, bits).then_some((signed, bits as u8))
}

/// Parses the `BITFIELD` operations in `args[2..]`.
fn fields(args: &Args, context: &Context) -> Result<Vec<Field>, ErrorText> {
    let mut fields = Vec::new();
    let mut overflow = Overflow::Wrap;
    let mut at = 2;
    while let Some(arg) = args.get(at) {
        let left = args.len() - at - 1;
        if is(arg, "overflow") && left >= 1 {
            overflow = match &args[at + 1] {
                how if is(how, "wrap") => Overflow::Wrap,
                how if is(how, "sat") => Overflow::Saturate,
                how if is(how, "fail") => Overflow::Fail,
                _ => return Err("ERR Invalid OVERFLOW type specified".into()),
            };
            at += 2;
            continue;
        }

        let verb: fn(i64) -> Verb = match arg {
            arg if is(arg, "get") && left >= 2 => |_| Verb::Get,
            arg if is(arg, "set") && left >= 3 => Verb::Set,
            arg if is(arg, "incrby") && left >= 3 => Verb::Add,
            _ => return Err(SYNTAX.into()),
        };
        let reads = verb(0) == Verb::Get;
        let (signed, bits) = field_type(&args[at + 1]).ok_or(BAD_TYPE)?;
        let offset = offset(&args[at + 2], Some(bits), (!reads).then_some(context.value_bytes_max))?;
        let verb = verb(if reads { 0 } else { integer(&args[at + 3])? });
        let field = Field { signed, bits, offset, verb, overflow };

        if fields.len() == BITFIELD_OPS_MAX {
            return Err(format!("ERR more than {BITFIELD_OPS_MAX} operations in one command").into());
        }
        fields.push(field);
        at += if reads { 3 } else { 4 };
    }
    Ok(fields)
}

fn bitfield_of(args: &mut Args, fields: &[Field]) -> Parsed {
    let act = if fields.iter().any(Field::writes) { OpKind::BitField } else { OpKind::BitFieldGet };
    Parsed::Request(Request::One(Op { key: take(args, 1), act, value: bitfield::encode(fields).into() }))
}

fn bitfield(args: &mut Args, context: &Context) -> Result<Parsed, ErrorText> {
    let fields = fields(args, context)?;
    Ok(bitfield_of(args, &fields))
}

fn bitfield_ro(args: &mut Args, context: &Context) -> Result<Parsed, ErrorText> {
    let fields = fields(args, context)?;
    if fields.iter().any(Field::writes) {
        return Err("ERR BITFIELD_RO only supports the GET subcommand".into());
    }
    Ok(bitfield_of(args, &fields))
}

pub(crate) fn run_getbit(tx: &mut dyn Transaction, at: u64) -> CommandResult {
    Ok(Reply::Int(tx.get(Access::Read).is_some_and(|stored| bitmap::bit(stored.value, at)).into()))
}

pub(crate) fn run_setbit(tx: &mut dyn Transaction, at: u64, on: bool) -> CommandResult {
    let end = checked_len(at / 8 + 1, tx.value_bytes_max())?;
    let stored = tx.get(Access::Update);
    let previous = stored.is_some_and(|stored| bitmap::bit(stored.value, at));
    if previous != on || stored.is_none_or(|stored| stored.len < end) {
        let mut byte = [stored.and_then(|stored| stored.value.get(end - 1).copied()).unwrap_or(0)];
        bitmap::set_bit(&mut byte, at % 8, on);
        tx.patch(&[Splice::overwrite(end - 1, &byte)])?;
        tx.notify(Classes::STRING, "setbit");
    }
    Ok(Reply::Int(previous.into()))
}

pub(crate) fn run_bitcount(tx: &mut dyn Transaction, start: i64, end: i64, unit: BitUnit) -> CommandResult {
    let Some(stored) = tx.get(Access::Read) else { return Ok(Reply::Int(0)) };
    // A reversed negative range is empty, even if clamping would move both offsets to the first byte.
    let reversed = start < 0 && end < 0 && start > end;
    let span = if reversed { None } else { bitmap::span(stored.value.len(), start, end, unit) };
    Ok(Reply::Int(span.map_or(0, |span| bitmap::count(stored.value, &span)).cast_signed()))
}

/// `open` means that the client gave no end, so the string counts as padded with zeros.
pub(crate) fn run_bitpos(
    tx: &mut dyn Transaction,
    on: bool,
    open: bool,
    start: i64,
    end: i64,
    unit: BitUnit,
) -> CommandResult {
    let Some(stored) = tx.get(Access::Read) else { return Ok(Reply::Int(if on { -1 } else { 0 })) };
    let position = bitmap::span(stored.value.len(), start, end, unit)
        .and_then(|span| bitmap::position(stored.value, on, &span).or_else(|| (!on && open).then_some(span.end)));
    Ok(Reply::Int(position.map_or(-1, u64::cast_signed)))
}

/// Applies the encoded operations in order, atomically. Rejects writes unless `may_write` is set.
pub(crate) fn run_bitfield(tx: &mut dyn Transaction, operations: &[u8], may_write: bool) -> CommandResult {
    let fields = bitfield::decode(operations);
    let fields = fields.filter(|fields| may_write || !fields.iter().any(Field::writes)).ok_or(MALFORMED)?;
    let Some(end) = fields.iter().filter(|field| field.writes()).map(Field::end_bytes).max() else {
        let stored = tx.get(Access::Read);
        let read = |field| Some(stored.map_or(0, |stored| bitmap::read(field, stored.value)));
        return Ok(Reply::Ints(fields.iter().map(read).collect()));
    };

    let end = checked_len(end, tx.value_bytes_max() + FIELD_BYTES_MAX)?;
    // As in Redis, the string grows to cover the farthest write, even if that write fails.
    let value = tx.get(Access::Update).map_or(&[][..], |stored| stored.value);
    let mut changed = value.len() < end;
    let mut written = BTreeMap::new();
    let mut results = Vec::with_capacity(fields.len());

    for field in &fields {
        // Work on a copy of the field's bytes, which includes the writes of earlier operations.
        let offsets = (field.offset / 8) as usize..field.end_bytes() as usize;
        let byte = |at: usize| written.get(&at).or(value.get(at)).copied().unwrap_or(0);
        let mut bytes: SmallVec<[u8; 16]> = offsets.clone().map(byte).collect();
        let (result, changes) = bitmap::apply(&Field { offset: field.offset % 8, ..*field }, &mut bytes);
        if field.writes() {
            written.extend(offsets.zip(bytes));
        }
        results.push(result);
        changed |= changes;
    }

    if changed {
        let splices = written.iter().map(|(at, byte)| Splice::overwrite(*at, std::slice::from_ref(byte)));
        tx.patch(&splices.collect::<Vec<_>>())?;
        tx.notify(Classes::STRING, "setbit");
    }
    Ok(Reply::Ints(results))
}

fn checked_len(bytes: u64, bytes_max: usize) -> Result<usize, &'static str> {
    usize::try_from(bytes).ok().filter(|bytes| *bytes <= bytes_max).ok_or(TOO_LONG)
}

/// A `BITFIELD` only reads its key if its operations are all well-formed `GET`s.
fn bitfield_key_flags(args: &[Bytes]) -> Option<&'static str> {
    let mut rest = &args[2..];
    loop {
        rest = match rest {
            [] => return Some("RO access"),
            [verb, _, _, after @ ..] if is(verb, "get") => after,
            [verb, _, after @ ..] if is(verb, "overflow") => after,
            _ => return None,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::tests::{INTEGER, expect_errors, request};

    #[test]
    fn errors_are_those_of_redis() {
        expect_errors(&[
            ("SETBIT k a 1", BAD_OFFSET),
            ("SETBIT k -1 1", BAD_OFFSET),
            ("SETBIT k 4294967296 1", BAD_OFFSET),
            ("SETBIT k #1 1", BAD_OFFSET),
            ("SETBIT k a 2", BAD_OFFSET),
            ("SETBIT k 1 2", BAD_BIT),
            ("SETBIT k 1 x", BAD_BIT),
            ("GETBIT k -1", BAD_OFFSET),
            ("BITCOUNT k 1", SYNTAX),
            ("BITCOUNT k a 1 foo", INTEGER),
            ("BITCOUNT k 1 1 foo", SYNTAX),
            ("BITCOUNT k 1 1 bit x", SYNTAX),
            ("BITPOS k x", INTEGER),
            ("BITPOS k 2", "ERR The bit argument must be 1 or 0."),
            ("BITPOS k 1 a", INTEGER),
            ("BITPOS k 1 a b foo", INTEGER),
            ("BITPOS k 1 1 b foo", SYNTAX),
            ("BITPOS k 1 1 1 bit x", SYNTAX),
            ("BITFIELD k foo", SYNTAX),
            ("BITFIELD k GET u8", SYNTAX),
            ("BITFIELD k SET u8 0", SYNTAX),
            ("BITFIELD k OVERFLOW", SYNTAX),
            ("BITFIELD k OVERFLOW x", "ERR Invalid OVERFLOW type specified"),
            ("BITFIELD k GET u64 0", BAD_TYPE),
            ("BITFIELD k GET i65 0", BAD_TYPE),
            ("BITFIELD k GET U8 0", BAD_TYPE),
            ("BITFIELD k GET u0 0", BAD_TYPE),
            ("BITFIELD k GET '' 0", BAD_TYPE),
            ("BITFIELD k GET u8 #x", BAD_OFFSET),
            ("BITFIELD k GET u8 #-1", BAD_OFFSET),
            ("BITFIELD k GET u8 #9223372036854775807", BAD_OFFSET),
            ("BITFIELD k SET u8 0 x", INTEGER),
            ("BITFIELD k SET u8 4294967296 1", BAD_OFFSET),
            ("BITFIELD_RO k SET u8 0 1", "ERR BITFIELD_RO only supports the GET subcommand"),
        ]);
        let many = format!("BITFIELD k{}", " GET u8 0".repeat(BITFIELD_OPS_MAX + 1));
        expect_errors(&[(&many, "ERR more than 16384 operations in one command")]);
    }

    #[test]
    fn bits_and_ranges_are_understood() {
        let start = 0;
        let end = -1;
        let byte = BitUnit::Byte;
        for (line, act) in [
            ("SETBIT k 4294967295 1", OpKind::SetBit { at: 4_294_967_295, on: true }),
            ("GETBIT k 7", OpKind::GetBit { at: 7 }),
            ("BITCOUNT k", OpKind::BitCount { start, end, unit: byte }),
            ("BITCOUNT k 1 -2 bit", OpKind::BitCount { start: 1, end: -2, unit: BitUnit::Bit }),
            ("BITPOS k 0", OpKind::BitPos { on: false, open: true, start, end, unit: byte }),
            ("BITPOS k 1 2", OpKind::BitPos { on: true, open: true, start: 2, end, unit: byte }),
            ("BITPOS k 1 2 3 BYTE", OpKind::BitPos { on: true, open: false, start: 2, end: 3, unit: byte }),
        ] {
            assert_eq!(request(line), Request::One(Op::new(Bytes::from_static(b"k"), act)), "{line}");
        }
    }

    #[test]
    fn operations_on_fields_are_understood() {
        let field = |signed, bits, offset, verb, overflow| Field { signed, bits, offset, verb, overflow };
        let wrap = Overflow::Wrap;
        let fail = Overflow::Fail;
        for (line, act, fields) in [
            ("BITFIELD k", OpKind::BitFieldGet, vec![]),
            ("BITFIELD k overflow SAT", OpKind::BitFieldGet, vec![]),
            ("BITFIELD_RO k GET i64 #2", OpKind::BitFieldGet, vec![field(true, 64, 128, Verb::Get, wrap)]),
            (
                "BITFIELD k set u8 5 -1 OVERFLOW fail INCRBY i5 #3 9 GET u63 1",
                OpKind::BitField,
                vec![
                    field(false, 8, 5, Verb::Set(-1), wrap),
                    field(true, 5, 15, Verb::Add(9), fail),
                    field(false, 63, 1, Verb::Get, fail),
                ],
            ),
        ] {
            let value = Bytes::from(bitfield::encode(&fields));
            assert_eq!(request(line), Request::One(Op { key: Bytes::from_static(b"k"), act, value }), "{line}");
        }
    }
}
