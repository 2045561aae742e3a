//! The user table and password verification. Argon2 is slow, so callers must verify on a thread that may block.

use std::collections::BTreeMap;
use std::sync::Arc;

use argon2::password_hash::PasswordVerifier;
use argon2::password_hash::phc::PasswordHash;
use argon2::{Algorithm, Argon2, Params};
use ring::hmac;
use subtle::ConstantTimeEq;

use crate::base::limits::{PASSWORD_BYTES_MAX, USERS_MAX};
use crate::base::user::{BadUser, DEFAULT_USER, Right, User};
use crate::config::secrets::{BOM, Secret, Secrets, UserSettings};

/// Maximum hashes per user. Rotating a password needs two.
const PASSWORDS_MAX: usize = 8;
/// Maximum cost of a hash, in KiB and passes.
const HASH_KIB_MAX: u32 = 256 * 1024;
const HASH_PASSES_MAX: u32 = 16;
/// Checked for unknown users so that timing does not reveal which names exist. Its password is unknown.
const DUMMY_HASH: &str =
    "$argon2id$v=19$m=19456,t=2,p=1$dHJlbGxpcy1ub2JvZHk$WpXKBR1zYkQeUNUmVjZgmVY0cCLsvFvGvZlxUUZ4n6k";

/// An invalid user configuration.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum BadUsers {
    /// There are too many users.
    #[error("more than {USERS_MAX} users")]
    TooMany,
    /// Both the password file and the users file define the default user.
    #[error("`{DEFAULT_USER}` is defined by password-file and cannot also be in the users file")]
    DefaultTwice,
    /// Two names differ only by case, which certificates ignore.
    #[error("users `{0}` and `{1}` differ only by case")]
    Alike(String, String),
    /// The default user's password is empty or too long.
    #[error("the password must have 1 to {PASSWORD_BYTES_MAX} bytes")]
    Password,
    /// One user's settings are invalid.
    #[error("user `{name}`: {reason}")]
    User {
        /// The user name.
        name: String,
        /// A description of the problem.
        reason: String,
    },
}

/// A user name and password, with a token for comparing and caching them.
pub struct Credentials {
    name: String,
    password: Vec<u8>,
    token: Token,
}

/// HMAC of a user name and password under the node's random key.
pub type Token = [u8; 32];

impl Credentials {
    /// Returns `None` if the name is not UTF-8 or either value is too long.
    pub fn new(key: &hmac::Key, name: &[u8], password: &[u8]) -> Option<Self> {
        let name = std::str::from_utf8(name).ok()?;
        let fits = password.len() <= PASSWORD_BYTES_MAX && name.len() <= PASSWORD_BYTES_MAX;
        fits.then(|| Self { name: name.to_owned(), password: password.to_vec(), token: token(key, name, password) })
    }

    /// The user name.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn password(&self) -> &[u8] {
        &self.password
    }

    /// The token for these credentials.
    pub fn token(&self) -> Token {
        self.token
    }
}

fn token(key: &hmac::Key, name: &str, password: &[u8]) -> Token {
    let mut mac = hmac::Context::with_key(key);
    mac.update(&(name.len() as u64).to_le_bytes());
    mac.update(name.as_bytes());
    // A client that reads the node's password file may send its byte order mark.
    mac.update(password.strip_prefix(BOM.as_bytes()).filter(|_| name == DEFAULT_USER).unwrap_or(password));
    mac.sign().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// A user and its password verifiers.
#[derive(Debug)]
struct UserRecord {
    user: Arc<User>,
    /// Set for the default user, whose password is configured in plain text.
    token: Option<Token>,
    hashes: Vec<String>,
}

impl UserRecord {
    /// The default user. Each of its passwords has a record, so that its connections can be revoked separately.
    fn of_password(password: &Secret, key: &hmac::Key) -> Result<Self, BadUsers> {
        let password = password.without_bom().as_bytes();
        if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
            return Err(BadUsers::Password);
        }
        let user = Arc::new(User::new(DEFAULT_USER, Right::Admin, Vec::new()).expect("the name is valid"));
        Ok(Self { user, token: Some(token(key, DEFAULT_USER, password)), hashes: Vec::new() })
    }
}

/// The users of a node.
#[derive(Debug, Default)]
pub struct Users {
    by_name: BTreeMap<String, UserRecord>,
    /// The default user with its previous password.
    previous: Option<UserRecord>,
}

impl Users {
    /// Loads the users in `secrets`. Credentials must be created with the same `key`.
    ///
    /// # Errors
    /// The first [`BadUsers`] found.
    pub fn new(secrets: &Secrets, key: &hmac::Key) -> Result<Self, BadUsers> {
        let mut all = BTreeMap::new();
        let written = secrets.users.iter().flatten();
        if secrets.users.as_ref().is_some_and(|users| users.len() > USERS_MAX) {
            return Err(BadUsers::TooMany);
        }
        for (name, settings) in written {
            let known = known(name, settings).map_err(|reason| BadUsers::User { name: name.clone(), reason })?;
            all.insert(name.clone(), known);
        }
        if let Some(password) = &secrets.password {
            let known = UserRecord::of_password(password, key)?;
            if all.insert(DEFAULT_USER.to_owned(), known).is_some() {
                return Err(BadUsers::DefaultTwice);
            }
        }
        let mut names = BTreeMap::new();
        for name in all.keys() {
            if let Some(other) = names.insert(name.to_ascii_lowercase(), name) {
                return Err(BadUsers::Alike(other.clone(), name.clone()));
            }
        }
        Ok(Self { by_name: all, previous: None })
    }

    /// Lets the default user log in with a second password.
    pub(crate) fn with_previous(self, password: Option<&Secret>, key: &hmac::Key) -> Result<Self, BadUsers> {
        let previous = password.map(|password| UserRecord::of_password(password, key)).transpose()?;
        let current = self.by_name.get(DEFAULT_USER).and_then(|known| known.token);
        Ok(Self { previous: previous.filter(|previous| previous.token != current), ..self })
    }

    /// All users, sorted by name.
    pub fn all(&self) -> impl Iterator<Item = &Arc<User>> {
        self.by_name.values().map(|known| &known.user)
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    /// Returns the user if the credentials are valid. May take hundreds of milliseconds.
    pub fn verify(&self, credentials: &Credentials) -> Option<Arc<User>> {
        let known = self.by_name.get(&credentials.name);
        if known.is_some_and(|known| known.token.is_some()) {
            let matches = |known: &&UserRecord| known.token.is_some_and(|token| token.ct_eq(&credentials.token).into());
            return known.into_iter().chain(&self.previous).find(matches).map(|known| known.user.clone());
        }
        let hashes = known.map_or(&[][..], |known| &known.hashes);
        let matches = |hash: &str| {
            let hash = PasswordHash::new(hash).expect("hash was validated on load");
            Argon2::default().verify_password(&credentials.password, &hash).is_ok()
        };
        if hashes.is_empty() {
            matches(DUMMY_HASH);
        }
        known.filter(|_| hashes.iter().any(|hash| matches(hash))).map(|known| known.user.clone())
    }

    /// Replaces `before`. Users that were changed or removed are revoked; the others stay logged in.
    #[must_use]
    pub fn inherit_from(mut self, before: &Self) -> Self {
        for old in before.by_name.values().chain(&before.previous) {
            let mut candidates = self.by_name.get_mut(old.user.name()).into_iter().chain(&mut self.previous);
            match candidates.find(|new| new.user == old.user && new.token == old.token && new.hashes == old.hashes) {
                Some(new) => new.user = old.user.clone(),
                None => old.user.revoke(),
            }
        }
        self
    }
}

fn known(name: &str, settings: &UserSettings) -> Result<UserRecord, String> {
    let right =
        settings.right.to_ascii_lowercase().parse().map_err(|()| "`right` must be read, write or admin".to_owned())?;
    let keys = match &settings.keys {
        Some(keys) if keys.is_empty() => return Err(BadUser::Keys.to_string()),
        keys => keys.iter().flatten().map(|key| key.clone().into_bytes()).collect(),
    };
    let user = User::new(name, right, keys).map_err(|error| error.to_string())?;
    let hashes = settings.password.all();
    if !(1..=PASSWORDS_MAX).contains(&hashes.len()) || hashes.iter().any(|hash| !is_hash(hash.reveal())) {
        return Err("`password` must be an argon2id hash from `trellis-cli user`, or a short list of them".into());
    }
    let hashes = hashes.iter().map(|hash| hash.reveal().to_owned()).collect();
    Ok(UserRecord { user: Arc::new(user), token: None, hashes })
}

/// Returns true if `text` is an Argon2id hash within the cost limits.
fn is_hash(text: &str) -> bool {
    let Ok(hash) = PasswordHash::new(text) else { return false };
    let within_limits = |params: Params| params.m_cost() <= HASH_KIB_MAX && params.t_cost() <= HASH_PASSES_MAX;
    hash.algorithm.as_str() == Algorithm::Argon2id.as_str()
        && hash.hash.is_some()
        && hash.salt.is_some()
        && Params::try_from(&hash).is_ok_and(within_limits)
}

/// Hashes a password for storage. `salt` must be random.
///
/// # Panics
/// If the password exceeds Argon2's length limit.
pub fn hash(password: &[u8], salt: [u8; 16]) -> String {
    use argon2::password_hash::CustomizedPasswordHasher;
    let hashed: argon2::password_hash::phc::PasswordHash = Argon2::default()
        .hash_password_customized(password, &salt, None, None, Params::DEFAULT)
        .expect("the salt length is valid");
    hashed.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::secrets::Passwords;

    fn key() -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, b"of this test")
    }

    fn written(password: &str, right: &str, keys: Option<&[&str]>) -> UserSettings {
        UserSettings {
            password: Passwords::One(password.to_owned().into()),
            right: right.into(),
            keys: keys.map(|keys| keys.iter().map(|key| (*key).to_owned()).collect()),
        }
    }

    fn secrets(password: Option<&str>, users: &[(&str, UserSettings)]) -> Secrets {
        let users = users.iter().map(|(name, user)| ((*name).to_owned(), user.clone())).collect();
        Secrets { password: password.map(|text| text.to_owned().into()), users: Some(users), ..Secrets::default() }
    }

    fn verify(users: &Users, name: &str, password: &str) -> Option<String> {
        let credentials = Credentials::new(&key(), name.as_bytes(), password.as_bytes())?;
        users.verify(&credentials).map(|user| user.name().to_owned())
    }

    #[test]
    fn users_need_their_own_password() {
        let shop = written(&hash(b"one", [1; 16]), "write", Some(&["shop:"]));
        let users = Users::new(&secrets(Some("two"), &[("shop", shop)]), &key()).unwrap();
        assert_eq!(verify(&users, "shop", "one").as_deref(), Some("shop"));
        assert_eq!(verify(&users, "default", "two").as_deref(), Some("default"));
        for (name, password) in
            [("shop", "two"), ("default", "one"), ("shop", ""), ("default", ""), ("nobody", "one"), ("", "two")]
        {
            assert_eq!(verify(&users, name, password), None, "{name} {password}");
        }
        assert!(Credentials::new(&key(), b"a", &[0; PASSWORD_BYTES_MAX + 1]).is_none());
    }

    #[test]
    fn invalid_settings_name_the_user() {
        let good = hash(b"one", [1; 16]);
        for (settings, reason) in [
            (written("plain", "read", None), "argon2id"),
            (written(&good.replace("argon2id", "argon2i"), "read", None), "argon2id"),
            (written(&good.replace("m=19456", "m=99999999"), "read", None), "argon2id"),
            (written(&good, "root", None), "`right`"),
            (written(&good, "admin", Some(&["a"])), "an admin can access all keys"),
            (written(&good, "read", Some(&[])), "`keys`"),
        ] {
            let error = Users::new(&secrets(None, &[("shop", settings)]), &key()).unwrap_err().to_string();
            assert!(error.starts_with("user `shop`: ") && error.contains(reason), "{error}");
            assert!(!error.contains("plain") && !error.contains("$argon2"), "it shows a password: {error}");
        }
        let twice = secrets(Some("x"), &[("default", written(&good, "read", None))]);
        assert_eq!(Users::new(&twice, &key()).unwrap_err(), BadUsers::DefaultTwice);
        assert_eq!(Users::new(&secrets(Some(""), &[]), &key()).unwrap_err(), BadUsers::Password);
        let alike = secrets(None, &[("shop", written(&good, "read", None)), ("Shop", written(&good, "admin", None))]);
        assert_eq!(Users::new(&alike, &key()).unwrap_err(), BadUsers::Alike("Shop".into(), "shop".into()));
        let alike = secrets(Some("x"), &[("Default", written(&good, "read", None))]);
        assert_eq!(Users::new(&alike, &key()).unwrap_err(), BadUsers::Alike("Default".into(), "default".into()));
    }

    #[test]
    fn reload_revokes_only_changed_users() {
        let one = hash(b"one", [1; 16]);
        let two = hash(b"two", [2; 16]);
        let read = |hash: &str| written(hash, "read", None);
        let before = secrets(Some("x"), &[("same", read(&one)), ("moved", read(&one)), ("gone", read(&one))]);
        let before = Users::new(&before, &key()).unwrap();
        let held: Vec<Arc<User>> = before.all().cloned().collect();
        let after = secrets(Some("x"), &[("same", read(&one)), ("moved", read(&two))]);
        let after = Users::new(&after, &key()).unwrap().inherit_from(&before);
        let revoked: Vec<(&str, bool)> = held.iter().map(|user| (user.name(), user.is_revoked())).collect();
        assert_eq!(revoked, [("default", false), ("gone", true), ("moved", true), ("same", false)]);
        assert!(after.all().all(|user| !user.is_revoked()));
    }

    #[test]
    fn dummy_hash_is_valid() {
        assert!(is_hash(DUMMY_HASH));
    }
}
