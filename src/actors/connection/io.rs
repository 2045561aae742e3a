//! Socket I/O and flow control for RESP and memcached connections. Reading continues while replies are pending, up to
//! a limit, because clients may write a whole pipeline before they read.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;
use tokio_util::io::{poll_read_buf, poll_write_buf};

use super::flow::drain;
use super::services::reply_budget::{Backlog, BatchSize};
use super::{ConnectionContext, ConnectionState, READ_BYTES_FIRST, WaitState, push};
use crate::actors::runtime::admission::Share;
use crate::base::counters::Counter;
use crate::base::limits::{OUTPUT_BYTES_MAX, PUSH_BYTES_AHEAD, READ_CHUNK_BYTES, UNAUTHENTICATED_OUTPUT_BYTES_MAX};
use crate::commands::session::subscriptions::Pushed;
use crate::net::Stream;
use crate::protocol::resp::decode::Decoder;
use crate::protocol::resp::encode::ReplyBuf;

/// The error for a command that exceeds the remaining input budget. The connection closes, because the rest of the
/// command is still unread.
const INPUT_BUDGET_EXCEEDED: &str = "BUSY input buffer limit reached, nothing was done with this command";

/// The decoder interface that the I/O loop needs to handle partial commands.
pub(super) trait StreamDecoder {
    /// Bytes held outside the read buffer.
    fn held_bytes(&self) -> usize {
        0
    }
    /// Returns true if no partial command is buffered.
    fn is_idle(&self, buf: &BytesMut) -> bool;
    /// Returns the buffer for the next read.
    fn read_target<'a>(&'a mut self, buf: &'a mut BytesMut) -> &'a mut BytesMut {
        buf
    }
    /// Appends a connection-level error.
    fn put_error(out: &mut ReplyBuf, text: &str);
}

/// The buffers and flow control state of a connection with decoder `D`.
pub(super) struct IoState<D> {
    pub(super) decoder: D,
    pub(super) buf: BytesMut,
    pub(super) out: ReplyBuf,
    /// The current read size in bytes.
    chunk: usize,
    pub(super) share: Share,
    backlog: Rc<Backlog>,
    pub(super) batch_size: BatchSize,
    /// Bytes of queued transaction commands and subscription names.
    pub(super) queued: usize,
    /// Whether `buf` may hold complete commands that were deferred because the output is full.
    pub(super) has_deferred: bool,
    /// Maximum bytes of unread replies.
    unread_max: usize,
    /// When the client stopped reading pending replies.
    unread_since: Option<Instant>,
}

impl<D: StreamDecoder> IoState<D> {
    /// Creates the state for a new connection. `buf` holds any bytes already read.
    pub(super) async fn new(
        context: &ConnectionContext,
        entry: &ConnectionState,
        decoder: D,
        buf: BytesMut,
        out: ReplyBuf,
    ) -> Self {
        let _ = entry.waker.set(poll_fn(|cx| Poll::Ready(cx.waker().clone())).await);
        context.bytes_in.set(context.bytes_in.get() + buf.len() as u64);
        let share = Share::of(context.budget.clone());
        Self {
            decoder,
            buf,
            out,
            chunk: READ_BYTES_FIRST,
            share,
            backlog: entry.backlog.clone(),
            batch_size: BatchSize::FIRST,
            queued: 0,
            has_deferred: false,
            unread_max: OUTPUT_BYTES_MAX,
            unread_since: None,
        }
    }

    /// Switches to another protocol before any input has been decoded.
    pub(super) fn with_decoder<E>(self, decoder: E) -> IoState<E> {
        let Self {
            buf, out, chunk, share, backlog, batch_size, queued, has_deferred, unread_max, unread_since, ..
        } = self;
        IoState { decoder, buf, out, chunk, share, backlog, batch_size, queued, has_deferred, unread_max, unread_since }
    }

    /// Bytes of commands that are not complete.
    fn unfinished_bytes(&self) -> usize {
        self.buf.len() + self.decoder.held_bytes()
    }

    /// Updates the budgets and returns true if more replies may be buffered. Always true if the output is empty.
    pub(super) fn has_room(&self) -> bool {
        self.account();
        !self.out.has_remaining() || (self.out.remaining() < self.unread_max && self.backlog.has_room())
    }

    /// Updates the budgets. A value that is shared with the store counts too: it may be overwritten at any time.
    fn account(&self) {
        self.share.hold(self.unfinished_bytes() + self.queued);
        self.backlog.set(self.out.remaining().max(self.out.held_bytes()));
    }

    /// Returns true if every request has been answered and no request or transaction has begun.
    fn is_between_requests(&self, entry: &ConnectionState) -> bool {
        !self.out.has_remaining() && self.decoder.is_idle(&self.buf) && !entry.transaction.borrow().is_open()
    }

    /// Returns true if a partial command exceeds the free allowance while the input budget is exhausted.
    fn exceeds_input_budget(&self, context: &ConnectionContext) -> bool {
        !self.has_deferred && self.unfinished_bytes() > Share::FREE_BYTES && context.budget.is_used_up()
    }
}

/// Writes the remaining replies, discards remaining input and closes the connection.
pub(super) async fn finish<D: StreamDecoder>(
    context: &ConnectionContext,
    entry: &ConnectionState,
    mut stream: Stream,
    mut state: IoState<D>,
) -> io::Result<()> {
    state.buf = BytesMut::new();
    while state.out.has_remaining() {
        state.account();
        note_wait(context, entry, &mut state);
        match stream.write_buf(&mut state.out).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => note_written(context, entry, &mut state, written),
        }
    }
    // Shutdown can block, because TLS may still buffer the last replies.
    entry.wait_state.set(WaitState::Stalled { since: context.handles.clock.monotonic() });
    let _ = stream.shutdown().await;
    if context.handles.services().drain.is_closing() || entry.is_dismissed.get() {
        drain::linger(&mut stream).await;
    }
    Ok(())
}

/// The event that ended a wait for I/O.
enum IoEvent {
    Written(usize),
    Read(usize),
    Pushed(Pushed),
    /// The socket is not ready, but the node is draining or the reply budget has room again.
    Woken,
}

/// Waits for I/O progress. Returns false if the connection must close: at end of input, when the input budget is
/// exceeded, or between requests on a draining node or former master.
pub(super) async fn wait_for_io<D: StreamDecoder>(
    context: &ConnectionContext,
    entry: &ConnectionState,
    stream: &mut Stream,
    state: &mut IoState<D>,
) -> io::Result<bool> {
    let is_unauthenticated = entry.session.borrow().login().needs_auth();
    state.unread_max = if is_unauthenticated { UNAUTHENTICATED_OUTPUT_BYTES_MAX } else { OUTPUT_BYTES_MAX };

    loop {
        note_wait(context, entry, state);
        if state.buf.capacity() - state.buf.len() < state.chunk / 4 {
            state.buf.reserve(state.chunk);
        }
        // Allocate the buffer for a large value now, so that it counts towards the budget before it fills.
        let _ = state.decoder.read_target(&mut state.buf);

        let can_read = state.has_room() && !state.has_deferred;
        if state.exceeds_input_budget(context) {
            context.count(Counter::Busy);
            D::put_error(&mut state.out, INPUT_BUDGET_EXCEEDED);
            return Ok(false);
        }

        let is_closing = context.handles.services().drain.is_closing() || entry.is_dismissed.get();
        let closes = is_closing && state.is_between_requests(entry);
        let accepts_pushes = state.out.remaining() < PUSH_BYTES_AHEAD;
        let target = state.decoder.read_target(&mut state.buf);
        let space = target.capacity() - target.len();
        let mut pushed = pin!(entry.subscriber.next());

        // Poll manually, because a split stream takes a lock on every call.
        let first = poll_fn(|cx| {
            if state.out.remaining() < PUSH_BYTES_AHEAD {
                push::deliver(entry, &mut state.out);
            }
            if state.out.has_remaining()
                && let Poll::Ready(written) = poll_write(entry, stream, cx, &mut state.out)
            {
                return Poll::Ready(written.map(IoEvent::Written));
            }
            if can_read && let Poll::Ready(read) = poll_read_buf(Pin::new(&mut *stream), cx, target) {
                return Poll::Ready(read.map(IoEvent::Read));
            }
            if accepts_pushes && let Poll::Ready(pushed) = pushed.as_mut().poll(cx) {
                return Poll::Ready(Ok(IoEvent::Pushed(pushed)));
            }
            if closes || entry.is_woken.take() { Poll::Ready(Ok(IoEvent::Woken)) } else { Poll::Pending }
        });

        match first.await? {
            IoEvent::Written(0) => return Err(io::ErrorKind::WriteZero.into()),
            IoEvent::Written(written) => {
                note_written(context, entry, state, written);
                // Commands that were deferred while the output was full may now run.
                if !can_read {
                    return Ok(true);
                }
            }
            IoEvent::Read(read) => {
                context.bytes_in.set(context.bytes_in.get() + read as u64);
                if read == space {
                    state.chunk = (state.chunk * 4).min(READ_CHUNK_BYTES);
                }
                return Ok(read > 0);
            }
            IoEvent::Pushed(pushed) => pushed.put(&mut state.out),
            IoEvent::Woken => return Ok(!closes),
        }
    }
}

/// Writes as much as the stream accepts. Contiguous output, the common case, avoids setting up a vectored write.
fn poll_write(
    entry: &ConnectionState,
    stream: &mut Stream,
    cx: &mut Context<'_>,
    out: &mut ReplyBuf,
) -> Poll<io::Result<usize>> {
    let mut stream = Pin::new(stream);

    let unconfirmed = &entry.subscriber.unconfirmed;
    if let Some(limit) = unconfirmed.write_limit(cx) {
        if limit == 0 {
            return Poll::Pending;
        }
        let chunk = out.chunk();
        let written = ready!(stream.poll_write(cx, &chunk[..limit.min(chunk.len())]))?;
        out.advance(written);
        unconfirmed.note_written(written);
        return Poll::Ready(Ok(written));
    }

    if !out.is_one_piece() {
        return poll_write_buf(stream, cx, out);
    }
    let written = ready!(stream.as_mut().poll_write(cx, out.chunk()))?;
    out.advance(written);
    Poll::Ready(Ok(written))
}

/// Records write progress, the only event that resets the stall timer.
fn note_written<D: StreamDecoder>(
    context: &ConnectionContext,
    entry: &ConnectionState,
    state: &mut IoState<D>,
    written: usize,
) {
    context.bytes_out.set(context.bytes_out.get() + written as u64);
    entry.wait_state.set(WaitState::Processing);
    state.unread_since = None;
    state.backlog.note_progress();
    if !state.out.has_remaining() {
        state.out.clear();
    }
}

/// Updates the wait state. A continuing wait keeps its start time.
fn note_wait<D: StreamDecoder>(context: &ConnectionContext, entry: &ConnectionState, state: &mut IoState<D>) {
    let now = || context.handles.clock.monotonic();
    let bytes = state.unfinished_bytes();
    entry.is_counted.set(state.share.is_counted());
    entry.wait_state.set(match entry.wait_state.get() {
        _ if state.out.has_remaining() => WaitState::Stalled { since: *state.unread_since.get_or_insert_with(now) },
        WaitState::Request { since, .. } => WaitState::Request { since, bytes },
        _ if state.decoder.is_idle(&state.buf) => WaitState::Idle,
        _ => WaitState::Request { since: now(), bytes },
    });
}

impl StreamDecoder for Decoder {
    fn held_bytes(&self) -> usize {
        Self::held_bytes(self)
    }

    fn is_idle(&self, buf: &BytesMut) -> bool {
        Self::is_idle(self, buf)
    }

    fn read_target<'a>(&'a mut self, buf: &'a mut BytesMut) -> &'a mut BytesMut {
        Self::read_target(self, buf)
    }

    fn put_error(out: &mut ReplyBuf, text: &str) {
        out.push_error(text.as_bytes());
    }
}
