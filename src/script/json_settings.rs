//! The functions of `cjson` that read and change its settings. A nil argument leaves a setting unchanged.

use std::ops::RangeInclusive;

use super::state::{Index, Stack, Value};
use super::values::bad_argument;
use super::{DEPTH_MAX, Error, Library, Returned};
use crate::base::number::c_text;

/// The digits with which Lua prints a number.
const PRECISION_MAX: i32 = 14;

pub(super) const LIBRARY: Library = &[
    ("encode_max_depth", |stack| number(only(stack, 1)?, 1, 1..=i32::MAX, |all| &mut all.encode_depth)),
    ("decode_max_depth", |stack| number(only(stack, 1)?, 1, 1..=i32::MAX, |all| &mut all.decode_depth)),
    ("encode_number_precision", |stack| number(only(stack, 1)?, 1, 1..=PRECISION_MAX, |all| &mut all.precision)),
    ("encode_invalid_numbers", |stack| non_finite(only(stack, 1)?)),
    ("decode_invalid_numbers", |stack| flag(only(stack, 1)?, |all| &mut all.decodes_invalid_numbers)),
    ("encode_keep_buffer", |stack| flag(only(stack, 1)?, |all| &mut all.keeps_buffer)),
    ("encode_sparse_array", |stack| {
        Ok(flag(only(stack, 3)?, |all| &mut all.converts_sparse)?
            + number(stack, 2, 0..=i32::MAX, |all| &mut all.sparse_ratio)?
            + number(stack, 3, 0..=i32::MAX, |all| &mut all.sparse_safe)?)
    }),
];

/// How infinities and NaN are encoded.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum NonFinite {
    Refuse,
    Text,
    Null,
}

/// The options that a script can change for its own run.
pub(super) struct Settings {
    pub(super) encode_depth: i32,
    pub(super) decode_depth: i32,
    pub(super) precision: i32,
    pub(super) non_finite: NonFinite,
    pub(super) decodes_invalid_numbers: bool,
    pub(super) converts_sparse: bool,
    pub(super) sparse_ratio: i32,
    pub(super) sparse_safe: i32,
    /// Has no effect.
    keeps_buffer: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            encode_depth: DEPTH_MAX as i32,
            decode_depth: DEPTH_MAX as i32,
            precision: PRECISION_MAX,
            non_finite: NonFinite::Refuse,
            decodes_invalid_numbers: true,
            converts_sparse: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            keeps_buffer: true,
        }
    }
}

/// Refuses more than `count` arguments.
fn only<'s, 'a>(stack: &'s mut Stack<'a>, count: Index) -> Result<&'s mut Stack<'a>, Error> {
    if stack.args() > count { Err(bad_argument(count + 1, "cjson", "found too many arguments")) } else { Ok(stack) }
}

fn number(
    stack: &mut Stack<'_>,
    at: Index,
    range: RangeInclusive<i32>,
    field: fn(&mut Settings) -> &mut i32,
) -> Returned {
    if stack.arg(at) != Value::Nil {
        let value = stack.int_arg(at, "cjson")?;
        if !range.contains(&value) {
            let problem = format!("expected integer between {} and {}", range.start(), range.end());
            return Err(bad_argument(at, "cjson", &problem));
        }
        *field(&mut stack.run().json) = value;
    }
    let value = *field(&mut stack.run().json);
    stack.result(Value::Number(value.into()))
}

fn flag_arg(stack: &mut Stack<'_>) -> Result<Option<bool>, Error> {
    match stack.arg(1) {
        Value::Nil => Ok(None),
        Value::Bool(true) | Value::String(b"on") => Ok(Some(true)),
        Value::Bool(false) | Value::String(b"off") => Ok(Some(false)),
        _ => {
            let option = String::from_utf8_lossy(c_text(stack.string_arg(1, "cjson")?, usize::MAX));
            Err(bad_argument(1, "cjson", &format!("invalid option '{option}'")))
        }
    }
}

fn flag(stack: &mut Stack<'_>, field: fn(&mut Settings) -> &mut bool) -> Returned {
    let value = flag_arg(stack)?.unwrap_or(*field(&mut stack.run().json));
    *field(&mut stack.run().json) = value;
    stack.result(Value::Bool(value))
}

fn non_finite(stack: &mut Stack<'_>) -> Returned {
    if stack.arg(1) == Value::String(b"null") {
        stack.run().json.non_finite = NonFinite::Null;
    } else if let Some(is_on) = flag_arg(stack)? {
        stack.run().json.non_finite = if is_on { NonFinite::Text } else { NonFinite::Refuse };
    }
    let mode = stack.run().json.non_finite;
    stack.result(if mode == NonFinite::Null { Value::String(b"null") } else { Value::Bool(mode == NonFinite::Text) })
}
