//! The native protocol handshake: hello, optional authentication, welcome. Members prove to each other that they have a
//! cluster key. Clients send a user name and password.

use std::sync::Arc;

use bytes::Bytes;

use super::keys::{ClusterKeys, Side};
use crate::config::secrets::Secret;
use crate::protocol::native::frame::{self, FrameError};
use crate::protocol::native::{AuthMessage, Hello, Message, Nonce, PREFACE, PeerHello, Proof, Welcome};

/// How the dialling side authenticates.
#[derive(Clone, Debug, Default)]
pub enum AuthMethod {
    /// No credentials.
    #[default]
    None,
    /// A client with a name and a password.
    Login(Arc<Login>),
    /// A member of the cluster.
    Member(Arc<ClusterKeys>),
}

/// A name and a password.
#[derive(Clone, Debug)]
pub struct Login {
    /// The user name.
    pub user: String,
    /// The password.
    pub password: Secret,
}

/// A failed handshake. No request was sent.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The node refused the connection.
    #[error("refused: {0}")]
    Refused(String),
    /// The peer did not prove that it has the cluster key.
    #[error("the peer does not prove that it is a member: check that it has the same --cluster-key-file")]
    Unproven,
    /// An unexpected message arrived.
    #[error("unexpected handshake message")]
    Strange,
    /// The peer replied with a RESP error.
    #[error("received a text reply: the port requires TLS (--tls-ca) or belongs to another server")]
    Text,
    /// An invalid frame arrived.
    #[error(transparent)]
    Frame(#[from] FrameError),
}

/// The result of a successful handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandshakeInfo {
    /// The node's ID.
    pub node: String,
    /// The node's incarnation.
    pub incarnation: u64,
    /// Its clock, in Unix milliseconds.
    pub now_ms: u64,
    /// Whether the node required authentication.
    pub was_challenged: bool,
}

/// The action to take after a frame.
#[derive(Debug)]
pub enum Step {
    /// Send these bytes and wait for the next frame.
    Send(Bytes),
    /// Wait for the next frame.
    Wait,
    /// The handshake is complete.
    Done(HandshakeInfo),
}

/// The accepting node's proof, stored until the welcome that it covers arrives.
#[derive(Debug)]
struct Proven {
    nonces: [Nonce; 2],
    proof: Option<Proof>,
}

/// Handshake state of the dialling side.
#[derive(Debug)]
pub struct Handshake {
    pass: AuthMethod,
    hello: Bytes,
    proven: Option<Proven>,
}

impl Handshake {
    /// Starts a handshake with a node of `cluster`. Also returns the first bytes to send.
    pub fn new(pass: AuthMethod, cluster: &str, peer: Option<PeerHello<'_>>) -> (Self, Vec<u8>) {
        let mut bytes = PREFACE.to_vec();
        frame::encode(&Message::Hello(Hello { cluster, peer }), &mut bytes);
        let hello = Bytes::copy_from_slice(&bytes[PREFACE.len() + frame::LENGTH_BYTES..]);
        (Self { pass, hello, proven: None }, bytes)
    }

    /// Processes a frame's payload. `nonce` must return a random value.
    ///
    /// # Errors
    /// [`HandshakeError`]; the connection must be closed.
    pub fn take(&mut self, payload: &[u8], nonce: impl FnOnce() -> Nonce) -> Result<Step, HandshakeError> {
        match (frame::decode(payload)?, &self.pass) {
            (Message::Refused { reason }, _) => Err(HandshakeError::Refused(reason.to_owned())),
            (Message::Proving(AuthMessage::Challenge(theirs)), pass) if self.proven.is_none() => {
                let ours = nonce();
                self.proven = Some(Proven { nonces: [theirs, ours], proof: None });
                Ok(Step::Send(frame::to_bytes(&Message::Proving(match pass {
                    AuthMethod::None => AuthMessage::Login { user: "", password: b"" },
                    AuthMethod::Login(login) => {
                        AuthMessage::Login { user: &login.user, password: login.password.reveal().as_bytes() }
                    }
                    AuthMethod::Member(keys) => {
                        let key = keys.first();
                        let proof = key.prove(Side::Dials, [&theirs, &ours], &self.hello);
                        AuthMessage::Member { key: key.id(), nonce: ours, proof }
                    }
                }))))
            }
            (Message::Proving(AuthMessage::Proven(proof)), AuthMethod::Member(_)) => {
                self.proven.as_mut().ok_or(HandshakeError::Strange)?.proof = Some(proof);
                Ok(Step::Wait)
            }
            (Message::Welcome(welcome), pass) => {
                if let AuthMethod::Member(keys) = pass {
                    let proven = self.proven.as_ref().and_then(|proven| Some((&proven.nonces, proven.proof.as_ref()?)));
                    let ([a, b], proof) = proven.ok_or(HandshakeError::Unproven)?;
                    if !keys.first().is_proven(Side::Accepts, [a, b], payload, proof) {
                        return Err(HandshakeError::Unproven);
                    }
                }
                let Welcome { node, incarnation, now_ms } = welcome;
                let was_challenged = self.proven.is_some();
                Ok(Step::Done(HandshakeInfo { node: node.to_owned(), incarnation, now_ms, was_challenged }))
            }
            _ => Err(HandshakeError::Strange),
        }
    }
}

/// Verifies that the sender of `hello` has `key`. If so, returns this node's proof and welcome frames.
pub fn welcome_member(
    keys: &ClusterKeys,
    (hello, ours): (&[u8], &Nonce),
    (key, theirs, proof): (u32, &Nonce, &Proof),
    welcome: Welcome<'_>,
) -> Option<Vec<u8>> {
    let key = keys.find(key)?;
    if !key.is_proven(Side::Dials, [ours, theirs], hello, proof) {
        return None;
    }
    let welcome = frame::to_bytes(&Message::Welcome(welcome));
    let proof = key.prove(Side::Accepts, [ours, theirs], &welcome[frame::LENGTH_BYTES..]);
    let mut bytes = frame::to_bytes(&Message::Proving(AuthMessage::Proven(proof))).to_vec();
    bytes.extend_from_slice(&welcome);
    Some(bytes)
}

#[doc(hidden)]
pub use super::deprecated::handshake::*;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::secrets::Secrets;
    use bytes::BytesMut;

    const WELCOME: Welcome<'static> = Welcome { node: "b", incarnation: 2, now_ms: 3 };

    fn keys(text: &str) -> Arc<ClusterKeys> {
        let cluster_keys = vec![format!("{text:32}").into()];
        let secrets = Secrets { cluster_keys, ..Secrets::default() };
        Arc::new(ClusterKeys::new(&secrets, &"a".parse().unwrap(), [0; 32]).unwrap())
    }

    fn payload(bytes: impl AsRef<[u8]>) -> Bytes {
        frame::cut(&mut BytesMut::from(bytes.as_ref()), 1024).unwrap().unwrap()
    }

    /// Runs a handshake between two members. The closure may tamper with the reply.
    fn meet(
        dials: &Arc<ClusterKeys>,
        accepts: &ClusterKeys,
        tamper: impl Fn(&mut Vec<u8>),
    ) -> Result<Step, HandshakeError> {
        let (mut greeting, hello) = Handshake::new(AuthMethod::Member(dials.clone()), "a", None);
        let challenge = frame::to_bytes(&Message::Proving(AuthMessage::Challenge([1; 16])));
        let Step::Send(proof) = greeting.take(&payload(challenge), || [2; 16])? else { panic!("no proof") };
        let proof = payload(proof);
        let Message::Proving(AuthMessage::Member { key, nonce, proof }) = frame::decode(&proof)? else {
            panic!("no proof")
        };
        let hello = payload(&hello[PREFACE.len()..]);
        let answer = welcome_member(accepts, (&hello, &[1; 16]), (key, &nonce, &proof), WELCOME);
        let mut answer = answer.ok_or(HandshakeError::Refused("unproven".into()))?;
        tamper(&mut answer);
        let mut answer = BytesMut::from(&answer[..]);
        let mut next = || frame::cut(&mut answer, 1024).unwrap().unwrap();
        assert!(matches!(greeting.take(&next(), || [0; 16])?, Step::Wait));
        greeting.take(&next(), || [0; 16])
    }

    #[test]
    fn members_must_share_a_key() {
        let one = keys("one");
        let two = keys("two");
        let welcomed = HandshakeInfo { node: "b".into(), incarnation: 2, now_ms: 3, was_challenged: true };
        assert!(matches!(meet(&one, &one, |_| {}), Ok(Step::Done(found)) if found == welcomed));
        assert!(matches!(meet(&one, &two, |_| {}), Err(HandshakeError::Refused(_))));
        // A relay cannot alter the welcome.
        let last = |answer: &mut Vec<u8>| *answer.last_mut().unwrap() += 1;
        assert!(matches!(meet(&one, &one, last), Err(HandshakeError::Unproven)));
    }

    #[test]
    fn member_rejects_welcome_without_proof() {
        let (mut greeting, _) = Handshake::new(AuthMethod::Member(keys("one")), "a", None);
        let welcome = payload(frame::to_bytes(&Message::Welcome(WELCOME)));
        assert!(matches!(greeting.take(&welcome, || [0; 16]), Err(HandshakeError::Unproven)));
        let (mut greeting, _) = Handshake::new(AuthMethod::Member(keys("one")), "a", None);
        greeting
            .take(&payload(frame::to_bytes(&Message::Proving(AuthMessage::Challenge([1; 16])))), || [2; 16])
            .unwrap();
        assert!(matches!(greeting.take(&welcome, || [0; 16]), Err(HandshakeError::Unproven)));
    }

    #[test]
    fn client_sends_credentials_only_when_challenged() {
        let login = Login { user: "ada".into(), password: "pw".to_owned().into() };
        for (pass, expected) in [
            (AuthMethod::None, AuthMessage::Login { user: "", password: b"" }),
            (AuthMethod::Login(Arc::new(login)), AuthMessage::Login { user: "ada", password: b"pw" }),
        ] {
            let (mut greeting, hello) = Handshake::new(pass, "a", None);
            assert!(!String::from_utf8_lossy(&hello).contains("ada"));
            let challenge = payload(frame::to_bytes(&Message::Proving(AuthMessage::Challenge([1; 16]))));
            let Ok(Step::Send(answer)) = greeting.take(&challenge, || [2; 16]) else { panic!("no answer") };
            assert_eq!(frame::decode(&payload(answer)).unwrap(), Message::Proving(expected));
            assert!(matches!(greeting.take(&challenge, || [2; 16]), Err(HandshakeError::Strange)), "once is enough");
            let welcome = payload(frame::to_bytes(&Message::Welcome(WELCOME)));
            assert!(matches!(greeting.take(&welcome, || [0; 16]), Ok(Step::Done(_))));
        }
    }
}
