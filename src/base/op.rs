//! Single-key operations, independent of the client protocol.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::hlc::UnixMs;
use super::item::ItemOpKind;
use super::watch::WatchedVersion;

/// One operation on one key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Op {
    /// The target key.
    pub key: Bytes,
    /// The operation kind and its parameters.
    pub act: OpKind,
    /// The operand, such as a value to set or a suffix to append. Empty if the operation takes none.
    pub value: Bytes,
}

impl Op {
    pub(crate) fn borrowed(&self) -> OpRef<'_> {
        OpRef { key: &self.key, act: self.act, value: &self.value }
    }

    /// An operation that takes no value.
    pub fn new(key: Bytes, act: OpKind) -> Self {
        Self { key, act, value: Bytes::new() }
    }
}

/// The borrowed form of [`Op`] that is sent between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct OpRef<'a> {
    /// The target key.
    #[serde(borrow, with = "serde_bytes")]
    pub key: &'a [u8],
    /// The operation kind and its parameters.
    pub act: OpKind,
    /// The operand; see [`Op::value`].
    #[serde(borrow, with = "serde_bytes")]
    pub value: &'a [u8],
}

/// The kind and parameters of an operation. Variants are encoded by position, so only append. Replies are described in
/// RESP2 terms.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum OpKind {
    /// Returns the value, or null.
    Get,
    /// Returns 1 if the key exists, otherwise 0.
    Exists,
    /// Returns `+string` or `+none`.
    Type,
    /// Like `Exists`, but marks the key as recently used.
    Touch,
    /// Returns the length of the value, or 0 if the key is absent.
    Strlen,
    /// Returns an inclusive byte range, empty if the key is absent. Negative offsets count from the end.
    GetRange {
        /// First byte.
        start: i64,
        /// Last byte.
        end: i64,
    },
    /// Returns the time to live or the expiry time: -2 if the key is absent, -1 if it does not expire.
    Ttl {
        /// Milliseconds rather than seconds (seconds round half up, as Redis does).
        ms: bool,
        /// Return the expiry time as Unix time instead of the time to live.
        absolute: bool,
    },
    /// Stores `Op::value`.
    Set {
        /// The change to the expiry time.
        expiry: Expiry,
        /// The condition for the write.
        when: When,
        /// The form of the reply.
        answer: SetReply,
        /// Memcached client flags.
        flags: u32,
    },
    /// Returns the value and deletes the key.
    GetDel,
    /// Returns the value and changes its expiry time.
    GetEx {
        /// The change to the expiry time.
        expiry: Expiry,
    },
    /// Deletes the key. Returns 1 if it existed, otherwise 0.
    Delete,
    /// Appends `Op::value` and returns the new length.
    Append,
    /// Writes `Op::value` at `offset`, padding with zeros, and returns the new length. An empty operand changes
    /// nothing.
    SetRange {
        /// First byte overwritten.
        offset: u64,
    },
    /// Adds to the stored decimal integer (0 if absent) and returns the sum.
    Incr {
        /// The increment, which may be negative.
        by: i64,
    },
    /// Adds the decimal text in `Op::value` to the stored number (0 if absent) and returns the sum as text.
    IncrFloat,
    /// Sets the expiry time; a time in the past deletes the key. Returns 1, or 0 if the key is absent or the condition
    /// fails.
    Expire {
        /// The new expiry time.
        at: ExpiryTime,
        /// The condition on the current expiry time.
        when: ExpireWhen,
    },
    /// Removes the expiry time. Returns 1 if the key had one.
    Persist,
    /// Like `Set`, but conditional on a comparison. `Op::value` holds the operand followed by the new value. An absent
    /// key differs from every operand.
    SetIf {
        /// The change to the expiry time.
        expiry: Expiry,
        /// The comparison that must hold.
        comparison: Comparison,
        /// The form of the reply.
        answer: SetReply,
        /// Length of the operand.
        operand_bytes: u32,
    },
    /// Deletes the key if the comparison with `Op::value` holds. Returns 1 if it was deleted, otherwise 0.
    DeleteIf {
        /// The comparison that must hold.
        comparison: Comparison,
    },
    /// XXH3-64 of the value as 16 lower-case hexadecimal digits, or null.
    Digest,
    /// Returns one bit. Bits past the end of the value are 0.
    GetBit {
        /// The bit offset. Bit 0 is the most significant bit of the first byte.
        at: u64,
    },
    /// Sets one bit, padding with zeros, and returns its previous value.
    SetBit {
        /// The bit offset.
        at: u64,
        /// The new value of the bit.
        on: bool,
    },
    /// Counts the set bits in an inclusive range, or returns 0 if the key is absent. Negative offsets count from the
    /// end.
    BitCount {
        /// The first offset.
        start: i64,
        /// The last offset.
        end: i64,
        /// The unit of both offsets.
        unit: BitUnit,
    },
    /// Returns the position of the first matching bit in a range, or -1. An absent key counts as all zeros.
    BitPos {
        /// The bit value to find.
        on: bool,
        /// The client gave no end, so the value counts as padded with zeros.
        open: bool,
        /// The first offset.
        start: i64,
        /// The last offset.
        end: i64,
        /// The unit of both offsets.
        unit: BitUnit,
    },
    /// Applies the [`bitfield`](super::bitfield) operations in `Op::value` in order. Returns an array of integers and
    /// nulls.
    BitField,
    /// The read-only form of `BitField`.
    BitFieldGet,
    /// Returns a property of the value, or null.
    Describe {
        /// The property to return.
        aspect: Aspect,
    },
    /// Returns the key's version for `WATCH`, encoded by [`WatchedVersion::to_text`].
    Look,
    /// In a transaction: returns 1 if the watched key is unchanged. Otherwise returns 0 and skips the remaining
    /// operations.
    Unchanged {
        /// The version that `WATCH` recorded.
        since: WatchedVersion,
    },
    /// In a transaction: returns 1 if the key is absent, otherwise 0.
    Absent {
        /// The number of following operations to skip if the key exists.
        skip: u32,
    },
    /// Returns the value with its version, expiry time and flags, encoded by
    /// [`Whole::to_bytes`](super::whole::Whole::to_bytes), or null.
    Whole,
    /// In a transaction: copies the value, expiry time and flags to the store's register. Returns 1, or 0 if the key is
    /// absent.
    Load {
        /// The number of following operations to skip if the key is absent.
        skip: u32,
    },
    /// In a transaction: combines the value bitwise into the register, or loads the first value. Returns the result's
    /// length.
    Fold(BitOp),
    /// In a transaction: stores the register and returns its length. An empty bitwise result deletes the key.
    Unload {
        /// The number of following operations to skip after an error.
        skip: u32,
    },
    /// An operation on the value and its metadata. Returns an item reply.
    Item(ItemOpKind),
    /// A step of `RENAME`, which has its own keyspace events.
    Renaming(RenameStep),
    /// A command given by name and arguments in `Op::value`.
    Command {
        /// Whether the command may change the key. The coordinator rejects a flag that differs from its own table.
        writes: bool,
    },
    /// An operation of the scheduler, encoded in `Op::value`. Only members may send it.
    System {
        /// Whether the operation may change the key.
        writes: bool,
    },
}

/// The steps of `RENAME`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RenameStep {
    /// [`OpKind::Load`] of the source key.
    Load {
        /// The number of following operations to skip if the key is absent.
        skip: u32,
    },
    /// [`OpKind::Unload`] to the destination key.
    Unload {
        /// The number of following operations to skip after an error.
        skip: u32,
    },
    /// Deletes the source key after `Load` and `Unload`.
    Delete,
    /// Deletes the source key when the destination is in another partition.
    Depart,
}

/// How `BITOP` combines values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BitOp {
    /// Bitwise AND.
    And,
    /// Bitwise OR.
    Or,
    /// Bitwise exclusive OR.
    Xor,
    /// Bitwise complement of a single value.
    Not,
}

/// An expiry time as the client gave it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpiryTime {
    /// Milliseconds from the moment the coordinator executes.
    In(i64),
    /// Unix milliseconds.
    At(i64),
}

/// A change to a key's expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiry {
    /// Keep the current expiry time.
    Keep,
    /// Remove the expiry time.
    Clear,
    /// Set a new expiry time.
    Until(ExpiryTime),
}

/// The condition of a `Set`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum When {
    /// Unconditional.
    Always,
    /// NX: only if the key is absent.
    Absent,
    /// XX: only if the key exists.
    Present,
}

/// How a value is compared with an operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Comparison {
    /// IFEQ: the value equals the operand.
    Equal,
    /// IFNE: the value differs from the operand.
    Differs,
    /// IFDEQ: the operand is the value's digest.
    DigestEqual,
    /// IFDNE: the operand is not the value's digest.
    DigestDiffers,
}

/// The unit of a bitmap range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BitUnit {
    /// Whole bytes.
    Byte,
    /// Bits.
    Bit,
}

/// The condition of an `Expire`; the flags combine as in Redis 7.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpireWhen {
    /// NX: only if the key has no expiry time.
    pub no_deadline: bool,
    /// XX: only if the key has an expiry time.
    pub deadline: bool,
    /// GT: only if the new time is later. No expiry time counts as infinite.
    pub later: bool,
    /// LT: only if the new time is earlier.
    pub earlier: bool,
}

/// The form of the reply to a `Set`. It also selects the keyspace event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetReply {
    /// `+OK`, or null when the condition failed.
    Done,
    /// 1 or 0 (SETNX).
    Flag,
    /// The old value or null (SET ... GET, GETSET), whether or not the condition held.
    Old,
    /// `+OK`, or an error when the condition failed (RESTORE).
    Restored,
    /// 1 or 0 (COPY).
    Copied,
    /// 1 or 0 (RENAME).
    Moved,
}

/// The property that [`OpKind::Describe`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Aspect {
    /// The encoding that Redis would use.
    Encoding,
    /// The logarithmic access counter. It is an error unless the eviction policy is LFU.
    Frequency,
    /// Seconds since the last write.
    IdleSeconds,
    /// The reference count, which is always 1.
    References,
    /// The bytes of memory accounted to the key.
    MemoryBytes,
    /// The `DUMP` payload.
    Dump,
}

impl OpKind {
    /// Returns true if the operation may change the key.
    pub fn writes(&self) -> bool {
        if let Self::Item(act) = self {
            return act.writes();
        }
        !matches!(
            self,
            Self::Get
                | Self::Exists
                | Self::Type
                | Self::Touch
                | Self::Strlen
                | Self::GetRange { .. }
                | Self::Ttl { .. }
                | Self::Digest
                | Self::GetBit { .. }
                | Self::BitCount { .. }
                | Self::BitPos { .. }
                | Self::BitFieldGet
                | Self::Describe { .. }
                | Self::GetEx { expiry: Expiry::Keep }
                | Self::Look
                | Self::Unchanged { .. }
                | Self::Absent { .. }
                | Self::Whole
                | Self::Load { .. }
                | Self::Fold(_)
                | Self::Command { writes: false }
                | Self::System { writes: false }
                | Self::Renaming(RenameStep::Load { .. })
        )
    }

    /// Returns true if the effect or reply depends on the current value. Other operations are blind writes.
    pub fn reads(&self) -> bool {
        if let Self::Item(act) = self {
            return act.reads();
        }
        !matches!(
            self,
            Self::Set { when: When::Always, answer: SetReply::Done | SetReply::Flag, expiry, .. } if *expiry != Expiry::Keep
        )
    }

    /// Returns true if the operation can be retried without a request ID: it is a read or a blind write.
    pub fn repeats_safely(&self) -> bool {
        !self.writes() || !self.reads()
    }
}

/// Converts an expiry time to Unix milliseconds. Times before the epoch become 0.
pub fn absolute(deadline: ExpiryTime, now: UnixMs) -> UnixMs {
    let at = match deadline {
        ExpiryTime::In(ms) => i64::try_from(now).unwrap_or(i64::MAX).saturating_add(ms),
        ExpiryTime::At(ms) => ms,
    };
    u64::try_from(at).unwrap_or(0)
}

#[doc(hidden)]
pub use super::deprecated::op::*;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_blind_writes_and_reads_repeat_safely() {
        let set = |expiry, when, answer| OpKind::Set { expiry, when, answer, flags: 0 };
        assert!(set(Expiry::Clear, When::Always, SetReply::Done).repeats_safely());
        assert!(!set(Expiry::Keep, When::Always, SetReply::Done).repeats_safely());
        assert!(!set(Expiry::Clear, When::Absent, SetReply::Flag).repeats_safely());
        assert!(!OpKind::Incr { by: 1 }.repeats_safely());
        assert!(!OpKind::Delete.repeats_safely());
        assert!(OpKind::Get.repeats_safely());
        assert!(OpKind::Item(ItemOpKind::Read).repeats_safely() && OpKind::Item(ItemOpKind::Put).repeats_safely());
        assert!(!OpKind::Item(ItemOpKind::Fetch).repeats_safely() && !OpKind::Item(ItemOpKind::Store).repeats_safely());
        assert!(!OpKind::GetEx { expiry: Expiry::Clear }.repeats_safely());
        assert!(!OpKind::DeleteIf { comparison: Comparison::Equal }.repeats_safely());
        assert!(OpKind::Digest.repeats_safely());
        assert!(!OpKind::BitField.repeats_safely());
        assert!(OpKind::BitFieldGet.repeats_safely());
    }

    #[test]
    fn operations_stay_small() {
        assert_eq!((size_of::<OpKind>(), size_of::<Op>()), (24, 88));
    }

    #[test]
    fn deadlines_before_the_epoch_are_the_epoch() {
        assert_eq!(absolute(ExpiryTime::In(-2_000), 1_000), 0);
        assert_eq!(absolute(ExpiryTime::In(5), 1_000), 1_005);
        assert_eq!(absolute(ExpiryTime::At(-1), 1_000), 0);
    }
}
