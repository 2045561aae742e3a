//! Opens, accepts and carries control connections. They use the TLS and the handshake of peer links.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use actix::Addr;
use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{Paths, Received, answer_timeout, legs};
use crate::access::handshake::welcome_member;
use crate::actors::runtime::clock::Clock;
use crate::actors::runtime::identity::Identity;
use crate::base::id::NodeId;
use crate::net::Stream;
use crate::net::handshake::handshake;
use crate::protocol::native::{
    AuthMessage, Hello, Message as Native, PREFACE, PeerHello, Welcome, decode_payload, frame,
};
use crate::protocol::paths::{CONTROL, MESSAGE_BYTES_MAX, Message, READY};

/// The handshake has at most this many steps after the TCP connection is open.
const STEPS_MAX: u32 = 4;

/// An authenticated control connection.
pub(super) struct Control {
    stream: Stream,
    buf: BytesMut,
    pub(super) node: NodeId,
    /// The member's gossip address, or the one that was dialled.
    pub(super) address: SocketAddr,
}

fn refusal(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason)
}

/// Checks the other side's certificate against the node ID that it has given.
fn certified(identity: &Identity, stream: &Stream, node: &str) -> io::Result<NodeId> {
    match node.parse() {
        Ok(id) if id != identity.node && identity.is_certified(stream, Some(node)) => Ok(id),
        _ => Err(refusal("the certificate does not match the node ID, or the ID is this node's own")),
    }
}

/// Connects to the member at `to`. `own` is this node's gossip address.
pub(super) async fn dial(identity: Identity, clock: Clock, own: SocketAddr, to: SocketAddr) -> io::Result<Control> {
    let step = answer_timeout(clock);
    let mut stream = legs::dial(identity.net, to, CONTROL, step).await?;
    let open = async {
        stream.read_u8().await?;
        let mut stream = identity.connector().secure(stream, None, step).await?;
        let mut buf = BytesMut::new();
        let me = PeerHello { node: identity.node.as_str(), incarnation: identity.incarnation, expects: None };
        let hello = (identity.pass(), identity.cluster.as_str(), Some(me));
        let welcomed = handshake(&mut stream, &mut buf, hello, || {}).await.map_err(refusal)?;
        let node = certified(&identity, &stream, &welcomed.node)?;
        stream.write_all(&Message::Address(own).frame()).await?;
        Ok(Control { stream, buf, node, address: to })
    };
    timeout(step * STEPS_MAX, open).await?
}

/// Performs the other half of [`dial`], after the token.
pub(super) async fn accept(identity: Identity, clock: Clock, mut stream: Stream) -> io::Result<Control> {
    let from = stream.peer_address().map(|from| from.to_string()).unwrap_or_default();
    let open = async {
        stream.write_u8(READY).await?;
        if let Some(tls) = &identity.tls {
            stream = tls.accept(stream).await.map_err(refusal)?;
        }
        let mut buf = BytesMut::new();
        let node = authenticate(&identity, clock, &mut stream, &mut buf).await?;
        let Ok(Message::Address(address)) = decode_payload(&read_frame(&mut stream, &mut buf).await?) else {
            return Err(refusal("expected the member's address"));
        };
        Ok(Control { stream, buf, node, address })
    };
    timeout(answer_timeout(clock) * STEPS_MAX, open).await?.inspect_err(|error| {
        if let Some(guard) = identity.guard.as_ref().filter(|_| error.kind() == ErrorKind::InvalidData) {
            guard.audit_refusal(&clock, &from, b"(a member)", &error.to_string());
        }
    })
}

async fn authenticate(
    identity: &Identity,
    clock: Clock,
    stream: &mut Stream,
    buf: &mut BytesMut,
) -> io::Result<NodeId> {
    let mut preface = [0; PREFACE.len()];
    stream.read_exact(&mut preface).await?;
    let hello = read_frame(stream, buf).await?;
    let node = match frame::decode(&hello) {
        Ok(Native::Hello(Hello { cluster, peer: Some(peer) }))
            if preface == PREFACE && cluster == identity.cluster.as_str() =>
        {
            certified(identity, stream, peer.node)?
        }
        _ => return Err(refusal("not a member of this cluster")),
    };

    let welcome = Welcome { node: identity.node.as_str(), incarnation: identity.incarnation, now_ms: clock.unix_ms() };
    let Some(guard) = &identity.guard else {
        return stream.write_all(&frame::to_bytes(&Native::Welcome(welcome))).await.map(|()| node);
    };

    let challenge = rand::random();
    stream.write_all(&frame::to_bytes(&Native::Proving(AuthMessage::Challenge(challenge)))).await?;
    let proven = match frame::decode(&read_frame(stream, buf).await?) {
        Ok(Native::Proving(AuthMessage::Member { key, nonce, proof })) => {
            welcome_member(&guard.keys(), (&hello, &challenge), (key, &nonce, &proof), welcome)
        }
        _ => None,
    };
    stream.write_all(&proven.ok_or_else(|| refusal("invalid cluster key"))?).await.map(|()| node)
}

async fn read_frame(from: &mut (impl AsyncRead + Unpin), buf: &mut BytesMut) -> io::Result<Bytes> {
    loop {
        if let Some(payload) = frame::cut(buf, MESSAGE_BYTES_MAX).map_err(refusal)? {
            return Ok(payload);
        }
        buf.reserve(MESSAGE_BYTES_MAX / 2);
        if from.read_buf(buf).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
}

impl Control {
    /// Carries messages until the connection fails, or the sender of `frames` is dropped.
    pub(super) async fn carry(self, id: u64, mut frames: mpsc::Receiver<Bytes>, owner: Addr<Paths>) -> io::Result<()> {
        let Self { stream, mut buf, address, .. } = self;
        let (mut from, mut to) = tokio::io::split(stream);
        let read = async {
            loop {
                let message = decode_payload(&read_frame(&mut from, &mut buf).await?).map_err(refusal)?;
                // Waiting for the actor bounds its mailbox.
                owner.send(Received { from: address, id, message }).await.map_err(io::Error::other)?;
            }
        };
        let write = async {
            while let Some(frame) = frames.recv().await {
                to.write_all(&frame).await?;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            end = write => end,
            end = read => end,
        }
    }
}
