//! Strong mode and strong keyspaces, which use Raft.

pub(crate) mod commands;
mod disks;
pub(crate) mod events;
pub(crate) mod mode;
mod operations;
mod reads;
mod status;
