//! The state that is derived from stored values or their changes. The write path (`write/`) keeps it current.

mod change;
mod cold_bases;
pub(super) mod digest;
pub(super) mod events;
mod expiring_sets;
pub(super) mod hooks;
mod invalidated;
mod job_index;
mod search;
pub(super) mod trackers;
pub(super) mod watch_log;
mod watched;

pub(super) use self::change::{Cause, Index, Keys};
pub(super) use self::cold_bases::{ColdBases, base_of};
pub(super) use self::digest::{Digests, PartitionDigest};
pub(super) use self::events::{EventQueue, Events, KeyspaceEvent};
pub(super) use self::expiring_sets::ExpiringSets;
pub(super) use self::hooks::{EXPIRIES_MAX, EXPIRY_TAKEOVER_MS, Expiry, Hooks, Role};
pub(super) use self::invalidated::Invalidated;
pub(super) use self::job_index::{JobIndex, JobIndexes};
pub(super) use self::search::{Maintained, SearchIndexes};
pub(super) use self::trackers::{KeysToCopy, Tracker, Trackers};
pub(super) use self::watch_log::WatchLog;
pub(super) use self::watched::Watched;
