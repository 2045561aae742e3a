//! `redis.register_function`, with positional or named arguments.

use bytes::Bytes;

use super::redis::fail;
use super::state::{Index, REGISTRY, Stack, Value};
use super::{Error, Returned};
use crate::commands::eval::SOURCE_BYTES_MAX;
use crate::commands::libraries::{FLAGS, Function, INVALID_NAME, valid_name};

/// The registry's table that receives the callbacks of the library that is loading.
pub(super) const CALLBACKS: &[u8] = b"callbacks";

const NOT_A_TABLE: &str = "ERR calling redis.register_function with a single argument is only applicable to Lua table \
    (representing named arguments).";

/// The arguments, apart from the callback.
#[derive(Default)]
struct Arguments {
    name: Bytes,
    description: Option<Bytes>,
    flags: u8,
}

pub(super) fn register_function(stack: &mut Stack<'_>) -> Returned {
    if stack.run().registered.is_none() {
        return fail(stack, "ERR redis.register_function can only be called on FUNCTION LOAD command");
    }

    let arguments = match stack.args() {
        1 => named(stack),
        2 => positional(stack),
        _ => Err("ERR wrong number of arguments to redis.register_function"),
    };
    let Arguments { name, description, flags } = arguments.or_else(|text| fail(stack, text))?;
    let Some(name) = valid_name(&name) else { return fail(stack, INVALID_NAME) };
    let callback = stack.top();

    // A call ignores case, so names that differ only in case are duplicates. The prefix is valid in no name.
    let folded = format!("={}", name.to_ascii_lowercase());
    stack.push_field(REGISTRY, CALLBACKS);
    if stack.push_field(callback + 1, folded.as_bytes()) != Value::Nil {
        return fail(stack, "ERR Function already exists in the library");
    }
    stack.pop(1);

    stack.set_field(&folded, Value::Bool(true));
    stack.push_bytes(name.as_bytes());
    stack.push_copy(callback);
    stack.raw_set(-3);
    add(stack, Function { name: name.into(), description, flags }).map(|()| 0)
}

/// Records a function. The list is outside the Lua heap, so it has its own bound.
fn add(stack: &mut Stack<'_>, function: Function) -> Result<(), Error> {
    let run = stack.run();
    run.registered_bytes += function.name.len() + function.description.as_ref().map_or(0, Bytes::len);
    if run.registered_bytes > SOURCE_BYTES_MAX {
        return Err(
            run.stop(format!("ERR names and descriptions of functions may have at most {SOURCE_BYTES_MAX} bytes"))
        );
    }
    run.registered.get_or_insert_default().push(function);
    Ok(())
}

fn text(stack: &mut Stack<'_>, at: Index) -> Option<Bytes> {
    stack.text(at).map(Bytes::copy_from_slice)
}

/// Leaves the callback on top.
fn positional(stack: &mut Stack<'_>) -> Result<Arguments, &'static str> {
    let name = text(stack, 1).ok_or("ERR first argument to redis.register_function must be a string")?;
    if stack.arg(2) != Value::Function {
        return Err("ERR second argument to redis.register_function must be a function");
    }
    Ok(Arguments { name, ..Arguments::default() })
}

/// Leaves the callback on top.
fn named(stack: &mut Stack<'_>) -> Result<Arguments, &'static str> {
    if stack.arg(1) != Value::Table {
        return Err(NOT_A_TABLE);
    }

    let mut arguments = Arguments::default();
    let mut name = None;
    let mut callback_key = None;
    stack.push(Value::Nil);
    while stack.next_pair(1) {
        let key = text(stack, -2).ok_or("ERR named argument key given to redis.register_function is not a string")?;
        match &key.to_ascii_lowercase()[..] {
            b"function_name" => {
                let error = "ERR function_name argument given to redis.register_function must be a string";
                name = Some(text(stack, -1).ok_or(error)?);
            }
            b"description" => {
                let error = "ERR description argument given to redis.register_function must be a string";
                arguments.description = Some(text(stack, -1).ok_or(error)?);
            }
            b"callback" if stack.get(-1) == Value::Function => callback_key = Some(key),
            b"callback" => return Err("ERR callback argument given to redis.register_function must be a function"),
            b"flags" => arguments.flags = flags(stack)?,
            _ => return Err("ERR unknown argument given to redis.register_function"),
        }
        stack.pop(1);
    }

    arguments.name = name.ok_or("ERR redis.register_function must get a function name argument")?;
    stack.push_field(1, &callback_key.ok_or("ERR redis.register_function must get a callback argument")?);
    Ok(arguments)
}

/// Reads the list of flags on top.
fn flags(stack: &mut Stack<'_>) -> Result<u8, &'static str> {
    if stack.get(-1) != Value::Table {
        return Err("ERR flags argument to redis.register_function must be a table representing function flags");
    }
    let mut flags = 0;
    for n in 1.. {
        stack.push_element(-1, n);
        let bit = match stack.get(-1) {
            Value::Nil => break,
            Value::String(given) => FLAGS.iter().position(|flag| given.eq_ignore_ascii_case(flag.as_bytes())),
            _ => None,
        };
        flags |= 1 << bit.ok_or("ERR unknown flag given")?;
        stack.pop(1);
    }
    stack.pop(1);
    Ok(flags)
}
