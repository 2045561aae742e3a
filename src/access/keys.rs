//! Cluster keys, which authenticate members and encrypt gossip. During rotation a node has several: it sends with the
//! first and accepts any.

use std::fmt;

use argon2::Argon2;
use ring::hmac;

use crate::base::id::ClusterName;
use crate::config::secrets::{Secret, Secrets};
use crate::protocol::native::{Nonce, Proof};

/// Minimum key length. Keys are not stretched, so they must be too long to guess.
const KEY_CHARS_MIN: usize = 32;
/// Maximum number of configured keys.
const KEYS_MAX: usize = 8;

/// A cluster key is too short, or there are too many.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("expected 1 to {KEYS_MAX} cluster keys, each a line of at least {KEY_CHARS_MIN} random characters")]
pub struct BadKeys;

/// The ID and subkeys derived from one cluster key.
pub struct ClusterKey {
    id: u32,
    links: hmac::Key,
    gossip: hmac::Key,
}

impl ClusterKey {
    fn new(master: &[u8]) -> Self {
        let master = hmac::Key::new(hmac::HMAC_SHA256, master);
        let derive = |purpose: &str| hmac::sign(&master, purpose.as_bytes());
        let key = |purpose| hmac::Key::new(hmac::HMAC_SHA256, derive(purpose).as_ref());
        let id = derive("trellis key id").as_ref()[..4].try_into().expect("four bytes");
        Self { id: u32::from_le_bytes(id), links: key("trellis links"), gossip: key("trellis gossip") }
    }

    /// A public identifier for the key.
    pub fn id(&self) -> u32 {
        self.id
    }

    /// The subkey from which datagram keys are derived.
    pub fn gossip(&self) -> &hmac::Key {
        &self.gossip
    }
}

/// The cluster keys that a node accepts.
pub struct ClusterKeys(Vec<ClusterKey>);

impl fmt::Debug for ClusterKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|key| format!("{:08x}", key.id))).finish()
    }
}

impl ClusterKeys {
    /// Uses the configured keys, or else derives one from the password of the default user, who already has full
    /// access. That takes tens of milliseconds. With neither, uses the random key `random_key`, so no node can join.
    ///
    /// # Errors
    /// [`BadKeys`].
    pub fn new(secrets: &Secrets, cluster: &ClusterName, random_key: [u8; 32]) -> Result<Self, BadKeys> {
        Ok(Self::given(secrets)?.unwrap_or_else(|| match &secrets.password {
            Some(password) => Self::of_passwords(std::slice::from_ref(password), cluster),
            None => Self(vec![ClusterKey::new(&random_key)]),
        }))
    }

    /// Sends with the key of the first password, and accepts those of all.
    pub(crate) fn of_passwords(passwords: &[Secret], cluster: &ClusterName) -> Self {
        Self::derive(passwords, |password| ClusterKey::new(&key_from_password(password, cluster)))
    }

    /// Derives two keys from each secret. The first matches the secret as saved, the only form that earlier releases
    /// accept. The second admits members whose file differs only by a byte order mark.
    fn derive<'a>(secrets: impl IntoIterator<Item = &'a Secret>, key: impl Fn(&Secret) -> ClusterKey) -> Self {
        Self(secrets.into_iter().flat_map(|secret| [key(secret), key(&secret.toggle_bom())]).collect())
    }

    /// Returns the configured keys, if any.
    ///
    /// # Errors
    /// [`BadKeys`].
    pub fn given(secrets: &Secrets) -> Result<Option<Self>, BadKeys> {
        let given = &secrets.cluster_keys;
        if given.len() > KEYS_MAX || given.iter().any(|key| key.reveal().chars().count() < KEY_CHARS_MIN) {
            return Err(BadKeys);
        }
        Ok((!given.is_empty()).then(|| Self::derive(given, |key| ClusterKey::new(key.reveal().as_bytes()))))
    }

    /// The key used for sending.
    pub fn first(&self) -> &ClusterKey {
        &self.0[0]
    }

    /// Looks up a key by ID.
    pub fn find(&self, id: u32) -> Option<&ClusterKey> {
        self.0.iter().find(|key| key.id == id)
    }

    /// Returns true if this set accepts the sending key of `other`.
    pub fn knows(&self, other: &Self) -> bool {
        self.find(other.first().id).is_some()
    }
}

/// The passwords whose keys a node without a key file accepts after a reload. It changes the first, with which it
/// sends, only at the end of a rotation, when the other members accept the new one. Returns `None` if there was no
/// rotation.
pub(crate) fn rotate(accepted: &[Secret], current: &Secret, previous: Option<&Secret>) -> Option<Vec<Secret>> {
    let sending = accepted.first().filter(|first| Some(*first) == previous);
    let sending = sending.or(accepted.contains(current).then_some(current))?;
    let mut next = Vec::new();
    // Members that have yet to end the rotation still send with the old password.
    for password in [sending, current].into_iter().chain(previous).chain(accepted.first()) {
        if !next.contains(password) {
            next.push(password.clone());
        }
    }
    Some(next)
}

/// Derives a key with Argon2 to slow down password guessing.
fn key_from_password(password: &Secret, cluster: &ClusterName) -> [u8; 32] {
    let mut key = [0; 32];
    let salt = format!("trellis cluster {cluster}");
    Argon2::default()
        .hash_password_into(password.reveal().as_bytes(), salt.as_bytes(), &mut key)
        .expect("the lengths are valid");
    key
}

/// The side that makes a proof. A proof is not valid for the other side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The dialling side.
    Dials,
    /// The accepting side.
    Accepts,
}

impl ClusterKey {
    fn proof_of(&self, side: Side, nonces: [&Nonce; 2], message: &[u8]) -> hmac::Context {
        let mut mac = hmac::Context::with_key(&self.links);
        mac.update(match side {
            Side::Dials => b"dials",
            Side::Accepts => b"takes",
        });
        for nonce in &nonces {
            mac.update(*nonce);
        }
        mac.update(message);
        mac
    }

    /// Proves that `side` has the key, and authenticates its handshake message `message`. The accepting side's nonce comes
    /// first.
    pub fn prove(&self, side: Side, nonces: [&Nonce; 2], message: &[u8]) -> Proof {
        self.proof_of(side, nonces, message).sign().as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// Verifies a proof in constant time.
    pub fn is_proven(&self, side: Side, nonces: [&Nonce; 2], message: &[u8], proof: &Proof) -> bool {
        use subtle::ConstantTimeEq;
        self.prove(side, nonces, message).ct_eq(proof).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secrets(password: Option<&str>, keys: &[&str]) -> Secrets {
        let secret = |text: &str| Secret::from(text.to_owned());
        Secrets {
            password: password.map(secret),
            users: None,
            cluster_keys: keys.iter().copied().map(secret).collect(),
        }
    }

    fn keys(password: Option<&str>, keys: &[&str], cluster: &str, random_key: u8) -> ClusterKeys {
        ClusterKeys::new(&secrets(password, keys), &cluster.parse().unwrap(), [random_key; 32]).unwrap()
    }

    const ONE: &str = "one of at least thirty-two chars";
    const TWO: &str = "two of at least thirty-two chars";

    #[test]
    fn key_comes_from_file_or_password_or_is_random() {
        let of =
            |password, given: &[&str], cluster, random_key| keys(password, given, cluster, random_key).first().id();
        assert_eq!(of(None, &[ONE], "a", 1), of(Some("p"), &[ONE, TWO], "b", 2));
        assert_eq!(of(Some("p"), &[], "a", 1), of(Some("p"), &[], "a", 2));
        assert_ne!(of(Some("p"), &[], "a", 1), of(Some("q"), &[], "a", 1));
        assert_ne!(of(Some("p"), &[], "a", 1), of(Some("p"), &[], "b", 1));
        assert_ne!(of(None, &[], "a", 1), of(None, &[], "a", 2));
        assert_eq!(ClusterKeys::new(&secrets(None, &["short"]), &"a".parse().unwrap(), [0; 32]).unwrap_err(), BadKeys);
    }

    #[test]
    fn rotation_steps_are_compatible() {
        // Members are updated one at a time, so adjacent steps must be compatible.
        let steps: [&[&str]; 4] = [&[ONE], &[ONE, TWO], &[TWO, ONE], &[TWO]];
        for pair in steps.windows(2) {
            let [before, after] = [pair[0], pair[1]].map(|given| keys(None, given, "a", 0));
            assert!(before.knows(&after) && after.knows(&before), "{pair:?}");
        }
        assert!(!keys(None, &[ONE], "a", 0).knows(&keys(None, &[TWO], "a", 0)));
    }

    #[test]
    fn proof_covers_side_nonces_and_message() {
        let one = keys(None, &[ONE], "a", 0);
        let two = keys(None, &[TWO], "a", 0);
        let a = [1; 16];
        let b = [2; 16];
        let proof = one.first().prove(Side::Dials, [&a, &b], b"hello");
        assert!(one.first().is_proven(Side::Dials, [&a, &b], b"hello", &proof));
        assert!(!two.first().is_proven(Side::Dials, [&a, &b], b"hello", &proof));
        assert!(!one.first().is_proven(Side::Accepts, [&a, &b], b"hello", &proof));
        assert!(!one.first().is_proven(Side::Dials, [&b, &a], b"hello", &proof));
        assert!(!one.first().is_proven(Side::Dials, [&a, &b], b"hellO", &proof));
    }
}
