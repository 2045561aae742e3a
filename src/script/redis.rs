//! The `redis` library, and the functions of `math` and `os` that depend on the host.

use std::panic::{AssertUnwindSafe, catch_unwind};

use smallvec::SmallVec;

use super::state::{Stack, Value};
use super::values::bad_argument;
use super::{Error, Library, Returned, numbers, reply};
use crate::base::reply::Wire;
use crate::commands::eval::sha1_hex;
use crate::commands::generic::ArgRefs;
use crate::commands::lookup;
use crate::types::double;

const LOG_BYTES_MAX: usize = 1024;
/// Further lines of a run are logged at debug level.
const LOG_LINES_MAX: usize = 1000;
const WRONG_ARGUMENTS: &[u8] = b"ERR wrong number or type of arguments";

/// The text of each numeric argument, with its index.
type Numbers = SmallVec<[(usize, double::Text); 2]>;

pub(super) const LIBRARY: Library = &[
    ("call", call),
    ("pcall", |stack| match call(stack) {
        Err(Error::Pushed) => Ok(1),
        other => other,
    }),
    ("error_reply", error_reply),
    ("status_reply", status_reply),
    ("sha1hex", sha1hex),
    ("log", log),
    ("setresp", setresp),
    ("set_repl", set_repl),
    ("acl_check_cmd", acl_check_cmd),
    ("replicate_commands", |stack| stack.result(Value::Bool(true))),
    ("breakpoint", |stack| stack.result(Value::Bool(false))),
    ("debug", |_| Ok(0)),
];

pub(super) const MATH: Library = &[
    ("random", random),
    ("randomseed", |stack| {
        stack.run().random = Some((stack.int_arg(1, "randomseed")? as u64) << 16 | 0x330e);
        Ok(0)
    }),
];

pub(super) const OS: Library = &[("clock", |stack| {
    let now_us = stack.run().host()?.now_us();
    stack.result(Value::Number(now_us as f64 / 1e6))
})];

pub(super) fn fail<T>(stack: &mut Stack<'_>, text: &str) -> Result<T, Error> {
    stack.push_record("err", Value::String(text.as_bytes()));
    Err(Error::Pushed)
}

/// The arguments of a command. Numbers are formatted into `numbers`.
fn command<'a, 's: 'a>(stack: &mut Stack<'s>, numbers: &'a mut Numbers) -> Result<ArgRefs<'a>, Error> {
    if stack.args() == 0 {
        return fail(stack, "ERR Please specify at least one argument for this redis lib call");
    }

    let mut args = ArgRefs::new();
    let mut bytes = 0;
    for at in 1..=stack.args() {
        let text = match stack.arg(at) {
            Value::String(text) => text,
            Value::Number(number) if number.is_nan() && number.is_sign_negative() => b"-nan",
            Value::Number(number) => {
                // The addition turns -0 into 0.
                numbers.push((args.len(), double::format(number + 0.0)));
                b""
            }
            _ => return fail(stack, "ERR Lua redis lib command arguments must be strings or integers"),
        };

        bytes += text.len();
        stack.check_buffer(bytes)?;
        args.push(text);
    }

    let numbers: &'a Numbers = numbers;
    for (at, text) in numbers {
        args[*at] = text;
    }
    Ok(args)
}

fn call(stack: &mut Stack<'_>) -> Returned {
    let mut numbers = Numbers::new();
    let args = command(stack, &mut numbers)?;
    stack.check_limits()?;
    let run = stack.run();
    let mut buffer = std::mem::take(&mut run.buffer);
    let wire = run.script_wire;
    buffer.clear();
    let host = run.host()?;
    match catch_unwind(AssertUnwindSafe(|| host.call(&args, wire, &mut buffer))) {
        Ok(result) => result.map_err(|reason| run.stop(reason))?,
        Err(panic) => {
            run.panic = Some(panic);
            return Err(run.stop("ERR internal error"));
        }
    }
    reply::push(stack, &mut &buffer[..]).ok_or("malformed reply")?;
    let failed = buffer.starts_with(b"-");
    stack.run().buffer = buffer;
    if failed { Err(Error::Pushed) } else { Ok(1) }
}

fn error_reply(stack: &mut Stack<'_>) -> Returned {
    let text = match (stack.args(), stack.arg(1)) {
        (1, Value::String(text)) => reply::error_text(text.strip_prefix(b"-").unwrap_or(text)),
        _ => WRONG_ARGUMENTS,
    };
    let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
    stack.push_record("err", Value::String(&[code, text].concat()));
    Ok(1)
}

fn status_reply(stack: &mut Stack<'_>) -> Returned {
    match (stack.args(), stack.arg(1)) {
        (1, text @ Value::String(_)) => stack.push_record("ok", text),
        _ => stack.push_record("err", Value::String(WRONG_ARGUMENTS)),
    }
    Ok(1)
}

fn sha1hex(stack: &mut Stack<'_>) -> Returned {
    if stack.args() != 1 {
        return fail(stack, "ERR wrong number of arguments");
    }
    stack.check_limits()?;
    let sha = sha1_hex(stack.text(1).unwrap_or_default());
    stack.result(Value::String(&sha))
}

fn log(stack: &mut Stack<'_>) -> Returned {
    if stack.args() < 2 {
        return fail(stack, "ERR redis.log() requires two arguments or more.");
    }
    let mut line = Vec::new();
    for at in 2..=stack.args() {
        line.extend(stack.text(at).unwrap_or_default().iter().chain(b" ").take(LOG_BYTES_MAX - line.len()));
    }
    let text = String::from_utf8_lossy(line.trim_ascii_end());
    stack.run().log_lines += 1;
    let is_within_limit = stack.run().log_lines <= LOG_LINES_MAX;
    match stack.number(1).map(numbers::to_long) {
        Some(2) if is_within_limit => tracing::info!(?text, "script log"),
        Some(3) if is_within_limit => tracing::warn!(?text, "script log"),
        Some(0..=3) => tracing::debug!(?text, "script log"),
        Some(_) => return fail(stack, "ERR Invalid log level."),
        None => return fail(stack, "ERR First argument must be a number (log level)."),
    }
    Ok(0)
}

fn setresp(stack: &mut Stack<'_>) -> Returned {
    stack.run().script_wire = match (stack.args(), stack.number(1)) {
        (1, Some(2.0)) => Wire::Resp2,
        (1, Some(3.0)) => Wire::Resp3,
        (1, _) => return fail(stack, "ERR RESP version must be 2 or 3."),
        _ => return fail(stack, "ERR redis.setresp() requires one argument."),
    };
    Ok(0)
}

/// Only checks its argument: repair would replicate a write anyway.
fn set_repl(stack: &mut Stack<'_>) -> Returned {
    match (stack.args(), stack.number(1).map_or(0, numbers::to_long)) {
        (1, 0..=3) => Ok(0),
        (1, _) => fail(stack, "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE."),
        _ => fail(stack, "ERR redis.set_repl() requires one argument."),
    }
}

fn acl_check_cmd(stack: &mut Stack<'_>) -> Returned {
    let mut numbers = Numbers::new();
    let args = command(stack, &mut numbers)?;
    match lookup(args[0]) {
        None => fail(stack, "ERR Invalid command passed to redis.acl_check_cmd()"),
        Some(command) if !command.takes(args.len()) => {
            fail(stack, "ERR Wrong number of args for redis.acl_check_cmd()")
        }
        Some(_) => {
            let is_permitted = stack.run().host()?.permits(&args);
            stack.result(Value::Bool(is_permitted))
        }
    }
}

/// Uses the generator of POSIX `lrand48`, so that a seed gives the same numbers as in Redis.
fn random(stack: &mut Stack<'_>) -> Returned {
    const RANGE: u64 = i32::MAX as u64;
    let run = stack.run();
    let seed = match run.random {
        Some(seed) => seed,
        None => run.host()?.random_seed(),
    };
    let state = *run.random.insert(seed.wrapping_mul(0x5_deec_e66d).wrapping_add(11));
    let fraction = ((state >> 17 & RANGE) % RANGE) as f64 / RANGE as f64;
    let bound = |at| stack.int_arg(at, "random");
    let (low, high) = match stack.args() {
        0 => return stack.result(Value::Number(fraction)),
        1 => (1, bound(1)?),
        2 => (bound(1)?, bound(2)?),
        _ => return Err("wrong number of arguments".into()),
    };
    if low > high {
        return Err(bad_argument(stack.args(), "random", "interval is empty"));
    }
    stack.result(Value::Number((fraction * f64::from(high.wrapping_sub(low).wrapping_add(1))).floor() + f64::from(low)))
}
