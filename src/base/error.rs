//! Typed request errors and their line format, `KIND message[, applied: no|unknown|yes]`.
//!
//! A coordinator sends its replies already encoded, so routers and clients recover the type with
//! [`RequestError::parse`]. It is the only function that reads an error's text; decisions match on [`Kind`], [`Reason`]
//! and [`Applied`]. Nodes of different versions recognize the lines that have a reason, so their texts are fixed.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;

use super::reply;

// Peers and released clients match these texts exactly. Do not reword them.

/// The node is overloaded.
pub(crate) const BUSY: RequestError<'_> =
    Kind::Busy.error("the node is overloaded, nothing was done").because(Reason::Overloaded);
/// The node is shutting down.
pub(crate) const STOPPING: RequestError<'_> =
    Kind::Shutdown.error("the node is stopping, nothing was done").because(Reason::Stopping);
/// The coordinator missed the deadline for starting the request. The sender may retry.
pub(crate) const LATE: RequestError<'_> =
    Kind::Timeout.not_applied("the coordinator came too late to begin").because(Reason::Late);
/// A commit or read arrived after its transaction's locks had expired.
pub(crate) const LOCK_EXPIRED: RequestError<'_> =
    Kind::Timeout.not_applied("the transaction's locks have expired").because(Reason::LockExpired);

/// The request was in progress while the node was frozen. Its client may have repeated it elsewhere.
#[cfg(feature = "server")]
pub(crate) const FROZEN: RequestError<'_> = Kind::Timeout.not_applied("the node was frozen during the request");

/// Separates the message from the outcome.
const OUTCOME_PREFIX: &str = ", applied: ";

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

impl Applied {
    /// Returns the spelling used in error lines and JSON.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::No => "no",
            Self::Unknown => "unknown",
            Self::Yes => "yes",
        }
    }
}

/// The category of an error, encoded as the first word of its line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind<'a> {
    NoQuorum,
    Timeout,
    Busy,
    Shutdown,
    OutOfMemory,
    DiskFailed,
    /// An authentication or permission error, with its first word.
    Denied(&'a str),
    /// Any other error, with its first word, such as `ERR`.
    Command(&'a str),
}

impl<'a> Kind<'a> {
    fn from_word(word: &'a str) -> Self {
        match word {
            "NOQUORUM" => Self::NoQuorum,
            "TIMEOUT" => Self::Timeout,
            "BUSY" => Self::Busy,
            "SHUTDOWN" => Self::Shutdown,
            "OOM" => Self::OutOfMemory,
            "MISCONF" => Self::DiskFailed,
            "NOPERM" | "NOAUTH" | "WRONGPASS" => Self::Denied(word),
            _ => Self::Command(word),
        }
    }

    /// Returns the first word of the error line.
    pub(crate) fn word(self) -> &'a str {
        match self {
            Self::NoQuorum => "NOQUORUM",
            Self::Timeout => "TIMEOUT",
            Self::Busy => "BUSY",
            Self::Shutdown => "SHUTDOWN",
            Self::OutOfMemory => "OOM",
            Self::DiskFailed => "MISCONF",
            Self::Denied(word) | Self::Command(word) => word,
        }
    }

    /// Returns true if the error depends on the state of the node or cluster rather than on the command.
    pub(crate) fn is_transient(self) -> bool {
        !matches!(self, Self::Denied(_) | Self::Command(_))
    }

    /// Creates an error whose outcome is implied by its kind.
    pub(crate) const fn error(self, message: &'a str) -> RequestError<'a> {
        RequestError { kind: self, reason: Reason::Other, message, outcome: None }
    }

    /// Creates an error that ends in `applied: no`.
    pub(crate) const fn not_applied(self, message: &'a str) -> RequestError<'a> {
        self.error(message).with_outcome(Applied::No)
    }

    /// Creates an error that ends in `applied: unknown`.
    pub(crate) const fn maybe_applied(self, message: &'a str) -> RequestError<'a> {
        self.error(message).with_outcome(Applied::Unknown)
    }
}

/// The cause of an error, where a decision needs more than its [`Kind`]. `base::reply` documents the fixed lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    Overloaded,
    Stopping,
    Late,
    CatchingUp,
    DiskFull,
    ReplicaDiskFailed,
    RepliesTooLarge,
    RepliesDropped,
    ReadTooLarge,
    KeyChanged,
    LockExpired,
    /// A request to run again that names no keys.
    Rerun,
    NeedsLocks,
    /// A script or transaction was stopped without effects, because its keys span scopes or slots.
    CrossSlot,
    /// A script or transaction was stopped without effects for any other cause.
    Undone,
    Other,
}

/// An error reply. `Display` writes its line, without protocol framing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestError<'a> {
    pub(crate) kind: Kind<'a>,
    pub(crate) reason: Reason,
    pub(crate) message: &'a str,
    /// The outcome, if the line states it. [`Self::applied`] also covers implied outcomes.
    pub(crate) outcome: Option<Applied>,
}

impl<'a> RequestError<'a> {
    /// Parses a line without protocol framing. The message is cut at the first byte that is not valid UTF-8.
    pub(crate) fn parse(line: &'a [u8]) -> Self {
        let split = |applied: Applied| {
            let text = line.strip_suffix(applied.as_str().as_bytes())?.strip_suffix(OUTCOME_PREFIX.as_bytes())?;
            Some((text, Some(applied)))
        };
        let outcomes = [Applied::No, Applied::Unknown, Applied::Yes];
        let (text, outcome) = outcomes.into_iter().find_map(split).unwrap_or((line, None));

        let text = text.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let (word, message) = text.split_once(' ').unwrap_or((text, ""));

        let reason = match str::from_utf8(line).unwrap_or_default() {
            reply::BUSY => Reason::Overloaded,
            reply::STOPPING => Reason::Stopping,
            reply::LATE => Reason::Late,
            reply::CATCHING_UP => Reason::CatchingUp,
            reply::DISK_FULL => Reason::DiskFull,
            reply::REPLIES_TOO_LARGE => Reason::RepliesTooLarge,
            reply::REPLIES_DROPPED => Reason::RepliesDropped,
            reply::READ_TOO_LARGE => Reason::ReadTooLarge,
            reply::KEY_CHANGED => Reason::KeyChanged,
            reply::LOCK_EXPIRED => Reason::LockExpired,
            reply::RERUN => Reason::Rerun,
            reply::NEEDS_LOCKS => Reason::NeedsLocks,
            _ if text.starts_with(reply::DISK_ERROR) => Reason::ReplicaDiskFailed,
            _ if !message.ends_with("nothing was done") => Reason::Other,
            _ if word == "CROSSSLOT" => Reason::CrossSlot,
            _ => Reason::Undone,
        };
        Self { kind: Kind::from_word(word), reason, message, outcome }
    }

    const fn because(self, reason: Reason) -> Self {
        Self { reason, ..self }
    }

    /// Returns the same error with an explicit outcome. It loses its reason, which implies an outcome.
    pub(crate) const fn with_outcome(self, applied: Applied) -> Self {
        Self { outcome: Some(applied), reason: Reason::Other, ..self }
    }

    /// Returns whether the request was applied. Without an explicit outcome, `NOQUORUM` and `TIMEOUT` mean unknown and
    /// all other kinds mean no.
    pub(crate) fn applied(self) -> Applied {
        let is_uncertain = matches!(self.kind, Kind::NoQuorum | Kind::Timeout);
        self.outcome.unwrap_or(if is_uncertain { Applied::Unknown } else { Applied::No })
    }

    /// Returns true if a script or transaction was stopped as a whole, without effects.
    pub(crate) fn was_undone(self) -> bool {
        use Reason::{CrossSlot, Overloaded, RepliesTooLarge, Stopping, Undone};
        matches!(self.reason, Undone | CrossSlot | Overloaded | Stopping | RepliesTooLarge)
    }
}

impl fmt::Display for RequestError<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind.word())?;
        if !self.message.is_empty() {
            write!(f, " {}", self.message)?;
        }
        self.outcome.map_or(Ok(()), |applied| write!(f, "{OUTCOME_PREFIX}{}", applied.as_str()))
    }
}

impl From<RequestError<'_>> for Cow<'static, str> {
    fn from(error: RequestError<'_>) -> Self {
        error.to_string().into()
    }
}

/// A [`RequestError`] that owns its line, and keeps it byte for byte.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}", String::from_utf8_lossy(.line))]
pub(crate) struct OwnedError {
    line: Bytes,
    /// The lengths of the first word and of the message, which follows it after a space.
    word_len: usize,
    message_len: usize,
    pub(crate) reason: Reason,
    outcome: Option<Applied>,
}

impl OwnedError {
    /// Decodes a line from a peer or from an encoded reply.
    pub(crate) fn decode(line: Bytes) -> Self {
        let RequestError { kind, reason, message, outcome } = RequestError::parse(&line);
        Self { word_len: kind.word().len(), message_len: message.len(), reason, outcome, line }
    }

    pub(crate) fn get(&self) -> RequestError<'_> {
        let text = |at, len| self.line.get(at..at + len).and_then(|text| str::from_utf8(text).ok()).unwrap_or_default();
        let kind = Kind::from_word(text(0, self.word_len));
        let message = text(self.word_len + 1, self.message_len);
        RequestError { kind, reason: self.reason, message, outcome: self.outcome }
    }
}

impl From<RequestError<'_>> for OwnedError {
    fn from(error: RequestError<'_>) -> Self {
        let RequestError { kind, reason, message, outcome } = error;
        Self {
            line: error.to_string().into(),
            word_len: kind.word().len(),
            message_len: message.len(),
            reason,
            outcome,
        }
    }
}

impl From<ErrorText> for OwnedError {
    fn from(text: ErrorText) -> Self {
        Self::decode(text.0)
    }
}

impl From<OwnedError> for ErrorText {
    fn from(error: OwnedError) -> Self {
        Self(error.line)
    }
}

/// An error line, including its code.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ErrorText(pub(crate) Bytes);

impl From<&'static str> for ErrorText {
    fn from(text: &'static str) -> Self {
        Self(Bytes::from_static(text.as_bytes()))
    }
}

impl From<String> for ErrorText {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_round_trip() {
        for (line, kind, applied) in [
            ("NOQUORUM too few, applied: no", Kind::NoQuorum, Applied::No),
            ("NOQUORUM reply lost, applied: yes", Kind::NoQuorum, Applied::Yes),
            ("TIMEOUT", Kind::Timeout, Applied::Unknown),
            ("OOM full", Kind::OutOfMemory, Applied::No),
            ("MISCONF disk", Kind::DiskFailed, Applied::No),
            ("NOAUTH log in", Kind::Denied("NOAUTH"), Applied::No),
            ("BUSYKEY exists", Kind::Command("BUSYKEY"), Applied::No),
            ("ERR too large, applied: unknown", Kind::Command("ERR"), Applied::Unknown),
            ("", Kind::Command(""), Applied::No),
        ] {
            let error = RequestError::parse(line.as_bytes());
            assert_eq!((error.kind, error.applied(), error.to_string().as_str()), (kind, applied, line));
            assert_eq!((OwnedError::decode(line.into()).get(), OwnedError::from(error).get()), (error, error));
        }
    }

    #[test]
    fn invalid_utf8_keeps_the_kind_and_outcome() {
        assert_eq!(RequestError::parse(b"TIMEOUT a\xffb, applied: no"), Kind::Timeout.not_applied("a"));
    }

    #[test]
    fn typed_errors_match_the_public_lines() {
        let lines = [reply::BUSY, reply::STOPPING, reply::LATE, reply::LOCK_EXPIRED];
        for (error, line) in [BUSY, STOPPING, LATE, LOCK_EXPIRED].into_iter().zip(lines) {
            assert_eq!((error, error.to_string().as_str()), (RequestError::parse(line.as_bytes()), line));
        }
    }
}
