//! The in-memory storage engine of one shard. It performs no I/O and takes the current time as an argument.

mod arena;
mod background;
mod bitop;
mod budget;
mod cold;
mod collections;
mod compare;
pub(crate) mod conversion;
mod copies;
mod databases;
mod defrag;
pub(crate) mod demote;
mod digest;
mod entries;
mod events;
mod evicted;
mod eviction;
mod execute;
pub(crate) mod field_expiry;
mod fifo_map;
pub(crate) mod finished_jobs;
mod growth;
mod history;
mod horizon;
mod immutable;
mod invalidated;
mod job_index;
pub(crate) mod jobs;
mod journal;
mod key_range;
pub(crate) mod key_state;
mod lcs;
mod lease;
pub(crate) mod locks;
pub(crate) mod observers;
mod packed;
mod pages;
mod prefetch;
mod protected;
mod ranges;
mod reads;
mod recent;
mod recovery;
mod release;
mod segment;
mod siblings;
mod slow;
mod snapshot;
mod store;
mod strings;
pub(crate) mod strong;
mod system;
mod table;
mod transfer;
mod undo;
mod uses;
pub(crate) mod waiters;
mod walk;
pub(crate) mod watch_log;
mod watched;
mod watermark;

pub(crate) use arena::Arena;
pub use background::TickResult;
pub use bitop::combine;
pub(crate) use cold::LoadedValue;
pub use cold::{OffloadedValue, is_blind};
pub use compare::{Differing, FingerprintPage, RangeDigests, Unmatched, pair};
pub(crate) use copies::{ValueCopy, Workspace};
pub(crate) use defrag::{DefragPass, DefragStep};
pub use digest::PartitionDigest;
pub use events::KeyspaceEvent;
pub(crate) use execute::{DISK_FULL, OUT_OF_MEMORY};
pub(crate) use growth::adds_data;
pub use lcs::{Lcs, Match};
pub use lease::{Leased, Leases, version_limit};
pub use pages::KeyPage;
pub(crate) use pages::WalkCursor;
pub(crate) use prefetch::Incoming;
pub use prefetch::{KeyLocation, PREFETCH_BATCH};
pub use ranges::{DEPTH_MAX, RANGES_MAX, Ranges};
pub use recent::RecentRequests;
pub use release::release_large_by;
pub(crate) use snapshot::SnapshotCursor;
pub use store::{Applied, Store, StoreConfig};
#[doc(hidden)]
pub use strong::image::{ImageBlock, ShardImage};
pub use table::position;
pub(crate) use transfer::{Assembler, Snapshot};
pub use walk::{Job, Stuck, Walk};

#[cfg(test)]
mod tests;

// Aliases for names of release 0.1.0.
#[doc(hidden)]
#[deprecated(note = "renamed")]
pub use self::{
    FingerprintPage as Printed, KeyLocation as Aim, KeyspaceEvent as Notice, OffloadedValue as Cooled,
    PREFETCH_BATCH as OPS_AHEAD, RangeDigests as Sums, TickResult as Turn, version_limit as stamps_below,
};
