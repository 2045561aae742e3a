//! Users and their permissions, shared by all protocols.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwap, Guard};

use super::limits::{CHANNEL_BYTES_MAX, PREFIXES_MAX, USER_BYTES_MAX};
use super::rules::{KeyAccess, Rules};

/// The user name assumed when a client gives none, as in Redis.
pub const DEFAULT_USER: &str = "default";

/// A permission level. Each level includes the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    /// Read keys, and listen to channels.
    Read,
    /// Change keys, and publish.
    Write,
    /// Everything: settings, other clients, members.
    Admin,
}

impl FromStr for Right {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let known = [("read", Self::Read), ("write", Self::Write), ("admin", Self::Admin)];
        known.into_iter().find(|(name, _)| *name == text).map(|(_, right)| right).ok_or(())
    }
}

/// An invalid user definition.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum BadUser {
    /// Invalid name. Spaces and colons are excluded because protocols use them to separate name and password.
    #[error("a user name must be 1 to {USER_BYTES_MAX} printable ASCII characters, without `:` or spaces")]
    Name,
    /// Too many prefixes, or an empty or a long one.
    #[error("`keys` must list 1 to {PREFIXES_MAX} key prefixes, each of 1 to {CHANNEL_BYTES_MAX} bytes")]
    Keys,
    /// An admin was restricted to key prefixes, although admin commands affect all keys.
    #[error("an admin can access all keys: remove `keys` or change `right`")]
    AdminOfSome,
}

/// Why a request is refused. Nothing was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denied {
    /// The user may not run the command.
    Command,
    /// The user may not access a key.
    Key,
    /// The user may not access a channel.
    Channel,
}

/// A user, shared by all its connections.
///
/// A user from the file has a right and key prefixes. A run-time user has rules instead, and passes the checks of
/// rights and prefixes only if those rules allow every command on every key.
pub struct User {
    name: String,
    right: Right,
    /// Allowed key prefixes. Empty allows all keys.
    keys: Vec<Vec<u8>>,
    /// Set for a run-time user. Replacing them affects its existing connections.
    rules: Option<ArcSwap<Rules>>,
    /// Set when the user is changed or removed. Its connections must authenticate again.
    revoked: AtomicBool,
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:?})", self.name, self.right)
    }
}

impl PartialEq for User {
    fn eq(&self, other: &Self) -> bool {
        (&self.name, self.right, &self.keys) == (&other.name, other.right, &other.keys)
            && self.rules().as_deref() == other.rules().as_deref()
    }
}

impl User {
    /// A user with a right on the keys that begin with one of `keys`, or on all if there are none.
    ///
    /// # Errors
    /// [`BadUser`].
    pub fn new(name: &str, right: Right, keys: Vec<Vec<u8>>) -> Result<Self, BadUser> {
        let plain = name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':');
        if !plain || !(1..=USER_BYTES_MAX).contains(&name.len()) {
            return Err(BadUser::Name);
        }
        if keys.len() > PREFIXES_MAX || keys.iter().any(|key| !(1..=CHANNEL_BYTES_MAX).contains(&key.len())) {
            return Err(BadUser::Keys);
        }
        if right == Right::Admin && !keys.is_empty() {
            return Err(BadUser::AdminOfSome);
        }
        Ok(Self { name: name.to_owned(), right, keys, rules: None, revoked: AtomicBool::new(false) })
    }

    /// Creates a run-time user. Its right is [`Right::Write`], because the rules decide each write.
    pub(crate) fn with_rules(name: &str, rules: Rules) -> Self {
        let rules = Some(ArcSwap::from_pointee(rules));
        Self { name: name.to_owned(), right: Right::Write, keys: Vec::new(), rules, revoked: AtomicBool::new(false) }
    }

    /// Returns the current rules of a run-time user.
    #[inline]
    pub(crate) fn rules(&self) -> Option<Guard<Arc<Rules>>> {
        self.rules.as_ref().map(|rules| rules.load())
    }

    /// Replaces the rules of a run-time user.
    pub(crate) fn set_rules(&self, rules: Rules) {
        self.rules.as_ref().expect("a run-time user").store(Arc::new(rules));
    }

    #[inline]
    pub(crate) fn has_rules(&self) -> bool {
        self.rules.is_some()
    }

    /// Returns the user name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the permission level.
    pub fn right(&self) -> Right {
        self.right
    }

    /// Returns the allowed key prefixes. Empty allows all keys.
    pub fn prefixes(&self) -> &[Vec<u8>] {
        &self.keys
    }

    /// Invalidates all sessions of this user.
    pub fn revoke(&self) {
        self.revoked.store(true, Ordering::Relaxed);
    }

    /// Returns true if the user was changed or removed.
    pub fn is_revoked(&self) -> bool {
        self.revoked.load(Ordering::Relaxed)
    }

    /// Checks that the user has at least this permission level.
    ///
    /// # Errors
    /// [`Denied::Command`].
    pub fn needs(&self, right: Right) -> Result<(), Denied> {
        let is_allowed = self.rules().map_or(self.right >= right, |rules| rules.is_admin());
        if is_allowed { Ok(()) } else { Err(Denied::Command) }
    }

    /// Returns true if the user may access this key or channel.
    pub fn has(&self, key: &[u8]) -> bool {
        self.needs_all_keys().is_ok() || self.keys.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Returns true if the user may learn that this key has changed.
    pub(crate) fn may_track(&self, key: &[u8]) -> bool {
        let Some(rules) = self.rules() else { return self.has(key) };
        rules.selectors().iter().any(|selector| selector.allows_key(key, KeyAccess::METADATA))
    }

    /// Returns true if the user may access every key that the glob could match, whether or not such a key exists.
    pub fn has_all_of(&self, pattern: &[u8]) -> bool {
        let literal = pattern.iter().position(|byte| b"*?[\\".contains(byte)).unwrap_or(pattern.len());
        self.has(&pattern[..literal])
    }

    /// Checks that the user may access all keys.
    ///
    /// # Errors
    /// [`Denied::Key`].
    pub fn needs_all_keys(&self) -> Result<(), Denied> {
        if self.keys.is_empty() && self.rules().is_none_or(|rules| rules.is_admin()) {
            Ok(())
        } else {
            Err(Denied::Key)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::glob::matches;
    use proptest::prelude::*;

    fn user(right: Right, keys: &[&str]) -> Result<User, BadUser> {
        User::new("shop", right, keys.iter().map(|key| key.as_bytes().to_vec()).collect())
    }

    #[test]
    fn higher_levels_include_lower_ones() {
        let may =
            |right| [Right::Read, Right::Write, Right::Admin].map(|needed| user(right, &[]).unwrap().needs(needed));
        let yes = Ok(());
        let no = Err(Denied::Command);
        assert_eq!(may(Right::Read), [yes, no, no]);
        assert_eq!(may(Right::Write), [yes, yes, no]);
        assert_eq!(may(Right::Admin), [yes, yes, yes]);
        assert!("Admin".parse::<Right>().is_err() && "write".parse() == Ok(Right::Write));
    }

    #[test]
    fn ambiguous_users_are_rejected() {
        assert_eq!(user(Right::Admin, &["a"]), Err(BadUser::AdminOfSome));
        assert_eq!(user(Right::Read, &[""]), Err(BadUser::Keys));
        for name in ["", "a b", "a:b", "a\n", "ä", &"a".repeat(USER_BYTES_MAX + 1)] {
            assert_eq!(User::new(name, Right::Read, Vec::new()), Err(BadUser::Name), "{name}");
        }
    }

    proptest! {
        #[test]
        fn no_pattern_that_is_granted_matches_a_foreign_key(
            prefix in "[ab*?\\[\\\\]{1,3}", pattern in "[ab*?\\[\\]\\\\^-]{0,6}", key in "[ab*?\\[\\\\]{0,5}",
        ) {
            let user = user(Right::Read, &[&prefix]).unwrap();
            if user.has_all_of(pattern.as_bytes()) && matches(pattern.as_bytes(), key.as_bytes()) {
                prop_assert!(user.has(key.as_bytes()), "{pattern} exposes {key}");
            }
        }
    }
}
