//! Protocol-independent client requests, produced by the parsers and executed by the router.

use bytes::Bytes;

use crate::base::op::{BitOp, Op};
use crate::base::slot::Slot;
use crate::protocol::key_query::{Action, KeyQuery};

/// A request the router answers.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// One operation on one key.
    One(Op),
    /// Operations on several keys, answered as one.
    Many(Gather, Vec<Op>),
    /// A command whose result depends on multiple keys.
    Several(Box<MultiKeyCommand>),
    /// A cluster-wide operation. It observes all earlier writes on its connection and no later ones.
    Cluster(ClusterOp),
}

impl Request {
    /// How many operations it takes.
    pub fn ops(&self) -> usize {
        match self {
            Self::One(_) | Self::Cluster(_) => 1,
            Self::Many(_, ops) => ops.len(),
            Self::Several(command) => command.keys().len(),
        }
    }

    /// The operations of a request that consists of nothing else.
    #[inline]
    pub(crate) fn plain_ops(&self) -> &[Op] {
        match self {
            Self::One(op) => std::slice::from_ref(op),
            Self::Many(_, ops) => ops,
            Self::Several(_) | Self::Cluster(_) => &[],
        }
    }
}

/// A command whose result depends on several keys.
#[derive(Clone, Debug, PartialEq)]
pub enum MultiKeyCommand {
    /// `COPY`. Returns 1, or 0 if the source is missing or the destination exists without `replace`.
    Copy {
        /// The source. Its expiry and flags are copied too.
        from: Bytes,
        /// The destination, which must differ from the source.
        to: Bytes,
        /// Overwrite an existing destination.
        replace: bool,
    },
    /// `RENAME`, `RENAMENX`.
    Rename {
        /// The source. Its expiry and flags are moved too.
        from: Bytes,
        /// The destination, which may equal the source.
        to: Bytes,
        /// Rename only if the destination is missing, and return 1 or 0.
        if_absent: bool,
    },
    /// `BITOP`: the length of the result.
    BitOp {
        /// The bitwise operation.
        how: BitOp,
        /// The destination.
        to: Bytes,
        /// The source keys; exactly one for [`BitOp::Not`].
        from: Vec<Bytes>,
    },
    /// `LCS`.
    Lcs {
        /// The keys to compare.
        keys: [Bytes; 2],
        /// The options.
        ask: LcsOptions,
    },
}

impl MultiKeyCommand {
    /// All its keys.
    pub fn keys(&self) -> Vec<&Bytes> {
        match self {
            Self::Copy { from, to, .. } | Self::Rename { from, to, .. } => vec![from, to],
            Self::BitOp { to, from, .. } => std::iter::once(to).chain(from).collect(),
            Self::Lcs { keys: [a, b], .. } => vec![a, b],
        }
    }
}

/// Options of `LCS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LcsOptions {
    /// The form of the reply.
    pub want: LcsOutput,
    /// Size limit of the dynamic programming table, as Redis computes it.
    pub table_bytes_max: usize,
}

/// The form of an `LCS` reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LcsOutput {
    /// The subsequence.
    Text,
    /// Its length.
    Length,
    /// The matching ranges (`IDX`).
    Matches {
        /// Minimum match length (`MINMATCHLEN`).
        shortest: usize,
        /// Include each match's length (`WITHMATCHLEN`).
        with_length: bool,
    },
}

/// How the replies of a [`Request::Many`] are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gather {
    /// The sum of integers (`DEL`, `EXISTS`, `UNLINK`, `TOUCH`).
    Sum,
    /// An array in the order asked (`MGET`).
    Array,
    /// `+OK` once all are done (`MSET`).
    AllOk,
    /// `MSETNX`: the operations are `Set`s with `When::Absent`; either none of the keys exists and all are set (1), or
    /// nothing is done (0).
    SetAllIfAbsent,
}

/// A cluster-wide operation.
#[derive(Clone, Debug, PartialEq)]
pub enum ClusterOp {
    /// How many keys there are.
    DbSize,
    /// All keys that match the glob pattern.
    Keys {
        /// Redis glob.
        pattern: Bytes,
    },
    /// A page of keys.
    Scan {
        /// The cursor, or 0 to start.
        cursor: u64,
        /// Redis glob, if any.
        pattern: Option<Bytes>,
        /// Approximate page size.
        count: u64,
        /// `TYPE` filter that names no type: the page is walked and nothing is returned.
        nothing: bool,
        /// Query as many replicas as the consistency level requires. The result includes every key written at that
        /// level and may include deleted keys.
        replicas: bool,
    },
    /// Deletes everything.
    Flush,
    /// Any key.
    RandomKey,
    /// Waits until `replicas` other members hold the connection's writes so far, at most `timeout_ms` (0 = for ever);
    /// answers how many do.
    Wait {
        /// Replicas asked for.
        replicas: i64,
        /// Longest wait.
        timeout_ms: u64,
    },
    /// How many keys there are in a slot.
    CountInSlot(Slot),
    /// Keys of a slot.
    KeysInSlot {
        /// The slot.
        slot: Slot,
        /// Maximum number of keys.
        count: u64,
    },
}

impl ClusterOp {
    /// Returns true for `FLUSHALL` and `FLUSHDB`.
    pub(crate) fn is_flush(&self) -> bool {
        match self {
            Self::Keys { pattern } => KeyQuery::decode(pattern).action == Action::Flush,
            op => *op == Self::Flush,
        }
    }

    /// The databases of `SWAPDB`.
    pub(crate) fn swapped(&self) -> Option<[u8; 2]> {
        let Self::Keys { pattern } = self else { return None };
        if let Action::Swap(a, b) = KeyQuery::decode(pattern).action { Some([a, b]) } else { None }
    }

    pub(crate) fn writes(&self) -> bool {
        self.is_flush() || self.swapped().is_some()
    }
}

impl Action<'_> {
    /// The request that applies the action to a whole database.
    pub(crate) fn on(self, database: u8) -> ClusterOp {
        ClusterOp::Keys { pattern: KeyQuery { database, action: self, glob: b"*" }.encode() }
    }
}

impl<'a> KeyQuery<'a> {
    /// The query of `KEYS`, `SCAN`, `DBSIZE` or `RANDOMKEY`.
    pub(crate) fn of_read(op: &'a ClusterOp) -> Option<Self> {
        match op {
            ClusterOp::Keys { pattern } => (!op.writes()).then(|| Self::decode(pattern)),
            ClusterOp::Scan { pattern, .. } => Some(Self::decode(pattern.as_deref().unwrap_or(b"*"))),
            ClusterOp::DbSize => Some(Self { action: Action::Count, ..Self::matching(b"*") }),
            ClusterOp::RandomKey => Some(Self { action: Action::RandomKey, ..Self::matching(b"*") }),
            _ => None,
        }
    }
}
