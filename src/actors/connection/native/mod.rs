//! Handshake and I/O loops for native connections from peers and clients.
//!
//! Frames are handled concurrently (see `peer`), so that a request waiting for a quorum does not delay later
//! acknowledgements. Reading stops while too much work or output is pending. The connections actor enforces read and
//! write timeouts.

mod auth;
mod backup;
mod blob_requests;
mod direct;
mod frame_limits;
mod groups;
mod locks;
mod moving;
mod peer;
mod peer_requests;
mod repair;
mod replica;
mod response_queue;
mod watch;

use std::borrow::Cow;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

use self::response_queue::ResponseQueue;
use super::{ConnectionContext, ConnectionState, Role, WaitState};
use crate::actors::runtime::wait::wait_until;
use crate::base::counters::Counter;
use crate::base::id::ClusterName;
use crate::base::limits::{
    BLOCKED_MAX, CLIENT_INFLIGHT_FRAMES_MAX, FRAME_BYTES_MAX, HELLO_MAX, HUGE_VALUE_BYTES, LOGIN_MAX,
    PASSWORD_BYTES_MAX,
};
use crate::cluster::features::UPGRADE_PATH;
use crate::net::Stream;
use crate::net::write::write_chunks_noting;
use crate::protocol::native::assembly::Assembly;
use crate::protocol::native::frame::{self, FrameError};
use crate::protocol::native::{Answer, AuthMessage, Message, OTHER_CLUSTER, PREFACE, VERSION, Welcome};

/// Maximum size of a handshake frame, including a password.
const HELLO_BYTES_MAX: usize = 1024 + PASSWORD_BYTES_MAX;
/// Minimum interval per arbiter between log lines about failed connections, so that a client cannot fill the disk.
const REFUSAL_LOG_EVERY: Duration = Duration::from_secs(10);
/// Maximum frames in flight from one peer. Reading stops at this limit.
const PEER_INFLIGHT_FRAMES_MAX: usize = 64 * 1024;
/// How often a peer is told that a large frame of its own is arriving.
const PROGRESS_EVERY: Duration = Duration::from_millis(80);

/// How long and how often to check for the features of a peer that has just started.
const FEATURES_WAIT_MAX: Duration = Duration::from_millis(500);
const FEATURES_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The reason for closing a connection early.
enum CloseReason {
    Hangup,
    Broken(FrameError),
    Rejected(Cow<'static, str>),
}

impl From<std::io::Error> for CloseReason {
    fn from(_: std::io::Error) -> Self {
        Self::Hangup
    }
}

impl From<FrameError> for CloseReason {
    fn from(error: FrameError) -> Self {
        Self::Broken(error)
    }
}

/// Serves the connection until it closes.
pub(super) async fn serve(
    context: &Rc<ConnectionContext>,
    entry: &Rc<ConnectionState>,
    mut stream: Stream,
    mut buf: BytesMut,
) {
    entry.wait_state.set(WaitState::Request { since: context.handles.clock.monotonic(), bytes: 0 });
    let handshake_timeout = if entry.is_member.get() { context.handles.clock.allow(HELLO_MAX, 2) } else { LOGIN_MAX };
    let outcome = tokio::time::timeout(handshake_timeout, handshake(context, entry, &mut stream, &mut buf)).await;
    let outcome = outcome.unwrap_or(Err(CloseReason::Rejected("handshake timed out".into())));

    let reason = match outcome {
        Ok(()) if entry.is_peer() && context.router.is_on_io_thread() => {
            return moving::to_data_thread(context, stream, buf);
        }
        Ok(()) => return serve_frames(context, entry, stream, buf).await,
        Err(CloseReason::Hangup) => return,
        Err(CloseReason::Rejected(reason)) => {
            context.count(Counter::NativeStrangers);
            reason.into_owned()
        }
        Err(CloseReason::Broken(error)) => {
            context.count(Counter::NativeErrors);
            error.to_string()
        }
    };

    if log_due(&context.refusal_logged, context.handles.clock.monotonic()) {
        tracing::warn!(from = ?stream.peer_address(), reason, "native connection refused");
    }
    refuse(&mut stream, &reason).await;
}

/// Serves the connection after its handshake.
async fn serve_frames(context: &Rc<ConnectionContext>, entry: &Rc<ConnectionState>, stream: Stream, buf: BytesMut) {
    if let Err(CloseReason::Broken(error)) = run_io(context, entry, stream, buf).await {
        context.count(Counter::NativeErrors);
        if log_due(&context.refusal_logged, context.handles.clock.monotonic()) {
            tracing::warn!(client = entry.session.borrow().id(), %error, "native connection closed");
        }
    }
}

async fn refuse(stream: &mut Stream, reason: &str) {
    let _ = stream.write_all(&frame::to_bytes(&Message::Refused { reason })).await;
    let _ = stream.shutdown().await;
}

/// Returns true, and records the time, if the rate limit allows a log line.
fn log_due(last: &Cell<Option<Instant>>, now: Instant) -> bool {
    let due = last.get().is_none_or(|at| now - at >= REFUSAL_LOG_EVERY);
    if due {
        last.set(Some(now));
    }
    due
}

async fn handshake(
    context: &Rc<ConnectionContext>,
    entry: &ConnectionState,
    stream: &mut Stream,
    buf: &mut BytesMut,
) -> Result<(), CloseReason> {
    while buf.len() < PREFACE.len() {
        if !PREFACE.starts_with(buf) || stream.read_buf(buf).await? == 0 {
            break;
        }
    }
    let same = buf.iter().zip(PREFACE).take_while(|(a, b)| **a == *b).count();
    if same < PREFACE.len() {
        let is_version = same == PREFACE.len() - 1 && buf.len() > same;
        let reason = if is_version { OTHER_VERSION } else { "not the native protocol" };
        return Err(CloseReason::Rejected(reason.into()));
    }
    buf.advance(PREFACE.len());

    let payload = read_handshake_frame(stream, buf).await?;
    let Message::Hello(hello) = frame::decode(&payload)? else {
        return Err(CloseReason::Rejected("expected a hello frame".into()));
    };

    let identity = &context.handles.identity;
    if hello.cluster != identity.cluster.as_str() {
        let reason = other_cluster(hello.cluster, &identity.cluster);
        if hello.peer.is_none() && hello.cluster == ClusterName::standard().as_str() {
            // `trellis-cli` learns the name from this refusal, so it is not logged.
            refuse(stream, &reason).await;
            return Err(CloseReason::Hangup);
        }
        return Err(CloseReason::Rejected(reason.into()));
    }
    if hello.peer.as_ref().and_then(|peer| peer.expects).is_some_and(|expected| expected != identity.node.as_str()) {
        return Err(CloseReason::Rejected("unexpected node ID".into()));
    }

    let welcome = || Welcome { node: identity.node.as_str(), incarnation: identity.incarnation, now_ms: context.now() };
    let bytes = if entry.is_member.get() {
        frame::to_bytes(&Message::Welcome(welcome())).to_vec()
    } else {
        let nonce = rand::random();
        stream.write_all(&frame::to_bytes(&Message::Proving(AuthMessage::Challenge(nonce)))).await?;
        let answer = read_handshake_frame(stream, buf).await?;
        auth::authenticate_native(context, entry, &payload, &nonce, &answer, stream, welcome)
            .await
            .map_err(|why| CloseReason::Rejected(why.into()))?
    };

    if let Some(peer) = &hello.peer {
        check_release(context, peer.node, peer.incarnation).await?;
    }

    // Assign the role after authentication, so that unauthenticated connections cannot use up peer permits.
    let role = if hello.peer.is_some() { Role::Peer } else { Role::Client };
    if !entry.permit.set_role(role) {
        context.count(Counter::ConnectionsRefused);
        return Err(CloseReason::Rejected("connection limit reached".into()));
    }

    stream.write_all(&bytes).await?;
    entry.wait_state.set(WaitState::Processing);
    Ok(())
}

/// Rejects a peer unless it is known to run a supported release. Its `Hello` does not say.
async fn check_release(context: &ConnectionContext, node: &str, incarnation: u64) -> Result<(), CloseReason> {
    let is_admitted = || node.parse().is_ok_and(|id| context.handles.view.load().features.admits(&id, incarnation));
    let admitted = wait_until(FEATURES_POLL_INTERVAL, &is_admitted);
    let rejected = |_| {
        CloseReason::Rejected(
            format!("the peer has not reported its features yet. If this persists, {UPGRADE_PATH}").into(),
        )
    };
    tokio::time::timeout(context.handles.clock.allow(FEATURES_WAIT_MAX, 1), admitted).await.map_err(rejected)
}

/// Reads one handshake frame.
async fn read_handshake_frame(stream: &mut Stream, buf: &mut BytesMut) -> Result<Bytes, CloseReason> {
    loop {
        if let Some(payload) = frame::cut(buf, HELLO_BYTES_MAX)? {
            return Ok(payload);
        }
        if stream.read_buf(buf).await? == 0 {
            return Err(CloseReason::Hangup);
        }
    }
}

/// Describes a cluster name mismatch with both names. An invalid name is not echoed.
fn other_cluster(theirs: &str, ours: &ClusterName) -> String {
    match theirs.parse::<ClusterName>() {
        Ok(theirs) => format!("{OTHER_CLUSTER}: `{theirs}` where this is `{ours}`"),
        Err(_) => format!("{OTHER_CLUSTER}: none where this is `{ours}`"),
    }
}

const OTHER_VERSION: &str = "another version of the native protocol";
const _: () = assert!(VERSION == PREFACE[4], "the preface carries the version");

async fn run_io(
    context: &Rc<ConnectionContext>,
    entry: &Rc<ConnectionState>,
    stream: Stream,
    buf: BytesMut,
) -> Result<(), CloseReason> {
    let (from, to) = tokio::io::split(stream);
    let answers = Rc::new(ResponseQueue::new(if entry.is_peer() { None } else { Some(entry.backlog.clone()) }));
    let mut writing = std::pin::pin!(write(context, entry, to, &answers));

    let read = tokio::select! {
        biased;
        end = &mut writing => return end,
        end = read(context, entry, from, buf, &answers) => end,
    };

    match &read {
        Ok(()) => {}
        Err(CloseReason::Broken(error)) => {
            answers.send(frame::to_bytes(&Message::Refused { reason: &error.to_string() }))
        }
        Err(_) => return read,
    }

    // Write the remaining responses: the connection may be only half-closed.
    answers.close();
    let written = writing.await;
    read.and(written)
}

async fn read(
    context: &Rc<ConnectionContext>,
    entry: &Rc<ConnectionState>,
    mut from: impl AsyncReadExt + Unpin,
    buf: BytesMut,
    answers: &Rc<ResponseQueue>,
) -> Result<(), CloseReason> {
    let mut frames = Assembly::new(buf);
    let is_peer = entry.is_peer();
    let moved_ms = context.handles.clock.moved_ms();
    let mut answered_at = context.handles.clock.monotonic();
    let frames_max = if is_peer { PEER_INFLIGHT_FRAMES_MAX } else { CLIENT_INFLIGHT_FRAMES_MAX };

    loop {
        while answers.has_room(frames_max)
            && let Some(payload) = frames.cut(FRAME_BYTES_MAX)?
        {
            // Senders derive start deadlines from the time reported in the handshake. A clock step invalidates it.
            if context.handles.clock.moved_ms() != moved_ms {
                return Err(CloseReason::Hangup);
            }
            if !is_peer && entry.freeze.is_due(&context.handles.clock, context.handles.clock.monotonic()) {
                Box::pin(super::flow::freeze::check(context, entry, true)).await;
            }
            entry.wait_state.set(WaitState::Processing);
            peer::handle_frame(context, entry, payload, answers)?;
        }

        if !answers.has_room(frames_max) {
            entry.wait_state.set(WaitState::Processing);
            answers.progress().await;
            continue;
        }

        let now = || context.handles.clock.monotonic();
        entry.wait_state.set(next_wait(entry.wait_state.get(), frames.held_bytes(), answers.is_idle(), now));
        let read = tokio::select! {
            biased;
            read = from.read_buf(frames.read_target()) => read?,
            // A client's idle time starts at its last response.
            () = answers.progress(), if !is_peer => continue,
        };
        if read == 0 {
            while !answers.is_idle() {
                answers.progress().await;
            }
            return Ok(());
        }

        // On a slow link, the peer's pings wait behind a large frame. Unasked answers show that it is arriving.
        if is_peer
            && let WaitState::Request { since, .. } = entry.wait_state.get()
            && now() > since.max(answered_at) + PROGRESS_EVERY
        {
            answered_at = now();
            if frames.awaits_huge_frame() && answered_at < since + BLOCKED_MAX {
                context.handles.clock.note_transfer(since);
            }
            answers.send(frame::to_bytes(&Message::Answer { id: 0, answer: Answer::Pong }));
        }

        context.bytes_in.set(context.bytes_in.get() + read as u64);
        entry.session.borrow_mut().note("native", context.now());
    }
}

/// Returns the reader's next wait state, given `bytes` of a partial frame. A frame is timed from its first byte.
fn next_wait(before: WaitState, bytes: usize, is_idle: bool, now: impl FnOnce() -> Instant) -> WaitState {
    match before {
        _ if bytes == 0 && is_idle => WaitState::Idle,
        _ if bytes == 0 => WaitState::Processing,
        WaitState::Request { since, .. } => WaitState::Request { since, bytes },
        _ => WaitState::Request { since: now(), bytes },
    }
}

async fn write(
    context: &Rc<ConnectionContext>,
    entry: &Rc<ConnectionState>,
    mut to: impl AsyncWriteExt + Unpin,
    answers: &Rc<ResponseQueue>,
) -> Result<(), CloseReason> {
    let mut chunks = Vec::new();
    while answers.take(&mut chunks).await {
        let began = context.handles.clock.monotonic();
        let is_huge = chunks.iter().any(|it| it.len() >= HUGE_VALUE_BYTES);
        entry.stalled.set(Some(began));

        let wrote = |bytes: usize| {
            if is_huge && entry.is_peer() {
                context.handles.clock.note_progress(began);
            }
            answers.wrote(bytes);
            context.bytes_out.set(context.bytes_out.get() + bytes as u64);
            entry.stalled.set(Some(context.handles.clock.monotonic()));
        };
        write_chunks_noting(&mut to, &mut chunks, wrote).await?;
        entry.stalled.set(None);
    }

    // Shutdown can block, because TLS may still buffer the last response.
    entry.stalled.set(Some(context.handles.clock.monotonic()));
    to.shutdown().await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_logging_is_rate_limited() {
        let last = Cell::new(None);
        let start = Instant::now();
        let at = |ms| log_due(&last, start + Duration::from_millis(ms));
        assert_eq!([at(0), at(1), at(9_999), at(10_000), at(10_001)], [true, false, false, true, false]);
    }

    #[test]
    fn cluster_mismatch_echoes_only_valid_names() {
        let ours = "a".parse().unwrap();
        assert_eq!(other_cluster("b", &ours), "another cluster name: `b` where this is `a`");
        assert_eq!(other_cluster("b\n\u{1b}[2J", &ours), "another cluster name: none where this is `a`");
    }

    #[test]
    fn a_frame_that_trickles_in_is_timed_from_its_first_byte() {
        let began = Instant::now();
        let later = || began + Duration::from_secs(9);
        let first = next_wait(WaitState::Idle, 4, true, || began);
        assert_eq!(first, WaitState::Request { since: began, bytes: 4 });
        assert_eq!(next_wait(first, 5, true, later), WaitState::Request { since: began, bytes: 5 });
        // A complete frame resets the state, so the next frame gets a new start time.
        assert_eq!(next_wait(WaitState::Processing, 5, false, later), WaitState::Request { since: later(), bytes: 5 });
    }

    #[test]
    fn between_frames_a_client_waits_for_its_answers_or_is_idle() {
        let never = || unreachable!("no frame has started");
        assert_eq!(next_wait(WaitState::Processing, 0, false, never), WaitState::Processing);
        assert_eq!(next_wait(WaitState::Processing, 0, true, never), WaitState::Idle);
    }
}
