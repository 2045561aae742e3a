//! One run of a script: the thread's interpreter, its compiled scripts, and the limits.

use std::any::Any;
use std::cell::RefCell;

use super::state::{GLOBALS, REGISTRY, Stack, State, Value};
use super::{Error, Returned, base, bit, json, json_settings, library, msgpack, pack, redis, reply, strings};
use crate::base::reply::{RERUN, Wire};
use crate::commands::ErrorText;
use crate::commands::eval::{Call, EntryPoint};
use crate::commands::libraries::Function;
use crate::commands::session::REDIS_VERSION;

/// The maximum size of the Lua heap, including garbage.
pub(super) const MEMORY_BYTES_MAX: usize = 256 * 1024 * 1024;
/// An interpreter that is larger after a run is replaced. This bounds the compiled scripts.
const IDLE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The native stack that a script may use. Lua limits only the number of nested native calls.
const STACK_BYTES_MAX: usize = 1024 * 1024;
/// Steps of library code between two checks of the limits.
const WORK_PER_CHECK: usize = 256;
/// A longer error message is truncated.
const ERROR_BYTES_MAX: usize = 64 * 1024;

/// Indices in the registry. Finding a value by name would hash the name in every run.
pub(super) const GLOBALS_AT: usize = 1;
const KEYS_NAME_AT: usize = 2;
const ARGV_NAME_AT: usize = 3;
const FIRST_SCRIPT_AT: usize = 4;

pub(crate) const MEMORY_LIMIT: &str = "ERR the script exceeded its memory limit, nothing was done";
const STACK_LIMIT: &str = "ERR the script exceeded its stack limit, nothing was done";

thread_local! {
    /// The idle interpreters. A thread has several if scripts of transactions have been suspended at the same time.
    static STATES: RefCell<Vec<State>> = const { RefCell::new(Vec::new()) };
}

/// The services that a script needs. An error stops the script.
pub(crate) trait Host {
    /// Executes a command and appends its reply, which may be an error reply.
    fn call(&mut self, args: &[&[u8]], wire: Wire, reply: &mut Vec<u8>) -> Result<(), ErrorText>;
    /// Returns true if the user may run the command.
    fn permits(&self, args: &[&[u8]]) -> bool;
    /// Fails if the script has run for too long.
    fn check_time(&mut self) -> Result<(), ErrorText>;
    /// Unix time in microseconds.
    fn now_us(&self) -> u64;
    fn random_seed(&mut self) -> u64;
}

/// Why a script has no result.
pub(crate) enum Failure {
    /// The script raised an error. Its writes stay.
    Raised(ErrorText),
    /// The script was stopped. Its writes must be undone.
    Stopped(ErrorText),
}

/// The state of a run. Nothing in it carries over to the next script.
pub(super) struct Run<'a> {
    pub(crate) call: &'a Call<'a>,
    /// Without a host, the script is only compiled.
    host: Option<&'a mut dyn Host>,
    /// Holds each command's reply, and finally the script's.
    pub(super) buffer: Vec<u8>,
    pub(super) client_wire: Wire,
    /// Set by `redis.setresp`.
    pub(super) script_wire: Wire,
    pub(super) json: json_settings::Settings,
    pub(crate) random: Option<u64>,
    pub(super) log_lines: usize,
    /// The functions so far, while a library's top level runs, and the size of their texts.
    pub(super) registered: Option<Vec<Function>>,
    pub(super) registered_bytes: usize,
    pub(super) stop: Option<ErrorText>,
    /// A panic of the host, which must not unwind through the interpreter.
    pub(super) panic: Option<Box<dyn Any + Send>>,
    error: Option<String>,
    /// Whether the interpreter is a complete sandbox that can be used again.
    is_sandboxed: bool,
    stack_start: usize,
    work: usize,
}

fn stack_address() -> usize {
    let marker = 0_u8;
    (&raw const marker).addr()
}

impl Run<'_> {
    pub(super) fn host(&mut self) -> Result<&mut dyn Host, Error> {
        match &mut self.host {
            Some(host) if self.stop.is_none() => Ok(&mut **host),
            _ => Err(Error::Stopped),
        }
    }

    pub(super) fn stop(&mut self, reason: impl Into<ErrorText>) -> Error {
        self.stop.get_or_insert(reason.into());
        Error::Stopped
    }

    pub(super) fn out_of_memory(&mut self) -> Error {
        self.stop(MEMORY_LIMIT)
    }

    pub(super) fn check_limits(&mut self) -> Result<(), Error> {
        if self.stop.is_some() {
            return Err(Error::Stopped);
        }
        if stack_address().abs_diff(self.stack_start) > STACK_BYTES_MAX {
            return Err(self.stop(STACK_LIMIT));
        }
        self.host.as_mut().map_or(Ok(()), |host| host.check_time()).map_err(|reason| self.stop(reason))
    }

    /// Counts steps of library code, which the interpreter cannot interrupt.
    #[inline]
    pub(super) fn work(&mut self, steps: usize) -> Result<(), Error> {
        self.work += steps;
        if self.work < WORK_PER_CHECK {
            return Ok(());
        }
        self.work = 0;
        self.check_limits()
    }
}

/// Runs a script and replaces `out` with its encoded reply. Without a host, only compiles it.
pub(crate) fn execute<'a>(
    call: &'a Call<'a>,
    host: Option<&'a mut dyn Host>,
    wire: Wire,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let state = STATES.with_borrow_mut(Vec::pop);
    let mut run = Run {
        call,
        host,
        buffer: std::mem::take(out),
        client_wire: wire,
        script_wire: Wire::Resp2,
        json: json_settings::Settings::default(),
        random: None,
        log_lines: 0,
        registered: None,
        registered_bytes: 0,
        stop: None,
        panic: None,
        error: None,
        is_sandboxed: state.is_some(),
        stack_start: stack_address(),
        work: 0,
    };

    let Some(mut state) = state.or_else(|| State::new(enter, record_error)) else {
        return Err(Failure::Stopped("ERR cannot start the Lua interpreter, nothing was done".into()));
    };
    let returned = state.enter(&mut run);
    if let Some(panic) = run.panic {
        std::panic::resume_unwind(panic);
    }

    // Lua bypasses the error handler only when it is out of memory or stack.
    if state.is_exhausted() || !returned && run.error.is_none() && run.stop.is_none() {
        return Err(Failure::Stopped(if state.is_exhausted() { MEMORY_LIMIT } else { STACK_LIMIT }.into()));
    }

    if run.is_sandboxed && state.used_bytes() <= IDLE_BYTES_MAX {
        STATES.with_borrow_mut(|idle| idle.push(state));
    }

    *out = run.buffer;
    match (run.stop, run.error) {
        (Some(reason), _) => Err(Failure::Stopped(reason)),
        (None, Some(error)) if !returned => Err(Failure::Raised(error.into())),
        (None, _) => Ok(()),
    }
}

fn enter(stack: &mut Stack<'_>) -> Returned {
    if !stack.run().is_sandboxed {
        build_sandbox(stack)?;
    }

    let call = stack.run().call;
    let (keys, args) = call.args.split_at(call.key_count);
    match call.entry_point {
        EntryPoint::Library => return library::push_callback(stack, None).map(|()| 0),
        EntryPoint::Function(name) => {
            library::push_callback(stack, Some(name))?;
            push_strings(stack, keys);
            push_strings(stack, args);
            stack.call(2);
        }
        EntryPoint::Script => {
            push_script(stack)?;
            if stack.run().host.is_none() {
                return Ok(0);
            }
            stack.push_element(REGISTRY, GLOBALS_AT);
            for (name, values) in [(KEYS_NAME_AT, keys), (ARGV_NAME_AT, args)] {
                stack.push_element(REGISTRY, name);
                push_strings(stack, values);
                stack.raw_set(-3);
            }
            stack.pop(1);
            stack.call(0);
        }
    }

    let mut out = std::mem::take(&mut stack.run().buffer);
    out.clear();
    reply::encode(stack, &mut out, 0)?;
    stack.run().buffer = out;
    Ok(0)
}

fn push_strings(stack: &mut Stack<'_>, values: &[&[u8]]) {
    stack.push_sequence(values.len());
    for (n, value) in (1..).zip(values) {
        stack.push_bytes(value);
        stack.set_element(n);
    }
}

/// Pushes the call's script, which is compiled on first use.
fn push_script(stack: &mut Stack<'_>) -> Result<(), Error> {
    let call = stack.run().call;
    let compiled = stack.scripts().borrow().get(call.sha).copied();
    if let Some(at) = compiled {
        stack.push_element(REGISTRY, at);
        return Ok(());
    } else if call.lacks_source() {
        return Err(stack.run().stop(RERUN));
    } else if !compile(stack, call.source)? {
        let message = String::from_utf8_lossy(stack.text(-1).unwrap_or_default()).into_owned();
        return Err(stack.run().stop(format!("ERR Error compiling script (new function): {message}")));
    }
    let at = FIRST_SCRIPT_AT + stack.scripts().borrow().len();
    stack.push_copy(-1);
    register(stack, at);
    stack.scripts().borrow_mut().insert(call.sha.into(), at);
    Ok(())
}

/// Pops a value into the registry.
fn register(stack: &mut Stack<'_>, at: usize) {
    stack.push(Value::Number(at as f64));
    stack.move_below(1);
    stack.raw_set(REGISTRY);
}

/// Pushes a user's function, or pushes a message and returns false.
fn compile(stack: &mut Stack<'_>, source: &[u8]) -> Result<bool, Error> {
    let is_valid = stack.compile(source, true);
    stack.check_limits().map(|()| is_valid)
}

fn build_sandbox(stack: &mut Stack<'_>) -> Result<(), Error> {
    for (name, library) in [
        ("_G", base::LIBRARY),
        ("internal", base::INTERNAL),
        ("bit", bit::LIBRARY),
        ("redis", redis::LIBRARY),
        ("math", redis::MATH),
        ("os", redis::OS),
        ("string", strings::LIBRARY),
        ("cjson", json::LIBRARY),
        ("cjson", json_settings::LIBRARY),
        ("cmsgpack", msgpack::LIBRARY),
        ("struct", pack::LIBRARY),
    ] {
        stack.push_bytes(name.as_bytes());
        if stack.push_field(GLOBALS, name.as_bytes()) == Value::Nil {
            stack.pop(1);
            stack.push(Value::Table);
        }

        for (name, function) in library {
            stack.push_bytes(name.as_bytes());
            stack.push_function(*function);
            stack.raw_set(-3);
        }
        stack.raw_set(GLOBALS);
    }

    if !stack.compile(include_bytes!("sandbox.lua"), false) {
        return Err(Error::Pushed);
    }
    stack.push_bytes(REDIS_VERSION.as_bytes());
    stack.push(Value::Null);
    stack.call(2);
    register(stack, GLOBALS_AT);

    for (at, name) in [(KEYS_NAME_AT, b"KEYS"), (ARGV_NAME_AT, b"ARGV")] {
        stack.push_bytes(name);
        register(stack, at);
    }

    stack.run().is_sandboxed = true;
    Ok(())
}

/// Formats an error that the script did not catch.
fn record_error(stack: &mut Stack<'_>) -> Returned {
    let readable = |text: &[u8]| String::from_utf8_lossy(&text[..text.len().min(ERROR_BYTES_MAX)]).into_owned();
    let message = match stack.arg(1) {
        Value::Table => {
            stack.push_field(1, b"err");
            readable(stack.text(-1).unwrap_or(b"ERR unknown error"))
        }
        Value::Bool(truth) => format!("ERR {truth}"),
        other => format!("ERR {}", stack.text(1).map_or(other.type_name().into(), readable)),
    };
    let line = stack.line().map(|line| format!(":{line}")).unwrap_or_default();
    let run = stack.run();
    let message = message.split('\0').next().unwrap_or_default();
    run.error = Some(match run.call.entry_point {
        EntryPoint::Script => format!("{message} script: {}, on @user_script{line}.", run.call.sha.escape_ascii()),
        EntryPoint::Function(name) => format!("{message} script: {}, on @user_function{line}.", name.escape_ascii()),
        EntryPoint::Library => format!("ERR Error registering functions: {message}"),
    });
    Ok(1)
}
