//! Protocol-independent replies. The encoders are in `protocol`.

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::item::{ItemReply, ItemValue};

/// The error returned by an overloaded node.
pub const BUSY: &str = "BUSY the node is overloaded, nothing was done";
/// The error returned during shutdown.
pub const STOPPING: &str = "SHUTDOWN the node is stopping, nothing was done";

/// The error returned when a coordinator misses the start deadline of a forwarded call.
pub const LATE: &str = "TIMEOUT the coordinator came too late to begin, applied: no";

/// The error for the operations of a batch whose earlier replies have reached the size limit.
pub(crate) const REPLIES_TOO_LARGE: &str =
    "BUSY the replies to one batch are too large, ask for fewer keys at a time, nothing was done";

/// Replaces a reply of a Raft group that does not fit beside the earlier ones.
pub(crate) const REPLIES_DROPPED: &str = "ERR the replies to one batch are too large, applied: yes";
/// The reply to a forwarded read whose value does not fit in the frame beside the earlier replies.
pub(crate) const READ_TOO_LARGE: &str = "ERR the replies are too large for one answer, applied: no";
/// The `Answer::Failed` of a node in standby to a read of whole partitions. The requester turns to the next replica.
pub(crate) const CATCHING_UP: &str = "BUSY the node is catching up, applied: no";
pub(crate) const DISK_FULL: &str = "MISCONF the disk of this node is full: only writes that remove data are accepted";
/// The start of the status of a Raft replica whose disk has failed.
pub(crate) const DISK_ERROR: &str = "disk error";

/// The refusals of a commit whose locks no longer protect it.
pub(crate) const KEY_CHANGED: &str = "NOQUORUM a locked key was changed through another replica, applied: no";
pub(crate) const LOCK_EXPIRED: &str = "TIMEOUT the transaction's locks have expired, applied: no";

/// Starts the internal error for an operation that had no effect and must be sent again. A script's inputs and the keys
/// to declare may follow in Base64. A script cannot forge it, because its errors end at a NUL.
pub(crate) const RERUN: &str = "RERUN \0";
/// The internal error for a script that had no effect, because it needs more than its store. It must run again as a
/// transaction.
pub(crate) const NEEDS_LOCKS: &str = "RERUN \0!";

/// The error returned when a string would exceed the size limit.
pub const TOO_LONG: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";

/// The reply to one operation, borrowed from the store.
#[derive(Clone, Debug, PartialEq)]
pub enum ReplyRef<'a> {
    /// `+OK`.
    Ok,
    /// No value.
    Null,
    /// An integer.
    Int(i64),
    /// Bytes.
    Bulk(&'a [u8]),
    /// Bytes large enough to be shared rather than copied.
    Shared(&'a Bytes),
    /// An array of integers, or nulls.
    Ints(&'a [Option<i64>]),
    /// A short status such as `PONG`.
    Simple(Cow<'static, str>),
    /// An error line, first word included, without `-` or line end.
    Error(Cow<'static, str>),
    /// The result of an item operation.
    Item(&'a ItemReply<ItemValue<'a>>),
}

/// A summary of an encoded reply, sufficient to sum a multi-key `DEL` without decoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplyKind {
    /// An integer.
    Int(i64),
    /// An error.
    Error,
    /// No value.
    Null,
    /// Anything else.
    Value,
}

impl ReplyRef<'_> {
    /// Returns the type of the reply.
    pub fn kind(&self) -> ReplyKind {
        match self {
            Self::Int(n) => ReplyKind::Int(*n),
            Self::Error(_) => ReplyKind::Error,
            Self::Null => ReplyKind::Null,
            Self::Ok | Self::Bulk(_) | Self::Shared(_) | Self::Ints(_) | Self::Simple(_) | Self::Item(_) => {
                ReplyKind::Value
            }
        }
    }
}

/// How replies are encoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wire {
    /// Redis protocol, version 2.
    #[default]
    Resp2,
    /// Redis protocol, version 3.
    Resp3,
    /// Internal format: RESP3 plus items with their metadata. Decoded by `protocol::item` and re-encoded for the
    /// client.
    Item,
}

/// A destination for a store's replies.
pub trait ReplySink {
    /// Receives the reply to the next operation.
    fn reply(&mut self, reply: ReplyRef<'_>);

    /// The encoding that [`Self::reply_encoded`] expects.
    fn encoding(&self) -> Wire {
        Wire::Resp2
    }

    /// Receives a reply that is already encoded, as those of collection commands are. By default it becomes a bulk reply.
    fn reply_encoded(&mut self, encoded: &[u8], _kind: ReplyKind) {
        self.reply(ReplyRef::Bulk(encoded));
    }

    /// Like [`Self::reply_encoded`], for a large reply that need not be copied. It is not an error.
    #[doc(hidden)]
    fn reply_owned(&mut self, encoded: Bytes, kind: ReplyKind) {
        self.reply_encoded(&encoded, kind);
    }
}
