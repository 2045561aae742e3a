//! A connection's authentication state and command authorization. Passwords are verified elsewhere.

use std::sync::Arc;

use crate::base::hlc::UnixMs;
use crate::base::user::{DEFAULT_USER, Denied, User};
use crate::commands::access::{self, NOAUTH, WRONGPASS};
use crate::commands::properties::Flag;
use crate::commands::{Command, ParseError, Parsed};
use crate::protocol::resp::value::Value;

/// The authentication state of a connection.
#[derive(Clone, Debug, Default)]
pub enum Login {
    /// Authentication is disabled. All commands are allowed.
    #[default]
    Open,
    /// Unauthenticated since this time.
    Stranger(UnixMs),
    /// Authenticated as this user.
    User(Arc<User>),
}

/// The reason a command is not authorized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unauthorized {
    /// The client is not authenticated.
    Stranger,
    /// The user lacks permission.
    Denied(Denied),
}

impl Login {
    /// Returns true if the client must authenticate, including after its user was revoked.
    pub fn needs_auth(&self) -> bool {
        match self {
            Self::Open => false,
            Self::Stranger(_) => true,
            Self::User(user) => user.is_revoked(),
        }
    }

    /// Returns true if the client has been unauthenticated for over `max_ms`, or is a subscriber whose user was
    /// revoked.
    pub fn auth_expired(&self, now: UnixMs, max_ms: u64, subscribed: bool) -> bool {
        match self {
            Self::Open => false,
            Self::Stranger(since) => now.saturating_sub(*since) > max_ms,
            Self::User(user) => user.is_revoked() && subscribed,
        }
    }

    /// Logs the user out. Does not extend an unauthenticated client's login deadline.
    pub fn log_out(&mut self, now: UnixMs) {
        if matches!(self, Self::User(_)) {
            *self = Self::Stranger(now);
        }
    }

    /// Returns the authenticated user, if any.
    pub fn user(&self) -> Option<&Arc<User>> {
        if let Self::User(user) = self { Some(user) } else { None }
    }

    /// The user's name.
    pub fn name(&self) -> &str {
        self.user().map_or(DEFAULT_USER, |user| user.name())
    }

    /// Whether there may be a user of this name.
    pub fn may_know(&self, name: &[u8]) -> bool {
        !matches!(self, Self::Open) || name == DEFAULT_USER.as_bytes()
    }

    /// Returns the reason and error reply if the command is not authorized. `parsed` is `None` if parsing failed.
    pub fn check_access(
        &self,
        command: &'static Command,
        parsed: Option<&Parsed>,
    ) -> Option<(Unauthorized, ParseError)> {
        let (reason, text) = match self {
            Self::Open => return None,
            // The caller has checked the rules before parsing, which consumes the arguments.
            Self::User(user) if !user.is_revoked() && user.has_rules() => return None,
            Self::User(user) if !user.is_revoked() => {
                let denied = access::command(user, command, parsed?).err()?;
                (Unauthorized::Denied(denied), access::text(denied, command.name))
            }
            Self::User(_) | Self::Stranger(_) if command.has(Flag::NoAuth) => return None,
            Self::User(_) | Self::Stranger(_) => (Unauthorized::Stranger, NOAUTH.into()),
        };
        let text = command.refusal(text.into_owned().into());
        Some((reason, ParseError { command: Some(command), text, is_late: false }))
    }

    /// Returns the reply to `AUTH`; the caller has already verified the password. With authentication disabled, only
    /// the default user exists and needs no password.
    pub fn authenticate(&self, user: Option<&[u8]>) -> Value {
        match (self, user) {
            (Self::User(_), _) => Value::OK,
            (Self::Stranger(_), _) => Value::error(WRONGPASS),
            (Self::Open, None) => Value::error(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            ),
            (Self::Open, Some(user)) if user == DEFAULT_USER.as_bytes() => Value::OK,
            (Self::Open, Some(_)) => Value::error(WRONGPASS),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::user::Right;
    use crate::commands::COMMANDS;

    #[test]
    fn only_no_auth_commands_run_before_login() {
        let all = COMMANDS.iter().flat_map(|command| std::iter::once(command).chain(command.subcommands));
        let allowed = all.filter(|command| Login::Stranger(0).check_access(command, None).is_none());
        let allowed: Vec<&str> = allowed.map(|command| command.name).collect();
        assert_eq!(allowed, ["hello", "quit", "reset", "auth"]);
    }

    #[test]
    fn revoked_users_must_reauthenticate() {
        let user = Arc::new(User::new("u", Right::Admin, Vec::new()).unwrap());
        let login = Login::User(user.clone());
        let is_barred = || COMMANDS.iter().filter(|command| login.check_access(command, None).is_some()).count();
        assert_eq!((is_barred(), login.needs_auth(), login.auth_expired(9, 1, true)), (0, false, false));
        user.revoke();
        assert_eq!((is_barred(), login.needs_auth()), (COMMANDS.len() - 4, true));
        assert!(login.auth_expired(9, 1, true) && !login.auth_expired(9, 1, false));
    }

    #[test]
    fn login_has_a_deadline() {
        let mut login = Login::Stranger(1_000);
        assert!(!login.auth_expired(2_000, 1_000, false) && login.auth_expired(2_001, 1_000, false));
        login.log_out(5_000);
        assert!(login.auth_expired(2_001, 1_000, false), "logout must not extend the login deadline");
        login = Login::User(Arc::new(User::new("u", Right::Read, Vec::new()).unwrap()));
        login.log_out(5_000);
        assert!(!login.auth_expired(6_000, 1_000, false) && login.auth_expired(6_001, 1_000, false));
        login = Login::Open;
        login.log_out(5_000);
        assert!(!login.needs_auth() && !login.auth_expired(u64::MAX, 0, true));
    }
}
