//! Handshake messages.

use serde::{Deserialize, Serialize};

/// The connecting side's first message.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Hello<'a> {
    /// The cluster name, which must match the receiver's.
    pub cluster: &'a str,
    /// `None` for clients.
    pub peer: Option<PeerHello<'a>>,
}

/// The identity of a connecting peer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PeerHello<'a> {
    /// The dialling node.
    pub node: &'a str,
    /// The node's incarnation.
    pub incarnation: u64,
    /// The expected receiver. Any other node rejects the connection.
    pub expects: Option<&'a str>,
}

/// The accepting side's reply, which completes the handshake.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Welcome<'a> {
    /// The answering node.
    pub node: &'a str,
    /// The node's incarnation.
    pub incarnation: u64,
    /// Its clock, in Unix milliseconds.
    pub now_ms: u64,
}

/// The authentication exchange between `Hello` and `Welcome`, if the receiver requires one. Append-only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthMessage<'a> {
    /// The accepting side's challenge.
    Challenge(Nonce),
    /// A client's credentials. Both fields are empty if it has none.
    Login {
        /// Name of a user.
        user: &'a str,
        /// The plaintext password.
        #[serde(borrow, with = "serde_bytes")]
        password: &'a [u8],
    },
    /// A member's answer.
    Member {
        /// The ID of the cluster key.
        key: u32,
        /// The member's own nonce.
        nonce: Nonce,
        /// Proof that the member has the key.
        proof: Proof,
    },
    /// Proof that the accepting side has the key. `Welcome` follows.
    Proven(Proof),
}

/// A random number that is used once.
pub type Nonce = [u8; 16];
/// An HMAC-SHA-256 that proves possession of a key.
pub type Proof = [u8; 32];
