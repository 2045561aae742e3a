//! The `cmsgpack` library.

use rmp::{Marker, encode};

use super::state::{Index, Stack, Value};
use super::values::bad_argument;
use super::{DEPTH_MAX, Error, Library, Returned, numbers};

/// As in Redis, deeper tables are encoded as nil.
const PACK_DEPTH_MAX: usize = 16;
const TRUNCATED: &str = "Missing bytes in input.";

pub(super) const LIBRARY: Library = &[
    ("pack", pack),
    ("unpack", |stack| unpack(stack, 0, 0)),
    ("unpack_one", |stack| unpack(stack, 1, stack.integer_arg_or(2, "unpack_one", 0)?)),
    ("unpack_limit", |stack| {
        unpack(
            stack,
            numbers::to_long(stack.number_arg(2, "unpack_limit")?),
            stack.integer_arg_or(3, "unpack_limit", 0)?,
        )
    }),
];

fn pack(stack: &mut Stack<'_>) -> Returned {
    if stack.args() == 0 {
        return Err(bad_argument(0, "pack", "MessagePack pack needs input."));
    }
    let mut out = Vec::new();
    for at in 1..=stack.args() {
        stack.push_copy(at);
        write(stack, &mut out, 0)?;
    }
    stack.result(Value::String(&out))
}

/// Pops a value and appends it. The encoder's results are ignored, because writing to a vector cannot fail.
fn write(stack: &mut Stack<'_>, out: &mut Vec<u8>, depth: usize) -> Result<(), Error> {
    match stack.get(-1) {
        Value::Bool(truth) => _ = encode::write_bool(out, truth),
        Value::Number(n) if n < i64::MAX as f64 && n as i64 as f64 == n => _ = encode::write_sint(out, n as i64),
        Value::Number(n) if f64::from(n as f32) == n => _ = encode::write_f32(out, n as f32),
        Value::Number(n) => _ = encode::write_f64(out, n),
        Value::String(text) => {
            _ = encode::write_str_len(out, text.len() as u32);
            out.extend_from_slice(text);
        }
        Value::Table if depth < PACK_DEPTH_MAX => write_table(stack, out, depth + 1)?,
        _ => _ = encode::write_nil(out),
    }
    stack.pop(1);
    stack.check_buffer(out.len())
}

fn write_table(stack: &mut Stack<'_>, out: &mut Vec<u8>, depth: usize) -> Result<(), Error> {
    let mut highest = 0.0;
    if let Some(len) = stack.array_keys(|key| highest = key.max(highest))?.filter(|len| *len as f64 == highest) {
        _ = encode::write_array_len(out, len as u32);
        for n in 1..=len {
            stack.push_element(-1, n);
            write(stack, out, depth)?;
        }
        return Ok(());
    }

    _ = encode::write_map_len(out, stack.count_pairs()? as u32);
    stack.for_each_pair(|stack| {
        // The key, then the value.
        write(stack, out, depth)?;
        write(stack, out, depth)
    })
}

/// Returns the next offset, or -1 at the end, and up to `limit` values. If both arguments are 0, returns all values only.
fn unpack(stack: &mut Stack<'_>, limit: i64, offset: i64) -> Returned {
    let text = stack.string_arg(1, "unpack")?;
    if limit < 0 || offset < 0 {
        return Err(format!("Invalid request to unpack with offset of {offset} and limit of {limit}.").into());
    }
    let mut rest = text
        .get(offset as usize..)
        .ok_or_else(|| format!("Start offset {offset} greater than input length {}.", text.len()))?;
    let reads_all = limit == 0 && offset == 0;
    let mut count: Index = 0;
    while !rest.is_empty() && (reads_all || i64::from(count) < limit) {
        read(stack, &mut rest, 0)?;
        count += 1;
    }
    if reads_all {
        return Ok(count);
    }
    stack.push(Value::Number(if rest.is_empty() { -1.0 } else { (text.len() - rest.len()) as f64 }));
    stack.move_below(count);
    Ok(count + 1)
}

/// Reads a marker and the number or length that belongs to it.
fn read_header(input: &mut &[u8]) -> Option<(Marker, u64)> {
    use Marker::*;
    let marker = Marker::from_u8(*input.split_off_first()?);
    let bytes = match marker {
        FixPos(n) | FixStr(n) | FixArray(n) | FixMap(n) => return Some((marker, n.into())),
        U8 | I8 | Str8 => 1,
        U16 | I16 | Str16 | Array16 | Map16 => 2,
        U32 | I32 | F32 | Str32 | Array32 | Map32 => 4,
        U64 | I64 | F64 => 8,
        _ => 0,
    };
    Some((marker, input.split_off(..bytes)?.iter().fold(0, |n, byte| n << 8 | u64::from(*byte))))
}

fn read(stack: &mut Stack<'_>, input: &mut &[u8], depth: usize) -> Result<(), Error> {
    use Marker::*;

    stack.run().work(1)?;
    let (marker, n) = read_header(input).ok_or(TRUNCATED)?;
    let value = match marker {
        _ if depth > DEPTH_MAX => return Err("Too many nested data structures in input.".into()),
        Null => Value::Nil,
        True | False => Value::Bool(marker == True),
        FixPos(_) | U8 | U16 | U32 => Value::Number(n as f64),
        FixNeg(n) => Value::Number(n.into()),
        I8 => Value::Number((n as i8).into()),
        I16 => Value::Number((n as i16).into()),
        I32 => Value::Number((n as i32).into()),
        // Redis also reads an unsigned integer of this size as signed.
        I64 | U64 => Value::Number(n as i64 as f64),
        F32 => Value::Number(f32::from_bits(n as u32).into()),
        F64 => Value::Number(f64::from_bits(n)),
        FixStr(_) | Str8 | Str16 | Str32 => Value::String(input.split_off(..n as usize).ok_or(TRUNCATED)?),
        FixArray(_) | Array16 | Array32 | FixMap(_) | Map16 | Map32 => Value::Table,
        _ => return Err("Bad data format in input.".into()),
    };

    stack.push(value);
    if value == Value::Table {
        for index in 1..=n {
            if matches!(marker, FixMap(_) | Map16 | Map32) {
                read(stack, input, depth + 1)?;
            } else {
                stack.push(Value::Number(index as f64));
            }
            read(stack, input, depth + 1)?;
            stack.raw_set(-3);
        }
    }
    Ok(())
}
