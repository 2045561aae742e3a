//! Request results, cached to answer retries.

use bytes::Bytes;

use super::hlc::Version;
use super::limits::RECENT_REPLY_BYTES_MAX;
use super::reply::ReplyKind;

const OK: &[u8] = b"+OK\r\n";

/// Returned to a retry when the original reply was too long to cache.
const REPLY_GONE: &[u8] =
    b"-NOQUORUM the link broke, and the reply is too long to be kept for a second attempt, applied: yes\r\n";

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The type of the reply.
    pub kind: ReplyKind,
    /// The encoded reply.
    pub reply: Bytes,
    /// The version written, or [`Version::ZERO`] if nothing changed.
    pub version: Version,
}

impl Outcome {
    /// Creates an outcome from the chunks of an encoded reply. A reply longer than [`RECENT_REPLY_BYTES_MAX`] is
    /// replaced by an error.
    pub fn new(kind: ReplyKind, reply: &[&[u8]], version: Version) -> Self {
        Self::copied_with(kind, reply, version, Bytes::copy_from_slice)
    }

    /// Like [`Self::new`], with the function that copies a reply of one chunk.
    pub(crate) fn copied_with(
        kind: ReplyKind,
        reply: &[&[u8]],
        version: Version,
        copy: impl FnOnce(&[u8]) -> Bytes,
    ) -> Self {
        if reply.iter().map(|piece| piece.len()).sum::<usize>() > RECENT_REPLY_BYTES_MAX {
            return Self { kind: ReplyKind::Error, reply: Bytes::from_static(REPLY_GONE), version };
        }
        // Avoid allocating for the most common reply; tens of thousands are cached.
        let reply = match reply {
            [OK] => Bytes::from_static(OK),
            [whole] => copy(whole),
            _ => reply.concat().into(),
        };
        Self { kind, reply, version }
    }

    /// Returns true if the request wrote data. Otherwise it is safe to execute again.
    pub fn has_changed(&self) -> bool {
        self.version > Version::ZERO
    }
}
