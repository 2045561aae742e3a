//! The in-memory storage engine of one shard. It performs no I/O and takes the current time as an argument.

mod ahead;
mod background;
mod bitop;
mod cold;
mod compare;
mod defrag;
pub(crate) mod demote;
mod digest;
mod entries;
mod eviction;
mod execute;
mod horizon;
mod journal;
mod lcs;
mod lease;
mod notice;
mod packed;
mod pages;
mod ranges;
mod reads;
mod recent;
mod release;
mod segment;
mod settle;
mod size;
mod store;
mod table;
mod uses;
mod walk;
mod watched;

pub use ahead::{Aim, OPS_AHEAD};
pub use background::Turn;
pub use bitop::combine;
pub use cold::{Cooled, is_blind};
pub use compare::{Differing, Printed, Sums, Unmatched, pair};
pub(crate) use defrag::{DefragPass, DefragStep};
pub use digest::PartitionDigest;
pub use lcs::{Lcs, Match};
pub use lease::{Leased, Leases, stamps_below};
pub use notice::Notice;
pub use pages::KeyPage;
pub use ranges::{DEPTH_MAX, RANGES_MAX, Ranges};
pub use recent::RecentRequests;
pub use release::release_large_by;
pub use store::{Applied, Store, StoreConfig};
pub use table::position;
pub use walk::{Job, Stuck, Walk};

#[cfg(test)]
mod tests;
