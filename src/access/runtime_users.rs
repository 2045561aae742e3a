//! The users that `ACL SETUSER` has created, as this node last read them from the catalog.

use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::base::limits::PASSWORD_BYTES_MAX;
use crate::base::mutex::lock;
use crate::base::rules::Rules;
use crate::base::user::User;

/// Each user with its stored rules, sorted by name. Requests do not take the lock: a connection holds its [`User`].
#[derive(Debug, Default)]
pub(crate) struct RuntimeUsers(Mutex<Vec<(Arc<User>, Bytes)>>);

impl RuntimeUsers {
    /// Adopts the stored users, which must be sorted by name. Changed rules apply to existing sessions, and removed
    /// users are revoked. Returns the changed users whose rules are unreadable; they have no access.
    pub(crate) fn update(&self, stored: &mut dyn Iterator<Item = (&str, &Bytes)>) -> Vec<String> {
        let mut users = lock(&self.0);
        let mut unreadable = Vec::new();
        let mut old = std::mem::take(&mut *users).into_iter().peekable();
        for (name, text) in stored {
            while let Some((removed, _)) = old.next_if(|(user, _)| user.name() < name) {
                removed.revoke();
            }
            let (user, old_text) = old.next_if(|(user, _)| user.name() == name).unzip();
            let user = user.unwrap_or_else(|| Arc::new(User::with_rules(name, Rules::default())));
            if old_text.as_ref() != Some(text) {
                let rules = Rules::from_text(text);
                if rules.is_none() {
                    unreadable.push(name.to_owned());
                }
                user.set_rules(rules.unwrap_or_default());
            }
            users.push((user, text.clone()));
        }
        for (removed, _) in old {
            removed.revoke();
        }
        unreadable
    }

    /// Ends a user's sessions, because a user from the file now has its name.
    pub(crate) fn log_out(&self, name: &str) {
        let mut users = lock(&self.0);
        if let Ok(at) = users.binary_search_by(|(user, _)| user.name().cmp(name)) {
            let (user, text) = &mut users[at];
            user.revoke();
            *user = Arc::new(User::with_rules(name, Rules::from_text(text).unwrap_or_default()));
        }
    }

    /// All users, sorted by name.
    pub(crate) fn all(&self) -> Vec<Arc<User>> {
        lock(&self.0).iter().map(|(user, _)| user.clone()).collect()
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<Arc<User>> {
        let users = lock(&self.0);
        users.binary_search_by(|(user, _)| user.name().as_bytes().cmp(name)).ok().map(|at| users[at].0.clone())
    }

    /// Returns the user if it may log in with this password.
    pub(crate) fn verify(&self, name: &[u8], password: &[u8]) -> Option<Arc<User>> {
        let accepts = |user: &Arc<User>| user.rules().is_some_and(|rules| rules.accepts(password));
        self.get(name).filter(|user| password.len() <= PASSWORD_BYTES_MAX && accepts(user))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(users: &RuntimeUsers, stored: &[(&str, &'static str)]) -> Vec<String> {
        let stored: Vec<(&str, Bytes)> = stored.iter().map(|(name, text)| (*name, Bytes::from(*text))).collect();
        users.update(&mut stored.iter().map(|(name, text)| (*name, text)))
    }

    #[test]
    fn sessions_follow_changes_and_end_with_their_user() {
        let users = RuntimeUsers::default();
        update(&users, &[("a", "on >1"), ("b", "on >1"), ("c", "on >1")]);
        let sessions = users.all();
        update(&users, &[("b", "on >2 +@all ~*")]);
        assert_eq!(sessions.iter().map(|user| user.is_revoked()).collect::<Vec<_>>(), [true, false, true]);
        assert!(sessions[1].rules().unwrap().is_admin());
        assert!(users.verify(b"b", b"1").is_none() && users.verify(b"b", b"2").is_some());
        users.log_out("b");
        assert!(sessions[1].is_revoked() && !users.verify(b"b", b"2").unwrap().is_revoked());
    }

    #[test]
    fn a_user_with_unreadable_rules_has_no_access() {
        let users = RuntimeUsers::default();
        update(&users, &[("a", "on >1 +@all ~*")]);
        let session = users.verify(b"a", b"1").unwrap();
        assert_eq!(update(&users, &[("a", "on >1 +@all ~* -@future")]), ["a"]);
        assert!(users.verify(b"a", b"1").is_none() && **session.rules().unwrap() == Rules::default());
    }
}
