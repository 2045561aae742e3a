//! Converts between RESP replies and Lua values, by Redis's rules.

use super::state::{Stack, Value};
use super::{DEPTH_MAX, Error, numbers};
use crate::base::error::ErrorText;
use crate::base::number::{self, c_text};
use crate::base::reply::{ReplyKind, ReplySink, Wire};
use crate::protocol::resp::encode::{bulk, header, integer, line, null};
use crate::protocol::resp::writer::kind_of;
use crate::types::double;

/// Sends what a script has returned. An error of its own is marked as a value, so that no router acts on its text.
pub(crate) fn send_reply(encoded: &[u8], sink: &mut dyn ReplySink) {
    let kind = kind_of(encoded);
    sink.reply_encoded(encoded, if kind == ReplyKind::Error { ReplyKind::Value } else { kind });
}

/// Like [`send_reply`], for an error that a script has raised.
pub(crate) fn send_error(error: &ErrorText, sink: &mut dyn ReplySink) {
    let mut encoded = Vec::new();
    line(&mut encoded, b'-', String::from_utf8_lossy(&error.0).replace(['\r', '\n'], " ").as_bytes());
    send_reply(&encoded, sink);
}

/// Consumes one reply and pushes its value.
pub(crate) fn push(stack: &mut Stack<'_>, input: &mut &[u8]) -> Option<()> {
    let head = input.split_off(..=memchr::memchr(b'\n', input)?)?;
    let (kind, text) = head.strip_suffix(b"\r\n")?.split_first()?;
    let len = || usize::try_from(number::integer(text)?).ok();

    match kind {
        b'+' => stack.push_record("ok", Value::String(text)),
        b'-' => {
            stack.push_record("err", Value::String(text));
            // Scripts can see this field in Redis, for example when they encode the error.
            stack.set_field("ignore_error_stats_update", Value::Bool(true));
        }
        b':' => stack.push(Value::Number(number::integer(text)? as f64)),
        b',' => stack.push_record("double", Value::Number(str::from_utf8(text).ok()?.parse().ok()?)),
        b'(' => stack.push_record("big_number", Value::String(text)),
        b'#' => stack.push(Value::Bool(text == b"t")),
        b'_' => stack.push(Value::Nil),
        b'$' | b'*' if text == b"-1" => stack.push(Value::Bool(false)),
        b'$' => stack.push_bytes(input.split_off(..len()? + 2)?.strip_suffix(b"\r\n")?),
        b'*' => {
            // A RESP3 array can contain nil, which makes a table grow differently.
            let len_hint = if stack.run().script_wire == Wire::Resp2 { len()? } else { 0 };
            stack.push_sequence(len_hint);
            for n in 1..=len()? {
                push(stack, input)?;
                stack.set_element(n);
            }
        }
        b'%' | b'~' => {
            stack.push(Value::Table);
            stack.push_bytes(if *kind == b'%' { b"map" } else { b"set" });
            stack.push(Value::Table);
            for _ in 0..len()? {
                push(stack, input)?;
                if *kind == b'%' {
                    push(stack, input)?;
                } else {
                    stack.push(Value::Bool(true));
                }
                stack.raw_set(-3);
            }
            stack.raw_set(-3);
        }
        _ => return None,
    }
    Some(())
}

/// Pops a value and appends it as a reply.
pub(crate) fn encode(stack: &mut Stack<'_>, out: &mut Vec<u8>, depth: usize) -> Result<(), Error> {
    let wire = stack.run().client_wire;
    let has_booleans = stack.run().script_wire == Wire::Resp3;

    match stack.get(-1) {
        Value::String(text) => bulk(out, text),
        Value::Number(number) => integer(out, numbers::to_long(number)),
        Value::Bool(truth) if has_booleans && wire != Wire::Resp2 => line(out, b'#', if truth { b"t" } else { b"f" }),
        Value::Bool(truth) if has_booleans || truth => integer(out, truth.into()),
        Value::Table if depth == DEPTH_MAX => {
            return Err(stack.run().stop("ERR reached lua stack limit, nothing was done"));
        }
        Value::Table => {
            if !encode_tagged(stack, out, depth)? {
                let len = (1..)
                    .take_while(|n| {
                        stack.push_element(-1, *n);
                        let exists = stack.get(-1) != Value::Nil;
                        stack.pop(1);
                        exists
                    })
                    .count();
                stack.run().work(len)?;
                header(out, b'*', len);
                for n in 1..=len {
                    stack.push_element(-1, n);
                    encode(stack, out, depth + 1)?;
                }
            }
        }
        _ => out.extend_from_slice(null(wire)),
    }

    stack.pop(1);
    stack.check_buffer(out.len())
}

/// Encodes the table on top if one of its fields selects a reply type.
fn encode_tagged(stack: &mut Stack<'_>, out: &mut Vec<u8>, depth: usize) -> Result<bool, Error> {
    let table = stack.top();
    let start = out.len();
    let resp3 = stack.run().client_wire != Wire::Resp2;

    for tag in ["err", "ok", "double", "big_number", "verbatim_string", "map", "set"] {
        match (tag, stack.push_field(table, tag.as_bytes())) {
            (_, Value::Nil) => {}
            ("err", Value::String(text)) => line(out, b'-', &one_line(error_text(text))),
            ("ok", Value::String(text)) => line(out, b'+', &one_line(c_text(text, usize::MAX))),
            ("double", Value::Number(number)) if resp3 => line(out, b',', &double::format(number)),
            ("double", Value::Number(number)) => bulk(out, &double::format(number)),
            ("big_number", Value::String(text)) if resp3 => line(out, b'(', &one_line(text)),
            ("big_number", Value::String(text)) => bulk(out, &one_line(text)),
            ("verbatim_string", Value::Table) => encode_verbatim(stack, out, resp3),
            ("map" | "set", Value::Table) => {
                let count = stack.count_pairs()?;
                let (kind, width) = if tag == "map" { (b'%', 2) } else { (b'~', 1) };
                if resp3 {
                    header(out, kind, count)
                } else {
                    header(out, b'*', width * count)
                }
                stack.for_each_pair(|stack| {
                    encode(stack, out, depth + 1)?;
                    if tag == "map" {
                        return encode(stack, out, depth + 1);
                    }
                    stack.pop(1);
                    Ok(())
                })?;
            }
            _ => {}
        }

        stack.pop(1);
        if out.len() > start {
            return Ok(true);
        }
    }
    Ok(false)
}

fn encode_verbatim(stack: &mut Stack<'_>, out: &mut Vec<u8>, resp3: bool) {
    let table = stack.top();
    stack.push_field(table, b"format");
    stack.push_field(table, b"string");
    match (stack.get(-2), stack.get(-1)) {
        (Value::String(format), Value::String(text)) if resp3 => {
            header(out, b'=', text.len() + 4);
            out.extend(format.iter().chain(b"   ").take(3));
            line(out, b':', text);
        }
        (Value::String(_), Value::String(text)) => bulk(out, text),
        _ => {}
    }
    stack.pop(2);
}

/// Cuts an error at a NUL, and removes line ends from its end.
pub(super) fn error_text(text: &[u8]) -> &[u8] {
    let text = c_text(text, usize::MAX);
    &text[..text.iter().rposition(|byte| !b"\r\n".contains(byte)).map_or(0, |last| last + 1)]
}

/// Replaces line ends, so that the text cannot forge another reply.
fn one_line(text: &[u8]) -> Vec<u8> {
    text.iter().map(|byte| if b"\r\n".contains(byte) { b' ' } else { *byte }).collect()
}
