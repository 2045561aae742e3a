//! The messages with which members find paths to each other. See "Paths" in `docs/internals/PROTOCOL.md`.

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::native::encode_payload;

/// The first byte of a control connection or a leg. A [`Token`] follows.
pub(crate) const MARKER: u8 = 0xF6;
/// Answers a token once the connection may be used. Until then, the side that sent the token sends nothing more.
pub(crate) const READY: u8 = 1;
/// Maximum size of a message, or of a frame of the handshake.
pub(crate) const MESSAGE_BYTES_MAX: usize = 4096;

/// Matches a leg with its [`Message::Connect`]. It is random, and valid once.
pub(crate) type Token = [u8; 16];
/// The token of a control connection.
pub(crate) const CONTROL: Token = [0; 16];

/// A message of a control connection. Append only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Message {
    /// The gossip address of the dialling member. It is sent first.
    Address(SocketAddr),
    /// A packet for the receiver.
    Direct(Packet),
    /// A packet to relay to this member.
    To(SocketAddr, Packet),
    /// A packet relayed from this member.
    From(SocketAddr, Packet),
    /// Asks for a leg, which the member that dialled the control connection dials too. The receiver serves the leg on
    /// the thread of the store with index `shard`, or joins it to a leg of its own to `target`.
    Connect { token: Token, target: Option<SocketAddr>, shard: u16 },
}

/// What two members send each other, directly or through a relay. Append only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Packet {
    Ping(Probe),
    /// Returns the probe, with the number of UDP datagrams that have arrived from its sender.
    Pong(Probe, u64),
    /// A gossip datagram.
    Datagram(Bytes),
}

/// The sender's uptime, and the number of UDP datagrams that it has sent to the receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Probe {
    pub(crate) sent_us: u64,
    pub(crate) datagrams: u64,
}

impl Message {
    /// Encodes the message as a frame of the native protocol.
    pub(crate) fn frame(&self) -> Bytes {
        let payload = encode_payload(self);
        [&(payload.len() as u32).to_le_bytes()[..], &payload].concat().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::native::{decode_payload, frame};

    #[test]
    fn encoding_matches_golden_bytes() {
        let address = "10.0.0.1:5000".parse().unwrap();
        let probe = Probe { sent_us: 300, datagrams: 2 };
        let connect = [&[4][..], &[7; 16], b"\0\x03"].concat();
        let cases: [(Message, &[u8]); 5] = [
            (Message::Address(address), b"\0\0\x0a\0\0\x01\x88\x27"),
            (Message::Direct(Packet::Ping(probe)), b"\x01\0\xac\x02\x02"),
            (Message::To(address, Packet::Pong(probe, 9)), b"\x02\0\x0a\0\0\x01\x88\x27\x01\xac\x02\x02\x09"),
            (Message::From(address, Packet::Datagram("x".into())), b"\x03\0\x0a\0\0\x01\x88\x27\x02\x01x"),
            (Message::Connect { token: [7; 16], target: None, shard: 3 }, &connect),
        ];
        for (message, golden) in cases {
            let payload = frame::cut(&mut message.frame()[..].into(), MESSAGE_BYTES_MAX).unwrap().unwrap();
            assert_eq!(payload, golden);
            assert_eq!(decode_payload::<Message>(golden).unwrap(), message);
        }
    }
}
