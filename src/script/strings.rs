//! The functions of the `string` library whose originals could run for long without a check of the limits.

use super::pattern::{Capture, Matcher};
use super::state::{Index, Stack, Value};
use super::values::bad_argument;
use super::{Error, Library, Returned};
use crate::base::number::c_text;

pub(super) const LIBRARY: Library =
    &[("find", find), ("match", first_match), ("gmatch", gmatch), ("gsub", gsub), ("rep", rep)];

fn rep(stack: &mut Stack<'_>) -> Returned {
    let text = stack.string_arg(1, "rep")?;
    let count = stack.int_arg(2, "rep")?.max(0) as usize;
    let bytes = text.len().saturating_mul(count);
    stack.check_buffer(bytes)?;
    stack.run().work(bytes)?;
    stack.result(Value::String(&text.repeat(count)))
}

/// The text, the pattern and the starting offset.
fn search_args<'a>(stack: &mut Stack<'a>, name: &str) -> Result<(&'a [u8], &'a [u8], usize), Error> {
    let text = stack.string_arg(1, name)?;
    let pattern = stack.string_arg(2, name)?;
    let position = stack.integer_arg_or(3, name, 1)?;
    let len = text.len() as i64;
    Ok((text, pattern, if position < 0 { len + position } else { position - 1 }.clamp(0, len) as usize))
}

/// In Lua 5.1, a pattern ends at a NUL.
fn until_nul(pattern: &[u8]) -> &[u8] {
    c_text(pattern, usize::MAX)
}

fn strip_anchor(pattern: &[u8]) -> (&[u8], bool) {
    let pattern = until_nul(pattern);
    pattern.strip_prefix(b"^").map_or((pattern, false), |rest| (rest, true))
}

fn push_captures(stack: &mut Stack<'_>, captures: &[Capture<'_>]) -> Returned {
    for capture in captures {
        stack.push(match capture {
            Capture::Open(_) => return Err("unfinished capture".into()),
            Capture::Text(text) => Value::String(text),
            Capture::Position(offset) => Value::Number((offset + 1) as f64),
        });
    }
    Ok(captures.len() as Index)
}

/// A pattern without captures captures the whole match.
fn captures_or<'m, 'a>(matcher: &'m mut Matcher<'a>, whole: &'a [u8]) -> &'m [Capture<'a>] {
    if matcher.captures.is_empty() {
        matcher.captures.push(Capture::Text(whole));
    }
    &matcher.captures
}

fn find(stack: &mut Stack<'_>) -> Returned {
    let (text, pattern, from) = search_args(stack, "find")?;
    let mut matcher = Matcher::new(text);
    let found = if stack.arg(4).is_true() || !until_nul(pattern).iter().any(|byte| b"^$*+?.([%-".contains(byte)) {
        stack.run().work(text.len() + pattern.len())?;
        memchr::memmem::find(&text[from..], pattern).map(|at| from + at..from + at + pattern.len())
    } else {
        let (pattern, is_anchored) = strip_anchor(pattern);
        matcher.find(stack.run(), pattern, from, is_anchored)?
    };
    let Some(found) = found else { return stack.result(Value::Nil) };
    stack.push(Value::Number((found.start + 1) as f64));
    stack.push(Value::Number(found.end as f64));
    Ok(2 + push_captures(stack, &matcher.captures)?)
}

fn first_match(stack: &mut Stack<'_>) -> Returned {
    let (text, pattern, from) = search_args(stack, "match")?;
    let mut matcher = Matcher::new(text);
    let (pattern, is_anchored) = strip_anchor(pattern);
    match matcher.find(stack.run(), pattern, from, is_anchored)? {
        Some(found) => push_captures(stack, captures_or(&mut matcher, &text[found])),
        None => stack.result(Value::Nil),
    }
}

fn gmatch(stack: &mut Stack<'_>) -> Returned {
    for at in 1..=2 {
        stack.string_arg(at, "gmatch")?;
    }
    stack.push_copy(1);
    stack.push_copy(2);
    stack.push(Value::Number(0.0));
    let is_library_state = stack.run().registered.is_some();
    stack.push(Value::Bool(is_library_state));
    stack.push_closure(next_match, 4);
    Ok(1)
}

/// The iterator that `gmatch` returns.
fn next_match(stack: &mut Stack<'_>) -> Returned {
    let [Value::String(text), Value::String(pattern), Value::Number(from)] = [0, 1, 2].map(|n| stack.captured(n))
    else {
        unreachable!("gmatch captures these values");
    };
    let mut matcher = Matcher::new(text);
    let Some(found) = matcher.find(stack.run(), until_nul(pattern), from as usize, false)? else { return Ok(0) };
    if matches!(stack.captured(3), Value::Bool(true)) && stack.run().registered.is_none() {
        // The library must run again to reset the position.
        stack.has_changed_table().set(true);
    }
    stack.set_captured(2, (found.end + usize::from(found.is_empty())) as f64);
    push_captures(stack, captures_or(&mut matcher, &text[found]))
}

fn gsub(stack: &mut Stack<'_>) -> Returned {
    let text = stack.string_arg(1, "gsub")?;
    let (pattern, is_anchored) = strip_anchor(stack.string_arg(2, "gsub")?);
    let count_max =
        (stack.integer_arg_or(4, "gsub", i32::MAX.into())? as i32).min(if is_anchored { 1 } else { i32::MAX });
    if stack.text(3).is_none() && !matches!(stack.arg(3), Value::Table | Value::Function) {
        return Err(bad_argument(3, "gsub", "string/function/table expected"));
    }

    // The output is kept in the Lua heap during callbacks, so that nested calls stay within the memory limit.
    const CHUNK_BYTES: usize = 32 * 1024;
    let mut matcher = Matcher::new(text);
    let mut out = Vec::new();
    let base = stack.top();
    let mut count = 0;
    let mut copied = 0;
    let mut from = 0;
    let mut spilled = 0;

    while count < count_max
        && let Some(found) = matcher.find(stack.run(), pattern, from, is_anchored)?
    {
        out.extend_from_slice(&text[copied..found.start]);
        if out.len() > CHUNK_BYTES {
            spilled += out.len();
            stack.push_bytes(&std::mem::take(&mut out));
        }

        count += 1;
        copied = found.end;
        from = found.end + usize::from(found.is_empty());
        let whole = &text[found];
        replace(stack, whole, captures_or(&mut matcher, whole), &mut out)?;
        stack.check_buffer(spilled + out.len())?;
    }

    let mut result = Vec::with_capacity(spilled + out.len() + text.len() - copied);
    for chunk in base + 1..=stack.top() {
        result.extend_from_slice(stack.text(chunk).unwrap_or_default());
    }
    result.extend_from_slice(&out);
    result.extend_from_slice(&text[copied..]);
    stack.run().work(result.len())?;

    stack.push_bytes(&result);
    stack.push(Value::Number(count.into()));
    Ok(2)
}

/// Appends the replacement for one match.
fn replace(stack: &mut Stack<'_>, whole: &[u8], captures: &[Capture<'_>], out: &mut Vec<u8>) -> Result<(), Error> {
    if let Value::String(template) = stack.arg(3) {
        let mut bytes = template.iter().copied();
        while let Some(byte) = bytes.next() {
            match (byte == b'%').then(|| bytes.next().unwrap_or(0)) {
                Some(b'0') => out.extend_from_slice(whole),
                Some(digit @ b'1'..=b'9') => {
                    push_captures(stack, &[*captures.get(usize::from(digit - b'1')).ok_or("invalid capture index")?])?;
                    out.extend_from_slice(stack.text(-1).unwrap_or_default());
                    stack.pop(1);
                }
                escaped => out.push(escaped.unwrap_or(byte)),
            }
            stack.check_buffer(out.len())?;
        }
        return Ok(());
    }

    stack.check_limits()?;
    if stack.arg(3) == Value::Table {
        push_captures(stack, &captures[..1])?;
        stack.lookup(3);
    } else {
        stack.push_copy(3);
        let args = push_captures(stack, captures)?;
        stack.call(args);
    }

    let keeps_match = !stack.get(-1).is_true();
    let kind = stack.get(-1).type_name();
    let replacement = if keeps_match { Some(whole) } else { stack.text(-1) };
    out.extend_from_slice(replacement.ok_or_else(|| format!("invalid replacement value (a {kind})"))?);
    stack.pop(1);
    Ok(())
}
