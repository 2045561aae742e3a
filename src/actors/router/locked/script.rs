//! Runs a script as part of a transaction. The interpreter has its own stack, so that it can be suspended while a call
//! waits for a key, and so that a long script lets the thread serve others and renew its locks.
//!
//! A [`Draft`] is a trial run on copies of the values, which logs its writes for the commit.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::abort::{Abort, TIMED_OUT};
use super::command;
use super::draft::Draft;
use crate::actors::runtime::clock::Clock;
use crate::base::limits::ATOMIC_BATCH_BYTES_MAX;
use crate::base::op::Op;
use crate::base::reply::Wire;
use crate::commands::eval::Call;
use crate::commands::request::Request;
use crate::commands::session::subscriptions::PubSubCommand;
use crate::commands::{Context, ErrorText};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::value::Value;
use crate::script::calls::{Called, Calls, time_reply};
use crate::script::timer::{ScriptControl, TIME_LIMIT, Timer};
use crate::script::{self, Failure, Host, MEMORY_LIMIT};

/// Four times the stack that the interpreter allows itself. Only the used pages take memory.
const STACK_BYTES: usize = 4 * 1024 * 1024;
/// How long a script runs before other tasks get a turn.
const TIME_SLICE: Duration = Duration::from_millis(2);
/// The interpreter's checks of its limits between two readings of the clock.
const CHECKS_PER_SUSPENSION: u32 = 16;

/// Why the interpreter was suspended.
enum Suspension {
    /// The reply goes into the buffer.
    Request(Request, ReplyBuf),
    Publish(PubSubCommand, usize),
    Check,
}

/// The buffer of a request, or `None` if the script must stop.
type Resumption = Option<ReplyBuf>;
/// A running script, which returns its encoded reply.
type Interpreter = Coroutine<Resumption, Suspension, Result<Vec<u8>, Failure>>;

struct SuspendingHost<'a> {
    yielder: &'a Yielder<Resumption, Suspension>,
    calls: Calls<'a>,
    control: &'a ScriptControl,
    clock: Clock,
    rng: SmallRng,
    replies: ReplyBuf,
    time_us: Option<u64>,
    checks: u32,
}

impl SuspendingHost<'_> {
    fn suspend(&self, reason: Suspension) -> Result<ReplyBuf, ErrorText> {
        // This error only stops the script. `run` reports the actual reason to the client.
        self.yielder.suspend(reason).ok_or_else(|| TIME_LIMIT.into())
    }
}

impl Host for SuspendingHost<'_> {
    fn call(&mut self, args: &[&[u8]], wire: Wire, reply: &mut Vec<u8>) -> Result<(), ErrorText> {
        let value = match self.calls.interpret(args, self.control) {
            Called::Reply(value) => value,
            Called::Request(request) => {
                let mut replies = std::mem::take(&mut self.replies);
                replies.set_wire(wire);
                self.replies = self.suspend(Suspension::Request(request, replies))?;
                for slice in self.replies.slices(0..1) {
                    reply.extend_from_slice(slice);
                }
                self.replies.clear();
                return Ok(());
            }
            Called::Publish { message, bytes, receivers } => {
                self.suspend(Suspension::Publish(message, bytes))?;
                Value::Int(receivers)
            }
            // As in Redis, the time stands still during a script.
            Called::Time => time_reply(*self.time_us.get_or_insert(self.clock.wall_us())),
        };
        value.encode(wire, reply);
        Ok(())
    }

    fn permits(&self, args: &[&[u8]]) -> bool {
        self.calls.permits(args)
    }

    fn check_time(&mut self) -> Result<(), ErrorText> {
        self.checks = (self.checks + 1) % CHECKS_PER_SUSPENSION;
        if self.checks == 0 {
            self.suspend(Suspension::Check)?;
        }
        Ok(())
    }

    fn now_us(&self) -> u64 {
        self.clock.unix_us()
    }

    fn random_seed(&mut self) -> u64 {
        self.rng.random()
    }
}

/// Awaits `work`, and adds the time from its first wait to `waited`. Waiting for keys is not part of a script's time.
async fn measure_wait<T>(clock: Clock, waited: &mut Duration, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let mut since = None;
    let poll = poll_fn(|cx| {
        let poll = work.as_mut().poll(cx);
        if poll.is_pending() && since.is_none() {
            since = Some(clock.monotonic());
        }
        poll
    });

    let output = poll.await;
    if let Some(since) = since {
        *waited += clock.monotonic() - since;
    }
    output
}

/// Prepares a script on the draft's stack. It starts when it is first resumed.
fn new_interpreter(
    draft: &mut Draft<'_, '_>,
    op: &Op,
    wire: Wire,
    control: Arc<ScriptControl>,
) -> Result<Interpreter, ErrorText> {
    let stack = draft.stack.take().map_or_else(|| DefaultStack::new(STACK_BYTES), Ok);
    let stack = stack.map_err(|error| ErrorText::from(format!("BUSY cannot allocate a script's stack: {error}")))?;

    let router = draft.values.locks.router;
    let context = Context { now: draft.now, value_bytes_max: router.value_bytes_max.get() };
    let op = op.clone();
    let clock = router.clock;
    let rng = SmallRng::seed_from_u64(draft.rng.random());

    Ok(Coroutine::with_stack(stack, move |yielder, _: Resumption| {
        let call = Call::decode(&op).ok_or_else(|| Failure::Raised("ERR malformed operation".into()))?;
        let calls = Calls::new(&op, &call, context);
        let replies = ReplyBuf::default();
        let mut host =
            SuspendingHost { yielder, calls, control: &control, clock, rng, replies, time_us: None, checks: 0 };

        let mut reply = Vec::new();
        let result = script::execute(&call, Some(&mut host), wire, &mut reply);

        host.calls.report_counts(&control);
        if let Some(message) = host.calls.monitor_message() {
            yielder.suspend(Suspension::Publish(message, 0));
        }
        result.map(|()| reply)
    }))
}

/// Runs a script and appends its reply. A script that exceeds a limit aborts the transaction.
pub(super) async fn run(draft: &mut Draft<'_, '_>, op: &Op, out: &mut ReplyBuf) -> Result<(), Abort> {
    let router = draft.values.locks.router;
    let clock = router.clock;
    let deadline = draft.values.locks.options.deadline;
    let control = router.groups.get().map(|client| client.groups.settings.scripts.clone()).unwrap_or_default();

    let interpreter = new_interpreter(draft, op, out.wire(), control.clone())?;
    let mut interpreter = scopeguard::guard(interpreter, |mut interpreter| {
        // A node that stops drops this future. Dropping a suspended coroutine unwinds it, which Lua does not allow.
        while !interpreter.done() {
            interpreter.resume(None);
        }
    });

    let mut resumption = None;
    let mut abort = None;
    let effect_bytes_max = draft.log.bytes + ATOMIC_BATCH_BYTES_MAX;
    let started = clock.monotonic();
    let mut waited = Duration::ZERO;
    let mut timer = Timer::default();
    let mut slice_ends = started + TIME_SLICE;

    let result = loop {
        let step = match interpreter.resume(resumption) {
            CoroutineResult::Return(result) => break result,
            CoroutineResult::Yield(_) if abort.is_some() => Ok(None),
            CoroutineResult::Yield(Suspension::Request(request, mut replies)) => {
                let result = measure_wait(clock, &mut waited, command::run(draft, request, &mut replies)).await;
                result.map(|()| Some(replies))
            }
            CoroutineResult::Yield(Suspension::Publish(message, bytes)) => {
                draft.log.bytes += bytes;
                draft.log.messages.push(message);
                Ok(Some(ReplyBuf::default()))
            }
            CoroutineResult::Yield(Suspension::Check) => {
                let now = clock.monotonic();
                if now >= slice_ends {
                    // Keep this request, and those that wait for it, from timing out.
                    clock.note_progress(draft.values.locks.started);
                    tokio::task::yield_now().await;
                    slice_ends = clock.monotonic() + TIME_SLICE;
                }

                let run_time = (now - started).saturating_sub(waited);
                match timer.check(&control, op, run_time) {
                    Err(reason) => Err(Abort::Stopped { unit: draft.unit, reason }),
                    Ok(()) if now >= clock.extend(deadline) => Err(TIMED_OUT.into()),
                    Ok(()) => Ok(Some(ReplyBuf::default())),
                }
            }
        };
        let step = if draft.log.bytes > effect_bytes_max { Err(ErrorText::from(MEMORY_LIMIT).into()) } else { step };

        // After an abort, the interpreter is resumed with `None` until it returns. The first reason counts.
        resumption = match step {
            Ok(resumption) => resumption,
            Err(reason) => {
                abort.get_or_insert(reason);
                None
            }
        };
    };

    draft.stack = Some(scopeguard::ScopeGuard::into_inner(interpreter).into_stack());
    match (abort, result) {
        (Some(abort), _) => return Err(abort),
        (None, Err(Failure::Stopped(reason))) => return Err(reason.into()),
        (None, Err(Failure::Raised(error))) => script::send_error(&error, out),
        (None, Ok(reply)) => script::send_reply(&reply, out),
    }
    Ok(())
}
