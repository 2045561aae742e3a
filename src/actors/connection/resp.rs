//! The RESP connection loop: read, decode, execute, write. Reading continues while replies are pending, up to a limit,
//! because clients may write a whole pipeline before they read.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;
use tokio_util::io::{poll_read_buf, poll_write_buf};

use crate::actors::runtime::admission::Share;
use crate::base::counters::Counter;
use crate::base::limits::{OUTPUT_BYTES_MAX, PUSH_BYTES_AHEAD, READ_CHUNK_BYTES, STRANGER_OUTPUT_BYTES_MAX};
use crate::net::Stream;
use crate::protocol::resp::decode::Decoder;
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::subscriptions::Pushed;

use super::reply_budget::{Backlog, BatchSize};
use super::{Door, Entry, READ_BYTES_FIRST, Waits, drain, execute, login, pubsub};

/// The error for a command that exceeds the remaining input budget. The connection closes, because the rest of the
/// command is still unread.
const TOO_MUCH: &str = "BUSY input buffer limit reached, nothing was done with this command";

/// The decoder interface that the I/O loop needs to handle partial commands.
pub(super) trait Arriving {
    /// Bytes held outside the read buffer.
    fn held_bytes(&self) -> usize;
    /// Returns true if no partial command is buffered.
    fn is_idle(&self, buf: &BytesMut) -> bool;
    /// Returns the buffer for the next read.
    fn read_target<'a>(&'a mut self, buf: &'a mut BytesMut) -> &'a mut BytesMut;
    /// Appends a connection-level error.
    fn put_error(out: &mut ReplyBuf, text: &str);
}

impl Arriving for Decoder {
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

/// The buffers and flow control state of a connection with decoder `D`.
pub(super) struct Talk<D> {
    pub(super) decoder: D,
    pub(super) buf: BytesMut,
    pub(super) out: ReplyBuf,
    /// The current read size in bytes.
    chunk: usize,
    share: Share,
    backlog: Rc<Backlog>,
    pub(super) batch_size: BatchSize,
    /// Bytes of queued transaction commands and subscription names.
    queued: usize,
    /// Whether `buf` may hold complete commands that were deferred because the output is full.
    pub(super) left: bool,
    /// Maximum bytes of unread replies.
    unread_max: usize,
    /// When the client stopped reading pending replies.
    unread_since: Option<Instant>,
}

impl<D: Arriving> Talk<D> {
    /// Creates the state for a new connection. `buf` holds any bytes already read.
    pub(super) async fn new(door: &Door, entry: &Entry, decoder: D, buf: BytesMut, out: ReplyBuf) -> Self {
        let _ = entry.waker.set(poll_fn(|cx| Poll::Ready(cx.waker().clone())).await);
        door.bytes_in.set(door.bytes_in.get() + buf.len() as u64);
        let share = Share::of(door.budget.clone());
        Self {
            decoder,
            buf,
            out,
            chunk: READ_BYTES_FIRST,
            share,
            backlog: entry.backlog.clone(),
            batch_size: BatchSize::FIRST,
            queued: 0,
            left: false,
            unread_max: OUTPUT_BYTES_MAX,
            unread_since: None,
        }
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
    fn is_between_requests(&self, entry: &Entry) -> bool {
        !self.out.has_remaining() && self.decoder.is_idle(&self.buf) && !entry.transaction.borrow().is_open()
    }

    /// Returns true if a partial command exceeds the free allowance while the input budget is exhausted.
    fn asks_too_much(&self, door: &Door) -> bool {
        !self.left && self.unfinished_bytes() > Share::FREE_BYTES && door.budget.is_used_up()
    }
}

/// Serves the connection until the client disconnects, violates the protocol or sends `QUIT`.
pub(super) async fn serve(door: &Rc<Door>, entry: &Rc<Entry>, mut stream: Stream, buf: BytesMut) {
    entry.listening.allow();
    let decoder = Decoder::new(door.handles.settings.value_bytes_max);
    let out = ReplyBuf::new(entry.session.borrow().wire());
    let mut talk = Talk::new(door, entry, decoder, buf, out).await;
    while turn(door, entry, &mut talk).await {
        match exchange(door, entry, &mut stream, &mut talk).await {
            Ok(true) => {}
            Ok(false) => break,
            Err(_) => return,
        }
    }
    talk.decoder = Decoder::new(0);
    finish(door, entry, stream, talk).await;
}

/// Writes the remaining replies, discards remaining input and closes the connection.
pub(super) async fn finish<D: Arriving>(door: &Door, entry: &Entry, mut stream: Stream, mut talk: Talk<D>) {
    talk.buf = BytesMut::new();
    while talk.out.has_remaining() {
        talk.account();
        note_wait(door, entry, &mut talk);
        match stream.write_buf(&mut talk.out).await {
            Ok(written) if written > 0 => note_written(door, entry, &mut talk, written),
            _ => return,
        }
    }
    // Shutdown can block, because TLS may still buffer the last replies.
    entry.waits.set(Waits::Stalled { since: door.handles.clock.monotonic() });
    let _ = stream.shutdown().await;
    if door.handles.census.drain.is_closing() {
        drain::linger(&mut stream).await;
    }
}

/// Executes the complete commands in the buffer. Returns false if the connection must close.
async fn turn(door: &Rc<Door>, entry: &Rc<Entry>, talk: &mut Talk<Decoder>) -> bool {
    let mut commands = Vec::new();
    if talk.left && !talk.has_room() {
        return true;
    }
    loop {
        if drain::must_close(door, entry) {
            return false;
        }
        let ops_max = login::ops_max(entry, &mut talk.decoder).min(talk.batch_size.get());
        let decoded = talk.decoder.decode(&mut talk.buf, ops_max, &mut commands);
        let found = commands.len();
        if found > 0 {
            entry.waits.set(Waits::Us);
            let before = talk.out.remaining();
            let open = execute::batch(door, entry, &mut commands, &mut talk.out).await;
            talk.batch_size.adapt(found, talk.out.remaining().saturating_sub(before));
            talk.queued = entry.transaction.borrow().held_bytes() + entry.listening.held_bytes();
            if !open {
                return false;
            }
            pubsub::take(entry, &mut talk.out);
        }
        if let Err(error) = decoded {
            door.count(Counter::RespErrors);
            talk.out.push_value(&error.reply());
            return false;
        }
        talk.left = found == ops_max;
        if !talk.left || !talk.has_room() {
            return true;
        }
    }
}

/// The event that ended a wait for I/O.
enum First {
    Written(usize),
    Read(usize),
    Pushed(Pushed),
    /// The socket is not ready, but the node is draining or the reply budget has room again.
    Woken,
}

/// Waits for I/O progress. Returns false if the connection must close: at end of input, when the input budget is
/// exceeded, or between requests on a draining node.
pub(super) async fn exchange<D: Arriving>(
    door: &Door,
    entry: &Entry,
    stream: &mut Stream,
    talk: &mut Talk<D>,
) -> io::Result<bool> {
    let is_stranger = entry.session.borrow().login().is_stranger();
    talk.unread_max = if is_stranger { STRANGER_OUTPUT_BYTES_MAX } else { OUTPUT_BYTES_MAX };
    loop {
        note_wait(door, entry, talk);
        if talk.buf.capacity() - talk.buf.len() < talk.chunk / 4 {
            talk.buf.reserve(talk.chunk);
        }
        // Allocate the buffer for a large value now, so that it counts towards the budget before it fills.
        let _ = talk.decoder.read_target(&mut talk.buf);
        let room = talk.has_room() && !talk.left;
        if talk.asks_too_much(door) {
            door.count(Counter::Busy);
            D::put_error(&mut talk.out, TOO_MUCH);
            return Ok(false);
        }
        let closes = door.handles.census.drain.is_closing() && talk.is_between_requests(entry);
        let takes = talk.out.remaining() < PUSH_BYTES_AHEAD;
        let target = talk.decoder.read_target(&mut talk.buf);
        let space = target.capacity() - target.len();
        let mut pushed = pin!(entry.listening.next());
        // Poll manually, because a split stream takes a lock on every call.
        let first = poll_fn(|cx| {
            if talk.out.has_remaining()
                && let Poll::Ready(written) = poll_write(stream, cx, &mut talk.out)
            {
                return Poll::Ready(written.map(First::Written));
            }
            if room && let Poll::Ready(read) = poll_read_buf(Pin::new(&mut *stream), cx, target) {
                return Poll::Ready(read.map(First::Read));
            }
            if takes && let Poll::Ready(pushed) = pushed.as_mut().poll(cx) {
                return Poll::Ready(Ok(First::Pushed(pushed)));
            }
            if closes || entry.is_woken.take() { Poll::Ready(Ok(First::Woken)) } else { Poll::Pending }
        });
        match first.await? {
            First::Written(0) => return Err(io::ErrorKind::WriteZero.into()),
            First::Written(written) => {
                note_written(door, entry, talk, written);
                // Commands that were deferred while the output was full may now run.
                if !room {
                    return Ok(true);
                }
            }
            First::Read(read) => {
                door.bytes_in.set(door.bytes_in.get() + read as u64);
                if read == space {
                    talk.chunk = (talk.chunk * 4).min(READ_CHUNK_BYTES);
                }
                return Ok(read > 0);
            }
            First::Pushed(pushed) => pushed.put(&mut talk.out),
            First::Woken => return Ok(!closes),
        }
    }
}

/// Writes as much as the stream accepts. Contiguous output, the common case, avoids setting up a vectored write.
fn poll_write(stream: &mut Stream, cx: &mut Context<'_>, out: &mut ReplyBuf) -> Poll<io::Result<usize>> {
    let mut stream = Pin::new(stream);
    if !out.is_one_piece() {
        return poll_write_buf(stream, cx, out);
    }
    let written = ready!(stream.as_mut().poll_write(cx, out.chunk()))?;
    out.advance(written);
    Poll::Ready(Ok(written))
}

/// Records write progress, the only event that resets the stall timer.
fn note_written<D: Arriving>(door: &Door, entry: &Entry, talk: &mut Talk<D>, written: usize) {
    door.bytes_out.set(door.bytes_out.get() + written as u64);
    entry.waits.set(Waits::Us);
    talk.unread_since = None;
    talk.backlog.note_progress();
    if !talk.out.has_remaining() {
        talk.out.clear();
    }
}

/// Updates the wait state. A continuing wait keeps its start time.
fn note_wait<D: Arriving>(door: &Door, entry: &Entry, talk: &mut Talk<D>) {
    let now = || door.handles.clock.monotonic();
    let bytes = talk.unfinished_bytes();
    entry.is_counted.set(talk.share.is_counted());
    entry.waits.set(match entry.waits.get() {
        _ if talk.out.has_remaining() => Waits::Stalled { since: *talk.unread_since.get_or_insert_with(now) },
        Waits::Request { since, .. } => Waits::Request { since, bytes },
        _ if talk.decoder.is_idle(&talk.buf) => Waits::Idle,
        _ => Waits::Request { since: now(), bytes },
    });
}
