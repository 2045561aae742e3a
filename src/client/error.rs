//! Client errors: why a call failed and whether it was applied.

use std::fmt;

/// Whether a failed request was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Applied {
    /// The request was not applied.
    No,
    /// The request may have been applied, in whole or in part.
    Unknown,
    /// The request was applied, but its reply was lost or invalid.
    Yes,
}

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
    pub(super) fn before(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self::new(kind, Applied::No, message)
    }

    /// Converts an error line from a node.
    pub(super) fn of_line(line: &[u8]) -> Self {
        let line = String::from_utf8_lossy(line).into_owned();
        let kind = match line.split(' ').next().unwrap_or_default() {
            "NOQUORUM" => ErrorKind::NoQuorum,
            "TIMEOUT" => ErrorKind::Timeout,
            "BUSY" => ErrorKind::Busy,
            "OOM" => ErrorKind::OutOfMemory,
            "MISCONF" => ErrorKind::DiskFailed,
            "SHUTDOWN" => ErrorKind::Shutdown,
            "NOPERM" | "NOAUTH" | "WRONGPASS" => ErrorKind::Denied,
            _ => ErrorKind::Command,
        };
        let in_doubt = matches!(kind, ErrorKind::NoQuorum | ErrorKind::Timeout) && !line.ends_with("applied: no");
        let applied = if in_doubt || line.ends_with("applied: unknown") { Applied::Unknown } else { Applied::No };
        Self::new(kind, applied, line)
    }

    /// Creates an error for an unexpected reply to a request that was applied.
    pub(super) fn strange(what: impl fmt::Debug) -> Self {
        Self::new(ErrorKind::Protocol, Applied::Yes, format!("unexpected reply: {what:.80?}, applied: yes"))
    }

    /// Marks the outcome as unknown because an earlier attempt may have been applied. A node's rejection covers only
    /// the attempt that it answers.
    pub(super) fn in_doubt(mut self) -> Self {
        if self.applied == Applied::No && self.kind != ErrorKind::Command {
            self.applied = Applied::Unknown;
            self.message = match self.message.strip_suffix("applied: no") {
                Some(reason) => format!("{reason}applied: unknown"),
                None => format!("{}; an earlier attempt was interrupted, applied: unknown", self.message),
            };
        }
        self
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
            let error = Error::of_line(line.as_bytes());
            assert_eq!((error.kind(), error.applied(), error.to_string()), (kind, applied, line.to_owned()));
        }
    }

    #[test]
    fn a_rejection_covers_only_its_own_attempt() {
        let told = |line: &str| Error::of_line(line.as_bytes()).in_doubt().to_string();
        assert_eq!(told("NOQUORUM too few, applied: no"), "NOQUORUM too few, applied: unknown");
        assert!(told("BUSY nothing was done").ends_with("applied: unknown"));
        // An invalid command fails on every attempt.
        let wrong = Error::of_line(b"ERR value is not an integer or out of range").in_doubt();
        assert_eq!(wrong.applied(), Applied::No);
    }
}
