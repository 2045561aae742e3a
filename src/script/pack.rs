//! The `struct` library, which converts between values and binary records.

use super::state::{Stack, Value};
use super::values::bad_argument;
use super::{Error, Library, Returned, numbers};
use crate::base::number::c_text;

const INTEGER_BYTES_MAX: usize = 32;

pub(super) const LIBRARY: Library = &[("pack", pack), ("unpack", unpack), ("size", size)];

/// The unread part of a format string, and its current modes.
struct Format<'a> {
    rest: &'a [u8],
    function: &'static str,
    is_big_endian: bool,
    alignment: usize,
}

struct Field {
    code: u8,
    /// The offset after padding.
    start: usize,
    /// 0 for a string of variable length.
    size: usize,
}

impl<'a> Format<'a> {
    fn new(stack: &mut Stack<'a>, function: &'static str) -> Result<Self, Error> {
        let rest = c_text(stack.string_arg(1, function)?, usize::MAX);
        Ok(Self { rest, function, is_big_endian: false, alignment: 1 })
    }

    fn number_or(&mut self, default: usize) -> Result<usize, Error> {
        let digits;
        (digits, self.rest) = self.rest.split_at(self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        if digits.is_empty() {
            return Ok(default);
        }
        Ok(String::from_utf8_lossy(digits).parse::<i32>().map_err(|_| "integral size overflow")? as usize)
    }

    /// The next field of a record that has `offset` bytes so far.
    fn field(&mut self, stack: &mut Stack<'_>, offset: usize) -> Result<Option<Field>, Error> {
        while let Some(&code) = self.rest.split_off_first() {
            stack.run().work(1)?;
            let size = match code {
                b's' => 0,
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'f' => 4,
                b'l' | b'L' | b'T' | b'd' => 8,
                b'i' | b'I' => self.number_or(4)?,
                b'c' => return Ok(Some(Field { code, start: offset, size: self.number_or(1)? })),
                _ if self.function == "size" && code.is_ascii_alphanumeric() => continue,
                _ => {
                    self.set_mode(code)?;
                    continue;
                }
            };

            if size > INTEGER_BYTES_MAX {
                return Err(format!("integral size {size} is larger than limit of {INTEGER_BYTES_MAX}").into());
            }
            let mask = size.clamp(1, self.alignment) - 1;
            return Ok(Some(Field { code, start: offset + ((mask + 1 - (offset & mask)) & mask), size }));
        }
        Ok(None)
    }

    fn set_mode(&mut self, code: u8) -> Result<(), Error> {
        match code {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = code == b'>',
            b'!' => self.alignment = self.number_or(8)?,
            _ => return Err(bad_argument(1, self.function, &format!("invalid format option '{}'", char::from(code)))),
        }
        if self.alignment.is_power_of_two() {
            Ok(())
        } else {
            Err(format!("alignment {} is not a power of 2", self.alignment).into())
        }
    }
}

fn pack(stack: &mut Stack<'_>) -> Returned {
    let mut format = Format::new(stack, "pack")?;
    let mut out = Vec::new();
    let mut arg = 1;

    while let Some(Field { code, start, size }) = format.field(stack, out.len())? {
        out.resize(start, 0);
        arg += i32::from(code != b'x');
        match code {
            b'x' => out.push(0),
            b'c' | b's' => {
                let text = stack.string_arg(arg, "pack")?;
                let text = if size == 0 { Some(text) } else { text.get(..size) };
                out.extend_from_slice(text.ok_or_else(|| bad_argument(arg + 1, "pack", "string too short"))?);
                if code == b's' {
                    out.push(0);
                }
            }
            _ => {
                let bits = match (code, stack.number_arg(arg, "pack")?) {
                    (b'f', number) => (number as f32).to_bits().into(),
                    (b'd', number) => number.to_bits(),
                    (_, number) => numbers::to_unsigned_long(number),
                };
                out.extend(bits.to_le_bytes());
                out.resize(start + size, 0);
                if format.is_big_endian {
                    out[start..].reverse();
                }
            }
        }
        stack.check_buffer(out.len())?;
    }

    stack.result(Value::String(&out))
}

fn unpack(stack: &mut Stack<'_>) -> Returned {
    let mut format = Format::new(stack, "unpack")?;
    let data = stack.string_arg(2, "unpack")?;
    let position = stack.integer_arg_or(3, "unpack", 1)? as usize;
    let mut offset = position.checked_sub(1).ok_or_else(|| bad_argument(3, "unpack", "offset must be 1 or greater"))?;

    let too_short = || bad_argument(2, "unpack", "data string too short");
    if offset > data.len() && !format.rest.is_empty() {
        return Err(too_short());
    }

    while let Some(Field { code, start, mut size }) = format.field(stack, offset)? {
        let rest = data.get(start..).ok_or_else(too_short)?;
        if code == b's' {
            size = memchr::memchr(0, rest).ok_or("unfinished string in data")? + 1;
        } else if code == b'c' && size == 0 {
            let previous = stack.number(-1).filter(|_| stack.top() > stack.args());
            size = previous.ok_or("format 'c0' needs a previous size")? as i64 as usize;
            stack.pop(1);
        }

        let bytes = rest.get(..size).ok_or_else(too_short)?;
        match code {
            b'x' => {}
            b'c' => stack.push_bytes(bytes),
            b's' => stack.push_bytes(&bytes[..size - 1]),
            _ => stack.push(Value::Number(read_number(code, bytes, format.is_big_endian))),
        }
        offset = start + size;
    }

    stack.push(Value::Number((offset + 1) as i64 as f64));
    Ok(stack.top() - stack.args())
}

fn read_number(code: u8, bytes: &[u8], is_big_endian: bool) -> f64 {
    let append = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
    let bits = if is_big_endian { bytes.iter().fold(0, append) } else { bytes.iter().rfold(0, append) };
    let unused = 64 - 8 * bytes.len().clamp(1, 8);
    match code {
        b'f' => f32::from_bits(bits as u32).into(),
        b'd' => f64::from_bits(bits),
        b'a'..=b'z' => ((bits << unused) as i64 >> unused) as f64,
        _ => bits as f64,
    }
}

fn size(stack: &mut Stack<'_>) -> Returned {
    let mut format = Format::new(stack, "size")?;
    let mut offset = 0;
    while let Some(Field { code, start, size }) = format.field(stack, offset)? {
        match (code, size) {
            (b's', _) => return Err(bad_argument(1, "size", "option 's' has no fixed size")),
            (b'c', 0) => return Err(bad_argument(1, "size", "option 'c0' has no fixed size")),
            _ => offset = start + size,
        }
    }
    stack.result(Value::Number(offset as f64))
}
