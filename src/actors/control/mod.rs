//! Statistics, health, admin pages and membership changes, for both HTTP and the native protocol.
//!
//! Connections call this module only through `Handles::report` and `Handles::admin`.

pub(crate) mod error;
mod fields;
mod groups;
pub(crate) mod health;
pub(crate) mod input;
pub(crate) mod jobs;
mod json;
pub(crate) mod keyspaces;
mod membership;
pub mod pages;
mod plan;
pub mod report;
mod versions;
pub(crate) mod watch;
