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
/// How long after a freeze of this process, as by `SIGSTOP`, the frames from before it may still be queued.
const QUEUED_MAX: Duration = Duration::from_millis(300);

/// The target and credentials of a link.
#[derive(Clone, Debug)]
pub(super) struct Dial {
    pub(super) dialer: Dialer,
    pub(super) shard: Shard,
    pub(super) clock: Clock,
    pub(super) address: SocketAddr,
    pub(super) path: Path,
    /// The node and incarnation that must answer at `address`.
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
    pub(super) peer_time: PeerTime,
}

/// A reading of the peer's clock.
#[derive(Clone, Copy)]
pub(super) struct PeerTime {
    pub(super) unix_ms: u64,
    /// This node's uptime by which the peer's clock had reached `unix_ms`.
    pub(super) received_at: Moment,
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
    let Dial { peer, generation, .. } = dial;
    match open(&dial).await {
        Ok(opened) => {
            let peer_time = PeerTime { unix_ms: opened.their_ms, received_at: dial.clock.uptime() };
            owner.do_send(LinkUp { peer, generation, peer_time });
            opened.run(dial, activity, frames, owner).await;
        }
        Err(end) => owner.do_send(LinkDown { peer, generation, was_open: false, reason: end.to_string() }),
    }
}

/// A connection that has completed its handshake.
pub(super) struct Opened {
    stream: Stream,
    /// The bytes that arrived after the handshake.
    input: Assembly,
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
        if let Err(end) = carry(self.stream, self.input, frames, &dial, &activity, &owner).await {
            let Dial { peer, generation, .. } = dial;
            owner.do_send(LinkDown { peer, generation, was_open: true, reason: end.to_string() });
        }
    }
}

/// Connects and performs the handshake. Each step has its own timeout, so a hung peer fails after the first.
pub(super) async fn open(dial: &Dial) -> Result<Opened, LinkEnd> {
    let identity = &dial.dialer.identity;
    let clock = dial.clock;
    let mut stream = dial.dialer.connect(dial.address, dial.path, dial.shard, Some(&dial.expects)).await?;

    let peer_hello = PeerHello {
        node: identity.node.as_str(),
        incarnation: identity.incarnation,
        expects: Some(dial.expects.as_str()),
    };
    let hello = (identity.pass(), identity.cluster.as_str(), Some(peer_hello));
    let mut input = BytesMut::new();

    let deadline = Cell::new(clock.monotonic());
    let restart_timeout = || deadline.set(clock.monotonic() + clock.round_trip.dial_timeout());
    restart_timeout();

    let welcomed = {
        let mut steps = std::pin::pin!(handshake(&mut stream, &mut input, hello, restart_timeout));
        loop {
            match tokio::time::timeout_at(deadline.get(), &mut steps).await {
                // The handshake has reached its next step, which moved the deadline.
                Err(_) if clock.monotonic() < deadline.get() => {}
                // The peer has reported a blocked thread, so it is slow but alive.
                Err(_) if clock.busy.blocked_at(dial.peer, clock.uptime()).is_some() => restart_timeout(),
                Err(elapsed) => return Err(LinkEnd::Io(elapsed.into())),
                Ok(result) => break result?,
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

    Ok(Opened { stream, input: Assembly::new(input), their_ms: welcomed.now_ms })
}

/// Reads and writes frames until either direction ends.
async fn carry(
    stream: Stream,
    input: Assembly,
    frames: UnboundedReceiver<Bytes>,
    dial: &Dial,
    activity: &Rc<LinkActivity>,
    owner: &Addr<Replication>,
) -> Result<(), LinkEnd> {
    let (reader, writer) = tokio::io::split(stream);
    let writer = TrackedWriter { inner: writer, activity: activity.clone(), clock: dial.clock, waited: false };

    tokio::select! {
        biased;
        end = read(reader, input, dial, activity, owner) => end,
        end = write(writer, frames, dial.clock) => end,
    }
}

async fn read(
    mut reader: impl AsyncRead + Unpin,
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

        let read_bytes = reader.read_buf(frames.read_target()).await?;
        if read_bytes == 0 {
            return Err(LinkEnd::Closed);
        }
        // Any byte counts as activity, because a large frame may take longer than the silence timeout.
        activity.alive_at.set(dial.clock.uptime());
    }
}

async fn write(
    mut writer: impl AsyncWrite + Unpin,
    mut frames: UnboundedReceiver<Bytes>,
    clock: Clock,
) -> Result<(), LinkEnd> {
    let mut chunks = Vec::with_capacity(FRAMES_PER_WRITE);
    let opened_at = clock.uptime();

    while frames.recv_many(&mut chunks, FRAMES_PER_WRITE).await > 0 {
        let now = clock.uptime();
        let queued_since = opened_at.max(now.saturating_sub(QUEUED_MAX));
        if clock.freezes().has_occurred_since(queued_since, now) {
            // These frames may carry requests that their clients have given up.
            return Err(LinkEnd::Frozen);
        }

        write_chunks(&mut writer, &mut chunks).await?;
    }
    Ok(())
}

/// Tracks write progress. Only a write that had to wait shows that the peer is reading; any other merely filled the
/// kernel's buffer.
struct TrackedWriter<W> {
    inner: W,
    activity: Rc<LinkActivity>,
    clock: Clock,
    waited: bool,
}

impl<W> TrackedWriter<W> {
    fn record_progress(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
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
        let written = Pin::new(&mut self.inner).poll_write(cx, buf);
        self.record_progress(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write_vectored(cx, slices);
        self.record_progress(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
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
        let mut to = TrackedWriter { inner: near, activity: activity.clone(), clock: Clock::os(), waited: false };
        to.write_all(&[1; 64]).await.expect("there is room");
        assert_eq!((activity.written(), activity.alive_at()), (64, Moment::ZERO), "nobody has read yet");
        let mut taken = [0; 64];
        let (wrote, read) = tokio::join!(to.write_all(&[2; 10]), far.read_exact(&mut taken));
        assert!(wrote.is_ok() && read.is_ok());
        assert_eq!(activity.written(), 74);
        assert!(activity.alive_at() > Moment::ZERO);
    }
}
