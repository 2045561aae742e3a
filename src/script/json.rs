//! The `cjson` library. Its strings are arbitrary bytes, which rules out a standard JSON parser.

use super::json_settings::{NonFinite, Settings};
use super::state::{Stack, Value};
use super::values::bad_argument;
use super::{DEPTH_MAX, Error, Library, Returned, numbers};

/// Characters with a short escape, and the letter of each.
const ESCAPES: [(u8, u8); 8] =
    [(b'"', b'"'), (b'\\', b'\\'), (b'/', b'/'), (8, b'b'), (12, b'f'), (b'\n', b'n'), (b'\r', b'r'), (b'\t', b't')];

pub(super) const LIBRARY: Library = &[("encode", encode), ("decode", decode)];

fn encode(stack: &mut Stack<'_>) -> Returned {
    if stack.args() != 1 {
        return Err(bad_argument(1, "encode", "expected 1 argument"));
    }
    let mut out = Vec::new();
    stack.push_copy(1);
    write_value(stack, &mut out, 1)?;
    stack.result(Value::String(&out))
}

/// Pops a value and appends it.
fn write_value(stack: &mut Stack<'_>, out: &mut Vec<u8>, depth: usize) -> Result<(), Error> {
    match stack.get(-1) {
        Value::Nil | Value::Null => out.extend_from_slice(b"null"),
        Value::Bool(truth) => out.extend_from_slice(if truth { b"true" } else { b"false" }),
        Value::Number(number) => write_number(stack, number, out)?,
        Value::String(_) => write_string(stack, out)?,
        Value::Table => write_table(stack, out, depth)?,
        other => return Err(cannot_encode(other, "type not supported")),
    }
    stack.pop(1);
    stack.check_buffer(out.len())
}

fn cannot_encode(value: Value<'_>, reason: &str) -> Error {
    format!("Cannot serialise {}: {reason}", value.type_name()).into()
}

fn write_number(stack: &mut Stack<'_>, number: f64, out: &mut Vec<u8>) -> Result<(), Error> {
    let Settings { precision, non_finite, .. } = stack.run().json;
    match non_finite {
        NonFinite::Refuse if !number.is_finite() => {
            return Err(cannot_encode(Value::Number(number), "must not be NaN or Inf"));
        }
        NonFinite::Null if !number.is_finite() => out.extend_from_slice(b"null"),
        _ if number.is_nan() => out.extend_from_slice(b"nan"),
        _ => numbers::write(out, number, precision),
    }
    Ok(())
}

/// Appends the string on top.
fn write_string(stack: &mut Stack<'_>, out: &mut Vec<u8>) -> Result<(), Error> {
    const CHUNK_BYTES: usize = 256;
    out.push(b'"');
    for n in 0.. {
        let Some(chunk) = stack.text(-1).and_then(|text| text.chunks(CHUNK_BYTES).nth(n)) else { break };
        for byte in chunk {
            match ESCAPES.iter().find(|(plain, _)| plain == byte) {
                Some((_, letter)) => out.extend([b'\\', *letter]),
                None if byte.is_ascii_control() => out.extend(format!("\\u{byte:04x}").bytes()),
                None => out.push(*byte),
            }
        }
        stack.check_buffer(out.len())?;
    }
    out.push(b'"');
    Ok(())
}

/// The length of the table on top, or 0 if it is encoded as an object.
fn array_len(stack: &mut Stack<'_>, depth: usize) -> Result<usize, Error> {
    let Settings { encode_depth, converts_sparse, sparse_ratio, sparse_safe, .. } = stack.run().json;
    if depth > DEPTH_MAX.min(encode_depth as usize) {
        return Err(format!("Cannot serialise, excessive nesting ({depth})").into());
    }
    // Redis keeps the highest key in 32 bits, so a table with larger keys, such as times in milliseconds, is an object.
    let mut highest = 0;
    let count = stack.array_keys(|key| {
        if key > f64::from(highest) {
            highest = i32::try_from(key as i64).unwrap_or(i32::MIN);
        }
    })?;
    let (Some(count), Ok(len)) = (count, usize::try_from(highest)) else { return Ok(0) };
    match sparse_ratio > 0 && len > count.saturating_mul(sparse_ratio as usize).max(sparse_safe as usize) {
        false => Ok(len),
        true if converts_sparse => Ok(0),
        true => Err(cannot_encode(Value::Table, "excessively sparse array")),
    }
}

fn write_table(stack: &mut Stack<'_>, out: &mut Vec<u8>, depth: usize) -> Result<(), Error> {
    let len = array_len(stack, depth)?;
    for n in 1..=len {
        out.push(if n == 1 { b'[' } else { b',' });
        stack.push_element(-1, n);
        write_value(stack, out, depth + 1)?;
    }

    if len == 0 {
        out.push(b'{');
        let start = out.len();
        stack.for_each_pair(|stack| {
            if out.len() > start {
                out.push(b',');
            }
            match stack.get(-1) {
                Value::String(_) => write_string(stack, out)?,
                Value::Number(number) => {
                    out.push(b'"');
                    write_number(stack, number, out)?;
                    out.push(b'"');
                }
                other => return Err(cannot_encode(other, "table key must be a number or string")),
            }
            stack.pop(1);
            out.push(b':');
            write_value(stack, out, depth + 1)
        })?;
    }

    out.push(if len == 0 { b'}' } else { b']' });
    Ok(())
}

fn decode(stack: &mut Stack<'_>) -> Returned {
    if stack.args() != 1 {
        return Err(bad_argument(1, "decode", "expected 1 argument"));
    }
    let text = stack.string_arg(1, "decode")?;
    if text.len() >= 2 && text[..2].contains(&0) {
        return Err("JSON parser does not support UTF-16 or UTF-32".into());
    }
    let is_lenient = stack.run().json.decodes_invalid_numbers;
    let mut parser = Parser { text, is_lenient, at: 0, token: Token::End, token_at: 0, string: Vec::new() };
    parser.advance();
    parser.value(stack, 1)?;
    parser.consume(Token::End, "the end")?;
    stack.run().work(text.len()).map(|()| 1)
}

#[derive(Clone, Copy, PartialEq)]
enum Token {
    Symbol(u8),
    Scalar(Value<'static>),
    /// The contents are in `Parser::string`.
    String,
    End,
    Invalid(&'static str),
}

struct Parser<'a> {
    text: &'a [u8],
    /// Whether numbers that are not valid JSON are accepted.
    is_lenient: bool,
    at: usize,
    token: Token,
    token_at: usize,
    string: Vec<u8>,
}

impl Parser<'_> {
    /// Pushes the value that starts with the current token.
    fn value(&mut self, stack: &mut Stack<'_>, depth: usize) -> Result<(), Error> {
        stack.run().work(1)?;
        match self.token {
            Token::Scalar(value) => stack.push(value),
            Token::String => stack.push_bytes(&self.string),
            Token::Symbol(b'[' | b'{') if depth > DEPTH_MAX.min(stack.run().json.decode_depth as usize) => {
                return Err(format!("Found too many nested data structures ({depth}) at character {}", self.at).into());
            }
            Token::Symbol(b'[') => self.members(stack, b']', depth)?,
            Token::Symbol(b'{') => self.members(stack, b'}', depth)?,
            _ => return Err(self.unexpected("value")),
        }
        self.advance();
        Ok(())
    }

    fn members(&mut self, stack: &mut Stack<'_>, close: u8, depth: usize) -> Result<(), Error> {
        stack.push(Value::Table);
        self.advance();
        let mut count = 0;
        while self.token != Token::Symbol(close) {
            if count > 0 {
                self.consume(
                    Token::Symbol(b','),
                    if close == b']' { "comma or array end" } else { "comma or object end" },
                )?;
            }
            count += 1;
            if close == b']' {
                stack.push(Value::Number(f64::from(count)));
            } else {
                stack.push_bytes(&self.string);
                self.consume(Token::String, "object key string")?;
                self.consume(Token::Symbol(b':'), "colon")?;
            }
            self.value(stack, depth + 1)?;
            stack.raw_set(-3);
        }
        Ok(())
    }

    fn consume(&mut self, token: Token, name: &str) -> Result<(), Error> {
        if self.token != token {
            return Err(self.unexpected(name));
        }
        self.advance();
        Ok(())
    }

    fn unexpected(&self, expected: &str) -> Error {
        let found = match self.token {
            Token::Symbol(b'{') => "T_OBJ_BEGIN",
            Token::Symbol(b'}') => "T_OBJ_END",
            Token::Symbol(b'[') => "T_ARR_BEGIN",
            Token::Symbol(b']') => "T_ARR_END",
            Token::Symbol(b':') => "T_COLON",
            Token::Symbol(_) => "T_COMMA",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(Value::Bool(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::String => "T_STRING",
            Token::End => "T_END",
            Token::Invalid(problem) => problem,
        };
        format!("Expected {expected} but found {found} at character {}", self.token_at + 1).into()
    }

    fn advance(&mut self) {
        self.at += self.text[self.at..].iter().take_while(|byte| b" \t\r\n".contains(byte)).count();
        self.token_at = self.at;
        let (token, len) = match &self.text[self.at..] {
            [] | [0, ..] => (Token::End, 0),
            [symbol @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (Token::Symbol(*symbol), 1),
            [b'"', ..] => match self.read_string() {
                Ok(()) => (Token::String, 1),
                Err(problem) => {
                    self.token_at = self.at;
                    (Token::Invalid(problem), 0)
                }
            },
            rest if rest.starts_with(b"true") => (Token::Scalar(Value::Bool(true)), 4),
            rest if rest.starts_with(b"false") => (Token::Scalar(Value::Bool(false)), 5),
            rest if rest.starts_with(b"null") => (Token::Scalar(Value::Null), 4),
            rest => self.number(rest),
        };
        self.token = token;
        self.at += len;
    }

    /// The number at the start, and its length.
    fn number(&self, text: &[u8]) -> (Token, usize) {
        let is_invalid = match text.strip_prefix(b"-").unwrap_or(text) {
            [b'0', b'x' | b'X' | b'0'..=b'9', ..] => true,
            [a, b, c, ..] if matches!(&[a, b, c].map(u8::to_ascii_lowercase), b"inf" | b"nan") => true,
            _ => text[0] == b'+',
        };
        if !(matches!(text[0], b'-' | b'0'..=b'9') || is_invalid && self.is_lenient) {
            return (Token::Invalid("invalid token"), 0);
        }
        match numbers::parse_prefix(text).filter(|_| self.is_lenient || !is_invalid) {
            Some((number, len)) => (Token::Scalar(Value::Number(number)), len),
            None => (Token::Invalid("invalid number"), 0),
        }
    }

    /// Reads up to the closing quote.
    fn read_string(&mut self) -> Result<(), &'static str> {
        self.string.clear();
        self.at += 1;
        loop {
            self.at += match &self.text[self.at..] {
                [] | [0, ..] => return Err("unexpected end of string"),
                [b'"', ..] => return Ok(()),
                rest @ [b'\\', b'u', ..] => {
                    let units = rest.as_chunks::<6>().0.iter().map_while(|escape| {
                        escape
                            .strip_prefix(b"\\u")?
                            .iter()
                            .try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
                    });
                    let decoded =
                        char::decode_utf16(units).next().and_then(Result::ok).ok_or("invalid unicode escape code")?;
                    self.string.extend(decoded.encode_utf8(&mut [0; 4]).bytes());
                    6 * decoded.len_utf16()
                }
                [b'\\', rest @ ..] => {
                    let escape = ESCAPES.iter().find(|(_, letter)| Some(letter) == rest.first());
                    self.string.push(escape.ok_or("invalid escape code")?.0);
                    2
                }
                [byte, ..] => {
                    self.string.push(*byte);
                    1
                }
            };
        }
    }
}
