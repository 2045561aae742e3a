//! The global functions that differ from Lua's own, and those that `sandbox.lua` needs.

use super::state::{Stack, Value};
use super::values::bad_argument;
use super::{Library, Returned};
use crate::commands::eval::SOURCE_BYTES_MAX;

pub(super) const LIBRARY: Library = &[("pcall", pcall), ("loadstring", loadstring)];

/// Scripts cannot reach this table.
pub(super) const INTERNAL: Library = &[
    ("check_limits", |stack| stack.check_limits().map(|()| 0)),
    ("missing_global", missing_global),
    ("read_only", |stack| {
        stack.freeze(1);
        Ok(1)
    }),
];

/// As in Redis, returns the text of a command's error instead of its table.
fn pcall(stack: &mut Stack<'_>) -> Returned {
    if stack.args() == 0 {
        return Err(bad_argument(1, "pcall", "value expected"));
    }
    if !stack.call_arguments() && stack.get(2) == Value::Table {
        stack.push_bytes(b"err");
        stack.lookup(2);
        if let Value::String(_) | Value::Number(_) = stack.get(3) {
            stack.push(Value::Bool(false));
            stack.push_copy(3);
            return Ok(2);
        }
    }
    Ok(stack.top())
}

fn loadstring(stack: &mut Stack<'_>) -> Returned {
    let source = stack.string_arg(1, "loadstring")?;
    let name = if stack.arg(2) == Value::Nil { source } else { stack.string_arg(2, "loadstring")? };
    if source.len() > SOURCE_BYTES_MAX {
        return Err(stack.run().out_of_memory());
    }
    stack.push(Value::Nil);
    let is_valid = stack.load(source, name);
    stack.check_limits().map(|()| if is_valid { 1 } else { 2 })
}

fn missing_global(stack: &mut Stack<'_>) -> Returned {
    let name = String::from_utf8_lossy(stack.string_arg(2, "__index")?);
    Err(format!("Script attempted to access nonexistent global variable '{name}'").into())
}
