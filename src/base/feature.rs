//! Optional wire and disk features. A node uses one only when the members concerned support it, so that a cluster can
//! be upgraded and rolled back node by node. See "Features" in `docs/PROTOCOL.md`.

use serde::{Deserialize, Serialize};

/// An addition to peer protocol 5 or data directory format 3. The discriminant is its bit in [`Features`]: append only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    /// `Ask::Backlog`: a node asks its peers which writes it has missed.
    Backlog = 0,
    /// `Ask::Discard` and `Ask::CheckClock`, eviction tombstones, and GC watermarks set while a replica is down.
    Horizons = 1,
    /// `Ask::Reads` and `Ask::Ages`: replicas share their eviction order.
    SharedReads = 2,
    /// `OpKind::Command`: a command travels to its coordinator as a name and arguments.
    Commands = 3,
    /// System keys, `OpKind::System`, `Ask::Jobs` and `Ask::Watch`; format 4; feature tables in membership exchanges.
    Jobs = 4,
    /// Keyspace rules, `Ask::Raft` and `Ask::Group`.
    Keyspaces = 5,
    /// `Ask::Slice`: a new owner copies whole partitions. Also `Ask::Delivered` and lease reuse.
    Slices = 6,
    /// Lock requests and the operations of transactions across partitions.
    Transactions = 7,
    /// Busy notices, `SCRIPT KILL`, scripts that omit a repeated source, and pipelined snapshot reads.
    LongRequests = 8,
    /// Rules that are being converted, and the requests that copy their keys.
    Conversion = 9,
}

impl Feature {
    /// Every feature of this release, with its name in `/v1/status`.
    pub(crate) const ALL: &[(Self, &str)] = &[
        (Self::Backlog, "backlog"),
        (Self::Horizons, "horizons"),
        (Self::SharedReads, "shared-reads"),
        (Self::Commands, "commands"),
        (Self::Jobs, "jobs"),
        (Self::Keyspaces, "keyspaces"),
        (Self::Slices, "slices"),
        (Self::Transactions, "transactions"),
        (Self::LongRequests, "long-requests"),
        (Self::Conversion, "conversion"),
    ];
}

/// A set of features. Bits of later releases are preserved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Features(u64);

impl Features {
    /// Not a feature: the member knows that the cluster has stored records of format 4.
    pub(crate) const FORMAT_4_IN_USE: Self = Self(1 << 63);

    /// The features of this release.
    pub(crate) fn supported() -> Self {
        Self(Feature::ALL.iter().fold(0, |bits, (feature, _)| bits | 1 << *feature as u32))
    }

    pub(crate) fn contains(self, feature: Feature) -> bool {
        self.0 >> feature as u32 & 1 == 1
    }

    pub(crate) fn uses_format_4(self) -> bool {
        self.intersection(Self::FORMAT_4_IN_USE).0 != 0
    }

    pub(crate) fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}
