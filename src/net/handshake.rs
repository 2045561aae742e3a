//! Runs the client side of the native handshake over a stream. [`Handshake`] implements the exchange.

use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Stream;
use crate::access::handshake::{AuthMethod, Handshake, HandshakeError, HandshakeInfo, Step};
use crate::protocol::native::PeerHello;
use crate::protocol::native::frame::{self, FrameError};

/// Maximum size of a handshake frame.
const WELCOME_BYTES_MAX: usize = 1024;

/// The handshake failed. No request was sent.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeFailure {
    /// The connection broke.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The server rejected the handshake or is not a valid node.
    #[error(transparent)]
    Unwelcome(#[from] HandshakeError),
    /// The server replied with HTTP.
    #[error("it speaks HTTP: this looks like the admin port, not the main port")]
    Http,
}

impl From<FrameError> for HandshakeFailure {
    fn from(error: FrameError) -> Self {
        Self::Unwelcome(error.into())
    }
}

/// Performs the handshake with a node of `cluster`, authenticating with `pass`. A member identifies itself with `peer`.
/// Calls `sending` before each message, and leaves any bytes after the welcome in `buf`.
///
/// # Errors
/// See [`HandshakeFailure`].
pub async fn handshake(
    stream: &mut Stream,
    buf: &mut BytesMut,
    (pass, cluster, peer): (AuthMethod, &str, Option<PeerHello<'_>>),
    mut sending: impl FnMut(),
) -> Result<HandshakeInfo, HandshakeFailure> {
    let (mut greeting, hello) = Handshake::new(pass, cluster, peer);
    sending();
    // Defer a write error: the server may have sent a rejection before closing.
    let sent = stream.write_all(&hello).await;

    loop {
        let payload = loop {
            if buf.starts_with(b"HTTP") {
                return Err(HandshakeFailure::Http);
            }
            if buf.starts_with(b"-ERR") {
                return Err(HandshakeError::Text.into());
            }
            if let Some(payload) = frame::cut(buf, WELCOME_BYTES_MAX)? {
                break payload;
            }
            if stream.read_buf(buf).await? == 0 {
                sent?;
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
        };

        match greeting.take(&payload, rand::random)? {
            Step::Done(welcomed) => return Ok(welcomed),
            Step::Wait => {}
            Step::Send(answer) => {
                sending();
                stream.write_all(&answer).await?;
            }
        }
    }
}

#[doc(hidden)]
pub use super::deprecated::handshake::*;
