//! Parses and prints 64-bit floating-point numbers exactly as Redis 7.4 does.
//!
//! Redis prints with the Grisu2 algorithm, whose digits sometimes differ from the shortest ones that Rust prints.

use smallvec::SmallVec;

use crate::base::number::c_text;

pub(crate) type Text = SmallVec<[u8; 32]>;

/// Parses a score. Rejects empty text, spaces, NaN, overflow and underflow to zero.
pub(crate) fn parse(text: &[u8]) -> Option<f64> {
    convert(text).and_then(|(number, in_range)| in_range.then_some(number))
}

/// Like C's `strtod`, accepts empty text and leading spaces, and stops at NUL. Also tells if the number is in range.
pub(crate) fn parse_lenient(text: &[u8]) -> Option<(f64, bool)> {
    match c_text(text, usize::MAX) {
        [] => Some((0.0, true)),
        text => convert(&text[text.iter().position(|byte| !matches!(byte, b' ' | b'\t'..=b'\r'))?..]),
    }
}

fn convert(text: &[u8]) -> Option<(f64, bool)> {
    let text = std::str::from_utf8(text).ok()?;
    let (number, exponent_mark) = match text.parse::<f64>() {
        Ok(number) if number.is_nan() => return None,
        Ok(number) => (number, b'e'),
        Err(_) => (hexadecimal(&text.to_ascii_lowercase())?, b'p'),
    };
    let mut mantissa = text.bytes().take_while(|byte| ![exponent_mark, b'i'].contains(&byte.to_ascii_lowercase()));
    let saturated =
        (number == 0.0 || number.is_infinite()) && mantissa.any(|byte| byte.is_ascii_hexdigit() && byte != b'0');
    Some((number, !saturated))
}

fn hexadecimal(text: &str) -> Option<f64> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text).strip_prefix("0x")?;
    let (digits, exponent) = unsigned.split_once('p').unwrap_or((unsigned, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let mut mantissa = 0_u64;
    let mut exponent = i64::from(exponent.parse::<i32>().ok()?) - 4 * fraction.len() as i64;
    for digit in whole.chars().chain(fraction.chars()) {
        let digit = u64::from(digit.to_digit(16)?);
        if mantissa >> 60 == 0 {
            mantissa = mantissa << 4 | digit;
        } else {
            // Further digits affect only rounding.
            mantissa |= digit.min(1);
            exponent += 4;
        }
    }
    // Scale in two steps, because the power itself may be out of range.
    let exponent = exponent.clamp(-2_000, 2_000) as i32;
    let number = mantissa as f64 * 2_f64.powi(exponent / 2) * 2_f64.powi(exponent - exponent / 2);
    (whole.len() + fraction.len() > 0).then_some(if text.starts_with('-') { -number } else { number })
}

/// Prints a number so that [`parse`] returns it.
pub(crate) fn format(number: f64) -> Text {
    if number.is_nan() {
        return Text::from_slice(b"nan");
    }

    let mut text = Text::from_slice(if number.is_sign_negative() { b"-" } else { b"" });
    let mut append = |parts: &[&[u8]]| {
        for part in parts {
            text.extend_from_slice(part);
        }
    };

    let number = number.abs();
    let mut buffer = itoa::Buffer::new();
    if number.is_infinite() {
        append(&[b"inf"]);
    } else if number as u64 <= 1 << 62 && number as u64 as f64 == number {
        append(&[buffer.format(number as u64).as_bytes()]);
    } else {
        let (digits, scale) = grisu2(number);
        let digits = buffer.format(digits).as_bytes();
        let places = scale.unsigned_abs() as usize;
        let exponent = scale + digits.len() as i32 - 1;
        let zeros = b"0000000";

        if (0..=7).contains(&scale) {
            append(&[digits, &zeros[..places]]);
        } else if !(-6..0).contains(&scale) && exponent.abs() >= 4 {
            append(&[&digits[..1], if digits.len() > 1 { b"." } else { b"" }, &digits[1..]]);
            append(&[if exponent < 0 { b"e" } else { b"e+" }, itoa::Buffer::new().format(exponent).as_bytes()]);
        } else if exponent < 0 {
            append(&[b"0.", &zeros[..places - digits.len()], digits]);
        } else {
            let (whole, fraction) = digits.split_at(digits.len() - places);
            append(&[whole, b".", fraction]);
        }
    }
    text
}

const FIRST_POWER: i32 = -348;

/// Every eighth power of ten from [`FIRST_POWER`], as a rounded mantissa and a binary exponent.
static POWERS: [(u64, i32); 87] = {
    let mut powers = [(0, 0); 87];
    let mut index = 0;
    while index < powers.len() {
        let mut mantissa = 1_u128 << 127;
        let mut exponent = -127;
        let mut steps = FIRST_POWER + 8 * index as i32;
        while steps != 0 {
            if steps > 0 {
                mantissa = (mantissa >> 4) * 10;
                exponent += 4;
            } else {
                mantissa /= 10;
            }
            exponent -= mantissa.leading_zeros() as i32;
            mantissa <<= mantissa.leading_zeros();
            steps -= steps.signum();
        }
        powers[index] = (((mantissa + (1 << 63)) >> 64) as u64, exponent + 64);
        index += 1;
    }
    powers
};

/// Expresses a positive, finite number as an integer and a decimal exponent.
fn grisu2(number: f64) -> (u64, i32) {
    let fraction = number.to_bits() & ((1 << 52) - 1);
    let biased = (number.to_bits() >> 52) as i32;
    // Two extra bits make the midpoints to the adjacent numbers integers.
    let exact = (fraction | u64::from(biased > 0) << 52) << 2;
    let shift = exact.leading_zeros();
    let exponent = biased.max(1) - 1_077 - shift as i32;

    // Choose a power of ten that leaves 32 to 60 fractional bits. If two do, the estimate selects the one Redis uses.
    let mut index = (((f64::from(-exponent - 87) * std::f64::consts::LOG10_2) as i32 - FIRST_POWER) / 8) as usize;
    let bits = loop {
        match -(exponent + POWERS[index].1 + 64) {
            61.. => index += 1,
            ..32 => index -= 1,
            bits => break bits,
        }
    };
    let scaled = |value: u64| (u128::from(value << shift) * u128::from(POWERS[index].0) + (1 << 63)) >> 64;
    let lower = scaled(exact - if fraction == 0 { 1 } else { 2 }) + 1;
    let upper = scaled(exact + 2) - 1;

    // Take digits of the upper bound until the rest is within the interval, then move towards the exact value.
    let mut rest = upper;
    let mut width = upper - lower;
    let mut target = upper - scaled(exact);
    let mut digits = 0;
    let mut place = 10;
    let mut unit = 10_u128.pow(10) << bits;
    while rest + u128::from(place < 0) > width {
        if place > 0 {
            unit /= 10;
        } else {
            rest *= 10;
            width *= 10;
            target *= 10;
        }
        digits = digits * 10 + (rest / unit) as u64;
        rest %= unit;
        place -= 1;
    }
    while rest + unit <= width && (rest + unit).abs_diff(target) < rest.abs_diff(target) {
        digits -= 1;
        rest += unit;
    }
    (digits, place - FIRST_POWER - 8 * index as i32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_printed_as_by_redis() {
        for (input, printed) in [
            ("4e18", "4000000000000000000"),
            ("5e18", "5e+18"),
            ("1e23", "99999999999999990000000"),
            ("0.00012345", "1.2345e-4"),
            ("1e-5", "0.00001"),
            ("-0x1.8p1", "-3"),
            ("+Infinity", "inf"),
        ] {
            assert_eq!(&format(parse(input.as_bytes()).unwrap())[..], printed.as_bytes());
        }
        for input in ["", " 1", "1 ", "nan", "1e400", "1e-400", "0x"] {
            assert_eq!(parse(input.as_bytes()), None, "{input}");
        }
    }

    #[test]
    fn numbers_of_every_magnitude_round_trip() {
        for exponent in 0..2_047_u64 {
            for fraction in [0, 1, u64::MAX >> 12, exponent.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 12] {
                let number = f64::from_bits(exponent << 52 | fraction);
                assert_eq!(parse(&format(number)), Some(number));
            }
        }
    }
}
