//! The `bit` library, which works on 32-bit integers.

use super::state::{Index, Stack, Value};
use super::{Error, Library, Returned};

pub(super) const LIBRARY: Library = &[
    ("tobit", |stack| unary(stack, "tobit", |bits| bits)),
    ("bnot", |stack| unary(stack, "bnot", |bits| !bits)),
    ("bswap", |stack| unary(stack, "bswap", u32::swap_bytes)),
    ("band", |stack| fold(stack, "band", stack.args(), |a, b| a & b)),
    ("bor", |stack| fold(stack, "bor", stack.args(), |a, b| a | b)),
    ("bxor", |stack| fold(stack, "bxor", stack.args(), |a, b| a ^ b)),
    ("lshift", |stack| fold(stack, "lshift", 2, u32::wrapping_shl)),
    ("rshift", |stack| fold(stack, "rshift", 2, u32::wrapping_shr)),
    ("arshift", |stack| fold(stack, "arshift", 2, |bits, n| (bits as i32).wrapping_shr(n) as u32)),
    ("rol", |stack| fold(stack, "rol", 2, u32::rotate_left)),
    ("ror", |stack| fold(stack, "ror", 2, u32::rotate_right)),
    ("tohex", tohex),
];

/// The low 32 bits of an argument, rounded to an integer.
fn bits(stack: &Stack<'_>, at: Index, name: &str) -> Result<u32, Error> {
    // The addition moves the integer part to the low bits of the mantissa.
    const SHIFT: f64 = (3_u64 << 51) as f64;
    Ok((stack.number_arg(at, name)? + SHIFT).to_bits() as u32)
}

fn unary(stack: &mut Stack<'_>, name: &str, apply: fn(u32) -> u32) -> Returned {
    stack.result(Value::Number((apply(bits(stack, 1, name)?) as i32).into()))
}

/// Combines the first argument with the others, up to the one at `last`.
fn fold(stack: &mut Stack<'_>, name: &str, last: Index, combine: fn(u32, u32) -> u32) -> Returned {
    let mut result = bits(stack, 1, name)?;
    for at in (2..=last).rev() {
        result = combine(result, bits(stack, at, name)?);
    }
    stack.result(Value::Number((result as i32).into()))
}

/// A negative width selects upper case.
fn tohex(stack: &mut Stack<'_>) -> Returned {
    let value = bits(stack, 1, "tohex")?;
    let width = if stack.args() < 2 { 8 } else { bits(stack, 2, "tohex")? as i32 };
    let digits = if width < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    stack.result(Value::String(&digits.as_bytes()[8 - width.unsigned_abs().min(8) as usize..]))
}
