//! Data directories, crash recovery, disk repair and eviction.

mod disk_commands;
mod durable;
mod durable_types;
mod eviction;
mod limits;
mod older_disks;
