//! Injected bugs that verify the simulator's checks. Compiled only with the `sim` feature and enabled with
//! `simulate --plant NAME`.

use std::sync::atomic::{AtomicU8, Ordering};

/// An injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum InjectedBug {
    /// A replica that did not acknowledge counts as one that did (`cluster::tally`).
    LostAcknowledgement = 1,
    /// Merging ignores the node id (`base::entry`).
    OriginBlindMerge = 2,
    /// A replica accepts a write under a lease that it has since granted to another coordinator.
    IgnoredLease = 3,
    /// Acknowledgements count even if the members use different routes.
    EqualRoutes = 4,
    /// A joining owner serves reads before it has received the partition.
    JoiningReader = 5,
    /// Anti-entropy skips half of the divergent leaves.
    SkippedLeaves = 6,
    /// A missed write is neither hinted nor marked for repair.
    DroppedHint = 7,
    /// A stored hint counts as an acknowledgement.
    CountedHint = 8,
    /// Tombstones are dropped before all replicas are known to have them (`storage::repair::watermark`).
    EarlyTombstone = 9,
    /// A lagging clock is not corrected.
    StandingClock = 10,
    /// A node without seeds bootstraps at once, and keeps its writes when it meets an older cluster.
    EagerBootstrap = 11,
    /// A node coordinates requests before it has received the writes that it missed.
    StaleCoordinator = 12,
    /// A replica keeps an overwritten value after the other replicas have evicted the key.
    StaleAfterEviction = 13,
    /// Tombstones accumulate without limit while a replica is down.
    UnboundedTombstones = 14,
    /// Replicas do not learn which keys are read.
    UnsharedReads = 15,
    /// The claim of a job never expires.
    EndlessClaim = 16,
    /// A hook event is not replicated with its write.
    UnreplicatedEvent = 17,
    /// Cancelling a job is acknowledged but not applied.
    IgnoredCancel = 18,
    /// A job is due 300 ms before its trigger time.
    EarlyJob = 19,
    /// Each attempt has its own delivery ID.
    UnstableDeliveryId = 20,
    /// A transient key is not deleted after delivery.
    KeptTransient = 21,
    /// Delivery deletes a transient key even if it has been overwritten.
    UnversionedTransient = 22,
    /// A replica takes the version of a string delta without its change, if the length stays the same.
    IgnoredPatch = 23,
    /// A replica applies a delta to any version of a collection, and ignores the checksum.
    WrongDeltaBase = 24,
    /// A Raft leader answers a read without confirming that it still leads.
    UnconfirmedRead = 25,
    /// A Raft leader executes a retried call again.
    RepeatedCall = 26,
    /// A causal write also replaces siblings that its context does not cover.
    DroppedSibling = 27,
    /// Writes of immutable keys are decided without a quorum.
    LocalFirstWrite = 28,
    /// Garbage collection ignores the chunks of uploads in progress.
    CollectedUpload = 29,
}

impl InjectedBug {
    /// All bugs with their names.
    pub const ALL: [(&'static str, Self); 29] = [
        ("lost-acknowledgement", Self::LostAcknowledgement),
        ("origin-blind-merge", Self::OriginBlindMerge),
        ("ignored-lease", Self::IgnoredLease),
        ("equal-routes", Self::EqualRoutes),
        ("joining-reader", Self::JoiningReader),
        ("skipped-leaves", Self::SkippedLeaves),
        ("dropped-hint", Self::DroppedHint),
        ("counted-hint", Self::CountedHint),
        ("early-tombstone", Self::EarlyTombstone),
        ("standing-clock", Self::StandingClock),
        ("eager-bootstrap", Self::EagerBootstrap),
        ("stale-coordinator", Self::StaleCoordinator),
        ("stale-after-eviction", Self::StaleAfterEviction),
        ("unbounded-tombstones", Self::UnboundedTombstones),
        ("unshared-reads", Self::UnsharedReads),
        ("endless-claim", Self::EndlessClaim),
        ("unreplicated-event", Self::UnreplicatedEvent),
        ("ignored-cancel", Self::IgnoredCancel),
        ("early-job", Self::EarlyJob),
        ("unstable-delivery-id", Self::UnstableDeliveryId),
        ("kept-transient", Self::KeptTransient),
        ("unversioned-transient", Self::UnversionedTransient),
        ("ignored-patch", Self::IgnoredPatch),
        ("wrong-delta-base", Self::WrongDeltaBase),
        ("unconfirmed-read", Self::UnconfirmedRead),
        ("repeated-call", Self::RepeatedCall),
        ("dropped-sibling", Self::DroppedSibling),
        ("local-first-write", Self::LocalFirstWrite),
        ("collected-upload", Self::CollectedUpload),
    ];

    /// Enables the bug for the whole process.
    pub fn enable(self) {
        ENABLED.store(self as u8, Ordering::Relaxed);
    }

    /// Returns true if the bug is enabled.
    pub fn is_enabled(self) -> bool {
        ENABLED.load(Ordering::Relaxed) == self as u8
    }
}

/// A further injected bug. Unlike [`InjectedBug`], this type can gain variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum ExtraBug {
    /// A transaction does not lock the last of its slots.
    SkippedLock = 30,
    /// Readiness and `safe_to_stop` ignore missing blob chunks.
    IgnoredChunks,
    /// A Raft leader's snapshot waits for its uncommitted entries, even if they need the snapshot to commit.
    StuckSnapshot,
    /// The scripts of a strong transaction share 500 ms, and it commits without those that run out of time.
    PartialTransaction,
    /// In strong mode, `FLUSHDB` deletes whole partitions, with the keys of other databases.
    FlushOfAllDatabases,
    /// A node executes the requests that waited while it was frozen.
    IgnoredFreeze,
    /// A transaction commits although its locks have expired.
    UnfencedCommit,
    /// The time of day stays that of the clocks at startup.
    IgnoredSystemClock,
    /// A read lease outlasts the promises of the followers.
    LongLease,
    /// A follower reads before it has reached the read index.
    EarlyRead,
}

impl ExtraBug {
    /// All bugs with their names.
    pub const ALL: &[(&str, Self)] = &[
        ("skipped-lock", Self::SkippedLock),
        ("ignored-chunks", Self::IgnoredChunks),
        ("stuck-snapshot", Self::StuckSnapshot),
        ("partial-transaction", Self::PartialTransaction),
        ("flush-of-all-databases", Self::FlushOfAllDatabases),
        ("ignored-freeze", Self::IgnoredFreeze),
        ("unfenced-commit", Self::UnfencedCommit),
        ("ignored-system-clock", Self::IgnoredSystemClock),
        ("long-lease", Self::LongLease),
        ("early-read", Self::EarlyRead),
    ];

    /// Enables the bug for the whole process.
    pub fn enable(self) {
        ENABLED.store(self as u8, Ordering::Relaxed);
    }

    pub(crate) fn is_enabled(self) -> bool {
        ENABLED.load(Ordering::Relaxed) == self as u8
    }
}

static ENABLED: AtomicU8 = AtomicU8::new(0);

#[doc(hidden)]
pub use super::deprecated::plant::*;
