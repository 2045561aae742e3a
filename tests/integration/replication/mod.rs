//! Leaderless replication: forwarding, leases, hints, deltas, tombstones, the catalog and faults.

mod batching;
mod catalog;
mod faults;
mod hints;
mod lease_reuse;
mod local_reads;
mod tombstone_gc;
mod transfer;
