//! The commands, with a folder for each group.

mod api;
pub(crate) mod backup;
pub(crate) mod blobs;
pub(crate) mod cluster;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod keys;
pub(crate) mod migrate;
pub(crate) mod redis;
pub(crate) mod scheduler;
pub(crate) mod setup;
pub(crate) mod users;
