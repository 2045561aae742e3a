//! Loads function libraries, and finds their callbacks. `library.lua` keeps the loaded libraries of an interpreter.

use bytes::Bytes;

use super::state::{FUNCTION_NAME, REGISTRY, Stack, Value};
use super::{Error, Failure, Host, Returned, execute, register};
use crate::base::reply::Wire;
use crate::commands::ErrorText;
use crate::commands::eval::{Call, EntryPoint, SOURCE_BYTES_MAX, sha1_hex};
use crate::commands::libraries::{Library, parse_header};
use crate::protocol::record;

/// Redis's time limit for a library's top level.
const LOAD_US_MAX: u64 = 500_000;
const LOAD_TIMEOUT: &str = "ERR Error registering functions: ERR FUNCTION LOAD timeout";

impl Library {
    /// Runs the top level of a source to learn its functions. `clock` returns microseconds.
    pub(crate) fn load(source: Bytes, clock: &dyn Fn() -> u64) -> Result<Self, ErrorText> {
        if source.len() > SOURCE_BYTES_MAX {
            return Err(format!("ERR a function library may have at most {SOURCE_BYTES_MAX} bytes").into());
        }

        let name = parse_header(&source)?;
        let sha = sha1_hex(&source);
        let mut out = Vec::new();

        let entry_point = EntryPoint::Library;
        let call = Call {
            inputs: None,
            sha: &sha,
            source: &source,
            entry_point,
            user: None,
            client: Default::default(),
            key_count: 0,
            args: vec![],
        };

        let mut host = LoadingHost { clock, deadline_us: clock() + LOAD_US_MAX };
        execute(&call, Some(&mut host), Wire::Resp2, &mut out)
            .map_err(|(Failure::Raised(text) | Failure::Stopped(text))| text)?;

        let functions: Vec<_> = record::decode(&out).unwrap_or_default();
        if functions.is_empty() {
            return Err("ERR No functions registered".into());
        }
        Ok(Self { name, sha, source, functions })
    }
}

/// Only limits the time. A top level can reach none of the other services.
struct LoadingHost<'a> {
    clock: &'a dyn Fn() -> u64,
    deadline_us: u64,
}

impl Host for LoadingHost<'_> {
    fn call(&mut self, _: &[&[u8]], _: Wire, _: &mut Vec<u8>) -> Result<(), ErrorText> {
        Err("ERR a library cannot call commands while it loads".into())
    }

    fn permits(&self, _: &[&[u8]]) -> bool {
        false
    }

    fn check_time(&mut self) -> Result<(), ErrorText> {
        if self.now_us() < self.deadline_us { Ok(()) } else { Err(LOAD_TIMEOUT.into()) }
    }

    fn now_us(&self) -> u64 {
        (self.clock)()
    }

    fn random_seed(&mut self) -> u64 {
        0
    }
}

/// Pushes the callback of a function. Without a name, leaves the library's encoded functions in the run's buffer.
pub(super) fn push_callback(stack: &mut Stack<'_>, name: Option<&[u8]>) -> Result<(), Error> {
    // These belong to the last script, which may be another user's.
    stack.push_element(REGISTRY, super::run::GLOBALS_AT);
    stack.set_field("KEYS", Value::Nil);
    stack.set_field("ARGV", Value::Nil);
    if stack.push_field(REGISTRY, b"find_callback") == Value::Nil {
        start(stack)?;
        stack.push_field(REGISTRY, b"find_callback");
    }
    let sha = stack.run().call.sha;
    stack.push_bytes(sha);
    stack.push(name.map_or(Value::Nil, Value::String));
    stack.call(2);
    if name.is_some() && stack.get(-1) != Value::Function {
        return Err(stack.run().stop("ERR Function not found"));
    }
    Ok(())
}

/// Runs `library.lua`.
fn start(stack: &mut Stack<'_>) -> Result<(), Error> {
    stack.push_bytes(b"find_callback");
    if !stack.compile(include_bytes!("library.lua"), false) {
        return Err(Error::Pushed);
    }
    stack.push(Value::Table);
    for (name, function) in INTERNAL {
        stack.push_bytes(name.as_bytes());
        stack.push_function(*function);
        stack.raw_set(-3);
    }
    stack.call(1);
    stack.raw_set(REGISTRY);
    Ok(())
}

/// Functions for `library.lua`.
const INTERNAL: super::Library = &[
    ("compile", compile),
    ("run_top_level", run_top_level),
    ("register_function", register::register_function),
    ("read_only", |stack| {
        stack.freeze(1);
        Ok(1)
    }),
    ("watch", |stack| {
        stack.watch(1);
        Ok(0)
    }),
    ("upvalue", |stack| {
        let index = stack.int_arg(2, "upvalue")?;
        stack.push(Value::Bool(true));
        Ok(if stack.push_upvalue(1, index) { 2 } else { 0 })
    }),
    ("has_changed_table", |stack| {
        let has_changed = stack.has_changed_table().get();
        stack.result(Value::Bool(has_changed))
    }),
    ("reset", reset),
];

/// Compiles the call's library with the argument as its globals.
fn compile(stack: &mut Stack<'_>) -> Returned {
    let source = stack.run().call.source;
    // The header is skipped, but counts in line numbers.
    let code = &source[memchr::memchr(b'\n', source).unwrap_or(0)..];
    let is_valid = stack.load(code, FUNCTION_NAME.to_bytes());
    stack.check_limits()?;
    if !is_valid {
        let message = String::from_utf8_lossy(stack.text(-1).unwrap_or_default()).into_owned();
        return Err(stack.run().stop(format!("ERR Error compiling function: {message}")));
    }
    stack.push_copy(1);
    stack.set_environment();
    Ok(1)
}

/// Calls a compiled library, and returns its callbacks by name.
fn run_top_level(stack: &mut Stack<'_>) -> Returned {
    stack.push_bytes(register::CALLBACKS);
    stack.push(Value::Table);
    stack.raw_set(REGISTRY);
    stack.run().registered = Some(Vec::new());
    stack.push_copy(1);
    stack.call(0);
    let run = stack.run();
    let functions = run.registered.take().unwrap_or_default();
    if run.call.entry_point == EntryPoint::Library {
        run.buffer = record::encode(&functions);
    }
    stack.push_field(REGISTRY, register::CALLBACKS);
    Ok(1)
}

/// Restores the upvalues of a snapshot, and forgets that a table was changed.
fn reset(stack: &mut Stack<'_>) -> Returned {
    stack.has_changed_table().set(false);
    for first in (1..).step_by(3) {
        for n in first..first + 3 {
            stack.push_element(1, n);
        }
        let Value::Number(index) = stack.get(-2) else { break };
        stack.set_upvalue(-3, index as i32);
        stack.pop(2);
    }
    Ok(0)
}
