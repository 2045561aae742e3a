//! Parses the error lines of Trellis nodes and Redis servers into types, so that no command decides by their text.

use trellis::base::id::ClusterName;
use trellis::client::blob::UNSUPPORTED;
use trellis::client::{Error, ErrorKind, Value};
use trellis::commands::access::NOAUTH;
use trellis::protocol::native::OTHER_CLUSTER;

/// The first word of an error line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    /// `ERR`.
    Generic,
    NoAuth,
    NoPermission,
    /// `RESTORE` found an existing key.
    KeyExists,
    CrossSlot,
    Busy,
    NoQuorum,
    Timeout,
    Other,
}

/// The cause of an error, where a decision needs more than its [`Code`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    UnknownCommand,
    /// An unknown subcommand or option.
    UnknownArgument,
    WrongArity,
    LoginRequired,
    /// A Redis Cluster does not allow the command.
    ClusterMode,
    LibraryNotFound,
    /// The node runs a release without blobs.
    NoBlobs,
    Other,
}

/// What an error line means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ServerError {
    pub(crate) code: Code,
    pub(crate) reason: Reason,
}

impl ServerError {
    pub(crate) fn parse(line: &str) -> Self {
        let code = match line.split(' ').next().unwrap_or_default() {
            "ERR" => Code::Generic,
            "NOAUTH" => Code::NoAuth,
            "NOPERM" => Code::NoPermission,
            "BUSYKEY" => Code::KeyExists,
            "CROSSSLOT" => Code::CrossSlot,
            "BUSY" => Code::Busy,
            "NOQUORUM" => Code::NoQuorum,
            "TIMEOUT" => Code::Timeout,
            _ => Code::Other,
        };

        // The error for an unknown command quotes its arguments, so prefixes are matched before substrings.
        let reason = match line {
            NOAUTH => Reason::LoginRequired,
            UNSUPPORTED => Reason::NoBlobs,
            "ERR Library not found" => Reason::LibraryNotFound,
            _ if line.starts_with("ERR unknown command") => Reason::UnknownCommand,
            _ if line.starts_with("ERR unknown") => Reason::UnknownArgument,
            _ if line.contains("wrong number of arguments") => Reason::WrongArity,
            _ if line.contains("cluster mode") => Reason::ClusterMode,
            _ => Reason::Other,
        };

        Self { code, reason }
    }

    pub(crate) fn of(error: &Error) -> Self {
        Self::parse(&error.to_string())
    }

    /// Returns `None` unless the reply is an error.
    pub(crate) fn in_reply(reply: &Value) -> Option<Self> {
        let Value::Error(line) = reply else { return None };
        Some(Self::parse(&String::from_utf8_lossy(line)))
    }

    /// Returns true if the server does not know the command, or this form of it.
    pub(crate) fn is_unsupported(self) -> bool {
        matches!(self.reason, Reason::UnknownCommand | Reason::UnknownArgument)
    }

    pub(crate) fn is_transient(self) -> bool {
        matches!(self.code, Code::Busy | Code::NoQuorum | Code::Timeout)
    }
}

pub(crate) fn has_code(reply: &Value, code: Code) -> bool {
    ServerError::in_reply(reply).is_some_and(|error| error.code == code)
}

pub(crate) fn has_reason(reply: &Value, reason: Reason) -> bool {
    ServerError::in_reply(reply).is_some_and(|error| error.reason == reason)
}

pub(crate) fn is_unsupported(reply: &Value) -> bool {
    ServerError::in_reply(reply).is_some_and(ServerError::is_unsupported)
}

/// Why the native client could not connect.
pub(super) struct ConnectError {
    pub(super) cause: ConnectCause,
    /// For the user, without the server's address.
    pub(super) message: String,
    /// The name of the node's cluster, if the node has refused another.
    pub(super) actual_cluster: Option<ClusterName>,
}

pub(super) enum ConnectCause {
    Unreachable,
    NotTrellis,
    LoginRequired,
    /// The node has refused the handshake for another reason, such as a wrong password.
    Refused,
}

impl ConnectError {
    pub(super) fn parse(server: &str, error: &Error) -> Self {
        let text = error.to_string();
        // The refusal ends with the node's name for the cluster, in backticks.
        let actual_cluster =
            text.split_once(OTHER_CLUSTER).and_then(|(_, names)| names.rsplit('`').nth(1)?.parse().ok());

        let detail = text.strip_prefix(server).map_or(text.as_str(), |rest| rest.trim_start_matches([':', ' ']));
        let (cause, message) = match (error.kind(), detail.strip_prefix("refused: ")) {
            (ErrorKind::Refused, Some(NOAUTH)) => (ConnectCause::LoginRequired, NOAUTH),
            (ErrorKind::Refused, Some(refusal)) => (ConnectCause::Refused, refusal),
            (ErrorKind::Refused, None) => (ConnectCause::NotTrellis, detail),
            _ => (ConnectCause::Unreachable, detail),
        };

        Self { cause, message: message.to_owned(), actual_cluster }
    }
}

/// Says that the outcome is unknown, unless the message already states one.
pub(super) fn note_unknown_outcome(message: &mut String) {
    if !message.contains("applied:") {
        message.push_str(", applied: unknown");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_lines_have_a_code_and_a_reason() {
        for (line, code, reason) in [
            ("BUSYKEY Target key name already exists.", Code::KeyExists, Reason::Other),
            ("BUSY the node is overloaded", Code::Busy, Reason::Other),
            ("ERR unknown command 'cluster mode'", Code::Generic, Reason::UnknownCommand),
            ("ERR unknown subcommand or wrong number of arguments", Code::Generic, Reason::UnknownArgument),
            ("ERR wrong number of arguments for 'auth' command", Code::Generic, Reason::WrongArity),
            ("ERR SELECT is not allowed in cluster mode", Code::Generic, Reason::ClusterMode),
            (NOAUTH, Code::NoAuth, Reason::LoginRequired),
            (UNSUPPORTED, Code::Generic, Reason::NoBlobs),
            ("", Code::Other, Reason::Other),
        ] {
            assert_eq!(ServerError::in_reply(&Value::error(line)), Some(ServerError { code, reason }), "{line}");
            assert_eq!(ServerError::in_reply(&Value::bulk(line)), None, "{line}");
        }
    }
}
