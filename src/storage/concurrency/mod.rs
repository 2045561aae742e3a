//! Orders concurrent requests: leases, transaction locks, blocked clients and the retry cache.

mod fifo_map;
pub(super) mod lease;
pub(crate) mod locks;
pub(super) mod recent;
pub(crate) mod waiters;
