//! Online backup and restore through ordinary reads and writes, at quorum by default. `archive` has the file format.
//!
//! `save`, `restore` and `disk` are the commands. Most other modules save and restore one kind of data.

mod blobs;
mod catalog;
pub(crate) mod disk;
mod keys;
mod keyspaces;
mod parts;
mod records;
pub(crate) mod restore;
pub(crate) mod save;
pub(crate) mod series;
mod siblings;
mod summary;
