//! The in-memory storage engine. It performs no I/O and takes the current time as an argument.

mod background;
pub(crate) mod concurrency;
mod deprecated;
mod events;
mod execute;
mod flush;
pub(crate) mod jobs;
mod keyspaces;
mod memory;
mod merge;
mod observers;
mod pages;
mod persistence;
pub(crate) mod repair;
pub(crate) mod search;
mod state;
mod store;
pub(crate) mod strong;
mod table;
pub(crate) mod values;
mod write;

pub use self::background::TickResult;
pub use self::concurrency::lease::{Leased, Leases, version_limit};
pub(crate) use self::concurrency::lease::{lease_ms, version_limit_for};
pub use self::concurrency::recent::RecentRequests;
pub(crate) use self::execute::sequence::Sequence;
pub(crate) use self::memory::cold::LoadedValue;
pub use self::memory::cold::{OffloadedValue, is_blind};
pub(crate) use self::memory::defrag::{DefragPass, DefragStep};
pub(crate) use self::memory::growth::adds_data;
pub use self::merge::Applied;
pub(crate) use self::merge::Incoming;
pub use self::observers::digest::PartitionDigest;
pub use self::observers::events::KeyspaceEvent;
pub(crate) use self::observers::hooks::Role;
pub(crate) use self::observers::trackers::KeysToCopy;
pub(crate) use self::observers::watch_log::WatchLog;
pub use self::pages::KeyPage;
pub(crate) use self::persistence::snapshot::SnapshotCursor;
pub use self::repair::compare::{Differing, FingerprintPage, RangeDigests, Unmatched, pair};
pub use self::repair::ranges::{DEPTH_MAX, RANGES_MAX, Ranges};
pub(crate) use self::repair::transfer::{Assembler, Snapshot};
pub use self::repair::walk::{Job, Stuck, Walk};
pub(crate) use self::store::{DISK_FULL, OUT_OF_MEMORY};
pub use self::store::{Store, StoreConfig};
#[doc(hidden)]
pub use self::strong::image::{ImageBlock, ShardImage};
pub(crate) use self::table::WalkCursor;
#[cfg(feature = "fuzzing")]
pub(crate) use self::table::fuzzing::fuzz_table;
pub use self::table::release::release_large_by;
pub(crate) use self::table::value::ValueCopy;
pub use self::table::{KeyLocation, PREFETCH_BATCH, position};
pub use self::values::bitop::combine;
pub(crate) use self::values::copies::Workspace;
pub use self::values::lcs::{Lcs, Match};

#[doc(hidden)]
pub use self::deprecated::root::*;

#[cfg(test)]
mod tests;
