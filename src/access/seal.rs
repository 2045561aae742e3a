//! Encrypts and authenticates gossip datagrams, and rejects replays. See also `docs/internals/PROTOCOL.md`.
//!
//! ```text
//! offset  bytes  field
//!      0      3  magic "TRG"
//!      3      1  version, 2: sealed
//!      4      8  cluster fingerprint, little endian
//!     12      4  key ID, little endian
//!     16      8  session ID, random for each run of the sender
//!     24      8  sequence number in the session, little endian, from 1
//!     32      8  the sender's clock, Unix milliseconds, little endian
//!     40      n  the plain envelope after its fingerprint, encrypted
//!   40+n     16  tag
//! ```
//!
//! The cipher is ChaCha20-Poly1305 (RFC 8439) with the first 40 bytes as associated data. Each session has its own key,
//! the HMAC-SHA-256 of its ID under the gossip key, so sequence numbers are unique nonces.

use std::num::NonZeroUsize;

use lru::LruCache;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::hmac;

use super::keys::{ClusterKey, ClusterKeys};
use crate::protocol::datagram::{OPEN_BYTES, SEAL_BYTES, VERSION, VERSION_SEALED};

/// Length of the unencrypted header.
const HEAD_BYTES: usize = 40;
const TAG_BYTES: usize = 16;
const _: () = assert!(HEAD_BYTES - OPEN_BYTES + TAG_BYTES <= SEAL_BYTES, "the sealing overhead must fit in SEAL_BYTES");
/// Older datagrams from an unknown session are rejected as possible replays. Must exceed the clock skew.
const AGE_MS_MAX: u64 = 60_000;
/// Size of the replay window, in datagrams.
const WINDOW: u64 = 128;
/// Maximum number of tracked sessions.
const SENDERS_MAX: usize = 8 * 1024;

/// Why a datagram was rejected. No state was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The datagram is not sealed.
    #[error("datagram is not sealed: the sender has no cluster key")]
    Open,
    /// The key is unknown.
    #[error("datagram is sealed with an unknown key")]
    Key,
    /// Authentication failed.
    #[error("datagram is forged or corrupt")]
    Forged,
    /// The datagram is a duplicate or too old to check.
    #[error("datagram is a replay or too old")]
    Replayed,
}

/// Cipher and replay window for one sender's session.
struct SenderState {
    cipher: LessSafeKey,
    newest: u64,
    /// Bitmap of the last [`WINDOW`] sequence numbers. Bit 0 is the newest.
    seen: u128,
}

impl SenderState {
    /// Returns true if `number` is neither a duplicate nor older than the window.
    fn is_new(&self, number: u64) -> bool {
        match self.newest.checked_sub(number) {
            None => true,
            Some(back) => back < WINDOW && self.seen >> back & 1 == 0,
        }
    }

    fn record(&mut self, number: u64) {
        if let Some(ahead) = number.checked_sub(self.newest).filter(|ahead| *ahead > 0) {
            self.seen = if ahead < WINDOW { self.seen << ahead } else { 0 };
            self.newest = number;
        }
        self.seen |= 1 << (self.newest - number);
    }
}

/// Gossip encryption state of one node.
pub struct Seals {
    session_id: [u8; 8],
    sent: u64,
    /// The current key ID and sending cipher.
    own: Option<(u32, LessSafeKey)>,
    senders: LruCache<(u32, [u8; 8]), SenderState>,
}

fn cipher(key: &ClusterKey, session_id: [u8; 8]) -> LessSafeKey {
    let derived = hmac::sign(key.gossip(), &session_id);
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, derived.as_ref()).expect("both have 32 bytes"))
}

fn nonce(number: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&number.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}

fn number_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

impl Seals {
    /// Starts a session. `session_id` must be random.
    pub fn new(session_id: u64) -> Self {
        let senders = LruCache::new(NonZeroUsize::new(SENDERS_MAX).expect("the constant is nonzero"));
        Self { session_id: session_id.to_le_bytes(), sent: 0, own: None, senders }
    }

    /// Seals a plain envelope.
    pub fn seal(&mut self, keys: &ClusterKeys, now_ms: u64, open: &[u8]) -> Vec<u8> {
        let key = keys.first();
        if self.own.as_ref().is_none_or(|(id, _)| *id != key.id()) {
            self.own = Some((key.id(), cipher(key, self.session_id)));
        }
        let (_, cipher) = self.own.as_ref().expect("the cipher was set above");
        self.sent += 1;
        let mut sealed = Vec::with_capacity(open.len() + SEAL_BYTES);
        sealed.extend_from_slice(&open[..OPEN_BYTES]);
        sealed[3] = VERSION_SEALED;
        sealed.extend_from_slice(&key.id().to_le_bytes());
        sealed.extend_from_slice(&self.session_id);
        sealed.extend_from_slice(&self.sent.to_le_bytes());
        sealed.extend_from_slice(&now_ms.to_le_bytes());
        let mut body = open[OPEN_BYTES..].to_vec();
        let tag = cipher.seal_in_place_separate_tag(nonce(self.sent), Aad::from(&sealed[..]), &mut body);
        sealed.extend_from_slice(&body);
        sealed.extend_from_slice(tag.expect("a datagram is short").as_ref());
        sealed
    }

    /// Decrypts a datagram. Unrecognised input is returned unchanged for the decoder to reject.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn open(&mut self, keys: &ClusterKeys, now_ms: u64, sealed: &[u8]) -> Result<Vec<u8>, Refused> {
        match sealed.get(3) {
            Some(&VERSION) => return Err(Refused::Open),
            Some(&VERSION_SEALED) if sealed.len() >= HEAD_BYTES + TAG_BYTES => {}
            _ => return Ok(sealed.to_vec()),
        }

        let (head, body) = sealed.split_at(HEAD_BYTES);
        let id = u32::from_le_bytes(head[12..16].try_into().expect("four bytes"));
        let session_id = head[16..24].try_into().expect("eight bytes");
        let number = number_at(head, 24);
        let at_ms = number_at(head, 32);

        let key = keys.find(id).ok_or(Refused::Key)?;
        let known = self.senders.get(&(id, session_id));
        if known.is_some_and(|known| !known.is_new(number)) {
            return Err(Refused::Replayed);
        }

        let derived = known.is_none().then(|| cipher(key, session_id));
        let cipher = known.map(|known| &known.cipher).or(derived.as_ref()).expect("one or the other");
        let mut body = body.to_vec();
        let opened = cipher.open_in_place(nonce(number), Aad::from(head), &mut body).map_err(|_| Refused::Forged)?;
        let mut open = head[..OPEN_BYTES].to_vec();
        open[3] = VERSION;
        open.extend_from_slice(opened);

        // The timestamp can be trusted only after authentication.
        if let Some(cipher) = derived {
            if at_ms.saturating_add(AGE_MS_MAX) < now_ms {
                return Err(Refused::Replayed);
            }
            self.senders.put((id, session_id), SenderState { cipher, newest: 0, seen: 0 });
        }
        self.senders.get_mut(&(id, session_id)).expect("the sender is tracked").record(number);
        Ok(open)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::secrets::Secrets;
    use crate::protocol::datagram::{Kind, Stamp, encode};
    use proptest::prelude::*;

    fn keys(all: &[&str]) -> ClusterKeys {
        let cluster_keys = all.iter().map(|key| format!("{key:32}").into()).collect();
        ClusterKeys::new(&Secrets { cluster_keys, ..Secrets::default() }, &"a".parse().unwrap(), [0; 32]).unwrap()
    }

    fn envelope(text: &[u8]) -> Vec<u8> {
        encode(Stamp { cluster: 7, digest: 8, epoch: 9 }, Kind::Packet, text)
    }

    #[test]
    fn datagram_opens_once_with_the_right_key() {
        let ours = keys(&["one"]);
        let others = keys(&["two"]);
        let mut from = Seals::new(1);
        let mut to = Seals::new(2);
        let sealed = from.seal(&ours, 1_000, &envelope(b"secret"));
        assert!(!sealed.windows(6).any(|part| part == b"secret"));
        assert_eq!(to.open(&others, 1_000, &sealed), Err(Refused::Key));
        assert_eq!(to.open(&ours, 1_000, &sealed), Ok(envelope(b"secret")));
        assert_eq!(to.open(&ours, 1_000, &sealed), Err(Refused::Replayed));
        assert_eq!(to.open(&ours, 1_000, &envelope(b"secret")), Err(Refused::Open));
        // Unrecognised input is left to the decoder.
        assert_eq!(to.open(&ours, 1_000, b"hello"), Ok(b"hello".to_vec()));
    }

    #[test]
    fn tampering_is_detected() {
        let ours = keys(&["one"]);
        let mut from = Seals::new(1);
        let mut to = Seals::new(2);
        let sealed = from.seal(&ours, 1_000, &envelope(b"hi"));
        for at in 4..sealed.len() {
            let mut forged = sealed.clone();
            forged[at] ^= 1;
            let refused = if (12..16).contains(&at) { Refused::Key } else { Refused::Forged };
            assert_eq!(to.open(&ours, 1_000, &forged), Err(refused), "byte {at}");
        }
        assert_eq!(to.senders.len(), 0);
        assert!(to.open(&ours, 1_000, &sealed).is_ok());
    }

    #[test]
    fn old_datagram_from_unknown_session_is_rejected() {
        let ours = keys(&["one"]);
        let mut from = Seals::new(1);
        let [early, late] = [1_000, 2_000].map(|at| from.seal(&ours, at, &envelope(b"hi")));
        assert_eq!(Seals::new(2).open(&ours, 1_001 + AGE_MS_MAX, &early), Err(Refused::Replayed));
        // A known sender may have a slow clock or have been paused.
        let mut to = Seals::new(2);
        assert!(to.open(&ours, 1_000, &early).is_ok() && to.open(&ours, u64::MAX, &late).is_ok());
        // A future timestamp is accepted.
        assert!(Seals::new(3).open(&ours, 0, &late).is_ok());
    }

    #[test]
    fn rotation_loses_no_datagram() {
        let steps = [keys(&["one"]), keys(&["one", "two"]), keys(&["two", "one"]), keys(&["two"])];
        let mut a = Seals::new(1);
        let mut b = Seals::new(2);
        for pair in steps.windows(2) {
            let sealed = a.seal(&pair[0], 1, &envelope(b"old"));
            assert!(b.open(&pair[1], 1, &sealed).is_ok());
            let sealed = b.seal(&pair[1], 1, &envelope(b"new"));
            assert!(a.open(&pair[0], 1, &sealed).is_ok());
        }
    }

    proptest! {
        #[test]
        fn reordering_within_window_is_accepted(order in prop::collection::vec(0usize..200, 1..400)) {
            let ours = keys(&["one"]);
            let mut from = Seals::new(1);
            let mut to = Seals::new(2);
            let sent: Vec<Vec<u8>> = (0..200).map(|_| from.seal(&ours, 0, &envelope(b""))).collect();
            let mut taken = std::collections::BTreeSet::new();
            let mut newest = 0;
            for n in order {
                let is_taken = to.open(&ours, 0, &sent[n]).is_ok();
                prop_assert_eq!(is_taken, !taken.contains(&n) && n + WINDOW as usize > newest);
                newest = newest.max(n);
                if is_taken {
                    taken.insert(n);
                }
            }
        }

        #[test]
        fn random_bytes_never_authenticate(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let ours = keys(&["one"]);
            let sealed = [b"TRG\x02", &bytes[..]].concat();
            let mut to = Seals::new(2);
            prop_assert!(to.open(&ours, 0, &sealed).is_err() || sealed.len() < HEAD_BYTES + TAG_BYTES);
            let _ = to.open(&ours, 0, &bytes);
        }
    }
}
