//! Client errors: why a call failed and whether it was applied.

use std::fmt;

pub use crate::base::error::Applied;
use crate::base::error::{Kind, RequestError};

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// No node could be reached.
    Unreachable,
    /// The handshake failed, for example because the peer has a different cluster name or protocol, or is not a Trellis
    /// node.
    Refused,
    /// The request timed out on the client or on the node.
    Timeout,
    /// Too few replicas responded for the requested consistency level.
    NoQuorum,
    /// The cluster is overloaded and also rejected the retries.
    Busy,
    /// A node has reached its memory limit and eviction is disabled.
    OutOfMemory,
    /// The disk of the node that has the key has failed.
    DiskFailed,
    /// The node is shutting down and no other node responded.
    Shutdown,
    /// The client is not authenticated, or the user lacks permission.
    Denied,
    /// The command is invalid or does not apply to the stored value.
    Command,
    /// A node sent a malformed or unexpected reply.
    Protocol,
    /// The client was closed.
    Closed,
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    applied: Applied,
    message: String,
}

impl Error {
    pub(super) fn new(kind: ErrorKind, applied: Applied, message: impl Into<String>) -> Self {
        Self { kind, applied, message: message.into() }
    }

    /// Creates an error for a request that was not applied.
    pub(super) fn not_applied(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self::new(kind, Applied::No, message)
    }

    /// Converts an error line from a node.
    pub(super) fn from_line(line: &[u8]) -> Self {
        let error = RequestError::parse(line);
        let kind = match error.kind {
            Kind::NoQuorum => ErrorKind::NoQuorum,
            Kind::Timeout => ErrorKind::Timeout,
            Kind::Busy => ErrorKind::Busy,
            Kind::OutOfMemory => ErrorKind::OutOfMemory,
            Kind::DiskFailed => ErrorKind::DiskFailed,
            Kind::Shutdown => ErrorKind::Shutdown,
            Kind::Denied(_) => ErrorKind::Denied,
            Kind::Command(_) => ErrorKind::Command,
        };
        Self::new(kind, error.applied(), String::from_utf8_lossy(line))
    }

    /// Parses the message as an error line.
    pub(super) fn parsed(&self) -> RequestError<'_> {
        RequestError::parse(self.message.as_bytes())
    }

    /// Returns true if the client timed out without a reply from a node. Public only for `trellis-cli`.
    #[doc(hidden)]
    pub fn is_client_timeout(&self) -> bool {
        self.kind == ErrorKind::Timeout && self.parsed().kind != Kind::Timeout
    }

    /// Creates an error for an unexpected reply to a request that was applied.
    #[doc(hidden)]
    pub fn unexpected(what: impl fmt::Debug) -> Self {
        Self::new(ErrorKind::Protocol, Applied::Yes, format!("unexpected reply: {what:.80?}, applied: yes"))
    }

    /// Marks the outcome as unknown because an earlier attempt may have been applied. A node's rejection covers only
    /// the attempt that it answers.
    pub(super) fn in_doubt(mut self) -> Self {
        if self.applied == Applied::No && self.kind != ErrorKind::Command {
            self.applied = Applied::Unknown;
            self.message = match self.parsed().outcome {
                Some(_) => self.parsed().with_outcome(Applied::Unknown).to_string(),
                None => format!("{}; an earlier attempt was interrupted, applied: unknown", self.message),
            };
        }
        self
    }

    /// Returns true if the request was refused because it would change or delete a key of an immutable keyspace.
    pub fn is_immutable(&self) -> bool {
        self.parsed().kind == Kind::Command("IMMUTABLE")
    }

    /// Returns the category of the error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns whether the request was applied.
    pub fn applied(&self) -> Applied {
        self.applied
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_lines_map_to_kind_and_outcome() {
        use Applied::{No, Unknown};
        for (line, kind, applied) in [
            ("NOQUORUM too few replicas took the write, applied: unknown", ErrorKind::NoQuorum, Unknown),
            ("NOQUORUM too few replicas can be reached, applied: no", ErrorKind::NoQuorum, No),
            ("TIMEOUT", ErrorKind::Timeout, Unknown),
            ("BUSY the node is overloaded, nothing was done", ErrorKind::Busy, No),
            ("SHUTDOWN the node is stopping, nothing was done", ErrorKind::Shutdown, No),
            ("NOPERM this user has no permissions to run the 'set' command", ErrorKind::Denied, No),
            ("MISCONF the disk of this node has failed: it takes no writes", ErrorKind::DiskFailed, No),
            ("OOM command not allowed when used memory > 'maxmemory'.", ErrorKind::OutOfMemory, No),
            ("ERR value is not an integer or out of range", ErrorKind::Command, No),
            ("ERR the replies are too large for one answer, applied: unknown", ErrorKind::Command, Unknown),
            ("", ErrorKind::Command, No),
        ] {
            let error = Error::from_line(line.as_bytes());
            assert_eq!((error.kind(), error.applied(), error.to_string()), (kind, applied, line.to_owned()));
        }
    }

    #[test]
    fn an_applied_request_stays_applied_after_a_retry() {
        let error = Error::from_line(b"NOQUORUM the reply is too long to be kept, applied: yes");
        assert_eq!((error.kind(), error.applied()), (ErrorKind::NoQuorum, Applied::Yes));
        assert_eq!(error.clone().in_doubt(), error);
    }

    #[test]
    fn a_rejection_covers_only_its_own_attempt() {
        let message = |line: &str| Error::from_line(line.as_bytes()).in_doubt().to_string();
        assert_eq!(message("NOQUORUM too few, applied: no"), "NOQUORUM too few, applied: unknown");
        assert!(message("BUSY nothing was done").ends_with("applied: unknown"));
        // An invalid command fails on every attempt.
        let wrong = Error::from_line(b"ERR value is not an integer or out of range").in_doubt();
        assert_eq!(wrong.applied(), Applied::No);
    }
}
