//! The ways in which a transaction can fail.

use crate::base::error::{Applied, Kind, OwnedError, RequestError};
use crate::base::level::Level;
use crate::commands::ErrorText;
use crate::protocol::resp::encode::ReplyBuf;

pub(super) const TIMED_OUT: RequestError<'_> = Kind::Timeout.not_applied("the transaction timed out before its commit");

/// Why an attempt has ended before its commit. Nothing was applied.
pub(super) enum Abort {
    /// The transaction must release its locks and start again.
    Restart,
    /// As `Restart`, and it needs all slots.
    NeedsAllSlots,
    /// As `Restart`, because it has found a key whose keyspace sets this higher level.
    NeedsLevel(Level),
    OutOfMemory,
    Failed(ErrorText),
    /// A script was killed or has used up its time. It must not run again.
    Stopped {
        /// The index of its `MULTI` or pipelined command in the transaction.
        unit: usize,
        reason: ErrorText,
    },
}

impl From<ErrorText> for Abort {
    fn from(text: ErrorText) -> Self {
        Self::Failed(text)
    }
}

impl From<RequestError<'_>> for Abort {
    fn from(error: RequestError<'_>) -> Self {
        Self::Failed(error.to_string().into())
    }
}

/// The error of a commit whose `writes` have these replies, if one failed for a reason other than its command.
pub(super) fn commit_error(replies: &ReplyBuf, mut writes: impl Iterator<Item = usize> + Clone) -> Option<OwnedError> {
    let failure = |index| replies.error(index).filter(|error| error.kind.is_transient());
    let error = writes.clone().find_map(failure)?;
    let is_nothing_applied = writes.all(|index| failure(index).is_some_and(|error| error.applied() == Applied::No));
    if is_nothing_applied {
        return Some(error.into());
    }

    let message = format!("the commit failed for some keys with {} {}", error.kind.word(), error.message);
    Some(Kind::NoQuorum.maybe_applied(&message).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::reply::{BUSY, ReplyRef, ReplySink, Wire};

    #[test]
    fn a_partial_commit_has_an_unknown_outcome() {
        let error_of = |lines: [&str; 2]| {
            let mut replies = ReplyBuf::new(Wire::Resp2);
            for line in lines {
                if line.is_empty() { replies.reply(ReplyRef::Ok) } else { replies.push_error(line.as_bytes()) }
            }
            commit_error(&replies, 0..2).map(|error| error.get().applied())
        };
        assert_eq!(error_of(["", "WRONGTYPE not a list"]), None);
        assert_eq!(error_of([BUSY, BUSY]), Some(Applied::No));
        assert_eq!(error_of(["", BUSY]), Some(Applied::Unknown));
        assert_eq!(error_of([BUSY, "TIMEOUT late, applied: unknown"]), Some(Applied::Unknown));
    }
}
