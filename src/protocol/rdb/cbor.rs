//! Converts the CBOR (RFC 8949) in which Redis 8.8 saves a JSON document. Arrays of numbers are typed (RFC 8746).

use crate::types::json::number::{Number, Precision};
use crate::types::json::{DEPTH_MAX, text};

/// RedisJSON's own tag for an array of bfloat16.
const BRAIN_FLOATS: u64 = 0x10000;

/// Takes the major type, the low five bits and the argument of an item.
fn take_head(input: &mut &[u8]) -> Option<(u8, u8, u64)> {
    let first = *input.split_off_first()?;
    let argument = match first & 31 {
        small @ ..24 => small.into(),
        size @ 24..28 => input.split_off(..1 << (size - 24))?.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)),
        _ => return None,
    };
    Some((first >> 5, first & 31, argument))
}

fn float_of(bits: u64, precision: Precision) -> f64 {
    match precision {
        Precision::Half if bits >> 10 & 31 == 31 => f64::NAN,
        Precision::Half => {
            let exponent = (bits >> 10 & 31) as i32;
            let fraction = (bits & 1023) as f64;
            let magnitude = (fraction + if exponent > 0 { 1024.0 } else { 0.0 }) * 2_f64.powi(exponent.max(1) - 25);
            if bits >> 15 == 1 { -magnitude } else { magnitude }
        }
        Precision::Brain => f32::from_bits((bits as u32) << 16).into(),
        Precision::Single => f32::from_bits(bits as u32).into(),
        Precision::Double => f64::from_bits(bits),
    }
}

/// Takes an item, and appends it as JSON. Returns `None` if it is damaged or has no such form.
pub(super) fn to_json(input: &mut &[u8], depth: usize, json: &mut Vec<u8>) -> Option<()> {
    match take_head(input).filter(|_| depth <= DEPTH_MAX)? {
        (0, _, integer) => json.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes()),
        (1, _, inverse) => Number::Integer(!i64::try_from(inverse).ok()?).write(json),
        (3, _, len) => text::put_string(json, str::from_utf8(input.split_off(..len.try_into().ok()?)?).ok()?),
        (major @ (4 | 5), _, len) => {
            json.push(if major == 5 { b'{' } else { b'[' });
            for _ in 0..len {
                if major == 5 {
                    to_json(input, depth + 1, json)?;
                    json.push(b':');
                }
                to_json(input, depth + 1, json)?;
                json.push(b',');
            }
            text::close(json, major == 5);
        }
        (6, _, tag) => {
            let (2, _, len) = take_head(input)? else { return None };
            typed_array(tag, input.split_off(..len.try_into().ok()?)?, json)?;
        }
        (7, 20, _) => json.extend_from_slice(b"false"),
        (7, 21, _) => json.extend_from_slice(b"true"),
        (7, 22, _) => json.extend_from_slice(b"null"),
        (7, size @ 25..28, bits) => {
            let precision = [Precision::Half, Precision::Single, Precision::Double][usize::from(size - 25)];
            Number::Float(float_of(bits, precision)).write(json);
        }
        _ => return None,
    }
    Some(())
}

/// The elements are little-endian. Floats get the digits that Redis would show.
fn typed_array(tag: u64, bytes: &[u8], json: &mut Vec<u8>) -> Option<()> {
    let (size, precision): (usize, _) = match tag {
        64 | 69..=72 | 77..=79 => (1 << (tag & 3), None),
        84 => (2, Some(Precision::Half)),
        85 => (4, Some(Precision::Single)),
        86 => (8, Some(Precision::Double)),
        BRAIN_FLOATS => (2, Some(Precision::Brain)),
        _ => return None,
    };
    json.push(b'[');
    for element in Some(bytes).filter(|bytes| bytes.len().is_multiple_of(size))?.chunks(size) {
        let bits = element.iter().rfold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let unused = 64 - 8 * size;
        match precision {
            Some(precision) => Number::Float(precision.shorten(float_of(bits, precision))?).write(json),
            None if tag & 8 == 0 => json.extend_from_slice(itoa::Buffer::new().format(bits).as_bytes()),
            None => Number::Integer((bits << unused).cast_signed() >> unused).write(json),
        }
        json.push(b',');
    }
    text::close(json, false);
    Some(())
}
