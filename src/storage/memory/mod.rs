//! Keeps a store within its memory limit: accounting, eviction, offloading and defragmentation.

pub(super) mod budget;
pub(super) mod cold;
pub(super) mod defrag;
pub(super) mod evicted;
pub(super) mod growth;
mod limit;
pub(super) mod reads;
