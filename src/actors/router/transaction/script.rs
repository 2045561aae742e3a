//! Runs a script as part of a transaction. The interpreter has its own stack, so that it can be suspended while a call
//! waits for a key, and so that a long script lets the thread serve others and renew its locks.

use std::time::Duration;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::draft::Draft;
use super::{Abort, TOO_LATE};
use crate::actors::runtime::clock::Clock;
use crate::base::limits::ATOMIC_BATCH_BYTES_MAX;
use crate::base::op::Op;
use crate::base::reply::{ReplySink, Wire};
use crate::protocol::commands::store::send;
use crate::protocol::commands::{Context, ErrorText};
use crate::protocol::lua::calls::{CHECKS_MAX, Called, Calls, TIME_LIMIT, TIME_MAX_MS, time_reply};
use crate::protocol::lua::script::Call;
use crate::protocol::lua::{self, Failure, Host, MEMORY_LIMIT};
use crate::protocol::request::Request;
use crate::protocol::resp::Args;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::subscriptions::PubSubCommand;
use crate::protocol::resp::value::Value;
use crate::protocol::resp::writer::kind_of;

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

struct SuspendingHost<'a> {
    yielder: &'a Yielder<Resumption, Suspension>,
    calls: Calls<'a>,
    clock: Clock,
    rng: SmallRng,
    replies: ReplyBuf,
    time_us: Option<u64>,
    checks: u32,
}

impl SuspendingHost<'_> {
    fn suspend(&self, reason: Suspension) -> Result<ReplyBuf, ErrorText> {
        // The driver has the actual reason.
        self.yielder.suspend(reason).ok_or_else(|| TIME_LIMIT.into())
    }
}

impl Host for SuspendingHost<'_> {
    fn call(&mut self, args: &mut Args, wire: Wire, reply: &mut Vec<u8>) -> Result<(), ErrorText> {
        let value = match self.calls.interpret(args) {
            Called::Reply(value) => value,
            Called::Request(request) => {
                let mut replies = std::mem::take(&mut self.replies);
                replies.set_wire(wire);
                self.replies = self.suspend(Suspension::Request(request, replies))?;
                self.replies.slices(0..1).for_each(|slice| reply.extend_from_slice(slice));
                self.replies.clear();
                return Ok(());
            }
            Called::Publish(message, bytes) => {
                self.suspend(Suspension::Publish(message, bytes)).map(|_| Value::Int(0))?
            }
            // As in Redis, the time stands still during a script.
            Called::Time => time_reply(*self.time_us.get_or_insert(self.clock.unix_us())),
        };
        value.encode(wire, reply);
        Ok(())
    }

    fn permits(&self, args: &mut Args) -> bool {
        self.calls.permits(args)
    }

    fn check_time(&mut self) -> Result<(), ErrorText> {
        self.checks += 1;
        match self.checks {
            CHECKS_MAX.. => Err(TIME_LIMIT.into()),
            checks if checks.is_multiple_of(CHECKS_PER_SUSPENSION) => self.suspend(Suspension::Check).map(drop),
            _ => Ok(()),
        }
    }

    fn now_us(&self) -> u64 {
        self.clock.unix_us()
    }

    fn random_seed(&mut self) -> u64 {
        self.rng.random()
    }
}

/// Runs a script and appends its reply. A script that exceeds a limit aborts the transaction.
pub(super) async fn run(draft: &mut Draft<'_, '_>, op: &Op, out: &mut ReplyBuf) -> Result<(), Abort> {
    let (router, deadline) = (draft.values.locks.router, draft.values.locks.options.deadline);
    let stack = draft.stack.take().map_or_else(|| DefaultStack::new(STACK_BYTES), Ok);
    let stack = stack.map_err(|error| ErrorText::from(format!("BUSY cannot allocate a script's stack: {error}")))?;
    let context = Context { now: draft.now, value_bytes_max: router.value_bytes_max.get() };
    let (op, clock, wire, rng) = (op.clone(), router.clock, out.wire(), SmallRng::seed_from_u64(draft.rng.random()));
    let interpreter = Coroutine::with_stack(stack, move |yielder, _: Resumption| {
        let call = Call::decode(&op).ok_or_else(|| Failure::Raised("ERR malformed operation".into()))?;
        let (calls, replies, mut reply) = (Calls::new(&op, &call, context), ReplyBuf::default(), Vec::new());
        let mut host = SuspendingHost { yielder, calls, clock, rng, replies, time_us: None, checks: 0 };
        lua::execute(&call, Some(&mut host), wire, &mut reply).map(|()| reply)
    });
    let mut interpreter = scopeguard::guard(interpreter, |mut interpreter| {
        // A node that stops drops this future. Dropping a suspended coroutine unwinds it, which Lua does not allow.
        while !interpreter.done() {
            interpreter.resume(None);
        }
    });
    let (mut resumption, mut abort, effect_bytes_max) = (None, None, draft.log.bytes + ATOMIC_BATCH_BYTES_MAX);
    let (mut slice_ends, mut ran) = (clock.monotonic() + TIME_SLICE, Duration::ZERO);
    let result = loop {
        let step = match interpreter.resume(resumption) {
            CoroutineResult::Return(result) => break result,
            CoroutineResult::Yield(_) if abort.is_some() => Ok(None),
            CoroutineResult::Yield(Suspension::Request(request, mut replies)) => {
                draft.request(request, &mut replies).await.map(|()| Some(replies))
            }
            CoroutineResult::Yield(Suspension::Publish(message, bytes)) => {
                draft.log.bytes += bytes;
                draft.log.messages.push(message);
                Ok(Some(ReplyBuf::default()))
            }
            CoroutineResult::Yield(Suspension::Check) => {
                let now = clock.monotonic();
                if now >= slice_ends {
                    // Time beyond a slice was mostly spent waiting for keys.
                    ran += TIME_SLICE;
                    tokio::task::yield_now().await;
                    slice_ends = clock.monotonic() + TIME_SLICE;
                }
                match () {
                    () if ran >= Duration::from_millis(TIME_MAX_MS) => Err(ErrorText::from(TIME_LIMIT).into()),
                    () if now >= deadline => Err(TOO_LATE.into()),
                    () => Ok(Some(ReplyBuf::default())),
                }
            }
        };
        let step = if draft.log.bytes > effect_bytes_max { Err(ErrorText::from(MEMORY_LIMIT).into()) } else { step };
        resumption = step.unwrap_or_else(|reason| {
            abort.get_or_insert(reason);
            None
        });
    };
    draft.stack = Some(scopeguard::ScopeGuard::into_inner(interpreter).into_stack());
    match (abort, result) {
        (Some(abort), _) => return Err(abort),
        (None, Err(Failure::Stopped(reason))) => return Err(reason.into()),
        (None, Err(Failure::Raised(error))) => send(&Err(error), out),
        (None, Ok(reply)) => out.reply_encoded(&reply, kind_of(&reply)),
    }
    Ok(())
}
