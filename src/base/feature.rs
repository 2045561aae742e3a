//! Optional wire and disk features. A node uses one only when the members concerned support it, so that a cluster can
//! be upgraded and rolled back node by node. See "Features" in `docs/internals/PROTOCOL.md`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::formats::Formats;

use super::round_trip::RoundTrip;

/// An addition to the formats of release 0.2.0. The discriminant is its bit in [`Features`]: append only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    /// Lock requests and the operations of transactions across partitions.
    Transactions = 7,
    /// Busy notices, `SCRIPT KILL`, scripts that omit a repeated source, and pipelined snapshot reads.
    LongRequests = 8,
    /// Rules that are being converted, and the requests that copy their keys.
    Conversion = 9,
    /// The catalog of users and function libraries, and the requests that replicate it.
    Catalog = 10,
    /// The statuses from which members choose the master for Sentinel clients.
    Sentinel = 11,
    /// Horizons that apply only to values with a TTL, and the request that tells repair which values have none.
    VolatileHorizons = 12,
    /// Control connections, reversed and relayed links, longer leases, and reads from a replica in the same zone.
    Paths = 13,
    /// The built-in rule, and the requests to its shard.
    StrongMode = 14,
    /// Reports of system clocks, and a wall time that differs from cluster time.
    WallTime = 15,
    /// The request that asks whether a member can use a node that has started.
    Usable = 16,
    /// Settings and the record of scheduled backups in the catalog.
    Settings = 17,
    /// `CLIENT NO-TOUCH`, scripts that report their calls to a monitor, the types of format 6, and more of Redis 8's
    /// writes in transactions.
    ExtendedCommands = 18,
    /// The replica port in Sentinel statuses.
    ReplicaPort = 19,
    /// The reports and digests that Raft replicas exchange, and the log that follows a copied snapshot.
    ReplicaChecks = 20,
    /// The records of format 7, snapshot blocks in pieces, and a memory limit in the catalog.
    LargeValues = 21,
    /// Read leases, and read index requests.
    StrongReads = 22,
    /// The definitions of search indexes in the catalog, and the requests of their queries.
    Search = 23,
}

impl Feature {
    /// Every optional feature of this release, with its name in `/v1/status`.
    pub(crate) const ALL: &[(Self, &str)] = &[
        (Self::Transactions, "transactions"),
        (Self::LongRequests, "long-requests"),
        (Self::Conversion, "conversion"),
        (Self::Catalog, "catalog"),
        (Self::Sentinel, "sentinel"),
        (Self::VolatileHorizons, "volatile-horizons"),
        (Self::Paths, "paths"),
        (Self::StrongMode, "strong-mode"),
        (Self::WallTime, "wall-time"),
        (Self::Usable, "usable"),
        (Self::Settings, "settings"),
        (Self::ExtendedCommands, "extended-commands"),
        (Self::ReplicaPort, "replica-port"),
        (Self::ReplicaChecks, "replica-checks"),
        (Self::LargeValues, "large-values"),
        (Self::StrongReads, "strong-reads"),
        (Self::Search, "search"),
    ];
}

/// A set of features. Bits of later releases are preserved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Features(u64);

impl Features {
    /// Not a feature: the member knows that the cluster has stored records of format 4.
    pub(crate) const FORMAT_4_IN_USE: Self = Self(1 << 63);
    /// Not a feature: the member knows that the cluster has stored a type of format 6.
    pub(crate) const FORMAT_6_IN_USE: Self = Self(1 << 62);
    /// Not a feature: the member knows that the cluster has logged a record of format 7.
    const FORMAT_7_IN_USE: Self = Self(1 << 60);
    const FORMATS_IN_USE: [(Formats, Self); 3] = [
        (Formats::V4, Self::FORMAT_4_IN_USE),
        (Formats::V6, Self::FORMAT_6_IN_USE),
        (Formats::V7, Self::FORMAT_7_IN_USE),
    ];
    /// Not a feature: all of the member's seeds answered before it knew of a cluster.
    pub(crate) const SEEDS_MET: Self = Self(1 << 61);

    /// Not features: the milliseconds by which the member's `--max-round-trip` exceeds the default.
    const ROUND_TRIP_BITS: std::ops::Range<u32> = 48..58;

    /// The names of bits 0 to 6: the features of release 0.2.0, which every member must have.
    pub(crate) const REQUIRED_NAMES: [&str; 7] =
        ["backlog", "horizons", "shared-reads", "commands", "jobs", "keyspaces", "slices"];
    const REQUIRED: Self = Self((1 << Self::REQUIRED_NAMES.len()) - 1);

    /// The features of this release.
    pub(crate) fn supported() -> Self {
        Self(Feature::ALL.iter().fold(Self::REQUIRED.0, |bits, (feature, _)| bits | 1 << *feature as u32))
    }

    pub(crate) fn of_round_trip(round_trip: RoundTrip) -> Self {
        Self(round_trip.excess_ms() << Self::ROUND_TRIP_BITS.start)
    }

    pub(crate) fn round_trip(self) -> RoundTrip {
        let excess_ms = (self.0 % (1 << Self::ROUND_TRIP_BITS.end)) >> Self::ROUND_TRIP_BITS.start;
        RoundTrip::new(RoundTrip::DEFAULT.bound() + Duration::from_millis(excess_ms))
    }

    pub(crate) fn contains(self, feature: Feature) -> bool {
        self.0 >> feature as u32 & 1 == 1
    }

    pub(crate) fn contains_required(self) -> bool {
        self.intersection(Self::REQUIRED) == Self::REQUIRED
    }

    /// The formats that the cluster has stored, as far as this member knows.
    pub(crate) fn formats_in_use(self) -> Formats {
        let reported = Self::FORMATS_IN_USE.into_iter().rfind(|(_, bit)| self.intersection(*bit).0 != 0);
        reported.map_or(Formats::NONE, |(formats, _)| formats)
    }

    /// The bits by which a member reports `formats`.
    pub(crate) fn reporting(formats: Formats) -> Self {
        let used = Self::FORMATS_IN_USE.into_iter().filter(|(it, _)| formats.contains(*it));
        used.fold(Self::default(), |bits, (_, bit)| bits.union(bit))
    }

    pub(crate) fn has_met_seeds(self) -> bool {
        self.intersection(Self::SEEDS_MET).0 != 0
    }

    pub(crate) fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_bits_keep_their_meaning() {
        let released = [
            (7, "transactions"),
            (8, "long-requests"),
            (9, "conversion"),
            (10, "catalog"),
            (11, "sentinel"),
            (12, "volatile-horizons"),
            (13, "paths"),
            (14, "strong-mode"),
            (15, "wall-time"),
            (16, "usable"),
            (17, "settings"),
            (18, "extended-commands"),
            (19, "replica-port"),
            (20, "replica-checks"),
            (21, "large-values"),
            (22, "strong-reads"),
            (23, "search"),
        ];
        let current = Vec::from_iter(Feature::ALL.iter().map(|(feature, name)| (*feature as u32, *name)));
        assert_eq!(current[..released.len()], released);

        let flags =
            [Features::FORMAT_7_IN_USE, Features::SEEDS_MET, Features::FORMAT_6_IN_USE, Features::FORMAT_4_IN_USE];
        assert_eq!(flags, [60, 61, 62, 63].map(|bit| Features(1 << bit)));
    }

    #[test]
    fn the_round_trip_is_independent_of_other_bits() {
        let others = Features::supported().union(Features::FORMAT_4_IN_USE);
        assert_eq!(others.round_trip(), RoundTrip::DEFAULT);
        assert_eq!(others.union(Features::of_round_trip(RoundTrip::MAX)).round_trip(), RoundTrip::MAX);
        assert_eq!(Features::of_round_trip(RoundTrip::MAX).intersection(others), Features::default());
    }
}
