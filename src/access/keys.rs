//! Keys that all members of a cluster have and nobody else: what proves a member to another, and what seals gossip. Several at a time while one
//! takes over from another: the first is used, any is taken. Tested below.

use std::fmt;

use argon2::Argon2;
use ring::hmac;

use crate::base::id::ClusterName;
use crate::config::secrets::{Secret, Secrets};
use crate::protocol::native::{Nonce, Proof};

/// Least length of a key as it is written: it is used without anything that would make guessing slow.
const KEY_CHARS_MIN: usize = 32;
/// Keys there may be at a time.
const KEYS_MAX: usize = 8;

/// Why keys of a cluster are refused.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("a key of the cluster is a line of at least {KEY_CHARS_MIN} random characters, and there are 1 to {KEYS_MAX}")]
pub struct BadKeys;

/// One key, and what is made of it.
pub struct ClusterKey {
    id: u32,
    links: hmac::Key,
    gossip: hmac::Key,
}

impl ClusterKey {
    fn new(master: &[u8]) -> Self {
        let master = hmac::Key::new(hmac::HMAC_SHA256, master);
        let made = |purpose: &str| hmac::sign(&master, purpose.as_bytes());
        let key = |purpose| hmac::Key::new(hmac::HMAC_SHA256, made(purpose).as_ref());
        let id = made("trellis key id").as_ref()[..4].try_into().expect("four bytes");
        Self { id: u32::from_le_bytes(id), links: key("trellis links"), gossip: key("trellis gossip") }
    }

    /// Names it without giving it away.
    pub fn id(&self) -> u32 {
        self.id
    }

    /// What keys of datagrams are made of.
    pub fn gossip(&self) -> &hmac::Key {
        &self.gossip
    }
}

/// See the file's head.
pub struct ClusterKeys(Vec<ClusterKey>);

impl fmt::Debug for ClusterKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|key| format!("{:08x}", key.id))).finish()
    }
}

impl ClusterKeys {
    /// Those that were given; else one made of the default user's password, who may do everything anyway; else `alone`, which is random: then
    /// nobody can join. Takes some hundredths of a second.
    ///
    /// # Errors
    /// [`BadKeys`].
    pub fn new(secrets: &Secrets, cluster: &ClusterName, alone: [u8; 32]) -> Result<Self, BadKeys> {
        Ok(Self::given(secrets)?.unwrap_or_else(|| match &secrets.password {
            Some(password) => Self::derive([password], |password| ClusterKey::new(&of_password(password, cluster))),
            None => Self(vec![ClusterKey::new(&alone)]),
        }))
    }

    /// Derives two keys from each secret. The first matches the secret as saved, the only form that earlier releases
    /// accept. The second admits members whose file differs only by a byte order mark.
    fn derive<'a>(secrets: impl IntoIterator<Item = &'a Secret>, key: impl Fn(&Secret) -> ClusterKey) -> Self {
        Self(secrets.into_iter().flat_map(|secret| [key(secret), key(&secret.toggle_bom())]).collect())
    }

    /// Those that were given, if any were.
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

    /// The one that is used.
    pub fn first(&self) -> &ClusterKey {
        &self.0[0]
    }

    /// The one of this id.
    pub fn find(&self, id: u32) -> Option<&ClusterKey> {
        self.0.iter().find(|key| key.id == id)
    }

    /// Whether any of theirs is used here.
    pub fn knows(&self, other: &Self) -> bool {
        self.find(other.first().id).is_some()
    }
}

/// Slow to make, because a password may be guessed.
fn of_password(password: &Secret, cluster: &ClusterName) -> [u8; 32] {
    let mut key = [0; 32];
    let salt = format!("trellis cluster {cluster}");
    Argon2::default()
        .hash_password_into(password.reveal().as_bytes(), salt.as_bytes(), &mut key)
        .expect("its lengths fit");
    key
}

/// Which side of a connection proves itself: a proof of one is none of the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// Who dialled.
    Dials,
    /// Who accepted.
    Accepts,
}

impl ClusterKey {
    fn proof_of(&self, side: Side, nonces: [&Nonce; 2], said: &[u8]) -> hmac::Context {
        let mut mac = hmac::Context::with_key(&self.links);
        mac.update(match side {
            Side::Dials => b"dials",
            Side::Accepts => b"takes",
        });
        nonces.iter().for_each(|nonce| mac.update(*nonce));
        mac.update(said);
        mac
    }

    /// Proves that a side has the key. `nonces` are those of who accepts and who dials, `said` is that side's greeting, which nobody can change
    /// then.
    pub fn prove(&self, side: Side, nonces: [&Nonce; 2], said: &[u8]) -> Proof {
        self.proof_of(side, nonces, said).sign().as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// Whether this is that proof.
    pub fn is_proven(&self, side: Side, nonces: [&Nonce; 2], said: &[u8], proof: &Proof) -> bool {
        use subtle::ConstantTimeEq;
        self.prove(side, nonces, said).ct_eq(proof).into()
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

    fn keys(password: Option<&str>, keys: &[&str], cluster: &str, alone: u8) -> ClusterKeys {
        ClusterKeys::new(&secrets(password, keys), &cluster.parse().unwrap(), [alone; 32]).unwrap()
    }

    const ONE: &str = "one of at least thirty-two chars";
    const TWO: &str = "two of at least thirty-two chars";

    #[test]
    fn members_share_a_key_by_file_or_by_password_and_else_nobody_does() {
        let of = |password, given: &[&str], cluster, alone| keys(password, given, cluster, alone).first().id();
        assert_eq!(of(None, &[ONE], "a", 1), of(Some("p"), &[ONE, TWO], "b", 2));
        assert_eq!(of(Some("p"), &[], "a", 1), of(Some("p"), &[], "a", 2));
        assert_ne!(of(Some("p"), &[], "a", 1), of(Some("q"), &[], "a", 1));
        assert_ne!(of(Some("p"), &[], "a", 1), of(Some("p"), &[], "b", 1));
        assert_ne!(of(None, &[], "a", 1), of(None, &[], "a", 2));
        assert_eq!(ClusterKeys::new(&secrets(None, &["short"]), &"a".parse().unwrap(), [0; 32]).unwrap_err(), BadKeys);
    }

    #[test]
    fn one_key_takes_over_from_another_while_members_go_on_talking() {
        // Each step on one member at a time; all that are between two steps know each other.
        let steps: [&[&str]; 4] = [&[ONE], &[ONE, TWO], &[TWO, ONE], &[TWO]];
        for pair in steps.windows(2) {
            let [before, after] = [pair[0], pair[1]].map(|given| keys(None, given, "a", 0));
            assert!(before.knows(&after) && after.knows(&before), "{pair:?}");
        }
        assert!(!keys(None, &[ONE], "a", 0).knows(&keys(None, &[TWO], "a", 0)));
    }

    #[test]
    fn a_proof_is_good_for_one_side_of_one_connection_and_what_it_said() {
        let (one, two) = (keys(None, &[ONE], "a", 0), keys(None, &[TWO], "a", 0));
        let (a, b) = ([1; 16], [2; 16]);
        let proof = one.first().prove(Side::Dials, [&a, &b], b"hello");
        assert!(one.first().is_proven(Side::Dials, [&a, &b], b"hello", &proof));
        assert!(!two.first().is_proven(Side::Dials, [&a, &b], b"hello", &proof));
        assert!(!one.first().is_proven(Side::Accepts, [&a, &b], b"hello", &proof));
        assert!(!one.first().is_proven(Side::Dials, [&b, &a], b"hello", &proof));
        assert!(!one.first().is_proven(Side::Dials, [&a, &b], b"hellO", &proof));
    }
}
