//! One multiplexed connection to a node. After the handshake, it matches responses to requests by ID until either side
//! closes or the node stops responding. Callers handle retries.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use super::{Options, clock};
use crate::base::limits::{CLIENT_INFLIGHT_FRAMES_MAX, FRAME_BYTES_MAX, READ_CHUNK_BYTES};
use crate::base::mutex::lock;
use crate::net::Stream;
use crate::net::client::ClientError;
use crate::net::handshake::handshake;
use crate::net::write::write_chunks_noting;
use crate::protocol::native::assembly::Assembly;
use crate::protocol::native::frame::{self, Call};
use crate::protocol::native::{Ask, Message};

/// Timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the handshake, once the client knows other nodes to fail over to.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// The client pings a node that has requests in flight and sends nothing for this long.
const PING_AFTER: Duration = Duration::from_millis(500);
/// The connection closes after this many consecutive silent intervals. The ping follows the first.
const SILENCES_MAX: u32 = 2;
/// Upper bound on the socket buffers of both sides. Writing more than this proves that the node is reading.
const KERNEL_BYTES_MAX: usize = 16 * 1024 * 1024;
/// A node must start a request within this time plus two round trips. After that, a request on a lost connection can be
/// retried elsewhere.
const BEGINS_WITHIN: Duration = Duration::from_millis(500);
/// Maximum requests in flight. A node stops reading at its own limit, so one slot stays free for the ping.
const REQUESTS_MAX: usize = CLIENT_INFLIGHT_FRAMES_MAX - 1;
/// Assumed minimum bandwidth, used to extend the start deadline of large requests.
const BYTES_PER_SEC_MIN: u64 = 8 * 1024 * 1024;

/// Why a request has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lost {
    /// The request was not sent.
    Unsent,
    /// The connection failed after the request was sent, so it may have been applied.
    Broken {
        /// After this time, the node does not start the request without consulting the other replicas.
        begins_until: Instant,
    },
}

/// An open connection, held by each caller that uses it. Dropping it closes the connection.
#[derive(Debug)]
pub(super) struct Link {
    shared: Arc<Shared>,
    /// A lower bound on the node's clock, in Unix milliseconds, at the given local instant.
    node_time_ms: (u64, Instant),
    begins_within: Duration,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// Wakes the writer when a frame is queued or the connection is closing.
    wake: Notify,
    permits: Arc<Semaphore>,
}

/// A permit for one request, held until the response arrives.
#[derive(Debug)]
pub(super) struct RequestPermit {
    _permit: OwnedSemaphorePermit,
}

/// A request in flight. It keeps its permit if the caller cancels, because the node is still processing it.
#[derive(Debug)]
struct Waiting {
    answer: oneshot::Sender<Result<Bytes, ()>>,
    _room: RequestPermit,
}

#[derive(Debug, Default)]
struct State {
    queue: VecDeque<(u64, Bytes)>,
    queued_bytes: usize,
    waiting: HashMap<u64, Waiting>,
    last_id: u64,
    /// The `Link` was dropped, so no callers remain.
    is_leaving: bool,
    is_closed: bool,
}

impl Shared {
    /// Closes the connection and fails all requests: queued ones as unsent, the others as possibly applied.
    fn close(&self) {
        self.permits.close();
        let mut state = lock(&self.state);
        state.is_closed = true;
        for (id, _) in std::mem::take(&mut state.queue) {
            if let Some(waiting) = state.waiting.remove(&id) {
                let _ = waiting.answer.send(Err(()));
            }
        }
        state.waiting.clear();
        drop(state);
        self.wake.notify_one();
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        lock(&self.shared.state).is_leaving = true;
        self.shared.wake.notify_one();
    }
}

impl Link {
    /// Connects to the node at `address` (`host:port`) and authenticates.
    pub(super) async fn dial(address: &str, options: &Options, handshake_max: Duration) -> Result<Self, ClientError> {
        let stream = options.connector.connect_by_name(address, CONNECT_TIMEOUT).await;
        tokio::time::timeout(handshake_max, Self::greet(stream.map_err(ClientError::Unreachable)?, options)).await?
    }

    async fn greet(mut stream: Stream, options: &Options) -> Result<Self, ClientError> {
        let pass = options.credentials.clone();
        let cluster = options.cluster.as_str();
        let mut sent_at = clock::now();
        let mut buf = BytesMut::with_capacity(READ_CHUNK_BYTES);
        let welcomed = handshake(&mut stream, &mut buf, (pass, cluster, None), || sent_at = clock::now()).await?;
        let node_time_ms = welcomed.now_ms;
        let now = clock::now();
        let room = Arc::new(Semaphore::new(REQUESTS_MAX));
        let shared = Arc::new(Shared { state: Mutex::default(), wake: Notify::new(), permits: room });
        tokio::spawn(run_connection(stream, buf, shared.clone()));
        let begins_within = BEGINS_WITHIN + 2 * now.saturating_duration_since(sent_at);
        Ok(Self { shared, node_time_ms: (node_time_ms, now), begins_within })
    }

    /// Whether requests can be sent.
    pub(super) fn is_open(&self) -> bool {
        !lock(&self.shared.state).is_closed
    }

    /// Returns the number of requests in flight.
    pub(super) fn in_flight(&self) -> usize {
        lock(&self.shared.state).waiting.len()
    }

    /// Returns a lower bound on the node's clock at `moment`. The transit time of the handshake reply is unknown.
    pub(super) fn node_time_ms(&self, moment: Instant) -> u64 {
        let (ms, at) = self.node_time_ms;
        let apart = |later: Instant, sooner: Instant| later.saturating_duration_since(sooner).as_millis() as u64;
        ms.saturating_add(apart(moment, at)).saturating_sub(apart(at, moment))
    }

    /// Waits for a request permit. Fails if the connection is closed.
    pub(super) async fn reserve(&self) -> Result<RequestPermit, Lost> {
        let permit = self.shared.permits.clone().acquire_owned().await;
        permit.map(|permit| RequestPermit { _permit: permit }).map_err(|_| Lost::Unsent)
    }

    /// Sends a request and returns the payload of the response frame.
    pub(super) async fn ask(&self, room: RequestPermit, call: &Call) -> Result<Bytes, Lost> {
        let (begins_until, answer) = {
            let mut state = lock(&self.shared.state);
            if state.is_closed {
                return Err(Lost::Unsent);
            }
            let way = (state.queued_bytes + call.bytes()) as u64 * 1000 / BYTES_PER_SEC_MIN;
            let begins_until = clock::now() + self.begins_within + Duration::from_millis(way);
            state.last_id += 1;
            let id = state.last_id;
            let frame = call.frame(id, self.node_time_ms(begins_until));
            state.queued_bytes += frame.len();
            state.queue.push_back((id, frame));
            let (sender, answer) = oneshot::channel();
            state.waiting.insert(id, Waiting { answer: sender, _room: room });
            (begins_until, answer)
        };
        self.shared.wake.notify_one();
        match answer.await {
            Ok(Ok(payload)) => Ok(payload),
            Ok(Err(())) => Err(Lost::Unsent),
            Err(_) => Err(Lost::Broken { begins_until }),
        }
    }
}

/// Closes the connection when its task ends, including at runtime shutdown.
struct CloseOnDrop(Arc<Shared>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Reads and writes frames until the connection ends.
async fn run_connection(stream: Stream, buf: BytesMut, shared: Arc<Shared>) {
    let _close_on_drop = CloseOnDrop(shared.clone());
    let (from, to) = tokio::io::split(stream);
    let progress = Notify::new();
    tokio::select! {
        () = read(from, buf, &shared, &progress) => {}
        _ = write(to, &shared, &progress) => {}
    }
}

async fn write(mut to: impl AsyncWriteExt + Unpin, shared: &Shared, progress: &Notify) -> io::Result<()> {
    let mut chunks = Vec::new();
    loop {
        let is_done = {
            let mut state = lock(&shared.state);
            state.queued_bytes = 0;
            for (id, frame) in std::mem::take(&mut state.queue) {
                // Skip cancelled requests. Pings have no entry in `waiting` and are always sent.
                let is_wanted = state.waiting.get(&id).is_some_and(|waiting| !waiting.answer.is_closed());
                if is_wanted || id == PING_ID {
                    chunks.push(frame);
                } else {
                    state.waiting.remove(&id);
                }
            }
            state.is_leaving
        };

        if chunks.is_empty() {
            if is_done {
                return to.shutdown().await;
            }
            shared.wake.notified().await;
            continue;
        }

        let mut written = 0;
        let wrote = |bytes: usize| {
            written += bytes;
            if written > KERNEL_BYTES_MAX {
                progress.notify_one();
            }
        };
        write_chunks_noting(&mut to, &mut chunks, wrote).await?;
    }
}

/// The request ID of pings. Their responses are discarded.
const PING_ID: u64 = 0;

async fn read(mut from: impl AsyncReadExt + Unpin, buf: BytesMut, shared: &Shared, progress: &Notify) {
    let mut frames = Assembly::new(buf);
    let mut silences = 0;
    loop {
        loop {
            match frames.cut(FRAME_BYTES_MAX) {
                Ok(Some(payload)) => match deliver_response(shared, payload) {
                    true => {}
                    // The frame is either the node's closing message or a protocol violation.
                    false => return,
                },
                Ok(None) => break,
                Err(_) => return,
            }
        }

        tokio::select! {
            read = from.read_buf(frames.read_target()) => match read {
                Ok(0) | Err(_) => return,
                Ok(_) => silences = 0,
            },
            () = progress.notified() => silences = 0,
            () = tokio::time::sleep(PING_AFTER) => {
                silences = if lock(&shared.state).waiting.is_empty() { 0 } else { silences + 1 };
                if silences >= SILENCES_MAX {
                    return;
                }
                if silences == 1 {
                    let ping = frame::to_bytes(&Message::Ask { id: PING_ID, ask: Ask::Ping });
                    lock(&shared.state).queue.push_back((PING_ID, ping));
                    shared.wake.notify_one();
                }
            }
        }
    }
}

/// Delivers a response to its caller. Returns false if the frame is not a response.
fn deliver_response(shared: &Shared, payload: Bytes) -> bool {
    let Some(id) = frame::answered_id(&payload) else { return false };
    let waiting = lock(&shared.state).waiting.remove(&id);
    if let Some(waiting) = waiting {
        let _ = waiting.answer.send(Ok(payload));
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::test_cases::HANG_DEADLINE;
    use crate::net::{Listener, Net};
    use crate::protocol::native::{Answer, PREFACE, Welcome};
    use futures_util::future::join_all;

    const WELCOME: Message<'static> = Message::Welcome(Welcome { node: "a", incarnation: 1, now_ms: 70_000 });

    /// Starts a node that writes `script` after its first read. Returns its address and task.
    async fn node(script: Vec<Vec<u8>>) -> (String, tokio::task::JoinHandle<()>) {
        let listener = Net::Os.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.address().unwrap().unwrap().to_string();
        let serve = tokio::spawn(async move {
            let mut stream = Listener::accept(&listener).await.unwrap();
            let mut buf = BytesMut::new();
            stream.read_buf(&mut buf).await.unwrap();
            for part in script {
                stream.write_all(&part).await.unwrap();
            }
            let _ = stream.read_to_end(&mut Vec::new()).await;
        });
        (address, serve)
    }

    async fn dial(address: &str) -> Result<Link, ClientError> {
        Link::dial(address, &Options::default(), HANG_DEADLINE).await
    }

    fn bytes(message: &Message<'_>) -> Vec<u8> {
        frame::to_bytes(message).to_vec()
    }

    fn pong(id: u64) -> Vec<u8> {
        bytes(&Message::Answer { id, answer: Answer::Pong })
    }

    fn ping() -> Call {
        Call::ask(&Ask::Ping)
    }

    #[tokio::test]
    async fn responses_are_matched_by_id() {
        let (address, serve) = node(vec![bytes(&WELCOME), pong(9), pong(2), pong(1)]).await;
        let link = dial(&address).await.unwrap();
        let (one, two) = tokio::join!(ask(&link), ask(&link));
        let id = |answer: Result<Bytes, Lost>| frame::answered_id(&answer.unwrap());
        assert_eq!((id(one), id(two)), (Some(1), Some(2)));
        assert_eq!(link.in_flight(), 0);
        // Dropping the link closes the connection, which ends the node's task.
        drop(link);
        serve.await.unwrap();
    }

    #[tokio::test]
    async fn each_handshake_failure_has_its_own_error() {
        async fn refusal(first: Vec<u8>) -> ClientError {
            let (address, _serve) = node(vec![first]).await;
            dial(&address).await.unwrap_err()
        }
        let refused = Message::Refused { reason: "another cluster name" };
        assert!(
            matches!(refusal(bytes(&refused)).await, ClientError::Refused(reason) if reason == "another cluster name")
        );
        assert!(matches!(refusal(b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec()).await, ClientError::Http));
        assert!(matches!(refusal(pong(1)).await, ClientError::Protocol(_)));
        let result = refusal(b"-ERR this port speaks TLS\r\n".to_vec()).await;
        assert!(matches!(&result, ClientError::Protocol(result) if result.contains("TLS")), "{result}");
        let absent = dial("127.0.0.1:1").await;
        assert!(matches!(absent, Err(ClientError::Unreachable(_))));
    }

    #[tokio::test]
    async fn a_broken_connection_fails_pending_and_new_requests() {
        // A frame that is not a response closes the connection.
        let (address, _serve) = node(vec![bytes(&WELCOME), bytes(&WELCOME)]).await;
        let link = dial(&address).await.unwrap();
        let lost = ask(&link).await;
        assert!(matches!(lost, Err(Lost::Broken { .. } | Lost::Unsent)), "{lost:?}");
        while link.is_open() {
            tokio::task::yield_now().await;
        }
        assert_eq!(ask(&link).await, Err(Lost::Unsent));
    }

    #[tokio::test]
    async fn an_unresponsive_node_is_disconnected() {
        let (address, _serve) = node(vec![bytes(&WELCOME)]).await;
        let link = dial(&address).await.unwrap();
        let sent_at = clock::now();
        assert!(matches!(ask(&link).await, Err(Lost::Broken { .. })));
        assert!(clock::now() - sent_at >= PING_AFTER * SILENCES_MAX);
    }

    #[tokio::test]
    async fn the_node_clock_estimate_is_a_lower_bound() {
        let (address, _serve) = node(vec![bytes(&WELCOME)]).await;
        let link = dial(&address).await.unwrap();
        let at = link.node_time_ms.1;
        let second = Duration::from_secs(1);
        assert_eq!([at - second, at, at + second].map(|moment| link.node_time_ms(moment)), [69_000, 70_000, 71_000]);
    }

    async fn ask(link: &Link) -> Result<Bytes, Lost> {
        link.ask(link.reserve().await?, &ping()).await
    }

    /// Starts a node that withholds responses until it is pinged. It disconnects at the frame limit, where a real node
    /// would stop reading and miss the ping.
    async fn busy_node() -> String {
        let listener = Net::Os.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.address().unwrap().unwrap().to_string();
        tokio::spawn(async move {
            let mut stream = Listener::accept(&listener).await.unwrap();
            let mut buf = BytesMut::new();
            let mut held = Vec::new();
            let mut is_pinged = false;
            while held.len() < CLIENT_INFLIGHT_FRAMES_MAX && stream.read_buf(&mut buf).await.is_ok_and(|read| read > 0)
            {
                if buf.starts_with(&PREFACE) {
                    let _ = buf.split_to(PREFACE.len());
                }
                while let Some(payload) = frame::cut(&mut buf, FRAME_BYTES_MAX).unwrap() {
                    match frame::decode(&payload).unwrap() {
                        Message::Hello(_) => stream.write_all(&bytes(&WELCOME)).await.unwrap(),
                        Message::Ask { id, .. } => {
                            is_pinged |= id == PING_ID;
                            held.push(id);
                        }
                        other => panic!("{other:?}"),
                    }
                }
                if is_pinged {
                    let pongs: Vec<u8> = held.drain(..).flat_map(pong).collect();
                    stream.write_all(&pongs).await.unwrap();
                }
            }
        });
        address
    }

    #[tokio::test]
    async fn a_saturated_node_stays_connected() {
        let link = dial(&busy_node().await).await.unwrap();
        let result = join_all((0..2 * CLIENT_INFLIGHT_FRAMES_MAX).map(|_| ask(&link))).await;
        assert!(result.iter().all(Result::is_ok), "{:?}", result.iter().find(|result| result.is_err()));
    }

    #[tokio::test]
    async fn a_cancelled_request_holds_its_permit_until_answered() {
        let link = dial(&busy_node().await).await.unwrap();
        let sent = async {
            while link.in_flight() < REQUESTS_MAX || !lock(&link.shared.state).queue.is_empty() {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            result = join_all((0..REQUESTS_MAX).map(|_| ask(&link))) => panic!("{result:?}"),
            () = sent => {}
        }
        assert!(tokio::time::timeout(Duration::ZERO, link.reserve()).await.is_err());
        assert!(ask(&link).await.is_ok());
        assert_eq!(link.in_flight(), 0);
    }
}
