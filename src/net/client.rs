//! A minimal native protocol client for nodes that are not in the ring yet. Sends one request at a time, without
//! retries. The caller applies request timeouts.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::error::Elapsed;

use super::handshake::{HandshakeFailure, handshake};
use super::{Connector, Stream};
use crate::access::handshake::{AuthMethod, HandshakeError, HandshakeInfo};
use crate::base::limits::{FRAME_BYTES_MAX, READ_CHUNK_BYTES};
use crate::protocol::native::frame::{self, FrameError};
use crate::protocol::native::{Answer, Ask, Message};

/// A request error. The connection is unusable after any variant except `Failed`.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// Connecting failed. No request was sent.
    #[error("cannot connect: {0}")]
    Unreachable(#[source] io::Error),
    /// The connection broke. The request may have been applied.
    #[error("connection lost: {0}")]
    Lost(#[source] io::Error),
    /// The handshake was rejected, for example for a wrong cluster name or protocol version. No request was sent.
    #[error("refused: {0}")]
    Refused(String),
    /// The server violated the protocol. The request may have been applied.
    #[error("not the native protocol: {0}")]
    Protocol(String),
    /// The server replied with HTTP. No request was sent.
    #[error("it speaks HTTP: this looks like the admin port, not the main port")]
    Http,
    /// The request timed out and may have been applied.
    #[error("no answer in time")]
    Timeout(#[from] Elapsed),
    /// The node's error reply, which says whether the request was applied.
    #[error("{0}")]
    Failed(String),
}

impl From<FrameError> for ClientError {
    fn from(error: FrameError) -> Self {
        Self::Protocol(error.to_string())
    }
}

impl From<HandshakeFailure> for ClientError {
    fn from(error: HandshakeFailure) -> Self {
        match error {
            HandshakeFailure::Io(error) => Self::Lost(error),
            HandshakeFailure::Http => Self::Http,
            HandshakeFailure::Unwelcome(HandshakeError::Refused(reason)) => Self::Refused(reason),
            HandshakeFailure::Unwelcome(error @ HandshakeError::Unproven) => Self::Refused(error.to_string()),
            HandshakeFailure::Unwelcome(error) => Self::Protocol(error.to_string()),
        }
    }
}

/// A connection to one node.
#[derive(Debug)]
pub struct Client {
    /// The node's handshake response.
    pub welcomed: HandshakeInfo,
    stream: Stream,
    buf: BytesMut,
    frame_bytes_max: usize,
    last_request_id: u64,
}

impl Client {
    /// Connects to a node of `cluster` and authenticates with `pass`. `timeout` excludes the native handshake.
    ///
    /// # Errors
    /// Any variant except `Failed` and `Timeout`.
    pub async fn connect(
        connector: impl Into<Connector>,
        address: SocketAddr,
        (pass, cluster): (AuthMethod, &str),
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        let stream = connector.into().connect(address, None, timeout).await.map_err(ClientError::Unreachable)?;
        Self::over(stream, (pass, cluster)).await
    }

    /// Like [`Self::connect`], on an open connection.
    pub(crate) async fn over(mut stream: Stream, (pass, cluster): (AuthMethod, &str)) -> Result<Self, ClientError> {
        let mut buf = BytesMut::with_capacity(READ_CHUNK_BYTES);
        let welcomed = handshake(&mut stream, &mut buf, (pass, cluster, None), || {}).await?;
        Ok(Self { welcomed, stream, buf, frame_bytes_max: FRAME_BYTES_MAX, last_request_id: 0 })
    }

    /// Sets the maximum size of a response frame.
    #[must_use]
    pub fn with_frame_limit(self, bytes: usize) -> Self {
        Self { frame_bytes_max: bytes, ..self }
    }

    /// Sends a request and converts the response with `read`, which returns `None` for an unexpected response type.
    ///
    /// # Errors
    /// See [`ClientError`] for whether the request may have been applied.
    pub async fn ask<T>(&mut self, ask: Ask<'_>, read: impl FnOnce(Answer<'_>) -> Option<T>) -> Result<T, ClientError> {
        self.last_request_id += 1;
        let request = frame::to_bytes(&Message::Ask { id: self.last_request_id, ask });
        self.stream.write_all(&request).await.map_err(ClientError::Lost)?;
        match frame::decode(&self.frame().await?)? {
            Message::Answer { id, answer } if id == self.last_request_id => match answer {
                Answer::Failed(line) => Err(ClientError::Failed(line.to_owned())),
                answer => read(answer).ok_or_else(|| ClientError::Protocol("unexpected response type".into())),
            },
            Message::Refused { reason } => Err(ClientError::Refused(reason.to_owned())),
            _ => Err(ClientError::Protocol("an unexpected frame".into())),
        }
    }

    async fn frame(&mut self) -> Result<Bytes, ClientError> {
        loop {
            if let Some(payload) = frame::cut(&mut self.buf, self.frame_bytes_max)? {
                return Ok(payload);
            }
            self.buf.reserve(READ_CHUNK_BYTES);
            if self.stream.read_buf(&mut self.buf).await.map_err(ClientError::Lost)? == 0 {
                return Err(ClientError::Lost(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::{Listener, Net};
    use crate::protocol::native::{Hello, PREFACE, Welcome};

    /// A mock node that sends `script` to its first client, then reads until the client disconnects.
    async fn node(script: Vec<Message<'static>>) -> (SocketAddr, impl Future<Output = Vec<u8>>) {
        let listener = Net::Os.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.address().unwrap().unwrap();
        let serve = async move {
            let mut stream = Listener::accept(&listener).await.unwrap();
            for message in &script {
                stream.write_all(&frame::to_bytes(message)).await.unwrap();
            }
            let mut received = Vec::new();
            let _ = stream.read_to_end(&mut received).await;
            received
        };
        (address, serve)
    }

    async fn connect(address: SocketAddr) -> Result<Client, ClientError> {
        Client::connect(Net::Os, address, (AuthMethod::None, "trellis"), crate::base::test_cases::HANG_DEADLINE).await
    }

    async fn ping_against(script: Vec<Message<'static>>) -> Result<(), ClientError> {
        let (address, serve) = node(script).await;
        let ping = async {
            let mut client = connect(address).await?.with_frame_limit(64);
            client.ask(Ask::Ping, |answer| (answer == Answer::Pong).then_some(())).await
        };
        tokio::join!(ping, serve).0
    }

    const WELCOME: Message<'static> = Message::Welcome(Welcome { node: "a", incarnation: 1, now_ms: 1 });

    fn answer(id: u64, answer: Answer<'static>) -> Message<'static> {
        Message::Answer { id, answer }
    }

    #[tokio::test]
    async fn handshake_and_requests_round_trip() {
        let (address, serve) = node(vec![WELCOME, answer(1, Answer::Pong), answer(2, Answer::Count(7))]).await;
        let asked = async {
            let mut client = connect(address).await.unwrap();
            assert_eq!(client.welcomed.node, "a");
            client.ask(Ask::Ping, |_| Some(())).await.unwrap();
            let count = |answer: Answer<'_>| if let Answer::Count(n) = answer { Some(n) } else { None };
            client.ask(Ask::Count(&[]), count).await.unwrap()
        };
        let (count, received) = tokio::join!(asked, serve);
        assert_eq!(count, 7);
        let mut expected = PREFACE.to_vec();
        frame::encode(&Message::Hello(Hello { cluster: "trellis", peer: None }), &mut expected);
        frame::encode(&Message::Ask { id: 1, ask: Ask::Ping }, &mut expected);
        frame::encode(&Message::Ask { id: 2, ask: Ask::Count(&[]) }, &mut expected);
        assert_eq!(received, expected);
    }

    #[tokio::test]
    async fn failures_map_to_distinct_errors() {
        let refused = ping_against(vec![Message::Refused { reason: "another cluster name" }]).await;
        assert!(matches!(refused, Err(ClientError::Refused(reason)) if reason == "another cluster name"));
        let failed = ping_against(vec![WELCOME, answer(1, Answer::Failed("SHUTDOWN bye"))]).await;
        assert!(matches!(failed, Err(ClientError::Failed(line)) if line == "SHUTDOWN bye"));
        for script in [
            vec![answer(1, Answer::Pong)],
            vec![WELCOME, answer(2, Answer::Pong)],
            vec![WELCOME, answer(1, Answer::Done)],
            vec![WELCOME, answer(1, Answer::Reply(&[0; 65]))],
        ] {
            let result = ping_against(script.clone()).await;
            assert!(matches!(result, Err(ClientError::Protocol(_))), "{script:?}: {result:?}");
        }
    }

    #[tokio::test]
    async fn http_response_is_detected() {
        let listener = Net::Os.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.address().unwrap().unwrap();
        let serve = async {
            let mut stream = Listener::accept(&listener).await.unwrap();
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
            let _ = stream.read_to_end(&mut Vec::new()).await;
        };
        assert!(matches!(tokio::join!(connect(address), serve).0, Err(ClientError::Http)));
    }

    #[tokio::test]
    async fn closed_port_is_unreachable() {
        let (address, serve) = node(vec![]).await;
        // Closes the listener.
        drop(serve);
        assert!(matches!(connect(address).await, Err(ClientError::Unreachable(_))));
    }
}
