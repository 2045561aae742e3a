//! Executes blocking commands. The connection tries the command, waits until a replica wakes it, and tries again.
//! Only the connection takes elements, so a client that has gone consumes nothing. No permit is held while it waits.

use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::io::{poll_read_buf, poll_write_buf};

use super::batch::{self, PendingBatch};
use super::waiters::{Signal, Waiter};
use crate::actors::connection::flow::pause;
use crate::actors::connection::push::{self, tracking};
use crate::actors::connection::{ConnectionContext, ConnectionState, Incoming, login};
use crate::actors::runtime::admission::Share;
use crate::base::limits::PUSH_BYTES_AHEAD;
use crate::base::number;
use crate::base::op::Op;
use crate::base::reply::ReplyKind;
use crate::commands::blocking::Blocking;
use crate::commands::request::Request;
use crate::commands::session::SessionCommand;
use crate::commands::session::control::Replies;
use crate::commands::store::send;
use crate::commands::{Command, ErrorText, Parsed, generic, stream};
use crate::net::Stream;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::value::Value;
use crate::protocol::waiters::{Ticket, Wait};

/// The delay before an attempt that was paused or refused is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The clients of long queues time out together at this interval, which saves wake-ups. Redis uses up to 100 ms.
const TIMEOUT_STEP_US: u128 = 20_000;
/// How often a blocked `XREADGROUP` with `CLAIM` looks for entries that have become idle.
const CLAIM_INTERVAL: Duration = Duration::from_millis(100);
/// A native client abandons a request without closing its connection, so its wait must end before that.
const NATIVE_WAIT_MAX: Duration = Duration::from_secs(3);
const NATIVE_TIMEOUT: &str = "ERR no data arrived in 3 seconds; use a Redis client to wait longer";
/// The limit on commands that are pipelined behind a blocked one.
const INPUT_BYTES_MAX: usize = 64 * 1024 * 1024;
const INPUT_FULL: &str = "BUSY too much input is waiting behind this blocking command, nothing was done";
const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// Why a command ends without data.
pub(super) enum Interrupted {
    TimedOut,
    Failed(ErrorText),
    /// The client has gone, or must reconnect because the node is stopping or its user was revoked.
    Closed,
}

impl From<ErrorText> for Interrupted {
    fn from(error: ErrorText) -> Self {
        Self::Failed(error)
    }
}

/// The stream and input buffer of a RESP connection.
pub(in crate::actors::connection) struct Socket<'a> {
    pub(in crate::actors::connection) stream: &'a mut Stream,
    pub(in crate::actors::connection) input: &'a mut BytesMut,
    pub(in crate::actors::connection) share: &'a Share,
}

impl Socket<'_> {
    /// Writes replies, and reads ahead, which is the only way to notice a disconnect.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        context: &ConnectionContext,
        entry: &ConnectionState,
        out: &mut ReplyBuf,
    ) -> Poll<Interrupted> {
        if context.handles.services().drain.is_closing() {
            return Poll::Ready(Interrupted::Closed);
        }

        while out.has_remaining()
            && let Poll::Ready(written) = poll_write_buf(Pin::new(&mut *self.stream), cx, out)
        {
            let Ok(written @ 1..) = written else { return Poll::Ready(Interrupted::Closed) };
            context.bytes_out.set(context.bytes_out.get() + written as u64);
            entry.backlog.note_progress();
            entry.stalled.set(None);
        }
        entry.backlog.set(out.remaining());
        entry
            .stalled
            .set(out.has_remaining().then(|| entry.stalled.get().unwrap_or(context.handles.clock.monotonic())));

        while self.input.len() <= Share::FREE_BYTES
            || self.input.len() < INPUT_BYTES_MAX && !context.budget.is_used_up()
        {
            let read = ready!(poll_read_buf(Pin::new(&mut *self.stream), cx, self.input));
            let Ok(read @ 1..) = read else { return Poll::Ready(Interrupted::Closed) };
            context.bytes_in.set(context.bytes_in.get() + read as u64);
            self.share.hold(self.input.len());
        }
        Poll::Ready(Interrupted::Failed(INPUT_FULL.into()))
    }
}

/// A connection that runs a blocking command.
pub(in crate::actors::connection) struct Client<'a, 's> {
    pub(in crate::actors::connection) context: &'a Rc<ConnectionContext>,
    pub(in crate::actors::connection) entry: &'a ConnectionState,
    /// `None` for a native connection.
    pub(in crate::actors::connection) socket: Option<&'a mut Socket<'s>>,
    /// Earlier replies, which are written during the wait.
    pub(in crate::actors::connection) out: &'a mut ReplyBuf,
}

impl Client<'_, '_> {
    /// Appends the reply. Returns false if the connection must close. `first` holds the first attempt.
    pub(in crate::actors::connection) async fn execute(
        mut self,
        command: &Command,
        op: &Op,
        first: &mut PendingBatch,
    ) -> bool {
        let mut reply = ReplyBuf::new(self.entry.session.borrow().wire());
        self.entry.session.borrow_mut().note(command.name, self.context.now());
        match self.run(op, first).await {
            Ok(found) => reply = found,
            Err(Interrupted::TimedOut) => reply.push_null_array(),
            Err(Interrupted::Failed(error)) => send(&Err(error), &mut reply),
            Err(Interrupted::Closed) => return false,
        }

        *first = PendingBatch::default();
        self.entry.stalled.set(None);
        let mut session = self.entry.session.borrow_mut();
        session.note(command.name, self.context.now());
        match session.replies() {
            Replies::On => self.out.append_all(reply),
            Replies::SkipNext => session.skipped(),
            Replies::Off => {}
        }
        true
    }

    async fn run(&mut self, op: &Op, first: &mut PendingBatch) -> Result<ReplyBuf, Interrupted> {
        let handles = &self.context.handles;
        let arrived_us = handles.clock.unix_us();
        while self.is_held(op) {
            self.wait(sleep(RETRY_DELAY), None).await?;
        }

        let mut args = generic::ArgRefs::new();
        let Some(command) = Blocking::parse(op, &mut args) else { return Ok(self.flush(first).await) };
        let waits = command.waits(Ticket { arrived_us, sequence: handles.services().next_ticket() });

        let tried = command.is_plain_pop().then(|| handles.services().blocked.keys_to_try(&waits)).flatten();
        if let Some(indexes) = &tried {
            self.context.record(&first.commands, Duration::ZERO);
            tracking::after_local(self.entry, None);
            for n in indexes {
                let reply = self.attempt(command.first_attempt(*n)).await;
                if reply.kind(0) != Some(ReplyKind::Null) {
                    return Ok(reply);
                }
            }
        } else {
            let reply = self.flush(first).await;
            if reply.kind(0) != Some(ReplyKind::Null) {
                return Ok(reply);
            }
        }

        let is_capped = self.socket.is_none() && command.timeout.is_none_or(|timeout| timeout > NATIVE_WAIT_MAX);
        let timeout = if is_capped { Some(NATIVE_WAIT_MAX) } else { command.timeout };
        let mut deadline = timeout.and_then(|timeout| handles.clock.monotonic().checked_add(timeout));
        if tried.is_some() {
            let until_step = |at| TIMEOUT_STEP_US - (handles.clock.uptime_at(at).as_micros() % TIMEOUT_STEP_US);
            deadline = deadline.and_then(|at| at.checked_add(Duration::from_micros(until_step(at) as u64)));
        }

        match self.block(op, &command, &waits, tried.as_deref(), deadline).await {
            Err(Interrupted::TimedOut) if is_capped => Err(Interrupted::Failed(NATIVE_TIMEOUT.into())),
            result => result,
        }
    }

    async fn block(
        &mut self,
        original: &Op,
        command: &Blocking<'_>,
        waits: &[Wait],
        tried: Option<&[usize]>,
        deadline: Option<Instant>,
    ) -> Result<ReplyBuf, Interrupted> {
        let context = self.context;
        let mut ids = vec![None; waits.len()];
        for (n, op) in command.last_entry_reads() {
            let mut reply = self.attempt(op).await;
            ErrorText::check(&reply)?;
            ids[n] = Some(stream::last_entry_id(&reply.copy_to_bytes(reply.remaining())).to_vec());
        }

        let waiter = Waiter::register(&context.handles, self.entry, waits, tried);
        loop {
            let check = command.claims().then(|| context.handles.clock.monotonic() + CLAIM_INTERVAL);
            let check = check.filter(|check| deadline.is_none_or(|deadline| *check < deadline));
            let signal = match self.wait(poll_fn(|cx| waiter.poll(cx.waker())), check.or(deadline)).await {
                Err(Interrupted::TimedOut) if check.is_some() => {
                    for wait in waits {
                        waiter.repeat(wait);
                    }
                    continue;
                }
                Err(Interrupted::TimedOut) => break,
                signal => signal?,
            };
            let n = match signal {
                Signal::Ready(n) => n,
                Signal::Unblocked { with_error: true } => return Err(Interrupted::Failed(UNBLOCKED.into())),
                Signal::Unblocked { with_error: false } => return Err(Interrupted::TimedOut),
            };

            self.check_rules(original)?;
            let op = command.attempt(n, ids[n].as_deref())?;
            if !self.is_held(&op) {
                let reply = self.attempt(op).await;
                if reply.kind(0) == Some(ReplyKind::Null) {
                    waiter.found_nothing(&waits[n]);
                    continue;
                }
                if reply.may_be_applied(0) || !reply.error(0).is_some_and(|error| error.kind.is_transient()) {
                    return Ok(reply);
                }
            }

            self.wait(sleep(RETRY_DELAY), None).await?;
            waiter.repeat(&waits[n]);
        }

        // The command may have waited behind a client that never took its element. For a strong key, a null reply must
        // mean that the key was empty.
        for (n, wait) in waits.iter().enumerate() {
            let is_strong = context.handles.view.load().keyspaces.group_of(&wait.key).is_some();
            if !is_strong || command.is_plain_pop() && waiter.was_empty(wait) {
                continue;
            }

            let op = command.attempt(n, ids[n].as_deref())?;
            let sequence = context.handles.services().next_ticket();
            if op.act.writes() && !self.is_held(&op) {
                self.check_rules(original)?;
                let reply = self.attempt(op).await;
                if reply.kind(0) != Some(ReplyKind::Null) {
                    return Ok(reply);
                }
                waiter.note_empty(wait, sequence);
            }
        }
        Err(Interrupted::TimedOut)
    }

    /// Returns true if an attempt must wait. A node that is about to stop pops nothing: a worker such as Celery's
    /// records a popped job on another connection, and loses the job if that connection closes first.
    fn is_held(&self, op: &Op) -> bool {
        let writes = op.act.writes();
        let drain = &self.context.handles.services().drain;
        pause::blocks(self.context, writes) || writes && self.socket.is_some() && drain.has_begun()
    }

    /// Fails if the rules of a run-time user have stopped allowing the command during its wait.
    fn check_rules(&self, op: &Op) -> Result<(), ErrorText> {
        if !login::has_rules(self.entry) {
            return Ok(());
        }
        let args: Vec<Bytes> = generic::args(op).into_iter().flatten().map(|arg| op.value.slice_ref(arg)).collect();
        login::check_rules(self.context, self.entry, &args).map_err(|error| ErrorText(error.text))
    }

    async fn attempt(&self, op: Op) -> ReplyBuf {
        tracking::repeat_read(self.context, self.entry, &op);
        self.flush(&mut PendingBatch { requests: vec![Request::One(op)], ..PendingBatch::default() }).await
    }

    async fn flush(&self, batch: &mut PendingBatch) -> ReplyBuf {
        let mut reply = ReplyBuf::new(self.entry.session.borrow().wire());
        self.entry.local_reads.suspend();
        batch::flush(self.context, self.entry, batch, &mut reply).await;
        reply
    }

    /// Serves the socket until `event` completes. A disconnect takes precedence.
    async fn wait<T>(&mut self, event: impl Future<Output = T>, deadline: Option<Instant>) -> Result<T, Interrupted> {
        let subscriber = &self.entry.subscriber;
        let mut pushed = pin!(subscriber.next());
        let interrupted = poll_fn(|cx| {
            while self.out.remaining() < PUSH_BYTES_AHEAD
                && let Poll::Ready(push) = pushed.as_mut().poll(cx)
            {
                push.put(self.out);
                pushed.set(subscriber.next());
                cx.waker().wake_by_ref();
            }
            if self.out.remaining() < PUSH_BYTES_AHEAD {
                push::deliver(self.entry, self.out);
            }

            let is_open = self.context.clients.borrow().contains_key(&self.entry.session.borrow().id());
            match &mut self.socket {
                _ if !is_open || self.entry.session.borrow().login().needs_auth() => Interrupted::Closed.into(),
                Some(socket) => socket.poll(cx, self.context, self.entry, self.out),
                None => Poll::Pending,
            }
        });

        let timeout =
            async { if let Some(deadline) = deadline { sleep_until(deadline).await } else { pending().await } };
        tokio::select! {
            biased;
            reason = interrupted => Err(reason),
            () = timeout => Err(Interrupted::TimedOut),
            result = event => Ok(result),
        }
    }
}

/// Returns the command if it may block. No command blocks in a transaction.
#[inline]
pub(in crate::actors::connection) fn of<'a>(
    entry: &ConnectionState,
    parsed: &'a Incoming,
) -> Option<(&'static Command, &'a Op)> {
    let Ok((command, Parsed::Request(Request::One(op)))) = parsed else { return None };
    let blocks = command.may_block
        && !entry.transaction.borrow().is_open()
        && Blocking::parse(op, &mut generic::ArgRefs::new()).is_some();
    blocks.then_some((command, op))
}

/// Executes `CLIENT UNBLOCK`, whose arguments are valid, and returns its reply.
pub(super) fn unblock(context: &ConnectionContext, args: &[Bytes]) -> Parsed {
    let with_error = args.get(3).is_some_and(|reason| reason.eq_ignore_ascii_case(b"error"));
    let client = number::integer(&args[2]).and_then(|id| u64::try_from(id).ok());
    let found = client.is_some_and(|client| context.handles.services().blocked.unblock(client, with_error));
    Parsed::Session(SessionCommand::Answer(Value::Int(found.into())))
}
