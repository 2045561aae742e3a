//! Encodes a store's changes and snapshots for the disk, and replays them.

mod journal;
mod recovery;
pub(super) mod snapshot;
