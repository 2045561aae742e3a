//! The I/O task of one peer link: dials, performs the handshake, carries frames and reports events to the replication
//! actor.

use std::cell::Cell;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use actix::{Addr, Message as ActixMessage};
use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::mpsc::UnboundedReceiver;

use super::Replication;
use crate::access::handshake::HandshakeError;
use crate::actors::paths::Dialer;
use crate::actors::runtime::clock::Clock;
use crate::base::id::NodeId;
use crate::base::limits::{CLOCK_AHEAD_MAX, FRAME_BYTES_MAX};
use crate::cluster::link::Moment;
use crate::cluster::paths::Path;
use crate::cluster::view::PeerIx;
use crate::net::Stream;
use crate::net::handshake::{HandshakeFailure, handshake};
use crate::net::shard_port::Shard;
use crate::net::write::write_chunks;
use crate::protocol::native::PeerHello;
use crate::protocol::native::assembly::Assembly;
use crate::protocol::native::frame::FrameError;

/// Frames handed to the actor at once, and joined into one write.
const FRAMES_PER_WRITE: usize = 256;
/// How long after a freeze the frames from before it may still be queued.
const QUEUED_MAX: Duration = Duration::from_millis(300);

/// The target and credentials of a link.
#[derive(Clone, Debug)]
pub(super) struct Dial {
    pub(super) dialer: Dialer,
    pub(super) shard: Shard,
    pub(super) clock: Clock,
    pub(super) address: SocketAddr,
    pub(super) path: Path,
    pub(super) expects: NodeId,
    pub(super) expects_incarnation: u64,
    pub(super) peer: PeerIx,
    pub(super) generation: u64,
}

/// The handshake has completed.
#[derive(ActixMessage)]
#[rtype(result = "()")]
pub(super) struct LinkUp {
    pub(super) peer: PeerIx,
    pub(super) generation: u64,
    /// The peer's Unix time, read before `at`.
    pub(super) their_ms: u64,
    pub(super) at: Moment,
}

/// The link has ended.
#[derive(ActixMessage)]
#[rtype(result = "()")]
pub(super) struct LinkDown {
    pub(super) peer: PeerIx,
    pub(super) generation: u64,
    pub(super) was_open: bool,
    pub(super) reason: String,
}

/// Frames have arrived.
#[derive(ActixMessage)]
#[rtype(result = "()")]
pub(super) struct LinkFrames {
    pub(super) peer: PeerIx,
    pub(super) generation: u64,
    pub(super) frames: Vec<Bytes>,
}

/// I/O progress shared with the replication actor.
#[derive(Debug, Default)]
pub(super) struct LinkActivity {
    /// The last activity seen from the peer.
    alive_at: Cell<Moment>,
    /// Bytes of frames that the kernel has taken.
    written: Cell<u64>,
}

impl LinkActivity {
    pub(super) fn alive_at(&self) -> Moment {
        self.alive_at.get()
    }

    pub(super) fn written(&self) -> u64 {
        self.written.get()
    }
}

/// The reason why a link closed. The outcome of requests in flight is unknown.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkEnd {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error("closed")]
    Closed,
    #[error("this node was frozen")]
    Frozen,
    #[error("peer violated the protocol")]
    Protocol,
    #[error("peer identity mismatch: unexpected node ID or incarnation")]
    IdentityMismatch,
}

impl From<HandshakeFailure> for LinkEnd {
    fn from(error: HandshakeFailure) -> Self {
        match error {
            HandshakeFailure::Io(error) => Self::Io(error),
            HandshakeFailure::Unwelcome(error) => Self::Handshake(error),
            HandshakeFailure::Http => Self::Protocol,
        }
    }
}

/// Runs the link to its end; dropping the sender of `frames` ends it.
pub(super) async fn run(
    dial: Dial,
    activity: Rc<LinkActivity>,
    frames: UnboundedReceiver<Bytes>,
    owner: Addr<Replication>,
) {
    let peer = dial.peer;
    let generation = dial.generation;
    match open(&dial).await {
        Ok(opened) => {
            owner.do_send(LinkUp { peer, generation, their_ms: opened.their_ms, at: dial.clock.uptime() });
            opened.run(dial, activity, frames, owner).await;
        }
        Err(end) => owner.do_send(LinkDown { peer, generation, was_open: false, reason: end.to_string() }),
    }
}

/// A connection that has completed its handshake.
pub(super) struct Opened {
    stream: Stream,
    rest: Assembly,
    pub(super) their_ms: u64,
}

impl Opened {
    /// Carries frames, and reports a failure to the owner.
    pub(super) async fn run(
        self,
        dial: Dial,
        activity: Rc<LinkActivity>,
        frames: UnboundedReceiver<Bytes>,
        owner: Addr<Replication>,
    ) {
        if let Err(end) = carry(self.stream, self.rest, frames, &dial, &activity, &owner).await {
            let peer = dial.peer;
            let generation = dial.generation;
            owner.do_send(LinkDown { peer, generation, was_open: true, reason: end.to_string() });
        }
    }
}

/// Connects and performs the handshake. Each step has its own timeout, so a hung peer fails after the first.
pub(super) async fn open(dial: &Dial) -> Result<Opened, LinkEnd> {
    let me = &dial.dialer.identity;
    let clock = dial.clock;
    let mut stream = dial.dialer.connect(dial.address, dial.path, dial.shard, Some(&dial.expects)).await?;
    let peer = PeerHello { node: me.node.as_str(), incarnation: me.incarnation, expects: Some(dial.expects.as_str()) };
    let hello = (me.pass(), me.cluster.as_str(), Some(peer));
    let mut rest = BytesMut::new();
    let deadline = Cell::new(clock.monotonic());
    let next_step = || deadline.set(clock.monotonic() + clock.round_trip.dial_timeout());
    next_step();
    let welcomed = {
        let mut steps = std::pin::pin!(handshake(&mut stream, &mut rest, hello, next_step));
        loop {
            match tokio::time::timeout_at(deadline.get(), &mut steps).await {
                Err(_) if clock.monotonic() < deadline.get() => {}
                Err(_) if clock.busy.blocked_at(dial.peer, clock.uptime()).is_some() => next_step(),
                result => break result.map_err(io::Error::from)??,
            }
        }
    };
    if welcomed.node != dial.expects.as_str() || welcomed.incarnation != dial.expects_incarnation {
        return Err(LinkEnd::IdentityMismatch);
    }
    clock.with_system_clocks(|clocks| {
        clocks.note_cluster_time(dial.peer, welcomed.incarnation, welcomed.now_ms, clock.uptime())
    });
    if welcomed.now_ms > clock.unix_ms() + CLOCK_AHEAD_MAX.as_millis() as u64 {
        clock.request_check();
    }
    Ok(Opened { stream, rest: Assembly::new(rest), their_ms: welcomed.now_ms })
}

async fn carry(
    stream: Stream,
    rest: Assembly,
    frames: UnboundedReceiver<Bytes>,
    dial: &Dial,
    activity: &Rc<LinkActivity>,
    owner: &Addr<Replication>,
) -> Result<(), LinkEnd> {
    let (from, to) = tokio::io::split(stream);
    let to = TrackedWriter { to, activity: activity.clone(), clock: dial.clock, waited: false };
    tokio::select! {
        biased;
        end = read(from, rest, dial, activity, owner) => end,
        end = write(to, frames, dial.clock) => end,
    }
}

async fn read(
    mut from: impl AsyncRead + Unpin,
    mut frames: Assembly,
    dial: &Dial,
    activity: &LinkActivity,
    owner: &Addr<Replication>,
) -> Result<(), LinkEnd> {
    loop {
        let mut arrived = Vec::new();
        while let Some(payload) = frames.cut(FRAME_BYTES_MAX)? {
            arrived.push(payload);
        }
        if !arrived.is_empty() {
            owner.do_send(LinkFrames { peer: dial.peer, generation: dial.generation, frames: arrived });
        }
        if from.read_buf(frames.read_target()).await? == 0 {
            return Err(LinkEnd::Closed);
        }
        // Any byte counts as activity, because a large frame may take longer than the silence timeout.
        activity.alive_at.set(dial.clock.uptime());
    }
}

async fn write(
    mut to: impl AsyncWrite + Unpin,
    mut frames: UnboundedReceiver<Bytes>,
    clock: Clock,
) -> Result<(), LinkEnd> {
    let mut chunks = Vec::with_capacity(FRAMES_PER_WRITE);
    let opened = clock.uptime();
    while frames.recv_many(&mut chunks, FRAMES_PER_WRITE).await > 0 {
        let now = clock.uptime();
        if clock.freezes().has_occurred_since(opened.max(now.saturating_sub(QUEUED_MAX)), now) {
            // These frames may carry requests that their clients have given up.
            return Err(LinkEnd::Frozen);
        }
        write_chunks(&mut to, &mut chunks).await?;
    }
    Ok(())
}

/// Tracks write progress. Only a write that had to wait shows that the peer is reading; any other merely filled the
/// kernel's buffer.
struct TrackedWriter<W> {
    to: W,
    activity: Rc<LinkActivity>,
    clock: Clock,
    waited: bool,
}

impl<W> TrackedWriter<W> {
    fn note(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        let waited = std::mem::replace(&mut self.waited, written.is_pending());
        let written = ready!(written)?;
        self.activity.written.set(self.activity.written.get() + written as u64);
        if waited {
            self.activity.alive_at.set(self.clock.uptime());
        }
        Poll::Ready(Ok(written))
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for TrackedWriter<W> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.to).poll_write(cx, buf);
        self.note(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.to).poll_write_vectored(cx, slices);
        self.note(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.to).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.to).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    #[tokio::test]
    async fn a_write_is_a_sign_of_life_only_if_it_had_to_wait() {
        let (near, mut far) = tokio::io::duplex(64);
        let activity = Rc::new(LinkActivity::default());
        let mut to = TrackedWriter { to: near, activity: activity.clone(), clock: Clock::os(), waited: false };
        to.write_all(&[1; 64]).await.expect("there is room");
        assert_eq!((activity.written(), activity.alive_at()), (64, Moment::ZERO), "nobody has read yet");
        let mut taken = [0; 64];
        let (wrote, read) = tokio::join!(to.write_all(&[2; 10]), far.read_exact(&mut taken));
        assert!(wrote.is_ok() && read.is_ok());
        assert_eq!(activity.written(), 74);
        assert!(activity.alive_at() > Moment::ZERO);
    }
}
